//! The state of a collection on this device: its keys, its cursor, and the copies that must be synced.
//!
//! It is stored as lines of JSON, each of which changes it. A copy is stored before any line about it, so the lines up to
//! any point are a valid state.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Condvar, Mutex};

use crdt::hub::{Problem, ProblemKind, Status};
use crdt::{Directory, OpenError, Storage as _};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::lock;
use crate::subscribers::Subscribers;

/// The first byte of a collection's messages.
const TAG: u8 = 11;
/// The file is rewritten once it has grown by this much, and by its own size.
const REWRITE_BYTES: usize = 64 * 1024;

/// Something that has happened to a collection.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CollectionEvent {
    /// The document with this key has been added, or has changed.
    Changed(String),
    /// The document with this key is no longer in the collection.
    Removed(String),
    /// The sync state has changed.
    Status(Status),
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Line {
    cursor: Option<String>,
    add: Vec<String>,
    remove: Vec<String>,
    stale: Vec<String>,
    fresh: Vec<String>,
}

/// A message from a node.
#[derive(Deserialize)]
#[serde(untagged)]
enum Message {
    Page { cursor: String, changed: Vec<String>, deleted: Vec<String>, reset: bool, more: bool },
    Problem { problem: String, message: String },
}

pub(crate) struct State {
    storage: Directory,
    cursor: Option<String>,
    pub(crate) keys: BTreeSet<String>,
    /// The keys whose copies must be synced, each with the number of its last report.
    pub(crate) stale: BTreeMap<String, u64>,
    reports: u64,
    /// The documents that the app has open. They sync by themselves.
    pub(crate) open: BTreeSet<String>,
    unwritten: Vec<u8>,
    /// The bytes that may be appended before the file is rewritten.
    room: usize,
    /// The name of its subscription on the current connection, and the state of that.
    pub(crate) handle: Option<u16>,
    pub(crate) feed: Status,
    /// Whether the cursor is of this subscription, and so of the current token.
    has_page: bool,
    pub(crate) status: Status,
    /// The reason for which the last node has refused the token.
    pub(crate) refusal: Option<Problem>,
    pub(crate) subscribers: Subscribers<CollectionEvent>,
}

pub(crate) struct Listing {
    pub(crate) prefix: String,
    pub(crate) state: Mutex<State>,
    pub(crate) status_changed: Condvar,
}

impl Listing {
    pub(crate) fn open(prefix: &str, directory: &Path) -> Result<Self, OpenError> {
        let mut storage = Directory::open(directory)?;
        let bytes = storage.load()?.map(|loaded| loaded.bytes).unwrap_or_default();
        let (cursor, keys, stale, open, unwritten, subscribers) = Default::default();
        let (feed, status) = (Status::Offline, Status::Offline);
        let mut state = State {
            storage,
            cursor,
            keys,
            stale,
            reports: 0,
            open,
            unwritten,
            room: 0,
            handle: None,
            feed,
            has_page: false,
            status,
            refusal: None,
            subscribers,
        };
        let lines = bytes.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        let damaged = lines.filter(|line| serde_json::from_slice(line).map(|line| state.apply(line)).is_err()).count();
        // A damaged line may have named any key, so all are listed again.
        state.cursor.take_if(|_| damaged > 0);
        Ok(Self { prefix: prefix.to_owned(), state: Mutex::new(state), status_changed: Condvar::new() })
    }

    /// Runs `work`, and announces a new status.
    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut State) -> T) -> T {
        let state = &mut *lock(&self.state);
        let result = work(state);
        let waits = state.stale.keys().any(|key| !state.open.contains(key));
        let status = if state.feed == Status::Synced && waits { Status::Syncing } else { state.feed.clone() };
        let status = state.refusal.clone().map_or(status, Status::Failed);
        if status != state.status {
            state.status = status.clone();
            state.subscribers.send(&CollectionEvent::Status(status));
            self.status_changed.notify_all();
        }
        result
    }

    /// Starts a subscription, and returns its first message.
    pub(crate) fn connect(&self, state: &mut State, handle: u16) -> Vec<u8> {
        (state.handle, state.feed) = (Some(handle), Status::Syncing);
        state.has_page = false;
        [&[TAG], json!({ "prefix": self.prefix, "cursor": state.cursor }).to_string().as_bytes()].concat()
    }
}

impl State {
    fn apply(&mut self, Line { cursor, add, remove, stale, fresh }: Line) {
        self.reports += 1;
        // An empty cursor stands for none.
        self.cursor = cursor.or(self.cursor.take()).filter(|cursor| !cursor.is_empty());
        self.keys.extend(add);
        remove.iter().for_each(|key| _ = self.keys.remove(key));
        self.stale.extend(stale.into_iter().map(|key| (key, self.reports)));
        fresh.iter().for_each(|key| _ = self.stale.remove(key));
    }

    fn commit(&mut self, line: Line) {
        self.unwritten.push(b'\n');
        // Writing into memory does not fail for such types.
        let _ = serde_json::to_writer(&mut self.unwritten, &line);
        self.apply(line);
    }

    /// Stores the lines so far.
    pub(crate) fn store(&mut self) {
        let (lines, room) = (std::mem::take(&mut self.unwritten), std::mem::take(&mut self.room));
        let stored = match room.checked_sub(lines.len()) {
            _ if lines.is_empty() => Ok(room),
            Some(room) => self.storage.append(&lines).map(|()| room),
            None => {
                let (add, stale) = (self.keys.iter().cloned().collect(), self.stale.keys().cloned().collect());
                let all = json!(Line { cursor: self.cursor.clone(), add, stale, ..Line::default() }).to_string();
                self.storage.replace(all.as_bytes()).map(|()| all.len() + REWRITE_BYTES)
            }
        };
        match stored {
            Ok(room) => self.room = room,
            Err(why) => {
                (self.unwritten, self.feed) = (lines, Status::Failed(ProblemKind::Storage.because(why.to_string())))
            }
        }
    }

    /// Lists a key or takes it off the list, as its copy is now. Returns whether the copy has become stale by that.
    pub(crate) fn observe(&mut self, key: &str, is_there: bool, has_changed: bool) -> bool {
        let was_there = self.keys.contains(key);
        let is_unchecked = is_there != was_there && !self.stale.contains_key(key);
        if is_unchecked {
            // The copy may be older than a change that the cursor has passed.
            self.mark_stale(key);
        }
        if is_there && !was_there {
            self.commit(Line { add: vec![key.to_owned()], ..Line::default() });
        } else if was_there && !is_there {
            self.commit(Line { remove: vec![key.to_owned()], ..Line::default() });
            self.subscribers.send(&CollectionEvent::Removed(key.to_owned()));
        }
        if is_there && (has_changed || !was_there) {
            self.subscribers.send(&CollectionEvent::Changed(key.to_owned()));
        }
        is_unchecked
    }

    /// Notes that a key leaves because the token does not allow it. The cursor of an earlier token would not bring it back.
    pub(crate) fn note_forbidden(&mut self) {
        if !self.has_page && self.cursor.is_some() {
            self.commit(Line { cursor: Some(String::new()), ..Line::default() });
        }
    }

    pub(crate) fn mark_stale(&mut self, key: &str) {
        self.commit(Line { stale: vec![key.to_owned()], ..Line::default() });
    }

    /// Notes that a sync has dealt with a report. A later one stays.
    pub(crate) fn mark_fresh(&mut self, key: &str, report: u64) {
        if self.stale.get(key) == Some(&report) {
            self.commit(Line { fresh: vec![key.to_owned()], ..Line::default() });
        }
    }

    /// Takes a message from the node, and returns the keys that must be synced.
    pub(crate) fn receive(&mut self, message: &[u8]) -> Vec<String> {
        let problem: Problem = match message.strip_prefix(&[TAG]).map(serde_json::from_slice) {
            Some(Ok(Message::Page { cursor, changed, mut deleted, reset, more })) => {
                deleted.retain(|key| self.keys.contains(key) || self.stale.contains_key(key));
                let known = if reset { self.keys.iter().cloned().collect() } else { deleted };
                let stale = [known, changed].concat();
                self.commit(Line { cursor: Some(cursor), stale: stale.clone(), ..Line::default() });
                self.has_page = true;
                if !matches!(self.feed, Status::Failed(_)) {
                    self.feed = if more { Status::Syncing } else { Status::Synced };
                }
                return stale;
            }
            Some(Ok(Message::Problem { problem, message })) => ProblemKind::named(&problem).because(message),
            Some(Err(why)) => ProblemKind::Invalid.because(why.to_string()),
            None => ProblemKind::Invalid.because("the node is of a release without collections"),
        };
        let mut stale = Vec::new();
        // The documents were listed under other rights, so each must show whether it is still allowed.
        if problem.kind == ProblemKind::Forbidden && self.cursor.is_some() {
            stale.extend(self.keys.iter().cloned());
            self.commit(Line { cursor: Some(String::new()), stale: stale.clone(), ..Line::default() });
        }
        self.feed = Status::Failed(problem);
        stale
    }
}

impl Drop for State {
    fn drop(&mut self) {
        self.store();
    }
}
