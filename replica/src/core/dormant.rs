//! While all keys are in one partition, the others are *dormant*: they are not claimed ahead, and have few rounds.
//!
//! A thousand empty partitions would otherwise be most of an idle node's work. After a pause their claims take so long that a
//! node which is short of CPU is paused again. A dormant partition still serves any request, which claims it first.

use crate::core::Core;
use crate::id::PartitionId;

/// A dormant partition has one round in this many.
pub(super) const DORMANT_ROUNDS: u64 = 10;

impl Core {
    /// Tells the core that the application keeps all keys in this partition, or with `None` that it does not.
    pub fn set_only_partition(&mut self, partition: Option<PartitionId>) {
        self.only_partition = partition;
    }

    /// Returns whether the application sends no requests to a partition.
    pub(super) fn is_unused(&self, partition: PartitionId) -> bool {
        self.only_partition.is_some_and(|only| only != partition)
    }

    /// Returns whether a partition is unused, has never had an event here, and neither catches up nor changes its owners.
    pub(super) fn is_dormant(&self, partition: PartitionId) -> bool {
        if !self.is_unused(partition) {
            return false;
        }
        let (Some(view), Some(local)) = (&self.view, self.partitions.get(partition)) else { return false };
        let replicas = view.replicas(partition);
        local.clock().is_empty()
            && local.is_whole()
            && !local.catch_up.may_be_stale
            && !local.catch_up.has_skipped_layout
            && replicas.filling.is_empty()
            && replicas.former.is_empty()
            && self.previous_owners.of(partition).is_empty()
    }
}
