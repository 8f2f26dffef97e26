//! Removes all keys of a partition, or of one of its namespaces.

use std::ops::ControlFlow;

use crate::message::Change;
use crate::model::feed;
use crate::model::namespace::Namespace;
use crate::model::place::{CellKind, Place};
use crate::operation::{Failure, Write};
use crate::partition::Partition;
use crate::partition::records::cursor::RecordCursor;
use crate::partition::records::walk::Start;
use crate::partition::write::pending::{PendingWrite, Put};
use crate::record;
use crate::store::Txn;
use crate::vector_clock::Context;

impl Partition {
    /// Removes the keys of a namespace, or with `None` of all. It takes one event if nothing else is to stay: other namespaces, or history.
    pub(in crate::partition) fn clear(
        &mut self,
        txn: &mut Txn<'_>,
        namespace: Option<Namespace>,
        pending: &mut PendingWrite,
    ) -> Result<(), Failure> {
        let is_unused = self.meta.clock.is_empty() && self.meta.live_keys == 0;
        if is_unused || (namespace.is_none() && !self.history.rules.keeps_writes()) {
            return self.clear_all(txn, pending);
        }
        // The counts of keys cannot tell: they omit a stream that has only consumer groups.
        let is_cleared = |key: &Vec<u8>| namespace.is_none_or(|namespace| Namespace::split(key).0 == namespace);
        let (keys, others): (Vec<_>, Vec<_>) = self.keys(txn)?.into_iter().partition(is_cleared);
        if let Some(namespace) = namespace.filter(|_| others.is_empty() && !keys.is_empty())
            && !self.history.rules.keeps_writes()
            && !self.has_history_beside(txn, namespace)?
        {
            return self.clear_all(txn, pending);
        }
        for key in keys.into_iter().filter(|key| !feed::is_hidden(key)) {
            let mut own = pending.nested();
            self.write_key(txn, &key, &Write::RemoveKey, &mut own)?;
            pending.add(own);
        }
        self.flush_history(txn, namespace, pending)
    }

    fn dots_of_notes(&self, txn: &Txn<'_>, hidden_key: &[u8]) -> Result<Context, Failure> {
        let mut dots = Context::new();
        self.walk(txn, hidden_key, CellKind::Note, Start::First, &mut |_, cell| {
            dots.extend(cell.live.dots().copied());
            ControlFlow::Continue(())
        })?;
        Ok(dots)
    }

    /// Removes everything in the partition in one event. That becomes the floor of its feeds, so that their readers start again.
    fn clear_all(&mut self, txn: &mut Txn<'_>, pending: &mut PendingWrite) -> Result<(), Failure> {
        // Skip the scan of a partition that was never written. As with a page of keys, it can be expensive.
        if self.meta.live_keys == 0 && (self.meta.clock.is_empty() || self.keys(txn)?.is_empty()) {
            return Ok(());
        }
        pending.outcome.changed = self.meta.live_keys;
        let mut seen = self.meta.clock.clone();
        seen.union(&self.meta.residual);
        let mut keys = RecordCursor::new(record::keys(self.id));
        let mut resets = Vec::new();
        let is_cut_off = self.removed.cut_off_at.is_some();
        let is_by_prefix = !is_cut_off && self.can_remove_by_prefix(txn, None)?;
        while !is_by_prefix && let Some((path, stored)) = keys.next(txn)? {
            let open = self.open_record(path, &stored)?;
            let of_key = self.observe_cells(txn, &open, &Put::Nothing, &mut seen)?;
            if is_cut_off {
                self.record_removed_in_key(txn, &open, &seen, &of_key)?;
            }
            resets.extend((!of_key.is_empty()).then_some((open.key, of_key)));
        }
        if self.cancellations.is_some() {
            // The first attempt of a retried write must not bring its key back.
            seen = seen.minus(&self.dots_of_notes(txn, feed::CANCELLATIONS)?);
        }
        if is_cut_off {
            // The copies of what was removed earlier must still go.
            seen = seen.minus(&self.dots_of_notes(txn, feed::RETRACTIONS)?);
        } else {
            self.note_unrecorded_removal();
        }
        let change = Change { place: Place::Partition, dot: self.mint(), entry: None, seen };
        let (feeds, floor) = (self.stored_feeds(txn)?, [change.dot].into_iter().collect());
        let results = self.copy_of_results(txn)?;
        self.remove_all_seen(txn, &change.seen)?;
        self.add_to_clock(txn, change.dot, change.place.borrowed());
        pending.push_change(change);
        for (key, resets) in resets {
            let mut open = self.open(txn, &key)?;
            self.put_resets(txn, &mut open, resets, pending)?;
            self.close(txn, open);
        }
        if let Some(results) = results {
            // Without them, a retry would run a second time.
            let mut own = PendingWrite::new(pending.env);
            self.write_any_key(txn, feed::RESULTS, &results, &mut own)?;
            own.changes.into_iter().for_each(|change| pending.push_change(change));
        }
        feeds.iter().try_for_each(|hidden_key| self.put_floor(txn, hidden_key, &floor, pending))
    }
}
