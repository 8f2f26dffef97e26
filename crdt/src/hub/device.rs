//! [`Device`], an app's replica of one document.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::mpsc::{Receiver, channel};
use std::{fmt, io};

use causal::{ActorId, DecodeError, Reader};
use serde_json::Value;

use crate::hub::message::{
    Change, Down, Lives, MAX_PRESENCE_BYTES, Secret, Up, Version, actor_of, read_lives, write_lives,
};
use crate::hub::problem::{Problem, ProblemKind};
use crate::sync::history::Update;
use crate::{
    ChangeEvent, Delta, Digest, Durable, Edit, Error, Json, OpenError, Options, Patch, Storage, SyncError,
    Syncable as _,
};

/// The sync state of a document.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Status {
    /// No node has answered yet.
    Offline,
    /// Edits are on their way in either direction.
    Syncing,
    /// The key's write quorum holds every edit that this device has, and the device has all that the node has told it of.
    Synced,
    /// The document was deleted. The device keeps its last value and refuses edits until it is reset.
    Deleted,
    /// The document cannot sync now.
    Failed(Problem),
}

/// Another device that has the document open.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Peer {
    /// The subject of its token; empty without one.
    pub user: String,
    /// The presence that it has set.
    pub state: Value,
}

/// The reason that a device has refused an edit or a presence. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DeviceError {
    /// The document was deleted.
    Deleted,
    /// The presence exceeds [`MAX_PRESENCE_BYTES`].
    PresenceTooLarge,
    /// The edit or the storage has failed.
    Edit(Error<ActorId>),
}

impl fmt::Display for DeviceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deleted => f.write_str("the document was deleted; reset it to start a new one"),
            Self::PresenceTooLarge => write!(f, "presence is limited to {MAX_PRESENCE_BYTES} bytes of JSON"),
            Self::Edit(why) => why.fmt(f),
        }
    }
}

impl std::error::Error for DeviceError {}

impl From<Error<ActorId>> for DeviceError {
    fn from(why: Error<ActorId>) -> Self {
        Self::Edit(why)
    }
}

/// The facts that a device stores beside its replica.
#[derive(Default)]
struct Note {
    is_deleted: bool,
    lives: Lives,
    secrets: BTreeMap<ActorId, Secret>,
}

impl Note {
    fn to_bytes(&self) -> Vec<u8> {
        let mut out = vec![self.is_deleted.into()];
        write_lives(&self.lives, &mut out);
        out.extend(self.secrets.values().flatten());
        out
    }

    fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let Some((is_deleted, rest)) = bytes.split_first() else { return Ok(Self::default()) };
        let from = &mut Reader::new(rest);
        let lives = read_lives(from)?;
        let secrets = from.rest().as_chunks().0.iter().map(|secret| (actor_of(secret), *secret)).collect();
        Ok(Self { is_deleted: *is_deleted == 1, lives, secrets })
    }
}

/// The state of a connection.
#[derive(Default)]
struct Link {
    outbox: Vec<Vec<u8>>,
    limit_bytes: usize,
    /// The changes that a quorum holds. `None` until the node has said.
    stored: Option<Version>,
    /// The changes that the device had before the node first said so. The node must have all that others made.
    expected: Version,
    proved: BTreeSet<ActorId>,
    /// Whether an upload, or the request for a digest, awaits its answer.
    is_waiting: bool,
    digest: Option<Digest<Json>>,
    problem: Option<Problem>,
    peers: BTreeMap<u64, Peer>,
}

/// A durable replica of one document of a cluster. Reads go to the [`Json`].
///
/// Call [`Self::connect`] for each connection. Then send what [`Self::poll`] returns, and poll again after each edit and each
/// [`Self::receive`]. While the status is [`Status::Failed`], connect again from time to time.
pub struct Device<T> {
    durable: Durable<Json, T>,
    note: Note,
    /// The secrets of the actors that the replica draws.
    drawn: Receiver<Secret>,
    presence: Vec<u8>,
    /// Whether to upload the sum of the edits, after the edits themselves were too large.
    prefers_patch: bool,
    link: Option<Link>,
}

impl<T> fmt::Debug for Device<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Device").field("replica", &self.durable).finish_non_exhaustive()
    }
}

impl<T> Deref for Device<T> {
    type Target = Json;

    fn deref(&self) -> &Json {
        &self.durable
    }
}

impl<T: Storage> Device<T> {
    /// Opens the replica in a storage, or creates it. `clock` gives the milliseconds since 1970, and `random` must be
    /// unpredictable.
    ///
    /// # Errors
    /// [`OpenError`]. No data is changed then.
    pub fn open(
        storage: T,
        clock: impl FnMut() -> u64 + Send + 'static,
        mut random: impl FnMut() -> io::Result<Secret> + Send + 'static,
    ) -> Result<Self, OpenError> {
        let ((draws, drawn), name) = (channel(), storage.name());
        let new_actor = move || {
            let secret = random()?;
            draws.send(secret).map(|()| actor_of(&secret)).map_err(io::Error::other)
        };
        let durable = Durable::<Json, T>::open_with(storage, Options::new(clock, new_actor))?;
        let note =
            Note::from_bytes(durable.note()).map_err(|_| OpenError::Damaged { storage: name.clone(), offset: 0 })?;
        if durable.note().is_empty() && !durable.unflushed_history().version.is_empty() {
            return Err(OpenError::OtherType { storage: name });
        }
        let mut device = Self { durable, note, drawn, presence: Vec::new(), prefers_patch: false, link: None };
        device.save_note();
        Ok(device)
    }

    /// Queues the note for the next write, with the secrets of the current actor and of all that have edited.
    fn save_note(&mut self) {
        self.note.secrets.extend(self.drawn.try_iter().map(|secret| (actor_of(&secret), secret)));
        let (current, version) = (self.durable.actor(), &self.durable.unflushed_history().version);
        self.note.secrets.retain(|actor, _| actor == current || version.of(actor).count > 0);
        self.durable.set_note(self.note.to_bytes());
    }

    fn editable(&mut self) -> Result<&mut Durable<Json, T>, DeviceError> {
        if self.note.is_deleted { Err(DeviceError::Deleted) } else { Ok(&mut self.durable) }
    }

    /// Edits the document and stores the edit, as [`Durable::edit`] does.
    ///
    /// # Errors
    /// [`DeviceError`].
    pub fn edit<R>(
        &mut self,
        change: impl FnOnce(&mut Edit<'_, Json>) -> Result<R, Error<ActorId>>,
    ) -> Result<R, DeviceError> {
        Ok(self.editable()?.edit(change)?)
    }

    /// Like [`Self::edit`], for a change that may fail with an error of the application.
    ///
    /// # Errors
    /// Those of [`Self::edit`].
    pub fn try_edit<R, E: From<Error<ActorId>> + From<DeviceError>>(
        &mut self,
        change: impl FnOnce(&mut Edit<'_, Json>) -> Result<R, E>,
    ) -> Result<R, E> {
        self.editable()?.try_edit(change)
    }

    /// Reverts the latest edit, as [`Durable::undo`] does.
    ///
    /// # Errors
    /// [`DeviceError`].
    pub fn undo(&mut self) -> Result<bool, DeviceError> {
        Ok(self.editable()?.undo()?)
    }

    /// Reverts the latest undo, as [`Durable::redo`] does.
    ///
    /// # Errors
    /// [`DeviceError`].
    pub fn redo(&mut self) -> Result<bool, DeviceError> {
        Ok(self.editable()?.redo()?)
    }

    /// Returns a channel of all later changes, as [`Durable::subscribe`] does.
    pub fn subscribe(&mut self) -> Receiver<ChangeEvent> {
        self.durable.subscribe()
    }

    /// Discards the local copy with its unsynced edits, and disconnects. The device then gets whatever the key holds.
    ///
    /// # Errors
    /// [`DeviceError`] if the storage fails.
    pub fn reset(&mut self) -> Result<(), DeviceError> {
        let mut note = Note::default();
        self.durable.reset(|| {
            note.secrets.extend(self.drawn.try_iter().map(|secret| (actor_of(&secret), secret)));
            note.to_bytes()
        })?;
        (self.note, self.link) = (note, None);
        Ok(())
    }

    /// Takes in what another holder of the same storage has appended, such as another browser tab. Holders must take turns,
    /// and follow at the start of each. Returns `false` if the device must be opened again instead.
    #[must_use]
    pub fn follow(&mut self, appended: &[u8]) -> bool {
        let note = self.durable.follow(appended).then(|| Note::from_bytes(self.durable.note()).ok()).flatten();
        // A subscription is bound to the lives that it was opened with.
        note.filter(|note| note.lives == self.note.lives).map(|note| self.note = note).is_some()
    }

    /// Shows the document's other devices a value, such as a cursor, for as long as this one is connected. `null` shows none.
    ///
    /// # Errors
    /// [`DeviceError::PresenceTooLarge`].
    pub fn set_presence(&mut self, state: &Value) -> Result<(), DeviceError> {
        let bytes = if state.is_null() { Vec::new() } else { state.to_string().into_bytes() };
        self.presence = Some(bytes).filter(|it| it.len() <= MAX_PRESENCE_BYTES).ok_or(DeviceError::PresenceTooLarge)?;
        self.link.iter_mut().for_each(|link| link.outbox.push(Up::Presence(&self.presence).to_bytes()));
        Ok(())
    }

    /// Returns the other devices that show a presence, by the ids of their subscriptions.
    pub fn peers(&self) -> impl Iterator<Item = (u64, &Peer)> {
        self.link.iter().flat_map(|link| &link.peers).map(|(id, peer)| (*id, peer))
    }

    /// Returns the sync state.
    #[must_use]
    pub fn status(&self) -> Status {
        let ours = &self.durable.unflushed_history().version;
        match &self.link {
            _ if self.note.is_deleted => Status::Deleted,
            Some(Link { problem: Some(problem), .. }) => Status::Failed(problem.clone()),
            Some(Link { stored: Some(stored), expected, .. })
                if !expected.beyond(stored).only(|actor| !self.note.secrets.contains_key(actor)).is_empty() =>
            {
                Status::Failed(ProblemKind::Missing.because("the cluster lacks edits that this device has got from it"))
            }
            Some(Link { stored: Some(stored), .. }) => {
                match stored.beyond(ours).is_empty() && self.unconfirmed(stored).is_empty() {
                    true => Status::Synced,
                    false => Status::Syncing,
                }
            }
            _ => Status::Offline,
        }
    }

    /// Returns the heads of this device's actors that are ahead of a version.
    fn unconfirmed(&self, stored: &Version) -> Version {
        self.durable.unflushed_history().version.beyond(stored).only(|actor| self.note.secrets.contains_key(actor))
    }

    /// Starts a subscription to the key. No message of an earlier one may be received after this.
    pub fn connect(&mut self, key: &[u8]) {
        let expected = self.durable.unflushed_history().version.clone();
        let open = Up::Open(key, self.note.lives.clone(), expected.clone());
        let presence = Some(Up::Presence(&self.presence)).filter(|_| !self.presence.is_empty());
        let outbox = [open].iter().chain(&presence).map(Up::to_bytes).collect();
        self.link = Some(Link { outbox, expected, ..Link::default() });
    }

    /// Ends the subscription, and returns the message that tells the node so.
    pub fn disconnect(&mut self) -> Vec<u8> {
        self.link = None;
        Up::Close.to_bytes()
    }

    /// Stores what has been received, and returns the messages to send.
    pub fn poll(&mut self) -> Vec<Vec<u8>> {
        let Some(mut link) = self.link.take() else { return Vec::new() };
        let flushed = self.durable.history().map(drop).map_err(|why| SyncError::from(why).into());
        if let Err(problem) = flushed.and_then(|()| self.upload(&mut link)) {
            link.problem = Some(problem);
        }
        std::mem::take(&mut self.link.insert(link).outbox)
    }

    fn upload(&mut self, link: &mut Link) -> Result<(), Problem> {
        let is_free = !link.is_waiting && link.problem.is_none() && !self.note.is_deleted;
        let Some(stored) = link.stored.as_ref().filter(|_| is_free) else { return Ok(()) };
        let (history, own) = (self.durable.unflushed_history(), self.unconfirmed(stored));
        if own.is_empty() {
            (self.prefers_patch, link.digest) = (false, None);
            return Ok(());
        }
        link.is_waiting = true;
        // The lives are stored before any edit leaves, so a device that misses an answer cannot undo a deletion.
        if self.note.lives.is_empty() {
            link.outbox.push(Up::Create.to_bytes());
            return Ok(());
        }
        for (actor, secret) in &self.note.secrets {
            if own.of(actor).count > 0 && link.proved.insert(*actor) {
                link.outbox.push(Up::Prove(*secret).to_bytes());
            }
        }
        let mut theirs = history.version.only(|actor| own.of(actor).count == 0);
        theirs.join(stored);
        let changes = history.missing(&theirs).filter(|_| !self.prefers_patch);
        let changes = changes.map(|all| Up::Changes(all.into_iter().cloned().collect()).to_bytes());
        link.outbox.push(match (changes.filter(|it| it.len() <= link.limit_bytes), link.digest.take()) {
            (Some(changes), _) => changes,
            (None, None) => Up::AskDigest.to_bytes(),
            (None, Some(digest)) => {
                let mut patch = Vec::new();
                self.durable.state().patch(&digest).write(&mut patch);
                let (upload, limit) = (Up::Patch([stored.clone(), own], &patch).to_bytes(), link.limit_bytes);
                let why = format!("edits of {} bytes exceed the limit of {limit} on a document", upload.len());
                Some(upload).filter(|it| it.len() <= limit).ok_or(ProblemKind::TooLarge.because(why))?
            }
        });
        Ok(())
    }

    /// Takes a message from the node.
    pub fn receive(&mut self, message: &[u8]) {
        let Some(mut link) = self.link.take() else { return };
        if let Err(problem) = self.handle(message, &mut link) {
            link.problem.get_or_insert(problem);
        }
        self.save_note();
        self.link = Some(link);
    }

    fn handle(&mut self, message: &[u8], link: &mut Link) -> Result<(), Problem> {
        match Down::from_bytes(message)? {
            Down::Opened(limit_bytes, lives) => {
                link.limit_bytes = usize::try_from(limit_bytes).unwrap_or(usize::MAX);
                // A deleted document comes back with a backup.
                if !lives.is_empty() {
                    (self.note.lives, self.note.is_deleted) = (lives, false);
                }
            }
            Down::Changes(changes) => {
                for change in changes {
                    link.stored.iter_mut().for_each(|stored| stored.raise(&change.actor, change.head()));
                    self.merge(change)?;
                }
            }
            Down::Patch(version, patch) => {
                self.durable.merge_update(Update::Patch(version, Patch::from_bytes(patch)?))?
            }
            Down::Have(version) => self.confirm(&version, link)?,
            Down::Done(version) => {
                link.is_waiting = false;
                self.confirm(&version, link)?;
            }
            Down::Problem(problem) => {
                self.prefers_patch |= problem.kind == ProblemKind::TooLarge;
                return Err(problem);
            }
            Down::AskDigest => link.outbox.push(Up::Digest(&self.durable.state().digest().to_bytes()).to_bytes()),
            Down::Digest(digest) => (link.digest, link.is_waiting) = (Some(Digest::from_bytes(digest)?), false),
            Down::Deleted => {
                (self.note.is_deleted, link.stored, link.is_waiting) = (true, None, false);
                link.expected = self.durable.unflushed_history().version.clone();
            }
            Down::Presence(id, user, state) => match serde_json::from_slice(state) {
                Ok(state) => drop(link.peers.insert(id, Peer { user: String::from_utf8_lossy(user).into(), state })),
                Err(_) => drop(link.peers.remove(&id)),
            },
        }
        Ok(())
    }

    fn confirm(&self, version: &Version, link: &mut Link) -> Result<(), Problem> {
        self.durable.unflushed_history().version.agrees(version)?;
        link.stored.get_or_insert_default().join(version);
        Ok(())
    }

    fn merge(&mut self, change: Change) -> Result<(), Problem> {
        let (ours, head) = (self.durable.unflushed_history().version.of(&change.actor), change.head());
        if ours == change.after {
            let delta = Delta::from_bytes(&change.delta)?;
            Ok(self.durable.merge_update(Update::Change(change, delta))?)
        } else if ours.count < change.after.count {
            Err(ProblemKind::Invalid.because("a change has come before its predecessor"))
        } else if ours == head || ours.count > head.count {
            Ok(())
        } else {
            Err(SyncError::ActorReused.into())
        }
    }
}
