//! Anti-entropy between zones: one replica of each zone pulls from the other zones, and the rest pull from it.

use crate::core::anti_entropy::AntiEntropy;
use crate::core::local::turn_state::TurnState;
use crate::id::{NodeId, PartitionId};
use crate::layout::View;

impl AntiEntropy<'_> {
    /// Returns whether this node leaves it to its zone's relay to pull the events that another zone reported. It pulls
    /// itself if it still lacks events at the next report.
    pub(in crate::core) fn leaves_pull_to_relay(&self, view: &View, partition: PartitionId, from: NodeId) -> bool {
        let is_behind_relay = view.has_zones()
            && view.is_remote(from)
            && view.relay(partition, view.zone(view.me)).is_some_and(|relay| relay != view.me);
        if !is_behind_relay {
            return false;
        }
        let Some(copy) = self.local.partitions.get(partition) else { return false };
        copy.peers.get(&from).is_none_or(|peer| copy.clock().has_all_of(&peer.clock))
    }

    /// Notifies this zone's replicas that events have arrived from another.
    pub(in crate::core) fn notify_own_zone(&mut self, turn: &mut TurnState<'_>, view: &View, partition: PartitionId) {
        let is_near = |node: &NodeId| *node != view.me && !view.is_remote(*node) && view.alive.contains(node);
        for node in view.replicas(partition).all().filter(is_near) {
            self.local.send_clock(turn, view, partition, node, false);
        }
    }
}
