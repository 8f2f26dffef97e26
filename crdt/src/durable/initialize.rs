//! Takes an app's default values, and stores them as the first change of a new replica.
//!
//! That *initial change* has no time, and an actor of its own that is derived from its bytes. So replicas with equal defaults
//! make the same change.

use causal::{ActorBytes, ActorId};
use xxhash_rust::xxh3::xxh3_64;

use crate::durable::Durable;
use crate::durable::defaults::{Overlay, draft};
use crate::durable::log::Record;
use crate::sync::history::Advance;
use crate::{Edit, Error, Storage, StoreBytes};

pub(super) fn actor_of(delta: &[u8]) -> ActorId {
    ActorId(xxh3_64(delta))
}

impl<A, S, T> Durable<S, T>
where
    A: ActorBytes + From<ActorId> + Send + 'static,
    S: StoreBytes<Actor = A>,
    T: Storage,
{
    /// Supplies the app's default values, and returns whether the replica was new. Call it at each start.
    ///
    /// A new replica stores them at once, and syncs them. Any other shows those that it lacks, and stores them with its next edit.
    ///
    /// A default shows where nothing has been written, and loses against every edit. If several replicas supply the same
    /// default, it appears once. If an edit removes it, no version of the app brings it back. `change` runs on an empty
    /// object, and cannot be undone.
    ///
    /// Stored defaults yield to data in use. If a replica without edits syncs with one that has some, it keeps only the defaults
    /// that show beside those. With its first edit its defaults become its data, and stay beside what others have written.
    ///
    /// ```
    /// use crdt::prelude::*;
    /// let [mut a, mut b] = [(); 2].map(|()| Durable::<Text, _>::in_memory());
    /// a.initialize(|note| note.push("Dear "))?;
    /// a.edit(|note| note.push("Ann"))?;
    /// b.initialize(|note| note.push("Dear "))?;
    /// sync(&mut a, &mut b)?;
    /// assert_eq!(b.to_string(), "Dear Ann");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Those of [`Self::edit`]. After an error of the storage the defaults show, and another call stores them.
    pub fn initialize<E: From<Error<A>>>(
        &mut self,
        change: impl Fn(&mut Edit<'_, S>) -> Result<(), E>,
    ) -> Result<bool, E> {
        let is_new = self.show_defaults(change)?;
        self.store_defaults_if_new(|_, delta| actor_of(delta))?;
        Ok(is_new)
    }

    /// Like [`Self::initialize`], but a new replica too stores the defaults only with its next edit. A type with a
    /// hand-written `DotStore` cannot show values that are not stored, so it stores them at once.
    ///
    /// # Errors
    /// Those of [`Self::edit`].
    pub fn show_defaults<E: From<Error<A>>>(
        &mut self,
        change: impl Fn(&mut Edit<'_, S>) -> Result<(), E>,
    ) -> Result<bool, E> {
        self.show_defaults_as(change, actor_of, |_, _| {})
    }

    /// Like [`Self::show_defaults`]. `legacy_actor` derives the actor of 0.3.0 from the bytes of the change. A store that is
    /// written by hand still gets its defaults as one edit of that actor, and `before_storing` is called first.
    pub(crate) fn show_defaults_as<E: From<Error<A>>>(
        &mut self,
        change: impl Fn(&mut Edit<'_, S>) -> Result<(), E>,
        legacy_actor: impl FnOnce(&[u8]) -> ActorId,
        before_storing: impl FnOnce(&mut Self, &[u8]),
    ) -> Result<bool, E> {
        // Of the defaults that are supplied before any edit, the first count.
        if self.has_only_own_defaults() {
            return Ok(false);
        }
        let first = draft(ActorId(0), &change)?;
        if first.is_empty() {
            return Ok(false);
        }
        let is_new = self.is_new();
        let bytes = first.to_bytes();
        let id = legacy_actor(&bytes);
        self.yielding.legacy_actor = Some(id.into());
        if let Some(mut overlay) = Overlay::new(&first, id.into()) {
            overlay.identify_nodes(self.state(), &change)?;
            overlay.shown = self.defaults.take().and_then(|old| old.shown);
            self.defaults = Some(overlay);
            self.update_defaults();
        } else if is_new {
            before_storing(self, &bytes);
            let defaults = draft(id, &change)?;
            self.log_initial_change(id, defaults.to_bytes())?;
            self.take(&defaults);
        }
        Ok(is_new)
    }

    /// Stores the defaults that show, if the replica holds nothing. `actor_of` derives an actor from the bytes of the change.
    pub(crate) fn store_defaults_if_new(
        &mut self,
        actor_of: impl FnOnce(&mut Self, &[u8]) -> ActorId,
    ) -> Result<(), Error<A>> {
        if self.is_new() { self.store_pending_defaults(actor_of) } else { Ok(()) }
    }

    fn is_new(&self) -> bool {
        self.history.version.is_empty() && !self.yielding.is_waiting()
    }

    /// Stores the defaults that show as an initial change.
    pub(super) fn store_pending_defaults(
        &mut self,
        actor_of: impl FnOnce(&mut Self, &[u8]) -> ActorId,
    ) -> Result<(), Error<A>> {
        let Some(defaults) = self.defaults.as_ref().filter(|it| !it.pending.is_empty()) else { return Ok(()) };
        let delta = defaults.pending.to_bytes();
        let actor = actor_of(self, &delta);
        self.log_initial_change(actor, delta)?;
        self.merge_pending_defaults();
        self.update_defaults();
        Ok(())
    }

    pub(super) fn log_initial_change(&mut self, actor: ActorId, delta: Vec<u8>) -> Result<(), Error<A>> {
        let change = self.history.next(&actor.into(), 0, delta);
        self.flush(Some(&Record::Change(&change)), 0)?;
        self.history.record(Advance::Change(change));
        Ok(())
    }

    /// Returns whether the replica holds nothing but the defaults that it has been given since it was opened.
    pub(crate) fn has_only_own_defaults(&self) -> bool {
        let Some(defaults) = &self.defaults else { return false };
        let version = &self.history.version;
        // An edit that only removes defaults adds no dot, but it has a time.
        version.actors().all(|actor| version.of(actor).at_ms == 0) && defaults.has_all_dots_of(self.state())
    }
}
