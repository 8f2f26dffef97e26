//! Promotes queued requests to ordinary pending ones, which have the rules for timeouts, retries and new views.
//! A request keeps its ticket, so the replies that are on their way still find it.

use crate::core::coordinate::fast::Caller;
use crate::core::coordinate::fast::queue::{Queued, State};
use crate::core::coordinate::{Awaited, PendingRequest, Task};
use crate::core::{Core, TICK_MS, TurnState};
use crate::id::PartitionId;
use crate::message::Ticket;
use crate::operation::Exposure;
use crate::quorum::{QuorumCounts, Receipt};

impl Core {
    /// Makes a queued request an ordinary one.
    #[inline]
    pub(in crate::core) fn promote(&mut self, turn: &mut TurnState<'_>, ticket: Ticket) {
        if let Some(queued) = self.queue.take(ticket) {
            self.promote_taken(turn, ticket, queued);
        }
    }

    /// Promotes all queued requests, in their order.
    pub(in crate::core) fn promote_all(&mut self, turn: &mut TurnState<'_>) {
        while let Some((ticket, queued)) = self.queue.take_first() {
            self.promote_taken(turn, ticket, queued);
        }
    }

    /// Promotes all queued requests if any is late.
    pub(in crate::core) fn promote_if_late(&mut self, turn: &mut TurnState<'_>) {
        let now_ms = turn.now.mono_ms;
        if self.queue.iter().any(|queued| queued.deadline_ms <= now_ms || queued.started_ms + 2 * TICK_MS <= now_ms) {
            self.promote_all(turn);
        }
    }

    /// Promotes all queued requests and sends all bundles, before their routes change.
    pub(in crate::core) fn leave_fast_path(&mut self, turn: &mut TurnState<'_>) {
        self.promote_all(turn);
        self.bundles.send(turn.out);
    }

    /// Makes a queued write a pending request, with its deadline and the acknowledgements that it has so far.
    fn promote_taken(&mut self, turn: &TurnState<'_>, ticket: Ticket, queued: Queued) {
        let owners = self.bundles.owners(queued.partition).expect("requests leave the queue before its routes change");
        let Queued {
            caller, partition, started_ms: began_ms, deadline_ms, needed, owners: held, on_disk, state, ..
        } = queued;
        let receipt = self.receipt_of(&owners, held, on_disk);
        let node = |position| self.bundles.node(owners.member(position));
        let may_wait_longer = matches!(&state, State::Forwarded(write) if self.may_wait_longer(caller.origin(), write));
        let (awaited, reservation, declined_by) = match state {
            State::Forwarded(request) => {
                (self.await_forwarded(caller.origin(), node(owners.coordinator()), &request), None, Vec::new())
            }
            State::Written(outcome, dots, reservation) => {
                // A node that was down has missed the delta.
                let down = owners.others().filter(|position| !owners.is_alive(*position)).map(node).collect();
                let written = outcome.into_written(Some(dots), Receipt::default());
                (Awaited::Write(Box::new(written)), reservation, down)
            }
        };
        let pending = self.task_of(caller, partition, needed, 0).into_pending(turn, awaited);
        self.pending_requests.insert(
            ticket,
            PendingRequest { began_ms, deadline_ms, may_wait_longer, receipt, reservation, declined_by, ..pending },
        );
    }

    /// Returns the task of a request that leaves the fast path.
    pub(super) fn task_of(&self, caller: Caller, partition: PartitionId, needed: u8, timeout_ms: u64) -> Task {
        Task {
            origin: caller.origin(),
            partition,
            required_quorum: QuorumCounts { nodes: needed, ..QuorumCounts::ANY_NODE },
            timeout_ms,
            has_session: false,
            is_in_term: false,
            exposure: Exposure::Events,
            forwarder_counts_acks: matches!(caller, Caller::CountsAcks(_)),
            placement_digest: self.view.as_ref().map_or(0, |view| view.placement),
        }
    }
}
