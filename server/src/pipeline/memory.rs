//! The size of a node's keys, its limits (`maxmemory`, `maxdisk`), and how recently and often keys were used.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize};
use std::time::Duration;

use parking_lot::RwLock;
use replica::{Evictable, Usage};
use tokio::sync::Notify;

use crate::base::config::EvictionPolicy;
use crate::base::resp::Reply;
use crate::pipeline::Host;

/// The memory of a node's partitions without any key.
const EMPTY_BYTES: u64 = 1 << 20;
/// The memory of a record in the table besides its bytes.
const RECORD_BYTES: u64 = 12;
/// About the size of a processor's last cache. With fewer keys than that, prefetching them costs more than it saves.
const PROCESSOR_CACHE_BYTES: u64 = 16 * 1024 * 1024;
/// Spare room and fragmentation add at least this part to the records of a table.
const SPARE_DIVISOR: u64 = 2;
/// The longest that a command waits for a checkpoint. After that the disk's backlog limits the writers.
const MAX_CHECKPOINT_WAIT: Duration = Duration::from_secs(1);
/// Eviction goes on to one part in this many below the limit, so that not every write waits for it.
const SLACK_DIVISOR: u64 = 64;

/// The keys that a slot move has stored and not yet removed take at most this many times its largest batch, besides the notes that it keeps in
/// each partition.
const TRANSIT_BATCHES: u64 = 16;
const TRANSIT_NOTE_BYTES: u64 = 1 << 20;

/// The table of key use has one counter for this many bytes of the limit, within these bounds.
const BYTES_PER_COUNTER: u64 = 64;
const COUNTERS: std::ops::RangeInclusive<u64> = 1 << 16..=1 << 26;
/// The resolution of access times.
const TICK_MS: u64 = 10;
/// The frequency counter of a new key, and how much less likely each further step is, as in Redis.
const NEW_FREQUENCY: u32 = 5;
const FREQUENCY_FACTOR: u32 = 10;

/// The size of one worker's keys. It has a cache line of its own.
#[derive(Debug, Default)]
#[repr(align(64))]
struct WorkerUsage {
    bytes: AtomicU64,
    /// The memory that the records take in the table, without its spare room.
    table_bytes: AtomicU64,
    keys: AtomicU64,
    coordinated_keys: AtomicU64,
    is_checkpoint_behind: AtomicBool,
    has_checkpoint_waiting: AtomicBool,
}

/// The shared state of a node's memory limit.
#[derive(Debug)]
pub(crate) struct Memory {
    by_worker: Box<[WorkerUsage]>,
    /// Whether all records stay in the table. Its spare room then counts too, because no other limit bounds it.
    is_in_memory: bool,
    /// The bytes that do not count towards a limit while keys move between slots.
    transit_bytes: AtomicU64,
    /// Whether the last round of eviction found nothing to evict.
    pub(crate) is_eviction_stuck: AtomicBool,
    /// Notified when a limit may be exceeded, and when eviction has made room or given up.
    pub(crate) eviction_needed: Notify,
    pub(crate) eviction_done: Notify,
    access_table: RwLock<AccessTable>,
    /// The number of workers with too many dirty records, and the notification of its changes.
    workers_behind: AtomicUsize,
    checkpoint_done: Notify,
}

/// An estimate of when, or how often, each key was used. A key has two counters, which it may share with other keys,
/// and the colder one counts. A key can therefore look hotter than it is, but not colder.
#[derive(Debug, Default)]
struct AccessTable {
    /// A time in ticks; or, by frequency, a time in minutes above eight bits of a logarithmic count.
    counters: Box<[AtomicU32]>,
    is_lfu: bool,
}

/// Returns the hash under which the use of a key is counted. Nodes send it to each other.
pub(super) fn access_hash(key: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(key)
}

impl AccessTable {
    fn counters_of(&self, hash: u64) -> impl Iterator<Item = &AtomicU32> {
        [hash as usize, (hash >> 32) as usize]
            .into_iter()
            .filter_map(|at| self.counters.get(at & self.counters.len().wrapping_sub(1)))
    }

    /// Returns a frequency counter, less one for each minute without use.
    fn frequency(counter: u32, now_ms: u64) -> u32 {
        (counter & 0xff).saturating_sub(((now_ms / 60_000) as u32).wrapping_sub(counter >> 8) & 0xff_ffff)
    }

    fn touch(&self, hash: u64, now_ms: u64) {
        if !self.is_lfu {
            return self.counters_of(hash).for_each(|counter| counter.store((now_ms / TICK_MS) as u32, Relaxed));
        }
        let least =
            self.counters_of(hash).map(|counter| Self::frequency(counter.load(Relaxed), now_ms)).min().unwrap_or(0);
        let increments = least.checked_sub(NEW_FREQUENCY).map(|above| fastrand::u32(..=above * FREQUENCY_FACTOR) == 0);
        let count = increments.map_or(NEW_FREQUENCY, |steps| (least + u32::from(steps)).min(0xff));
        for counter in self.counters_of(hash).filter(|counter| Self::frequency(counter.load(Relaxed), now_ms) <= count)
        {
            counter.store(((now_ms / 60_000) as u32) << 8 | count, Relaxed);
        }
    }
}

impl Memory {
    pub(crate) fn new(workers: usize, is_in_memory: bool) -> Self {
        let by_worker = (0..workers).map(|_| WorkerUsage::default());
        let (is_eviction_stuck, eviction_needed, eviction_done, access_table) = Default::default();
        let (workers_behind, checkpoint_done) = Default::default();
        let by_worker = by_worker.collect();
        Self {
            by_worker,
            is_in_memory,
            transit_bytes: AtomicU64::new(0),
            is_eviction_stuck,
            eviction_needed,
            eviction_done,
            access_table,
            workers_behind,
            checkpoint_done,
        }
    }

    /// Records whether writers must wait for a worker's checkpoint.
    pub(crate) fn note_checkpoint_behind(&self, worker: usize, is_behind: bool) {
        let was_behind = &self.by_worker[worker].is_checkpoint_behind;
        if was_behind.load(Relaxed) != is_behind && was_behind.swap(is_behind, Relaxed) != is_behind {
            self.workers_behind.fetch_add(if is_behind { 1 } else { usize::MAX }, Relaxed);
            self.checkpoint_done.notify_waiters();
        }
    }

    /// Records whether a worker's next checkpoint waits for the one under way.
    pub(crate) fn note_checkpoint_waiting(&self, worker: usize, is_waiting: bool) {
        self.by_worker[worker].has_checkpoint_waiting.store(is_waiting, Relaxed);
    }

    /// Blocks the thread while a checkpoint waits for another, or for a while. Bulk work that pauses here never makes commands wait.
    pub(crate) fn block_while_checkpoint_waits(&self) {
        const POLL_TIME: Duration = Duration::from_millis(2);
        let began = std::time::Instant::now();
        while self.by_worker.iter().any(|usage| usage.has_checkpoint_waiting.load(Relaxed))
            && began.elapsed() < MAX_CHECKPOINT_WAIT
        {
            std::thread::sleep(POLL_TIME);
        }
    }

    /// Returns whether commands that add data must wait for a checkpoint.
    #[inline]
    pub(crate) fn awaits_checkpoint(&self) -> bool {
        self.workers_behind.load(Relaxed) > 0
    }

    /// Waits until no worker has too many dirty records, or for a while.
    pub(crate) async fn wait_for_checkpoint(&self) {
        let caught_up = async {
            while let (checkpoint_done, true) = (self.checkpoint_done.notified(), self.awaits_checkpoint()) {
                checkpoint_done.await;
            }
        };
        let _ = tokio::time::timeout(MAX_CHECKPOINT_WAIT, caught_up).await;
    }

    /// Records the size of a worker's keys.
    pub(crate) fn note(&self, worker: usize, usage: Usage) {
        self.by_worker[worker].bytes.store(usage.bytes, Relaxed);
        let table_bytes = usage.bytes.saturating_sub(usage.shared_bytes) + RECORD_BYTES * usage.records;
        self.by_worker[worker].table_bytes.store(table_bytes, Relaxed);
    }

    /// Returns whether the keys are too large to stay in the processor's cache.
    #[inline]
    pub(crate) fn has_large_table(&self) -> bool {
        self.by_worker.iter().map(|usage| usage.table_bytes.load(Relaxed)).sum::<u64>() > PROCESSOR_CACHE_BYTES
    }

    /// Makes room for the copies of a slot move that has stored a batch of this size.
    pub(crate) fn note_transit(&self, batch_bytes: u64) {
        self.transit_bytes.fetch_max(TRANSIT_NOTE_BYTES + TRANSIT_BATCHES * batch_bytes, Relaxed);
    }

    pub(crate) fn end_transit(&self) {
        self.transit_bytes.store(0, Relaxed);
    }

    /// Records the number of a worker's keys.
    pub(crate) fn note_keys(&self, worker: usize, keys: u64) {
        self.by_worker[worker].keys.store(keys, Relaxed);
    }

    /// Returns the number of keys, as of the last tick.
    pub(crate) fn keys(&self) -> u64 {
        self.by_worker.iter().map(|share| share.keys.load(Relaxed)).sum()
    }

    /// Returns the part of the node's keys that a worker holds, from 0 to 1, unless there are none.
    pub(crate) fn share_of_keys(&self, worker: usize) -> Option<f64> {
        // After a start, the keys are counted long before their size is known.
        let weight = |usage: &WorkerUsage| usage.bytes.load(Relaxed).max(RECORD_BYTES * usage.keys.load(Relaxed));
        let total: u64 = self.by_worker.iter().map(weight).sum();
        (total > 0).then(|| (weight(&self.by_worker[worker]) as f64 / total as f64).min(1.0))
    }

    pub(crate) fn note_coordinated_keys(&self, worker: usize, keys: u64) {
        self.by_worker[worker].coordinated_keys.store(keys, Relaxed);
    }

    /// Returns the number of keys in the partitions that this node coordinates, as of the last second.
    pub(crate) fn coordinated_keys(&self) -> u64 {
        self.by_worker.iter().map(|share| share.coordinated_keys.load(Relaxed)).sum()
    }

    /// Returns the size of the keys' records, which `maxdisk` limits.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.by_worker.iter().map(|share| share.bytes.load(Relaxed)).sum()
    }

    /// Returns the memory that the keys take if all are in memory.
    pub(crate) fn dataset_bytes(&self) -> u64 {
        let bytes: u64 = self.by_worker.iter().map(|share| share.table_bytes.load(Relaxed)).sum();
        if self.is_in_memory { bytes + bytes / SPARE_DIVISOR } else { bytes }
    }

    /// Returns the figure that `maxmemory` limits.
    pub(crate) fn used_bytes(&self) -> u64 {
        EMPTY_BYTES + self.dataset_bytes()
    }
}

impl Host {
    /// Returns whether `maxmemory` or `maxdisk` is set.
    #[inline]
    pub(crate) fn has_data_limit(&self) -> bool {
        self.config.max_memory.get() > 0 || self.config.max_disk.get() > 0
    }

    /// Returns the lower of `maxmemory` and `maxdisk`, if either is set.
    pub(crate) fn data_limit(&self) -> Option<u64> {
        [self.config.max_memory.get(), self.config.max_disk.get()].into_iter().filter(|limit| *limit > 0).min()
    }

    /// Returns the share of the keys that is beyond a limit, less one part in `slack` of it; 0 if none is.
    fn excess(&self, slack: u64) -> f64 {
        let transit_bytes = self.memory.transit_bytes.load(Relaxed);
        let beyond = |limit: u64, used: u64, of_keys: u64| match limit {
            0 => 0.0,
            _ => {
                used.saturating_sub(transit_bytes).saturating_sub(limit - limit / slack) as f64 / of_keys.max(1) as f64
            }
        };
        let memory = &self.memory;
        let stored = self.memory.stored_bytes();
        let of_memory = beyond(self.config.max_memory.get(), memory.used_bytes(), memory.dataset_bytes());
        of_memory.max(beyond(self.config.max_disk.get(), stored, stored))
    }

    /// Returns the bytes that can be added before a limit is reached, if one is set.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        let limits = [
            (self.config.max_memory.get(), self.memory.used_bytes()),
            (self.config.max_disk.get(), self.memory.stored_bytes()),
        ];
        limits.into_iter().filter(|(limit, _)| *limit > 0).map(|(limit, used)| limit.saturating_sub(used)).min()
    }

    /// Returns whether the keys exceed a limit.
    #[inline]
    pub(crate) fn is_over_limit(&self) -> bool {
        self.has_data_limit() && self.excess(u64::MAX) > 0.0
    }

    /// Returns the share of the keys that eviction still has to remove, once it has begun.
    pub(crate) fn share_to_evict(&self) -> f64 {
        self.excess(SLACK_DIVISOR)
    }

    /// Returns whether another node may be evicting a key for its TTL, unaware that the TTL was removed.
    pub(crate) fn others_evict_by_ttl(&self) -> bool {
        let policy = self.config.eviction();
        let is_volatile = policy != EvictionPolicy::Noeviction && policy.evictable() == Evictable::KeysWithTtl;
        is_volatile && !self.is_standalone()
    }

    /// Returns whether it may remove anything to make room: keys, history, or the deletions in a change feed.
    pub(crate) fn may_make_room(&self) -> bool {
        self.config.eviction() != EvictionPolicy::Noeviction
            || self.rooms.has_feeds()
            || self.rooms.has_history()
            || self.buckets.history_rules.keeps_writes()
    }

    fn can_evict(&self) -> bool {
        self.may_make_room() && !self.memory.is_eviction_stuck.load(Relaxed)
    }

    /// Returns whether commands that add data must wait for eviction.
    #[inline]
    pub(crate) fn awaits_eviction(&self) -> bool {
        self.is_over_limit() && self.can_evict()
    }

    /// Waits until eviction has made room, or has given up.
    pub(crate) async fn wait_for_eviction(&self) {
        loop {
            let eviction_done = self.memory.eviction_done.notified();
            if !self.awaits_eviction() {
                return;
            }
            self.memory.eviction_needed.notify_one();
            eviction_done.await;
        }
    }

    /// Returns the free space of the data directory's file system at the last measurement, if the node has one.
    pub(crate) fn free_disk_bytes(&self) -> Option<u64> {
        if self.options.is_in_memory() { None } else { Some(self.disk.space.level().volume.free) }
    }

    /// Returns the error for commands that add data, if the disk is full, or the keys exceed a limit and none can be evicted.
    #[inline]
    pub(crate) fn out_of_memory(&self) -> Option<Reply> {
        if self.disk.space.refuses_data.load(Relaxed) {
            return Some(Reply::error(
                "OOM command not allowed when the disk is full: delete keys, or free some space.",
            ));
        }
        (self.is_over_limit() && !self.can_evict()).then(|| {
            Reply::error(match self.config.max_memory.get() {
                limit @ 1.. if self.memory.used_bytes() > limit => {
                    "OOM command not allowed when used memory > 'maxmemory'."
                }
                _ => "OOM command not allowed when used disk > 'maxdisk'.",
            })
        })
    }

    /// Returns whether the eviction policy needs to know when keys are used.
    #[inline]
    pub(crate) fn tracks_access(&self) -> bool {
        let policy = self.config.eviction();
        policy.is_lru() || policy.is_lfu()
    }

    /// Sizes the table of key use for the current settings. A table that changes its kind starts empty.
    pub(crate) fn resize_access_table(&self) {
        let limit = self.config.max_memory.get().max(self.config.max_disk.get());
        let counters = (limit / BYTES_PER_COUNTER).clamp(*COUNTERS.start(), *COUNTERS.end()).next_power_of_two();
        let counters = if self.tracks_access() { counters as usize } else { 0 };
        let is_lfu = self.config.eviction().is_lfu();
        let table = &mut *self.memory.access_table.write();
        if table.is_lfu != is_lfu || counters == 0 {
            *table = AccessTable::default();
        }
        if counters > table.counters.len() {
            // A key's counters in the larger table are copies of those in the smaller one.
            let old = table.counters.iter().cycle().map(|counter| counter.load(Relaxed)).chain(std::iter::repeat(0));
            *table = AccessTable { counters: old.take(counters).map(AtomicU32::new).collect(), is_lfu };
        }
    }

    /// Records that keys were used. Keys of the same name in different databases count as one.
    pub(crate) fn touch<'k>(&self, keys: impl IntoIterator<Item = &'k [u8]>) {
        self.touch_hashes(keys.into_iter().map(access_hash));
    }

    /// As [`Host::touch`], given the hashes of the keys.
    pub(crate) fn touch_hashes(&self, hashes: impl IntoIterator<Item = u64>) {
        let table = self.memory.access_table.read();
        let now_ms = self.now_ms();
        for hash in hashes {
            table.touch(hash, now_ms);
        }
    }

    /// Returns the milliseconds since a key was used, or its frequency counter, as the policy has it.
    pub(crate) fn idle_or_frequency(&self, key: &[u8]) -> u64 {
        let (table, now_ms) = (self.memory.access_table.read(), self.now_ms());
        let counters = table.counters_of(access_hash(key)).map(|counter| counter.load(Relaxed));
        match table.is_lfu {
            true => counters.map(|counter| AccessTable::frequency(counter, now_ms)).min().unwrap_or(0).into(),
            false => {
                counters.map(|at| u64::from(((now_ms / TICK_MS) as u32).wrapping_sub(at))).max().unwrap_or(0) * TICK_MS
            }
        }
    }
}
