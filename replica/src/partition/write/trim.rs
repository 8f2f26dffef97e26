//! Removes most cells of a collection with one event on its key. The event has seen every dot but those of the cells that
//! stay. These keep their dots, so a concurrent removal still removes them, and a concurrent addition survives.

use std::ops::ControlFlow;

use crate::error::StoreError;
use crate::message::Change;
use crate::model::place::{CellId, CellKind, Place};
use crate::operation::ByteString;
use crate::pack::key;
use crate::partition::Partition;
use crate::partition::records::open::OpenKey;
use crate::partition::write::pending::{PendingWrite, Put};
use crate::partition::write::remove_by_prefix::Survivors;
use crate::record;
use crate::store::Txn;
use crate::vector_clock::Context;

impl Partition {
    /// Removes the cells of a kind but the `kept` ones. Returns `false`, and changes nothing, if too much would stay.
    pub(in crate::partition) fn trim(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        kind: CellKind,
        kept: &[ByteString],
        pending: &mut PendingWrite,
    ) -> Result<bool, StoreError> {
        let cells_before = open.record.live_cells_by_kind.of(kind);
        // A logged write names each cell that it removes.
        if cells_before <= kept.len() as u64 || open.logged.is_some() {
            return Ok(false);
        }
        let Some(survivors) = self.load_survivors(txn, open, kind, kept)? else { return Ok(false) };
        let mut seen = self.meta.clock.clone();
        seen.union(&open.record.residual);
        let mut resets = self.observe_cells(txn, open, &Put::Nothing, &mut seen)?;
        resets.retain(|(id, _)| id.kind == kind && !survivors.cells.contains_key(id));
        let states = survivors.cells.values().chain([&open.record.value]);
        let mut kept_dots: Vec<_> = states.flat_map(|state| state.live.dots().copied()).collect();
        // In this order each dot is appended to its intervals.
        kept_dots.sort_unstable();
        let seen = seen.minus(&Context::from_iter(kept_dots));
        self.note_displaced_in_key(txn, open, Some(&seen), &pending.env)?;
        self.add_unseen_event(txn, open, pending);
        self.record_removed_in_key(txn, open, &seen, &resets)?;
        let change = Change { place: Place::Key(open.key.clone()), dot: self.mint(), entry: None, seen };
        if !(self.can_remove_by_prefix(txn, Some(open))? && self.leave_only(txn, open, survivors, &change.seen)?) {
            self.remove_seen_in_key(txn, open, &change.seen)?;
        }
        self.add_to_clock(txn, change.dot, change.place.borrowed());
        pending.push_change(change);
        pending.outcome.changed += cells_before.saturating_sub(open.record.live_cells_by_kind.of(kind));
        self.put_resets(txn, open, resets, pending).map(|()| true)
    }

    /// Makes an empty event in the key, which the removal has not seen. It tells every copy that the key has survivors.
    /// Their own dots may not: [`Context::lacking`] overlooks those that a seal follows.
    fn add_unseen_event(&mut self, txn: &mut Txn<'_>, open: &OpenKey, pending: &mut PendingWrite) {
        let place = Place::Cell(open.key.clone(), CellId::value());
        let change = Change { place, dot: self.mint(), entry: None, seen: Context::new() };
        self.add_to_clock(txn, change.dot, change.place.borrowed());
        pending.push_change(change);
    }

    /// Loads the kept cells and all of other kinds, unless those are many.
    fn load_survivors(
        &self,
        txn: &Txn<'_>,
        open: &OpenKey,
        kind: CellKind,
        kept: &[ByteString],
    ) -> Result<Option<Survivors>, StoreError> {
        txn.check_budget(2 * kept.len() as u64)?;
        let mut survivors = self.room_for_survivors(open);
        for name in kept {
            let cell = self.load_cell(txn, open, CellId { kind, name: name.0.clone() })?;
            if survivors.add(cell.id, cell.state).is_break() {
                return Ok(None);
            }
        }
        let prefix = record::cells(self.id, &open.key);
        let mut flow = Ok(ControlFlow::Continue(()));
        for from in [prefix.clone(), [&prefix[..], &[kind.code() + 1]].concat()] {
            txn.scan(&prefix, &from, &mut |path, record| {
                if path.get(prefix.len()) == Some(&kind.code()) {
                    return ControlFlow::Break(());
                }
                let cell = record::cell_in(path).and_then(|id| Ok((id, key::unpack_cell(record, &self.actors)?)));
                flow = cell.map(|(id, state)| survivors.add(id, state));
                flow.clone().unwrap_or(ControlFlow::Break(()))
            })?;
            if flow.clone()?.is_break() {
                return Ok(None);
            }
        }
        Ok(Some(survivors))
    }
}
