//! The number of keys with conflicts. Each node counts the partitions that it coordinates, and tells the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use replica::{NodeId, PartitionId};

use crate::node::Node;

#[derive(Debug, Default)]
pub(crate) struct ConflictCounts {
    /// For each worker, its partitions that may have conflicts.
    candidates: Mutex<BTreeMap<usize, Vec<PartitionId>>>,
    by_node: Mutex<BTreeMap<NodeId, u64>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ConflictCounts {
    pub(crate) fn set_candidates(&self, worker: usize, partitions: Vec<PartitionId>) {
        lock(&self.candidates).insert(worker, partitions);
    }

    pub(crate) fn candidates(&self) -> BTreeSet<PartitionId> {
        lock(&self.candidates).values().flatten().copied().collect()
    }

    pub(crate) fn set(&self, node: NodeId, keys: u64) {
        lock(&self.by_node).insert(node, keys);
    }

    pub(crate) fn of(&self, node: NodeId) -> u64 {
        lock(&self.by_node).get(&node).copied().unwrap_or(0)
    }
}

impl Node {
    /// Returns the number of keys with conflicts in all databases of the cluster, as last counted.
    pub(crate) fn conflict_keys(&self) -> u64 {
        self.view().alive.iter().map(|node| self.conflicts.of(*node)).fold(0, u64::saturating_add)
    }
}
