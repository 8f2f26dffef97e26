//! The reads of a call that find the cells of a collection by rank, through the key's rank index.

use std::ops::{Bound, ControlFlow, Range};

use crdt::reading;

use crate::error::StoreError;
use crate::model::place::{CellId, CellKind};
use crate::operation::{CELL_BYTES, Read};
use crate::partition::calls::keys::Keys;
use crate::partition::indexes::ranks::{IndexBuilder, RankIndex, RankIndexes, SortKey};
use crate::partition::records::walk::Start;

impl Keys<'_, '_> {
    /// Returns the names and scores of the present cells of one kind in a range of ranks.
    ///
    /// [`CellKind::Score`] is ordered by score and then by name; a score that is not a number has no rank. Other kinds
    /// are ordered by name and have score 0. O(log cells + results) if the key's rank index was used within the last
    /// minute, otherwise O(cells log cells).
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn at_places(&self, key: &[u8], kind: CellKind, ranks: Range<u64>) -> Result<Vec<(Vec<u8>, f64)>, StoreError> {
        self.with_rank_index(key, kind, |index| index.at(ranks).map(|it| self.copy_charged(it)).collect())?
    }

    /// Returns the number of ranked cells of a kind. Costs as [`Keys::at_places`] does.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn places(&self, key: &[u8], kind: CellKind) -> Result<u64, StoreError> {
        self.with_rank_index(key, kind, RankIndex::len)
    }

    /// Returns the cells at each of these ranks, as [`Keys::at_places`] does, while their names fit in `limit_bytes`.
    /// O(places log cells).
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn at_each(
        &self,
        key: &[u8],
        kind: CellKind,
        ranks: &[u64],
        limit_bytes: usize,
    ) -> Result<Vec<(Vec<u8>, f64)>, StoreError> {
        self.with_rank_index(key, kind, |index| {
            let mut bytes = 0;
            let fitting = index.at_each(ranks).take_while(|(name, _)| {
                bytes += name.len();
                bytes <= limit_bytes
            });
            fitting.map(|it| self.copy_charged(it)).collect()
        })?
    }

    /// Returns the rank of a cell, if it has one. Costs as [`Keys::at_places`] does.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn place(&self, key: &[u8], cell: &CellId) -> Result<Option<u64>, StoreError> {
        let sort_key = match self.value(key, cell.kind, &cell.name)? {
            (Some(CellKind::Score), Some(score)) => SortKey::of_score(&score),
            _ => {
                let found = self.read(key, &Read::Cells(vec![cell.clone()]))?;
                found.cell(cell).map_or(SortKey::Unranked, |state| SortKey::of(cell.kind, &state.live))
            }
        };
        let SortKey::At(score) = sort_key else { return Ok(None) };
        self.with_rank_index(key, cell.kind, |index| index.rank(score, &cell.name))
    }

    /// Returns the ranks of the cells with names in this range, or `None` unless all cells have the same score. Costs
    /// as [`Keys::at_places`] does.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn places_named(
        &self,
        key: &[u8],
        kind: CellKind,
        (least, greatest): (Bound<&[u8]>, Bound<&[u8]>),
    ) -> Result<Option<Range<u64>>, StoreError> {
        self.with_rank_index(key, kind, |index| index.ranks_by_name(least, greatest))
    }

    /// Returns the ranks of the cells with scores in this range. Costs as [`Keys::at_places`] does.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn places_between(
        &self,
        key: &[u8],
        least: Bound<f64>,
        greatest: Bound<f64>,
    ) -> Result<Range<u64>, StoreError> {
        self.with_rank_index(key, CellKind::Score, |index| index.ranks_by_score(least, greatest))
    }

    /// Passes the rank index of the unexpired cells of a kind to `then`.
    fn with_rank_index<R>(
        &self,
        key: &[u8],
        kind: CellKind,
        then: impl FnOnce(&RankIndex) -> R,
    ) -> Result<R, StoreError> {
        let stored = self.locate(key)?;
        let mut expired_fields = Some(Vec::new());
        if let Some(ttls) = self.ttls_if_expired(&stored)? {
            let only_fields_expire = kind == CellKind::Field && ttls.passed(self.now_ms()) == 0;
            let names = || self.partitions.current().expired_field_names(self.txn, &stored, self.now_ms());
            expired_fields = only_fields_expire.then(names).transpose()?;
        }
        if let Some(hidden) = expired_fields {
            return self
                .partitions
                .current()
                .with_rank_index(self.txn, &stored, kind, |index| index.without(&hidden, then));
        }
        let mut builder = IndexBuilder::new(kind);
        self.walk(key, kind, Start::First, &mut |name, cell| {
            builder.add(name, &reading::winner(&cell.live).unwrap_or_default());
            ControlFlow::Continue(())
        })?;
        Ok(RankIndexes::default().build(key, builder, |index| then(index)))
    }

    /// Copies a name out of a rank index, and charges it.
    fn copy_charged(&self, (name, score): (&[u8], f64)) -> Result<(Vec<u8>, f64), StoreError> {
        self.memory_meter.charge(CELL_BYTES + name.len()).map(|()| (name.to_vec(), score))
    }
}
