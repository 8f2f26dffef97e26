//! Applies the cluster's [feeds](crate::keyspace::feeds) to this node, and connects their
//! [watches](crate::clients::feed_watches) to those of the others.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use replica::wal::Changes;
use replica::{Capabilities, Decisions, NodeId, PartitionId, Undecided};
use tokio::sync::watch;

use crate::clients::feed_routes::Routers;
use crate::clients::feed_watches::{FeedNews, FeedWatches, Heard, Watch};
use crate::keyspace::feeds::short_cursor::BaseName;
use crate::keyspace::feeds::{self, Feeds, Ids};
use crate::node::Node;
use crate::node::mailbox::ToWorker;
use crate::peer::PeerFrame;

/// Watches are renewed at this interval.
const RENEWAL_S: u64 = 5;
/// A watch outlives its readers by this much, so that one which returns need not read every partition.
const LINGER_MS: u64 = 30_000;
/// The least time between two notices of one node.
const NOTICE_PAUSE: Duration = Duration::from_millis(5);

#[derive(Debug, Default)]
pub(crate) struct NodeFeeds {
    /// Receivers are also woken by a change of the members.
    pub(crate) known: watch::Sender<Feeds>,
    pub(crate) watches: FeedWatches,
    pub(crate) routers: Routers,
    /// The pages that this node's readers have asked partitions for.
    pub(crate) reads: AtomicU64,
    /// The last base of cursors that this node has stored, by the prefix of its feed.
    pub(crate) latest_bases: tokio::sync::Mutex<HashMap<Vec<u8>, BaseName>>,
}

impl Node {
    pub(super) fn apply_feeds(&self, decisions: &Decisions) {
        let (feeds, before) = (Feeds::of(decisions), self.feeds.known.borrow().clone());
        // The workers are told first: whatever follows from the new state reaches them later.
        for worker in (0..self.workers()).filter(|_| feeds.prefixes() != before.prefixes()) {
            self.send_to_worker(worker, ToWorker::Feeds(feeds.prefixes()));
        }
        let has_other_ids = feeds.ids() != before.ids();
        if feeds != before {
            self.feeds.known.send_replace(feeds);
        }
        if has_other_ids {
            self.wake_feed_readers();
        }
    }

    /// Makes the readers of all feeds read every partition, because notices may have been lost.
    pub(super) fn wake_feed_readers(&self) {
        self.feeds.known.send_modify(|_| {});
        self.feeds.watches.with(|all| {
            for (prefix, watch) in all.iter().filter(|(_, watch)| watch.read_ms.is_some()) {
                watch.heard.note(PartitionId::all());
                self.watch_others(prefix, watch);
            }
        });
    }

    /// Returns why a node with these capabilities cannot be a peer.
    pub(crate) fn refusal_of_peer(&self, theirs: Capabilities) -> Option<String> {
        let why = "this cluster has a change feed, and a node of an earlier release would not write to it: upgrade it";
        let lacks_feeds = !theirs.has(Capabilities::FEEDS) && !self.feeds.known.borrow().all.is_empty();
        self.slots.refusal_of_peer(theirs).or(lacks_feeds.then(|| why.to_owned()))
    }

    /// Gives a feed a new id, or removes its id.
    pub(crate) fn set_feed_id(self: &Arc<Self>, prefix: &[u8], has_id: bool) -> Result<(), Undecided> {
        let (id, mut outcome) = (has_id.then(|| fastrand::u64(..).to_le_bytes()), Ok(()));
        let id = id.as_ref().map(|id| &id[..]);
        self.with_cluster(|cluster, _, out| outcome = cluster.decide(&feeds::name_of(prefix), id, out));
        outcome
    }

    /// Edits the list of started feeds.
    pub(crate) fn edit_started_feeds(self: &Arc<Self>, edit: impl FnOnce(&mut Ids)) -> Result<(), Undecided> {
        let mut outcome = Ok(());
        self.with_cluster(|cluster, _, out| {
            let mut started = Feeds::of(cluster.decisions()).started;
            edit(&mut started);
            outcome = cluster.decide(feeds::STARTED, feeds::encode(&started).as_deref(), out);
        });
        outcome
    }

    /// Returns the changes of a feed. They are kept current for as long as the caller holds them.
    pub(crate) fn watch_feed(&self, prefix: &[u8]) -> Arc<Heard> {
        self.feeds.watches.with(|all| {
            let watch = all.entry(prefix.to_vec()).or_default();
            if !watch.has_readers() {
                self.watch_others(prefix, watch);
            }
            watch.read_ms = Some(self.now_ms());
            Arc::clone(&watch.heard)
        })
    }

    fn watch_others(&self, prefix: &[u8], watch: &Watch) {
        self.view()
            .alive
            .iter()
            .filter(|node| **node != self.id)
            .for_each(|node| self.watch_node(*node, prefix, watch));
    }

    fn watch_node(&self, node: NodeId, prefix: &[u8], watch: &Watch) {
        self.peers.send(node, &PeerFrame::Feed(FeedNews::Watch(prefix.into(), watch.known.get(&node).copied())));
    }

    /// Wakes the readers of the feeds that a batch changes, here and on the nodes that watch this one.
    pub(super) fn wake_feeds(&self, changes: Changes<'_>) {
        let mut changed = changes.feeds().peekable();
        if changed.peek().is_none() {
            return;
        }
        self.feeds.watches.with(|all| {
            for (prefix, partition) in changed {
                let Some(watch) = all.get_mut(prefix) else { continue };
                watch.note_local(partition);
                for node in std::mem::take(&mut watch.watchers) {
                    let notice = FeedNews::Changed(prefix.into(), watch.local.stamp(), Some(vec![partition]));
                    self.peers.send(node, &PeerFrame::Feed(notice));
                }
            }
        });
    }

    pub(crate) fn handle_feed_news(self: &Arc<Self>, from: NodeId, news: FeedNews) {
        self.feeds.watches.with(|all| match news {
            FeedNews::Watch(prefix, known) => {
                let watch = all.entry(prefix.0.clone()).or_default();
                watch.watched_ms = self.now_ms();
                if known == Some(watch.local.stamp()) {
                    watch.watchers.insert(from);
                } else {
                    watch.watchers.remove(&from);
                    self.peers.send(from, &PeerFrame::Feed(watch.notice(&prefix.0, known)));
                }
            }
            FeedNews::Changed(prefix, stamp, partitions) => {
                let Some(watch) = all.get_mut(&prefix.0) else { return };
                watch.known.insert(from, stamp);
                watch.heard.note(partitions.unwrap_or_else(|| PartitionId::all().collect()));
                let node = Arc::clone(self);
                tokio::spawn(async move {
                    tokio::time::sleep(NOTICE_PAUSE).await;
                    node.feeds.watches.with(|all| {
                        let watch = all.get(&prefix.0).filter(|watch| watch.has_readers());
                        watch.into_iter().for_each(|watch| node.watch_node(from, &prefix.0, watch));
                    });
                });
            }
        });
    }

    /// Renews and expires watches. It is called once a second.
    pub(crate) fn renew_feed_watches(&self) {
        let now_ms = self.now_ms();
        self.feeds.watches.with(|all| {
            all.retain(|prefix, watch| {
                if watch.has_readers() {
                    watch.read_ms = Some(now_ms);
                    if (now_ms / 1_000).is_multiple_of(RENEWAL_S) {
                        self.watch_others(prefix, watch);
                    }
                } else if watch.read_ms.take_if(|ms| now_ms > *ms + LINGER_MS).is_some() {
                    watch.heard = Arc::default();
                }
                watch.read_ms.is_some() || now_ms < watch.watched_ms + LINGER_MS
            });
        });
    }
}
