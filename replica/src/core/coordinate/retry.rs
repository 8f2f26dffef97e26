//! Retries requests that were forwarded to a node that failed before it answered.
//!
//! A read goes to the next owner. A write may already have been executed, so it is retried only if it is idempotent and
//! the [`RetryPolicy`] allows it.

use std::sync::Arc;

use crate::core::coordinate::route::in_time_left;
use crate::core::coordinate::write::COUNTED_BYTES;
use crate::core::coordinate::{Awaited, Parked, Pending};
use crate::core::{Action, Core, Origin, RetryPolicy, Step};
use crate::id::{NodeId, PartitionId};
use crate::layout::View;
use crate::message::Ticket;
use crate::operation::{Answer, Failure, Operation, Request, Write};
use crate::quorum::Locality;

impl Core {
    /// Returns the retry policy for a write that is about to be forwarded.
    pub(super) fn repeats(&self, origin: Origin, request: &Request) -> RetryPolicy {
        let (Origin::Client(_), Operation::Write(write)) = (origin, &request.operation) else {
            return RetryPolicy::Never;
        };
        let is_only_copy = |view: &Arc<View>| view.on(request.route()).serving.len() == 1;
        let may = match (self.settings.repeats_writes, write) {
            (RetryPolicy::Never, _) => false,
            // A large delta may reach that node's disk before it is sent.
            (RetryPolicy::IfEnded, _) if write.size_bytes() as u64 >= COUNTED_BYTES => false,
            // So may a delta that waits for a batch to another zone.
            (RetryPolicy::IfEnded, _)
                if request.quorum.locality == Locality::Zone && self.view.iter().any(is_only_copy) =>
            {
                false
            }
            (_, Write::Call(call)) => self.procedures.may_be_repeated(&call.0),
            _ => write.may_be_repeated(),
        };
        if may { self.settings.repeats_writes } else { RetryPolicy::Never }
    }

    /// Handles the exit of a node's process. Stops waiting for its final answers, except in partitions where it may
    /// have answered a non-retryable write.
    pub(in crate::core) fn on_ended(&mut self, step: &mut Step<'_>, node: NodeId) {
        for pending in self.pending.values_mut() {
            if let Awaited::Forwarded { to, write, if_ended: if_ended @ Some(_), .. } = &mut pending.what
                && *to == node
            {
                *write = if_ended.take();
            }
        }
        let in_doubt = self.partitions_in_doubt();
        for pending in self.pending.values_mut().filter(|pending| !in_doubt.contains(&pending.partition)) {
            if let Awaited::Forwarded { last_words_ms: Some(until_ms), .. } = &mut pending.what {
                *until_ms = step.now.mono_ms;
            }
        }
        self.expire(step);
    }

    /// Records that a forwarded write was executed.
    pub(super) fn note_executed(&mut self, partition: PartitionId, ticket: Ticket) {
        let last = &mut self.last_write_executed[usize::from(partition.number())];
        *last = ticket.max(*last);
    }

    /// Returns an unanswered request for a retry within its remaining time, or fails it if it cannot be retried.
    pub(super) fn repeat_or_give_up(
        &mut self,
        step: &mut Step<'_>,
        ticket: Ticket,
        mut pending: Pending,
    ) -> Option<Parked> {
        let Pending { origin, deadline_ms, partition, .. } = pending;
        if let Awaited::Forwarded { write, .. } = &mut pending.what {
            // Answers can arrive out of order, and a retry could undo a later write.
            write.take_if(|_| ticket < self.last_write_executed[usize::from(partition.number())]);
        }
        match pending.what {
            Awaited::Forwarded { read: Some(request), .. } | Awaited::Forwarded { write: Some(request), .. } => {
                let request = in_time_left(step, *request, deadline_ms);
                if let (Origin::Client(id), Operation::Write(_)) = (origin, &request.operation) {
                    self.repeated.insert(id);
                }
                let deadline_ms = step.now.mono_ms.saturating_add(self.timeout_ms(&request));
                Some(Parked { origin, request, deadline_ms })
            }
            _ => {
                self.give_up(step, pending);
                None
            }
        }
    }

    /// Marks the quorum failure of a retried write as "may take effect".
    pub(in crate::core) fn doubt_repeated(&mut self, actions: &mut [Action]) {
        for action in actions {
            if let Action::Answer(id, answer) = action
                && self.repeated.remove(id)
                && let Answer::Failed(Failure::NoQuorum { may_take_effect, .. }) = answer
            {
                *may_take_effect = true;
            }
        }
    }
}
