//! Reports and prunes the partitions' indexes of the keys that may have conflicts.

use crate::core::{Core, TurnState};
use crate::id::PartitionId;

impl Core {
    /// Iterates over the partitions that may have conflicts, among those that the first scrub has read.
    #[doc(hidden)]
    pub fn partitions_with_conflict_candidates(&self) -> impl Iterator<Item = PartitionId> {
        self.partitions.iter().filter(|local| local.has_conflict_candidates()).map(|local| local.id)
    }

    pub(super) fn prune_conflict_index(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        let is_due = self.partitions.get(partition).is_some_and(|local| local.has_stale_conflict_index());
        if is_due && !self.jobs.is_busy(partition) {
            self.transact_or_warn(turn, partition, |local, txn| local.prune_conflict_index(txn));
        }
    }
}
