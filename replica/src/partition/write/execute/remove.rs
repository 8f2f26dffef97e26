//! Removes a whole key with one event, and resets its counters.

use crdt::Content;

use crate::error::StoreError;
use crate::id::Seen;
use crate::message::Change;
use crate::model::place::{CellId, Place};
use crate::partition::Partition;
use crate::partition::records::cursor::CellCursor;
use crate::partition::records::open::OpenKey;
use crate::partition::write::pending::{PendingWrite, Put};
use crate::store::Txn;
use crate::vector_clock::Context;

impl Partition {
    /// A string is removed as a cell; anything else as one event over the whole key, which costs the other
    /// replicas one event however many cells there are.
    pub(in crate::partition) fn remove_key(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        put: &Put<'_>,
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        if open.record.is_present() {
            pending.outcome.changed += 1;
        }
        if open.record.cell_count == 0 {
            let cell = self.load_cell(txn, open, CellId::value())?;
            if !cell.state.live.is_empty() {
                self.put(txn, open, cell, put, pending);
            }
            return Ok(());
        }

        // The event removes what this replica has seen of the key, so concurrent writes survive.
        let mut seen = self.meta.clock.clone();
        seen.union(&open.record.residual);
        self.note_displaced_in_key(txn, open, None, &pending.env)?;
        self.remove_plain_cells(txn, open, &seen, true)?;
        let resets = self.observe_cells(txn, open, put, &mut seen)?;
        self.record_removed_in_key(txn, open, &seen, &resets)?;

        let change = Change { place: Place::Key(open.key.clone()), dot: self.mint(), entry: None, seen };
        self.remove_seen_in_key(txn, open, &change.seen)?;
        self.add_to_clock(txn, change.dot, change.place.borrowed());
        pending.push_change(change);
        // A concurrent increment carries the total of its run. A reset says how much of that was removed.
        self.put_resets(txn, open, resets, pending)
    }

    /// Adds every live dot of the key to `seen`, and returns the counter resets that a removal must record. Residuals
    /// are not added: they apply only to their own key or cell, and may contain dots of other places that this node has
    /// not seen.
    pub(in crate::partition) fn observe_cells(
        &self,
        txn: &Txn<'_>,
        open: &OpenKey,
        put: &Put<'_>,
        seen: &mut Context,
    ) -> Result<Vec<(CellId, Vec<Seen>)>, StoreError> {
        if open.record.cell_count > 1 && self.can_remove_by_prefix(txn, Some(open))? {
            return Ok(Vec::new());
        }
        txn.check_budget(open.record.cell_count)?;
        let mut cells = CellCursor::new(self.id, open);
        let mut resets = Vec::new();
        while let Some(listed) = cells.next(txn)? {
            let cell = self.load_listed(txn, open, listed)?;
            seen.extend(cell.state.live.dots().copied());
            if let Some(Content::Reset { seen }) = self.content(&cell, seen, put, &[]) {
                resets.push((cell.id, seen));
            }
        }
        Ok(resets)
    }

    pub(in crate::partition) fn put_resets(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        resets: Vec<(CellId, Vec<Seen>)>,
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        for (id, seen) in resets {
            let cell = self.load_cell(txn, open, id)?;
            self.change(txn, open, cell, Some(Content::Reset { seen }), Context::new(), pending);
        }
        Ok(())
    }
}
