//! The partitions that a call can reach: its own, or on a single node any of them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use crate::error::StoreError;
use crate::id::PartitionId;
use crate::model::namespace::Namespace;
use crate::operation::{ByteString, Failure, Written};
use crate::partition::procedure::Procedures;
use crate::partition::write::{PendingWrite, WriteEnv};
use crate::partition::{Keys, Partition};
use crate::store::Txn;

/// A function that gives the partition of a key, named without its namespace.
pub type Locate = dyn Fn(&[u8]) -> PartitionId + Send + Sync;

/// Partitions by their numbers, as a core keeps them.
type Slots = [Option<Box<Partition>>];

/// Partitions with their [sizes](Partition::size) before a call.
type Sizes = BTreeMap<PartitionId, (u64, u64)>;

/// The partitions of one or more cores, during one call.
pub(crate) struct CallSpan<'a> {
    cores: Vec<&'a mut Slots>,
    /// Partitions that belong to jobs.
    held_by_jobs: Vec<PartitionId>,
    locate: &'a Locate,
    /// The partition that was used last.
    current: Cell<PartitionId>,
    touched: RefCell<BTreeSet<PartitionId>>,
    sizes_before: Sizes,
    /// The first partition that was needed and is busy or absent.
    unavailable: Cell<Option<PartitionId>>,
}

/// The partitions of a call.
pub(super) enum CallScope<'a> {
    One(&'a mut Partition),
    Many(Box<CallSpan<'a>>),
}

impl<'a> CallSpan<'a> {
    /// Creates a span whose first partition is `home`. Returns `None` if that is busy or absent.
    pub(crate) fn new(
        cores: Vec<&'a mut Slots>,
        held_by_jobs: Vec<PartitionId>,
        locate: &'a Locate,
        home: PartitionId,
    ) -> Option<Self> {
        let current = Cell::new(home);
        let (touched, sizes_before, unavailable) = Default::default();
        let span = Self { cores, held_by_jobs, locate, current, touched, sizes_before, unavailable };
        span.enter(home).is_ok().then_some(span)
    }

    fn get(&self, id: PartitionId) -> Option<&Partition> {
        self.cores.iter().find_map(|slots| slots[usize::from(id.number())].as_deref())
    }

    fn get_mut(&mut self, id: PartitionId) -> Option<&mut Partition> {
        self.cores.iter_mut().find_map(|slots| slots[usize::from(id.number())].as_deref_mut())
    }

    /// Makes a partition the current one.
    fn enter(&self, id: PartitionId) -> Result<(), StoreError> {
        let Some(partition) = self.get(id).filter(|_| !self.held_by_jobs.contains(&id)) else {
            self.unavailable.set(self.unavailable.get().or(Some(id)));
            return Err(StoreError(format!("partition {id} is out of the call's reach")));
        };
        if self.touched.borrow_mut().insert(id) {
            partition.observe_all();
        }
        self.current.set(id);
        Ok(())
    }

    /// Executes a call, and adds the metadata of the partitions that it has changed to its edits. If it fails, or has
    /// missed a partition, it is rolled back. `txn` must be empty.
    pub(crate) fn call(
        self,
        txn: &mut Txn<'_>,
        call: &[u8],
        procedures: &dyn Procedures,
        env: WriteEnv,
    ) -> (Result<Written, Failure>, SpanOutcome) {
        let start = txn.savepoint();
        let mut pending = PendingWrite::with_notes(env, procedures.is_watched());
        // `Keys` needs all its borrows to be equally short.
        let CallSpan { mut cores, held_by_jobs, locate, current, touched, sizes_before, unavailable } = self;
        let borrowed = cores.iter_mut().map(|slots| &mut **slots).collect();
        let span = CallSpan { cores: borrowed, held_by_jobs, locate, current, touched, sizes_before, unavailable };
        let mut keys = Keys::within(CallScope::Many(Box::new(span)), txn, &mut pending);
        let reply = procedures.call(call, &mut keys);
        let reply = keys.finish(reply);
        let CallScope::Many(span) = keys.into_partitions() else { unreachable!("the reach of a call does not change") };
        let CallSpan { held_by_jobs, current, touched, sizes_before, unavailable, .. } = *span;
        let mut span = CallSpan { cores, held_by_jobs, locate, current, touched, sizes_before, unavailable };
        let mut reply = match span.unavailable.get() {
            Some(_) => Err(Failure::NotOfOneKey),
            None => reply.and_then(|reply| Ok(txn.check_budget(0).map(|()| reply)?)),
        };
        let is_over_budget = txn.is_over_budget();
        let touched = span.touched.take();
        let sizes = std::mem::take(&mut span.sizes_before);
        for id in sizes.keys() {
            span.get_mut(*id).into_iter().for_each(|it| it.end_write(txn, reply.as_ref().err()));
        }
        txn.set_budget(None);
        if reply.is_err() {
            txn.roll_back(&start);
        }
        for id in &touched {
            let Some(partition) = span.get_mut(*id) else { continue };
            match &reply {
                Ok(_) => partition.save_meta(txn),
                Err(_) if partition.is_dirty() => reply = partition.roll_back(txn).map_err(Failure::from).and(reply),
                Err(_) => partition.abort_event(),
            }
            partition.mark_observed();
        }
        let written = reply.map(|reply| Written { said: ByteString(reply), ..pending.outcome });
        (written, SpanOutcome { touched, sizes_before: sizes, unavailable: span.unavailable.get(), is_over_budget })
    }
}

/// The partitions that a call has used or needed.
#[derive(Debug, Default)]
pub(crate) struct SpanOutcome {
    pub(crate) sizes_before: Sizes,
    pub(crate) touched: BTreeSet<PartitionId>,
    pub(crate) unavailable: Option<PartitionId>,
    /// Whether it failed because its budget of records was spent.
    pub(crate) is_over_budget: bool,
}

impl CallScope<'_> {
    /// Returns the partition that was used last.
    #[inline]
    pub(super) fn current(&self) -> &Partition {
        match self {
            CallScope::One(partition) => partition,
            CallScope::Many(span) => span.get(span.current.get()).expect("only a partition in reach becomes current"),
        }
    }

    /// As [`CallScope::current`], to change it.
    #[inline]
    pub(super) fn current_mut(&mut self) -> &mut Partition {
        match self {
            CallScope::One(partition) => partition,
            CallScope::Many(span) => {
                let id = span.current.get();
                let slot = span.cores.iter_mut().find_map(|slots| slots[usize::from(id.number())].as_deref_mut());
                let partition = slot.expect("only a partition in reach becomes current");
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
            CallScope::Many(span) => span.enter((span.locate)(Namespace::split(stored).1)),
        }
    }
}
