//! The partitions that a call can reach: its own, or on a single node any of them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use crate::error::StoreError;
use crate::id::PartitionId;
use crate::model::namespace::Namespace;
use crate::partition::{Partition, Partitions};

/// A function that gives the partition of a key, named without its namespace.
pub type Locate = dyn Fn(&[u8]) -> PartitionId + Send + Sync;

/// Partitions with their [sizes](Partition::size) before a call.
pub(super) type Sizes = BTreeMap<PartitionId, (u64, u64)>;

/// The partitions of one or more cores, during one call.
pub(crate) struct CallSpan<'a> {
    pub(super) partitions_by_core: Vec<&'a mut Partitions>,
    /// Partitions that another thread is working on, which the procedure must not use.
    pub(super) busy_partitions: Vec<PartitionId>,
    pub(super) partition_of: &'a Locate,
    /// The partition that was used last.
    pub(super) last_used_partition: Cell<PartitionId>,
    pub(super) touched_partitions: RefCell<BTreeSet<PartitionId>>,
    /// The bytes and record count of each partition before the procedure could first change it.
    pub(super) sizes_before: Sizes,
    /// The first partition that was needed and is busy or absent.
    pub(super) unavailable_partition: Cell<Option<PartitionId>>,
}

/// The partitions of a call.
pub(super) enum CallScope<'a> {
    One(&'a mut Partition),
    Many(Box<CallSpan<'a>>),
}

impl<'a> CallSpan<'a> {
    /// Creates a span whose first partition is `home`. Returns `None` if that is busy or absent.
    pub(crate) fn new(
        cores: Vec<&'a mut Partitions>,
        held_by_jobs: Vec<PartitionId>,
        locate: &'a Locate,
        home: PartitionId,
    ) -> Option<Self> {
        let current = Cell::new(home);
        let (touched, sizes_before, unavailable) = Default::default();
        let span = Self {
            partitions_by_core: cores,
            busy_partitions: held_by_jobs,
            partition_of: locate,
            last_used_partition: current,
            touched_partitions: touched,
            sizes_before,
            unavailable_partition: unavailable,
        };
        span.enter(home).is_ok().then_some(span)
    }

    fn get(&self, id: PartitionId) -> Option<&Partition> {
        self.partitions_by_core.iter().find_map(|core| core.get(id))
    }

    pub(super) fn get_mut(&mut self, id: PartitionId) -> Option<&mut Partition> {
        self.partitions_by_core.iter_mut().find_map(|core| core.get_mut(id))
    }

    /// Makes a partition the current one.
    fn enter(&self, id: PartitionId) -> Result<(), StoreError> {
        let Some(partition) = self.get(id).filter(|_| !self.busy_partitions.contains(&id)) else {
            self.unavailable_partition.set(self.unavailable_partition.get().or(Some(id)));
            return Err(StoreError(format!("partition {id} is out of the call's reach")));
        };
        if self.touched_partitions.borrow_mut().insert(id) {
            partition.observe_all();
        }
        self.last_used_partition.set(id);
        Ok(())
    }
}

impl CallScope<'_> {
    /// Returns the partition that was used last.
    #[inline]
    pub(super) fn current(&self) -> &Partition {
        match self {
            CallScope::One(partition) => partition,
            CallScope::Many(span) => {
                span.get(span.last_used_partition.get()).expect("only a partition in reach becomes current")
            }
        }
    }

    /// As [`CallScope::current`], to change it.
    #[inline]
    pub(super) fn current_mut(&mut self) -> &mut Partition {
        match self {
            CallScope::One(partition) => partition,
            CallScope::Many(span) => {
                let id = span.last_used_partition.get();
                let found = span.partitions_by_core.iter_mut().find_map(|core| core.get_mut(id));
                let partition = found.expect("only a partition in reach becomes current");
                span.sizes_before.entry(id).or_insert_with(|| {
                    partition.checksums.begin();
                    partition.size()
                });
                partition
            }
        }
    }

    /// Makes a partition the current one. Returns whether the call can use it.
    pub(super) fn enter(&self, id: PartitionId) -> Result<bool, StoreError> {
        match self {
            CallScope::One(partition) => Ok(partition.id == id),
            CallScope::Many(span) => span.enter(id).map(|()| true),
        }
    }

    /// Makes the partition of a stored key the current one.
    #[inline]
    pub(super) fn enter_key(&self, stored: &[u8]) -> Result<(), StoreError> {
        match self {
            CallScope::One(_) => Ok(()),
            CallScope::Many(span) => span.enter((span.partition_of)(Namespace::split(stored).1)),
        }
    }
}
