//! The operations on a durable replica that only a device needs.

use causal::ActorId;

use crate::bytes::change::Changes;
use crate::durable::edit_clock::EditClock;
use crate::durable::log::{Record, Replayed};
use crate::durable::{Deferral, Durable, failed, minter};
use crate::kernel::repair::Findings;
use crate::kernel::undo::UndoStack;
use crate::sync::history::{Advance, Change, History};
use crate::{Delta, Error, Replica, State, Storage, StoreBytes};

impl<S: StoreBytes<Actor = ActorId>, T: Storage> Durable<S, T> {
    pub(crate) fn note(&self) -> &[u8] {
        &self.log.note
    }

    /// Replaces the note. It is stored with the next write.
    pub(crate) fn set_note(&mut self, note: Vec<u8>) {
        if note != self.log.note {
            self.log.add(&Record::<ActorId>::Note(&note));
            self.log.note = note;
        }
    }

    /// Returns the history, which may not be durable yet.
    pub(crate) fn unflushed_history(&self) -> &History<ActorId> {
        &self.history
    }

    pub(crate) fn history_mut(&mut self) -> &mut History<ActorId> {
        &mut self.history
    }

    pub(crate) fn share_clock(&mut self, clock: EditClock) {
        self.edit_clock = clock;
    }

    /// Returns the time for an edit that is no change.
    pub(crate) fn tick(&mut self) -> u64 {
        self.edit_clock.tick((self.options.clock)(), 0)
    }

    /// Returns whether some edits are not stored yet.
    pub(crate) fn has_deferred_edits(&self) -> bool {
        self.log.has_deferred()
    }

    /// Makes the next flush replace the storage's contents, because a write that seemed done has failed.
    pub(crate) fn store_again(&mut self) {
        self.log.expire();
        self.log.add(&Record::<ActorId>::Actor(self.id));
    }

    /// Makes it repair only when it is told to.
    pub(crate) fn leave_repairs_to_node(&mut self) {
        self.has_node = true;
    }

    pub(crate) fn findings(&mut self) -> &mut Findings<ActorId> {
        &mut self.replica.findings
    }

    pub(crate) fn has_defaults(&self) -> bool {
        self.defaults.is_some()
    }

    pub(crate) fn drop_defaults(&mut self) -> bool {
        self.defaults.take().is_some_and(|defaults| defaults.shown.is_some())
    }

    /// Shows the defaults on a state that has replaced the stored one, and tells the subscribers.
    pub(crate) fn publish_replacement(&mut self, has_changed: bool, is_local: bool) {
        self.jumps += 1;
        let had_defaults = self.defaults.as_mut().is_some_and(|defaults| !defaults.reset().is_empty());
        let Self { defaults, replica, history, .. } = self;
        let has_defaults = defaults.as_mut().is_some_and(|it| it.update(replica.state(), &history.version));
        if (has_changed || had_defaults || has_defaults) && !self.subscribers.is_empty() {
            self.subscribers.send(Changes::of_replacement(&**self, is_local));
        }
    }

    pub(crate) fn clear_undo_history(&mut self) {
        self.undo = UndoStack::new(self.options.undo_steps);
    }

    /// Stores what is pending. Replaces the log with a snapshot if that makes it much quicker to open.
    pub(crate) fn checkpoint(&mut self) -> Result<(), Error<ActorId>> {
        self.log.end_burst();
        let wall_ms = (self.options.clock)();
        self.flush(None, wall_ms)
    }

    pub(crate) fn defer_edits(&mut self, is_needed: fn(&S) -> bool) {
        self.deferral.get_or_insert(Deferral { last_dot: 0, replaced: Vec::new(), is_needed });
    }

    /// Returns the edits that are not stored yet.
    pub(crate) fn deferred_edits(&self) -> Vec<(Change<ActorId>, Delta<S>)> {
        self.log.pending_changes()
    }

    pub(crate) fn deferral(&self) -> Option<&Deferral<S>> {
        self.deferral.as_ref()
    }

    /// Takes in what another holder of the storage has appended. Returns `false` if the replica must be opened again, as
    /// when that holder has edited as the actor of a deferred edit.
    pub(crate) fn follow(&mut self, appended: &[u8]) -> bool {
        let Some(records) = self.log.follow(appended) else { return false };
        let deferred = self.deferred_edits();
        let clashes = |record: &Replayed<S>| match (record, deferred.first()) {
            (Replayed::Advance(Advance::Change(theirs), _), Some((ours, _))) => theirs.actor == ours.actor,
            (Replayed::Advance(Advance::Jump(theirs), _), Some((ours, _))) => {
                theirs.of(&ours.actor).count > ours.after.count
            }
            (Replayed::Actor(_), Some(_)) => true,
            _ => false,
        };
        if records.iter().any(clashes) {
            return false;
        }
        for record in records {
            match record {
                Replayed::Actor(id) => self.id = id,
                Replayed::Advance(step, delta) => {
                    self.history.record(step);
                    self.take(&delta);
                }
                Replayed::Note(note) => self.log.take_note(note),
            }
        }
        self.replica.set_minter(minter(self.id, self.replica.state()));
        true
    }

    /// Takes in a newer opening of the same storage and goes on with its log, in which the deferred edits are queued again.
    ///
    /// It keeps its actor if that has edited, so that two holders that have parted do not meet again.
    pub(crate) fn merge_opening(&mut self, stored: Self) {
        let (theirs, deferred) = (&stored.history, self.deferred_edits());
        if let Some(changes) = theirs.missing(&self.history.version) {
            for change in changes {
                self.take(&Delta::from_own_bytes(&change.delta).unwrap_or_default());
            }
        }
        // A compaction leaves no change behind.
        self.take(&stored.state().diff(&self.state().digest()));
        let keeps_actor = !stored.log.has_pending() && self.history.version.of(&self.id).count > 0;
        self.id = if keeps_actor { self.id } else { stored.id };
        self.replica.set_minter(minter(self.id, self.replica.state()));
        self.take_log(stored);
        for (change, _) in deferred {
            self.log.defer(&change);
            self.history.record(Advance::Change(change));
        }
    }

    /// Becomes a newer opening of the same storage, and discards the deferred edits.
    pub(crate) fn become_opening(&mut self, mut stored: Self) {
        std::mem::swap(&mut self.replica, &mut stored.replica);
        (self.id, self.undo) = (stored.id, UndoStack::new(self.options.undo_steps));
        self.take_log(stored);
        self.publish_replacement(true, false);
    }

    /// Goes on with the log and the history of a newer opening.
    pub(crate) fn take_log(&mut self, stored: Self) {
        (self.log, self.history) = (stored.log, stored.history);
    }

    /// Draws an actor that no replica has had.
    pub(crate) fn new_actor(&mut self) -> Result<ActorId, Error<ActorId>> {
        (self.options.new_actor)().map_err(failed)
    }

    /// Replaces the replica and its storage.
    pub(crate) fn replace(
        &mut self,
        state: State<S>,
        mut history: History<ActorId>,
        id: ActorId,
        note: Vec<u8>,
        is_local: bool,
    ) -> Result<(), Error<ActorId>> {
        history.limit_bytes = self.options.history_bytes;
        // The bases know edits by dots that are gone.
        self.log.bases.clear();
        self.migrations = Default::default();
        let before = std::mem::replace(&mut self.log.note, note);
        self.log.rewrite(id, &state, &history).inspect_err(|_| self.log.note = before).map_err(failed)?;
        let has_changed = state != *self.state();
        let minter = minter(id, &state);
        self.replica = Replica::recover(state, minter).unwrap_or_else(|_| unreachable!("the lease covers the state"));
        (self.id, self.history, self.undo) = (id, history, UndoStack::new(self.options.undo_steps));
        self.publish_replacement(has_changed, is_local);
        Ok(())
    }
}
