//! Counts the owners that hold a queued write, and answers it at its quorum. Each owner is one bit, so a repeated
//! acknowledgement counts once.

use crate::core::Brief;
use crate::core::coordinate::Coordinator;
use crate::core::coordinate::fast::Caller;
use crate::core::coordinate::fast::queue::{Queued, State};
use crate::core::local::durability::Deferred;
use crate::core::local::turn_state::TurnState;
use crate::core::replicate::bundles::{MemberIndex, Owners};
use crate::id::{Dot, PartitionId, Ticket};
use crate::operation::{Answer, Outcome};
use crate::partition::Applied;
use crate::quorum::AckLevel;

/// The acknowledgement of the owner at a position in the preference list.
#[derive(Clone, Copy)]
struct OwnerAck {
    position: u8,
    level: AckLevel,
}

impl Coordinator<'_> {
    /// Returns whether this is a queued write that waits for its outcome from this member.
    #[inline]
    pub(in crate::core) fn is_forwarded_to(&self, member: MemberIndex, partition: PartitionId, ticket: Ticket) -> bool {
        let Some(queued) = self.state.queue.get(ticket) else { return false };
        if queued.partition != partition || !matches!(queued.state, State::Forwarded(_)) {
            return false;
        }
        let Some(owners) = self.replication.bundles.owners(partition) else { return false };
        owners.member(owners.coordinator()) == member
    }

    /// Takes the outcome of a forwarded write, whose delta has just been applied here.
    #[inline]
    pub(in crate::core) fn on_forwarded_outcome(
        &mut self,
        turn: &mut TurnState<'_>,
        coordinator: MemberIndex,
        level: Option<AckLevel>,
        ticket: Ticket,
        outcome: Outcome,
        dots: (Dot, u64),
    ) {
        let Some(queued) = self.state.queue.get_mut(ticket) else { return };
        let partition = queued.partition;
        let Some(owners) = self.replication.bundles.owners(partition) else { return };
        let reservation = self.local.read_budget.reserve_if_large(outcome.said.len());
        queued.state = State::Written(outcome, dots, reservation);
        // Without a level, the coordinator acknowledges separately after its flush.
        if let Some(position) = owners.position(coordinator)
            && let Some(level) = level
        {
            queued.add_holder(position, level);
        }
        self.record_executed(partition, ticket);
        self.count_own_ack(turn, &owners, partition, ticket);
    }

    /// Counts this node as a holder of a queued write, once its batch is durable enough.
    #[inline]
    pub(super) fn count_own_ack(
        &mut self,
        turn: &mut TurnState<'_>,
        owners: &Owners,
        partition: PartitionId,
        ticket: Ticket,
    ) {
        let level = self.local.granted_ack_level(AckLevel::Memory);
        let ack = match self.local.unflushed_batch_of(partition) {
            Some(seq) => {
                self.local.defer(seq, Deferred::OwnWrite { ticket, level, is_applied: true });
                None
            }
            None => Some(OwnerAck { position: owners.own, level }),
        };
        // Even without this node, the others may make the quorum of a forwarded write already.
        self.count_holder(turn, owners, ticket, ack);
    }

    /// Counts a member's acknowledgement of a queued write.
    #[inline]
    pub(in crate::core::coordinate) fn count_queued_ack(
        &mut self,
        turn: &mut TurnState<'_>,
        by: MemberIndex,
        ticket: Ticket,
        level: AckLevel,
    ) {
        let Some(queued) = self.state.queue.get(ticket) else { return };
        let Some(owners) = self.replication.bundles.owners(queued.partition) else { return };
        let ack = owners.position(by).map(|position| OwnerAck { position, level });
        self.count_holder(turn, &owners, ticket, ack);
    }

    /// Adds a holder to a queued write, and answers it if it has its quorum.
    #[inline]
    fn count_holder(&mut self, turn: &mut TurnState<'_>, owners: &Owners, ticket: Ticket, ack: Option<OwnerAck>) {
        let Some(queued) = self.state.queue.get_mut(ticket) else { return };
        if let Some(ack) = ack {
            queued.add_holder(ack.position, ack.level);
        }
        if queued.owners.count_ones() < queued.needed.into() {
            return;
        }
        // Another owner's acknowledgement can overtake the coordinator's outcome, which the answer needs.
        if matches!(queued.state, State::Written(..)) {
            self.answer_queued_write(turn, owners, ticket);
        }
    }

    /// Answers a write that has its quorum. It leaves the queue, so later acknowledgements are ignored.
    #[inline]
    fn answer_queued_write(&mut self, turn: &mut TurnState<'_>, owners: &Owners, ticket: Ticket) {
        let Some(Queued { caller, owners: held, on_disk, state: State::Written(outcome, dots, reservation), .. }) =
            self.state.queue.take(ticket)
        else {
            return;
        };
        if let Caller::Brief(id) = caller {
            let applied = Applied { changed: outcome.changed, number: outcome.number };
            let last_event = Some(Dot { counter: dots.1, ..dots.0 });
            let brief = Brief { kind: None, bytes: Some(outcome.said), applied, last_event, reservation };
            self.state.briefs.push((id, brief));
            return;
        }
        let receipt = self.receipt_of(owners, held, on_disk);
        let written = outcome.into_written(Some(dots), receipt);
        turn.out.push(caller.origin().answer(Answer::Written(written)));
    }
}

impl Queued {
    #[inline]
    fn add_holder(&mut self, position: u8, level: AckLevel) {
        self.owners |= 1 << position;
        self.on_disk |= u16::from(level == AckLevel::Disk) << position;
    }
}
