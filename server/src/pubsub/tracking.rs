//! Client-side caching (`CLIENT TRACKING`): sends clients an invalidation when a key that they have read changes.
//!
//! A node sees a change when it applies one: a write, or an update or merge from another owner. So it can track only
//! the keys that it owns; any other key is invalidated right after the reply. Invariant: a key enters the table before
//! it is read, so that no change is missed, and a key that changed during the read is invalidated again after the
//! reply.

pub(crate) mod commands;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use replica::{Namespace, NodeId, PartitionId, View};

use crate::pipeline::clients::Client;
use crate::pipeline::clients::inbox::Kind;
use crate::pipeline::session::OwnWrites;

/// The maximum number of prefixes per client.
pub(crate) const MAX_PREFIXES: usize = 1_024;
/// The size limit of the table. Above it the oldest keys are invalidated.
const MAX_TABLE_BYTES: usize = 128 * 1024 * 1024;
/// The size charged for one reader of a key.
const READER_BYTES: usize = 16;
/// The most keys in one invalidation of a prefix.
const MESSAGE_KEYS: usize = 1_024;
/// Each newly tracked key sweeps this many keys for disconnected readers.
const SWEPT_KEYS: usize = 2;

/// The table of tracked keys and their readers.
#[derive(Debug, Default)]
pub(crate) struct Tracking {
    tables: Mutex<Tables>,
    /// The number of tracking clients. At 0 the table is skipped.
    count: AtomicUsize,
    /// The number of flushes in progress. Each ends with an invalidation of all keys, which covers every change meanwhile.
    flushes: AtomicUsize,
}

#[derive(Debug, Default)]
struct Tables {
    clients: HashMap<u64, Tracker>,
    keys: HashMap<Arc<[u8]>, TrackedKey>,
    /// The keys in order of arrival, for evicting the oldest.
    by_arrival: BTreeMap<u64, Arc<[u8]>>,
    next_arrival: u64,
    bytes: usize,
    /// The number of keys not swept since a client disconnected.
    unswept: usize,
    sweep_cursor: u64,
}

/// A tracked key.
#[derive(Debug)]
struct TrackedKey {
    arrival: u64,
    readers: HashSet<u64>,
}

/// A client with tracking on.
#[derive(Debug)]
struct Tracker {
    client: Arc<Client>,
    /// The client that receives its invalidations.
    target: Arc<Client>,
    /// In broadcast mode, the prefixes whose keys it is notified of, whether it read them or not.
    prefixes: Option<Vec<Vec<u8>>>,
    /// Whether it is notified of its own writes.
    own: OwnWrites,
}

impl Tracking {
    fn with<T>(&self, work: impl FnOnce(&mut Tables) -> T) -> T {
        work(&mut self.tables.lock())
    }

    /// Returns the number of tracking clients.
    #[must_use]
    pub(crate) fn count(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }

    /// Returns the number of tracked keys.
    #[must_use]
    pub(crate) fn keys(&self) -> usize {
        self.with(|tables| tables.keys.len())
    }

    /// Enables tracking for a client. Invalidations go to `target`.
    pub(crate) fn enter(
        &self,
        client: &Arc<Client>,
        target: Arc<Client>,
        prefixes: Option<Vec<Vec<u8>>>,
        own: OwnWrites,
    ) {
        self.with(|tables| {
            tables.clients.insert(client.id, Tracker { client: Arc::clone(client), target, prefixes, own });
            self.count.store(tables.clients.len(), Ordering::SeqCst);
        });
    }

    /// Turns tracking off for a client. Its keys are removed lazily, as they change or as others read.
    pub(crate) fn leave(&self, id: u64) {
        if self.count() == 0 {
            return;
        }
        self.with(|tables| {
            tables.clients.remove(&id);
            tables.unswept = tables.keys.len();
            if tables.clients.is_empty() {
                tables.clear();
            }
            self.count.store(tables.clients.len(), Ordering::SeqCst);
        });
    }

    /// Tracks a key that a client is about to read. Above the key or byte limit, the oldest keys are invalidated.
    pub(crate) fn track(&self, id: u64, key: &[u8], limit_keys: u64) {
        self.with(|tables| {
            tables.sweep();
            tables.track(id, key);
            while tables.keys.len() as u64 > limit_keys.max(1) || tables.bytes > MAX_TABLE_BYTES {
                // Keep the key being read.
                let Some(oldest) = tables.by_arrival.values().find(|oldest| ***oldest != *key) else { break };
                tables.invalidate(&Arc::clone(oldest));
            }
        });
    }

    /// Returns whether the key is still tracked for the client, and so has not changed.
    pub(crate) fn is_tracked(&self, id: u64, key: &[u8]) -> bool {
        self.with(|tables| tables.keys.get(key).is_some_and(|known| known.readers.contains(&id)))
    }

    /// Sends one client an invalidation of a key.
    pub(crate) fn invalidate_for(&self, id: u64, key: &[u8]) {
        self.with(|tables| {
            tables.keep_readers(key, |reader, _| reader != id);
            if let Some(tracker) = tables.clients.get(&id) {
                tracker.send_invalidation(Some(&[key]));
            }
        });
    }

    /// Sends one client an invalidation of all keys.
    pub(crate) fn invalidate_all_for(&self, id: u64) {
        self.with(|tables| tables.clients.get(&id).into_iter().for_each(|tracker| tracker.send_invalidation(None)));
    }

    /// As [`Tracking::note`], given the stored names that one command changes. As in Redis, a key is tracked by its name
    /// in all databases.
    #[inline]
    pub(crate) fn note_keys<'k>(&self, stored: impl Iterator<Item = &'k [u8]>, writer: Option<u64>) {
        if self.invalidates_by_key() {
            let changed: BTreeSet<&[u8]> = stored.map(|key| Namespace::split(key).1).collect();
            self.with(|tables| tables.invalidate_changed(&Vec::from_iter(changed), writer));
        }
    }

    /// Returns whether changes are invalidated key by key now.
    #[inline]
    pub(crate) fn invalidates_by_key(&self) -> bool {
        self.count() > 0 && self.flushes.load(Ordering::SeqCst) == 0
    }

    /// Records that this node has begun to flush keys.
    pub(crate) fn begin_flush(&self) {
        self.flushes.fetch_add(1, Ordering::SeqCst);
    }

    /// Ends a flush, and sends every tracking client an invalidation of all keys.
    pub(crate) fn end_flush(&self) {
        self.flushes.fetch_sub(1, Ordering::SeqCst);
        self.with(|tables| {
            tables.clear();
            tables.clients.values().for_each(|tracker| tracker.send_invalidation(None));
        });
    }

    /// Handles a view change. A node that stops owning a partition no longer sees all changes, so it invalidates all
    /// keys and disconnects the clients in broadcast mode.
    pub(crate) fn handle_view_change(&self, me: NodeId, before: &View, now: &View) {
        let serves = |view: &View, partition| view.replicas(partition).serving.contains(&me);
        let is_lost = |partition| serves(before, partition) && !serves(now, partition);
        if self.count() == 0 || !PartitionId::all().any(is_lost) {
            return;
        }
        self.with(|tables| {
            tables.clear();
            for tracker in tables.clients.values() {
                tracker.send_invalidation(None);
                if tracker.prefixes.is_some() {
                    tracker.client.kill.notify_one();
                }
            }
        });
    }
}

impl Tables {
    /// Invalidates each key for its readers, and all keys of a prefix in one message in `BCAST` mode.
    fn invalidate_changed(&mut self, keys: &[&[u8]], writer: Option<u64>) {
        let no_loop = writer.filter(|id| self.clients.get(id).is_some_and(|tracker| tracker.own == OwnWrites::NoLoop));
        for key in keys {
            // The writer may cache what it wrote, so it must be notified of the next change.
            let keeps = no_loop.filter(|id| self.keys.get(*key).is_some_and(|known| known.readers.contains(id)));
            if let Some(id) = keeps {
                self.keep_readers(key, |reader, _| reader != id);
            }
            self.invalidate(key);
            if let Some(id) = keeps {
                self.track(id, key);
            }
        }
        for tracker in self.clients.values().filter(|tracker| Some(tracker.client.id) != no_loop) {
            for prefix in tracker.prefixes.iter().flatten() {
                let matching: Vec<&[u8]> = keys.iter().copied().filter(|key| key.starts_with(prefix)).collect();
                matching.chunks(MESSAGE_KEYS).for_each(|keys| tracker.send_invalidation(Some(keys)));
            }
        }
    }

    fn track(&mut self, id: u64, key: &[u8]) {
        let is_new = match self.keys.get_mut(key) {
            Some(known) => known.readers.insert(id),
            None => {
                let name = Arc::<[u8]>::from(key);
                let arrival = self.next_arrival;
                self.next_arrival += 1;
                self.bytes += key.len();
                self.by_arrival.insert(arrival, Arc::clone(&name));
                self.keys.insert(name, TrackedKey { arrival, readers: HashSet::from([id]) });
                true
            }
        };
        self.bytes += if is_new { READER_BYTES } else { 0 };
    }

    /// Removes a key and returns its readers.
    fn forget(&mut self, key: &[u8]) -> HashSet<u64> {
        let Some(TrackedKey { arrival, readers }) = self.keys.remove(key) else { return HashSet::new() };
        self.by_arrival.remove(&arrival);
        self.bytes -= key.len() + READER_BYTES * readers.len();
        readers
    }

    /// Forgets those readers of a key that are not to be kept.
    fn keep_readers(&mut self, key: &[u8], keeps: impl Fn(u64, &HashMap<u64, Tracker>) -> bool) {
        let Some(known) = self.keys.get_mut(key) else { return };
        let before = known.readers.len();
        known.readers.retain(|reader| keeps(*reader, &self.clients));
        let left = known.readers.len();
        self.bytes -= READER_BYTES * (before - left);
        if left == 0 {
            self.forget(key);
        }
    }

    /// Sweeps a few keys for disconnected readers. A full sweep would stall the node.
    fn sweep(&mut self) {
        for _ in 0..SWEPT_KEYS.min(self.unswept) {
            self.unswept -= 1;
            let next = self.by_arrival.range(self.sweep_cursor..).next().or_else(|| self.by_arrival.first_key_value());
            let Some((arrival, key)) = next.map(|(arrival, key)| (*arrival, Arc::clone(key))) else { return };
            self.sweep_cursor = arrival + 1;
            self.keep_readers(&key, |reader, clients| clients.contains_key(&reader));
        }
    }

    fn clear(&mut self) {
        self.keys.clear();
        self.by_arrival.clear();
        self.bytes = 0;
        self.unswept = 0;
    }

    fn invalidate(&mut self, key: &[u8]) {
        for id in self.forget(key) {
            if let Some(tracker) = self.clients.get(&id) {
                tracker.send_invalidation(Some(&[key]));
            }
        }
    }
}

impl Tracker {
    /// Sends an invalidation. A client that cannot be notified is disconnected, because its cache would go stale.
    fn send_invalidation(&self, keys: Option<&[&[u8]]>) {
        let keys = keys.map(|keys| keys.iter().copied().map(Bytes::copy_from_slice).collect());
        if self.target.inbox.send(Kind::Invalidate(keys)) {
            return;
        }
        if self.target.id == self.client.id || !self.client.inbox.send(Kind::RedirectionBroken(self.target.id)) {
            self.client.kill.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::resp::Reply;
    use crate::pipeline::clients::inbox::{Delivery, Messages, Subscriber};

    /// Enables tracking for a new client, and returns its push messages.
    fn enter(tracking: &Tracking, id: u64, prefixes: Option<Vec<Vec<u8>>>) -> Messages {
        let (inbox, messages) = Subscriber::new(id);
        let client = Arc::new(Client::new(id, String::new(), String::new(), inbox));
        tracking.enter(&client, Arc::clone(&client), prefixes, OwnWrites::Notified);
        messages
    }

    fn received(messages: &mut Messages) -> Vec<Reply> {
        std::iter::from_fn(|| messages.try_recv().ok()).map(Delivery::into_reply).collect()
    }

    fn invalidation(key: &str) -> Reply {
        Reply::Push(vec![Reply::copied(b"invalidate"), Reply::array([key.to_owned()])])
    }

    #[test]
    fn keys_evicted_from_a_full_table_are_invalidated() {
        let tracking = Tracking::default();
        let mut messages = enter(&tracking, 1, None);
        for n in 0..100 {
            tracking.track(1, format!("k{n}").as_bytes(), 10);
        }
        assert_eq!((tracking.keys(), received(&mut messages).len()), (10, 90));
        assert!(tracking.is_tracked(1, b"k99"), "the one that is being read stays");
        tracking.leave(1);
        assert_eq!((tracking.keys(), tracking.count()), (0, 0));
    }

    #[test]
    #[ignore = "long: many steps"]
    fn table_evicts_the_oldest_key_at_the_key_or_byte_limit() {
        let tracking = Tracking::default();
        let mut messages = enter(&tracking, 1, None);
        ["a", "b", "a", "c"].iter().for_each(|key| tracking.track(1, key.as_bytes(), 2));
        assert_eq!(received(&mut messages), [invalidation("a")]);
        const KEY_BYTES: usize = 1024 * 1024;
        let key = |n: u8| [&[n][..], &vec![b'k'; KEY_BYTES]].concat();
        for n in 0..=200 {
            tracking.track(1, &key(n), 1_000);
            received(&mut messages);
        }
        assert_eq!(tracking.keys(), MAX_TABLE_BYTES / KEY_BYTES - 1);
        assert!(tracking.is_tracked(1, &key(200)) && !tracking.is_tracked(1, &key(0)));
        tracking.with(|tables| (74..=200).for_each(|n| tables.invalidate_changed(&[&key(n)], None)));
        tracking.with(|tables| assert_eq!((tables.keys.len(), tables.by_arrival.len(), tables.bytes), (0, 0, 0)));
    }

    #[test]
    fn keys_of_disconnected_clients_are_swept_as_others_read() {
        let tracking = Tracking::default();
        drop(enter(&tracking, 1, None));
        let mut messages = enter(&tracking, 2, None);
        let key = |n: usize| format!("k{n:03}");
        (0..100).for_each(|n| tracking.track(1, key(n).as_bytes(), 1_000));
        tracking.track(2, key(0).as_bytes(), 1_000);
        tracking.leave(1);
        (100..150).for_each(|n| tracking.track(2, key(n).as_bytes(), 1_000));
        assert_eq!((tracking.keys(), received(&mut messages)), (51, vec![]));
        tracking.with(|tables| assert_eq!((tables.by_arrival.len(), tables.bytes), (51, 51 * (4 + READER_BYTES))));
        assert!(tracking.is_tracked(2, key(0).as_bytes()));
    }

    #[test]
    fn change_invalidates_once_for_readers_and_every_time_for_bcast_prefixes() {
        let tracking = Tracking::default();
        let mut read = enter(&tracking, 1, None);
        let mut followed = enter(&tracking, 2, Some(vec![b"a".to_vec()]));
        tracking.track(1, b"a1", 10);
        tracking.with(|tables| {
            ["a1", "a1", "b1"].iter().for_each(|key| tables.invalidate_changed(&[key.as_bytes()], None))
        });
        assert_eq!(received(&mut read), [invalidation("a1")]);
        assert_eq!(received(&mut followed), [invalidation("a1"), invalidation("a1")]);
        assert!(!tracking.is_tracked(1, b"a1"));
    }
}
