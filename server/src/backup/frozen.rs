//! The partitions that this node has frozen for the snapshots of saves and backups.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use replica::{Frozen, PartitionId};
use tokio::time::Instant;

use crate::storage::disk::core_disk::Stored;

/// A snapshot keeps replaced records in memory and on disk, so there are few, and an unused one ends.
pub(crate) const MAX_SNAPSHOTS: usize = 8;
/// Restricted users leave room for the saves of the node and of its operator.
pub(crate) const MAX_SNAPSHOTS_IF_RESTRICTED: usize = 6;
pub(crate) const LEASE: Duration = Duration::from_secs(120);
/// A snapshot that is in use ends after this time.
const MAX_AGE: Duration = Duration::from_secs(24 * 60 * 60);

/// The errors of a snapshot that the node has ended. Unlike a lost one, it is not worth starting again.
pub(crate) const NO_SPACE: &str = "ERR a disk is nearly full, so the snapshot was ended";
const TOO_OLD: &str = "ERR a snapshot cannot stay open for more than 24 hours";

pub(crate) type FrozenPartition = Arc<Mutex<(Frozen, Stored)>>;

struct Held {
    partitions: BTreeMap<PartitionId, FrozenPartition>,
    opened_at: Instant,
    used_at: Instant,
    /// The error for its owner, once the node has ended it.
    end_reason: Option<&'static str>,
}

impl Held {
    fn new() -> Self {
        Self { partitions: BTreeMap::new(), opened_at: Instant::now(), used_at: Instant::now(), end_reason: None }
    }

    fn is_open(&self) -> bool {
        self.end_reason.is_none()
    }

    fn end(&mut self, reason: &'static str) {
        self.partitions.clear();
        self.end_reason = Some(reason);
    }
}

/// By the id of the snapshot.
#[derive(Default)]
pub(crate) struct FrozenPartitions(Mutex<BTreeMap<u64, Held>>);

impl FrozenPartitions {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Held>> {
        self.0.lock()
    }

    /// Returns whether there was room for it.
    pub(crate) fn add(&self, id: u64, partition: PartitionId, frozen: Frozen, store: Stored, max_open: usize) -> bool {
        let mut all = self.lock();
        if all.values().filter(|held| held.is_open()).count() >= max_open && !all.contains_key(&id) {
            return false;
        }
        let held = all.entry(id).or_insert_with(Held::new);
        if held.is_open() {
            held.partitions.insert(partition, Arc::new(Mutex::new((frozen, store))));
        }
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

    pub(crate) fn end_reason(&self, id: u64) -> Option<&'static str> {
        self.lock().get(&id)?.end_reason
    }

    /// Ends the snapshots that are unused or too old.
    pub(crate) fn expire(&self, now: Instant) {
        let mut all = self.lock();
        all.retain(|_, held| now - held.used_at < LEASE);
        for held in all.values_mut().filter(|held| now - held.opened_at > MAX_AGE) {
            held.end(TOO_OLD);
        }
    }

    /// Ends all snapshots, and returns their number.
    pub(crate) fn end_for_space(&self) -> usize {
        let mut ended = 0;
        for held in self.lock().values_mut().filter(|held| held.is_open()) {
            held.end(NO_SPACE);
            ended += 1;
        }
        ended
    }

    pub(crate) fn count(&self) -> usize {
        self.lock().values().filter(|held| held.is_open()).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_in_use_ends_at_its_maximum_age() {
        let all = FrozenPartitions::default();
        let used_at = Instant::now() + MAX_AGE - LEASE / 2;
        all.lock().insert(1, Held { used_at, ..Held::new() });
        all.expire(used_at);
        assert_eq!((all.count(), all.end_reason(1)), (1, None));
        all.expire(used_at + LEASE * 3 / 4);
        assert_eq!((all.count(), all.end_reason(1)), (0, Some(TOO_OLD)));
    }
}
