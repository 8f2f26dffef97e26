//! A node that is [leaving](Condition::Leaving) asks every member whether it still needs it, so that no timer decides when it stops.

use crate::core::coordinate::handover::send;
use crate::core::coordinate::{Awaited, Coordinator, CoordinatorState, PendingRequest};
use crate::core::local::turn_state::TurnState;
use crate::id::{NodeId, PartitionId};
use crate::layout::{Condition, View};
use crate::message::handover::Handover;

impl CoordinatorState {
    /// See [`Core::has_handed_over`](crate::Core::has_handed_over).
    pub(in crate::core) fn has_handed_over(&self) -> bool {
        self.handovers.needed_by.as_ref().is_some_and(|members| members.is_empty())
    }
}

impl Coordinator<'_> {
    pub(super) fn ask_to_leave(&mut self, turn: &mut TurnState<'_>, view: &View) {
        let me = self.local.me.node;
        if view.condition(me) != Some(Condition::Leaving) {
            self.state.handovers.needed_by = None;
            return;
        }
        let needed_by = self.state.handovers.needed_by.get_or_insert_with(|| {
            let served = self.local.partitions.iter().filter(|copy| view.replicas(copy.id).serving.contains(&me));
            served.flat_map(|copy| view.alive.iter().map(|node| (copy.id, *node))).collect()
        });
        // Without another owner, the requests for a partition would never stop.
        needed_by.retain(|(partition, node)| {
            *node != me && view.alive.contains(node) && view.coordinator(*partition) != Some(me)
        });
        self.replication.bundles.send(turn.out);
        for (partition, node) in needed_by.iter().filter(|(_, node)| !view.is_overdue(*node)) {
            turn.out.push(send(*node, *partition, Handover::Leave));
        }
    }

    pub(super) fn on_leave(&mut self, turn: &mut TurnState<'_>, from: NodeId, partition: PartitionId) {
        let Some(view) = self.local.view.clone() else { return };
        let is_rerouted = view.has_stepped_aside(from);
        if is_rerouted && self.place_casting_vote(turn, &view, partition) {
            return;
        }
        // That view has promoted the requests of the fast path.
        let awaits_answer = |pending: &PendingRequest| {
            pending.partition == partition && matches!(pending.awaited, Awaited::Forwarded { to, .. } if to == from)
        };
        if is_rerouted && !self.state.pending_requests.values().any(awaits_answer) {
            turn.out.push(send(from, partition, Handover::MayLeave));
        }
    }

    pub(super) fn on_may_leave(&mut self, from: NodeId, partition: PartitionId) {
        if let Some(needed_by) = &mut self.state.handovers.needed_by {
            needed_by.remove(&(partition, from));
        }
    }
}
