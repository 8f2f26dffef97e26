//! Fetches the events that a request waits for: those of its session, its read quorum or its term.

use crate::core::TICK_MS;
use crate::core::coordinate::Coordinator;
use crate::core::local::turn_state::TurnState;
use crate::id::{NodeId, PartitionId};
use crate::vector_clock::Context;

/// The time after which a waiting request lets another node be asked. It exceeds a round trip between continents.
const PULL_TIMEOUT_MS: u64 = 5 * TICK_MS;

impl Coordinator<'_> {
    /// Asks all reachable holders for their clocks, which starts a pull from any that is ahead.
    pub(super) fn request_peer_clocks(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        if self.local.is_applying_atomically(partition) {
            return;
        }
        let Some(view) = self.local.view.clone() else { return };
        if let Some(copy) = self.local.partitions.get_mut(partition).filter(|copy| !copy.is_far_behind()) {
            // The node that was asked before may have failed.
            copy.time_out_pull(turn.now.mono_ms, PULL_TIMEOUT_MS);
        }
        let me = self.local.me.node;
        for node in self.candidates(partition.into()).into_iter().filter(|node| *node != me) {
            self.local.send_clock(turn, &view, partition, node, true);
        }
    }

    /// Pulls from a node unless this copy has all of its clock, or is pulling already.
    pub(super) fn pull_if_lacking(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        from: NodeId,
        clock: &Context,
    ) {
        let Some(copy) = self.local.partitions.get_mut(partition).filter(|copy| !copy.clock().has_all_of(clock)) else {
            return;
        };
        if !copy.is_far_behind() {
            copy.time_out_pull(turn.now.mono_ms, PULL_TIMEOUT_MS);
        }
        if copy.can_pull() && copy.cluster.is_replica {
            self.local.pull(turn, partition, from);
        }
    }
}
