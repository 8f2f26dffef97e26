//! Forwarding: sends a request to the node that routing has chosen, and relays the answer.

use crate::core::coordinate::route::{slack_ms, with_time_left};
use crate::core::coordinate::{Awaited, Caller, Coordinator, Kept, Origin, PendingRequest, Task};
use crate::core::local::turn_state::TurnState;
use crate::core::{Action, RetryPolicy};
use crate::id::{NodeId, RequestName, Ticket};
use crate::message::{History, Message};
use crate::operation::{Answer, Failure, Operation, Request};
use crate::quorum::QuorumCounts;
use crate::vector_clock::Context;

/// The way by which a request reaches its coordinator.
#[derive(Clone, Copy)]
pub(in crate::core::coordinate) enum Hop {
    Direct,
    /// Through a third node. This node takes no part in the quorum, as it has no link to the coordinator.
    Detour,
}

impl Coordinator<'_> {
    /// Sends a request to another node.
    pub(in crate::core::coordinate) fn forward(
        &mut self,
        turn: &mut TurnState<'_>,
        origin: Origin,
        to: NodeId,
        request: Request,
    ) {
        let ticket = self.local.new_ticket();
        self.forward_as(turn, origin, ticket, to, request, Hop::Direct);
    }

    /// As [`Coordinator::forward`], by either kind of hop. A read may be hedged later.
    pub(in crate::core::coordinate) fn forward_for_client(
        &mut self,
        turn: &mut TurnState<'_>,
        origin: Origin,
        to: NodeId,
        request: Request,
        hop: Hop,
    ) {
        let ticket = self.local.new_ticket();
        let route = request.route();
        let is_to_coordinator = self.local.view.as_ref().is_some_and(|view| view.first_hop(route) == Some(to));
        let is_direct_read = matches!((&request.operation, hop), (Operation::Read(_), Hop::Direct));
        if is_direct_read && is_to_coordinator && self.can_replace(to, route) {
            self.state.hedges.start(route.partition, ticket, turn.now.mono_ms);
        }
        self.forward_as(turn, origin, ticket, to, request, hop);
    }

    fn forward_as(
        &mut self,
        turn: &mut TurnState<'_>,
        origin: Origin,
        ticket: Ticket,
        to: NodeId,
        mut request: Request,
        hop: Hop,
    ) {
        // The coordinator times out first and names the silent nodes, unless this node counts the acknowledgements.
        let timeout_ms = self.timeout_ms(&request);
        request.timeout_ms = u32::try_from(timeout_ms).ok();
        let is_read = !matches!(request.operation, Operation::Write(_));
        let awaited = self.await_forwarded(origin, to, &request);
        let timeout_ms = timeout_ms.saturating_add(slack_ms(timeout_ms));
        let partition = request.partition;

        // An owner takes part in the quorum: it counts the acknowledgements of a write, or sends its clock with a read.
        let is_detour = matches!(hop, Hop::Detour);
        let history = self.history_to_send(origin, &request);
        let counted = if is_read || is_detour || history.is_some() || request.name.is_some() {
            None
        } else {
            self.forwarder_quorum(&request)
        };
        let need = counted.unwrap_or(QuorumCounts { locality: request.quorum.locality, ..QuorumCounts::ANY_NODE });
        let placement_digest = match &self.local.view {
            Some(view) => view.placement,
            None => 0,
        };
        let task = Task {
            origin,
            partition,
            required_quorum: need,
            timeout_ms,
            has_session: false,
            is_in_term: false,
            exposure: request.tells,
            forwarder_counts_acks: false,
            placement_digest,
        };
        if !is_read {
            self.record_sent(origin, ticket, to, &request);
        }
        let clock = if is_detour { None } else { self.clock_for_read(&request) };
        let reservation = self.reserve_for_result(turn, &request);
        let may_wait_longer = self.may_wait_longer(origin, &request);
        let is_proposed = self.is_proposed(&request);
        let pending = PendingRequest { reservation, may_wait_longer, is_proposed, ..task.into_pending(turn, awaited) };
        self.state.pending_requests.insert(ticket, pending);

        let message = match (request.name.take(), history, clock) {
            (Some(name), ..) => Message::ForwardOnce(ticket, request, Box::new(RequestName { is_detour, ..*name })),
            (None, Some(history), _) => {
                Message::ForwardAgain(ticket, request, Box::new(History { is_detour, ..history }))
            }
            (None, None, Some(clock)) => Message::ForwardWithClock(ticket, request, clock),
            _ if is_detour => Message::Detour(ticket, request),
            _ if counted.is_some() => Message::ForwardWrite(ticket, request),
            _ => Message::Forward(ticket, request),
        };
        // This request must not overtake earlier ones that still wait in a bundle.
        self.replication.bundles.send_before(partition, turn.out);
        turn.out.push(Action::Send(to, message));
    }

    /// Returns the state of a request that is forwarded, with a copy of it if it may be retried.
    pub(in crate::core::coordinate) fn await_forwarded(
        &self,
        origin: Origin,
        to: NodeId,
        request: &Request,
    ) -> Awaited {
        let copy = || Box::new(request.clone());
        let kept = match self.retry_policy(origin, request) {
            _ if !matches!(request.operation, Operation::Write(_)) => Kept::Read(copy()),
            RetryPolicy::Never => Kept::Nothing,
            RetryPolicy::IfEnded => Kept::WriteUntilExit(copy()),
            RetryPolicy::IfGone | RetryPolicy::Once => Kept::RetryableWrite(copy()),
        };
        Awaited::Forwarded { to, kept, grace_until_ms: None, unflushed: None }
    }

    /// Returns this node's clock, if it counts towards the quorum of a read.
    fn clock_for_read(&self, request: &Request) -> Option<Box<Context>> {
        let partition = request.partition;
        let counts = request.is_quorum_read()
            && self.local.is_readable_owner(partition)
            && !self.local.is_applying_atomically(partition);
        self.session_clock(partition, counts)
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
        // A node that hears no acknowledgements fails its writes. Their retries are due anyway.
        if matches!(answer, Answer::Failed(Failure::NoQuorum { may_take_effect: true, .. }))
            && let Some(pending) = self.state.pending_requests.get(&ticket)
            && let Awaited::Forwarded { to, kept: Kept::RetryableWrite(_), .. } = pending.awaited
            && self.local.view.as_ref().is_some_and(|view| view.is_silent(to) || !view.alive.contains(&to))
        {
            return;
        }
        if let Answer::Failed(Failure::NoQuorum { may_take_effect, .. }) = answer
            && self.retry_later(turn, ticket, may_take_effect)
        {
            return;
        }
        let Some(pending) = self.state.pending_requests.remove(&ticket) else { return };
        if let Answer::Written(written) = &answer {
            self.record_executed(pending.partition, ticket);
            // If its node has relayed the write, the answer can come before the delta.
            if self.local.clock(pending.partition).is_some_and(|clock| !clock.has_all_of(&written.own.context)) {
                self.restart_barriers(pending.origin, pending.partition);
            }
        }
        let route = pending.route();
        let origin = pending.origin;
        let mut answer = answer.restore_from_wire(by);
        let Awaited::Forwarded { to, kept: Kept::Read(request), .. } = pending.awaited else {
            return turn.out.push(origin.relay(by, answer));
        };
        // A read that was refused can go to the next owner. It keeps its ticket, and so its place in its pipeline.
        if matches!(answer, Answer::Failed(Failure::NotAnOwner))
            && !self.is_overtaken(ticket, &request)
            && let Some(next) = self.next_owner_anywhere(route, to)
        {
            let request = with_time_left(turn, *request, pending.deadline_ms);
            self.forward_as(turn, origin, ticket, next, request, Hop::Direct);
            self.state.pending_requests.entry(ticket).and_modify(|again| again.retry_of = pending.retry_of);
            return;
        }
        if let (Origin::Client(_), Answer::Found(found)) = (origin, &mut answer) {
            if let Some(clock) = &found.seen
                && !self.accept_shown(route, to, clock)
                && !self.is_overtaken(ticket, &request)
            {
                let request = Box::new(with_time_left(turn, *request, pending.deadline_ms));
                let again = self.unstarted(turn, Caller::Answer(origin), request);
                self.requeue(again, pending.retry_of.unwrap_or(ticket));
                return self.take_back_later_reads(turn, route.partition, ticket);
            }
            self.record_read(origin, ticket, &request);
            if request.session.is_none() {
                found.seen = None;
            }
        }
        turn.out.push(origin.relay(by, answer));
    }
}
