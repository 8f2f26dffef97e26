//! [`Durable`], the replica for apps: it has its own identity and storage, and syncs.

mod defaults;
#[cfg(feature = "hub")]
mod device_support;
pub(crate) mod edit_clock;
mod initialize;
mod log;
pub(crate) mod migration;
#[cfg(feature = "hub")]
pub(crate) mod mirror;
pub(crate) mod options;
pub(crate) mod storage;
mod subscribers;
mod yielding;

use std::convert::Infallible;
use std::fmt;
use std::ops::Deref;
use std::sync::mpsc::Receiver;

use causal::{ActorId, Lease, Leased, Minter};

use crate::bytes::change::{ChangeEvent, Changes};
use crate::bytes::units::Units;
use crate::durable::defaults::Overlay;
use crate::durable::edit_clock::EditClock;
use crate::durable::log::{Contents, Log, Record};
use crate::durable::migration::upkeep::Upkeep;
use crate::durable::options::{OpenError, Options};
use crate::durable::storage::{Directory, Storage};
use crate::durable::subscribers::Subscribers;
use crate::durable::yielding::Yielding;
use crate::kernel::runs::overlap;
use crate::kernel::stable::Keep;
use crate::kernel::store::Purpose;
use crate::kernel::undo::{Direction, Effect, UndoStack};
use crate::sync::history::{Advance, History, Source, Update, Version};
use crate::sync::{Connection, Syncable};
use crate::{Delta, Digest, Edit, Error, Replica, State, StoreBytes, SyncError};

/// A replica of an object of type `S` that is kept in storage. Reads go to the type, as in `todos.get("milk")`.
///
/// An edit is durable when it returns, and before any other replica can see it. The replica has a random actor, which it
/// keeps from start to start. It takes a new one if its storage is a copy or a restored backup, or was being written when
/// the process ended. Damage to its storage is an error.
///
/// ```
/// use crdt::prelude::*;
/// # let folder = tempfile::tempdir()?;
/// # let path = folder.path();
/// let mut cart = Durable::<AwSet<String>>::open(path)?;
/// cart.edit(|cart| cart.add("milk"))?;
/// drop(cart);
/// assert!(Durable::<AwSet<String>>::open(path)?.contains("milk"));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Durable<S: StoreBytes, T = Directory> {
    replica: Replica<S>,
    id: ActorId,
    history: History<S::Actor>,
    log: Log<T>,
    options: Options,
    undo: UndoStack<S>,
    /// The group of the next edit.
    group: Option<String>,
    /// The scope of the next edit, undo or redo.
    scope: Option<String>,
    /// Whether the next edit stays out of the undo history.
    skips_undo: bool,
    subscribers: Subscribers,
    dropped_bytes: usize,
    /// Set if edits are queued like other records.
    deferral: Option<Deferral<S>>,
    defaults: Option<Overlay<S>>,
    yielding: Yielding<S>,
    /// Whether it is a device, which leaves most repairs to its node.
    has_node: bool,
    /// For a device: the time of the latest edit of any document of its client.
    edit_clock: EditClock,
    migrations: Upkeep,
    /// The number of times that what it shows has changed without a change in its history.
    jumps: u64,
}

/// The parts of the state before the deferred edits that a rebase of them needs.
pub(crate) struct Deferral<S> {
    /// The last counter of this actor.
    pub(crate) last_dot: u64,
    /// The replaced values that `is_needed` selects.
    pub(crate) replaced: Vec<S>,
    is_needed: fn(&S) -> bool,
}

/// The lease of a durable replica is its log: a dot is stored before it leaves, so all up to the last stored one are taken.
pub(crate) struct Logged<A>(Leased<A>);

impl<A: Clone> Lease<A> for Logged<A> {
    type Error = Infallible;

    fn load(&mut self) -> Result<Leased<A>, Infallible> {
        Ok(self.0.clone())
    }

    fn extend(&mut self, _: u64) -> Result<(), Infallible> {
        Ok(())
    }

    fn renew(&mut self) -> Result<A, Infallible> {
        unreachable!("a durable replica replaces its minter")
    }
}

pub(crate) fn minter<S: StoreBytes<Actor: From<ActorId>>>(
    id: ActorId,
    state: &State<S>,
) -> Minter<S::Actor, Logged<S::Actor>> {
    let actor = id.into();
    let Ok(minter) = Minter::open(Logged(Leased { through: state.context().max(&actor), actor }));
    minter
}

fn failed<A>(why: std::io::Error) -> Error<A> {
    Error::Records(why.to_string())
}

#[cfg(any(unix, windows))]
impl<S: StoreBytes<Actor: From<ActorId> + Send + 'static>> Durable<S> {
    /// Opens the replica in a directory, or creates both. It uses the system's clock.
    ///
    /// # Errors
    /// [`OpenError`]. No data is changed then.
    pub fn open(directory: impl AsRef<std::path::Path>) -> Result<Self, OpenError> {
        Self::open_with(Directory::open(directory)?, Options::default())
    }
}

#[cfg(any(unix, windows))]
impl<S: StoreBytes<Actor: From<ActorId> + Send + 'static>> Durable<S, storage::Memory> {
    /// Creates a replica that is lost when it is dropped, for tests and examples.
    ///
    /// # Panics
    /// If the operating system has no random numbers.
    #[must_use]
    pub fn in_memory() -> Self {
        Self::open_with(storage::Memory::default(), Options::default()).expect("a random actor")
    }
}

impl<A, S, T> Durable<S, T>
where
    A: causal::ActorBytes + From<ActorId> + Send + 'static,
    S: StoreBytes<Actor = A>,
    T: Storage,
{
    /// Opens the replica in any storage, or creates it.
    ///
    /// # Errors
    /// [`OpenError`]. No data is changed then.
    pub fn open_with(storage: T, mut options: Options) -> Result<Self, OpenError> {
        let (log, Contents { id, state, history, dropped_bytes }) = Log::open(storage, &options)?;
        let (is_new, id) = (id.is_none(), id.map_or_else(&mut options.new_actor, Ok)?);
        let minter = minter(id, &state);
        let replica = Replica::recover(state, minter).unwrap_or_else(|_| unreachable!("the lease covers the state"));
        let (undo, subscribers) = (UndoStack::new(options.undo_steps), Subscribers::default());
        let (group, deferral, defaults, has_node) = (None, None, None, false);
        let mut durable = Self {
            replica,
            id,
            history,
            log,
            options,
            undo,
            group,
            scope: None,
            skips_undo: false,
            subscribers,
            dropped_bytes,
            deferral,
            defaults,
            yielding: Yielding::new(),
            has_node,
            edit_clock: EditClock::default(),
            migrations: Upkeep::default(),
            jumps: 0,
        };
        if is_new {
            // It is stored with the next write, so a replica on a full disk can still be read.
            durable.log.add(&Record::<A>::Actor(id));
        }
        Ok(durable)
    }

    /// Returns this replica's current actor.
    #[must_use]
    pub fn actor(&self) -> &A {
        self.replica.actor()
    }

    /// Returns the whole state, for example to [save](State::save) it or for its [digest](State::digest). It has only those
    /// [defaults](Self::initialize) that are stored.
    #[must_use]
    pub fn state(&self) -> &State<S> {
        self.replica.state()
    }

    /// Returns the number of bytes at the end of the storage that opening has dropped: a torn write, or with
    /// [`Options::salvages`] everything from the first damage on.
    #[must_use]
    pub fn dropped_bytes(&self) -> usize {
        self.dropped_bytes
    }

    /// Edits the object and stores the edit, atomically. Returns the result of `change`.
    ///
    /// # Errors
    /// The error of `change`, or [`Error::Records`] if the storage fails. The object is unchanged then. After a storage
    /// error, a restart before the next write may still show the edit.
    pub fn edit<R>(&mut self, change: impl FnOnce(&mut Edit<'_, S>) -> Result<R, Error<A>>) -> Result<R, Error<A>> {
        self.try_edit(change)
    }

    /// Like [`Self::edit`], for a change that may fail with an error of the application.
    ///
    /// # Errors
    /// Those of [`Self::edit`].
    pub fn try_edit<R, E: From<Error<A>>>(
        &mut self,
        change: impl FnOnce(&mut Edit<'_, S>) -> Result<R, E>,
    ) -> Result<R, E> {
        let (wall_ms, group, scope) = (self.wall_ms(), self.group.take(), self.scope.take());
        let skips_undo = std::mem::take(&mut self.skips_undo);
        let shown = self.defaults.as_ref().and_then(|defaults| defaults.shown.as_deref());
        let (delta, result) = self.replica.prepare_on(shown, wall_ms, change)?;
        match (self.commit(delta, Source::Edit, wall_ms)?, group) {
            _ if skips_undo => {}
            (Some(effect), Some(name)) => self.undo.record_in_group(name, scope, wall_ms, effect),
            (Some(effect), None) => self.undo.record(scope, effect),
            (None, _) => {}
        }
        self.trim_journal();
        Ok(result)
    }

    /// Puts the next edit into a group. Consecutive edits of one group, at most a second apart, are undone together.
    ///
    /// ```
    /// use crdt::prelude::*;
    /// # let mut note = Durable::<Text, _>::open_with(crdt::Memory::default(), crdt::Options::new(|| 0, ActorId::random))?;
    /// note.edit(|note| note.push("Dear "))?;
    /// for key in ["A", "n", "n"] {
    ///     note.in_group("typing").edit(|note| note.push(key))?;
    /// }
    /// note.undo()?;
    /// assert_eq!(note.to_string(), "Dear ");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn in_group(&mut self, name: &str) -> &mut Self {
        self.group = Some(name.to_owned());
        self
    }

    /// Puts the next edit into a scope, such as a field of a form, or limits the next undo or redo to the edits of that scope.
    ///
    /// ```
    /// use crdt::prelude::*;
    /// let mut form = Durable::<Map<String, Text>, _>::in_memory();
    /// form.in_scope("title").edit(|form| form.at("title").push("Trip"))?;
    /// form.in_scope("body").edit(|form| form.at("body").push("By train"))?;
    /// form.in_scope("title").undo()?;
    /// assert_eq!([form.get("title").is_some(), form.get("body").is_some()], [false, true]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn in_scope(&mut self, name: &str) -> &mut Self {
        self.scope = Some(name.to_owned());
        self
    }

    /// Keeps the next edit out of the undo history. Earlier edits can still be undone and redone.
    ///
    /// ```
    /// use crdt::prelude::*;
    /// let mut form = Durable::<Map<String, Text>, _>::in_memory();
    /// form.edit(|form| form.at("title").push("Trip"))?;
    /// form.without_undo().edit(|form| form.at("log").push("opened"))?;
    /// form.undo()?;
    /// assert_eq!([form.get("title").is_some(), form.get("log").is_some()], [false, true]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn without_undo(&mut self) -> &mut Self {
        self.skips_undo = true;
        self
    }

    /// Shows the defaults that the stored state lacks now.
    fn update_defaults(&mut self) {
        let Self { defaults, replica, history, .. } = self;
        if defaults.as_mut().is_some_and(|it| it.update(replica.state(), &history.version)) {
            self.jumps += 1;
            if !self.subscribers.is_empty() {
                self.subscribers.send(Changes::of_replacement(&**self, false));
            }
        }
    }

    /// Stores the edits that complete the merges since the last call. They cannot be undone.
    pub(crate) fn repair(&mut self) -> Result<(), Error<A>> {
        self.settle_defaults()?;
        if let Some(defaults) = self.defaults.as_ref().filter(|it| it.shown.is_some())
            && defaults.is_repair(self.replica.state())
        {
            let wall_ms = self.wall_ms();
            self.store_with_defaults(&Delta::default(), wall_ms)?;
            self.update_defaults();
        }
        self.settle_migrations()?;
        for steps in 0.. {
            let wall_ms = if self.replica.findings.is_due { self.wall_ms() } else { break };
            let Some(delta) = self.replica.prepare_repair(wall_ms, steps)? else { break };
            // A unit that follows a move may meet its rival only there.
            self.migrations.observe(delta.context());
            self.commit(delta, Source::Repair, wall_ms)?;
            self.settle_migrations()?;
        }
        self.trim_journal();
        Ok(())
    }

    pub(crate) fn trim_journal(&mut self) {
        let findings = &mut self.replica.findings;
        self.undo.pin(&mut findings.journal);
        if !findings.is_due {
            findings.finish();
        }
    }

    /// Returns the time of an edit.
    fn wall_ms(&mut self) -> u64 {
        let wall_ms = (self.options.clock)();
        self.replica.limit_clock(wall_ms);
        wall_ms
    }

    /// Reverts this replica's latest edit since it was opened, and returns whether there was one.
    ///
    /// It is a new edit, which syncs like any other. Others' edits stay: a value that they have overwritten keeps theirs, a
    /// counter keeps their increments, a text keeps what they typed, and an element or container stays if they have written
    /// into it. If two replicas remove the same text, element or counter and both undo that, it is restored twice, except
    /// for the characters and elements of a `Json`. A removal that was compacted is the last that can be undone.
    ///
    /// # Errors
    /// Those of [`Self::edit`].
    pub fn undo(&mut self) -> Result<bool, Error<A>> {
        self.revert(Direction::Undo)
    }

    /// Reverts the latest undo, unless an edit has followed it, and returns whether there was one.
    ///
    /// # Errors
    /// Those of [`Self::edit`].
    pub fn redo(&mut self) -> Result<bool, Error<A>> {
        self.revert(Direction::Redo)
    }

    /// Returns whether there are edits to undo, and undos to redo.
    #[must_use]
    pub fn can_undo_and_redo(&self) -> (bool, bool) {
        (self.undo.len(Direction::Undo) > 0, self.undo.len(Direction::Redo) > 0)
    }

    /// Returns a channel of all later changes, local and remote. They are sent before the call that makes them returns.
    /// Drop the receiver to unsubscribe.
    pub fn subscribe(&mut self) -> Receiver<ChangeEvent> {
        Units::prepare_events(&**self);
        self.subscribers.add()
    }

    /// Merges and stores a delta that did not come through the sync protocol.
    ///
    /// # Errors
    /// [`Error::DoubleSpent`] if it shows an actor that was used twice, or [`Error::Records`]. Nothing is changed then.
    pub fn apply(&mut self, delta: &Delta<S>) -> Result<(), Error<A>> {
        self.check(delta, false)?;
        if !delta.is_empty() {
            let wall_ms = (self.options.clock)();
            self.observe_migrations(delta);
            self.store_own(delta, Source::Edit, wall_ms)?;
            self.take(delta);
        }
        self.repair()
    }

    /// Merges and stores a whole state, such as one that was [saved](State::save). One that has nothing new is not stored,
    /// and not sent to peers.
    ///
    /// # Errors
    /// Those of [`Self::apply`].
    pub fn merge(&mut self, other: &State<S>) -> Result<(), Error<A>> {
        let delta = other.to_delta();
        if self.state().includes(other) {
            return self.check(&delta, false);
        }
        self.check(&delta, false)?;
        self.meet_state(other)?;
        // Unlike a delta, a whole state tells which of the dots that it lacks were removed there.
        self.replica.observe_state(other);
        self.observe_state_of_defaults(&delta);
        self.apply(&delta)
    }

    /// Drops the bookkeeping of removals that every replica has seen, here and, with the next sync, at the others. See
    /// [`Replica::compact`]. A peer whose session [is synced](crate::SyncSession::is_synced) needs no digest.
    ///
    /// The history of changes is dropped too, so no removed value stays in the storage or is sent to a peer.
    ///
    /// # Errors
    /// [`Error::Behind`] if another replica has writes that this one lacks, or [`Error::Records`].
    pub fn compact(&mut self, others: &[Digest<S>]) -> Result<(), Error<A>> {
        self.repair()?;
        let (garbage, erasure) = (self.state().compaction(others, Keep::Conflicts)?, self.state().erasure(others)?);
        // The last compaction may be all that the history holds.
        if !garbage.is_empty() || self.history.recent.back().is_some_and(|last| last.delta != erasure.to_bytes()) {
            let before = self.history.version.clone();
            self.apply(&erasure)?;
            self.history.forget(&before);
        }
        self.drop_bases(0);
        self.log.rewrite(self.id, self.replica.state(), &self.history).map_err(failed)
    }

    /// Takes a new actor. Call it before the first edit after a rollback that the storage cannot notice, such as to a
    /// snapshot of the whole disk.
    ///
    /// # Errors
    /// [`Error::Records`] if there are no random numbers.
    pub fn renew(&mut self) -> Result<(), Error<A>> {
        self.id = (self.options.new_actor)().map_err(failed)?;
        self.replica.set_minter(minter(self.id, self.replica.state()));
        self.log.add(&Record::<A>::Actor(self.id));
        Ok(())
    }

    fn revert(&mut self, direction: Direction) -> Result<bool, Error<A>> {
        let scope = self.scope.take();
        // A device leaves most repairs to its node, so the removed elements in its journal may not have followed their moves.
        if self.has_node && !self.replica.findings.journal.removed.is_empty() {
            self.replica.findings.is_due = true;
            self.repair()?;
        }
        let wall_ms = self.wall_ms();
        let delta = self.undo.prepare(direction, scope.as_deref(), &mut self.replica, wall_ms)?.unwrap_or_default();
        let Some(effect) = self.commit(delta, Source::Undo, wall_ms)? else { return Ok(false) };
        self.undo.record_reversal(direction, effect);
        self.trim_journal();
        self.repair().map(|()| true)
    }

    /// Stores a delta in one change with the defaults that show, and merges those.
    fn store_with_defaults(&mut self, delta: &Delta<S>, wall_ms: u64) -> Result<(), Error<A>> {
        let Some(defaults) = self.defaults.as_ref().filter(|it| !it.pending.is_empty()) else {
            return self.store_own(delta, Source::Edit, wall_ms);
        };
        let mut both = defaults.pending.clone();
        both.group(delta)?;
        self.store_own(&both, Source::Edit, wall_ms)?;
        self.merge_pending_defaults();
        Ok(())
    }

    /// Merges the defaults that have just been logged. They show already, so there is no event.
    fn merge_pending_defaults(&mut self) {
        if let Some(defaults) = &mut self.defaults {
            self.replica.state_mut().take(&defaults.reset());
        }
    }

    /// Stores and merges a delta of this replica. Returns its effect, unless it is empty.
    fn commit(&mut self, delta: Delta<S>, source: Source, wall_ms: u64) -> Result<Option<Effect<S>>, Error<A>> {
        if delta.is_empty() {
            return Ok(None);
        }
        if source == Source::Edit {
            self.store_with_defaults(&delta, wall_ms)
        } else {
            self.store_own(&delta, source, wall_ms)
        }?;
        let has_events = !self.show_apart(&delta, true) && !self.subscribers.is_empty();
        let changes = has_events.then(|| self.state().effect(&delta, Purpose::Events));
        let replaces = delta.context().runs().any(|(actor, run)| overlap(self.state().context(), actor, run).1);
        let removed = if replaces { self.state().removed_by(&delta, Purpose::Undo) } else { S::default() };
        let first_entry = self.replica.findings.journal.next;
        if source == Source::Undo || (source == Source::Edit && replaces && self.undo.limit > 0) {
            self.replica.observe_own(&delta);
        }
        let entries = first_entry..self.replica.findings.journal.next;
        self.replica.take(&delta);
        if let Some(changes) = changes {
            self.publish(&changes, true);
        }
        // All live dots of an edit are new, so for an undo the delta stands for what it has added.
        let effect = [delta.into_store(), removed];
        if let Some(deferral) = self.deferral.as_mut().filter(|deferral| (deferral.is_needed)(&effect[1])) {
            deferral.replaced.push(effect[1].clone());
        }
        self.update_defaults();
        Ok(Some(Effect { changes: effect, entries }))
    }

    /// Stores a delta that is about to be merged as this actor's next change.
    fn store_own(&mut self, delta: &Delta<S>, source: Source, wall_ms: u64) -> Result<(), Error<A>> {
        let actor = self.replica.actor();
        let mut at_ms = wall_ms;
        if self.has_node {
            at_ms =
                self.edit_clock.tick(self.history.time_after_all(actor, wall_ms), self.history.version.of(actor).at_ms);
        }
        let mut change = self.history.next(actor, at_ms, delta.to_bytes());
        if self.has_node {
            change.source = source;
        }
        if let Some(deferral) = &mut self.deferral {
            if !self.log.has_deferred() {
                deferral.last_dot = self.replica.state().context().max(self.replica.actor());
                deferral.replaced.clear();
            }
            self.log.defer(&change);
        } else {
            self.flush(Some(&Record::Change(&change)), wall_ms)?;
        }
        self.history.record(Advance::Change(change));
        Ok(())
    }

    /// Drops the changes that a version includes, from the storage with its next write. Their sender may have compacted.
    fn erase(&mut self, known: &Version<A>) {
        self.history.forget(known);
        self.log.expire();
    }

    /// Makes the state durable, and then a record that it does not include yet.
    fn flush(&mut self, next: Option<&Record<'_, A>>, wall_ms: u64) -> Result<(), Error<A>> {
        if self.log.should_rewrite(next.is_some(), wall_ms) {
            self.log.rewrite(self.id, self.replica.state(), &self.history).map_err(failed)?;
        }
        self.log.append(next).map_err(failed)
    }

    /// Checks a delta from elsewhere. If this replica has forgotten edits of its own, it goes on as a new actor.
    fn check(&mut self, delta: &Delta<S>, has_own_changes: bool) -> Result<(), Error<A>> {
        if has_own_changes || delta.context().max(self.actor()) > self.state().context().max(self.actor()) {
            self.renew()?;
        }
        self.replica.check(delta)
    }

    /// Merges a checked delta from elsewhere.
    fn take(&mut self, delta: &Delta<S>) {
        self.migrations.observe(delta.context());
        let has_events = !self.show_apart(delta, false) && !self.subscribers.is_empty();
        let effect = has_events.then(|| self.state().effect(delta, Purpose::Events));
        self.replica.take_checked(delta);
        effect.iter().for_each(|effect| self.publish(effect, false));
        self.update_defaults();
    }

    /// Merges a delta into the state with defaults and sends its events, if that state is apart from the stored one.
    fn show_apart(&mut self, delta: &Delta<S>, is_local: bool) -> bool {
        let Some(shown) = self.defaults.as_mut().and_then(|defaults| defaults.shown.as_mut()) else { return false };
        let effect = (!self.subscribers.is_empty()).then(|| shown.effect(delta, Purpose::Events));
        shown.take(delta);
        effect.iter().for_each(|effect| self.publish(effect, is_local));
        true
    }

    fn publish(&mut self, effect: &[S; 2], is_local: bool) {
        self.subscribers.send(Changes::of(&**self, effect, is_local));
    }
}

impl<A, S, T> Syncable for Durable<S, T>
where
    A: causal::ActorBytes + From<ActorId> + Send + 'static,
    S: StoreBytes<Actor = A>,
    T: Storage,
{
    type Store = S;

    fn history(&mut self) -> Result<&History<A>, Error<A>> {
        if !self.has_node {
            self.repair()?;
        }
        if self.log.has_pending() {
            let wall_ms = (self.options.clock)();
            self.flush(None, wall_ms)?;
        }
        Ok(&self.history)
    }

    fn batch_events(&mut self, is_batching: bool) {
        self.subscribers.set_batching(is_batching);
    }

    fn version(&mut self) -> Result<&Version<A>, Error<A>> {
        Ok(&self.history.version)
    }

    fn may_take_back_all(&self) -> bool {
        self.has_only_initial_changes()
    }

    fn meet(&mut self, theirs: &Version<A>) -> Result<Connection, Error<A>> {
        self.meet_peer(theirs)
    }

    fn with_state<R>(&mut self, read: impl FnOnce(&State<S>) -> R) -> Result<R, Error<A>> {
        Ok(read(self.state()))
    }

    fn merge_update(&mut self, update: Update<S>) -> Result<(), SyncError<A>> {
        let (step, delta) = match update {
            Update::Change(change, delta) => {
                self.check(&delta, change.actor == *self.actor())?;
                self.log.add(&Record::Change(&change));
                if !delta.is_named() && delta.touched().is_bottom() {
                    self.erase(&self.history.version.clone());
                    // A peer compacts only when all have synced. A node does not wait for its devices.
                    if !self.has_node {
                        self.drop_bases(0);
                    }
                }
                self.observe_change_of_defaults(&delta, &change);
                (Advance::Change(change), delta)
            }
            Update::Patch(version, patch) => {
                patch.verify(self.state())?;
                self.check(&patch.delta, version.of(self.actor()).count > self.history.version.of(self.actor()).count)?;
                self.observe_patch(&version, &patch);
                self.log.add(&Record::Jump(&version, &patch.delta.to_bytes()));
                if !patch.delta.is_named() {
                    self.erase(&version);
                }
                self.jumps += 1;
                self.observe_patch_of_defaults(&patch.delta, &version);
                (Advance::Jump(version), patch.delta)
            }
        };
        self.observe_migrations(&delta);
        self.history.record(step);
        self.take(&delta);
        Ok(())
    }
}

/// Reads go to the type.
impl<S: StoreBytes, T> Deref for Durable<S, T> {
    type Target = S;

    fn deref(&self) -> &S {
        self.shown_state()
    }
}

impl<S: StoreBytes, T> Durable<S, T> {
    /// Returns the state with the defaults that show.
    fn shown_state(&self) -> &State<S> {
        self.defaults.as_ref().and_then(|defaults| defaults.shown.as_ref()).unwrap_or(self.replica.state())
    }
}

impl<S: StoreBytes + fmt::Debug, T> fmt::Debug for Durable<S, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Durable").field("actor", &self.id).field("object", &**self).finish_non_exhaustive()
    }
}
