//! The local copies of a client, and which of them sync: the open ones, and closed ones until their edits are uploaded
//! and they have what a collection has reported.

use std::collections::{BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};
use std::{fs, io};

use crdt::hub::{Content, Problem, ProblemKind, Status};
use crdt::{Directory, OpenError, Storage as _};
use sha2::{Digest as _, Sha256};
use tokio::sync::{Notify, watch};

use crate::document::{Document, Replica, State};
use crate::files::Files;
use crate::listing::Listing;
use crate::order::{Limits, Order};
use crate::{hex, lock};

/// The file in a document's directory that holds its key.
const KEY_FILE: &str = "key";

/// The number of closed documents that sync at once, besides those that have failed.
const UPLOADS: usize = 8;

/// The work for the client's thread.
#[derive(Default)]
pub(crate) struct Wake {
    pub(crate) signal: Notify,
    /// The keys whose copies may have unsent edits, or be stale.
    edited: Mutex<BTreeSet<String>>,
    pub(crate) order: Order,
    /// The reason for which the last node has refused the token, until one answers.
    pub(crate) refusal: Mutex<Option<Problem>>,
    /// The open collections.
    pub(crate) listings: Mutex<Vec<Arc<Listing>>>,
    /// Whether the client was dropped, so that nothing will sync any more.
    pub(crate) has_ended: watch::Sender<bool>,
}

impl Wake {
    pub(crate) async fn ended(&self) {
        // The sender outlives this borrow.
        let _ = self.has_ended.subscribe().wait_for(|has_ended| *has_ended).await;
    }

    pub(crate) fn edited(&self, key: String) {
        lock(&self.edited).insert(key);
        self.signal.notify_one();
    }

    /// Iterates over the open collections that a key belongs to.
    pub(crate) fn listings_of(&self, key: &str) -> impl Iterator<Item = Arc<Listing>> {
        let all: Vec<_> = lock(&self.listings).iter().filter(|it| key.starts_with(&it.prefix)).cloned().collect();
        all.into_iter()
    }
}

/// A closed document that syncs.
struct Transfer {
    replica: Arc<Replica>,
    /// The collections that wait for it, each with the number of its report.
    reports: Vec<(Arc<Listing>, u64)>,
    /// Whether it has switched between JSON and a typed document.
    has_switched: bool,
}

impl Transfer {
    /// Tells the collections the outcome, once there is one. Returns whether the copy must go on syncing.
    fn proceed(&mut self, wake: &Wake) -> bool {
        let (key, (unsent, status)) = (&self.replica.key, self.replica.progress());
        let is_forbidden = matches!(&status, Status::Failed(it) if it.kind == ProblemKind::Forbidden);
        let is_other_kind = matches!(&status, Status::Failed(it) if it.kind == ProblemKind::WrongType);
        if is_other_kind && !std::mem::replace(&mut self.has_switched, true) && self.replica.switch_kind() {
            return true;
        }
        match &status {
            _ if self.reports.is_empty() => {}
            Status::Failed(problem) if problem.kind == ProblemKind::Unavailable => return true,
            Status::Failed(_) if !is_forbidden && !is_other_kind && unsent == 0 => self.fail(&status),
            // The key may hold a new document by now, which an empty copy gets.
            Status::Deleted if unsent == 0 => {
                match self.replica.with(State::reset) {
                    Ok(()) => wake.edited(key.clone()),
                    Err(why) => self.fail(&Status::Failed(ProblemKind::Storage.because(why.to_string()))),
                }
                return false;
            }
            Status::Synced | Status::Deleted | Status::Failed(_) => {
                // A user who may no longer read a document keeps no copy of it.
                let forget = |state: &mut State| {
                    if state.device.is_off_limits() && state.device.has_edits() { state.reset() } else { Ok(()) }
                };
                if let Err(why) = self.replica.with(forget) {
                    self.fail(&Status::Failed(ProblemKind::Storage.because(why.to_string())));
                    return false;
                }
                let is_there = (!is_other_kind || unsent > 0) && self.replica.with(|state| state.device.is_there());
                for (listing, report) in self.reports.drain(..) {
                    listing.with(|state| {
                        state.observe(key, is_there, false);
                        state.mark_fresh(key, report);
                    });
                }
            }
            _ => return true,
        }
        unsent > 0 && status != Status::Deleted
    }

    fn fail(&mut self, status: &Status) {
        self.reports.drain(..).for_each(|(listing, _)| listing.with(|state| state.feed = status.clone()));
    }
}

pub(crate) struct Copies {
    directory: PathBuf,
    wake: Arc<Wake>,
    open: HashMap<String, Arc<Replica>>,
    transfers: HashMap<String, Transfer>,
    /// Every copy in memory, with a token that lives until the copy has released its directory.
    loaded: HashMap<String, (Weak<Replica>, Weak<()>)>,
    /// The copies that are in storages of the app.
    elsewhere: HashMap<String, Files>,
}

/// Returns the name of the directory for a key or prefix.
fn name_of(key: &str) -> String {
    hex(&Sha256::digest(key)[..16])
}

impl Copies {
    pub(crate) fn new(directory: PathBuf, wake: Arc<Wake>) -> Self {
        let (open, transfers, loaded, elsewhere) = Default::default();
        Self { directory, wake, open, transfers, loaded, elsewhere }
    }

    pub(crate) fn keys(&self) -> io::Result<Vec<String>> {
        let entries = fs::read_dir(&self.directory)?.collect::<io::Result<Vec<_>>>()?;
        let mut keys: Vec<String> =
            entries.iter().filter_map(|it| fs::read_to_string(it.path().join(KEY_FILE)).ok()).collect();
        keys.extend(self.elsewhere.keys().cloned());
        keys.sort_unstable();
        keys.dedup();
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
        let (directory, token) = (self.directory.join(name_of(key)), Arc::new(()));
        let files = match self.elsewhere.get(key) {
            Some(files) => files.clone(),
            None => Files::new(Directory::open(&directory)?),
        };
        let replica = Arc::new(Replica::open(key, files, Arc::clone(&self.wake), Arc::clone(&token))?);
        let has_key = || fs::read(directory.join(KEY_FILE)).is_ok_and(|stored| stored == key.as_bytes());
        if !self.elsewhere.contains_key(key) && !has_key() {
            fs::write(directory.join(KEY_FILE), key)?;
        }
        self.loaded.insert(key.to_owned(), (Arc::downgrade(&replica), Arc::downgrade(&token)));
        Ok(replica)
    }

    /// Opens a document, and syncs it until it is closed.
    pub(crate) fn open<C: Content + Send + 'static>(copies: &Mutex<Self>, key: &str) -> Result<Document<C>, OpenError> {
        let replica = lock(copies).load(key)?;
        let document = replica.handle()?;
        lock(copies).follow(key, replica);
        Ok(document)
    }

    /// Like [`Self::open`], with the copy in a storage of the app.
    pub(crate) fn open_in<C>(copies: &Mutex<Self>, key: &str, files: Files) -> Result<Document<C>, OpenError>
    where
        C: Content + Send + 'static,
    {
        let mut this = lock(copies);
        let directory = this.directory.join(name_of(key));
        let other = match this.elsewhere.get(key) {
            Some(files) => Some(files.name()),
            None => directory.join(KEY_FILE).exists().then(|| directory.display().to_string()),
        };
        if let Some(other) = other {
            let why = format!("the client has a copy of {key:?} already, in {other}");
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, why).into());
        }
        files.adopt::<C>()?;
        this.elsewhere.insert(key.to_owned(), files);
        drop(this);
        Self::open(copies, key).inspect_err(|_| drop(lock(copies).elsewhere.remove(key)))
    }

    fn follow(&mut self, key: &str, replica: Arc<Replica>) {
        self.transfers.remove(key);
        self.wake.order.forget(key);
        self.open.insert(key.to_owned(), replica);
        self.wake.listings_of(key).for_each(|listing| listing.with(|state| _ = state.open.insert(key.to_owned())));
        self.wake.signal.notify_one();
    }

    pub(crate) fn close(&mut self, key: &str) {
        let mut must_sync = self.open.remove(key).is_some_and(|replica| replica.progress().0 > 0);
        for listing in self.wake.listings_of(key) {
            must_sync |= listing.with(|state| state.open.remove(key) && state.stale.contains_key(key));
        }
        if must_sync {
            self.wake.edited(key.to_owned());
        }
        self.loaded.retain(|_, (_, token)| token.strong_count() > 0);
        self.wake.signal.notify_one();
    }

    pub(crate) fn open_listing(copies: &Mutex<Self>, prefix: &str) -> Result<Arc<Listing>, OpenError> {
        let this = lock(copies);
        if let Some(known) = this.wake.listings_of(prefix).find(|listing| listing.prefix == prefix) {
            return Ok(known);
        }
        let listing = Arc::new(Listing::open(prefix, &this.directory.join(format!("list-{}", name_of(prefix))))?);
        let open: Vec<_> = this.open.values().filter(|replica| replica.key.starts_with(prefix)).cloned().collect();
        listing.with(|state| state.open = open.iter().map(|replica| replica.key.clone()).collect());
        listing.with(|state| state.refusal.clone_from(&lock(&this.wake.refusal)));
        lock(&this.wake.listings).push(Arc::clone(&listing));
        this.wake.signal.notify_one();
        // An edit's closure holds its document, and may call the client.
        drop(this);
        for replica in open {
            replica.with(|copy| listing.with(|state| _ = state.observe(&replica.key, copy.device.is_there(), false)));
        }
        Ok(listing)
    }

    pub(crate) fn has_transfers(&self) -> bool {
        !self.transfers.is_empty()
    }

    /// Notes that a node has refused the token, or that this is no longer so, and tells the open documents and collections.
    pub(crate) fn set_refusal(copies: &Mutex<Self>, refusal: Option<Problem>) {
        let this = lock(copies);
        if std::mem::replace(&mut *lock(&this.wake.refusal), refusal.clone()) == refusal {
            return;
        }
        let open: Vec<_> = this.open.values().cloned().collect();
        let listings = lock(&this.wake.listings).clone();
        // An edit's closure holds its document, and may call the client.
        drop(this);
        open.iter().for_each(|replica| replica.with(|_| ()));
        listings.iter().for_each(|listing| listing.with(|state| state.refusal.clone_from(&refusal)));
    }

    /// Returns how far the copies that sync may upload, and starts the transfer of the oldest edit if that has none.
    pub(crate) fn limits(copies: &Mutex<Self>, syncing: &HashMap<String, Arc<Replica>>) -> Limits {
        let wake = Arc::clone(&lock(copies).wake);
        let mut limits = wake.order.limits();
        let oldest_ms = |replica: &Replica| replica.with(|state| state.device.oldest_unsent_ms());
        syncing.iter().for_each(|(key, replica)| limits.add(key, oldest_ms(replica)));
        let waiting: Vec<String> =
            lock(&wake.edited).iter().filter(|key| !syncing.contains_key(*key)).cloned().collect();
        for key in waiting {
            let read = || lock(copies).load(&key).ok();
            limits.add(&key, wake.order.oldest_of_closed(&key, || oldest_ms(&*read()?)));
        }
        if let Some(first) = limits.first().filter(|key| !syncing.contains_key(*key)) {
            let mut this = lock(copies);
            if !this.open.contains_key(first) && lock(&wake.edited).remove(first) {
                this.start_transfer(first.to_owned());
            }
            wake.signal.notify_one();
        }
        limits
    }

    /// Ends the transfers that are done, starts others, and returns the copies that must sync now.
    pub(crate) fn syncing(&mut self) -> HashMap<String, Arc<Replica>> {
        let wake = Arc::clone(&self.wake);
        self.transfers.retain(|_, transfer| transfer.proceed(&wake));
        let is_running =
            |it: &&Transfer| !it.reports.is_empty() || !matches!(it.replica.progress().1, Status::Failed(_));
        for _ in self.transfers.values().filter(is_running).count()..UPLOADS {
            // A copy that is syncing may have read the key before its last report, so it waits for its next turn.
            let is_free = |key: &String| self.transfers.get(key).as_ref().is_none_or(|it| !is_running(it));
            let Some(key) = lock(&wake.edited).extract_if(.., is_free).next() else { break };
            if !self.open.contains_key(&key) {
                self.start_transfer(key);
            }
            wake.signal.notify_one();
        }
        if self.loaded.len() > 2 * (self.open.len() + self.transfers.len()) + UPLOADS {
            self.loaded.retain(|_, (_, token)| token.strong_count() > 0);
        }
        let transfers = self.transfers.iter().map(|(key, transfer)| (key, &transfer.replica));
        self.open.iter().chain(transfers).map(|(key, replica)| (key.clone(), Arc::clone(replica))).collect()
    }

    fn start_transfer(&mut self, key: String) {
        self.wake.order.forget(&key);
        let report_of =
            |listing: Arc<Listing>| listing.with(|state| state.stale.get(&key).copied()).map(|it| (listing, it));
        let reports: Vec<_> = self.wake.listings_of(&key).filter_map(report_of).collect();
        match self.load(&key) {
            Ok(replica) => {
                if !reports.is_empty() {
                    // Only a new subscription shows that the copy has the reported change.
                    replica.with(|state| (state.handle, _) = (None, state.device.disconnect()));
                }
                let mut transfer = Transfer { replica, reports, has_switched: false };
                if transfer.proceed(&self.wake) {
                    self.transfers.insert(key, transfer);
                }
            }
            // A copy that cannot be opened is another client's, or reports its damage when the app opens it.
            Err(why) => {
                let failed = Status::Failed(ProblemKind::Storage.because(why.to_string()));
                reports.iter().for_each(|(listing, _)| listing.with(|state| state.feed = failed.clone()));
            }
        }
    }
}
