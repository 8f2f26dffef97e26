//! The partitions that a call can reach: its own, or on a single node any of them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use crate::error::StoreError;
use crate::id::PartitionId;
use crate::model::namespace::Namespace;
use crate::operation::{ByteString, Failure, Written};
use crate::partition::procedure::Procedures;
use crate::partition::write::{Moment, Writing};
use crate::partition::{Keys, Partition};
use crate::store::Txn;

/// A function that gives the partition of a key, named without its namespace.
pub type Locate = dyn Fn(&[u8]) -> PartitionId + Send + Sync;

/// Partitions by their numbers, as a core keeps them.
type Slots = [Option<Box<Partition>>];

/// Partitions with their [sizes](Partition::size) before a call.
type Sizes = BTreeMap<PartitionId, (u64, u64)>;

/// The partitions of one or more cores, during one call.
pub(crate) struct Span<'a> {
    slots: Vec<&'a mut Slots>,
    /// Partitions that belong to jobs.
    busy: Vec<PartitionId>,
    locate: &'a Locate,
    /// The partition that was used last.
    current: Cell<PartitionId>,
    touched: RefCell<BTreeSet<PartitionId>>,
    written: Sizes,
    /// The first partition that was needed and is busy or absent.
    missed: Cell<Option<PartitionId>>,
}

/// The partitions of a call.
pub(super) enum Reach<'a> {
    One(&'a mut Partition),
    Many(Box<Span<'a>>),
}

impl<'a> Span<'a> {
    /// Creates a span whose first partition is `home`. Returns `None` if that is busy or absent.
    pub(crate) fn new(
        slots: Vec<&'a mut Slots>,
        busy: Vec<PartitionId>,
        locate: &'a Locate,
        home: PartitionId,
    ) -> Option<Self> {
        let (current, (touched, written, missed)) = (Cell::new(home), Default::default());
        let span = Self { slots, busy, locate, current, touched, written, missed };
        span.enter(home).is_ok().then_some(span)
    }

    fn get(&self, id: PartitionId) -> Option<&Partition> {
        self.slots.iter().find_map(|slots| slots[usize::from(id.number())].as_deref())
    }

    fn get_mut(&mut self, id: PartitionId) -> Option<&mut Partition> {
        self.slots.iter_mut().find_map(|slots| slots[usize::from(id.number())].as_deref_mut())
    }

    /// Makes a partition the current one.
    fn enter(&self, id: PartitionId) -> Result<(), StoreError> {
        let Some(partition) = self.get(id).filter(|_| !self.busy.contains(&id)) else {
            self.missed.set(self.missed.get().or(Some(id)));
            return Err(StoreError(format!("partition {id} is out of the call's reach")));
        };
        if self.touched.borrow_mut().insert(id) {
            partition.show_all();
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
        moment: Moment,
    ) -> (Result<Written, Failure>, Spanned) {
        let (start, mut writing) = (txn.mark(), Writing::noting(moment, procedures.is_watched()));
        // `Keys` needs all its borrows to be equally short.
        let Span { mut slots, busy, locate, current, touched, written, missed } = self;
        let borrowed = slots.iter_mut().map(|slots| &mut **slots).collect();
        let span = Span { slots: borrowed, busy, locate, current, touched, written, missed };
        let mut keys = Keys::within(Reach::Many(Box::new(span)), txn, &mut writing);
        let said = procedures.call(call, &mut keys);
        let said = keys.verdict(said);
        let Reach::Many(span) = keys.into_reach() else { unreachable!("the reach of a call does not change") };
        let Span { busy, current, touched, written, missed, .. } = *span;
        let mut span = Span { slots, busy, locate, current, touched, written, missed };
        let mut said = match span.missed.get() {
            Some(_) => Err(Failure::NotOfOneKey),
            None => said.and_then(|said| Ok(txn.expect(0).map(|()| said)?)),
        };
        let (is_exhausted, touched) = (txn.is_exhausted(), span.touched.take());
        let sizes = std::mem::take(&mut span.written);
        for id in sizes.keys() {
            span.get_mut(*id).into_iter().for_each(|it| it.end_write(txn, said.as_ref().err()));
        }
        txn.limit(None);
        if said.is_err() {
            txn.go_back(&start);
        }
        for id in &touched {
            let Some(partition) = span.get_mut(*id) else { continue };
            match &said {
                Ok(_) => partition.save_meta(txn),
                Err(_) if partition.is_dirty() => said = partition.forget_changes(txn).map_err(Failure::from).and(said),
                Err(_) => partition.forget_touched_orders(),
            }
            partition.show();
        }
        let written = said.map(|said| Written { said: ByteString(said), ..writing.written });
        (written, Spanned { touched, written: sizes, missed: span.missed.get(), is_exhausted })
    }
}

/// The partitions that a call has used or needed.
#[derive(Debug, Default)]
pub(crate) struct Spanned {
    pub(crate) written: Sizes,
    pub(crate) touched: BTreeSet<PartitionId>,
    pub(crate) missed: Option<PartitionId>,
    /// Whether it failed because its budget of records was spent.
    pub(crate) is_exhausted: bool,
}

impl Reach<'_> {
    /// Returns the partition that was used last.
    #[inline]
    pub(super) fn current(&self) -> &Partition {
        match self {
            Reach::One(partition) => partition,
            Reach::Many(span) => span.get(span.current.get()).expect("only a partition in reach becomes current"),
        }
    }

    /// As [`Reach::current`], to change it.
    #[inline]
    pub(super) fn current_mut(&mut self) -> &mut Partition {
        match self {
            Reach::One(partition) => partition,
            Reach::Many(span) => {
                let id = span.current.get();
                let slot = span.slots.iter_mut().find_map(|slots| slots[usize::from(id.number())].as_deref_mut());
                let partition = slot.expect("only a partition in reach becomes current");
                span.written.entry(id).or_insert_with(|| {
                    partition.sums.note();
                    partition.size()
                });
                partition
            }
        }
    }

    /// Makes a partition the current one. Returns whether the call can use it.
    pub(super) fn enter(&self, id: PartitionId) -> Result<bool, StoreError> {
        match self {
            Reach::One(partition) => Ok(partition.id == id),
            Reach::Many(span) => span.enter(id).map(|()| true),
        }
    }

    /// Makes the partition of a stored key the current one.
    #[inline]
    pub(super) fn enter_key(&self, stored: &[u8]) -> Result<(), StoreError> {
        match self {
            Reach::One(_) => Ok(()),
            Reach::Many(span) => span.enter((span.locate)(Namespace::split(stored).1)),
        }
    }
}
