//! The readers that wait at the router of each feed, and the partitions that it has found for them.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use replica::PartitionId;
use tokio::sync::watch;

use crate::feeds::watches::Heard;

/// The partitions in which a reader has changes.
type Inbox = watch::Sender<BTreeSet<PartitionId>>;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

/// The routers of a node, by the prefixes of their feeds. They serve the default database.
#[derive(Debug, Default)]
pub(crate) struct Routers(Mutex<HashMap<Vec<u8>, Arc<Router>>>);

impl Routers {
    pub(crate) fn get_or_start(&self, feed: &[u8], start: impl FnOnce() -> Arc<Router>) -> Arc<Router> {
        Arc::clone(lock(&self.0).entry(feed.to_vec()).or_insert_with(start))
    }

    /// Removes the router of a feed, and tells its readers.
    pub(crate) fn end(&self, feed: &[u8]) {
        let removed = lock(&self.0).remove(feed);
        if let Some(router) = removed {
            router.stage.send_replace(Stage::Ended);
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Starting,
    Running,
    Ended,
}

type ByPrefix = HashMap<Vec<u8>, Vec<Inbox>>;

#[derive(Debug, Default)]
pub(crate) struct Router {
    /// The inboxes by the length of their prefix, and by that prefix.
    inboxes: Mutex<BTreeMap<usize, ByPrefix>>,
    /// The partitions in which it has found a change of any key. A reader that returns must read those that it has missed.
    found: Arc<Heard>,
    stage: watch::Sender<Stage>,
}

impl Router {
    pub(crate) fn route(&self, partition: PartitionId, key: &[u8]) {
        let inboxes = lock(&self.inboxes);
        self.found.note([partition]);
        for (len, by_prefix) in inboxes.range(..=key.len()) {
            for inbox in by_prefix.get(&key[..*len]).into_iter().flatten() {
                inbox.send_modify(|partitions| _ = partitions.insert(partition));
            }
        }
    }

    pub(crate) fn note_running(&self) {
        self.stage.send_replace(Stage::Running);
    }

    pub(crate) fn has_readers(&self) -> bool {
        !lock(&self.inboxes).is_empty()
    }
}

/// A reader's place in a router.
pub(crate) struct Route {
    router: Arc<Router>,
    prefix: Vec<u8>,
    inbox: Inbox,
}

impl Route {
    /// Returns `None` if the router cannot start, as when a partition has no quorum.
    ///
    /// The reader misses nothing if it reads after this. The router's reads have a majority and write back, so what it has
    /// routed before is in every later read.
    pub(crate) async fn open(router: Arc<Router>, prefix: &[u8]) -> Option<Self> {
        let route = Self { router, prefix: prefix.to_vec(), inbox: Inbox::default() };
        let mut stage = route.router.stage.subscribe();
        {
            let mut inboxes = lock(&route.router.inboxes);
            inboxes.entry(prefix.len()).or_default().entry(prefix.to_vec()).or_default().push(route.inbox.clone());
        }
        let is_running = *stage.wait_for(|stage| *stage != Stage::Starting).await.ok()? == Stage::Running;
        is_running.then_some(route)
    }

    pub(crate) fn found(&self) -> Arc<Heard> {
        Arc::clone(&self.router.found)
    }

    pub(crate) fn has_ended(&self) -> bool {
        *self.router.stage.borrow() == Stage::Ended
    }

    /// Returns the partitions that have been routed here since the last call.
    pub(crate) fn take(&self) -> BTreeSet<PartitionId> {
        self.inbox.send_replace(BTreeSet::new())
    }

    /// Waits until there is something to take, or the router has ended.
    pub(crate) async fn changed(&self) {
        let (mut inbox, mut stage) = (self.inbox.subscribe(), self.router.stage.subscribe());
        tokio::select! {
            _ = inbox.wait_for(|partitions| !partitions.is_empty()) => {}
            _ = stage.wait_for(|stage| *stage == Stage::Ended) => {}
        }
    }
}

impl Drop for Route {
    fn drop(&mut self) {
        let mut inboxes = lock(&self.router.inboxes);
        let Some(by_prefix) = inboxes.get_mut(&self.prefix.len()) else { return };
        let Some(same_prefix) = by_prefix.get_mut(&self.prefix) else { return };
        same_prefix.retain(|inbox| !inbox.same_channel(&self.inbox));
        if same_prefix.is_empty() {
            by_prefix.remove(&self.prefix);
        }
        if by_prefix.is_empty() {
            inboxes.remove(&self.prefix.len());
        }
    }
}
