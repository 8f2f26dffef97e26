//! Visits the stored cells of one kind in name order, and builds their rank index.

use std::borrow::Cow;
use std::ops::ControlFlow;

use crdt::reading;

use crate::error::StoreError;
use crate::model::place::{CellId, CellKind};
use crate::pack::key;
use crate::pack::plain::{self, Head, Payload};
use crate::partition::Partition;
use crate::partition::indexes::ranks::{IndexBuilder, RankIndex};
use crate::record;
use crate::record::CellState;
use crate::store::{Contents, Txn};

/// The start and direction of a walk over the cells of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start<'n> {
    /// Forwards from the first cell.
    First,
    /// Backwards from the last cell.
    Last,
    /// Forwards from this name, inclusive.
    From(&'n [u8]),
    /// Forwards from this name, exclusive.
    After(&'n [u8]),
    /// Backwards from this name, exclusive.
    Before(&'n [u8]),
}

impl Start<'_> {
    fn is_backwards(self) -> bool {
        matches!(self, Self::Last | Self::Before(_))
    }

    /// Returns the path from which a walk goes forwards, or before which it goes backwards.
    #[inline]
    fn path(self, prefix: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::First | Self::Last => None,
            Self::From(name) | Self::Before(name) => Some([prefix, name].concat()),
            Self::After(name) => Some([prefix, name, &[0]].concat()),
        }
    }
}

/// A visitor that receives the name and state of each cell.
pub type VisitCell<'v> = dyn FnMut(&[u8], &CellState) -> ControlFlow<()> + 'v;

/// A visitor that receives the name of each cell and the values of its siblings, the winner first. A member has none.
pub type VisitValues<'v> = dyn FnMut(&[u8], &[Cow<'_, [u8]>]) -> ControlFlow<()> + 'v;

pub(in crate::partition) fn visit_siblings(
    name: &[u8],
    cell: &CellState,
    visit: &mut VisitValues<'_>,
) -> ControlFlow<()> {
    visit(name, &Vec::from_iter(reading::siblings(&cell.live).into_iter().map(|sibling| sibling.value)))
}

impl Partition {
    /// Passes the rank index of the cells of a kind to `then`, building it if none is cached.
    pub(in crate::partition) fn with_rank_index<R>(
        &self,
        txn: &Txn<'_>,
        key: &[u8],
        kind: CellKind,
        then: impl FnOnce(&mut RankIndex) -> R,
    ) -> Result<R, StoreError> {
        if let Some(index) = self.caches.rank_indexes.borrow_mut().get(key, kind) {
            return Ok(then(index));
        }
        // Fail early. An owner that forwards long reads never finishes the index, and would spend its budget on each read.
        let mut head = Head::default();
        txn.read(&record::key_record(self.id, key), |record| {
            plain::read_key(record?, &self.actors, &mut head, |_| ())
        })?;
        txn.check_budget(head.cell_count)?;
        let mut builder = IndexBuilder::new(kind);
        let prefix = record::cell(self.id, key, &CellId { kind, name: Vec::new() });
        self.walk_values(txn, &prefix, Start::First, &mut |name, values| {
            builder.add(name, values.first().map_or(&[], |winner| winner));
            ControlFlow::Continue(())
        })?;
        Ok(self.caches.rank_indexes.borrow_mut().build(key, builder, then))
    }

    pub(in crate::partition) fn walk(
        &self,
        txn: &Txn<'_>,
        key: &[u8],
        kind: CellKind,
        start: Start<'_>,
        visit: &mut VisitCell<'_>,
    ) -> Result<(), StoreError> {
        let prefix = record::cell(self.id, key, &CellId { kind, name: Vec::new() });
        walk_records(txn, &prefix, start, |name, record| self.visit_present(name, record, visit))
    }

    /// Visits the values of the present cells whose paths have this prefix.
    #[inline]
    pub(in crate::partition) fn walk_values(
        &self,
        txn: &Txn<'_>,
        prefix: &[u8],
        start: Start<'_>,
        visit: &mut VisitValues<'_>,
    ) -> Result<(), StoreError> {
        let mut damaged = None;
        txn.scan_contents(prefix, start.path(prefix).as_deref(), start.is_backwards(), |name, contents| {
            let record = match contents {
                Contents::Member => return visit(name, &[]),
                Contents::Value(value) => return visit(name, &[Cow::Borrowed(value)]),
                Contents::Record(record) => record,
            };
            self.visit_record(name, record, visit).unwrap_or_else(|error| {
                damaged = Some(error);
                ControlFlow::Break(())
            })
        })?;
        damaged.map_or(Ok(()), Err)
    }

    fn visit_record(
        &self,
        name: &[u8],
        record: &[u8],
        visit: &mut VisitValues<'_>,
    ) -> Result<ControlFlow<()>, StoreError> {
        let visited = plain::read_cell(record, &self.actors, |single| match single.payload {
            Payload::Value(value) => Some(visit(name, &[Cow::Borrowed(value)])),
            Payload::Member => Some(visit(name, &[])),
            _ => None,
        });
        visited
            .flatten()
            .map_or_else(|| self.visit_present(name, record, &mut |name, cell| visit_siblings(name, cell, visit)), Ok)
    }

    fn visit_present(
        &self,
        name: &[u8],
        record: &[u8],
        visit: &mut VisitCell<'_>,
    ) -> Result<ControlFlow<()>, StoreError> {
        let cell = key::unpack_cell(record, &self.actors)?;
        Ok(if reading::is_present(&cell.live) { visit(name, &cell) } else { ControlFlow::Continue(()) })
    }
}

/// Visits the names and records of the cells whose paths have this prefix.
#[inline]
pub(in crate::partition) fn walk_records(
    txn: &Txn<'_>,
    prefix: &[u8],
    start: Start<'_>,
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, StoreError>,
) -> Result<(), StoreError> {
    let mut damaged = None;
    let mut each = |path: &[u8], record: &[u8]| {
        visit(&path[prefix.len()..], record).unwrap_or_else(|error| {
            damaged = Some(error);
            ControlFlow::Break(())
        })
    };
    let path = start.path(prefix);
    if start.is_backwards() {
        txn.scan_back(prefix, path.as_deref(), &mut each)?;
    } else {
        txn.scan(prefix, path.as_deref().unwrap_or(prefix), &mut each)?;
    }
    damaged.map_or(Ok(()), Err)
}
