//! [`Document`], the handle to the local copy of one key.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, UNIX_EPOCH};
use std::{fmt, io};

use crdt::hub::{Device, DeviceError, Peer, Secret, Status};
use crdt::prelude::EditError;
use crdt::{ChangeEvent, Directory, DotStore as _, Edit, Json, OpenError};
use serde_json::Value;

use crate::copies::Wake;
use crate::lock;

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
}

pub(crate) struct State {
    pub(crate) device: Device<Directory>,
    /// The name of its subscription on the current connection.
    pub(crate) handle: Option<u16>,
    changes: Receiver<ChangeEvent>,
    subscribers: Vec<Sender<Event>>,
    status: Status,
    peers: BTreeMap<u64, Peer>,
}

impl State {
    /// Returns whether the copy holds a document.
    pub(crate) fn is_there(&self) -> bool {
        !self.device.is_bottom() && self.device.status() != Status::Deleted
    }
}

/// The local copy of a document.
pub(crate) struct Replica {
    pub(crate) key: String,
    state: Mutex<State>,
    status_changed: Condvar,
    /// The number of unsent edits and the status. They have their own lock, because an edit's closure may call the client.
    progress: Mutex<(u64, Status)>,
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

fn random_secret() -> io::Result<Secret> {
    let mut secret = Secret::default();
    Ok(getrandom::fill(&mut secret).map(|()| secret)?)
}

impl Replica {
    pub(crate) fn open(key: &str, directory: &Path, wake: Arc<Wake>, token: Arc<()>) -> Result<Self, OpenError> {
        let clock = || UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as u64);
        let mut device = Device::open(Directory::open(directory)?, clock, random_secret)?;
        let (changes, status) = (device.subscribe(), device.status());
        let progress = Mutex::new((device.unsent(), status.clone()));
        let state = State { device, handle: None, changes, subscribers: Vec::new(), status, peers: BTreeMap::new() };
        Ok(Self {
            key: key.to_owned(),
            state: Mutex::new(state),
            status_changed: Condvar::new(),
            progress,
            wake,
            _token: token,
        })
    }

    pub(crate) fn progress(&self) -> (u64, Status) {
        lock(&self.progress).clone()
    }

    /// Runs `work`, and sends the events that it causes.
    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        let state = &mut *lock(&self.state);
        let result = work(state);
        *lock(&self.progress) = (state.device.unsent(), state.device.status());
        let mut events: Vec<Event> = state.changes.try_iter().map(Event::Changed).collect();
        if state.status != state.device.status() {
            state.status = state.device.status();
            events.push(Event::Status(state.status.clone()));
            self.status_changed.notify_all();
        }
        if !state.device.peers().eq(state.peers.iter().map(|(id, peer)| (*id, peer))) {
            state.peers = state.device.peers().map(|(id, peer)| (id, peer.clone())).collect();
            events.push(Event::Peers(state.peers.clone()));
        }
        let has_changed = events.iter().any(|event| matches!(event, Event::Changed(_)));
        if has_changed || events.contains(&Event::Status(Status::Deleted)) {
            let is_there = state.is_there();
            for listing in self.wake.listings_of(&self.key) {
                if listing.with(|it| it.observe(&self.key, is_there, has_changed)) {
                    self.wake.edited(self.key.clone());
                }
            }
        }
        state.subscribers.retain(|subscriber| events.iter().all(|event| subscriber.send(event.clone()).is_ok()));
        result
    }
}

/// A JSON document on this device. Clones refer to the same one. A closure that is given to it must not call it.
#[derive(Clone)]
pub struct Document(pub(crate) Arc<Replica>);

impl fmt::Debug for Document {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Document").field(&self.0.key).finish()
    }
}

impl Document {
    fn change<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        let result = self.0.with(work);
        self.0.wake.edited(self.0.key.clone());
        result
    }

    /// Returns a copy of the whole value.
    #[must_use]
    pub fn value(&self) -> Value {
        self.read(Json::to_value)
    }

    /// Reads a part of the document, or its [conflicts](Json::conflicts), without a copy.
    pub fn read<T>(&self, look: impl FnOnce(&Json) -> T) -> T {
        look(&lock(&self.0.state).device)
    }

    /// Edits the document atomically, and returns once the edit is on this device's disk.
    ///
    /// # Errors
    /// If `change` or the disk fails, or the document was deleted. Nothing is changed then.
    pub fn edit<T>(&self, change: impl FnOnce(&mut Edit<'_, Json>) -> Result<T, EditError>) -> Result<T, DeviceError> {
        self.change(|state| state.device.edit(change))
    }

    /// Like [`Self::edit`]. Consecutive edits of one group, at most a second apart, are undone together.
    ///
    /// # Errors
    /// Those of [`Self::edit`].
    pub fn edit_in_group<T>(
        &self,
        group: &str,
        change: impl FnOnce(&mut Edit<'_, Json>) -> Result<T, EditError>,
    ) -> Result<T, DeviceError> {
        self.change(|state| state.device.in_group(group).edit(change))
    }

    /// Gives a document that is still empty on this device its initial values, and returns whether it was. They lose against
    /// every edit, and count once however many devices supply them. `change` may run twice.
    ///
    /// # Errors
    /// Those of [`Self::edit`].
    pub fn initialize(
        &self,
        change: impl Fn(&mut Edit<'_, Json>) -> Result<(), EditError>,
    ) -> Result<bool, DeviceError> {
        Ok(self.change(|state| state.device.initialize(change))?)
    }

    /// Returns the number of this device's edits that no node has confirmed. After a crash it may be too high until a node
    /// answers.
    #[must_use]
    pub fn unsent(&self) -> u64 {
        self.0.progress().0
    }

    /// Reverts this device's latest edit, and returns whether there was one. Others' edits stay.
    ///
    /// # Errors
    /// Those of [`Self::edit`].
    pub fn undo(&self) -> Result<bool, DeviceError> {
        self.change(|state| state.device.undo())
    }

    /// Reverts the latest undo, and returns whether there was one.
    ///
    /// # Errors
    /// Those of [`Self::edit`].
    pub fn redo(&self) -> Result<bool, DeviceError> {
        self.change(|state| state.device.redo())
    }

    /// Discards the local copy with its unsynced edits, and gets whatever the key holds now. Call it after a deletion.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn reset(&self) -> Result<(), DeviceError> {
        self.change(|state| state.device.reset().map(|()| state.handle = None))
    }

    /// Deletes the document, also offline. The copy is empty and refuses edits at once, and its status is
    /// [`Status::Deleted`] once a node has confirmed the deletion. A document that was created under the key meanwhile stays.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn delete(&self) -> Result<(), DeviceError> {
        self.change(|state| state.device.delete().map(|()| state.handle = None))
    }

    /// Shows the other devices a value for as long as this one is connected. It is not stored. `null` shows none.
    ///
    /// # Errors
    /// If it is too large.
    pub fn set_presence(&self, presence: &Value) -> Result<(), DeviceError> {
        self.change(|state| state.device.set_presence(presence))
    }

    /// Returns the other devices that show a presence.
    #[must_use]
    pub fn peers(&self) -> BTreeMap<u64, Peer> {
        lock(&self.0.state).peers.clone()
    }

    /// Returns the sync state.
    #[must_use]
    pub fn status(&self) -> Status {
        lock(&self.0.state).status.clone()
    }

    /// Waits until the status is [`Status::Synced`].
    ///
    /// # Errors
    /// The status after the timeout, or at once [`Status::Deleted`].
    pub fn wait_synced(&self, timeout: Duration) -> Result<(), Status> {
        let is_pending = |state: &mut State| !matches!(state.status, Status::Synced | Status::Deleted);
        let waited = self.0.status_changed.wait_timeout_while(lock(&self.0.state), timeout, is_pending);
        match &waited.unwrap_or_else(PoisonError::into_inner).0.status {
            Status::Synced => Ok(()),
            other => Err(other.clone()),
        }
    }

    /// Returns a channel of all later events. Drop it to unsubscribe.
    #[must_use]
    pub fn subscribe(&self) -> Receiver<Event> {
        let (sender, receiver) = channel();
        lock(&self.0.state).subscribers.push(sender);
        receiver
    }
}
