//! Applies remote events and merges the states of other replicas.

use crdt::reading;

use crate::context::Context;
use crate::error::StoreError;
use crate::id::{Cell, Dot, Entry};
use crate::message::{Change, KeyState};
use crate::model::place::{CellId, CellKind, Place};
use crate::partition::cursor::{Cells, Records};
use crate::partition::ttl::remembers_expiry;
use crate::partition::{OpenCell, OpenKey, Partition};
use crate::record;
use crate::record::CellState;
use crate::store::Txn;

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
pub(crate) struct Joined {
    pub(crate) merges: Vec<MergeNote>,
    /// A dot that was found with two payloads and left unchanged. Two nodes are writing as the same actor.
    pub(crate) double_spent: Option<Dot>,
}

impl Partition {
    /// Applies the events of one command, received from its coordinator.
    pub(crate) fn incorporate(&mut self, txn: &mut Txn<'_>, changes: &[Change]) -> Result<Joined, StoreError> {
        self.sums.note();
        let joined = self.incorporate_each(txn, changes);
        if txn.is_exhausted() {
            self.sums.undo()
        } else {
            self.sums.settle()
        }
        joined
    }

    fn incorporate_each(&mut self, txn: &mut Txn<'_>, changes: &[Change]) -> Result<Joined, StoreError> {
        let mut joined = Joined::default();
        // Several siblings that are written at once are one change of their cell.
        let is_of_one_cell =
            |one: &Change, next: &Change| matches!(one.place, Place::Cell(..)) && one.place == next.place;
        for news in changes.chunk_by(is_of_one_cell) {
            let Some(change) = news.iter().find(|change| !self.meta.clock.contains(&change.dot)) else { continue };
            match &change.place {
                Place::Cell(key, id) => joined.add(self.incorporate_in_cell(txn, key, id, news)?),
                Place::Key(key) => {
                    let mut open = self.open_lossy(txn, key)?;
                    self.remove_range(txn, &mut open, &change.seen)?;
                    self.add_to_clock(txn, change.dot, &change.place);
                    self.close(txn, open);
                }
                Place::Partition => {
                    self.remove_everything(txn, &change.seen)?;
                    self.add_to_clock(txn, change.dot, &change.place);
                }
            }
        }
        Ok(joined)
    }

    /// Applies events of one author to one cell.
    fn incorporate_in_cell(
        &mut self,
        txn: &mut Txn<'_>,
        key: &[u8],
        id: &CellId,
        changes: &[Change],
    ) -> Result<Joined, StoreError> {
        let mut joined = Joined::default();
        let mut open = self.open_lossy(txn, key)?;
        let mut cell = match id.kind {
            CellKind::Value => Self::take_value(&mut open),
            _ => self.load_lossy(txn, &open, id.clone())?,
        };
        // Plain replication (everything here was seen by the author) is no merge.
        // Of several events of one command the first has seen what there was, and the next only that one.
        let news = changes.iter().filter(|change| !self.meta.clock.contains(&change.dot));
        let merges = cell.state.live.dots().any(|dot| news.clone().all(|change| !change.seen.contains(dot)));
        let before = merges.then(|| cell.state.live.clone());
        for change in changes {
            if !self.meta.clock.contains(&change.dot) {
                self.apply_to_cell(txn, &mut open, &mut cell, change);
            }
        }
        if let Some(before) = before {
            joined.note(key, id, &before, &cell.state.live);
        }
        self.store_cell(txn, &mut open, cell);
        self.save(txn, &mut open);
        Ok(joined)
    }

    /// One event on one cell: removes all its author had seen, adds its dot unless it was seen here already.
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
            if is_reset(&change.dot, entry) {
                self.note_reset(txn, &change.dot, &change.place);
            }
        }
        self.add_to_clock(txn, change.dot, &change.place);
        if !self.meta.clock.covers(&change.seen) {
            cell.state.residual.union(&change.seen);
        }
    }

    /// Removes from every cell of the key what was seen, and remembers it for cells that are not here.
    pub(crate) fn remove_range(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        seen: &Context,
    ) -> Result<(), StoreError> {
        self.discard_in_cells(txn, open, seen)?;
        open.record.residual.union(&self.meta.clock.lacking(seen));
        Ok(())
    }

    pub(crate) fn remove_everything(&mut self, txn: &mut Txn<'_>, seen: &Context) -> Result<(), StoreError> {
        let (mut keys, is_done) = (Records::new(record::keys(self.id)), self.discard_all_at_once(txn, seen)?);
        while !is_done && let Some((path, stored)) = keys.next(txn)? {
            let opened = self.open_record(path.clone(), &stored);
            let mut open = opened.or_else(|_| self.open_lossy(txn, record::key_in(&path)?))?;
            self.discard_in_cells(txn, &mut open, seen)?;
            self.close(txn, open);
        }
        self.meta.residual.union(&self.meta.clock.lacking(seen));
        Ok(())
    }

    fn discard_in_cells(&mut self, txn: &mut Txn<'_>, open: &mut OpenKey, seen: &Context) -> Result<(), StoreError> {
        if self.discard_key_at_once(txn, open, seen)? {
            return Ok(());
        }
        txn.expect(open.record.cells)?;
        let mut cells = Cells::new(self.id, open);
        while let Some(listed) = cells.next(txn)? {
            let id = listed.0.clone();
            let mut cell = self.load_listed(txn, open, listed).or_else(|_| self.load_lossy(txn, open, id))?;
            cell.state.live.discard(seen);
            self.store_cell(txn, open, cell);
        }
        Ok(())
    }

    /// Joins one cell with another replica's. `theirs` is that cell's logical context there, its clock first; `keep` is
    /// what of it must be remembered here. Does not touch the clock.
    pub(crate) fn join_cell(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        id: &CellId,
        live: &Cell,
        theirs: &[&Context],
        keep: &[&Context],
    ) -> Result<Joined, StoreError> {
        let mut joined = Joined::default();
        let mut cell = self.load_lossy(txn, open, id.clone())?;
        let before = cell.state.live.clone();
        let mut after = before.clone();
        let is_restored = theirs.first().is_some_and(|clock| self.is_restored_by(&cell, clock));
        let own = if is_restored { [&self.nothing; 6] } else { self.context_of(open, &cell) };
        match after.join(&own[..], live, theirs) {
            Ok(outcome) => {
                for dot in &outcome.added {
                    if after.get(dot).is_some_and(|entry| is_reset(dot, entry)) {
                        self.note_reset(txn, dot, &Place::Cell(open.key.clone(), id.clone()));
                    }
                }
                cell.state.live = after;
                if outcome.changed() {
                    joined.note(&open.key, id, &before, &cell.state.live);
                }
            }
            Err(double) => joined.double_spent = Some(double.0),
        }
        keep.iter().filter(|context| !context.is_empty()).for_each(|context| cell.state.residual.union(context));
        self.store_cell(txn, open, cell);
        Ok(joined)
    }

    /// Merges the combined result of a quorum read. The clock is unchanged, since the result covers only one key.
    ///
    /// Dots that the owners have seen and removed stay in a residual until the clock catches up, because a third owner
    /// may still show them. So cells can exist here without a clock; they are dropped unless this node becomes an
    /// owner.
    pub(crate) fn repair(&mut self, txn: &mut Txn<'_>, key: &KeyState, clock: &Context) -> Result<Joined, StoreError> {
        let mut joined = Joined::default();
        self.debris = true;
        let mut open = self.open_lossy(txn, &key.key.0)?;
        let nothing = CellState::default();
        let listed: Vec<_> = key.cells.iter().map(|(id, state)| (id.clone(), state)).collect();
        let unlisted = if key.whole { self.cell_ids(txn, &open)? } else { Vec::new() };
        let by_id = key.by_id();
        let unlisted = unlisted.into_iter().filter(|id| !by_id.contains_key(id));
        let all: Vec<_> = listed.into_iter().chain(unlisted.map(|id| (id, &nothing))).collect();
        let live: Context = key.cells.iter().flat_map(|(_, state)| state.live.dots().copied()).collect();
        let mut removed = self.meta.clock.lacking(clock).minus(&live);
        removed.union(&key.residual);
        // For a whole key, the residual is stored once, on the key.
        let of_each = if key.whole { &Context::new() } else { &removed };
        for (id, state) in all {
            let theirs = [clock, &key.residual, &state.residual];
            joined.add(self.join_cell(txn, &mut open, &id, &state.live, &theirs, &[of_each, &state.residual])?);
        }
        if key.whole {
            open.record.residual.union(&removed);
        }
        self.close(txn, open);
        Ok(joined)
    }
}

impl Joined {
    pub(crate) fn add(&mut self, other: Joined) {
        self.merges.extend(other.merges);
        self.double_spent = self.double_spent.or(other.double_spent);
    }

    pub(crate) fn note(&mut self, key: &[u8], cell: &CellId, before: &Cell, after: &Cell) {
        let missing =
            |from: &Cell, of: &Cell| of.dots().filter(|dot| from.get(dot).is_none()).copied().collect::<Vec<_>>();
        let (dots_in, dots_out) = (missing(before, after), missing(after, before));
        if !dots_in.is_empty() || !dots_out.is_empty() {
            self.merges.push(MergeNote {
                key: key.to_vec(),
                cell: cell.clone(),
                dots_in,
                dots_out,
                siblings_before: shown(before),
                siblings_after: shown(after),
            });
        }
    }
}

/// Returns whether the entry is a counter reset, which is deleted once it has settled.
fn is_reset(dot: &Dot, entry: &Entry) -> bool {
    matches!(entry.content, crdt::Content::Reset { .. }) && !remembers_expiry(dot, entry)
}

/// Returns the number of siblings that the cell shows. A member, which has no value, counts as one.
fn shown(cell: &Cell) -> usize {
    reading::siblings(cell).len().max(usize::from(reading::is_present(cell)))
}
