//! [`Collection`], the handle to the documents with a key prefix.

use std::sync::mpsc::Receiver;
use std::sync::{Arc, PoisonError};
use std::time::Duration;
use std::{fmt, io};

use crdt::hub::{Content, DeviceError, Status, Typed};
use crdt::prelude::EditError;
use crdt::{ActorId, Edit, Json, OpenError, StoreBytes};
use serde_json::Value;

use crate::document::{self, Replica};
use crate::listing::{CollectionEvent, Listing, State};
use crate::subscribers::Events;
use crate::transport::unblocked;
use crate::{Shared, lock};

/// The reason that a collection could not read or change a document.
#[derive(Debug)]
#[non_exhaustive]
pub enum CollectionError {
    /// The key does not have the collection's prefix.
    OtherPrefix,
    /// The document's copy cannot be opened.
    Open(OpenError),
    /// The edit or the storage has failed.
    Edit(DeviceError),
}

impl fmt::Display for CollectionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OtherPrefix => f.write_str("the key does not start with the collection's prefix"),
            Self::Open(why) => why.fmt(f),
            Self::Edit(why) => why.fmt(f),
        }
    }
}

impl std::error::Error for CollectionError {}

/// The documents with a key prefix, all of which are kept on this device. Clones refer to the same one.
///
/// A document that [`Client::document`](crate::Client::document) opens under the prefix belongs to it too.
#[derive(Clone)]
pub struct Collection {
    pub(crate) listing: Arc<Listing>,
    pub(crate) shared: Arc<Shared>,
}

impl fmt::Debug for Collection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Collection").field(&self.listing.prefix).finish()
    }
}

impl Collection {
    /// Returns the sorted keys of the documents on this device.
    #[must_use]
    pub fn keys(&self) -> Vec<String> {
        lock(&self.listing.state).keys.iter().cloned().collect()
    }

    fn load(&self, key: &str) -> Result<Arc<Replica>, CollectionError> {
        lock(&self.shared.copies).load(key).map_err(CollectionError::Open)
    }

    /// Returns a copy of a document's value, without following the document or asking a node.
    ///
    /// # Errors
    /// If its copy cannot be opened.
    pub fn get(&self, key: &str) -> Result<Option<Value>, CollectionError> {
        let is_listed = lock(&self.listing.state).keys.contains(key);
        is_listed.then(|| Ok(self.load(key)?.with(|copy| copy.device.to_json()))).transpose()
    }

    /// Creates a document under a random key, and returns that once it is on this device's disk.
    ///
    /// # Errors
    /// If `change` or the disk fails.
    pub fn create(
        &self,
        change: impl Fn(&mut Edit<'_, Json>) -> Result<(), EditError>,
    ) -> Result<String, CollectionError> {
        self.create_with::<Json>(change)
    }

    /// Like [`Self::create`], for a [typed document](crate::TypedDocument) that holds an `S`.
    ///
    /// # Errors
    /// Those of [`Self::create`].
    pub fn create_typed<S: StoreBytes<Actor = ActorId> + Send + 'static>(
        &self,
        change: impl FnOnce(&mut Edit<'_, S>) -> Result<(), EditError>,
    ) -> Result<String, CollectionError> {
        self.create_with::<Typed<S>>(change)
    }

    fn create_with<C: Content + Send + 'static>(
        &self,
        change: impl FnOnce(&mut Edit<'_, C::Value>) -> Result<(), EditError>,
    ) -> Result<String, CollectionError> {
        let mut random = [0; 12];
        getrandom::fill(&mut random).map_err(|why| CollectionError::Open(io::Error::from(why).into()))?;
        let key = self.listing.prefix.clone() + &crate::hex(&random);
        let document = self.load(&key)?.handle::<C>().map_err(CollectionError::Open)?;
        document.create(change).map_err(CollectionError::Edit)?;
        self.upload(&key);
        Ok(key)
    }

    /// Deletes a document, as [`Document::delete`](crate::Document::delete) does.
    ///
    /// # Errors
    /// If the key has another prefix, or the disk fails.
    pub fn delete(&self, key: &str) -> Result<(), CollectionError> {
        key.starts_with(&self.listing.prefix).then_some(()).ok_or(CollectionError::OtherPrefix)?;
        self.load(key)?.change(document::State::delete).map_err(CollectionError::Edit)?;
        self.upload(key);
        Ok(())
    }

    /// Makes the collection wait for the sync of a document that it has changed.
    fn upload(&self, key: &str) {
        self.listing.with(|state| {
            state.mark_stale(key);
            state.store();
        });
        self.shared.wake.edited(key.to_owned());
    }

    /// Returns the sync state. With [`Status::Synced`], this device has every change that the node has told it of.
    #[must_use]
    pub fn status(&self) -> Status {
        lock(&self.listing.state).status.clone()
    }

    /// Waits until the status is [`Status::Synced`].
    ///
    /// # Errors
    /// The status after the timeout.
    pub fn wait_synced(&self, timeout: Duration) -> Result<(), Status> {
        let is_pending = |state: &mut State| state.status != Status::Synced;
        let waited = self.listing.status_changed.wait_timeout_while(lock(&self.listing.state), timeout, is_pending);
        match &waited.unwrap_or_else(PoisonError::into_inner).0.status {
            Status::Synced => Ok(()),
            other => Err(other.clone()),
        }
    }

    /// Returns a channel of all later events. Drop it to unsubscribe.
    #[must_use]
    pub fn subscribe(&self) -> Receiver<CollectionEvent> {
        lock(&self.listing.state).subscribers.add_channel()
    }

    /// Like [`Self::wait_synced`], for async code. It has no timeout of its own.
    ///
    /// # Errors
    /// [`Status::Offline`] once the client is dropped.
    pub async fn synced(&self) -> Result<(), Status> {
        let mut events = self.events();
        while self.status() != Status::Synced {
            tokio::select! {
                _ = events.recv() => {}
                () = self.shared.wake.ended() => return Err(Status::Offline),
            }
        }
        Ok(())
    }

    /// Returns a stream of all later events.
    #[must_use]
    pub fn events(&self) -> Events<CollectionEvent> {
        lock(&self.listing.state).subscribers.add_stream()
    }

    /// Like [`Self::get`], for async code on tokio.
    ///
    /// # Errors
    /// Those of [`Self::get`].
    pub async fn get_async(&self, key: &str) -> Result<Option<Value>, CollectionError> {
        let (collection, key) = (self.clone(), key.to_owned());
        unblocked(move || collection.get(&key)).await
    }

    /// Like [`Self::create`], for async code on tokio.
    ///
    /// # Errors
    /// Those of [`Self::create`].
    pub async fn create_async(
        &self,
        change: impl Fn(&mut Edit<'_, Json>) -> Result<(), EditError> + Send + 'static,
    ) -> Result<String, CollectionError> {
        let collection = self.clone();
        unblocked(move || collection.create(change)).await
    }

    /// Like [`Self::create_typed`], for async code on tokio.
    ///
    /// # Errors
    /// Those of [`Self::create`].
    pub async fn create_typed_async<S: StoreBytes<Actor = ActorId> + Send + 'static>(
        &self,
        change: impl FnOnce(&mut Edit<'_, S>) -> Result<(), EditError> + Send + 'static,
    ) -> Result<String, CollectionError> {
        let collection = self.clone();
        unblocked(move || collection.create_typed(change)).await
    }

    /// Like [`Self::delete`], for async code on tokio.
    ///
    /// # Errors
    /// Those of [`Self::delete`].
    pub async fn delete_async(&self, key: &str) -> Result<(), CollectionError> {
        let (collection, key) = (self.clone(), key.to_owned());
        unblocked(move || collection.delete(&key)).await
    }

    /// Stops following the collection. Its documents stay on disk.
    pub fn close(self) {
        lock(&self.shared.wake.listings).retain(|listing| !Arc::ptr_eq(listing, &self.listing));
        self.shared.wake.signal.notify_one();
    }
}
