//! Tells each reader of a prefix which partitions have changes of its keys.
//!
//! Keys without a hash tag are in every partition, so a reader of them would have to look at each write to its feed. In its
//! place one *router* for each feed does that. The readers only read where it has found their keys, and need no positions in
//! memory while they wait.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use replica::{Namespace, PartitionId};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::clients::feed_watches::Heard;
use crate::command::feed_reader::{DEFAULT_COUNT, FeedReader};
use crate::node::Node;
use crate::resp::Reply;

/// A router outlives its readers by this much, so that one which returns need not read every partition.
const LINGER_TIME: Duration = Duration::from_secs(30);

/// The partitions in which a reader has changes.
type Inbox = watch::Sender<BTreeSet<PartitionId>>;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The routers of a node, by the prefixes of their feeds. They serve the default database.
#[derive(Debug, Default)]
pub(crate) struct Routers(Mutex<HashMap<Vec<u8>, Arc<Router>>>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Starting,
    Running,
    Ended,
}

type ByPrefix = HashMap<Vec<u8>, Vec<Inbox>>;

#[derive(Debug, Default)]
struct Router {
    /// The inboxes by the length of their prefix, and by that prefix.
    inboxes: Mutex<BTreeMap<usize, ByPrefix>>,
    /// The partitions in which it has found a change of any key. A reader that returns must read those that it has missed.
    found: Arc<Heard>,
    stage: watch::Sender<Stage>,
}

impl Router {
    fn route(&self, partition: PartitionId, key: &[u8]) {
        let inboxes = lock(&self.inboxes);
        self.found.note([partition]);
        for (len, by_prefix) in inboxes.range(..=key.len()) {
            for inbox in by_prefix.get(&key[..*len]).into_iter().flatten() {
                inbox.send_modify(|partitions| _ = partitions.insert(partition));
            }
        }
    }

    /// Routes the changes of a feed until that fails, or nobody has needed it for a while.
    async fn run(&self, feed: &[u8], node: &Arc<Node>) -> Result<(), Reply> {
        let mut reader = FeedReader::open((Namespace::default(), feed), b"$", true, node).await?;
        self.stage.send_replace(Stage::Running);
        let mut needed_at = Instant::now();
        while needed_at.elapsed() < LINGER_TIME {
            if timeout(LINGER_TIME / 2, reader.changed()).await.is_ok() {
                let route = |partition, key: &[u8]| {
                    self.route(partition, key);
                    false
                };
                reader.read_where(DEFAULT_COUNT, route).await?;
            }
            if !lock(&self.inboxes).is_empty() {
                needed_at = Instant::now();
            }
        }
        Ok(())
    }
}

/// A reader's place in a router.
pub(super) struct Route {
    router: Arc<Router>,
    prefix: Vec<u8>,
    inbox: Inbox,
}

impl Route {
    /// Returns `None` if the router cannot start, as when a partition has no quorum.
    ///
    /// The reader misses nothing if it reads after this. The router's reads have a majority and write back, so what it has
    /// passed on before is in every later read.
    pub(super) async fn open(feed: &[u8], prefix: &[u8], node: &Arc<Node>) -> Option<Self> {
        let router = Arc::clone(lock(&node.feeds.routers.0).entry(feed.to_vec()).or_insert_with(|| start(feed, node)));
        let route = Self { router, prefix: prefix.to_vec(), inbox: Inbox::default() };
        let mut stage = route.router.stage.subscribe();
        {
            let mut inboxes = lock(&route.router.inboxes);
            inboxes.entry(prefix.len()).or_default().entry(prefix.to_vec()).or_default().push(route.inbox.clone());
        }
        let is_running = *stage.wait_for(|stage| *stage != Stage::Starting).await.ok()? == Stage::Running;
        is_running.then_some(route)
    }

    pub(super) fn found(&self) -> Arc<Heard> {
        Arc::clone(&self.router.found)
    }

    pub(super) fn has_ended(&self) -> bool {
        *self.router.stage.borrow() == Stage::Ended
    }

    /// Returns the partitions that have been routed here since the last call.
    pub(super) fn take(&self) -> BTreeSet<PartitionId> {
        self.inbox.send_replace(BTreeSet::new())
    }

    /// Waits until there is something to take, or the router has ended.
    pub(super) async fn changed(&self) {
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

fn start(feed: &[u8], node: &Arc<Node>) -> Arc<Router> {
    let router = Arc::<Router>::default();
    let (running, feed, node) = (Arc::clone(&router), feed.to_vec(), Arc::clone(node));
    tokio::spawn(async move {
        // Its readers then read for themselves, and so get the error if it concerns them.
        let _ = running.run(&feed, &node).await;
        lock(&node.feeds.routers.0).remove(&feed);
        running.stage.send_replace(Stage::Ended);
    });
    router
}
