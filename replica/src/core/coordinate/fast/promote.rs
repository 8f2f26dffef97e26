//! Promotes queued requests to ordinary pending ones, which have the rules for timeouts, retries and new views.
//! A request keeps its ticket, so the replies that are on their way still find it.

use std::collections::BTreeSet;

use crate::core::TICK_MS;
use crate::core::coordinate::fast::Caller;
use crate::core::coordinate::fast::queue::{Queued, State};
use crate::core::coordinate::{Awaited, Coordinator, PendingRequest, Task};
use crate::core::local::turn_state::TurnState;
use crate::id::{NodeId, PartitionId, Ticket};
use crate::operation::Exposure;
use crate::quorum::{QuorumCounts, Receipt};

impl Coordinator<'_> {
    /// Makes a queued request an ordinary one.
    #[inline]
    pub(in crate::core::coordinate) fn promote(&mut self, turn: &mut TurnState<'_>, ticket: Ticket) {
        if let Some(queued) = self.state.queue.take(ticket) {
            self.promote_taken(turn, ticket, queued);
        }
    }

    /// Promotes all queued requests, in their order.
    pub(in crate::core::coordinate) fn promote_all(&mut self, turn: &mut TurnState<'_>) {
        while let Some((ticket, queued)) = self.state.queue.take_first() {
            self.promote_taken(turn, ticket, queued);
        }
    }

    /// Promotes all queued requests if any is late.
    pub(in crate::core::coordinate) fn promote_if_late(&mut self, turn: &mut TurnState<'_>) {
        let now_ms = turn.now.mono_ms;
        if self
            .state
            .queue
            .iter()
            .any(|queued| queued.deadline_ms <= now_ms || queued.started_ms + 2 * TICK_MS <= now_ms)
        {
            self.promote_all(turn);
        }
    }

    /// Promotes all queued requests and sends all bundles, before their routes change.
    pub(in crate::core) fn leave_fast_path(&mut self, turn: &mut TurnState<'_>) {
        self.promote_all(turn);
        self.replication.bundles.send(turn.out);
    }

    /// Makes a queued write a pending request, with its deadline and the acknowledgements that it has so far.
    fn promote_taken(&mut self, turn: &TurnState<'_>, ticket: Ticket, queued: Queued) {
        let owners = self
            .replication
            .bundles
            .owners(queued.partition)
            .expect("requests leave the queue before its routes change");
        let Queued {
            caller, partition, started_ms: began_ms, deadline_ms, needed, owners: held, on_disk, state, ..
        } = queued;
        let receipt = self.receipt_of(&owners, held, on_disk);
        let node = |position| self.replication.bundles.node(owners.member(position));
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
        self.state.pending_requests.insert(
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
            placement_digest: self.local.view.as_ref().map_or(0, |view| view.placement),
        }
    }

    /// Sets the nodes that read bundles.
    pub(in crate::core) fn set_bundle_readers(&mut self, turn: &mut TurnState<'_>, readers: &BTreeSet<NodeId>) {
        if !self.replication.bundles.has_readers(readers) {
            self.leave_fast_path(turn);
            self.replication.bundles.set_readers(readers);
            self.update_bundle_routes();
        }
    }

    /// Applies a change of the view or the readers. No item or queued request may be left from before.
    pub(in crate::core) fn update_bundle_routes(&mut self) {
        debug_assert!(self.state.queue.is_empty(), "no request refers to the old members");
        self.state.confirmations.reset();
        self.replication.compute_bundle_routes(self.local);
    }
}
