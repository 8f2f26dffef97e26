//! The local copies of a client, and which of them sync: the open ones, and closed ones until their edits are uploaded.

use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};
use std::{fs, io};

use crdt::OpenError;
use crdt::hub::Status;
use sha2::{Digest as _, Sha256};
use tokio::sync::Notify;

use crate::document::Replica;
use crate::lock;

/// The file in a document's directory that holds its key.
const KEY_FILE: &str = "key";

/// The number of closed documents that upload at once, besides those that have failed.
const UPLOADS: usize = 8;

/// The work for the client's thread.
#[derive(Default)]
pub(crate) struct Wake {
    pub(crate) signal: Notify,
    /// The keys whose copies may have unsent edits.
    edited: Mutex<BTreeSet<String>>,
}

impl Wake {
    pub(crate) fn edited(&self, key: String) {
        lock(&self.edited).insert(key);
        self.signal.notify_one();
    }
}

pub(crate) struct Copies {
    directory: PathBuf,
    wake: Arc<Wake>,
    open: HashMap<String, Arc<Replica>>,
    uploading: HashMap<String, Arc<Replica>>,
    /// Every copy in memory, with a token that lives until the copy has released its directory.
    loaded: HashMap<String, (Weak<Replica>, Weak<()>)>,
}

impl Copies {
    pub(crate) fn new(directory: PathBuf, wake: Arc<Wake>) -> Self {
        Self { directory, wake, open: HashMap::new(), uploading: HashMap::new(), loaded: HashMap::new() }
    }

    pub(crate) fn keys(&self) -> io::Result<Vec<String>> {
        let entries = fs::read_dir(&self.directory)?.collect::<io::Result<Vec<_>>>()?;
        let mut keys: Vec<String> =
            entries.iter().filter_map(|it| fs::read_to_string(it.path().join(KEY_FILE)).ok()).collect();
        keys.sort_unstable();
        Ok(keys)
    }

    pub(crate) fn load(&mut self, key: &str) -> Result<Arc<Replica>, OpenError> {
        if let Some((replica, token)) = self.loaded.get(key) {
            if let Some(replica) = replica.upgrade() {
                return Ok(replica);
            }
            // Another thread may be dropping it.
            while token.strong_count() > 0 {
                std::thread::yield_now();
            }
        }
        let name: String = Sha256::digest(key)[..16].iter().map(|byte| format!("{byte:02x}")).collect();
        let (directory, token) = (self.directory.join(name), Arc::new(()));
        let replica = Arc::new(Replica::open(key, &directory, Arc::clone(&self.wake), Arc::clone(&token))?);
        if fs::read(directory.join(KEY_FILE)).ok().is_none_or(|stored| stored != key.as_bytes()) {
            fs::write(directory.join(KEY_FILE), key)?;
        }
        self.loaded.insert(key.to_owned(), (Arc::downgrade(&replica), Arc::downgrade(&token)));
        Ok(replica)
    }

    pub(crate) fn open(&mut self, key: &str) -> Result<Arc<Replica>, OpenError> {
        let replica = self.load(key)?;
        self.uploading.remove(key);
        self.open.insert(key.to_owned(), Arc::clone(&replica));
        self.wake.signal.notify_one();
        Ok(replica)
    }

    pub(crate) fn close(&mut self, key: &str) {
        if self.open.remove(key).is_some_and(|replica| replica.progress().0 > 0) {
            self.wake.edited(key.to_owned());
        }
        self.loaded.retain(|_, (_, token)| token.strong_count() > 0);
        self.wake.signal.notify_one();
    }

    pub(crate) fn is_uploading(&self) -> bool {
        !self.uploading.is_empty()
    }

    /// Ends the uploads that are done, starts others, and returns the copies that must sync now.
    pub(crate) fn syncing(&mut self) -> HashMap<String, Arc<Replica>> {
        let can_upload = |replica: &Replica| matches!(replica.progress(), (1.., status) if status != Status::Deleted);
        self.uploading.retain(|_, replica| can_upload(replica));
        let running = self.uploading.values().filter(|it| !matches!(it.progress().1, Status::Failed(_))).count();
        for _ in running..UPLOADS {
            let Some(key) = lock(&self.wake.edited).pop_first() else { break };
            // A copy that cannot be opened is another client's, or reports its damage when the app opens it.
            if !self.open.contains_key(&key)
                && let Ok(replica) = self.load(&key)
                && can_upload(&replica)
            {
                self.uploading.insert(key, replica);
            }
            self.wake.signal.notify_one();
        }
        self.open.iter().chain(&self.uploading).map(|(key, replica)| (key.clone(), Arc::clone(replica))).collect()
    }
}
