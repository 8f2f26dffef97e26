//! The partitions that this node has frozen for the snapshots of saves and backups.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use replica::{Frozen, PartitionId};

use crate::storage::disk::core_disk::Stored;

/// A snapshot keeps replaced records in memory and on disk, so there are few, and an unused one ends.
pub(crate) const MAX_SNAPSHOTS: usize = 8;
/// Restricted users leave room for the saves of the node and of its operator.
pub(crate) const MAX_SNAPSHOTS_IF_RESTRICTED: usize = 6;
pub(crate) const LEASE: Duration = Duration::from_secs(120);

pub(crate) type FrozenPartition = Arc<Mutex<(Frozen, Stored)>>;

struct Held {
    partitions: BTreeMap<PartitionId, FrozenPartition>,
    used_at: Instant,
}

/// By the id of the snapshot.
#[derive(Default)]
pub(crate) struct FrozenPartitions(Mutex<BTreeMap<u64, Held>>);

impl FrozenPartitions {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Held>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether there was room for it.
    pub(crate) fn add(&self, id: u64, partition: PartitionId, frozen: Frozen, store: Stored, max_open: usize) -> bool {
        let mut all = self.lock();
        if all.len() >= max_open && !all.contains_key(&id) {
            return false;
        }
        let held = all.entry(id).or_insert_with(|| Held { partitions: BTreeMap::new(), used_at: Instant::now() });
        held.partitions.insert(partition, Arc::new(Mutex::new((frozen, store))));
        true
    }

    /// Returns a partition, and renews the lease of its snapshot.
    pub(crate) fn get(&self, id: u64, partition: PartitionId) -> Option<FrozenPartition> {
        let mut all = self.lock();
        let held = all.get_mut(&id)?;
        held.used_at = Instant::now();
        held.partitions.get(&partition).cloned()
    }

    pub(crate) fn release(&self, id: u64) {
        let _freed_after_the_lock = self.lock().remove(&id);
    }

    pub(crate) fn release_unused(&self) {
        self.lock().retain(|_, held| held.used_at.elapsed() < LEASE);
    }

    pub(crate) fn count(&self) -> usize {
        self.lock().len()
    }
}
