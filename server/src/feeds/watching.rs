//! Applies the cluster's [feeds](crate::feeds::definitions) to this node, and connects their
//! [watches](crate::feeds::watches) to those of the others.

use std::sync::Arc;
use std::time::Duration;

use replica::wal::Changes;
use replica::{Decisions, NodeId, PartitionId, Undecided};

use crate::cluster::mailbox::ToWorker;
use crate::cluster::peer::PeerFrame;
use crate::cluster::peer::news::FeedNews;
use crate::feeds;
use crate::feeds::definitions::{self, Feeds, Ids};
use crate::feeds::watches::{Heard, Watch};
use crate::pipeline::Host;

/// Watches are renewed at this interval.
const RENEWAL_S: u64 = 5;
/// A watch outlives its readers by this much, so that one which returns need not read every partition.
const LINGER_MS: u64 = 30_000;
/// The least time between two notices of one node.
const NOTICE_PAUSE: Duration = Duration::from_millis(5);

pub(crate) fn apply_feeds(node: &Host, decisions: &Decisions) {
    let (feeds, before) = (Feeds::of(decisions), feeds::state(node).known.borrow().clone());
    // The workers are told first: whatever follows from the new state reaches them later.
    for worker in (0..node.workers()).filter(|_| feeds.prefixes() != before.prefixes()) {
        node.send_to_worker(worker, ToWorker::Feeds(feeds.prefixes()));
    }
    let has_other_ids = feeds.ids() != before.ids();
    if feeds != before {
        feeds::state(node).known.send_replace(feeds);
    }
    if has_other_ids {
        wake_feed_readers(node);
    }
}

/// Makes the readers of all feeds read every partition, because notices may have been lost.
pub(crate) fn wake_feed_readers(node: &Host) {
    feeds::state(node).known.send_modify(|_| {});
    feeds::state(node).watches.with(|all| {
        for (prefix, watch) in all.iter().filter(|(_, watch)| watch.read_ms.is_some()) {
            watch.heard.note(PartitionId::all());
            watch_others(node, prefix, watch);
        }
    });
}

/// Gives a feed a new id, or removes its id.
pub(crate) fn set_feed_id(node: &Arc<Host>, prefix: &[u8], has_id: bool) -> Result<(), Undecided> {
    let (id, mut outcome) = (has_id.then(|| fastrand::u64(..).to_le_bytes()), Ok(()));
    let id = id.as_ref().map(|id| &id[..]);
    node.with_cluster(|cluster, _, out| outcome = cluster.decide(&definitions::name_of(prefix), id, out));
    outcome
}

/// Edits the list of started feeds.
pub(crate) fn edit_started_feeds(node: &Arc<Host>, edit: impl FnOnce(&mut Ids)) -> Result<(), Undecided> {
    let mut outcome = Ok(());
    node.with_cluster(|cluster, _, out| {
        let mut started = Feeds::of(cluster.decisions()).started;
        edit(&mut started);
        outcome = cluster.decide(definitions::STARTED, definitions::encode(&started).as_deref(), out);
    });
    outcome
}

/// Returns the changes of a feed. They are kept current for as long as the caller holds them.
pub(crate) fn watch_feed(node: &Host, prefix: &[u8]) -> Arc<Heard> {
    feeds::state(node).watches.with(|all| {
        let watch = all.entry(prefix.to_vec()).or_default();
        if !watch.has_readers() {
            watch_others(node, prefix, watch);
        }
        watch.read_ms = Some(node.now_ms());
        Arc::clone(&watch.heard)
    })
}

fn watch_others(node: &Host, prefix: &[u8], watch: &Watch) {
    node.view().alive.iter().filter(|peer| **peer != node.id).for_each(|peer| watch_node(node, *peer, prefix, watch));
}

fn watch_node(node: &Host, peer: NodeId, prefix: &[u8], watch: &Watch) {
    node.peers.send(peer, &PeerFrame::Feed(FeedNews::Watch(prefix.into(), watch.known.get(&peer).copied())));
}

/// Wakes the readers of the feeds that a batch changes, here and on the nodes that watch this one.
pub(crate) fn wake_feeds(node: &Host, changes: Changes<'_>) {
    let mut changed = changes.feeds().peekable();
    if changed.peek().is_none() {
        return;
    }
    feeds::state(node).watches.with(|all| {
        for (prefix, partition) in changed {
            let Some(watch) = all.get_mut(prefix) else { continue };
            watch.note_local(partition);
            for peer in std::mem::take(&mut watch.watchers) {
                let notice = FeedNews::Changed(prefix.into(), watch.local.stamp(), Some(vec![partition]));
                node.peers.send(peer, &PeerFrame::Feed(notice));
            }
        }
    });
}

pub(crate) fn handle_feed_news(node: &Arc<Host>, from: NodeId, news: FeedNews) {
    feeds::state(node).watches.with(|all| match news {
        FeedNews::Watch(prefix, known) => {
            let watch = all.entry(prefix.0.clone()).or_default();
            watch.watched_ms = node.now_ms();
            if known == Some(watch.local.stamp()) {
                watch.watchers.insert(from);
            } else {
                watch.watchers.remove(&from);
                node.peers.send(from, &PeerFrame::Feed(watch.notice(&prefix.0, known)));
            }
        }
        FeedNews::Changed(prefix, stamp, partitions) => {
            let Some(watch) = all.get_mut(&prefix.0) else { return };
            watch.known.insert(from, stamp);
            watch.heard.note(partitions.unwrap_or_else(|| PartitionId::all().collect()));
            let node = Arc::clone(node);
            tokio::spawn(async move {
                tokio::time::sleep(NOTICE_PAUSE).await;
                feeds::state(&node).watches.with(|all| {
                    let watch = all.get(&prefix.0).filter(|watch| watch.has_readers());
                    watch.into_iter().for_each(|watch| watch_node(&node, from, &prefix.0, watch));
                });
            });
        }
    });
}

/// Renews and expires watches. It is called once a second.
pub(crate) fn renew_feed_watches(node: &Host) {
    let now_ms = node.now_ms();
    feeds::state(node).watches.with(|all| {
        all.retain(|prefix, watch| {
            if watch.has_readers() {
                watch.read_ms = Some(now_ms);
                if (now_ms / 1_000).is_multiple_of(RENEWAL_S) {
                    watch_others(node, prefix, watch);
                }
            } else if watch.read_ms.take_if(|ms| now_ms > *ms + LINGER_MS).is_some() {
                watch.heard = Arc::default();
            }
            watch.read_ms.is_some() || now_ms < watch.watched_ms + LINGER_MS
        });
    });
}
