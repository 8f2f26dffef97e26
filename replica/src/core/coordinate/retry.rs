//! Retries requests that were forwarded to a node that failed before it answered.
//!
//! A read goes to the next owner, unless it could see a later write of its connection there. A write may already have been executed, so it is retried only if it is idempotent and
//! the [`RetryPolicy`] allows it.

use std::sync::Arc;

use crate::core::coordinate::route::with_time_left;
use crate::core::coordinate::write::LARGE_DELTA_BYTES;
use crate::core::coordinate::{Awaited, Caller, PendingRequest};
use crate::core::{Action, Core, Origin, RetryPolicy, TurnState};
use crate::id::{NodeId, PartitionId};
use crate::layout::View;
use crate::message::Ticket;
use crate::operation::{Answer, Failure, Operation, Request, Write};
use crate::quorum::Locality;

impl Core {
    /// Returns the retry policy for a write that is about to be forwarded.
    pub(super) fn retry_policy(&self, origin: Origin, request: &Request) -> RetryPolicy {
        let (Origin::Client(_), Operation::Write(write)) = (origin, &request.operation) else {
            return RetryPolicy::Never;
        };
        let is_only_copy = |view: &Arc<View>| view.replicas_on(request.route()).serving.len() == 1;
        let can_retry = match (self.settings.repeats_writes, write) {
            (RetryPolicy::Never, _) => false,
            (_, Write::Call(call)) if self.procedures.is_harmless_twice(&call.0) => return RetryPolicy::IfGone,
            _ if self.procedures.forbids_retry(request) => false,
            // A large delta may reach that node's disk before it is sent.
            (RetryPolicy::IfEnded, _) if write.size_bytes() as u64 >= LARGE_DELTA_BYTES => false,
            // So may a delta that waits for a batch to another zone.
            (RetryPolicy::IfEnded, _)
                if request.quorum.locality == Locality::Zone && self.view.iter().any(is_only_copy) =>
            {
                false
            }
            (_, Write::Call(call)) => self.procedures.may_be_repeated(&call.0),
            _ => write.may_be_repeated(),
        };
        if can_retry { self.settings.repeats_writes } else { RetryPolicy::Never }
    }

    /// Handles the exit of a node's process. Stops waiting for its final answers, except in partitions where it may
    /// have answered a non-retryable write.
    pub(in crate::core) fn on_node_exit(&mut self, turn: &mut TurnState<'_>, node: NodeId) {
        self.promote_all(turn);
        for pending in self.pending_requests.values_mut() {
            if let Awaited::Forwarded { to, write, retry_on_exit: if_ended @ Some(_), .. } = &mut pending.awaited
                && *to == node
            {
                *write = if_ended.take();
            }
        }
        let in_doubt = self.partitions_in_doubt();
        for pending in self.pending_requests.values_mut().filter(|pending| !in_doubt.contains(&pending.partition)) {
            if let Awaited::Forwarded { grace_until_ms: Some(until_ms), .. } = &mut pending.awaited {
                *until_ms = turn.now.mono_ms;
            }
        }
        self.expire_requests(turn);
    }

    /// Records that a forwarded write was executed.
    pub(super) fn record_executed(&mut self, partition: PartitionId, ticket: Ticket) {
        let last = &mut self.last_write_executed[usize::from(partition.number())];
        *last = ticket.max(*last);
    }

    /// Returns the least time for the first retry of a request with the default timeout. Noticing a silent node takes most of that.
    pub(super) fn retry_timeout_ms(&self) -> u64 {
        self.settings.timeout_ms / 4 * 3
    }

    /// Returns whether a second attempt of a forwarded read could see a later write of its connection.
    pub(super) fn is_overtaken(&self, ticket: Ticket, read: &Request) -> bool {
        self.pipelines
            .with_read(read.partition, ticket)
            .is_some_and(|pipeline| pipeline.is_overtaken(ticket, &read.key))
    }

    /// Queues an unanswered request for a retry within its remaining time, or fails it if it cannot be retried.
    pub(super) fn retry_or_fail(&mut self, turn: &mut TurnState<'_>, ticket: Ticket, mut pending: PendingRequest) {
        let PendingRequest { origin, deadline_ms, partition, .. } = pending;
        if let Awaited::Forwarded { write, .. } = &mut pending.awaited {
            // Answers can arrive out of order, and a retry could undo a later write.
            write.take_if(|_| ticket < self.last_write_executed[usize::from(partition.number())]);
        }
        match pending.awaited {
            Awaited::Forwarded { read: Some(ref request), .. } if self.is_overtaken(ticket, request) => {
                self.finish_without_quorum(turn, pending);
            }
            Awaited::Forwarded { read: Some(request), .. } | Awaited::Forwarded { write: Some(request), .. } => {
                let has_default_timeout = self.timeout_ms(&request) == self.settings.timeout_ms;
                let mut request = with_time_left(turn, *request, deadline_ms);
                if has_default_timeout && matches!(origin, Origin::Client(_)) {
                    request.timeout_ms = request.timeout_ms.max(u32::try_from(self.retry_timeout_ms()).ok());
                }
                if let (Origin::Client(id), Operation::Write(_)) = (origin, &request.operation) {
                    self.retried_writes.insert(id);
                }
                let again = self.unstarted(turn, Caller::Answer(origin), Box::new(request));
                self.requeue(again, ticket);
            }
            _ => self.finish_without_quorum(turn, pending),
        }
        self.pipelines.wake(partition);
    }

    /// Marks the quorum failure of a retried write as "may take effect".
    pub(in crate::core) fn mark_retries_uncertain(&mut self, actions: &mut [Action]) {
        for action in actions {
            if let Action::Answer(id, answer) = action
                && self.retried_writes.remove(id)
                && let Answer::Failed(Failure::NoQuorum { may_take_effect, .. }) = answer
            {
                *may_take_effect = true;
            }
        }
    }
}
