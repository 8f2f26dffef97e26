#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]

mod connection;
mod document;
mod options;
mod token;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::JoinHandle;
use std::{fmt, fs, io};

pub use crdt;
pub use crdt::hub::{DeviceError, Peer, Problem, ProblemKind, Status};
pub use crdt::{ChangeEvent, ChangeKind, Json, OpenError, PathSegment, Unit};
pub use document::{Document, Event};
pub use options::Options;
pub use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::sync::{Notify, watch};

use crate::document::Replica;

/// The file in a document's directory that holds its key.
const KEY_FILE: &str = "key";

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The state that a client shares with its thread.
#[derive(Default)]
struct Shared {
    /// The documents that sync.
    open: Mutex<HashMap<String, Arc<Replica>>>,
    /// Tells the thread that a document may have something to send.
    wake: Arc<Notify>,
    error: Mutex<Option<String>>,
}

/// The documents in one directory, and their connection to a cluster. Dropping it ends the connection.
pub struct Client {
    directory: PathBuf,
    shared: Arc<Shared>,
    /// The documents that were closed and may still have handles.
    closed: Mutex<HashMap<String, Weak<Replica>>>,
    is_online: Option<watch::Sender<bool>>,
    thread: Option<JoinHandle<()>>,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("directory", &self.directory).finish_non_exhaustive()
    }
}

impl Client {
    /// Opens or creates a directory, and starts to connect. It does not wait for a node.
    ///
    /// # Errors
    /// If the directory cannot be created, or the options have no node or one that is no `ws://` or `wss://` URL.
    pub fn open(directory: impl AsRef<Path>, options: Options) -> io::Result<Self> {
        options.check()?;
        fs::create_dir_all(&directory)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (shared, (is_online, wanted)) = (Arc::<Shared>::default(), watch::channel(options.is_online));
        let connect = connection::run(Arc::clone(&shared), options, wanted);
        let thread = std::thread::Builder::new().name("dotted-client".to_owned()).spawn(move || {
            runtime.block_on(connect);
            runtime.shutdown_background();
        })?;
        let directory = directory.as_ref().to_owned();
        Ok(Self { directory, shared, closed: Mutex::default(), is_online: Some(is_online), thread: Some(thread) })
    }

    /// Opens the local copy of a key's document, which starts as `null`, and syncs it until [`Self::close`].
    ///
    /// # Errors
    /// If the copy is damaged or cannot be read, or another client has it open.
    pub fn document(&self, key: &str) -> Result<Document, OpenError> {
        let mut open = lock(&self.shared.open);
        let replica = match open.get(key).cloned().or_else(|| lock(&self.closed).remove(key)?.upgrade()) {
            Some(replica) => replica,
            None => {
                let name: String = Sha256::digest(key)[..16].iter().map(|byte| format!("{byte:02x}")).collect();
                let directory = self.directory.join(name);
                let replica = Replica::open(key, &directory, Arc::clone(&self.shared.wake))?;
                if fs::read(directory.join(KEY_FILE)).ok().is_none_or(|stored| stored != key.as_bytes()) {
                    fs::write(directory.join(KEY_FILE), key)?;
                }
                Arc::new(replica)
            }
        };
        open.insert(key.to_owned(), Arc::clone(&replica));
        self.shared.wake.notify_one();
        Ok(Document(replica))
    }

    /// Stops syncing a document. Its copy stays on disk, with any edits that are not uploaded yet.
    pub fn close(&self, key: &str) {
        let mut open = lock(&self.shared.open);
        let mut closed = lock(&self.closed);
        closed.retain(|_, replica| replica.strong_count() > 0);
        closed.extend(open.remove_entry(key).map(|(key, replica)| (key, Arc::downgrade(&replica))));
        self.shared.wake.notify_one();
    }

    /// Returns the sorted keys of the documents in the directory.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn keys(&self) -> io::Result<Vec<String>> {
        let entries = fs::read_dir(&self.directory)?.collect::<io::Result<Vec<_>>>()?;
        let mut keys: Vec<String> =
            entries.iter().filter_map(|it| fs::read_to_string(it.path().join(KEY_FILE)).ok()).collect();
        keys.sort_unstable();
        Ok(keys)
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
    }
}
