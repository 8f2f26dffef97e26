//! Removes the oldest deletions from change feeds while a node is over its limit. Each evicted key leaves one behind, so they
//! would otherwise take all the room. A reader that has not passed them gets `RESET`.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use replica::{Capabilities, Context, PartitionId};

use crate::command::feed_calls::{FeedCall, send};
use crate::node::Node;
use crate::serve::eviction::PARTITIONS_AT_ONCE;

/// Deletions may take one part in this many of the limit. They are then cut to half of that.
const LIMIT_SHARE: u64 = 8;
/// They are measured again after this time, or once one in `EVICTED_SHARE` keys has been evicted.
const MEASURE_INTERVAL: Duration = Duration::from_secs(2);
const EVICTED_SHARE: u64 = 8;
/// The age from which deletions go is divided by this until enough have gone. Below the least age, all go.
const AGE_FACTOR: u64 = 4;
const MIN_AGE_MS: u64 = 50;

#[derive(Default)]
pub(in crate::serve) struct FeedShrinker {
    /// The time of the last measurement that found little, and the count of evicted keys then.
    measured: Option<(Instant, u64)>,
    /// The time before which the last round has removed all deletions.
    removed_until_ms: u64,
    /// The dots that have been checked, by the feed's id and the partition.
    checked: HashMap<(Option<u64>, PartitionId), Context>,
}

/// Returns the partitions in which this node can shrink feeds.
fn partitions(node: &Node) -> Vec<PartitionId> {
    if node.feeds.known.borrow().all.is_empty() || !node.peers.all_have(Capabilities::FEED_LIMITS) {
        return Vec::new();
    }
    let view = node.view();
    PartitionId::all().filter(|partition| view.replicas(*partition).contains(node.id)).collect()
}

async fn deletion_bytes(node: &Node) -> u64 {
    let calls = stream::iter(partitions(node)).map(|it| send::<u64>(FeedCall::DeletionBytes.to_request(it), node));
    calls.buffer_unordered(PARTITIONS_AT_ONCE).fold(0, async |sum, bytes| sum + bytes.unwrap_or(0)).await
}

impl FeedShrinker {
    /// Removes old deletions if they exceed their share. Returns whether it did.
    pub(super) async fn shrink_if_large(&mut self, node: &Node) -> bool {
        let evicted = node.stats.evicted_keys();
        if let Some((at, evicted_then)) = self.measured
            && at.elapsed() < MEASURE_INTERVAL
            && evicted.abs_diff(evicted_then) <= node.memory.keys() / EVICTED_SHARE
        {
            return false;
        }
        let share = node.data_limit().unwrap_or(u64::MAX) / LIMIT_SHARE;
        let before = deletion_bytes(node).await;
        let retention_s = node.feeds.known.borrow().all.iter().map(|feed| feed.retention_s).max().unwrap_or(0);
        let mut age_ms = node.clock.now_ms().saturating_sub(self.removed_until_ms).min(retention_s * 1_000).max(1);
        let mut bytes = before;
        while before > share && bytes > share / 2 && age_ms > 0 {
            age_ms = if age_ms < MIN_AGE_MS { 0 } else { age_ms / AGE_FACTOR };
            self.remove_deletions(age_ms, node).await;
            bytes = deletion_bytes(node).await;
        }
        self.measured = (bytes >= before).then(|| (Instant::now(), evicted));
        bytes < before
    }

    /// The last resort of a cache that has no key to evict. Returns whether it has made room.
    pub(super) async fn remove_all_deletions(&mut self, node: &Node) -> bool {
        if !node.is_over_limit() {
            return false;
        }
        let before = node.memory.stored_bytes();
        self.remove_deletions(0, node).await;
        node.memory.stored_bytes() < before
    }

    async fn remove_deletions(&mut self, age_ms: u64, node: &Node) {
        self.removed_until_ms = node.clock.now_ms().saturating_sub(age_ms);
        let feeds = node.feeds.known.borrow().all.clone();
        let earlier = std::mem::take(&mut self.checked);
        for feed in &feeds {
            let shrink = async |partition| {
                let mut checked = earlier.get(&(feed.id, partition)).cloned().unwrap_or_default();
                let mut has_more = true;
                while has_more {
                    let call = FeedCall::Shrink { feed: feed.prefix.clone().into(), age_ms, checked: checked.clone() };
                    // A partition that fails is tried the next time.
                    let Ok(progress) = send(call.to_request(partition), node).await else { break };
                    (checked, has_more) = progress;
                }
                ((feed.id, partition), checked)
            };
            let calls = stream::iter(partitions(node)).map(&shrink).buffer_unordered(PARTITIONS_AT_ONCE);
            self.checked.extend(calls.collect::<Vec<_>>().await);
        }
    }
}
