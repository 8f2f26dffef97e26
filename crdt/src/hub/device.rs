//! [`Device`], an app's replica of one document.

pub(super) mod adoption;
mod backoff;
mod holders;
mod initial;
mod link;
mod rejections;
mod unsent;

use std::ops::Deref;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fmt, io};

use causal::ActorId;
use serde_json::Value;

use crate::durable::migration::upkeep::BASIS_LIFETIME_MS;
use crate::durable::mirror::Mirror;
use crate::hub::content::Content;
use crate::hub::device::backoff::Backoff;
use crate::hub::device::link::Link;
use crate::hub::message::{MAX_PRESENCE_BYTES, Secret, Up, Version, actor_of};
use crate::hub::metadata::DeviceMetadata;
use crate::hub::problem::Problem;
use crate::hub::rebase::Rebased;
use crate::sync::history::History;
use crate::{ChangeEvent, Durable, Edit, Error, Json, OpenError, Options, State, Storage, Syncable as _};

/// The life of a document that was deleted before any node heard of it. No creation has this name, so a node answers that
/// the document is deleted, whatever the key holds.
const UNSENT_LIFE: &[u8] = &[];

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
    /// The document was deleted. The device keeps its last value and refuses edits until it is reset or
    /// [undeleted](Device::undelete).
    Deleted,
    /// The document cannot sync now.
    Failed(Problem),
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Offline => f.write_str("no node has answered"),
            Self::Syncing => f.write_str("edits are still on their way"),
            Self::Synced => f.write_str("synced"),
            Self::Deleted => f.write_str("the document was deleted"),
            Self::Failed(problem) => problem.fmt(f),
        }
    }
}

/// A wait for [`Status::Synced`] fails with the status that it has ended in.
impl std::error::Error for Status {}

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

/// A durable replica of one document of a cluster. Reads go to its [`Content::Value`].
///
/// Use it only to reach a cluster over a transport of your own. The crate `client` runs it over WebSockets, and [`Durable`] syncs without a cluster.
///
/// Call [`Self::connect`] for each connection. Then send what [`Self::poll`] returns, and poll again after each edit and each
/// [`Self::receive`]. While the status is [`Status::Failed`], connect again from time to time.
pub struct Device<T, C: Content = Json> {
    durable: Durable<C, T>,
    metadata: DeviceMetadata,
    /// The secrets of the actors that the replica draws.
    drawn: Arc<Mutex<Vec<Secret>>>,
    presence: Vec<u8>,
    /// Whether to upload the sum of the edits, after the edits themselves were too large.
    prefers_patch: bool,
    backoff: Backoff,
    /// The number of its own changes that a node has confirmed.
    confirmed: u64,
    /// The size of the history when it was last trimmed.
    trimmed_bytes: usize,
    /// The time after which edits wait for those of other documents.
    held_after_ms: u64,
    /// The number of its own changes when it last found that they do not cancel each other.
    uncancelled: u64,
    link: Option<Link<C>>,
    /// The mirror that was last returned.
    spare: Option<Mirror<C>>,
}

fn lock(secrets: &Mutex<Vec<Secret>>) -> MutexGuard<'_, Vec<Secret>> {
    secrets.lock().unwrap_or_else(PoisonError::into_inner)
}

/// After a withdrawal, the changes of one actor have the dots of others.
fn has_written_as<T: Storage, C: Content>(actor: &ActorId, durable: &Durable<C, T>) -> bool {
    durable.unflushed_history().version.of(actor).count > 0 || durable.state().context().of(actor).is_some()
}

impl<T, C: Content + fmt::Debug> fmt::Debug for Device<T, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Device").field("replica", &self.durable).finish_non_exhaustive()
    }
}

impl<T, C: Content> Deref for Device<T, C> {
    type Target = C::Value;

    fn deref(&self) -> &C::Value {
        self.durable.value()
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
        random: impl FnMut() -> io::Result<Secret> + Send + 'static,
    ) -> Result<Self, OpenError> {
        Self::open_as(storage, clock, random)
    }
}

impl<T: Storage, C: Content> Device<T, C> {
    /// Like [`Device::open`], for a document with any contents.
    ///
    /// # Errors
    /// [`OpenError`]. No data is changed then.
    pub fn open_as(
        storage: T,
        clock: impl FnMut() -> u64 + Send + 'static,
        mut random: impl FnMut() -> io::Result<Secret> + Send + 'static,
    ) -> Result<Self, OpenError> {
        let (drawn, name) = (Arc::default(), storage.name());
        let draws = Arc::clone(&drawn);
        let new_actor = move || random().inspect(|secret| lock(&draws).push(*secret)).map(|secret| actor_of(&secret));
        let options = Options { history_bytes: unsent::MAX_HISTORY_BYTES, ..Options::new(clock, new_actor) };
        let mut durable = Durable::<C, T>::open_with(storage, options)?;
        durable.leave_repairs_to_node();
        let metadata = DeviceMetadata::from_bytes(durable.note())
            .map_err(|_| OpenError::Damaged { storage: name.clone(), offset: 0 })?;
        if durable.note().is_empty() && !durable.unflushed_history().version.is_empty() {
            return Err(OpenError::OtherType { storage: name });
        }
        let confirmed = metadata.confirmed;
        let presence = Vec::new();
        let mut device = Self {
            durable,
            metadata,
            drawn,
            presence,
            prefers_patch: false,
            backoff: Backoff::default(),
            confirmed,
            trimmed_bytes: 0,
            held_after_ms: u64::MAX,
            uncancelled: 0,
            link: None,
            spare: None,
        };
        device.save_metadata();
        Ok(device)
    }

    /// Returns the value as a node shows it.
    #[must_use]
    pub fn to_json(&self) -> Value {
        self.durable.to_json()
    }

    /// Returns whether the device holds any edit, of its own or of others.
    #[must_use]
    pub fn has_edits(&self) -> bool {
        !self.version().is_empty()
    }

    /// Queues the metadata for the next write, with the secrets of the current actor and of all that have edited.
    fn save_metadata(&mut self) {
        self.metadata.add_secrets(lock(&self.drawn).drain(..));
        self.metadata.secrets.retain(|actor, _| actor == self.durable.actor() || has_written_as(actor, &self.durable));
        self.durable.set_note(self.metadata.to_bytes());
    }

    fn editable(&mut self) -> Result<&mut Durable<C, T>, DeviceError> {
        if self.metadata.is_deleted || self.metadata.is_deleting {
            Err(DeviceError::Deleted)
        } else {
            Ok(&mut self.durable)
        }
    }

    /// Runs `work`, which may make an edit of the user.
    fn as_user<R, E: From<DeviceError>>(
        &mut self,
        work: impl FnOnce(&mut Durable<C, T>) -> Result<R, E>,
    ) -> Result<R, E> {
        self.trim_history();
        if !self.metadata.has_only_migrations {
            return work(self.editable()?);
        }
        // This is stored before the edit. Otherwise a crash could leave an edit that counts as a migration, which may be dropped.
        self.metadata.has_only_migrations = false;
        self.save_metadata();
        let before = self.count_own(self.version());
        let outcome = self.editable().map_err(E::from).and_then(work);
        self.metadata.has_only_migrations = self.count_own(self.version()) == before;
        self.save_metadata();
        outcome
    }

    /// Edits the document and stores the edit, as [`Durable::edit`] does.
    ///
    /// # Errors
    /// [`DeviceError`].
    pub fn edit<R>(
        &mut self,
        change: impl FnOnce(&mut Edit<'_, C::Value>) -> Result<R, Error<ActorId>>,
    ) -> Result<R, DeviceError> {
        self.as_user(|durable| Ok(durable.edit(|place| C::edit(place, change))?))
    }

    /// Puts the next edit into a group, as [`Durable::in_group`] does.
    pub fn in_group(&mut self, name: &str) -> &mut Self {
        // A refused edit would leave its group to the next.
        if let Ok(durable) = self.editable() {
            durable.in_group(name);
        }
        self
    }

    /// Sets the scope of the next edit, undo or redo, as [`Durable::in_scope`] does.
    pub fn in_scope(&mut self, name: &str) -> &mut Self {
        if let Ok(durable) = self.editable() {
            durable.in_scope(name);
        }
        self
    }

    /// Keeps the next edit out of the undo history, as [`Durable::without_undo`] does.
    pub fn without_undo(&mut self) -> &mut Self {
        if let Ok(durable) = self.editable() {
            durable.without_undo();
        }
        self
    }

    /// Like [`Self::edit`], for a change that may fail with an error of the application.
    ///
    /// # Errors
    /// Those of [`Self::edit`].
    pub fn try_edit<R, E: From<Error<ActorId>> + From<DeviceError>>(
        &mut self,
        change: impl FnOnce(&mut Edit<'_, C::Value>) -> Result<R, E>,
    ) -> Result<R, E> {
        self.as_user(|durable| durable.try_edit(|place| C::edit(place, change)))
    }

    /// Writes the first values of a new document. That is an edit, so it wins against the [initial values](Self::initialize)
    /// of any device. No undo goes back before it.
    ///
    /// # Errors
    /// Those of [`Self::try_edit`].
    pub fn create<E: From<Error<ActorId>> + From<DeviceError>>(
        &mut self,
        change: impl FnOnce(&mut Edit<'_, C::Value>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.try_edit(change)?;
        self.durable.clear_undo_history();
        Ok(())
    }

    /// Runs a migration, as [`Durable::migrate`] does. The results of a device that has never synced lose against all others.
    ///
    /// # Errors
    /// Those of [`Self::try_edit`].
    pub fn migrate<E: From<Error<ActorId>> + From<DeviceError>>(
        &mut self,
        name: &str,
        change: impl FnOnce(&C::Value, &mut Edit<'_, C::Value>) -> Result<(), E>,
    ) -> Result<bool, E> {
        // A device that has never written may lack the right to.
        if self.editable()?.is_migrated(name) && !self.has_written() {
            return Ok(false);
        }
        let is_own = |actor: &ActorId| self.metadata.secrets.contains_key(actor);
        let is_newcomer = self.metadata.lives.is_empty() && self.version().actors().all(is_own);
        let had_no_edit = self.unsent() == 0 || self.has_no_unsent_edit();
        let has_changed = self
            .editable()?
            .migrate_as(name, is_newcomer, |old, place| C::edit(place, |value| change(old.value(), value)))?;
        if has_changed && had_no_edit {
            self.metadata.has_only_migrations = true;
            self.save_metadata();
        }
        Ok(has_changed)
    }

    /// Runs a migration, and again if it has missed an edit, as [`Durable::migrate_or_rerun`] does.
    ///
    /// # Errors
    /// Those of [`Self::migrate`].
    pub fn migrate_or_rerun<E: From<Error<ActorId>> + From<DeviceError>>(
        &mut self,
        name: &str,
        change: impl FnOnce(&C::Value, &mut Edit<'_, C::Value>) -> Result<(), E>,
    ) -> Result<bool, E> {
        if self.editable()?.is_migrated(name) && self.has_written() {
            return self
                .editable()?
                .migrate_or_rerun(name, |old, place| C::edit(place, |value| change(old.value(), value)));
        }
        self.migrate(name, change)
    }

    fn has_written(&self) -> bool {
        self.count_own(self.version()) > 0 && !self.has_only_initial_change()
    }

    /// Returns the places of the edits that a migration has missed, as [`Durable::unmigrated`] does.
    #[must_use]
    pub fn unmigrated(&self, name: &str) -> Vec<Vec<crate::PathSegment>> {
        self.durable.unmigrated(name)
    }

    /// Returns whether the next call of a migration that has run would run it again.
    #[doc(hidden)]
    #[must_use]
    pub fn migrates_again(&self, name: &str) -> bool {
        self.durable.migrates_again(name)
    }

    /// Returns a copy of the contents. That costs only the changes since the last one that was [returned](Self::return_mirror).
    #[doc(hidden)]
    pub fn lend_mirror(&mut self) -> Mirror<C> {
        self.durable.mirror(self.spare.take())
    }

    #[doc(hidden)]
    pub fn return_mirror(&mut self, mirror: Mirror<C>) {
        self.spare = Some(mirror);
    }

    /// Repairs what the merges of others' edits with its unsent ones require. All else is left to the node, so that a device
    /// that has not edited never writes.
    fn repair(&mut self, had_unsent: bool) -> Result<(), Error<ActorId>> {
        let may_repair = !self.metadata.is_deleted && !self.metadata.is_deleting && !self.has_only_initial_change();
        // A node cannot compare the runs of a migration, because it may lack the type.
        let is_writer = may_repair && self.count_own(self.version()) > 0;
        if (may_repair && (had_unsent || self.unsent() > 0)) || (is_writer && self.durable.settle_migrations()?) {
            return self.durable.repair();
        }
        self.durable.findings().finish();
        self.durable.trim_journal();
        self.durable.drop_bases(BASIS_LIFETIME_MS);
        Ok(())
    }

    /// Reverts the latest edit, as [`Durable::undo`] does.
    ///
    /// # Errors
    /// [`DeviceError`].
    pub fn undo(&mut self) -> Result<bool, DeviceError> {
        // The undo may cancel all edits that the token does not allow.
        self.link.iter_mut().for_each(Link::try_forbidden_again);
        self.as_user(|durable| Ok(durable.undo()?))
    }

    /// Reverts the latest undo, as [`Durable::redo`] does.
    ///
    /// # Errors
    /// [`DeviceError`].
    pub fn redo(&mut self) -> Result<bool, DeviceError> {
        self.as_user(|durable| Ok(durable.redo()?))
    }

    /// Returns a channel of all later changes, as [`Durable::subscribe`] does.
    pub fn subscribe(&mut self) -> Receiver<ChangeEvent> {
        self.durable.subscribe()
    }

    /// Discards the local copy with its unsynced edits, and disconnects. The device then gets whatever the key holds. Refused
    /// edits stay [listed](Self::rejected).
    ///
    /// # Errors
    /// [`DeviceError`] if the storage fails.
    pub fn reset(&mut self) -> Result<(), DeviceError> {
        self.clear(self.metadata.cleared())
    }

    /// Deletes the document, and disconnects. The copy is empty and refuses edits at once. The deletion counts as one
    /// [unsent](Self::unsent) edit until a node confirms it, and then the status is [`Status::Deleted`].
    ///
    /// It removes the document that this device has synced with, and not one that was created under the key since. A copy
    /// that has edits or defaults and has never synced is a document of its own, so nothing else is removed with it.
    ///
    /// The node learns which edits the copy had, so it can tell whether the deletion also removes others.
    ///
    /// # Errors
    /// [`DeviceError`] if the storage fails.
    pub fn delete(&mut self) -> Result<(), DeviceError> {
        let DeviceMetadata { is_deleted, is_deleting, mut lives, mut deleted_version, .. } = self.metadata.clone();
        // An earlier call has emptied the copy, and its version still holds.
        if !is_deleting {
            deleted_version = self.version().clone();
        }
        if lives.is_empty() && (self.has_edits() || self.durable.has_defaults()) {
            lives.insert(UNSENT_LIFE.to_vec());
        }
        let discarded = self.value_to_discard();
        let deleted_ms = self.durable.tick();
        let deletion = DeviceMetadata { is_deleted, is_deleting: !is_deleted, deleted_ms, ..self.metadata.cleared() };
        self.clear(DeviceMetadata { lives, discarded, deleted_version, ..deletion })
    }

    /// Brings back a [deleted](Status::Deleted) document from this copy, and disconnects. Returns `false`, and changes nothing, if
    /// the status is another or the copy is empty, as it is after this device's own deletion.
    ///
    /// The next connection uploads the whole copy as a new document, or merges it into one that the key holds by then. It
    /// counts as [unsent](Self::unsent) until a node confirms it. The undo history ends.
    ///
    /// # Errors
    /// [`DeviceError`] if the storage fails.
    pub fn undelete(&mut self) -> Result<bool, DeviceError> {
        if !self.metadata.is_deleted || !self.has_edits() {
            return Ok(false);
        }
        let deleted = self.metadata.clone();
        // A copy without lives creates the document, and then uploads all that the node lacks.
        self.metadata.lives.clear();
        self.metadata.is_deleted = false;
        self.metadata.has_only_migrations = false;
        self.save_metadata();
        // An edit of its own makes the upload count as unsent, also if all others were confirmed or are not this device's.
        if let Err(why) = self.durable.edit(|root| root.session.mint()) {
            self.metadata = deleted;
            self.save_metadata();
            return Err(why.into());
        }
        self.durable.clear_undo_history();
        self.link = None;
        Ok(true)
    }

    fn clear(&mut self, metadata: DeviceMetadata) -> Result<(), DeviceError> {
        let actor = self.durable.new_actor()?;
        let empty = Rebased::unchanged(State::new(), History::new(Version::default(), Vec::new()));
        self.replace(empty, actor, metadata, true)?;
        if self.durable.drop_defaults() {
            self.durable.publish_replacement(true, true);
        }
        self.link = None;
        Ok(())
    }

    /// Replaces the replica, and goes on as an actor that was just drawn.
    fn replace(
        &mut self,
        rebased: Rebased<C>,
        actor: ActorId,
        mut metadata: DeviceMetadata,
        is_local: bool,
    ) -> Result<(), Error<ActorId>> {
        metadata.add_secrets(lock(&self.drawn).drain(..));
        self.durable.replace(rebased.state, rebased.history, actor, metadata.to_bytes(), is_local)?;
        *self.durable.findings() = rebased.findings;
        self.uncancelled = 0;
        (self.confirmed, self.metadata) = (metadata.confirmed, metadata);
        Ok(())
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

    /// Returns the number of this device's edits that no node has confirmed. After a restart it includes those that were
    /// confirmed since the last [`Self::save`].
    #[must_use]
    pub fn unsent(&self) -> u64 {
        self.count_own(self.version()).saturating_sub(self.confirmed) + u64::from(self.metadata.is_deleting)
    }

    /// Stores which edits are confirmed. Call it when the document is idle, and before it is closed.
    ///
    /// # Errors
    /// [`DeviceError`] if the storage fails.
    pub fn save(&mut self) -> Result<(), DeviceError> {
        if std::mem::replace(&mut self.metadata.confirmed, self.confirmed) != self.confirmed {
            self.save_metadata();
            self.durable.history()?;
        }
        Ok(())
    }

    fn version(&self) -> &Version {
        &self.durable.unflushed_history().version
    }

    /// Returns the number of this device's changes that a version includes.
    fn count_own(&self, version: &Version) -> u64 {
        self.metadata.secrets.keys().map(|actor| version.of(actor).count.min(self.version().of(actor).count)).sum()
    }
}
