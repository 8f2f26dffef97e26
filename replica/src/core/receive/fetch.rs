//! The replica's side of a read: compares a key with the coordinator's copy, and returns its state.

use crate::core::Action;
use crate::core::local::durability::WaitFor;
use crate::core::local::turn_state::TurnState;
use crate::core::receive::Receiver;
use crate::id::{NodeId, PartitionId, Ticket};
use crate::message::Message;
use crate::operation::Read;
use crate::partition::KeyView;
use crate::quorum::AckLevel;

/// This node's copy of a key, compared with the coordinator's.
#[expect(clippy::large_enum_variant, reason = "it is only returned, never stored")]
enum Fetched {
    /// This node cannot tell.
    Nothing,
    Same,
    Different(KeyView),
}

impl Receiver<'_> {
    /// Answers a coordinator's read. The key's state is sent only if its digest differs from the coordinator's.
    #[expect(clippy::too_many_arguments, reason = "the fields of the message")]
    pub(in crate::core) fn on_fetch(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        ticket: Ticket,
        partition: PartitionId,
        key: &[u8],
        read: &Read,
        digest: u64,
    ) {
        let me = self.local.me.node;
        let serves = self.local.view.as_ref().is_some_and(|view| view.replicas(partition).serving.contains(&me));
        let counts = serves && self.local.can_be_read_now(partition);
        let fetched = self.local.transact_or_warn(turn, partition, |copy, txn| {
            if serves && !counts {
                return Ok(Fetched::Nothing);
            }
            let own_digest = copy.read_digest(txn, key, read)?;
            // A stand-in or bootstrapping node reports what it has, but never that a key is absent.
            let may_have_missed_key = own_digest == 0 && !counts;
            if own_digest == digest {
                return Ok(if may_have_missed_key { Fetched::Nothing } else { Fetched::Same });
            }
            // Removals are still reported, though they do not count as an answer.
            if may_have_missed_key && !copy.holds_anything() {
                return Ok(Fetched::Nothing);
            }
            match copy.view(txn, key, read)? {
                Some(view) => Ok(Fetched::Different(view)),
                None => Ok(Fetched::Nothing),
            }
        });
        let reply = match fetched.unwrap_or(Fetched::Nothing) {
            Fetched::Nothing => Message::FetchedNothing(ticket, partition),
            Fetched::Same if serves => Message::FetchedSame(ticket, partition),
            Fetched::Different(view) if serves => {
                Message::FetchedState(ticket, partition, Box::new(view.state), view.clock)
            }
            // A node with another view may take this one for an owner.
            Fetched::Same => Message::FetchedAside(ticket, partition, None),
            Fetched::Different(view) => {
                Message::FetchedAside(ticket, partition, Some(Box::new((view.state, view.clock))))
            }
        };
        // A read must not show a write that is less durable than promised.
        self.local.emit_after(turn, WaitFor::Promised(self.local.last_batch_of(partition)), Action::Send(from, reply));
    }

    /// Reports this node's copy of a key for an explain request.
    pub(in crate::core) fn on_inspect(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        ticket: Ticket,
        partition: PartitionId,
        key: &[u8],
        ack_level: AckLevel,
    ) {
        if let Some(report) = self.local.transact_or_warn(turn, partition, |copy, txn| copy.explain(txn, key)) {
            let report = Box::new(self.local.report_at_level(report, ack_level));
            let reply = Action::Send(from, Message::Inspected(ticket, partition, report));
            match ack_level {
                AckLevel::Memory => turn.out.push(reply),
                AckLevel::Disk => self.local.emit_when_on_disk(turn, partition, reply),
            }
        }
    }
}
