//! Collects the partitions that a node has bootstrapped or dropped, so that they are announced in batches.
//!
//! Each announcement gives every node a new view, and partitions are bootstrapped by the hundred. One announcement per
//! partition keeps four nodes busy for seconds, and fifty a second leave five nodes time for little else.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use replica::{PartitionId, Presence};
use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(crate) struct PartitionChanges {
    /// The unannounced changes, each with the placement under which it happened.
    changed: Mutex<BTreeMap<PartitionId, (Presence, Option<u64>)>>,
    pub(crate) has_changed: Notify,
}

impl PartitionChanges {
    /// Records that the node holds the whole partition, under this placement.
    pub(crate) fn note_bootstrapped(&self, partition: PartitionId, placement: u64) {
        self.note(partition, (Presence::In, Some(placement)));
    }

    /// Records that the node no longer holds the whole partition.
    pub(crate) fn note_dropped(&self, partition: PartitionId) {
        self.note(partition, (Presence::Out, None));
    }

    fn note(&self, partition: PartitionId, change: (Presence, Option<u64>)) {
        self.changed.lock().insert(partition, change);
        self.has_changed.notify_one();
    }

    pub(crate) fn take(&self) -> BTreeMap<PartitionId, (Presence, Option<u64>)> {
        std::mem::take(&mut self.changed.lock())
    }
}
