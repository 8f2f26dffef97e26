#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]

mod collection;
mod connection;
mod copies;
mod document;
mod files;
mod listing;
mod options;
mod order;
mod subscribers;
mod token;
mod transport;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::{fmt, fs, io};

pub use async_trait::async_trait;
pub use collection::{Collection, CollectionError};
pub use crdt;
use crdt::Storage;
pub use crdt::hub::{DeviceError, Peer, Problem, ProblemKind, RejectedChange, RejectedEdit, RejectionCause, Status};
pub use crdt::{ChangeEvent, ChangeKind, Json, OpenError, PathSegment, Unit};
pub use document::{Document, Event, TypedDocument};
pub use listing::CollectionEvent;
pub use options::Options;
pub use serde_json::{Value, json};
pub use subscribers::Events;
use tokio::sync::watch;
pub use transport::{ByteStream, TokenSource, Transport};

use crate::copies::{Copies, Wake};
use crate::files::Files;
use crate::transport::unblocked;

fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // An edit whose closure panics changes nothing. While the mutex is poisoned, a wait would end at its first wake-up.
    mutex.clear_poison();
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The state that a client shares with its thread.
struct Shared {
    copies: Mutex<Copies>,
    wake: Arc<Wake>,
    error: Mutex<Option<String>>,
}

/// The typed documents of a [`Client`], which dereferences to this so that `client.open` differs from `Client::open`.
pub struct TypedDocuments {
    shared: Arc<Shared>,
}

impl fmt::Debug for TypedDocuments {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TypedDocuments").finish_non_exhaustive()
    }
}

impl TypedDocuments {
    /// Opens the local copy of a key's document as an `S`, which starts empty, and syncs it until [`Client::close`]. `S` is a
    /// [derived struct](crdt::Crdt) or any other type of `crdt`. The nodes need no code for it.
    ///
    /// # Errors
    /// If the copy is damaged, holds JSON or cannot be read, if a handle with another type exists, or if another client has
    /// it open.
    pub fn open<S>(&self, key: &str) -> Result<TypedDocument<S>, OpenError>
    where
        S: crdt::StoreBytes<Actor = crdt::ActorId> + Send + 'static,
    {
        Copies::open(&self.shared.copies, key)
    }

    /// Like [`Self::open`], for async code on tokio.
    ///
    /// # Errors
    /// Those of [`Self::open`].
    pub async fn open_async<S>(&self, key: &str) -> Result<TypedDocument<S>, OpenError>
    where
        S: crdt::StoreBytes<Actor = crdt::ActorId> + Send + 'static,
    {
        let (shared, key) = (Arc::clone(&self.shared), key.to_owned());
        unblocked(move || Copies::open(&shared.copies, &key)).await
    }

    /// Like [`Self::open`], with the copy in a storage of the app. Call it at each start: a later client does not know the
    /// storage, and so uploads nothing from it by itself. This client keeps the storage until it is dropped.
    ///
    /// If the storage holds a [`Durable<S>`](crdt::Durable), that becomes the copy, and its contents are merged into the key's
    /// document. Replicas that have synced with each other can each do so, and their edits count once. The storage no longer
    /// opens as a `Durable` then.
    ///
    /// # Errors
    /// Those of [`Self::open`], or if this client has a copy of the key already, in its directory or elsewhere.
    pub fn open_in<S>(&self, key: &str, storage: impl Storage + Send + 'static) -> Result<TypedDocument<S>, OpenError>
    where
        S: crdt::StoreBytes<Actor = crdt::ActorId> + Send + 'static,
    {
        Copies::open_in(&self.shared.copies, key, Files::new(storage))
    }
}

impl std::ops::Deref for Client {
    type Target = TypedDocuments;

    fn deref(&self) -> &TypedDocuments {
        &self.typed
    }
}

/// The documents in one directory, and their connection to a cluster. Dropping it ends the connection.
pub struct Client {
    directory: PathBuf,
    typed: TypedDocuments,
    is_online: Option<watch::Sender<bool>>,
    thread: Option<JoinHandle<()>>,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("directory", &self.directory).finish_non_exhaustive()
    }
}

impl Client {
    /// Opens or creates a directory, and starts to connect. It does not wait for a node. Edits that an earlier run has
    /// left are uploaded.
    ///
    /// Called within a tokio runtime, it runs the options' [`TokenSource`] and [`Transport`] on that. Its own thread does
    /// what waits for the disk.
    ///
    /// # Errors
    /// If the directory cannot be created, or the options have no node or one that is no `ws://` or `wss://` URL.
    pub fn open(directory: impl AsRef<Path>, mut options: Options) -> io::Result<Self> {
        options.check()?;
        options.runtime = tokio::runtime::Handle::try_current().ok();
        fs::create_dir_all(&directory)?;
        let (directory, wake) = (directory.as_ref().to_owned(), Arc::<Wake>::default());
        let copies = Copies::new(directory.clone(), Arc::clone(&wake));
        copies.keys()?.into_iter().for_each(|key| wake.edited(key));
        let shared = Arc::new(Shared { copies: Mutex::new(copies), wake, error: Mutex::default() });
        let (is_online, wanted) = watch::channel(options.is_online);
        let connect = connection::run(Arc::clone(&shared), options, wanted);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let thread = std::thread::Builder::new().name("dotted-client".to_owned()).spawn(move || {
            runtime.block_on(connect);
            runtime.shutdown_background();
        })?;
        Ok(Self { directory, typed: TypedDocuments { shared }, is_online: Some(is_online), thread: Some(thread) })
    }

    /// Opens the local copy of a key's document, which starts as `null`, and syncs it until [`Self::close`].
    ///
    /// # Errors
    /// If the copy is damaged, typed or cannot be read, or another client has it open.
    pub fn document(&self, key: &str) -> Result<Document, OpenError> {
        Copies::open(&self.shared.copies, key)
    }

    /// Like [`Self::document`], for async code on tokio.
    ///
    /// # Errors
    /// Those of [`Self::document`].
    pub async fn document_async(&self, key: &str) -> Result<Document, OpenError> {
        let (shared, key) = (Arc::clone(&self.shared), key.to_owned());
        unblocked(move || Copies::open(&shared.copies, &key)).await
    }

    /// Like [`TypedDocuments::open_in`], for JSON and a `Durable<Json>`.
    ///
    /// # Errors
    /// Those of [`TypedDocuments::open_in`].
    pub fn document_in(&self, key: &str, storage: impl Storage + Send + 'static) -> Result<Document, OpenError> {
        Copies::open_in(&self.shared.copies, key, Files::new(storage))
    }

    /// Opens the collection of the documents with a prefix, and keeps all of them on this device until
    /// [`Collection::close`]. It does not wait for a node. The prefix must be in a bucket that has a feed.
    ///
    /// # Errors
    /// If its list cannot be read, or another client has it open.
    pub fn collection(&self, prefix: &str) -> Result<Collection, OpenError> {
        Ok(Collection { listing: Copies::open_listing(&self.shared.copies, prefix)?, shared: Arc::clone(&self.shared) })
    }

    /// Stops following a document. Its copy stays on disk, and its edits are still uploaded.
    pub fn close(&self, key: &str) {
        lock(&self.shared.copies).close(key);
    }

    /// Returns the keys of the documents, open or not, that have [unsent](Document::unsent) edits, with their numbers.
    /// It reads every copy.
    ///
    /// # Errors
    /// Those of [`Self::document`].
    pub fn unsent(&self) -> Result<BTreeMap<String, u64>, OpenError> {
        let mut unsent = BTreeMap::new();
        for key in self.keys()? {
            let edits = lock(&self.shared.copies).load(&key)?.progress().0;
            unsent.extend((edits > 0).then_some((key, edits)));
        }
        Ok(unsent)
    }

    /// Returns the [edits that will never sync](Document::rejected) of all documents, open or not, each with its key. It reads every copy.
    ///
    /// # Errors
    /// Those of [`Self::document`].
    pub fn rejected(&self) -> Result<Vec<(String, RejectedEdit)>, OpenError> {
        let mut all = Vec::new();
        for key in self.keys()? {
            let replica = lock(&self.shared.copies).load(&key)?;
            all.extend(replica.with(|state| state.device.rejected()).into_iter().map(|edit| (key.clone(), edit)));
        }
        Ok(all)
    }

    /// Forgets a rejected edit of a document, open or not, as [`Document::dismiss_rejected`] does.
    ///
    /// # Errors
    /// If the copy cannot be opened, or the disk fails.
    pub fn dismiss_rejected(&self, key: &str, id: &str) -> Result<bool, CollectionError> {
        let replica = lock(&self.shared.copies).load(key).map_err(CollectionError::Open)?;
        replica.change(|state| state.dismiss_rejected(id)).map_err(CollectionError::Edit)
    }

    /// Returns the sorted keys of the documents in the directory, and of those that were opened in storages of the app.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn keys(&self) -> io::Result<Vec<String>> {
        lock(&self.shared.copies).keys()
    }

    /// Goes offline, or starts to connect again.
    pub fn set_online(&self, is_online: bool) {
        self.is_online
            .iter()
            .for_each(|wanted| _ = wanted.send_if_modified(|now| std::mem::replace(now, is_online) != is_online));
    }

    /// Returns the reason that the last connection failed or ended, such as a refused token, unless a node has answered since.
    #[must_use]
    pub fn connection_error(&self) -> Option<String> {
        lock(&self.shared.error).clone()
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.is_online = None;
        // A panic of the thread has been printed.
        let _ = self.thread.take().map(JoinHandle::join);
        self.shared.wake.has_ended.send_replace(true);
    }
}
