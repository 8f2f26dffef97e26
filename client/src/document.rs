//! [`Document`], the handle to the local copy of one key.

mod asynchronous;

use std::any::{Any, TypeId};
use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use crdt::hub::any_device::{AnyDevice, AnyStorage};
use crdt::hub::{Content, Device, DeviceError, Peer, RejectedEdit, Status, Typed, Untyped};
use crdt::prelude::EditError;
use crdt::{ChangeEvent, Edit, Json, OpenError, Storage as _};
use serde_json::Value;
use tokio::sync::watch;

use crate::copies::Wake;
use crate::files::Files;
use crate::lock;
use crate::subscribers::{Events, Subscribers};

/// Something that has happened to a document.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// A place has changed, here or elsewhere.
    Changed(ChangeEvent),
    /// The sync state has changed.
    Status(Status),
    /// Another device has come, gone or changed its presence. These are all of them now.
    Peers(BTreeMap<u64, Peer>),
    /// An edit has been [rejected](Document::rejected), or dismissed. These are all of them now.
    Rejected(Vec<RejectedEdit>),
}

pub(crate) struct State {
    pub(crate) device: Box<dyn AnyDevice>,
    /// The name of its subscription on the current connection.
    pub(crate) handle: Option<u16>,
    changes: Receiver<ChangeEvent>,
    status: Status,
    peers: BTreeMap<u64, Peer>,
    rejected_ids: Vec<String>,
}

impl State {
    fn device_of<C: Content + 'static>(&mut self) -> &mut Device<AnyStorage, C> {
        (&mut *self.device as &mut dyn Any).downcast_mut().expect("a copy keeps its type while it has a handle")
    }

    /// Empties the copy, and ends its subscription.
    pub(crate) fn reset(&mut self) -> Result<(), DeviceError> {
        self.device.reset().map(|()| self.handle = None)
    }

    /// Forgets a rejected edit. If that empties the copy, it ends its subscription.
    pub(crate) fn dismiss_rejected(&mut self, id: &str) -> Result<bool, DeviceError> {
        let was_deleted = self.device.status() == Status::Deleted;
        let was_listed = self.device.dismiss_rejected(id)?;
        if was_deleted && self.device.status() != Status::Deleted {
            self.handle = None;
        }
        Ok(was_listed)
    }

    /// Deletes the document, and ends its subscription.
    pub(crate) fn delete(&mut self) -> Result<(), DeviceError> {
        self.device.delete().map(|()| self.handle = None)
    }
}

/// The local copy of a document.
pub(crate) struct Replica {
    pub(crate) key: String,
    files: Files,
    /// The type of its device, and a token of which each [`Document`] has a clone.
    opened_as: Mutex<(TypeId, Arc<()>)>,
    state: Mutex<State>,
    status_changed: Condvar,
    /// They are apart, so that subscribing does not wait for an edit.
    subscribers: Mutex<Subscribers<Event>>,
    /// The number of unsent edits and the status. They are apart, because an edit's closure may call the client.
    progress: watch::Sender<(u64, Status)>,
    wake: Arc<Wake>,
    /// The last field, so that it is dropped after the storage.
    _token: Arc<()>,
}

impl Drop for Replica {
    fn drop(&mut self) {
        // If this fails, the next connection confirms the edits again.
        let _ = lock(&self.state).device.save();
    }
}

impl Replica {
    /// Opens a copy as JSON, or without its type if it is typed.
    pub(crate) fn open(key: &str, files: Files, wake: Arc<Wake>, token: Arc<()>) -> Result<Self, OpenError> {
        let (mut device, opened_as) = match files.open::<Json>(false) {
            Err(OpenError::OtherType { .. }) => (files.open::<Untyped>(false)?, TypeId::of::<Untyped>()),
            json => (json?, TypeId::of::<Json>()),
        };
        device.share_clock(&wake.order.clock);
        let (changes, status) = (device.subscribe(), device.status());
        let progress = watch::Sender::new((device.unsent(), status.clone()));
        let rejected_ids = device.rejected_ids();
        let state = State { device, handle: None, changes, status, peers: BTreeMap::new(), rejected_ids };
        Ok(Self {
            key: key.to_owned(),
            files,
            opened_as: Mutex::new((opened_as, Arc::default())),
            state: Mutex::new(state),
            status_changed: Condvar::new(),
            subscribers: Mutex::default(),
            progress,
            wake,
            _token: token,
        })
    }

    /// Returns a handle to the copy with these contents. Another type is refused while a handle exists. A JSON copy becomes
    /// a typed one, or the other way, only if it holds no edit.
    pub(crate) fn handle<C: Content + Send + 'static>(self: &Arc<Self>) -> Result<Document<C>, OpenError> {
        self.reopen(false)
    }

    /// Like [`Self::handle`]. With `moves_deletion`, an unsent deletion does not prevent the change, and is made again.
    fn reopen<C: Content + Send + 'static>(self: &Arc<Self>, moves_deletion: bool) -> Result<Document<C>, OpenError> {
        let (opened_as, token) = &mut *lock(&self.opened_as);
        if *opened_as != TypeId::of::<C>() {
            if Arc::strong_count(token) > 1 {
                return Err(OpenError::OtherType { storage: self.files.name() });
            }
            self.with(|state| {
                // Opening the storage as another type would drop its refused edits.
                let is_empty = !state.device.has_edits() && state.device.rejected_ids().is_empty();
                let is_deleting = state.device.unsent() > 0;
                if !is_empty || state.device.status() == Status::Deleted {
                    state.device.save().and(state.device.store()).map_err(std::io::Error::other)?;
                }
                state.device = match self.files.open::<C>(false) {
                    Err(OpenError::OtherType { .. }) if is_empty && (moves_deletion || !is_deleting) => {
                        let mut device = self.files.open::<C>(true)?;
                        if is_deleting { device.delete() } else { device.store() }.map_err(std::io::Error::other)?;
                        device
                    }
                    opened => opened?,
                };
                state.device.share_clock(&self.wake.order.clock);
                (state.changes, state.handle) = (state.device.subscribe(), None);
                Ok::<_, OpenError>(())
            })?;
            *opened_as = TypeId::of::<C>();
            self.wake.signal.notify_one();
        }
        Ok(Document { replica: Arc::clone(self), token: Arc::clone(token), content: PhantomData })
    }

    /// Turns a JSON copy into a typed one or the other way, and returns whether it could.
    pub(crate) fn switch_kind(self: &Arc<Self>) -> bool {
        let is_json = lock(&self.opened_as).0 == TypeId::of::<Json>();
        if is_json { self.reopen::<Untyped>(true).is_ok() } else { self.reopen::<Json>(true).is_ok() }
    }

    /// Runs `work`, and uploads what it has changed.
    pub(crate) fn change<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        let result = self.with(work);
        self.wake.order.forget(&self.key);
        self.wake.edited(self.key.clone());
        result
    }

    pub(crate) fn progress(&self) -> (u64, Status) {
        self.progress.borrow().clone()
    }

    /// Returns the status for the app. A copy is not offline if a node has refused the token.
    fn shown(&self, status: Status) -> Status {
        if status == Status::Offline { lock(&self.wake.refusal).clone().map_or(status, Status::Failed) } else { status }
    }

    /// Runs `work`, and sends the events that it causes.
    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        let state = &mut *lock(&self.state);
        let result = work(state);
        self.progress.send_replace((state.device.unsent(), state.device.status()));
        let mut events: Vec<Event> = state.changes.try_iter().map(Event::Changed).collect();
        let status = self.shown(state.device.status());
        if state.status != status {
            state.status = status;
            events.push(Event::Status(state.status.clone()));
            self.status_changed.notify_all();
        }
        if !state.device.peers().into_iter().eq(state.peers.iter().map(|(id, peer)| (*id, peer))) {
            state.peers = state.device.peers().into_iter().map(|(id, peer)| (id, peer.clone())).collect();
            events.push(Event::Peers(state.peers.clone()));
        }
        let rejected_ids = state.device.rejected_ids();
        if rejected_ids != state.rejected_ids {
            state.rejected_ids = rejected_ids;
            events.push(Event::Rejected(state.device.rejected()));
        }
        let has_changed = events.iter().any(|event| matches!(event, Event::Changed(_)));
        let may_join_or_leave = |event: &Event| match event {
            Event::Status(Status::Deleted | Status::Synced) => true,
            Event::Status(Status::Failed(_)) => state.device.is_off_limits(),
            _ => false,
        };
        if has_changed || events.iter().any(may_join_or_leave) {
            let is_off_limits = state.device.is_off_limits();
            let is_there = state.device.is_there() && !is_off_limits;
            for listing in self.wake.listings_of(&self.key) {
                let observe = |it: &mut crate::listing::State| {
                    if is_off_limits {
                        it.note_forbidden();
                    }
                    it.observe(&self.key, is_there, has_changed)
                };
                if listing.with(observe) {
                    self.wake.edited(self.key.clone());
                }
            }
        }
        events.iter().for_each(|event| lock(&self.subscribers).send(event));
        result
    }
}

/// A document on this device, with JSON or a [type of the app](TypedDocument). Clones refer to the same one. The closure
/// of an edit must not call it.
///
/// Methods that write wait for the disk. Each has an async form, such as [`Self::edit_async`]. See also [`Self::synced`] and [`Self::events`].
pub struct Document<C = Json> {
    replica: Arc<Replica>,
    token: Arc<()>,
    content: PhantomData<fn() -> C>,
}

/// A document that holds an `S`.
pub type TypedDocument<S> = Document<Typed<S>>;

impl<C> Clone for Document<C> {
    fn clone(&self) -> Self {
        Self { replica: Arc::clone(&self.replica), token: Arc::clone(&self.token), content: PhantomData }
    }
}

impl<C> fmt::Debug for Document<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Document").field(&self.replica.key).finish()
    }
}

impl<C: Content + 'static> Document<C> {
    fn change<T>(&self, work: impl FnOnce(&mut Device<AnyStorage, C>) -> T) -> T {
        self.replica.change(|state| work(state.device_of()))
    }

    /// Runs `look` on a mirror of the contents, so that it holds no lock.
    fn look<T>(&self, look: impl FnOnce(&C) -> T) -> T {
        let mirror = lock(&self.replica.state).device_of::<C>().lend_mirror();
        let result = look(&mirror);
        lock(&self.replica.state).device_of::<C>().return_mirror(mirror);
        result
    }

    /// Returns a copy of the whole value, as `JSON.GET` shows it.
    #[must_use]
    pub fn value(&self) -> Value {
        self.look(C::to_json)
    }

    /// Reads the document as it is now, or its [conflicts](Json::conflicts). That holds up no edit, sync or other read. It
    /// waits for an edit or a merge that is under way.
    ///
    /// The first read makes a second copy of the document in memory, which later ones bring up to date. A read that runs at the
    /// same time as another makes one of its own.
    pub fn read<T>(&self, look: impl FnOnce(&C::Value) -> T) -> T {
        self.look(|contents| look(contents.value()))
    }

    /// Edits the document atomically, and returns once the edit is on this device's disk.
    ///
    /// # Errors
    /// If `change` or the disk fails, or the document was deleted. Nothing is changed then.
    pub fn edit<T>(
        &self,
        change: impl FnOnce(&mut Edit<'_, C::Value>) -> Result<T, EditError>,
    ) -> Result<T, DeviceError> {
        self.change(|device| device.edit(change))
    }

    /// Like [`Self::edit`], for a change that may fail with an error of the application.
    ///
    /// # Errors
    /// Those of [`Self::edit`].
    pub fn try_edit<T, E: From<EditError> + From<DeviceError>>(
        &self,
        change: impl FnOnce(&mut Edit<'_, C::Value>) -> Result<T, E>,
    ) -> Result<T, E> {
        self.change(|device| device.try_edit(change))
    }

    /// Runs a migration, which has one effect however many devices run it. See [`Durable::migrate`](crdt::Durable::migrate).
    /// Call it at each start, and on a new device again after the first sync.
    ///
    /// # Errors
    /// Those of [`Self::edit`].
    pub fn migrate(
        &self,
        name: &str,
        change: impl FnOnce(&C::Value, &mut Edit<'_, C::Value>) -> Result<(), EditError>,
    ) -> Result<bool, DeviceError> {
        self.change(|device| device.migrate(name, |old, place| Ok(change(old, place)?)))
    }

    /// Runs a migration, and again if it has missed an edit. See [`Durable::migrate_or_rerun`](crdt::Durable::migrate_or_rerun).
    ///
    /// # Errors
    /// Those of [`Self::migrate`].
    pub fn migrate_or_rerun(
        &self,
        name: &str,
        change: impl FnOnce(&C::Value, &mut Edit<'_, C::Value>) -> Result<(), EditError>,
    ) -> Result<bool, DeviceError> {
        self.change(|device| device.migrate_or_rerun(name, |old, place| Ok(change(old, place)?)))
    }

    /// Returns the places of the edits that a migration has missed. See [`Durable::unmigrated`](crdt::Durable::unmigrated).
    #[must_use]
    pub fn unmigrated(&self, name: &str) -> Vec<Vec<crdt::PathSegment>> {
        lock(&self.replica.state).device_of::<C>().unmigrated(name)
    }

    /// Like [`Self::edit`]. Consecutive edits of one group, at most a second apart, are undone together.
    ///
    /// # Errors
    /// Those of [`Self::edit`].
    pub fn edit_in_group<T>(
        &self,
        group: &str,
        change: impl FnOnce(&mut Edit<'_, C::Value>) -> Result<T, EditError>,
    ) -> Result<T, DeviceError> {
        self.change(|device| device.in_group(group).edit(change))
    }

    /// Supplies the app's default values, and returns whether this device's copy was new. A new copy stores them, and creates
    /// the document if the token may write. See [`Durable::initialize`](crdt::Durable::initialize).
    ///
    /// # Errors
    /// Those of [`Self::edit`].
    pub fn initialize(
        &self,
        change: impl Fn(&mut Edit<'_, C::Value>) -> Result<(), EditError>,
    ) -> Result<bool, DeviceError> {
        Ok(self.change(|device| device.initialize(change))?)
    }

    /// Like [`Self::initialize`], but nothing is stored or uploaded before the next edit. So it creates no document.
    ///
    /// # Errors
    /// Those of [`Self::edit`].
    pub fn show_defaults(
        &self,
        change: impl Fn(&mut Edit<'_, C::Value>) -> Result<(), EditError>,
    ) -> Result<bool, DeviceError> {
        Ok(self.change(|device| device.show_defaults(change))?)
    }

    /// Writes the first values of a new document, as [`Device::create`] does.
    pub(crate) fn create(
        &self,
        change: impl FnOnce(&mut Edit<'_, C::Value>) -> Result<(), EditError>,
    ) -> Result<(), DeviceError> {
        self.change(|device| device.create(|place| change(place).map_err(DeviceError::from)))
    }

    /// Returns the number of this device's edits that no node has confirmed. After a crash it may be too high until a node
    /// answers.
    #[must_use]
    pub fn unsent(&self) -> u64 {
        self.replica.progress().0
    }

    /// Reverts this device's latest edit, and returns whether there was one. Others' edits stay.
    ///
    /// # Errors
    /// Those of [`Self::edit`].
    pub fn undo(&self) -> Result<bool, DeviceError> {
        self.change(|device| device.undo())
    }

    /// Reverts the latest undo, and returns whether there was one.
    ///
    /// # Errors
    /// Those of [`Self::edit`].
    pub fn redo(&self) -> Result<bool, DeviceError> {
        self.change(|device| device.redo())
    }

    /// Discards the local copy with its unsynced edits, and gets whatever the key holds now. Call it after a deletion.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn reset(&self) -> Result<(), DeviceError> {
        self.replica.change(State::reset)
    }

    /// Deletes the document, also offline. The copy is empty and refuses edits at once, and its status is
    /// [`Status::Deleted`] once a node has confirmed the deletion. A document that was created under the key meanwhile stays.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn delete(&self) -> Result<(), DeviceError> {
        self.replica.change(State::delete)
    }

    /// Brings back a deleted document by uploading this copy, with its unsent edits. Returns `false` if the status is not
    /// [`Status::Deleted`], or the copy is empty, as it is after this device's own deletion.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn undelete(&self) -> Result<bool, DeviceError> {
        self.replica.change(|state| {
            let is_back = state.device.undelete()?;
            // The subscription belongs to the deleted document.
            if is_back {
                state.handle = None;
            }
            Ok(is_back)
        })
    }

    /// Returns the edits that will never sync: those that the backend has refused, and those that a deletion has stranded. They
    /// stay on disk until they are [dismissed](Self::dismiss_rejected). [`Event::Rejected`] tells of new ones.
    #[must_use]
    pub fn rejected(&self) -> Vec<RejectedEdit> {
        lock(&self.replica.state).device.rejected()
    }

    /// Forgets a rejected edit, and returns whether it was listed. For stranded edits that [resets](Self::reset) the copy.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn dismiss_rejected(&self, id: &str) -> Result<bool, DeviceError> {
        self.replica.change(|state| state.dismiss_rejected(id))
    }

    /// Stops waiting for the unsent edits, for example because the token will never allow them. They are listed as
    /// [rejected](Self::rejected), with the whole value, and the copy is [reset](Self::reset). Returns whether there were any.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn reject_unsent(&self, reason: &str) -> Result<bool, DeviceError> {
        self.replica.change(|state| {
            let had_edits = state.device.reject_unsent(reason)?;
            if had_edits {
                state.handle = None;
            }
            Ok(had_edits)
        })
    }

    /// Shows the other devices a value for as long as this one is connected. It is not stored. `null` shows none.
    ///
    /// # Errors
    /// If it is too large.
    pub fn set_presence(&self, presence: &Value) -> Result<(), DeviceError> {
        self.change(|device| device.set_presence(presence))
    }

    /// Returns the other devices that show a presence.
    #[must_use]
    pub fn peers(&self) -> BTreeMap<u64, Peer> {
        lock(&self.replica.state).peers.clone()
    }

    /// Returns the sync state.
    #[must_use]
    pub fn status(&self) -> Status {
        self.replica.shown(self.replica.progress().1)
    }

    /// Waits until the status is [`Status::Synced`].
    ///
    /// # Errors
    /// The status after the timeout, or at once [`Status::Deleted`].
    pub fn wait_synced(&self, timeout: Duration) -> Result<(), Status> {
        let is_pending = |state: &mut State| !matches!(state.status, Status::Synced | Status::Deleted);
        let waited = self.replica.status_changed.wait_timeout_while(lock(&self.replica.state), timeout, is_pending);
        match &waited.unwrap_or_else(PoisonError::into_inner).0.status {
            Status::Synced => Ok(()),
            other => Err(self.replica.shown(other.clone())),
        }
    }

    /// Returns a channel of all later events. Drop it to unsubscribe.
    #[must_use]
    pub fn subscribe(&self) -> Receiver<Event> {
        lock(&self.replica.subscribers).add_channel()
    }

    /// Like [`Self::wait_synced`], for async code. It has no timeout of its own.
    ///
    /// # Errors
    /// [`Status::Deleted`], or [`Status::Offline`] once the client is dropped.
    pub async fn synced(&self) -> Result<(), Status> {
        let mut progress = self.replica.progress.subscribe();
        tokio::select! {
            biased;
            Ok(ended) = progress.wait_for(|(_, status)| matches!(status, Status::Synced | Status::Deleted)) => {
                if ended.1 == Status::Synced { Ok(()) } else { Err(Status::Deleted) }
            }
            () = self.replica.wake.ended() => Err(Status::Offline),
        }
    }

    /// Returns a stream of all later events.
    #[must_use]
    pub fn events(&self) -> Events<Event> {
        lock(&self.replica.subscribers).add_stream()
    }
}
