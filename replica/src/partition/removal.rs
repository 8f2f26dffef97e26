//! Removes a large key or a whole partition in constant time, by prefix, if the store supports that.
//!
//! That equals the removal cell by cell if the removal has seen every live dot, no cell has a residual, and, for its
//! author, no cell holds a counter whose increments must be reset. A [`Summary`] answers that without reading the cells.
//! In every other case the cells are visited.

use std::ops::ControlFlow;

use crdt::Content;

use crate::context::Context;
use crate::digest::hash_of;
use crate::error::StoreError;
use crate::id::{Actor, Cell, Dot};
use crate::model::place::{CellId, CellKind, Counts};
use crate::partition::{OpenCell, OpenKey, Partition};
use crate::record;
use crate::store::Txn;

/// With more concurrent events than this, the log is not searched for those of the key.
const CONCURRENT_EVENTS: u64 = 4_096;
/// The number of cells from which the size of a removed key is estimated. The next scrub corrects it.
const SAMPLED_CELLS: u64 = 64;

/// An upper bound on what the cells of a partition hold. It is complete once the scrub has read them all.
#[derive(Clone, Debug, Default)]
pub(super) struct Summary {
    /// Covers every live dot that was not in the clock when its cell was stored.
    ahead: Context,
    /// A Bloom filter of the keys that have held a counter.
    counting: [u64; 16],
}

/// Returns whether removing this content may need a counter reset.
pub(super) fn is_of_counters(content: &Content<Actor>) -> bool {
    matches!(content, Content::Tally(_)) || content.seen().iter().any(|seen| seen.mark.upto > 0)
}

impl Summary {
    fn bit(key: &[u8]) -> (usize, u64) {
        let hash = hash_of(key);
        ((hash >> 6) as usize % 16, 1 << (hash % 64))
    }

    /// Adds a stored cell.
    pub(super) fn note(&mut self, key: &[u8], live: &Cell, clock: &Context) {
        for (dot, entry) in live.iter() {
            if !clock.contains(dot) {
                self.ahead.insert_stretch(&Dot::new(dot.actor, 1), dot);
            }
            if is_of_counters(&entry.content) {
                let (word, bit) = Self::bit(key);
                self.counting[word] |= bit;
            }
        }
    }

    fn may_count(&self, key: Option<&[u8]>) -> bool {
        key.map(Self::bit).map_or(self.counting != [0; 16], |(word, bit)| self.counting[word] & bit != 0)
    }
}

impl Partition {
    /// Returns whether a removal of a key's cells, or with `None` of all keys, that has seen `seen` leaves no record.
    fn leaves_nothing(&self, txn: &Txn<'_>, open: Option<&OpenKey>, seen: &Context) -> Result<bool, StoreError> {
        let (prefix, records, residuals) = match open {
            Some(open) if open.is_lost || open.record.cells == 0 => return Ok(false),
            // Its fields may be in the expiry index.
            Some(open) if open.record.counts.of(CellKind::Field) > 0 && self.has_field_ttls(txn)? => return Ok(false),
            Some(OpenKey { key, record, .. }) => {
                (record::cells(self.id, key), record.cells, record::residual(self.id, key, None))
            }
            None => (record::keys(self.id), self.meta.live_keys, record::residuals(self.id)),
        };
        // On a lone node, no dot that is ahead of the clock can arrive again.
        let is_covered = || self.is_alone() || self.sums.summary().is_some_and(|summary| seen.covers(&summary.ahead));
        if !txn.removes_prefix(&prefix, records)
            || self.inbound.is_some()
            || !self.unreadable.is_empty()
            || !is_covered()
        {
            return Ok(false);
        }
        // The key's own residual is in its record, which stays.
        let mut has_residual = false;
        txn.scan(&residuals, &[&residuals[..], &[0]].concat(), &mut |_, _| {
            has_residual = true;
            ControlFlow::Break(())
        })?;
        let concurrent = seen.lacking(&self.meta.clock);
        Ok(!has_residual
            && match open {
                _ if concurrent.is_empty() => true,
                Some(open) if concurrent.len() <= CONCURRENT_EVENTS => {
                    self.touched_by(txn, &concurrent)?.is_some_and(|keys| !keys.contains_key(&open.key))
                }
                _ => false,
            })
    }

    /// Returns whether this node can remove a key's cells, or with `None` all keys, without reading them.
    pub(super) fn may_remove_unread(&self, txn: &Txn<'_>, open: Option<&OpenKey>) -> Result<bool, StoreError> {
        let may_count = |summary: &Summary| summary.may_count(open.map(|open| open.key.as_slice()));
        let needs_resets = !self.is_alone() && self.sums.summary().is_none_or(may_count);
        Ok(!needs_resets && self.leaves_nothing(txn, open, &self.meta.clock)?)
    }

    /// Applies a removal to all cells of a key by prefix, if that is possible. Returns whether it was.
    pub(super) fn discard_key_at_once(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        seen: &Context,
    ) -> Result<bool, StoreError> {
        if !self.leaves_nothing(txn, Some(open), seen)? {
            return Ok(false);
        }
        let (prefix, mut sampled, mut bytes) = (record::cells(self.id, &open.key), 0, 0);
        txn.scan(&prefix, &prefix, &mut |path, cell| {
            (sampled, bytes) = (sampled + 1, bytes + (path.len() + cell.len()) as u64);
            if sampled < SAMPLED_CELLS { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        let (Ok(mut value), Ok(deadline)) =
            (self.load_cell(txn, open, CellId::value()), self.load_cell(txn, open, CellId::deadline()))
        else {
            return Ok(false);
        };
        txn.remove_prefix(&prefix);
        open.grown -= i64::try_from(bytes * open.record.cells / sampled.max(1)).unwrap_or(0);
        let record = &mut open.record;
        (record.counts, record.cells, record.has_deadline) = (Counts::default(), 0, false);
        record.digest = record.value_digest;
        self.orders.get_mut().forget(&open.key);
        self.ends.get_mut().clear();
        // Storing the TTL cell takes the key out of the expiry index.
        let deadline = OpenCell { deadline_ms: deadline.deadline_ms, ..OpenCell::absent(deadline.id) };
        self.store_cell(txn, open, deadline);
        value.state.live.discard(seen);
        self.store_cell(txn, open, value);
        Ok(true)
    }

    /// Applies a removal to all keys by prefix, if that is possible. Returns whether it was.
    pub(super) fn discard_all_at_once(&mut self, txn: &mut Txn<'_>, seen: &Context) -> Result<bool, StoreError> {
        if !self.leaves_nothing(txn, None, seen)? {
            return Ok(false);
        }
        for prefix in [record::keys(self.id), record::cells_of_all(self.id), record::expiry_index(self.id)] {
            txn.remove_prefix(&prefix);
        }
        if self.has_field_ttls(txn)? {
            txn.remove_prefix(&record::field_index(self.id));
        }
        self.meta.namespaced.0.clear();
        (self.meta.live_keys, self.dirty) = (0, true);
        self.sums.empty();
        self.forget_expiry_caches();
        self.ends.get_mut().clear();
        self.orders.get_mut().clear();
        Ok(true)
    }
}
