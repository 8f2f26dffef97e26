//! The operations on a durable replica that only a device needs.

use causal::ActorId;

use crate::durable::log::{Record, Replayed};
use crate::durable::{Durable, failed, minter};
use crate::kernel::undo::UndoStack;
use crate::sync::history::{History, Version};
use crate::{ChangeEvent, ChangeKind, Error, Replica, State, Storage, StoreBytes};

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

    /// Takes in what another holder of the storage has appended. Returns `false` if the replica must be opened again.
    pub(crate) fn follow(&mut self, appended: &[u8]) -> bool {
        let Some(records) = self.log.follow(appended) else { return false };
        for record in records {
            match record {
                Replayed::Actor(id) => self.id = id,
                Replayed::Step(step, delta) => {
                    self.history.record(step);
                    self.take(&delta);
                }
                Replayed::Note(note) => self.log.note = note,
            }
        }
        self.replica.set_minter(minter(self.id, self.replica.state()));
        true
    }

    /// Draws an actor that no replica has had.
    pub(crate) fn new_actor(&mut self) -> Result<ActorId, Error<ActorId>> {
        (self.options.new_actor)().map_err(failed)
    }

    /// Replaces the replica and its storage.
    pub(crate) fn replace(
        &mut self,
        (state, version): (State<S>, Version<ActorId>),
        (id, note): (ActorId, Vec<u8>),
        is_local: bool,
    ) -> Result<(), Error<ActorId>> {
        let history = History::new(version, Vec::new());
        let before = std::mem::replace(&mut self.log.note, note);
        self.log.rewrite(id, &state, &history).inspect_err(|_| self.log.note = before).map_err(failed)?;
        let has_changed = state != *self.state();
        let minter = minter(id, &state);
        self.replica = Replica::recover(state, minter).unwrap_or_else(|_| unreachable!("the lease covers the state"));
        (self.id, self.history, self.undo) = (id, history, UndoStack::new(self.options.undo_steps));
        let event = ChangeEvent { path: Vec::new(), kind: ChangeKind::Value, is_local };
        self.subscribers.retain(|subscriber| !has_changed || subscriber.send(event.clone()).is_ok());
        Ok(())
    }
}
