//! Visits the stored cells of one kind in name order, and builds their rank index.

use std::ops::ControlFlow;

use crate::error::StoreError;
use crate::model::place::{CellId, CellKind};
use crate::pack::key;
use crate::partition::Partition;
use crate::partition::rank_index::{IndexBuilder, RankIndex};
use crate::record;
use crate::record::CellState;
use crate::store::Txn;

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

/// A visitor that receives the name and state of each cell.
pub type VisitCell<'v> = dyn FnMut(&[u8], &CellState) -> ControlFlow<()> + 'v;

impl Partition {
    /// Passes the rank index of the cells of a kind to `then`, building it if none is cached.
    pub(super) fn with_rank_index<R>(
        &self,
        txn: &Txn<'_>,
        key: &[u8],
        kind: CellKind,
        then: impl FnOnce(&RankIndex) -> R,
    ) -> Result<R, StoreError> {
        if let Some(index) = self.caches.rank_indexes.borrow_mut().get(key, kind) {
            return Ok(then(index));
        }
        let mut builder = IndexBuilder::new(kind);
        self.walk(txn, key, kind, Start::First, &mut |name, cell| {
            builder.add(name, &cell.live);
            ControlFlow::Continue(())
        })?;
        Ok(self.caches.rank_indexes.borrow_mut().build(key, builder, then))
    }

    pub(super) fn walk(
        &self,
        txn: &Txn<'_>,
        key: &[u8],
        kind: CellKind,
        start: Start<'_>,
        visit: &mut VisitCell<'_>,
    ) -> Result<(), StoreError> {
        let path = |name: &[u8]| record::cell(self.id, key, &CellId { kind, name: name.to_vec() });
        let prefix = path(b"");
        let mut damaged = None;
        let mut each = |path: &[u8], bytes: &[u8]| match key::unpack_cell(bytes, &self.actors) {
            Ok(cell) if crdt::reading::is_present(&cell.live) => visit(&path[prefix.len()..], &cell),
            Ok(_) => ControlFlow::Continue(()),
            Err(error) => {
                damaged = Some(error);
                ControlFlow::Break(())
            }
        };
        match start {
            Start::First => txn.scan(&prefix, &prefix, &mut each)?,
            Start::From(name) => txn.scan(&prefix, &path(name), &mut each)?,
            Start::After(name) => txn.scan(&prefix, &[&path(name)[..], &[0]].concat(), &mut each)?,
            Start::Last => txn.scan_back(&prefix, None, &mut each)?,
            Start::Before(name) => txn.scan_back(&prefix, Some(&path(name)), &mut each)?,
        }
        damaged.map_or(Ok(()), Err)
    }
}
