//! Sends the replies of the fast path: that this node holds a write.
//!
//! Replies are runs of tickets. A single cumulative position would be shorter, but one lost or held delta would then
//! delay the acknowledgement of all later ones, in every partition.

use crate::core::Action;
use crate::core::local::Local;
use crate::core::local::durability::{Deferred, WaitFor};
use crate::core::local::turn_state::TurnState;
use crate::core::replicate::Replication;
use crate::core::replicate::bundles::{FULL_BYTES, Member, MemberIndex};
use crate::id::{NodeId, PartitionId, Ticket};
use crate::message::Message;
use crate::quorum::AckLevel;

impl Replication {
    /// Sends a reply once the partition's last batch is as durable as promised.
    #[inline]
    pub(in crate::core) fn reply_when_durable(
        &mut self,
        local: &mut Local,
        turn: &mut TurnState<'_>,
        to: MemberIndex,
        partition: PartitionId,
        ticket: Ticket,
        level: AckLevel,
    ) {
        match local.awaited_batch(WaitFor::Promised(local.last_batch_of(partition))) {
            Some(seq) => {
                // A new view may renumber the members before the flush, so the reply names its node.
                let to = self.bundles.node(to);
                local.defer(seq, Deferred::Reply { to, partition, ticket, level });
            }
            None => self.reply(turn, to, partition, ticket, level),
        }
    }

    /// Sends a reply that has waited for a flush.
    pub(in crate::core) fn reply_to_node(
        &mut self,
        turn: &mut TurnState<'_>,
        to: NodeId,
        partition: PartitionId,
        ticket: Ticket,
        level: AckLevel,
    ) {
        match self.bundles.index_of(to) {
            Some(member) => self.reply(turn, member, partition, ticket, level),
            None => turn.out.push(Action::Send(to, Message::DeltaHeld(ticket, partition, level))),
        }
    }

    /// Adds a reply to a member's bundle, or sends it as a message if the member reads no bundles.
    #[inline]
    fn reply(
        &mut self,
        turn: &mut TurnState<'_>,
        to: MemberIndex,
        partition: PartitionId,
        ticket: Ticket,
        level: AckLevel,
    ) {
        let Member { actor, reads_bundles, bundle } = &mut self.bundles.members[usize::from(to)];
        if !*reads_bundles {
            return turn.out.push(Action::Send(actor.node, Message::DeltaHeld(ticket, partition, level)));
        }
        if bundle.len() == 0 {
            self.bundles.open.push(to);
        }
        bundle.add_reply(partition, ticket, level);
        if bundle.len() >= FULL_BYTES {
            self.bundles.send(turn.out);
        }
    }
}
