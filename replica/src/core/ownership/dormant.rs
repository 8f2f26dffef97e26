//! While all keys are in one partition, the others are *dormant*: they are not claimed ahead, and have few rounds.
//!
//! A thousand empty partitions would otherwise be most of an idle node's work. After a pause their claims take so long that a
//! node which is short of CPU is paused again. A dormant partition still serves any request, which claims it first.

use crate::core::local::Local;
use crate::core::ownership::Ownership;
use crate::id::PartitionId;

/// A dormant partition has one round in this many.
pub(in crate::core) const DORMANT_ROUNDS: u64 = 10;

impl Ownership {
    /// See [`Core::set_only_partition`](crate::Core::set_only_partition).
    pub(in crate::core) fn set_only_partition(&mut self, partition: Option<PartitionId>) {
        self.only_partition = partition;
    }

    /// Returns whether the application sends no requests to a partition.
    pub(in crate::core) fn is_unused(&self, partition: PartitionId) -> bool {
        self.only_partition.is_some_and(|only| only != partition)
    }

    /// Returns whether a partition is unused, has never had an event here, and neither catches up nor changes its owners.
    pub(in crate::core) fn is_dormant(&self, local: &Local, partition: PartitionId) -> bool {
        if !self.is_unused(partition) {
            return false;
        }
        let (Some(view), Some(copy)) = (&local.view, local.partitions.get(partition)) else { return false };
        let replicas = view.replicas(partition);
        let is_empty = copy.clock().is_empty() && copy.is_whole();
        let is_catching_up = copy.catch_up.may_be_stale || copy.catch_up.has_skipped_layout;
        let has_fixed_owners =
            replicas.filling.is_empty() && replicas.former.is_empty() && self.previous_owners.of(partition).is_empty();
        is_empty && !is_catching_up && has_fixed_owners
    }
}
