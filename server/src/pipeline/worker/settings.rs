//! Derives the replica core's settings from the node's configuration.

use replica::{RetryPolicy, Settings};

use crate::base::budget;
use crate::base::config::storage::Durability;
use crate::base::os::memory::{available_bytes, set_frugal};
use crate::cluster::mailbox::worker_of;
use crate::pipeline::Host;

/// Work on more records than this, about 10 ms of it, leaves the worker's thread.
const JOB_RECORDS: u64 = 16_384;

/// With less, a worker would spend its time on checkpoints.
const MIN_CACHE_BYTES: usize = 1024 * 1024;

/// The pace of the first scrub if the keys have a limit, or the disk is nearly full: until it ends, their size is not known.
const FIRST_SCRUB_BYTES_PER_S: u64 = 128 * 1024 * 1024;

/// A worker's part of a limit or a rate of the node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Share(f64);

impl Share {
    /// The part that the workers divide equally, whatever they hold. One with few keys must still be able to take more.
    const EQUAL_PART: f64 = 0.25;

    /// Spread keys load all workers alike. Gathered ones are on one worker, which gets most of each limit.
    pub(super) fn of_worker(node: &Host, worker: usize) -> Self {
        let equal = 1.0 / node.workers() as f64;
        if let Some(partition) = node.slots.only_partition() {
            let has_keys = worker == worker_of(partition, node.workers());
            return Self(if has_keys { 1.0 } else { Self::EQUAL_PART * equal });
        }
        match node.memory.share_of_keys(worker) {
            Some(held) if node.slots.if_ruled().is_some() => {
                Self(Self::EQUAL_PART * equal + (1.0 - Self::EQUAL_PART) * held)
            }
            _ => Self(equal),
        }
    }

    pub(crate) fn of(self, total: u64) -> u64 {
        (total as f64 * self.0) as u64
    }
}

/// Returns the limit of one worker's table. The default is a quarter of the machine's memory, and at most a part of
/// `maxmemory` that leaves room for checkpoints and the engine's cache.
pub(crate) fn cache_bytes(node: &Host, share: Share) -> usize {
    let total_bytes = match (node.config.cache_bytes.get(), node.config.max_memory.get()) {
        (0, 0) => available_bytes() / 4,
        (0, limit) => (available_bytes() / 4).min(limit / 3),
        (bytes, _) => bytes,
    };
    (share.of(total_bytes) as usize).max(MIN_CACHE_BYTES)
}

/// Makes the engine's cache and the allocator follow `maxmemory`.
pub(super) fn limit_process_memory(node: &Host) {
    let limit = Some(node.config.max_memory.get()).filter(|limit| *limit > 0);
    node.disk.limit_cache(limit.map_or(u64::MAX, |limit| limit / 8));
    set_frugal(limit.is_some());
}

/// Returns one worker's share of `waiting-max-bytes`.
pub(super) fn waiting_limit_bytes(node: &Host, share: Share) -> u64 {
    let total_bytes = match node.config.waiting_max_bytes.get() {
        0 if node.options.is_in_memory() => 256 << 20,
        0 => 4 << 30,
        bytes => bytes,
    };
    share.of(total_bytes)
}

pub(crate) fn settings(node: &Host, share: Share) -> Settings {
    let durability = match node.options.durability {
        _ if node.options.promises_no_disk() => replica::Durability::Volatile,
        Durability::Always => replica::Durability::Flushed,
        Durability::Interval | Durability::None => replica::Durability::Applied,
    };
    let needs_size = node.has_data_limit() || node.disk.space.level().is_low();
    // Each worker adds this much to the node's pace.
    let scrub_bytes_per_s = match needs_size && node.storage.live_bytes.total().is_none() {
        true => FIRST_SCRUB_BYTES_PER_S,
        false => Settings::default().scrub_bytes_per_s,
    };
    let repeats_writes = match node.config.retry_writes.get() {
        0 => RetryPolicy::Never,
        _ if node.can_propose() => RetryPolicy::Once,
        _ => RetryPolicy::IfGone,
    };
    // While a member runs release 0.6.0, this node can still go back to it.
    let block_bytes = if node.are_all_members_current() { node.config.block_bytes.get() as usize } else { 0 };
    if block_bytes > 0 {
        node.disk.expect_blocks();
    }
    Settings {
        durability,
        block_bytes,
        shortens_deltas: node.are_all_members_current(),
        timeout_ms: node.config.timeout_ms.get(),
        repeats_writes,
        stand_in_bytes: share.of(node.config.stand_in_bytes.get()),
        log_bytes: share.of(node.config.log_max_bytes.get()),
        request_bytes: budget::limit(node),
        expiry_grace_ms: node.config.expiry_grace_ms.get(),
        job_records: Some(JOB_RECORDS),
        scrub_bytes_per_s: share.of(scrub_bytes_per_s * node.workers() as u64),
        ..Settings::default()
    }
}
