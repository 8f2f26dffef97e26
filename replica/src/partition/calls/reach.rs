//! The partitions that a call can reach: its own, or any of them on a single node and in a confirmed read.

use std::cell::{Cell, RefCell};

use smallvec::SmallVec;

use crate::error::StoreError;
use crate::id::PartitionId;
use crate::model::namespace::Namespace;
use crate::partition::{Partition, Partitions, Size};

/// A function that gives the partition of a key, named without its namespace unless the
/// [procedures](crate::Procedures::locates_stored_names) say otherwise.
pub type Locate = dyn Fn(&[u8]) -> PartitionId + Send + Sync;

/// Partitions that a call has used, with their [sizes](Partition::size) before it.
pub(crate) type Touched = SmallVec<[(PartitionId, Size); 10]>;

/// The partitions of one or more cores, during one call.
pub(crate) struct CallSpan<'s> {
    partitions_by_core: SmallVec<[&'s mut Partitions; 2]>,
    /// Partitions that another thread is working on, which the procedure must not use.
    busy_partitions: &'s [PartitionId],
    partition_of: &'s Locate,
    locates_stored_names: bool,
    /// The partition that was used last.
    last_used_partition: Cell<PartitionId>,
    pub(super) touched_partitions: RefCell<Touched>,
    /// The first partition that was needed and is busy or absent.
    pub(super) unavailable_partition: Cell<Option<PartitionId>>,
    /// For a read in a cluster: the time of each partition that it may use.
    wall_ms_of: Option<&'s dyn Fn(PartitionId) -> Option<u64>>,
    /// That time in the partition that was used last.
    wall_ms: Cell<Option<u64>>,
}

/// The partitions of a call.
pub(in crate::partition) enum CallScope<'a, 's> {
    One(&'a mut Partition),
    Many(&'a mut CallSpan<'s>),
}

impl<'s> CallSpan<'s> {
    /// Creates a span whose first partition is `home`.
    pub(crate) fn new(
        partitions_by_core: SmallVec<[&'s mut Partitions; 2]>,
        busy_partitions: &'s [PartitionId],
        partition_of: &'s Locate,
        locates_stored_names: bool,
        home: PartitionId,
    ) -> Self {
        let (touched_partitions, unavailable_partition) = Default::default();
        Self {
            partitions_by_core,
            busy_partitions,
            partition_of,
            locates_stored_names,
            last_used_partition: Cell::new(home),
            touched_partitions,
            unavailable_partition,
            wall_ms_of: None,
            wall_ms: Cell::new(None),
        }
    }

    /// Makes the span read-only, and limits it to the partitions for which `wall_ms_of` gives the time.
    pub(crate) fn for_reading(self, wall_ms_of: &'s dyn Fn(PartitionId) -> Option<u64>) -> Self {
        Self { wall_ms_of: Some(wall_ms_of), ..self }
    }

    pub(super) fn is_read_only(&self) -> bool {
        self.wall_ms_of.is_some()
    }

    /// Enters the first partition, and returns whether it is in reach.
    pub(super) fn enter_home(&self) -> bool {
        self.enter(self.last_used_partition.get()).is_ok()
    }

    fn get(&self, id: PartitionId) -> Option<&Partition> {
        self.partitions_by_core.iter().find_map(|core| core.get(id))
    }

    pub(in crate::partition) fn get_mut(&mut self, id: PartitionId) -> Option<&mut Partition> {
        self.partitions_by_core.iter_mut().find_map(|core| core.get_mut(id))
    }

    /// Makes a partition the current one.
    fn enter(&self, id: PartitionId) -> Result<(), StoreError> {
        let mut is_available = !self.busy_partitions.contains(&id);
        if let Some(wall_ms_of) = self.wall_ms_of {
            self.wall_ms.set(wall_ms_of(id));
            is_available &= self.wall_ms.get().is_some();
        }
        let (Some(partition), true) = (self.get(id), is_available) else {
            self.unavailable_partition.set(self.unavailable_partition.get().or(Some(id)));
            return Err(StoreError(format!("partition {id} is out of the call's reach")));
        };
        if !partition.observe_all() {
            self.touched_partitions.borrow_mut().push((id, partition.size()));
        }
        self.last_used_partition.set(id);
        Ok(())
    }
}

impl CallScope<'_, '_> {
    /// Returns the partition that was used last.
    #[inline]
    pub(in crate::partition) fn current(&self) -> &Partition {
        match self {
            CallScope::One(partition) => partition,
            CallScope::Many(span) => {
                span.get(span.last_used_partition.get()).expect("only a partition in reach becomes current")
            }
        }
    }

    /// Returns the time of that partition, if it has its own.
    #[inline]
    pub(in crate::partition) fn wall_ms(&self) -> Option<u64> {
        match self {
            CallScope::One(_) => None,
            CallScope::Many(span) => span.wall_ms.get(),
        }
    }

    /// As [`CallScope::current`], to change it.
    #[inline]
    pub(super) fn current_mut(&mut self) -> &mut Partition {
        match self {
            CallScope::One(partition) => partition,
            CallScope::Many(span) => {
                let found = span.get_mut(span.last_used_partition.get());
                let partition = found.expect("only a partition in reach becomes current");
                partition.checksums.begin_once();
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
            CallScope::Many(span) if span.locates_stored_names => span.enter((span.partition_of)(stored)),
            CallScope::Many(span) => span.enter((span.partition_of)(Namespace::split(stored).1)),
        }
    }
}
