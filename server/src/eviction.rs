//! Evicts keys while a node is over `maxmemory` or `maxdisk`.
//!
//! A round samples the partitions that the node owns, and removes the best candidates from the node's own copy. So a node
//! evicts only what frees its own memory, whichever nodes it can reach. History goes first, and then the records that clients
//! no longer see, such as expired keys that wait for an unreachable owner. Each removal replicates.
//!
//! Imports: `pipeline` and earlier rooms, `types`, `moves`, `feeds`, `history`.

mod feeds;
pub(crate) mod sample;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use replica::PartitionId;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::base::config::EvictionPolicy;
use crate::base::tasks::Task;
use crate::cluster::mailbox::{ToWorker, worker_of};
use crate::cluster::slots::Footprint;
use crate::pipeline::Host;
use crate::{eviction, history};

use feeds::FeedShrinker;

/// The most keys that a round evicts, and how many it samples for each.
const ROUND_KEYS: usize = 512;
const SAMPLES_PER_KEY: usize = 8;
/// The least size of a sample, and of the part of it that one partition is asked for.
const MIN_SAMPLES: usize = 64;
const PARTITION_SAMPLES: usize = 16;
/// A sampled key may have to be read from disk. Of large keys the least sample has about this size, or this many.
const MIN_SAMPLE_BYTES: u64 = 4 * 1024 * 1024;
const MIN_LARGE_SAMPLES: usize = 5;
/// The number of partitions that are asked at once.
const PARTITIONS_AT_ONCE: usize = 32;

/// Evicts until the node is below its limits, or nothing more can be evicted. Returns whether it is below them.
pub(crate) async fn make_room(node: &Arc<Host>, feeds: &mut FeedShrinker) -> bool {
    let mut has_made_room = true;
    while has_made_room && node.share_to_evict() > 0.0 && node.may_make_room() {
        feeds.keep_pace(node).await;
        let may_evict = node.config.eviction() != EvictionPolicy::Noeviction;
        has_made_room = node.share_to_evict() == 0.0
            || history::sweep::make_room(node).await
            || (may_evict && evict_round(node).await)
            || feeds.shrink_now(may_evict, node).await;
        node.memory.is_eviction_stuck.store(!has_made_room && node.is_over_limit(), Ordering::Relaxed);
        node.memory.eviction_done.notify_waiters();
    }
    !node.is_over_limit()
}

/// Evicts some keys. Returns whether it did, or there was no need any more.
async fn evict_round(node: &Host) -> bool {
    let wanted = ((node.share_to_evict() * node.memory.keys() as f64).ceil() as usize).clamp(1, ROUND_KEYS);
    let view = node.view();
    let fitting = MIN_SAMPLE_BYTES.saturating_mul(node.memory.keys()) / node.memory.stored_bytes().max(1);
    let least = (fitting as usize).clamp(MIN_LARGE_SAMPLES, MIN_SAMPLES);
    let samples = least.max(wanted * SAMPLES_PER_KEY.min(least));
    let is_owned = |partition: &PartitionId| view.replicas(*partition).contains(node.id);
    let mut partitions: Vec<_> = PartitionId::all().take(node.slots.partitions().into()).filter(is_owned).collect();
    fastrand::shuffle(&mut partitions);
    let count = PARTITION_SAMPLES.max(samples / partitions.len().max(1)) as u32;
    let mut pool = Vec::new();
    let mut batches = partitions.chunks(PARTITIONS_AT_ONCE).peekable();
    while let Some(partitions) = batches.next() {
        let pending = partitions.iter().map(|it| node.ask(sample::sample_request(*it, count, node.config.eviction())));
        for (partition, answer) in partitions.iter().zip(join_all(pending).await) {
            pool.extend(sample::candidates_in(&answer).into_iter().map(|(rank, key)| (rank, *partition, key.0)));
        }
        if pool.len() < samples && batches.peek().is_some() {
            continue;
        }
        pool.sort_unstable();
        let at_once = wanted.min(pool.len().div_ceil(SAMPLES_PER_KEY));
        // If the best candidates cannot be evicted, the next ones are tried.
        while !pool.is_empty() {
            let best = pool.split_off(pool.len().saturating_sub(at_once));
            let evicted = evict(best.into_iter().rev().map(|(_, partition, key)| (partition, key)), node).await;
            if evicted > 0 || node.share_to_evict() == 0.0 {
                return true;
            }
        }
    }
    false
}

/// Has the workers evict these keys, and returns how many they removed.
async fn evict(keys: impl Iterator<Item = (PartitionId, Vec<u8>)>, node: &Host) -> usize {
    let keys: Vec<_> = keys.collect();
    // A key that is evicted in transit could be left with a part of its cells, so it is brought home first.
    let Ok(_pass) = node.pass(&Footprint::Keys(keys.iter().map(|(_, name)| name.clone()).collect()), None).await else {
        return 0;
    };
    let mut by_worker = vec![Vec::new(); node.workers()];
    for (found_in, name) in keys {
        let home = node.slots.partition_of_stored(&name);
        if home != found_in && node.slots.is_moving() {
            by_worker[worker_of(home, node.workers())].push((home, name.clone()));
        }
        by_worker[worker_of(found_in, node.workers())].push((found_in, name));
    }
    let pending = by_worker.into_iter().enumerate().filter(|(_, keys)| !keys.is_empty()).map(|(worker, keys)| {
        let (done, evicted) = oneshot::channel();
        node.send_to_worker(worker, ToWorker::Evict(keys, done));
        evicted
    });
    join_all(pending).await.into_iter().flatten().sum()
}

/// The pause after a round that found nothing to evict.
const EVICTION_RETRY_TIME: Duration = Duration::from_millis(250);

/// Evicts keys while the node is over `maxmemory` or `maxdisk`.
pub(crate) async fn run(task: Task, node: &Arc<Host>) {
    let mut feeds = eviction::FeedShrinker::default();
    loop {
        if node.memory.is_eviction_stuck.load(Ordering::Relaxed) {
            sleep(EVICTION_RETRY_TIME).await;
        }
        while !node.is_over_limit() || !node.may_make_room() {
            node.memory.is_eviction_stuck.store(false, Ordering::Relaxed);
            node.memory.eviction_done.notify_waiters();
            node.memory.eviction_needed.notified().await;
        }
        task.start_round();
        let is_stuck = !eviction::make_room(node, &mut feeds).await;
        task.finish_round(is_stuck.then(|| "the node is over its limit, and no key can be evicted".to_owned()));
    }
}
