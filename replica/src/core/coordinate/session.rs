//! Requests that wait for nodes to catch up: sessions, steps and write-back reads.
//!
//! A client sends the clock of everything that it has read and written, and the coordinator of its next request must
//! have all of that first. This one rule gives the session all four guarantees of "Session Guarantees for Weakly
//! Consistent Replicated Data" (Terry et al. 1994): read your writes, monotonic reads, writes follow reads and
//! monotonic writes. Other clients see its writes in order per cell. A coordinator that is behind pulls from the other
//! replicas while the request waits. The request fails if no reachable node has the missing events.
//!
//! Every request also waits here while its partition applies a step.

use std::collections::BTreeSet;

use crate::context::Context;
use crate::core::durability::WaitFor;
use crate::core::{Core, Origin, TICK_MS, TurnState};
use crate::id::{NodeId, PartitionId};
use crate::operation::{Answer, Failure, Found, Operation, Request};
use crate::quorum::{AckLevel, Holder, Part, QuorumCounts, QuorumState, Receipt, Route};

/// The time after which a waiting request lets another node be asked. It exceeds a round trip between continents.
pub(super) const PULL_TIMEOUT_MS: u64 = 5 * TICK_MS;

/// A request that waits for this node to catch up with its session, or for earlier reads.
#[derive(Debug)]
pub(in crate::core) struct QueuedRequest {
    pub(super) origin: Origin,
    pub(super) request: Request,
    pub(super) deadline_ms: u64,
}

/// A write-back read, which is answered once a quorum has its result.
#[derive(Debug)]
pub(in crate::core) struct WriteBack {
    pub(super) origin: Origin,
    pub(super) deadline_ms: u64,
    pub(super) required_quorum: QuorumCounts,
    pub(super) partition: PartitionId,
    pub(super) result: Found,
    /// The union of the clocks of the nodes that answered.
    pub(super) merged_clock: Context,
    pub(super) declined_by: Vec<NodeId>,
}

impl Core {
    /// Returns whether the partition is in a step, or the request's session has seen events that are missing here. The
    /// clock that a session gets must cover all that it is shown, so it also waits for the copy to be whole.
    pub(super) fn must_park(&self, request: &Request) -> bool {
        let is_read_or_write = matches!(request.operation, Operation::Write(_) | Operation::Read(_));
        // A step can take long, and operators must see the node meanwhile.
        let is_monitoring = matches!(
            request.operation,
            Operation::Weigh | Operation::Explain | Operation::ExplainStored | Operation::Census { with_ttls: true }
        );
        match (&request.session, self.partitions.get(request.partition)) {
            (_, Some(local)) if local.is_in_step() => !is_monitoring,
            (Some(session), Some(local)) if is_read_or_write => {
                !local.clock().has_all_of(session) || !self.can_be_read(request.partition)
            }
            _ => false,
        }
    }

    /// Returns the clock for a session's answer.
    pub(super) fn session_clock(&self, partition: PartitionId, has_session: bool) -> Option<Box<Context>> {
        self.partitions.get(partition).filter(|_| has_session).map(|local| Box::new(local.clock().clone()))
    }

    /// Keeps a request until this node has caught up, and requests peer clocks.
    pub(super) fn park(&mut self, turn: &mut TurnState<'_>, origin: Origin, request: Request) {
        let partition = request.partition;
        let deadline_ms = turn.now.mono_ms.saturating_add(self.timeout_ms(&request));
        let parked = self.parked_requests.entry(partition).or_default();
        parked.push(QueuedRequest { origin, request, deadline_ms });
        if parked.len() == 1 {
            self.request_peer_clocks(turn, partition);
        }
    }

    /// Answers a write-back read once a quorum has its result.
    pub(super) fn start_write_back(&mut self, turn: &mut TurnState<'_>, write_back: WriteBack) {
        let partition = write_back.partition;
        self.pending_write_backs.entry(partition).or_default().push(write_back);
        self.try_finish_write_backs(turn, partition);
    }

    fn request_peer_clocks(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        let Some(view) = self.view.clone().filter(|_| !self.is_in_step(partition)) else { return };
        if let Some(local) = self.partitions.get_mut(partition).filter(|local| !local.is_far_behind()) {
            // The node that was asked before may have failed.
            local.time_out_pull(turn.now.mono_ms, PULL_TIMEOUT_MS);
        }
        let me = self.me.node;
        for node in self.candidates(partition.into()).into_iter().filter(|node| *node != me) {
            self.send_clock(turn, &view, partition, node, true);
        }
    }

    /// Resumes the partition's waiting requests that can proceed now.
    pub(in crate::core) fn resume_waiters(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        if !self.deferred_patches.is_empty() {
            self.resume_patches(turn, partition);
        }
        if !self.terms.is_idle() {
            self.resume_terms(turn, partition);
        }
        if !self.lagging_reads.is_empty() {
            self.resume_lagging_reads(turn, partition);
        }
        if !self.pending_write_backs.is_empty() {
            self.try_finish_write_backs(turn, partition);
        }
        if self.parked_requests.is_empty() || self.is_in_step(partition) {
            return;
        }
        for parked in self.parked_requests.remove(&partition).unwrap_or_default() {
            if !self.must_park(&parked.request) {
                self.dispatch(turn, parked);
            } else if parked.deadline_ms <= turn.now.mono_ms {
                let local = self.partitions.get(partition);
                let missing = parked.request.session.as_ref().zip(local);
                let missing = missing.map_or(0, |(session, local)| local.clock().lacking(session).events());
                turn.out.push(parked.origin.fail(Failure::Behind { missing }));
            } else {
                self.parked_requests.entry(partition).or_default().push(parked);
            }
        }
    }

    /// Fails the requests that have timed out, and requests peer clocks again for the rest.
    pub(in crate::core) fn resume_all_waiters(&mut self, turn: &mut TurnState<'_>) {
        self.restart_waiting_for_terms(turn);
        for partition in self.partitions_with_waiters() {
            if self.is_in_step(partition) {
                self.wait_for_step(turn, partition);
            }
            self.resume_waiters(turn, partition);
        }
        for partition in self.partitions_with_waiters() {
            self.request_peer_clocks(turn, partition);
        }
    }

    fn partitions_with_waiters(&self) -> BTreeSet<PartitionId> {
        self.parked_requests
            .keys()
            .chain(self.pending_write_backs.keys())
            .chain(self.lagging_reads.keys())
            .copied()
            .collect()
    }

    /// A step ends by itself, so the time that it takes does not count against a local client's timeout. A node that has
    /// forwarded a request keeps its own deadline.
    fn wait_for_step(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        let Some(parked) = self.parked_requests.get_mut(&partition) else { return };
        for parked in parked.iter_mut().filter(|parked| matches!(parked.origin, Origin::Client(_))) {
            let timeout_ms = parked.request.timeout_ms.map_or(self.settings.timeout_ms, u64::from);
            parked.deadline_ms = turn.now.mono_ms.saturating_add(timeout_ms);
        }
        let is_late = |parked: &mut QueuedRequest| parked.deadline_ms < turn.now.mono_ms;
        for QueuedRequest { origin, request, .. } in parked.extract_if(.., is_late).collect::<Vec<_>>() {
            turn.out.push(origin.fail(self.no_quorum(partition, request.quorum.need(1), Vec::new(), false)));
        }
    }

    /// Routes all parked requests again, since their coordinator may have changed.
    pub(in crate::core) fn reroute_waiters(&mut self, turn: &mut TurnState<'_>) {
        self.restart_waiting_for_terms(turn);
        for parked in std::mem::take(&mut self.parked_requests).into_values().flatten() {
            self.dispatch(turn, parked);
        }
    }

    /// Restarts a request with its remaining time.
    pub(super) fn dispatch(&mut self, turn: &mut TurnState<'_>, parked: QueuedRequest) {
        let QueuedRequest { origin, request, deadline_ms } = parked;
        let left_ms = deadline_ms.saturating_sub(turn.now.mono_ms);
        let timeout_ms = Some(u32::try_from(left_ms).unwrap_or(u32::MAX));
        let request = Request { timeout_ms, ..request };
        match origin {
            Origin::Client(id) => self.on_client(turn, id, request),
            Origin::Node(from, ticket, _) => self.on_forward(turn, from, ticket, request, None),
        }
    }

    fn try_finish_write_backs(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        let Some(view) = self.view.clone() else { return };
        for write_back in self.pending_write_backs.remove(&partition).unwrap_or_default() {
            let route = Route { partition, locality: write_back.required_quorum.locality };
            let candidates = self.candidates(route);
            let local = self.partitions.get(partition);
            let has_result = |node: &NodeId| {
                let clock = local.and_then(|local| match *node == self.me.node {
                    true => Some(local.clock()),
                    false => local.peers.get(node).map(|peer| &peer.clock),
                });
                clock.is_some_and(|clock| clock.has_all_of(&write_back.merged_clock))
            };
            let holder =
                |node: &NodeId| Holder { node: *node, part: self.role_of(*node, partition), medium: AckLevel::Memory };
            let mut receipt = Receipt::default();
            let mut possible = candidates.clone();
            candidates.iter().filter(|node| has_result(node)).for_each(|node| receipt.record(holder(node)));
            // A stand-in does not pull.
            possible.retain(|node| {
                has_result(node)
                    || (self.role_of(*node, partition) == Part::Owner && !write_back.declined_by.contains(node))
            });
            let replicas = view.replicas_on(route);
            match replicas.verdict(write_back.required_quorum, &receipt, &possible) {
                QuorumState::Reached => {
                    let answer = write_back.origin.answer(Answer::Found(Found { receipt, ..write_back.result }));
                    self.emit_after(turn, WaitFor::Promised(self.last_batch_of(partition)), answer);
                }
                QuorumState::Waiting if write_back.deadline_ms > turn.now.mono_ms => {
                    self.pending_write_backs.entry(partition).or_default().push(write_back);
                }
                _ => {
                    let failure =
                        self.no_quorum(partition, write_back.required_quorum, receipt.all().into_vec(), false);
                    turn.out.push(write_back.origin.fail(failure));
                }
            }
        }
    }
}
