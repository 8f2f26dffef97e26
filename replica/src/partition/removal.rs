//! Removes a large key or a whole partition in constant time, by prefix, if the store supports that.
//!
//! That equals the removal cell by cell if the removal has seen every live dot, no cell has a residual, and, for its
//! author, no cell holds a counter whose increments must be reset. [`CellSummary`] answers that without reading cells.
//! In every other case the cells are visited.

use std::ops::ControlFlow;

use crdt::Content;

use crate::context::Context;
use crate::digest::hash_of;
use crate::error::StoreError;
use crate::id::{Actor, Cell, Dot};
use crate::model::place::{CellId, CellKind, Counts};
use crate::partition::Partition;
use crate::partition::open::{OpenCell, OpenKey};
use crate::record;
use crate::store::Txn;

/// With more concurrent events than this, the log is not searched for those of the key.
const MAX_CONCURRENT_EVENTS: u64 = 4_096;
/// The number of cells from which the size of a removed key is estimated. The next scrub corrects it.
const SAMPLED_CELLS: u64 = 64;

/// An upper bound on what the cells of a partition hold. It is complete once the scrub has read them all.
#[derive(Clone, Debug, Default)]
pub(super) struct CellSummary {
    /// Covers every sibling's dot that the partition's clock lacked when the sibling was stored.
    dots_ahead_of_clock: Context,
    /// A Bloom filter of the keys that have held a counter.
    counter_key_filter: [u64; 16],
}

/// Returns whether removing this content may need a counter reset.
pub(super) fn is_counter_content(content: &Content<Actor>) -> bool {
    matches!(content, Content::Tally(_)) || content.seen().iter().any(|seen| seen.mark.upto > 0)
}

impl CellSummary {
    fn bit(hash: u64) -> (usize, u64) {
        ((hash >> 6) as usize % 16, 1 << (hash % 64))
    }

    /// Adds a stored cell of the key with this hash.
    pub(super) fn add(&mut self, key_hash: u64, live: &Cell, clock: &Context) {
        for (dot, entry) in live.iter() {
            if !clock.contains(dot) {
                self.dots_ahead_of_clock.insert_stretch(&Dot::new(dot.actor, 1), dot);
            }
            if is_counter_content(&entry.content) {
                self.add_counter(key_hash);
            }
        }
    }

    pub(super) fn add_counter(&mut self, key_hash: u64) {
        let (word, bit) = Self::bit(key_hash);
        self.counter_key_filter[word] |= bit;
    }

    fn may_have_counter(&self, key: Option<&[u8]>) -> bool {
        key.map(hash_of)
            .map(Self::bit)
            .map_or(self.counter_key_filter != [0; 16], |(word, bit)| self.counter_key_filter[word] & bit != 0)
    }
}

impl Partition {
    /// Returns whether a removal of a key's cells, or with `None` of all keys, that has seen `seen` leaves no record.
    fn leaves_no_record(&self, txn: &Txn<'_>, open: Option<&OpenKey>, seen: &Context) -> Result<bool, StoreError> {
        let (prefix, records, residuals) = match open {
            Some(open) if open.is_damaged || open.record.cell_count == 0 => return Ok(false),
            // Its fields may be in the expiry index.
            Some(open) if open.record.live_cells_by_kind.of(CellKind::Field) > 0 && self.has_field_ttls(txn)? => {
                return Ok(false);
            }
            Some(OpenKey { key, record, .. }) => {
                (record::cells(self.id, key), record.cell_count, record::residual(self.id, key, None))
            }
            None => (record::keys(self.id), self.meta.live_keys, record::residuals(self.id)),
        };
        // On a lone node, no dot that is ahead of the clock can arrive again.
        let is_covered = || {
            self.is_alone() || self.checksums.summary().is_some_and(|summary| seen.covers(&summary.dots_ahead_of_clock))
        };
        if !txn.removes_prefix(&prefix, records)
            || self.waiting.floor.is_some()
            || !self.damage.unreadable_paths.is_empty()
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
                Some(open) if concurrent.len() <= MAX_CONCURRENT_EVENTS => {
                    self.touched_by(txn, &concurrent)?.is_some_and(|keys| !keys.contains_key(&open.key))
                }
                _ => false,
            })
    }

    /// Returns whether this node can remove a key's cells, or with `None` all keys, without reading them.
    pub(super) fn can_remove_by_prefix(&self, txn: &Txn<'_>, open: Option<&OpenKey>) -> Result<bool, StoreError> {
        let has_counter = |summary: &CellSummary| summary.may_have_counter(open.map(|open| open.key.as_slice()));
        let needs_resets = !self.is_alone() && self.checksums.summary().is_none_or(has_counter);
        Ok(!needs_resets && self.leaves_no_record(txn, open, &self.meta.clock)?)
    }

    /// Applies a removal to all cells of a key by prefix, if that is possible. Returns whether it was.
    pub(super) fn remove_key_by_prefix(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        seen: &Context,
    ) -> Result<bool, StoreError> {
        if !self.leaves_no_record(txn, Some(open), seen)? {
            return Ok(false);
        }
        let prefix = record::cells(self.id, &open.key);
        let mut sampled = 0;
        let mut bytes = 0;
        txn.scan(&prefix, &prefix, &mut |path, cell| {
            sampled += 1;
            bytes += (path.len() + cell.len()) as u64;
            if sampled < SAMPLED_CELLS { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        let (Ok(mut value), Ok(ttl)) =
            (self.load_cell(txn, open, CellId::value()), self.load_cell(txn, open, CellId::deadline()))
        else {
            return Ok(false);
        };
        txn.remove_prefix(&prefix);
        open.size_delta_bytes -= i64::try_from(bytes * open.record.cell_count / sampled.max(1)).unwrap_or(0);
        let record = &mut open.record;
        record.live_cells_by_kind = Counts::default();
        record.cell_count = 0;
        record.has_ttl = false;
        record.digest = record.value_digest;
        self.caches.rank_indexes.get_mut().invalidate(&open.key);
        // Storing the TTL cell takes the key out of the expiry index.
        let ttl = OpenCell { old_expiry_ms: ttl.old_expiry_ms, ..OpenCell::absent(ttl.id) };
        self.store_cell(txn, open, ttl);
        value.state.live.discard(seen);
        self.store_cell(txn, open, value);
        Ok(true)
    }

    /// Applies a removal to all keys by prefix, if that is possible. Returns whether it was.
    pub(super) fn remove_all_by_prefix(&mut self, txn: &mut Txn<'_>, seen: &Context) -> Result<bool, StoreError> {
        if !self.leaves_no_record(txn, None, seen)? {
            return Ok(false);
        }
        for prefix in [record::keys(self.id), record::all_cells(self.id), record::expiry_index(self.id)] {
            txn.remove_prefix(&prefix);
        }
        if self.has_field_ttls(txn)? {
            txn.remove_prefix(&record::field_index(self.id));
        }
        self.meta_mut().keys_by_namespace.0.clear();
        self.meta_mut().live_keys = 0;
        self.checksums.clear();
        self.forget_expiry_caches();
        self.caches.rank_indexes.get_mut().clear();
        Ok(true)
    }
}
