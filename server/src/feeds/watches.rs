//! Wakes the readers of a change feed when one of its partitions changes on any node.
//!
//! A node with readers *watches* every other: it names the version that it knows, and gets one notice as soon as there is a
//! later one. It watches again after each notice, and from time to time in case one was lost.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use replica::{NodeId, PARTITIONS, PartitionId};
use tokio::sync::Notify;

use crate::cluster::peer::news::{FeedNews, Stamp};

/// The version at which each partition has last changed.
#[derive(Debug)]
pub(crate) struct Versions {
    name: u64,
    latest: AtomicU64,
    by_partition: Vec<AtomicU64>,
}

impl Default for Versions {
    fn default() -> Self {
        let by_partition = (0..PARTITIONS).map(|_| AtomicU64::new(0)).collect();
        Self { name: fastrand::u64(..), latest: AtomicU64::new(0), by_partition }
    }
}

impl Versions {
    pub(crate) fn stamp(&self) -> Stamp {
        (self.name, self.latest.load(Ordering::SeqCst))
    }

    /// Changes are noted under the lock of all watches.
    fn note(&self, partition: PartitionId) {
        let version = self.stamp().1 + 1;
        self.by_partition[usize::from(partition.number())].store(version, Ordering::SeqCst);
        self.latest.store(version, Ordering::SeqCst);
    }

    pub(crate) fn has_changed(&self, partition: PartitionId, since: Option<Stamp>) -> bool {
        let changed = self.by_partition[usize::from(partition.number())].load(Ordering::SeqCst);
        since.is_none_or(|(name, version)| name != self.name || changed > version)
    }
}

/// The changes that a node has heard of, its own among them. Its readers share this.
#[derive(Debug)]
pub(crate) struct Heard {
    pub(crate) versions: Versions,
    /// The readers of one partition wait apart, so that a write does not wake the devices of all others.
    by_partition: Vec<Notify>,
    any: Notify,
}

impl Default for Heard {
    fn default() -> Self {
        let by_partition = (0..PARTITIONS).map(|_| Notify::new()).collect();
        Self { versions: Versions::default(), by_partition, any: Notify::new() }
    }
}

impl Heard {
    /// Returns the signal of a partition, or of any.
    pub(crate) fn signal(&self, partition: Option<PartitionId>) -> &Notify {
        partition.map_or(&self.any, |partition| &self.by_partition[usize::from(partition.number())])
    }

    pub(crate) fn note(&self, partitions: impl IntoIterator<Item = PartitionId>) {
        for partition in partitions {
            self.versions.note(partition);
            self.signal(Some(partition)).notify_waiters();
        }
        self.any.notify_waiters();
    }
}

/// The watch of one feed.
#[derive(Debug, Default)]
pub(crate) struct Watch {
    /// The changes of this node's own copies.
    pub(crate) local: Versions,
    /// The nodes that know all of those, and wait for a notice.
    pub(crate) watchers: BTreeSet<NodeId>,
    pub(crate) heard: Arc<Heard>,
    /// The last notice of each other node.
    pub(crate) known: HashMap<NodeId, Stamp>,
    /// The last times at which it had a reader, and at which another node watched it.
    pub(crate) read_ms: Option<u64>,
    pub(crate) watched_ms: u64,
}

impl Watch {
    pub(crate) fn has_readers(&self) -> bool {
        Arc::strong_count(&self.heard) > 1
    }

    pub(crate) fn note_local(&self, partition: PartitionId) {
        self.local.note(partition);
        self.heard.note([partition]);
    }

    /// Returns the notice for a node that knows this stamp.
    pub(crate) fn notice(&self, prefix: &[u8], known: Option<Stamp>) -> FeedNews {
        let stamp = self.local.stamp();
        let changed = || PartitionId::all().filter(|partition| self.local.has_changed(*partition, known)).collect();
        FeedNews::Changed(prefix.into(), stamp, known.is_some_and(|known| known.0 == stamp.0).then(changed))
    }
}

/// The watches of a node, by the prefixes of their feeds.
#[derive(Debug, Default)]
pub(crate) struct FeedWatches {
    all: Mutex<HashMap<Vec<u8>, Watch>>,
    /// Whether there are any. Most writes check only this.
    has_any: AtomicBool,
}

impl FeedWatches {
    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut HashMap<Vec<u8>, Watch>) -> T) -> T {
        let mut all = self.all.lock();
        let result = work(&mut all);
        self.has_any.store(!all.is_empty(), Ordering::SeqCst);
        result
    }

    #[inline]
    pub(crate) fn has_any(&self) -> bool {
        self.has_any.load(Ordering::SeqCst)
    }
}
