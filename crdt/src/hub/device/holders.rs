//! Storage that is asynchronous, or shared by several holders such as browser tabs.

use causal::ActorId;

use crate::btree::BTreeMap;
use crate::hub::content::Content;
use crate::hub::device::{Device, DeviceError, has_written_as, lock};
use crate::hub::message::Change;
use crate::hub::metadata::DeviceMetadata;
use crate::hub::rebase::{Exceptions, Ours, Rebased};
use crate::kernel::twins::held;
use crate::sync::history::Advance;
use crate::{Storage, Syncable as _};

impl<T: Storage, C: Content> Device<T, C> {
    /// Makes later edits return before they are stored. [`Self::store`] stores them, and [`Self::poll`] does before it
    /// uploads any. A holder can then edit outside its turn.
    pub fn defer_edits(&mut self) {
        // The amount of an increment is the difference to the total that it has replaced.
        self.durable.defer_edits(|replaced| {
            let mut has_counter = false;
            replaced.each_counter(&mut |_| has_counter = true);
            has_counter
        });
    }

    /// Stores the deferred edits, and all that has been received.
    ///
    /// # Errors
    /// [`DeviceError`] if the storage fails.
    pub fn store(&mut self) -> Result<(), DeviceError> {
        // Another holder's merges may have met the deferred edits.
        self.repair(false)?;
        Ok(self.durable.history().map(drop)?)
    }

    /// Like [`Self::store`], for a pause in the edits. If the log has many, it replaces them with a snapshot, which opens faster.
    ///
    /// # Errors
    /// [`DeviceError`] if the storage fails.
    pub fn checkpoint(&mut self) -> Result<(), DeviceError> {
        self.store()?;
        Ok(self.durable.checkpoint()?)
    }

    /// Makes the next write replace the storage's contents. Call it if an asynchronous write has failed, and the device goes on.
    pub fn store_again(&mut self) {
        self.durable.store_again();
    }

    /// Returns a value that changes with all that must be stored before it is sent: an edit, a rebase, or a step of a deletion.
    /// If a write fails while it stays the same, the device's messages may still be sent.
    #[must_use]
    pub fn authorship(&self) -> (ActorId, u64, usize) {
        let deletion = if self.metadata.is_deleting { 1 + self.metadata.lives.len() } else { 0 };
        (*self.durable.actor(), self.count_own(self.version()), deletion)
    }

    /// Takes in what another holder of the same storage has appended, such as another browser tab. Holders must take turns,
    /// and follow at the start of each. Returns `false` if the storage must be opened again instead, for [`Self::take_over`].
    #[must_use]
    pub fn follow(&mut self, appended: &[u8]) -> bool {
        let metadata =
            self.durable.follow(appended).then(|| DeviceMetadata::from_bytes(self.durable.note()).ok()).flatten();
        // A subscription is bound to the lives that it was opened with.
        let Some(metadata) = metadata.filter(|metadata| metadata.lives == self.metadata.lives) else { return false };
        self.merge_metadata(metadata);
        true
    }

    /// Takes in a newer opening of the same storage, and goes on with that one's handle to it. The subscription ends, so
    /// connect again.
    ///
    /// Returns whether the deferred edits are kept. They are not if another holder has reset the document.
    ///
    /// # Errors
    /// [`DeviceError`] if the storage fails. The device must be opened again then.
    pub fn take_over(&mut self, stored: Self) -> Result<bool, DeviceError> {
        let deferred = self.durable.deferred_edits();
        let first_deferred = |actor: &_| deferred.iter().map(|(change, _)| change).find(|it| it.actor == *actor);
        self.link = None;
        let (ours, theirs) = (self.version(), stored.version().clone());
        let stored_count = |actor| first_deferred(actor).map_or(ours.of(actor), |change| change.after).count;
        let dropped: Vec<_> =
            ours.actors().filter(|actor| stored_count(actor) > theirs.of(actor).count).copied().collect();
        let has_withdrawn = stored.metadata.withdrawals != self.metadata.withdrawals;
        // Changes also go when they are withdrawn, and an initial one when the document turns out to exist. That is no reset.
        let is_cleared = stored.metadata.lives.is_empty() || stored.metadata.is_deleting;
        let is_reset = dropped.iter().any(|actor| is_cleared || !(has_withdrawn || self.is_initial_actor(actor)));
        let has_lost_base = !dropped.is_empty() || has_withdrawn;
        if is_reset || (has_lost_base && deferred.is_empty()) {
            self.durable.become_opening(stored.durable);
            (self.confirmed, self.metadata) = (stored.confirmed, stored.metadata);
            return Ok(deferred.is_empty());
        }
        if !has_lost_base && deferred.iter().all(|(change, _)| theirs.of(&change.actor).count <= change.after.count) {
            self.durable.merge_opening(stored.durable);
            self.merge_metadata(stored.metadata);
            return Ok(true);
        }
        // Both have edited as one actor, or the edits have lost their base. So this one writes its edits again as another.
        let actor = self.durable.new_actor()?;
        let deferral = self.durable.deferral().expect("there are deferred edits");
        let replaced = &deferral.replaced;
        let mut forks = BTreeMap::from([(*self.durable.actor(), deferral.last_dot + 1)]);
        let (state, history) = (self.durable.state(), self.durable.unflushed_history());
        let mut exceptions = Exceptions::default();
        if has_withdrawn {
            // The other holder has dealt with all stored edits, so only the deferred ones count.
            exceptions.forgotten = state.context().minus(stored.durable.state().context());
            exceptions.kept = stored.durable.state().dots();
            for (_, delta) in &deferred {
                exceptions.forgotten = exceptions.forgotten.minus(&held(delta.touched()));
                exceptions.kept = exceptions.kept.minus(delta.context());
            }
            for actor in dropped {
                forks.entry(actor).or_insert(state.context().max(&actor) + 1);
            }
        } else {
            forks.extend(dropped.into_iter().map(|actor| (actor, 1)));
        }
        let unsent = deferred.iter().map(|(change, _)| change).collect();
        let ours = Ours { state, history, unsent, replaced, exceptions };
        let stored_history = stored.durable.unflushed_history().clone();
        let rebased = ours.onto_from(&forks, stored.durable.state().clone(), stored_history, actor);
        self.durable.take_log(stored.durable);
        self.replace(rebased, actor, DeviceMetadata { has_only_migrations: false, ..stored.metadata }, false)?;
        Ok(true)
    }

    /// Takes in a copy that another holder has stored apart, because it could not wait for its turn. `base` is the shared
    /// storage as that holder last saw it. The subscription and the undo history end. A copy of a document that has been deleted
    /// since is ignored.
    ///
    /// If both have edited as one actor, the copy's edits get a new one, which is drawn from its random numbers. Open a later
    /// copy of the same holder with the same numbers, so that the edits in both count once.
    ///
    /// # Errors
    /// [`DeviceError`] if the storage fails.
    pub fn absorb(&mut self, mut other: Self, base: &Self) -> Result<(), DeviceError> {
        let ours = &self.metadata.lives;
        let theirs = &other.metadata.lives;
        if self.metadata.is_deleting || (!ours.is_empty() && !theirs.is_empty() && ours.is_disjoint(theirs)) {
            return Ok(());
        }
        let (actor, fork_actor) = (self.durable.new_actor()?, other.durable.new_actor()?);
        other.metadata.add_secrets(lock(&other.drawn).drain(..));
        let is_other_ahead = other.metadata.withdrawals > self.metadata.withdrawals;
        let merged = if is_other_ahead {
            other.merged_with(self, base, fork_actor)
        } else {
            self.merged_with(&other, base, fork_actor)
        };
        let mut metadata = self.metadata.clone();
        metadata.has_only_migrations &= other.metadata.has_only_migrations;
        if is_other_ahead {
            metadata.withdrawals = other.metadata.withdrawals;
            metadata.refused = other.metadata.refused;
        }
        metadata.secrets.extend(other.metadata.secrets.clone());
        if metadata.lives.is_empty() {
            metadata.lives.clone_from(&other.metadata.lives);
        }
        self.link = None;
        Ok(self.replace(merged, actor, metadata, false)?)
    }

    /// Returns this copy with the edits that another has made since `base`. They get `fork_actor` if they cannot merge as they are.
    fn merged_with(&self, other: &Self, base: &Self, fork_actor: ActorId) -> Rebased<C> {
        let state = self.durable.state().clone();
        let [own_history, history] = [self, other].map(|it| it.durable.unflushed_history());
        let is_known = |change: &Change| {
            own_history.recent.iter().any(|it| it.actor == change.actor && it.head() == change.head())
        };
        let mut unsent = other.unsent_changes();
        unsent.retain(|change| !is_known(change));
        let base_state = base.durable.state();
        let replaced = &[C::clone(base_state)];
        let mut apart =
            Ours { state: other.durable.state(), history, unsent, replaced, exceptions: Exceptions::default() };
        let mut forks = apart.forks(&state, self.version());
        if self.metadata.withdrawals != other.metadata.withdrawals {
            // This copy has taken back refused edits, and has kept the others. Only later ones count.
            let authors = other.metadata.secrets.keys();
            forks = authors.map(|actor| (*actor, base_state.context().max(actor) + 1)).collect();
            apart.exceptions.forgotten = base_state.context().minus(state.context());
            apart.exceptions.kept = state.dots().minus(&base_state.dots().minus(&apart.state.dots()));
        }
        if !forks.is_empty() {
            return apart.onto_from(&forks, state, own_history.clone(), fork_actor);
        }
        let mut merged = Rebased::unchanged(state, own_history.clone());
        merged.findings.observe_state(apart.state, &merged.state);
        merged.findings.observe_state(&merged.state, apart.state);
        merged.state.take(&apart.state.to_delta());
        // The edits of the other copy stay edits of their own.
        for change in &history.recent {
            if (change.after.count..change.count()).contains(&merged.history.version.of(&change.actor).count) {
                merged.history.record(Advance::Change(change.clone()));
            }
        }
        merged.history.record(Advance::Jump(history.version.clone()));
        merged
    }

    /// Takes another holder's metadata, which may lack the secret of this one's actor.
    fn merge_metadata(&mut self, mut metadata: DeviceMetadata) {
        let own = self.metadata.secrets.iter().filter(|(actor, _)| has_written_as(actor, &self.durable));
        metadata.secrets.extend(
            own.chain(self.metadata.secrets.get_key_value(self.durable.actor()))
                .map(|(actor, secret)| (*actor, *secret)),
        );
        metadata.has_only_migrations &= self.metadata.has_only_migrations || self.durable.deferred_edits().is_empty();
        (self.confirmed, self.metadata) = (self.confirmed.max(metadata.confirmed), metadata);
        self.durable.set_note(self.metadata.to_bytes());
    }
}
