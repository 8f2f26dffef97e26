//! Prunes the partitions' indexes of the keys that may have conflicts.

use crate::core::local::turn_state::TurnState;
use crate::core::upkeep::Upkeep;
use crate::id::PartitionId;

impl Upkeep<'_> {
    pub(in crate::core) fn prune_conflict_index(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        let is_due = self.local.partitions.get(partition).is_some_and(|copy| copy.has_stale_conflict_index());
        if is_due && !self.local.jobs.is_busy(partition) {
            self.local.transact_or_warn(turn, partition, |copy, txn| copy.prune_conflict_index(txn));
        }
    }
}
