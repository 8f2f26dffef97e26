//! Removes the oldest deletions from change feeds while a node is over its limit. Each evicted key leaves one behind, so they
//! would otherwise take all the room. A reader that has not passed them gets `RESET`.
//!
//! A round counts only the new entries. Once their sum is large it counts all again, because keys may have come back. That
//! takes long in a large feed, so rounds run beside eviction.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use replica::{ByteString, Context, PartitionId};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::Instant;

use crate::eviction::PARTITIONS_AT_ONCE;
use crate::feeds;
use crate::feeds::calls::{FeedCall, send};
use crate::pipeline::Host;

/// Deletions may take one part in this many of the limit. They are then cut to half of that.
const LIMIT_SHARE: u64 = 8;
/// A round is due after this time, or once one in `EVICTED_SHARE` keys, and at least `MIN_EVICTED`, have been evicted.
const ROUND_INTERVAL: Duration = Duration::from_secs(2);
const EVICTED_SHARE: u64 = 8;
const MIN_EVICTED: u64 = 64;

/// The dots that calls have looked at, by the feed's id and the partition.
type Progress = HashMap<(Option<u64>, PartitionId), Context>;
/// The bytes of deletions, by the number of bits of their age in milliseconds.
type Sizes = [u64; u64::BITS as usize];

#[derive(Default)]
struct Deletions {
    counted: Progress,
    counted_bytes: u64,
    /// The entries that were removed, or whose keys exist.
    checked: Progress,
}

#[derive(Default)]
pub(crate) struct FeedShrinker {
    /// A running round has these.
    deletions: Deletions,
    round: Option<JoinHandle<Deletions>>,
    /// The start of the last round, and the count of evicted keys then.
    started: Option<(Instant, u64)>,
    /// The last time at which keys had to be evicted.
    last_eviction: Option<Instant>,
}

impl FeedShrinker {
    /// Starts a round if one is due. If eviction has got far ahead of the last one, it first waits for that.
    pub(super) async fn keep_pace(&mut self, node: &Arc<Host>) {
        // A node that has not been evicting may be full of deletions. Those go before any key does.
        if self.last_eviction.is_none_or(|at| at.elapsed() > ROUND_INTERVAL) {
            self.shrink_now(false, node).await;
            if node.share_to_evict() == 0.0 {
                return;
            }
        }
        self.last_eviction = Some(Instant::now());
        if let Some((started_at, evicted)) = self.started {
            let is_behind =
                node.stats.evicted_keys().abs_diff(evicted) > (node.memory.keys() / EVICTED_SHARE).max(MIN_EVICTED);
            let is_idle =
                self.round.as_ref().is_none_or(JoinHandle::is_finished) && started_at.elapsed() > ROUND_INTERVAL;
            if !is_behind && !is_idle {
                return;
            }
        }
        self.finish().await;
        self.start(false, node);
    }

    /// Runs a round and waits for it. Returns whether that has made room.
    pub(super) async fn shrink_now(&mut self, may_remove_all: bool, node: &Arc<Host>) -> bool {
        let before = node.memory.stored_bytes();
        self.finish().await;
        if node.is_over_limit() {
            self.start(may_remove_all, node);
            self.finish().await;
        }
        node.memory.stored_bytes() < before
    }

    fn start(&mut self, removes_all: bool, node: &Arc<Host>) {
        self.started = Some((Instant::now(), node.stats.evicted_keys()));
        if !feeds::state(node).known.borrow().all.is_empty() {
            let max_bytes = if removes_all { 0 } else { node.data_limit().unwrap_or(u64::MAX) / LIMIT_SHARE };
            self.round = Some(spawn_local(std::mem::take(&mut self.deletions).shrink(max_bytes, Arc::clone(node))));
        }
    }

    async fn finish(&mut self) {
        if let Some(round) = self.round.take() {
            self.deletions = round.await.unwrap_or_default();
        }
    }
}

impl Deletions {
    async fn shrink(mut self, max_bytes: u64, node: Arc<Host>) -> Self {
        let now_ms = node.clock.now_ms();
        let count = |feed, counted| FeedCall::CountDeletions { feed, now_ms, counted };
        self.counted_bytes += in_all_feeds(&mut self.counted, &count, &node).await.iter().sum::<u64>();
        if self.counted_bytes <= max_bytes {
            return self;
        }
        self.counted = self.checked.clone();
        self.counted_bytes = 0;
        for (bits, bytes) in in_all_feeds(&mut self.counted, &count, &node).await.into_iter().enumerate() {
            if self.counted_bytes + bytes > max_bytes / 2 {
                let before_ms = if bits == 0 { u64::MAX } else { (now_ms + 1).saturating_sub(1 << (bits - 1)) };
                in_all_feeds(&mut self.checked, &|feed, checked| FeedCall::Shrink { feed, before_ms, checked }, &node)
                    .await;
                // The next round counts what is left, also in a partition that has failed.
                self.counted = self.checked.clone();
                self.counted_bytes = 0;
                break;
            }
            self.counted_bytes += bytes;
        }
        self
    }
}

/// Repeats a call to the end of each feed, in each partition of this node. Returns the sum of the sizes in the answers.
async fn in_all_feeds(progress: &mut Progress, call: &dyn Fn(ByteString, Context) -> FeedCall, node: &Host) -> Sizes {
    let feeds = feeds::state(node).known.borrow().all.clone();
    let view = node.view();
    let earlier = std::mem::take(progress);
    let sums = RefCell::new([0; u64::BITS as usize]);
    for feed in &feeds {
        let in_partition = async |partition| {
            let mut done = earlier.get(&(feed.id, partition)).cloned().unwrap_or_default();
            let mut has_more = true;
            while has_more {
                // A partition that fails goes on in the next round.
                let Ok(answer) = send(call(feed.prefix.clone().into(), done.clone()).to_request(partition), node).await
                else {
                    break;
                };
                let sizes: Vec<u64>;
                (done, has_more, sizes) = answer;
                sums.borrow_mut().iter_mut().zip(sizes).for_each(|(sum, bytes)| *sum += bytes);
            }
            ((feed.id, partition), done)
        };
        let partitions = PartitionId::all().filter(|partition| view.replicas(*partition).contains(node.id));
        progress.extend(
            stream::iter(partitions).map(&in_partition).buffer_unordered(PARTITIONS_AT_ONCE).collect::<Vec<_>>().await,
        );
    }
    sums.into_inner()
}
