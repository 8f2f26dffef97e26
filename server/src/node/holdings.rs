//! What a node has come to hold, and what it has ceased to: said to the others together.
//!
//! Each word of it is a new picture of the cluster for every node, and partitions are filled by the hundred: one word
//! for each kept four nodes busy for seconds, and fifty words a second kept five busy with little else.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use replica::{PartitionId, Presence};
use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(crate) struct Holdings {
    /// What is to be said, and by which decisions on who owns what it was found.
    changed: Mutex<BTreeMap<PartitionId, (Presence, Option<u64>)>>,
    pub(crate) has_changed: Notify,
}

impl Holdings {
    /// The node holds all of the partition, by these decisions on who owns what.
    pub(crate) fn is_filled(&self, partition: PartitionId, placement: u64) {
        self.note(partition, (Presence::In, Some(placement)));
    }

    /// The node holds nothing of it any more, or not everything.
    pub(crate) fn is_dropped(&self, partition: PartitionId) {
        self.note(partition, (Presence::Out, None));
    }

    fn note(&self, partition: PartitionId, what: (Presence, Option<u64>)) {
        self.changed.lock().unwrap_or_else(PoisonError::into_inner).insert(partition, what);
        self.has_changed.notify_one();
    }

    pub(crate) fn take(&self) -> BTreeMap<PartitionId, (Presence, Option<u64>)> {
        std::mem::take(&mut self.changed.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
