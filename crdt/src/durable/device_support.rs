//! The operations on a durable replica that only a device needs.

use causal::ActorId;

use crate::durable::log::{Record, Replayed};
use crate::durable::{Durable, failed, minter};
use crate::kernel::undo::UndoStack;
use crate::sync::history::{History, Version};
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

    /// Replaces the storage with an empty replica of a new actor, whose note is made once that is drawn.
    pub(crate) fn reset(&mut self, note: impl FnOnce() -> Vec<u8>) -> Result<(), Error<ActorId>> {
        let id = (self.options.new_actor)().map_err(failed)?;
        let (state, history) = (State::<S>::new(), History::new(Version::default(), Vec::new()));
        let before = std::mem::replace(&mut self.log.note, note());
        self.log.rewrite(id, &state, &history).inspect_err(|_| self.log.note = before).map_err(failed)?;
        let effect = self.state().effect(&Delta::from_parts(S::default(), self.state().context().clone(), false));
        (self.id, self.history, self.replica) = (id, history, Replica::new(minter(id, &state)));
        self.undo = UndoStack::new(self.options.undo_steps);
        self.publish(&effect, true);
        Ok(())
    }
}
