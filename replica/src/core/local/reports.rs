//! The two messages that start anti-entropy: a clock and a pull. Any part may send them.

use crate::core::Action;
use crate::core::local::Local;
use crate::core::local::turn_state::TurnState;
use crate::id::{NodeId, PartitionId};
use crate::layout::View;
use crate::message::{ClockNote, Message};

impl Local {
    /// Sends the partition's clock to a peer, with this node's view of their roles.
    pub(in crate::core) fn send_clock(
        &mut self,
        turn: &mut TurnState<'_>,
        view: &View,
        partition: PartitionId,
        to: NodeId,
        wants_reply: bool,
    ) {
        let Some(copy) = self.partitions.get_mut(partition) else { return };
        let clock = copy.clock().clone();
        let placement = view.placement_of(partition);
        copy.peers.entry(to).or_default().last_sent_clock = Some((placement, clock.clone()));
        let replicas = view.replicas(partition);
        // The earlier owners alone may have committed a proposal that this clock lacks. A new owner must not finish without it.
        let has_earlier_proposal = copy.proposed.has_undecided_before(placement);
        let reachable = replicas.serving.iter().filter(|node| view.alive.contains(node)).count();
        let can_decide = reachable >= usize::from(replicas.majority_with_lost());
        let must_wait = has_earlier_proposal && can_decide && replicas.filling.contains(&to);
        let note = ClockNote {
            ask: wants_reply,
            counts_you: replicas.contains(to) && !must_wait,
            retired: copy.minted_if_empty(),
            placement,
            serves: replicas.serving.contains(&self.me.node) && !self.partitions_to_bootstrap.contains(&partition),
        };
        // The peer may prune its log or drop its copy because of this clock, so a crash must not take it back.
        self.emit_when_on_disk(turn, partition, Action::Send(to, Message::Clock(partition, note, clock)));
    }

    /// Asks a peer for the events that this node lacks. Held deltas and its earlier pages count as known.
    pub(in crate::core) fn pull(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, from: NodeId) {
        let Some(copy) = self.partitions.get_mut(partition) else { return };
        copy.catch_up.pending_pull = Some((from, turn.now.mono_ms));
        turn.out.push(Action::Send(from, Message::Pull(partition, copy.known_for(from))));
    }
}
