//! The number of keys with conflicts. Each node counts the partitions that it coordinates, and tells the others.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::{Mutex, MutexGuard};
use replica::{NodeId, PartitionId};

use crate::conflicts;
use crate::pipeline::Host;

/// A number of keys with conflicts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Count {
    pub(crate) keys: u64,
    /// Those among them that are documents of devices. Their conflicts are for their users to resolve.
    pub(crate) of_devices: u64,
}

impl std::iter::Sum for Count {
    fn sum<I: Iterator<Item = Self>>(counts: I) -> Self {
        let mut sum = Self::default();
        for count in counts {
            sum.keys = sum.keys.saturating_add(count.keys);
            sum.of_devices = sum.of_devices.saturating_add(count.of_devices);
        }
        sum
    }
}

#[derive(Debug, Default)]
pub(crate) struct ConflictCounts {
    /// For each worker, its partitions that may have conflicts.
    candidates: Mutex<BTreeMap<usize, Vec<PartitionId>>>,
    by_node: Mutex<BTreeMap<NodeId, Count>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

impl ConflictCounts {
    pub(crate) fn set_candidates(&self, worker: usize, partitions: Vec<PartitionId>) {
        lock(&self.candidates).insert(worker, partitions);
    }

    pub(crate) fn candidates(&self) -> BTreeSet<PartitionId> {
        lock(&self.candidates).values().flatten().copied().collect()
    }

    pub(crate) fn update(&self, node: NodeId, change: impl FnOnce(&mut Count)) {
        change(lock(&self.by_node).entry(node).or_default());
    }

    pub(crate) fn of(&self, node: NodeId) -> Count {
        lock(&self.by_node).get(&node).copied().unwrap_or_default()
    }
}

/// Returns the number of keys with conflicts in all databases of the cluster, as last counted.
pub(crate) fn conflict_keys(node: &Host) -> u64 {
    conflict_count(node).keys
}

pub(crate) fn conflict_count(node: &Host) -> Count {
    node.view().alive.iter().map(|member| conflicts::state(node).counts.of(*member)).sum()
}
