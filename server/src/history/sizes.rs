//! Estimates the size of a node's history: what a sweep has counted in each partition, and the growth since.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use parking_lot::Mutex;
use replica::PartitionId;

#[derive(Default)]
pub(crate) struct Sizes {
    total_bytes: AtomicU64,
    partitions: Mutex<Partitions>,
}

#[derive(Default)]
struct Partitions {
    /// For each worker, its partitions that may have history, each with its growth since the start.
    growth: BTreeMap<usize, Vec<(PartitionId, i64)>>,
    /// The size of each partition that was swept, less its growth until then.
    offsets: BTreeMap<PartitionId, i64>,
}

impl Sizes {
    pub(crate) fn total_bytes(&self) -> u64 {
        self.total_bytes.load(Relaxed)
    }

    pub(super) fn set_growth(&self, worker: usize, growth: Vec<(PartitionId, i64)>) {
        self.change(|partitions| _ = partitions.growth.insert(worker, growth));
    }

    /// Returns the partitions that may have history, each with its growth.
    pub(super) fn growth(&self) -> Vec<(PartitionId, i64)> {
        self.partitions.lock().growth.values().flatten().copied().collect()
    }

    /// Notes the size that a partition had at a growth.
    pub(super) fn note_swept(&self, partition: PartitionId, growth: i64, bytes: u64) {
        self.change(|partitions| _ = partitions.offsets.insert(partition, bytes as i64 - growth));
    }

    fn change(&self, change: impl FnOnce(&mut Partitions)) {
        let partitions = &mut *self.partitions.lock();
        change(partitions);
        // One that has not been swept may have history from before the start, so it never counts as empty.
        let size = |(id, growth): &(PartitionId, i64)| match partitions.offsets.get(id) {
            Some(offset) => (offset + growth).max(0) as u64,
            None => (*growth).max(1) as u64,
        };
        self.total_bytes.store(partitions.growth.values().flatten().map(size).sum(), Relaxed);
    }
}
