//! Decides when a full compaction is worth its cost.
//!
//! An LSM tree compacts only as new writes arrive, so the space of removed records may never come back. The workers
//! know the size of their live records; a tree much larger than that is mostly garbage.

use std::sync::atomic::{AtomicU64, Ordering};

/// Less garbage than this is left alone.
const MIN_GARBAGE_BYTES: u64 = 16 << 20;

/// Larger trees are left to the engine's own compaction. A full one holds up flushes, and the memtables must be able to
/// take the writes that arrive meanwhile.
const MAX_TABLE_BYTES: u64 = 4 << 30;

/// The room that a compaction needs besides the live records, for replication logs and indexes.
const SPARE_BYTES: u64 = 512 << 20;

const UNKNOWN: u64 = u64::MAX;

/// The size of each worker's live records.
#[derive(Debug)]
pub(crate) struct LiveBytes(Vec<AtomicU64>);

impl LiveBytes {
    pub(crate) fn new(workers: usize) -> Self {
        Self((0..workers).map(|_| AtomicU64::new(UNKNOWN)).collect())
    }

    pub(crate) fn set(&self, worker: usize, bytes: Option<u64>) {
        if let Some(slot) = self.0.get(worker) {
            slot.store(bytes.unwrap_or(UNKNOWN), Ordering::Relaxed);
        }
    }

    /// Returns the sum, or `None` while a worker does not know its share.
    pub(crate) fn total(&self) -> Option<u64> {
        self.0.iter().map(|slot| Some(slot.load(Ordering::Relaxed)).filter(|bytes| *bytes != UNKNOWN)).sum()
    }
}

/// One measurement of a node's disk, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) tables: u64,
    pub(crate) live: u64,
    pub(crate) free: u64,
}

/// The state between measurements.
#[derive(Debug, Default)]
pub(crate) struct Policy {
    /// The size of the tables at the previous measurement.
    previous_bytes: u64,
    /// How much more than the live records the last compaction left. It is not garbage.
    overhead_bytes: u64,
}

impl Policy {
    /// Returns whether to compact now. Tables that have changed since the previous call mean heavy writes, which would
    /// stall, and which make the engine compact anyway.
    pub(crate) fn is_due(&mut self, Usage { tables, live, free }: Usage) -> bool {
        let is_quiet = std::mem::replace(&mut self.previous_bytes, tables) == tables;
        let is_mostly_garbage = tables > 2 * live + self.overhead_bytes + MIN_GARBAGE_BYTES;
        is_quiet && is_mostly_garbage && tables <= MAX_TABLE_BYTES && free > tables.min(2 * live + SPARE_BYTES)
    }

    /// Records the usage after a compaction, also after a failed one, so that it is not repeated in vain.
    pub(crate) fn record_compaction(&mut self, usage: Usage) {
        self.overhead_bytes = usage.tables.saturating_sub(usage.live);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn megabytes(tables: u64, live: u64, free: u64) -> Usage {
        Usage { tables: tables << 20, live: live << 20, free: free << 20 }
    }

    #[test]
    fn compaction_needs_idle_tables_of_mostly_garbage_and_enough_free_space() {
        for (usage, is_due) in [
            (megabytes(240, 0, 1_000), true),
            (megabytes(2_000, 10, 1_000), true),
            (megabytes(240, 120, 1_000), false),
            (megabytes(10, 0, 1_000), false),
            (megabytes(240, 100, 200), false),
            (megabytes(5_000, 0, 10_000), false),
        ] {
            let mut policy = Policy::default();
            assert_eq!([policy.is_due(usage), policy.is_due(usage)], [false, is_due], "{usage:?}");
        }
    }

    #[test]
    fn bytes_left_by_a_compaction_do_not_trigger_another() {
        let mut policy = Policy::default();
        let usage = megabytes(240, 0, 1_000);
        policy.record_compaction(usage);
        assert!(!policy.is_due(usage) && !policy.is_due(usage));
    }

    #[test]
    fn total_live_bytes_is_unknown_until_every_worker_reports() {
        let live = LiveBytes::new(2);
        live.set(0, Some(3));
        assert_eq!(live.total(), None);
        live.set(1, Some(4));
        assert_eq!(live.total(), Some(7));
    }
}
