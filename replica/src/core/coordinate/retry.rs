//! Retries requests that were forwarded to a node that failed before it answered.
//!
//! A read goes to the next owner, unless it could see a later write of its connection there. A write may already have been
//! executed, so it is retried only if the [`RetryPolicy`] allows it, and in one of two ways:
//!
//! - An idempotent write gets the [outcome](outcomes) of its first attempt if that has arrived. Otherwise it runs again, and the first
//!   attempt is [cancelled](attempts).
//! - Any other write needs a [name](names).

mod attempts;
mod names;
mod outcomes;
mod sent;

use std::sync::Arc;

use crate::core::coordinate::route::{slack_ms, with_time_left};
use crate::core::coordinate::write::LARGE_DELTA_BYTES;
use crate::core::coordinate::{Awaited, Caller, Coordinator, Kept, Origin, PendingRequest, Refusal};
use crate::core::local::turn_state::TurnState;
use crate::core::{RetryPolicy, TICK_MS};
use crate::id::{Dot, NodeId, Ticket};
use crate::layout::View;
use crate::message::handover::Attempt;
use crate::operation::{Operation, Request, Write};
use crate::quorum::Locality;

pub(super) use attempts::Attempts;
pub(super) use names::Names;
pub(super) use outcomes::Outcomes;
pub(super) use sent::SentWrites;

impl Coordinator<'_> {
    /// Returns the retry policy for a write that is about to be forwarded.
    pub(super) fn retry_policy(&self, origin: Origin, request: &Request) -> RetryPolicy {
        let (Origin::Client(_), Operation::Write(write)) = (origin, &request.operation) else {
            return RetryPolicy::Never;
        };
        let is_only_copy = |view: &Arc<View>| view.replicas_on(request.route()).serving.len() == 1;
        let policy = match self.local.settings.repeats_writes {
            // A cancelled attempt does no harm, whatever has become of its node.
            RetryPolicy::IfEnded if self.state.handovers.is_enabled => RetryPolicy::IfGone,
            RetryPolicy::Once => RetryPolicy::IfGone,
            policy => policy,
        };
        let can_retry = match (policy, write) {
            (RetryPolicy::Never, _) => false,
            _ if request.name.is_some() => return RetryPolicy::IfGone,
            (_, Write::Call(call)) if self.local.procedures.is_harmless_twice(&call.0) => return RetryPolicy::IfGone,
            _ if self.local.procedures.forbids_retry(request) => false,
            // A large delta may reach that node's disk before it is sent.
            (RetryPolicy::IfEnded, _) if write.size_bytes() as u64 >= LARGE_DELTA_BYTES => false,
            // So may a delta that waits for a batch to another zone.
            (RetryPolicy::IfEnded, _)
                if request.quorum.locality == Locality::Zone && self.local.view.iter().any(is_only_copy) =>
            {
                false
            }
            (_, Write::Call(call)) => self.local.procedures.may_be_repeated(&call.0),
            _ => write.may_be_repeated(),
        };
        if can_retry { policy } else { RetryPolicy::Never }
    }

    /// Handles the exit of a node's process. Stops waiting for its final answers, except on connections where it may
    /// have answered a non-retryable write.
    pub(in crate::core) fn on_node_exit(&mut self, turn: &mut TurnState<'_>, node: NodeId) {
        self.promote_all(turn);
        for pending in self.state.pending_requests.values_mut() {
            if let Awaited::Forwarded { to, kept, .. } = &mut pending.awaited
                && *to == node
            {
                kept.note_exit();
            }
        }
        let in_doubt = self.connections_in_doubt();
        for pending in self.state.pending_requests.values_mut() {
            if let Awaited::Forwarded { grace_until_ms: Some(until_ms), .. } = &mut pending.awaited
                && !in_doubt.contains(&(pending.partition, self.state.pipelines.source_of(pending.origin)))
            {
                *until_ms = turn.now.mono_ms;
            }
        }
        self.expire_requests(turn);
    }

    /// Returns the least time for the first retry of a request with the default timeout. Noticing a silent node takes most of that.
    pub(super) fn retry_timeout_ms(&self) -> u64 {
        self.local.settings.timeout_ms / 4 * 3
    }

    /// Returns whether a write to the key of a forwarded read was sent behind it on its connection.
    pub(super) fn is_overtaken(&self, ticket: Ticket, read: &Request) -> bool {
        let pipeline = self.state.pipelines.with_read(read.partition, ticket);
        pipeline.is_some_and(|pipeline| pipeline.writes_after(ticket, &read.key).next().is_some())
    }

    /// Returns the first event that such a write can have made, unless one is known to have been executed.
    fn first_event_after(&self, ticket: Ticket, read: &Request) -> Option<Dot> {
        let pipeline = self.state.pipelines.with_read(read.partition, ticket)?;
        let later = || pipeline.writes_after(ticket, &read.key);
        let are_unanswered = later().all(|write| self.state.awaits_result(write.ticket));
        if are_unanswered && self.state.handovers.is_enabled { later().next()?.first_event } else { None }
    }

    /// Queues an unanswered request for a retry within its remaining time, or fails it if it cannot be retried.
    pub(super) fn retry_or_fail(&mut self, turn: &mut TurnState<'_>, ticket: Ticket, mut pending: PendingRequest) {
        let PendingRequest { origin, deadline_ms, partition, .. } = pending;
        self.state.pipelines.wake(partition);
        let Some(request) = self.take_for_retry(turn, ticket, &mut pending) else {
            return self.give_up(turn, ticket, pending);
        };
        let mut request = with_time_left(turn, *request, deadline_ms);
        if pending.may_wait_longer {
            request.timeout_ms = request.timeout_ms.max(u32::try_from(self.retry_timeout_ms()).ok());
        }
        let again = self.unstarted(turn, Caller::Answer(origin), Box::new(request));
        self.requeue(again, pending.retry_of.unwrap_or(ticket));
    }

    /// Returns a forwarded request if it may be sent again, and adds this attempt to its history.
    fn take_for_retry(
        &mut self,
        turn: &mut TurnState<'_>,
        ticket: Ticket,
        pending: &mut PendingRequest,
    ) -> Option<Box<Request>> {
        let Awaited::Forwarded { to, kept, unflushed, .. } = &mut pending.awaited else { return None };
        if let Kept::Read(request) = kept {
            if self.is_overtaken(ticket, request) {
                if unflushed.is_some() || !matches!(pending.origin, Origin::Client(_)) {
                    return None;
                }
                let first = self.first_event_after(ticket, request)?;
                self.state.attempts.history_mut(pending.origin).must_not_see.get_or_insert(first);
            }
            return kept.take_retryable();
        }
        let mut request = kept.take_retryable()?;
        if self.is_write_overtaken(pending.partition, ticket) {
            return None;
        }
        if let Some(name) = &mut request.name {
            // The coordinator may yet execute a later write, which this one would then follow.
            if pending.refusal.is_some() && self.state.awaits_later_write(pending.origin, pending.partition, ticket) {
                return None;
            }
            if pending.refusal != Some(Refusal::Void) {
                self.retry_named(pending.origin, name, *to);
            } else if !self.is_decision(&request) {
                // It needs no majority.
                self.drop_name(pending.origin, &mut request);
            }
            return Some(request);
        }
        if self.has_reads(&request) && !self.state.attempts.is_retry(pending.origin) {
            let first = self.first_event_of(pending.partition, ticket)?;
            self.state.attempts.history_mut(pending.origin).must_not_see = Some(first);
        }
        let attempt = Attempt { sender: self.local.me.node, ticket, receiver: *to };
        self.abandon(turn, pending.origin, pending.partition, attempt);
        Some(request)
    }

    /// Has a named write that its coordinator has failed retried at a later tick. Returns whether it will be.
    pub(super) fn retry_later(&mut self, turn: &TurnState<'_>, ticket: Ticket, may_take_effect: bool) -> bool {
        let (Some(pending), Some(view)) = (self.state.pending_requests.get(&ticket), &self.local.view) else {
            return false;
        };
        let Awaited::Forwarded { kept: Kept::RetryableWrite(request), .. } = &pending.awaited else { return false };
        let until_ms = turn.now.mono_ms + TICK_MS;
        let has_time = until_ms + TICK_MS + slack_ms(self.timeout_ms(request)) < pending.deadline_ms;
        let is_hopeless = self.is_decision(request) && self.lacks_majority(view, pending.route(), turn.now.mono_ms);
        if request.name.is_none() || !has_time || is_hopeless {
            return false;
        }
        let pending = self.state.pending_requests.get_mut(&ticket).expect("it was found");
        pending.refusal = Some(if may_take_effect { Refusal::MayTakeEffect } else { Refusal::Void });
        if let Awaited::Forwarded { grace_until_ms, .. } = &mut pending.awaited {
            *grace_until_ms = Some(until_ms);
        }
        true
    }

    fn give_up(&mut self, turn: &mut TurnState<'_>, ticket: Ticket, mut pending: PendingRequest) {
        // Another owner can still confirm its answer.
        if let Awaited::Forwarded { unflushed: Some(_), grace_until_ms, .. } = &mut pending.awaited {
            *grace_until_ms = Some(pending.deadline_ms);
            self.state.pending_requests.insert(ticket, pending);
        } else {
            self.cancel_and_fail(turn, ticket, pending);
        }
    }

    /// Fails a request. If it is a forwarded write that has yet to run, it will replace nothing that its client writes next.
    pub(super) fn cancel_and_fail(&mut self, turn: &mut TurnState<'_>, ticket: Ticket, pending: PendingRequest) {
        if let Some(to) = pending.awaited.forwarded_write_to()
            && self.state.handovers.is_enabled
            && !pending.is_proposed
        {
            self.request_cancellation(
                turn,
                pending.route(),
                Attempt { sender: self.local.me.node, ticket, receiver: to },
            );
        }
        self.finish_without_quorum(turn, pending);
    }
}
