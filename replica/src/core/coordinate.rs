//! Request coordination: chooses the nodes that take part, and decides when a quorum is reached.

mod explain;
mod fast;
mod hedge;
mod in_place;
mod lagging;
mod long;
mod read;
mod retry;
mod route;
mod session;
mod terms;
mod write;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::core::coordinate::fast::LocalResult;
use crate::core::coordinate::read::PendingRead;
use crate::core::durability::WaitFor;
use crate::core::read_budget::Reservation;
use crate::core::{Core, Durability, Origin, TurnState};
use crate::id::{NodeId, PartitionId};
use crate::layout::View;
use crate::message::Ticket;
use crate::operation::{Answer, Exposure, Failure, Operation, OwnerReport, PeerEntropy, Request, Written};
use crate::partition::{Partition, Peer};
use crate::quorum::{AckLevel, Holder, Locality, Nodes, Part, QuorumCounts, QuorumKind, QuorumState, Receipt, Route};

pub use fast::Brief;
pub(super) use fast::{Caller, Queue};
pub use hedge::HedgeCount;
pub(super) use hedge::Hedges;
pub(super) use in_place::OrderingQueue;
pub(super) use lagging::LaggingRead;
pub(super) use session::{QueuedRequest, WriteBack};
pub(super) use terms::Terms;
pub(super) use write::CALL_BYTES_PER_RECORD;

/// A request that waits for other nodes.
#[derive(Debug)]
pub(super) struct PendingRequest {
    /// The client or node that gets the answer.
    origin: Origin,
    deadline_ms: u64,
    partition: PartitionId,
    required_quorum: QuorumCounts,
    /// The nodes that have acknowledged or answered.
    receipt: Receipt,
    /// The nodes that have declined, or were down when a write was sent.
    declined_by: Vec<NodeId>,
    /// The kind of request, with its result so far.
    awaited: Awaited,
    /// Bootstrapping nodes that hold the write.
    bootstrap_acks: Vec<(NodeId, AckLevel)>,
    /// Nodes that have stored the write, and show it only once they have caught up.
    waiting_acks: Vec<(NodeId, AckLevel)>,
    /// The digest of the members and partition assignments under which the request runs.
    placement_digest: u64,
    /// Acknowledgements of a strict write from nodes with another `placement_digest`, each with that digest.
    other_layout_acks: Vec<(NodeId, u64, AckLevel)>,
    /// The memory that the request holds.
    #[expect(dead_code, reason = "it reserves memory until dropped")]
    reservation: Option<Reservation>,
}

#[derive(Debug)]
enum Awaited {
    Write(Box<Written>),
    Read(Box<PendingRead>),
    Explain {
        nodes: Vec<(NodeId, Part)>,
        reports: BTreeMap<NodeId, OwnerReport>,
        expected_reports: usize,
    },
    /// A forwarded request. Reads and retryable writes are kept, to be sent to another node if this one fails.
    Forwarded {
        to: NodeId,
        read: Option<Box<Request>>,
        write: Option<Box<Request>>,
        /// A write that may be retried only once the node's process is known to have exited.
        retry_on_exit: Option<Box<Request>>,
        /// The time until which an answer is awaited after the node became unreachable (`in_place.rs`), even if it is
        /// reachable again by then.
        grace_until_ms: Option<u64>,
        /// This node's own result of a read, which is the answer if the other node reports the same digest.
        local_result: Option<Box<LocalResult>>,
    },
}

/// A request being coordinated: its origin, partition, quorum and options.
#[derive(Clone, Copy, Debug)]
struct Task {
    origin: Origin,
    partition: PartitionId,
    required_quorum: QuorumCounts,
    timeout_ms: u64,
    has_session: bool,
    /// Whether it is acknowledged by the votes of a term.
    is_in_term: bool,
    /// Whether a read fetches the state of its key however large that is.
    compares_states: bool,
    /// Whether the answer may reveal dots and contexts, or only values.
    exposure: Exposure,
    /// For a forwarded request: the forwarding node, and whether it has read its own copy or counts the acks.
    forwarder: Option<(NodeId, ForwarderRole)>,
    /// The digest of the members and partition assignments under which the request runs.
    placement_digest: u64,
}

/// The work that an owner does itself for a request that it forwards.
#[derive(Clone, Copy, Debug)]
pub(super) enum ForwarderRole {
    /// It has read its own copy, with this digest.
    HasRead(u64),
    /// It counts the acknowledgements of the write.
    CountsAcks,
}

impl PendingRequest {
    fn route(&self) -> Route {
        Route { partition: self.partition, locality: self.required_quorum.locality }
    }
}

impl Task {
    fn route(self) -> Route {
        Route { partition: self.partition, locality: self.required_quorum.locality }
    }

    fn into_pending(self, turn: &TurnState<'_>, awaited: Awaited) -> PendingRequest {
        let Task { origin, partition, required_quorum: need, timeout_ms, placement_digest, .. } = self;
        let deadline_ms = turn.now.mono_ms.saturating_add(timeout_ms);
        PendingRequest {
            origin,
            deadline_ms,
            partition,
            required_quorum: need,
            receipt: Receipt::default(),
            declined_by: Vec::new(),
            awaited,
            bootstrap_acks: Vec::new(),
            waiting_acks: Vec::new(),
            placement_digest,
            other_layout_acks: Vec::new(),
            reservation: None,
        }
    }
}

impl Core {
    /// Returns whether this node's copy may answer, once any step has ended. Only a replica's copy must be whole.
    pub(super) fn can_be_read(&self, partition: PartitionId) -> bool {
        !self.partitions_to_bootstrap.contains(&partition)
            && self.partitions.get(partition).is_some_and(|local| {
                (local.needs_nothing() || !local.cluster.is_replica) && !local.catch_up.has_skipped_layout
            })
    }

    pub(super) fn can_be_read_now(&self, partition: PartitionId) -> bool {
        self.can_be_read(partition) && !self.is_in_step(partition)
    }

    fn is_in_step(&self, partition: PartitionId) -> bool {
        self.partitions.get(partition).is_some_and(Partition::is_in_step)
    }

    /// Returns whether this node would now answer from its copy as an owner.
    #[cfg(feature = "world")]
    pub(crate) fn shows_copy(&self, partition: PartitionId) -> bool {
        self.is_readable_owner(partition) && !self.is_in_step(partition)
    }

    fn timeout_ms(&self, request: &Request) -> u64 {
        request.timeout_ms.map_or(self.settings.timeout_ms, u64::from)
    }

    fn coordinate(
        &mut self,
        turn: &mut TurnState<'_>,
        origin: Origin,
        request: Request,
        forwarder: Option<(NodeId, ForwarderRole)>,
    ) {
        let Some(view) = self.view.clone() else { return };
        let partition = request.partition;
        let replicas = view.replicas_on(request.route());
        let timeout_ms = self.timeout_ms(&request);
        let need = match request.operation {
            Operation::Read(_) if request.quorum.kind == QuorumKind::Strict => {
                request.quorum.need(replicas.majority_with_lost())
            }
            Operation::Write(_) | Operation::Read(_) => request.quorum.need(replicas.majority()),
            _ => QuorumCounts::ANY_NODE,
        };
        let term_quorum = self.term_quorum(&request);
        let need = term_quorum.unwrap_or(need);
        let owners = replicas.owners_with_lost();
        if need.max_count() > owners.max(1) {
            return turn.out.push(origin.fail(Failure::TooManyOwners { owners }));
        }
        if replicas.serving.is_empty() || !self.has_partition(partition) {
            return turn.out.push(origin.fail(Failure::NotAnOwner));
        }
        if self.must_park(&request) {
            return self.park(turn, origin, request);
        }
        let has_session = request.session.is_some();
        let exposure = request.tells;
        let placement_digest = view.placement;
        let task = Task {
            origin,
            partition,
            required_quorum: need,
            timeout_ms,
            has_session,
            compares_states: false,
            is_in_term: term_quorum.is_some(),
            exposure,
            forwarder,
            placement_digest,
        };
        let is_plain = need.on_disk == 0 && replicas.is_healthy(&view.alive);
        if !is_plain && let Some(failure) = self.unreachable_quorum(&view, task, &request) {
            return turn.out.push(origin.fail(failure));
        }
        if task.is_in_term && !self.is_readable_owner(partition) {
            return self.fail_or_forward(turn, origin, request, self.no_quorum(partition, need, Vec::new(), false));
        }
        let Some(request) = self.await_term(turn, task, request) else { return };
        if exposure == Exposure::Events
            && let Some(local) = self.partitions.get(partition)
        {
            local.mark_observed();
        }
        match request.operation {
            Operation::Write(ref write) => {
                turn.is_over_budget = false;
                match self.coordinate_write(turn, task, &request.key, write) {
                    Ok(()) => {}
                    Err(_) if turn.is_over_budget => self.write_as_job(turn, task, request),
                    Err(failure) => self.fail_or_forward(turn, origin, request, failure),
                }
            }
            Operation::Read(_) => self.read_or_fail(turn, task, request, None),
            Operation::Explain => self.coordinate_explain(turn, task, request.key, AckLevel::Memory),
            Operation::ExplainStored => self.coordinate_explain(turn, task, request.key, AckLevel::Disk),
            _ => self.answer_from_own_copy(turn, origin, request),
        }
    }

    /// Answers a request about a whole partition. Forwards it to the next owner if a record is unreadable.
    fn answer_from_own_copy(&mut self, turn: &mut TurnState<'_>, origin: Origin, request: Request) {
        let partition = request.partition;
        let now_ms = turn.now.wall_ms;
        let receipt = Receipt::read_by(self.me.node);
        let answer = match request.operation {
            Operation::Scan { from, count_keys, conflicts_only } => self
                .transact(turn, partition, |p, txn| Ok(p.page(txn, from, count_keys, conflicts_only, now_ms)?))
                .map(|(keys, next)| Answer::Page(keys, next, receipt)),
            Operation::Map { ref job, from, count_keys } => {
                let env = self.env(turn.now);
                let procedures = Arc::clone(&self.procedures);
                self.transact(turn, partition, |p, txn| p.map_page(txn, (from, count_keys), &job.0, &*procedures, env))
                    .map(|(mapped, next)| Answer::Mapped(mapped, next, receipt))
            }
            Operation::Count => {
                self.transact(turn, partition, |p, txn| Ok(Answer::Count(p.count(txn, now_ms)?, receipt)))
            }
            Operation::Census { with_ttls } => self
                .transact(turn, partition, |p, txn| Ok(Answer::of_census(p.census(txn, with_ttls, now_ms)?, receipt))),
            Operation::Entropy => Ok(Answer::Entropy(self.entropy(partition))),
            Operation::Weigh => Ok(Answer::Weighed(self.partitions.get(partition).and_then(Partition::bytes))),
            Operation::Read(_) | Operation::Write(_) | Operation::Explain | Operation::ExplainStored => {
                unreachable!("a request about one key needs a quorum")
            }
        };
        match answer {
            // A page shows keys, so it waits for their writes like a read.
            Ok(page @ (Answer::Page(..) | Answer::Mapped(..))) => {
                self.emit_after(turn, WaitFor::Promised(self.last_batch_of(partition)), origin.answer(page));
            }
            Ok(answer) => turn.out.push(origin.answer(answer)),
            Err(failure) => self.fail_or_forward(turn, origin, request, failure),
        }
    }

    /// Returns the failure of a request whose quorum the reachable nodes cannot form.
    fn unreachable_quorum(
        &self,
        view: &View,
        task @ Task { partition, required_quorum: need, .. }: Task,
        request: &Request,
    ) -> Option<Failure> {
        let replicas = view.replicas_on(task.route());
        let candidates = self.candidates(task.route());
        let verdict = match request.operation {
            Operation::Write(_) => {
                let known_nodes = (&view.alive, &*self.previous_owners_on(task.route()));
                replicas.verdict_of_write(need, &Receipt::default(), &[], &candidates, known_nodes)
            }
            _ => replicas.verdict(need, &Receipt::default(), &candidates),
        };
        // This node is a candidate whether or not it has a disk.
        let disks = candidates.len() - usize::from(self.settings.durability == Durability::Volatile);
        (verdict == QuorumState::Impossible || disks < usize::from(need.on_disk)).then(|| {
            let answered = candidates.into_iter().filter(|node| replicas.serving.contains(node)).collect();
            self.no_quorum(partition, need, answered, false)
        })
    }

    /// Counts the events that this node and each other replica lack of each other.
    fn entropy(&self, partition: PartitionId) -> Vec<PeerEntropy> {
        let local = self.partitions.get(partition);
        // A stand-in is not expected to have everything.
        let is_replica = self.is_replica(partition);
        let divergence = |local: &Partition| {
            let is_reachable = |node: &NodeId| self.view.as_ref().is_some_and(|view| view.alive.contains(node));
            let missing = |node: &NodeId, peer: &Peer| match is_reachable(node) && peer.has_fresh_report {
                true => peer.clock.lacking(&local.overdue_dots()),
                false => peer.clock.lacking(local.clock()),
            };
            let peers = local.peers.iter().map(|(node, peer)| PeerEntropy {
                node: *node,
                missing_there: missing(node, peer).events(),
                missing_here: if is_replica { local.clock().lacking(&peer.clock).events() } else { 0 },
            });
            let replicas = self.view.iter().flat_map(|view| view.replicas(partition).all()).collect::<Vec<_>>();
            peers.filter(|peer| replicas.contains(&peer.node) || peer.missing_here > 0).collect()
        };
        local.filter(|local| is_replica || local.holds_anything()).map_or(Vec::new(), divergence)
    }

    /// Returns the nodes that could take part: reachable owners, stand-ins for the others, and this node.
    fn candidates(&self, route: Route) -> Nodes {
        let Some(view) = &self.view else { return Nodes::new() };
        let owners = view.replicas_on(route).serving.iter().filter(|node| view.alive.contains(node));
        let mut candidates: Nodes = owners.copied().chain(view.stand_ins_on(route)).collect();
        if !candidates.contains(&self.me.node) {
            candidates.push(self.me.node);
        }
        candidates
    }

    /// Returns the previous owners that may still act as owners for requests on this route.
    fn previous_owners_on(&self, route: Route) -> Cow<'_, BTreeSet<NodeId>> {
        let all = self.previous_owners.of(route.partition);
        match self.view.as_ref().filter(|_| route.locality == Locality::Zone) {
            Some(view) => Cow::Owned(all.iter().copied().filter(|node| !view.is_remote(*node)).collect()),
            None => Cow::Borrowed(all),
        }
    }

    fn role_of(&self, node: NodeId, partition: PartitionId) -> Part {
        let owns = self.view.as_ref().is_some_and(|view| view.replicas(partition).serving.contains(&node));
        if owns { Part::Owner } else { Part::StandIn }
    }

    fn verdict(&self, pending: &PendingRequest) -> QuorumState {
        let Some(view) = &self.view else { return QuorumState::Impossible };
        match &pending.awaited {
            Awaited::Forwarded { to, grace_until_ms: None, .. } if !view.alive.contains(to) => QuorumState::Impossible,
            Awaited::Forwarded { .. } | Awaited::Explain { .. } => QuorumState::Waiting,
            Awaited::Write(_) | Awaited::Read(_) => {
                if let Some(verdict) = Self::healthy_verdict(view, pending) {
                    return verdict;
                }
                let mut possible = self.candidates(pending.route());
                possible.retain(|node| !pending.declined_by.contains(node));
                possible.extend(
                    pending.receipt.all().into_iter().filter(|node| !possible.contains(node)).collect::<Nodes>(),
                );
                let replicas = view.replicas_on(pending.route());
                let need = pending.required_quorum;
                let receipt = &pending.receipt;
                match pending.awaited {
                    Awaited::Write(_) => {
                        let known_nodes = (&view.alive, &*self.previous_owners_on(pending.route()));
                        let bootstrapping: Vec<NodeId> = pending.bootstrap_acks.iter().map(|(node, _)| *node).collect();
                        replicas.verdict_of_write(need, receipt, &bootstrapping, &possible, known_nodes)
                    }
                    _ => replicas.verdict(need, receipt, &possible),
                }
            }
        }
    }

    /// Returns the verdict of a plain quorum among healthy owners, which only needs them counted.
    fn healthy_verdict(view: &View, pending: &PendingRequest) -> Option<QuorumState> {
        let PendingRequest { required_quorum: need, receipt, declined_by, .. } = pending;
        let replicas = view.replicas_on(pending.route());
        let is_plain =
            need.on_disk == 0 && !need.is_strict && declined_by.is_empty() && replicas.is_healthy(&view.alive);
        let is_of_owners = receipt.holders.iter().all(|holder| replicas.serving.contains(&holder.node));
        (is_plain && is_of_owners && usize::from(need.max_count()) <= replicas.serving.len()).then(|| {
            if receipt.holders.len() >= usize::from(need.max_count()) {
                QuorumState::Reached
            } else {
                QuorumState::Waiting
            }
        })
    }

    /// Counts a node's acknowledgement or answer.
    fn count_response(&mut self, turn: &mut TurnState<'_>, node: NodeId, ticket: Ticket, ack_level: AckLevel) {
        let Some(route @ Route { partition, .. }) = self.pending_requests.get(&ticket).map(PendingRequest::route)
        else {
            return;
        };
        // A bootstrapping node receives every write and counts as a future owner. It counts towards the quorum only
        // while it stands in for an owner.
        let is_future_owner = |view: &Arc<View>| {
            view.replicas(partition).filling.contains(&node) && !view.stand_ins_on(route).contains(&node)
        };
        if self.view.as_ref().is_some_and(is_future_owner) {
            if let Some(pending) = self
                .pending_requests
                .get_mut(&ticket)
                .filter(|it| it.bootstrap_acks.iter().all(|(known, _)| *known != node))
            {
                pending.bootstrap_acks.push((node, ack_level));
            }
            return self.try_finish(turn, ticket);
        }
        let part = self.role_of(node, partition);
        if let Some(pending) = self.pending_requests.get_mut(&ticket) {
            pending.receipt.record(Holder { node, part, medium: ack_level });
        }
        self.try_finish(turn, ticket);
    }

    /// Records that a node cannot take part.
    pub(super) fn on_declined(&mut self, turn: &mut TurnState<'_>, from: NodeId, ticket: Ticket) {
        self.promote(turn, ticket);
        if let Some(pending) = self.pending_requests.get_mut(&ticket) {
            if !pending.declined_by.contains(&from) {
                pending.declined_by.push(from);
            }
            self.query_remaining(turn, ticket);
            self.try_finish(turn, ticket);
        }
    }

    /// Answers a request once its quorum is reached or has become impossible.
    fn try_finish(&mut self, turn: &mut TurnState<'_>, ticket: Ticket) {
        self.promote_bootstrap_acks(ticket);
        let Some(pending) = self.pending_requests.get(&ticket) else { return };
        match self.verdict(pending) {
            QuorumState::Waiting if self.has_only_waiting_left(pending) => self.count_waiting_acks(turn, ticket),
            QuorumState::Waiting => {}
            QuorumState::Impossible => {
                if let Some(pending) = self.pending_requests.remove(&ticket)
                    && let Some(retry) = self.retry_or_fail(turn, ticket, pending)
                {
                    self.dispatch(turn, retry);
                }
            }
            QuorumState::Reached => match self.pending_requests.remove(&ticket) {
                Some(PendingRequest { origin, partition, receipt, awaited: Awaited::Write(written), .. }) => {
                    let has_session = written.seen.is_some();
                    let answer = origin.answer(Answer::Written(Written { receipt, ..*written }));
                    match has_session {
                        // State that a session has seen must survive a power loss too.
                        true => self.emit_after(turn, WaitFor::Promised(self.last_batch_of(partition)), answer),
                        false => turn.out.push(answer),
                    }
                }
                Some(pending) => self.finish_read(turn, pending),
                None => {}
            },
        }
    }

    /// Counts nodes that acknowledged a write while bootstrapping, and have since become owners or stand-ins.
    fn promote_bootstrap_acks(&mut self, ticket: Ticket) {
        let (Some(pending), Some(view)) = (self.pending_requests.get_mut(&ticket), &self.view) else { return };
        if pending.bootstrap_acks.is_empty() {
            return;
        }
        let serving = &view.replicas(pending.partition).serving;
        let stand_ins = view.stand_ins_on(pending.route());
        for (node, ack_level) in std::mem::take(&mut pending.bootstrap_acks) {
            if serving.contains(&node) {
                pending.receipt.record(Holder { node, part: Part::Owner, medium: ack_level });
            } else if stand_ins.contains(&node) {
                pending.receipt.record(Holder { node, part: Part::StandIn, medium: ack_level });
            } else {
                pending.bootstrap_acks.push((node, ack_level));
            }
        }
    }

    /// Re-evaluates pending requests under a new view, so that none waits for its timeout needlessly.
    pub(super) fn reevaluate_pending(&mut self, turn: &mut TurnState<'_>) {
        self.rebind_strict_writes(turn);
        self.await_final_answers(turn);
        for ticket in self.pending_requests.keys().copied().collect::<Vec<_>>() {
            self.query_remaining(turn, ticket);
            self.try_finish(turn, ticket);
        }
    }

    /// Ends a request with the answers received so far.
    fn finish_without_quorum(&mut self, turn: &mut TurnState<'_>, pending: PendingRequest) {
        let PendingRequest { origin, partition, required_quorum: need, receipt, bootstrap_acks, awaited, .. } = pending;
        let failure = match awaited {
            Awaited::Explain { nodes, mut reports, .. } => {
                let reports = nodes.into_iter().map(|(node, part)| (node, part, reports.remove(&node))).collect();
                return turn.out.push(origin.answer(Answer::Explained(reports)));
            }
            Awaited::Forwarded { to, read, .. } => {
                Failure::NoQuorum { needed: 1, answered: Vec::new(), silent: vec![to], may_take_effect: read.is_none() }
            }
            Awaited::Write(written) => {
                // In a term, a call that has changed nothing waits too.
                let may_take_effect = !need.is_strict || !written.own.context.is_empty();
                let mut failure = self.no_quorum(partition, need, receipt.all().into_vec(), may_take_effect);
                if let Failure::NoQuorum { silent, .. } = &mut failure {
                    silent.retain(|node| bootstrap_acks.iter().all(|(held, _)| held != node));
                }
                failure
            }
            Awaited::Read(_) => self.no_quorum(partition, need, receipt.all().into_vec(), false),
        };
        turn.out.push(origin.fail(failure));
    }

    fn no_quorum(
        &self,
        partition: PartitionId,
        need: QuorumCounts,
        answered: Vec<NodeId>,
        may_take_effect: bool,
    ) -> Failure {
        let route = Route { partition, locality: need.locality };
        let serving = self.view.iter().flat_map(|view| view.replicas_on(route).serving.iter());
        let previous = self.previous_owners_on(route);
        // Include previous owners that may still be serving.
        let previous = previous.iter().filter(|_| need.is_strict);
        // Include bootstrapping nodes, which must receive writes too.
        let needs_bootstrapping = need.is_strict || may_take_effect;
        let filling =
            self.view.iter().flat_map(|view| view.replicas_on(route).filling.iter()).filter(|_| needs_bootstrapping);
        let silent = serving.chain(previous).chain(filling).copied().filter(|node| !answered.contains(node)).collect();
        Failure::NoQuorum { needed: need.max_count(), answered, silent, may_take_effect }
    }

    /// Fails or retries the requests that have timed out.
    pub(super) fn expire_requests(&mut self, turn: &mut TurnState<'_>) {
        self.promote_if_late(turn);
        let until_ms = |pending: &PendingRequest| match pending.awaited {
            Awaited::Forwarded { grace_until_ms: Some(until_ms), .. } => until_ms.min(pending.deadline_ms),
            _ => pending.deadline_ms,
        };
        let timed_out = self.pending_requests.iter().filter(|(_, pending)| until_ms(pending) <= turn.now.mono_ms);
        let mut retries: BTreeMap<Route, Vec<QueuedRequest>> = BTreeMap::new();
        for ticket in timed_out.map(|(ticket, _)| *ticket).collect::<Vec<_>>() {
            self.count_waiting_acks(turn, ticket);
            match self.pending_requests.remove(&ticket) {
                Some(pending) if pending.deadline_ms > turn.now.mono_ms => {
                    let route = pending.route();
                    retries.entry(route).or_default().extend(self.retry_or_fail(turn, ticket, pending));
                }
                Some(pending) => self.finish_without_quorum(turn, pending),
                None => {}
            }
        }
        self.queue_in_front(retries);
    }
}
