//! Forwarding: sends a request to the node that routing has chosen, and relays the answer.

use crate::core::coordinate::read::reads_any_key;
use crate::core::coordinate::route::{slack_ms, with_time_left};
use crate::core::coordinate::{Awaited, PendingRequest, Task};
use crate::core::{Action, Core, Origin, RetryPolicy, TurnState};
use crate::id::NodeId;
use crate::message::{Message, Ticket};
use crate::operation::{Answer, Failure, Operation, Request};
use crate::quorum::{Part, QuorumCounts};

/// The way by which a request reaches its coordinator.
#[derive(Clone, Copy)]
pub(super) enum Hop {
    Direct,
    /// Through a third node. This node takes no part in the quorum, as it has no link to the coordinator.
    Detour,
}

impl Core {
    /// Sends a request to another node, and returns the ticket under which it waits here.
    pub(in crate::core::coordinate) fn forward(
        &mut self,
        turn: &mut TurnState<'_>,
        origin: Origin,
        to: NodeId,
        request: Request,
    ) -> Ticket {
        self.forward_as(turn, origin, to, request, Hop::Direct)
    }

    /// As [`Core::forward`], by either kind of hop.
    pub(super) fn forward_as(
        &mut self,
        turn: &mut TurnState<'_>,
        origin: Origin,
        to: NodeId,
        mut request: Request,
        hop: Hop,
    ) -> Ticket {
        // The coordinator times out first and names the silent nodes, unless this node counts the acknowledgements.
        let timeout_ms = self.timeout_ms(&request);
        request.timeout_ms = u32::try_from(timeout_ms).ok();
        let is_read = !matches!(request.operation, Operation::Write(_));
        let awaited = self.await_forwarded(origin, to, &request);
        let timeout_ms = timeout_ms.saturating_add(slack_ms(timeout_ms));
        let partition = request.partition;

        // An owner takes part in the quorum: it counts the acknowledgements of a write, or sends its digest with a read.
        let is_detour = matches!(hop, Hop::Detour);
        let counted = if is_read || is_detour { None } else { self.forwarder_quorum(&request) };
        let need = counted.unwrap_or(QuorumCounts { locality: request.quorum.locality, ..QuorumCounts::ANY_NODE });
        let placement_digest = match &self.view {
            Some(view) => view.placement,
            None => 0,
        };
        let task = Task {
            origin,
            partition,
            required_quorum: need,
            timeout_ms,
            has_session: false,
            compares_states: false,
            is_in_term: false,
            exposure: request.tells,
            forwarder: None,
            placement_digest,
        };
        let ticket = self.new_ticket();
        if !is_read {
            self.last_write_forwarded[usize::from(partition.number())] = ticket;
        }
        let own = if is_detour { None } else { self.own_digest(turn, &request) };
        // The reply will be about as large.
        let reservation = own.map(|(_, bytes)| self.read_budget.reserve(bytes));
        self.pending_requests.insert(ticket, PendingRequest { reservation, ..task.into_pending(turn, awaited) });

        let message = match own {
            Some((digest, _)) => Message::ForwardRead(ticket, request, digest),
            None if is_detour => Message::Detour(ticket, request),
            None if counted.is_some() => Message::ForwardWrite(ticket, request),
            None => Message::Forward(ticket, request),
        };
        // This request must not overtake earlier ones that still wait in a bundle.
        self.bundles.send_before(partition, turn.out);
        turn.out.push(Action::Send(to, message));
        ticket
    }

    /// Returns the state of a request that is forwarded, with a copy of it if it may be retried.
    pub(in crate::core::coordinate) fn await_forwarded(
        &self,
        origin: Origin,
        to: NodeId,
        request: &Request,
    ) -> Awaited {
        let copy = || Some(Box::new(request.clone()));
        let read = if matches!(request.operation, Operation::Write(_)) { None } else { copy() };
        let (write, retry_on_exit) = match self.retry_policy(origin, request) {
            RetryPolicy::Never => (None, None),
            RetryPolicy::IfEnded => (None, copy()),
            RetryPolicy::IfGone => (copy(), None),
        };
        Awaited::Forwarded { to, read, write, retry_on_exit, grace_until_ms: None, local_result: None }
    }

    /// Returns the digest and size of the local result of a read, if this node counts towards the quorum.
    fn own_digest(&mut self, turn: &mut TurnState<'_>, request: &Request) -> Option<(u64, usize)> {
        let Operation::Read(read) = &request.operation else { return None };
        let partition = request.partition;
        let owns = self.role_of(self.me.node, partition) == Part::Owner;
        let counts = owns && self.can_be_read_now(partition) && self.unflushed_batch_of(partition).is_none();
        if !counts || reads_any_key(&request.key, read) {
            return None;
        }
        self.transact_or_warn(turn, partition, |p, txn| p.digest_and_size(txn, &request.key, read))
    }

    /// Handles the answer to a request that this node has forwarded.
    pub(in crate::core) fn on_forwarded(
        &mut self,
        turn: &mut TurnState<'_>,
        by: NodeId,
        ticket: Ticket,
        answer: Answer,
    ) {
        self.promote(turn, ticket);
        let Some(pending) = self.pending_requests.remove(&ticket) else { return };
        if matches!(answer, Answer::Written(_)) {
            self.record_executed(pending.partition, ticket);
        }
        // A read that was refused can go to the next owner.
        let route = pending.route();
        if matches!(answer, Answer::Failed(Failure::NotAnOwner))
            && let Awaited::Forwarded { to, read: Some(request), .. } = pending.awaited
            && let Some(next) = self.next_owner_anywhere(route, to)
        {
            let request = with_time_left(turn, *request, pending.deadline_ms);
            self.forward(turn, pending.origin, next, request);
        } else {
            turn.out.push(pending.origin.relay(by, answer.restore_from_wire(by)));
        }
    }
}
