//! Makes the partitions store what their writes remove, while the other nodes could move keys without this one.

use std::collections::BTreeSet;

use crate::core::Action;
use crate::core::local::turn_state::TurnState;
use crate::core::upkeep::{Upkeep, UpkeepState};
use crate::id::{NodeId, PartitionId};

impl UpkeepState {
    /// See [`Core::set_late_nodes`](crate::Core::set_late_nodes).
    pub(in crate::core) fn set_late_nodes(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        self.late_nodes = nodes.into_iter().collect();
    }

    /// See [`Core::set_exporting_partitions`](crate::Core::set_exporting_partitions).
    pub(in crate::core) fn set_exporting_partitions(&mut self, partitions: BTreeSet<PartitionId>) {
        self.exporting_partitions = partitions;
    }
}

impl Upkeep<'_> {
    pub(in crate::core) fn set_moves_keys(&mut self, moves_keys: bool) {
        if std::mem::replace(&mut self.state.moves_keys, moves_keys) != moves_keys {
            self.update_recording();
        }
    }

    pub(in crate::core) fn update_recording(&mut self) {
        let Some(view) = &self.local.view else { return };
        let members = view.members.current().count();
        let others = view.members.current().map(|(node, _)| *node).filter(|node| *node != view.me);
        let unreachable: Vec<NodeId> = others.filter(|node| !view.alive.contains(node)).collect();
        let cut_off_from = if 2 * unreachable.len() > members { &unreachable[..] } else { &[] };
        for copy in self.local.partitions.iter_mut() {
            // Of two nodes, neither is a majority.
            copy.set_recording(self.state.moves_keys && members > 2, cut_off_from);
        }
    }

    /// Stores the removals from before the node noticed that it was cut off.
    pub(in crate::core) fn store_retractions(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        let is_due = self.local.partitions.get(partition).is_some_and(|copy| copy.has_unstored_retractions());
        if !is_due || !self.local.can_mint(partition) {
            return;
        }
        let env = self.local.env(turn.now);
        match self.local.transact(turn, partition, |copy, txn| copy.store_retractions(txn, env)) {
            Ok(changes) => self.replication.send_unacknowledged(self.local, turn, partition, &changes),
            Err(why) => {
                turn.out.push(Action::Alarm(format!("partition {partition}: cannot store its retractions: {why:?}")))
            }
        }
    }
}
