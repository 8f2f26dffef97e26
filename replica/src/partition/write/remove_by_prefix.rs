//! Removes a large key or a whole partition by prefix, if the store supports that.
//!
//! That takes constant time, and equals the removal cell by cell, if the removal has seen every live dot, no cell has a
//! residual, and, for its author, no cell holds a counter whose increments must be reset. [`CellSummary`] answers that
//! without reading cells. If a removal leaves a few cells of a key, those are written again afterwards.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use crdt::Content;

use crate::digest::hash_of;
use crate::error::StoreError;
use crate::id::{Actor, Cell, Dot};
use crate::model::place::{CellId, CellKind, Counts};
use crate::pack::{key, plain};
use crate::partition::Partition;
use crate::partition::records::open::{OpenCell, OpenKey, count_if_large, size_of};
use crate::record::{self, CellState};
use crate::store::Txn;
use crate::vector_clock::Context;

/// With more concurrent events than this, the log is not searched for those of the key.
const MAX_CONCURRENT_EVENTS: u64 = 4_096;
/// The number of cells from which the size of a removed key is estimated. The next scrub corrects it.
const SAMPLED_CELLS: u64 = 64;

/// The bytes that may be written again for each cell that a removal by prefix does not visit.
const REWRITTEN_BYTES_PER_CELL: u64 = 256;

/// The cells of a key that a removal leaves.
#[derive(Default)]
pub(in crate::partition) struct Survivors {
    pub(in crate::partition) cells: BTreeMap<CellId, CellState>,
    /// How many more cells and bytes are cheaper to write again than to remove the others one by one.
    room: (u64, u64),
}

impl Survivors {
    /// Adds a cell unless it is empty. Breaks if there are too many.
    pub(in crate::partition) fn add(&mut self, id: CellId, state: CellState) -> ControlFlow<()> {
        if state.is_empty() {
            return ControlFlow::Continue(());
        }
        let bytes = (id.name.len() + state.payload_bytes()) as u64;
        let Some(room) = self.room.0.checked_sub(1).zip(self.room.1.checked_sub(bytes)) else {
            return ControlFlow::Break(());
        };
        self.room = room;
        self.cells.insert(id, state);
        ControlFlow::Continue(())
    }
}

/// An upper bound on what the cells of a partition hold. It is complete once the scrub has read them all.
#[derive(Clone, Debug, Default)]
pub(in crate::partition) struct CellSummary {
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
    pub(in crate::partition) fn add(&mut self, key_hash: u64, live: &Cell, clock: &Context) {
        for (dot, entry) in live.iter() {
            if !clock.contains(dot) {
                self.dots_ahead_of_clock.insert_stretch(&Dot::new(dot.actor, 1), dot);
            }
            if is_counter_content(&entry.content) {
                self.add_counter(key_hash);
            }
        }
    }

    pub(in crate::partition) fn add_counter(&mut self, key_hash: u64) {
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
    /// Returns whether the cells of a key, or with `None` all keys, can be removed by prefix at all.
    fn allows_prefix_removal(&self, txn: &Txn<'_>, open: Option<&OpenKey>) -> Result<bool, StoreError> {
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
        if !txn.removes_prefix(&prefix, records)
            || self.waiting.floor.is_some()
            || !self.damage.unreadable_paths.is_empty()
        {
            return Ok(false);
        }
        // The key's own residual is in its record, which stays.
        let mut has_residual = false;
        txn.scan(&residuals, &[&residuals[..], &[0]].concat(), &mut |_, _| {
            has_residual = true;
            ControlFlow::Break(())
        })?;
        Ok(!has_residual)
    }

    /// Returns whether `seen` is known to have every live dot of a key, or with `None` of all keys.
    fn has_seen_all(&self, txn: &Txn<'_>, open: Option<&OpenKey>, seen: &Context) -> Result<bool, StoreError> {
        // On a lone node, no dot that is ahead of the clock can arrive again.
        let is_covered = self.is_alone()
            || self.checksums.summary().is_some_and(|summary| seen.covers(&summary.dots_ahead_of_clock));
        let concurrent = seen.lacking(&self.meta.clock);
        Ok(is_covered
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
        Ok(!needs_resets && self.allows_prefix_removal(txn, open)? && self.has_seen_all(txn, open, &self.meta.clock)?)
    }

    /// Returns room for the survivors of a key: half of its cells, and a part of the memory of a request.
    pub(super) fn room_for_survivors(&self, open: &OpenKey) -> Survivors {
        let cells = open.record.cell_count / 2;
        let bytes = cells.saturating_mul(REWRITTEN_BYTES_PER_CELL).min(self.limits.request_bytes as u64 / 4);
        Survivors { room: (cells, bytes), ..Survivors::default() }
    }

    /// Reads all cells of a key, and returns those that a removal leaves, unless they are many or a record is damaged.
    fn find_survivors(&self, txn: &Txn<'_>, open: &OpenKey, seen: &Context) -> Result<Option<Survivors>, StoreError> {
        txn.check_budget(open.record.cell_count)?;
        let prefix = record::cells(self.id, &open.key);
        let mut survivors = self.room_for_survivors(open);
        let mut flow = ControlFlow::Continue(());
        txn.scan(&prefix, &prefix, &mut |path, record| {
            if plain::read_cell(record, &self.actors, |single| seen.contains(&single.dot)) != Some(true) {
                flow = match (record::cell_in(path), key::unpack_cell(record, &self.actors)) {
                    (Ok(id), Ok(mut state)) => {
                        state.live.discard(seen);
                        survivors.add(id, state)
                    }
                    _ => ControlFlow::Break(()),
                };
            }
            flow
        })?;
        Ok(flow.is_continue().then_some(survivors))
    }

    /// Applies a removal to the cells of a key by prefix, if that is possible. Returns whether it was.
    pub(in crate::partition) fn remove_key_by_prefix(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        seen: &Context,
    ) -> Result<bool, StoreError> {
        let survivors = match self.allows_prefix_removal(txn, Some(open))? {
            false => None,
            true if self.has_seen_all(txn, Some(open), seen)? => Some(Survivors::default()),
            true => self.find_survivors(txn, open, seen)?,
        };
        survivors.map_or(Ok(false), |survivors| self.leave_only(txn, open, survivors, seen))
    }

    /// Replaces the cells of a key with the survivors of a removal. Returns `false` if its value or TTL is damaged.
    pub(super) fn leave_only(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        Survivors { cells: mut survivors, .. }: Survivors,
        seen: &Context,
    ) -> Result<bool, StoreError> {
        let prefix = record::cells(self.id, &open.key);
        let mut sampled = 0;
        let mut large_cells = 0;
        let mut bytes = 0;
        txn.scan(&prefix, &prefix, &mut |path, cell| {
            sampled += 1;
            large_cells += count_if_large(size_of(path, cell));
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
        open.large_cells_delta -= large_cells * open.record.cell_count as i64 / sampled.max(1) as i64;
        let record = &mut open.record;
        record.live_cells_by_kind = Counts::default();
        record.cell_count = 0;
        record.has_ttl = false;
        record.digest = record.value_digest;
        self.caches.rank_indexes.get_mut().invalidate(&open.key);
        // Storing the TTL cell updates the expiry index.
        let state = survivors.remove(&ttl.id).unwrap_or_default();
        self.store_cell(txn, open, OpenCell { state, old_expiry_ms: ttl.old_expiry_ms, ..OpenCell::absent(ttl.id) });
        for (id, state) in survivors {
            self.store_cell(txn, open, OpenCell { state, ..OpenCell::absent(id) });
        }
        value.state.live.discard(seen);
        self.store_cell(txn, open, value);
        Ok(true)
    }

    /// Applies a removal to all keys by prefix, if that is possible. Returns whether it was.
    pub(in crate::partition) fn remove_all_by_prefix(
        &mut self,
        txn: &mut Txn<'_>,
        seen: &Context,
    ) -> Result<bool, StoreError> {
        if !self.allows_prefix_removal(txn, None)? || !self.has_seen_all(txn, None, seen)? {
            return Ok(false);
        }
        for prefix in [record::keys(self.id), record::all_cells(self.id), record::expiry_index(self.id)] {
            txn.remove_prefix(&prefix);
        }
        if self.has_field_ttls(txn)? {
            txn.remove_prefix(&record::field_index(self.id));
        }
        if !self.stored_feeds(txn)?.is_empty() {
            txn.remove_prefix(&record::feed_index(self.id));
        }
        self.meta_mut().keys_by_namespace.0.clear();
        self.meta_mut().live_keys = 0;
        self.checksums.clear();
        self.forget_expiry_caches();
        self.caches.rank_indexes.get_mut().clear();
        Ok(true)
    }
}
