//! Applies remote events and merges the states of other replicas.

use crdt::rules::number;
use crdt::{Hlc, reading};

use crate::error::StoreError;
use crate::id::{Cell, Dot, Entry};
use crate::message::{Change, KeyState};
use crate::model::feed;
use crate::model::place::{CellId, CellKind, Place};
use crate::pack::delta::DeltaReader;
use crate::partition::Partition;
use crate::partition::expiry::key_ttl::is_expiry_entry;
use crate::partition::plain::{PlainKey, PlainWrite};
use crate::partition::records::cursor::{CellCursor, RecordCursor};
use crate::partition::records::large_value::{patch_in, resolve};
use crate::partition::records::open::{OpenCell, OpenKey};
use crate::partition::write::pending::{PendingWrite, WriteEnv};
use crate::record;
use crate::record::CellState;
use crate::store::Txn;
use crate::vector_clock::Context;

/// A merge that changed the live dots of a cell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MergeNote {
    /// The key.
    pub key: Vec<u8>,
    /// The cell.
    pub cell: CellId,
    /// Dots that became live.
    pub dots_in: Vec<Dot>,
    /// Dots that were replaced or removed.
    pub dots_out: Vec<Dot>,
    /// The number of siblings before the merge.
    pub siblings_before: usize,
    /// The number of siblings after the merge.
    pub siblings_after: usize,
}

/// The outcome of applying remote events or states.
#[derive(Debug, Default)]
pub(crate) struct Merged {
    /// The dots added and removed by each merge that changed a value's siblings.
    pub(crate) merge_notes: Vec<MergeNote>,
    /// A dot that was found with two payloads and left unchanged. Two nodes are writing as the same actor.
    pub(crate) reused_dot: Option<Dot>,
}

/// Returns whether an event is `first`, or a later one of its author.
fn is_from(dot: &Dot, first: &Dot) -> bool {
    dot.actor == first.actor && dot.counter >= first.counter
}

#[inline]
fn is_same_key(one: &Change, next: &Change) -> bool {
    one.place.key().is_some() && one.place.key() == next.place.key()
}

#[inline]
fn is_same_cell(one: &Change, next: &Change) -> bool {
    matches!(one.place, Place::Cell(..)) && one.place == next.place
}

impl Partition {
    /// Applies the events of one command, received from its coordinator.
    pub(crate) fn apply_delta(&mut self, txn: &mut Txn<'_>, changes: &[Change]) -> Result<Merged, StoreError> {
        self.checksums.begin();
        let is_of_delta = |dot: &Dot| changes.first().is_some_and(|first| is_from(dot, &first.dot));
        let merged = self.apply_changes(txn, changes, is_of_delta);
        self.end_delta(txn);
        merged
    }

    /// Applies a packed delta whose dependencies are met. Its plain changes are not unpacked. Returns its last timestamp too.
    ///
    /// # Errors
    /// The store has failed, the delta is damaged, or a change is not `is_valid`.
    #[inline]
    pub(crate) fn apply_packed(
        &mut self,
        txn: &mut Txn<'_>,
        changes: &mut DeltaReader<'_>,
        is_valid: impl Fn(&Self, &Change) -> bool,
    ) -> Result<(Merged, Hlc), StoreError> {
        self.checksums.begin();
        let mut latest = Hlc::default();
        let merged = self.apply_packed_changes(txn, changes, &mut latest, is_valid);
        self.end_delta(txn);
        Ok((merged?, latest))
    }

    /// Applies the events of a packed delta, and raises `latest` to their timestamps.
    #[inline]
    fn apply_packed_changes(
        &mut self,
        txn: &mut Txn<'_>,
        changes: &mut DeltaReader<'_>,
        latest: &mut Hlc,
        is_valid: impl Fn(&Self, &Change) -> bool,
    ) -> Result<Merged, StoreError> {
        let first = changes.next;
        // Nothing counts as expired, since the author's events decide what is removed.
        let mut pending = PendingWrite::new(WriteEnv::TIMELESS);
        let mut open = PlainKey::default();
        let mut merged = Merged::default();
        while !changes.is_at_end() {
            if let Some(key) = changes.next_plain_key()
                && let Some(mut plain) = PlainWrite::open(self, txn, &mut open, key, &mut pending)?
                && plain.apply_run(changes, latest)?
            {
                open.close();
                continue;
            }
            open.close();

            // An event that is not plain takes the next ones of its key along to the general code, which stores the key once.
            let of_key = changes.take_of_next_key()?;
            if !of_key.iter().all(|change| is_valid(self, change)) {
                return Err(StoreError("a delta names events that cannot exist".to_owned()));
            }
            for change in &of_key {
                if let Some(entry) = &change.entry {
                    *latest = entry.at.max(*latest);
                }
            }
            txn.check_budget(of_key.len() as u64)?;
            merged.add(self.apply_changes(txn, &of_key, |dot| is_from(dot, &first))?);
        }
        Ok(merged)
    }

    /// Keeps the changes that a delta has made to the checksums, unless it went over the transaction's budget.
    #[inline]
    fn end_delta(&mut self, txn: &Txn<'_>) {
        if txn.is_over_budget() {
            self.checksums.roll_back();
        } else {
            self.checksums.commit();
        }
    }

    /// Returns the first event that the clock lacks. A delta may arrive twice, or after anti-entropy has brought it.
    #[inline]
    fn first_new<'c>(&self, changes: &'c [Change]) -> Option<&'c Change> {
        changes.iter().find(|change| !self.meta.clock.contains(&change.dot))
    }

    /// Applies events of a delta. `is_of_delta` tells the dots of those that are applied already.
    fn apply_changes(
        &mut self,
        txn: &mut Txn<'_>,
        changes: &[Change],
        is_of_delta: impl Fn(&Dot) -> bool,
    ) -> Result<Merged, StoreError> {
        let mut merged = Merged::default();
        // A key's record is loaded and stored once for its consecutive events.
        for of_key in changes.chunk_by(is_same_key) {
            let Some(change) = self.first_new(of_key) else { continue };
            let Some(key) = change.place.key() else {
                // An event without a key clears the partition.
                self.remove_all_seen(txn, &change.seen)?;
                self.add_to_clock(txn, change.dot, change.place.borrowed());
                continue;
            };
            let mut open = self.open_with_stub(txn, key).or_else(|_| self.open_lossy(txn, key))?;
            // Several siblings that are written at once are one change of their cell.
            for group in of_key.chunk_by(is_same_cell) {
                let Some(change) = self.first_new(group) else { continue };
                if let Place::Cell(_, id) = &change.place {
                    merged.add(self.apply_cell_changes(txn, &mut open, id, group, &is_of_delta)?);
                } else {
                    self.remove_seen_in_key(txn, &mut open, &change.seen)?;
                    self.add_to_clock(txn, change.dot, change.place.borrowed());
                }
            }
            self.save(txn, &mut open);
        }
        Ok(merged)
    }

    /// Returns whether each new patch of a delta will find the value that it changes.
    pub(crate) fn has_patched_values(&self, txn: &Txn<'_>, changes: &[Change]) -> bool {
        let mut written = Context::new();
        for change in changes.iter().filter(|change| !self.meta.clock.contains(&change.dot)) {
            if change.is_patch() {
                let Some(key) = change.place.key() else { return false };
                let Some((base, _)) = patch_in(change, self.limits.cell_bytes) else { return false };
                let Ok(mut open) = self.open_with_stub(txn, key) else { return false };
                let cell = Self::take_value(&mut open);
                // The base may come earlier in this delta. It is not added if it was already removed here.
                let will_be_written = written.contains(&base) && !self.has_seen(&open, &cell, &base);
                if cell.state.live.get(&base).is_none() && !will_be_written {
                    return false;
                }
            }
            written.insert(change.dot);
        }
        true
    }

    /// Applies events of one author to one cell.
    fn apply_cell_changes(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        id: &CellId,
        changes: &[Change],
        is_of_delta: &dyn Fn(&Dot) -> bool,
    ) -> Result<Merged, StoreError> {
        let mut merged = Merged::default();
        let mut cell = match id.kind {
            CellKind::Value => Self::take_value(open),
            _ => self.load_lossy(txn, open, id.clone())?,
        };

        // Plain replication (everything here was seen by the author) is no merge.
        // Of several events of one command, the first has seen the old dots, and the next only the first.
        let new = changes.iter().filter(|change| !self.meta.clock.contains(&change.dot));
        let is_unseen = |dot: &Dot| !is_of_delta(dot) && new.clone().all(|change| !change.seen.contains(dot));
        let (live, author) = (&cell.state.live, changes[0].dot.actor);
        let has_unseen = live.dots().any(is_unseen) && !changes.iter().all(|change| is_further_increment(live, change));
        // An author knows its own events, also those that it keeps.
        let has_rival = has_unseen && live.dots().any(|dot| dot.actor != author && is_unseen(dot));
        // An author that has seen another type removes it first, so one that is still here is concurrent too.
        let is_new_type =
            id.kind.makes_key() && cell.state.live.is_empty() && open.record.live_cells_by_kind.of(id.kind) == 0;
        let has_other_type = is_new_type && open.record.is_present();
        let merges = (has_unseen || has_other_type) && is_reported(open, id);
        // Equal siblings count as one, so the note of a merge needs the bytes of a large value.
        if merges
            && id.kind == CellKind::Value
            && let Some(large) = open.large_value.take()
        {
            large.restore(&mut cell.state.live);
        }
        let before = if merges { Some(cell.state.live.clone()) } else { None };

        for change in changes {
            if self.meta.clock.contains(&change.dot) {
                continue;
            }
            if change.is_patch() {
                let resolved =
                    resolve(change, &cell.state.live, open.large_value.as_deref_mut(), self.limits.cell_bytes)?;
                self.apply_to_cell(txn, open, &mut cell, &resolved);
            } else {
                self.apply_to_cell(txn, open, &mut cell, change);
            }
        }
        // Two clients of one node can write concurrently, so siblings are reported even if they have one author.
        if let Some(before) = before
            && (has_rival || has_other_type || sibling_count(&before).max(sibling_count(&cell.state.live)) > 1)
        {
            merged.record_merge(&open.key, id, &before, &cell.state.live);
        }
        self.store_cell(txn, open, cell);
        Ok(merged)
    }

    /// Applies an event to a cell: removes the dots it had seen, and adds its dot unless already seen here.
    pub(crate) fn apply_to_cell(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        cell: &mut OpenCell,
        change: &Change,
    ) {
        cell.state.live.discard(&change.seen);
        if let Some(entry) = &change.entry
            && !self.has_seen(open, cell, &change.dot)
        {
            cell.state.live.insert(change.dot, entry.clone());
            if let crdt::Content::Tally(_) = entry.content {
                // A plain write notes it too, even if its next event removes the tally.
                self.checksums.cell_summary.add_counter(open.key_hash);
            }
            if is_reset(&change.dot, entry) {
                self.index_reset(txn, &change.dot, &change.place);
            }
        }
        let is_concurrent = |dot: &Dot| *dot == change.dot || !change.seen.contains(dot);
        debug_assert!(cell.state.live.dots().all(is_concurrent), "no sibling has been seen by another");
        // After the insertion: with the dot in the clock, the event would count as seen and removed.
        self.add_to_clock(txn, change.dot, change.place.borrowed());
        // The author has replaced dots that have yet to arrive here. The residual keeps them from becoming live.
        if !self.meta.clock.covers(&change.seen) {
            cell.state.residual.union(&change.seen);
        }
    }

    /// Removes the seen dots from every cell of the key, and keeps a residual for missing cells.
    pub(crate) fn remove_seen_in_key(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        seen: &Context,
    ) -> Result<(), StoreError> {
        self.remove_plain_cells(txn, open, seen, false)?;
        self.discard_in_key(txn, open, seen)?;
        open.record.residual.union(&self.meta.clock.lacking(seen));
        Ok(())
    }

    /// Removes the seen dots from every key, and keeps a residual for those that have yet to arrive.
    pub(crate) fn remove_all_seen(&mut self, txn: &mut Txn<'_>, seen: &Context) -> Result<(), StoreError> {
        let mut keys = RecordCursor::new(record::keys(self.id));
        let is_done = self.remove_all_by_prefix(txn, seen)?;
        while !is_done && let Some((path, stored)) = keys.next(txn)? {
            let opened = self.open_record(path.clone(), &stored);
            let mut open = opened.or_else(|_| self.open_lossy(txn, record::key_in(&path)?))?;
            self.discard_in_key(txn, &mut open, seen)?;
            self.close(txn, open);
        }
        let lacking = self.meta.clock.lacking(seen);
        if !lacking.is_empty() {
            self.meta_mut().residual.union(&lacking);
        }
        Ok(())
    }

    /// Applies a removal to a key's cells, and keeps a document of which it has not seen all.
    fn discard_in_key(&mut self, txn: &mut Txn<'_>, open: &mut OpenKey, seen: &Context) -> Result<(), StoreError> {
        let is_concurrent = open.record.cell_count > 0 && !seen.covers(&self.meta.clock);
        let document = if is_concurrent { self.endangered_document(txn, open, None)? } else { None };
        self.discard_in_cells(txn, open, seen)?;
        if let Some(document) = document {
            self.note_if_stranded(txn, open, document);
        }
        Ok(())
    }

    fn discard_in_cells(&mut self, txn: &mut Txn<'_>, open: &mut OpenKey, seen: &Context) -> Result<(), StoreError> {
        if self.remove_key_by_prefix(txn, open, seen)? {
            return Ok(());
        }
        txn.check_budget(open.record.cell_count)?;
        let mut cells = CellCursor::new(self.id, open);
        while let Some(listed) = cells.next(txn)? {
            let id = listed.0.clone();
            let mut cell = self.load_listed(txn, open, listed).or_else(|_| self.load_lossy(txn, open, id))?;
            cell.state.live.discard(seen);
            self.store_cell(txn, open, cell);
        }
        Ok(())
    }

    /// Joins one cell with another replica's. `theirs` is that cell's logical context there, its clock first; `keep` is
    /// the part to keep here as a residual. Does not touch the clock.
    pub(crate) fn join_cell(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        id: &CellId,
        live: &Cell,
        theirs: &[&Context],
        keep: &[&Context],
    ) -> Result<Merged, StoreError> {
        let mut merged = Merged::default();
        let mut cell = self.load_lossy(txn, open, id.clone())?;
        let before = cell.state.live.clone();
        let mut after = before.clone();
        // A damaged cell has lost its dots, not removed them. Under its own context, the join would keep them out.
        let is_restored = theirs.first().is_some_and(|clock| self.is_restored_by(&cell, clock));
        let own = if is_restored { [&self.empty_context; 6] } else { self.context_of(open, &cell) };
        match after.join(&own[..], live, theirs) {
            Ok(outcome) => {
                for dot in &outcome.added {
                    if after.get(dot).is_some_and(|entry| is_reset(dot, entry)) {
                        self.index_reset(txn, dot, &Place::Cell(open.key.clone(), id.clone()));
                    }
                }
                if let (Some(search), Some(clock)) = (&mut open.overlap, theirs.first()) {
                    search.note(id.kind, [&before, live, &after], clock);
                }
                cell.state.live = after;
                if outcome.changed() && is_reported(open, id) {
                    merged.record_merge(&open.key, id, &before, &cell.state.live);
                }
            }
            Err(reused) => merged.reused_dot = Some(reused.0),
        }
        for context in keep {
            if !context.is_empty() {
                cell.state.residual.union(context);
            }
        }
        self.store_cell(txn, open, cell);
        Ok(merged)
    }

    /// Merges another state of one key, which leaves the clock unchanged and the copy out of causal order. It is for the
    /// repair of damage, and for a read that is rolled back afterwards.
    pub(crate) fn repair(&mut self, txn: &mut Txn<'_>, key: &KeyState, clock: &Context) -> Result<Merged, StoreError> {
        let mut merged = Merged::default();
        let mut open = self.open_lossy(txn, &key.key.0)?;
        let empty = CellState::default();
        let mut all: Vec<_> = key.cells.iter().map(|(id, state)| (id.clone(), state)).collect();
        if key.whole {
            // A cell that a whole key does not list is empty there, so the dots seen there are removed here.
            let own_ids = self.cell_ids(txn, &open)?;
            let listed = key.by_id();
            for id in own_ids {
                if !listed.contains_key(&id) {
                    all.push((id, &empty));
                }
            }
        }

        // The clock does not advance, so a residual has to remember what the other replica has seen and replaced.
        let live: Context = key.cells.iter().flat_map(|(_, state)| state.live.dots().copied()).collect();
        let mut removed = self.meta.clock.lacking(clock).minus(&live);
        removed.union(&key.residual);
        // For a whole key, the residual is stored once, on the key.
        let of_each = if key.whole { &Context::new() } else { &removed };
        for (id, state) in all {
            let theirs = [clock, &key.residual, &state.residual];
            merged.add(self.join_cell(txn, &mut open, &id, &state.live, &theirs, &[of_each, &state.residual])?);
        }
        if key.whole {
            open.record.residual.union(&removed);
        }
        self.close(txn, open);
        Ok(merged)
    }
}

impl Merged {
    pub(crate) fn add(&mut self, other: Merged) {
        self.merge_notes.extend(other.merge_notes);
        self.reused_dot = self.reused_dot.or(other.reused_dot);
    }

    pub(crate) fn record_merge(&mut self, key: &[u8], cell: &CellId, before: &Cell, after: &Cell) {
        // Each write to a key with a TTL puts the same time beside it.
        if cell.kind == CellKind::Deadline && values_of(before).eq(values_of(after)) {
            return;
        }
        let dots_in = dots_only_in(after, before);
        let dots_out = dots_only_in(before, after);
        if (!dots_in.is_empty() || !dots_out.is_empty()) && !feed::is_hidden(key) {
            self.merge_notes.push(MergeNote {
                key: key.to_vec(),
                cell: cell.clone(),
                dots_in,
                dots_out,
                siblings_before: sibling_count(before),
                siblings_after: sibling_count(after),
            });
        }
    }
}

/// Returns whether the merges of a cell are reported. The notes of a string are not: they have siblings without any concurrency.
fn is_reported(open: &OpenKey, id: &CellId) -> bool {
    id.kind != CellKind::Note || open.record.value.live.is_empty()
}

/// Returns whether a change continues its author's increments. It leaves all that it adds to, seen or not, so only the first is a merge.
fn is_further_increment(cell: &Cell, change: &Change) -> bool {
    change.entry.as_ref().is_some_and(|entry| number::is_increment(&change.dot, entry))
        && cell.iter().any(|(dot, entry)| dot.actor == change.dot.actor && number::is_increment(dot, entry))
}

/// Returns whether the entry is a counter reset, which is deleted once it has settled.
fn is_reset(dot: &Dot, entry: &Entry) -> bool {
    matches!(entry.content, crdt::Content::Reset { .. }) && !is_expiry_entry(dot, entry)
}

/// Returns the number of siblings that the cell shows. A member, which has no value, counts as one.
fn sibling_count(cell: &Cell) -> usize {
    reading::siblings(cell).len().max(usize::from(reading::is_present(cell)))
}

fn values_of(cell: &Cell) -> impl Iterator<Item = Vec<u8>> {
    reading::siblings(cell).into_iter().map(|sibling| sibling.value.into_owned())
}

/// Returns the dots that are live in `cell` and not in `other`.
fn dots_only_in(cell: &Cell, other: &Cell) -> Vec<Dot> {
    cell.dots().filter(|dot| other.get(dot).is_none()).copied().collect()
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use crdt::{Content, Hlc};
    use uuid::Uuid;

    use crate::Settings;
    use crate::id::{Actor, Cell, Dot, Entry, Incarnation, NodeId, PartitionId};
    use crate::message::KeyState;
    use crate::model::place::CellId;
    use crate::partition::Partition;
    use crate::record::CellState;
    use crate::store::{MemoryStore, Table, Txn};
    use crate::vector_clock::Context;

    fn actor(node: u128) -> Actor {
        Actor { node: NodeId(Uuid::from_u128(node)), incarnation: Incarnation(1) }
    }

    #[test]
    fn repair_notes_as_removed_exactly_the_dots_that_the_other_replica_has_replaced() {
        let store = MemoryStore::new();
        let id = PartitionId::of_slot(0);
        let mut partition = Partition::load(id, actor(1), Settings::default().limits(), &store).unwrap();
        let table = RefCell::new(Table::new([id]));
        let mut txn = Txn::new(&store, &table);
        let [replaced, current] = [1, 2].map(|counter| Dot::new(actor(2), counter));
        let entry = Entry { at: Hlc(1), content: Content::Value { bytes: b"v".to_vec(), seen: Vec::new() } };
        let mut live = Cell::new();
        live.insert(current, entry);
        let cells = vec![(CellId::value(), CellState { live, ..CellState::default() })];
        let theirs =
            KeyState { key: "k".into(), residual: Context::new().into(), cells, whole: true, events: Vec::new() };

        partition.repair(&mut txn, &theirs, &[replaced, current].into_iter().collect()).unwrap();

        let open = partition.open(&txn, b"k").unwrap();
        assert_eq!(open.record.residual.dots().collect::<Vec<_>>(), [replaced]);
    }
}
