//! Request coordination: chooses the nodes that take part, and decides when a quorum is reached.
//!
//! A request takes these steps, unless the [`fast`] path takes it:
//!
//! 1. It waits for its turn in the [`pipeline`] of its connection. `pipeline/start.rs` takes the next two steps.
//! 2. [`route`] finds its coordinator, and forwards it if that is another node.
//! 3. [`read`] answers a read once this node has the writes of a quorum. [`mod@write`] applies a write and sends its delta,
//!    once the other owners have [handed the partition over](handover). A decision waits for the next of the [`proposals`] instead.
//! 4. A write or a forwarded request waits as a [`PendingRequest`], under a ticket that the other nodes name in their responses.
//! 5. [`pending`] counts the responses, and answers once the quorum is reached, impossible or timed out.
//!
//! If the coordinator fails meanwhile, [`retry`] sends the request to the next owner. An owner that returns coordinates again once it
//! has caught up ([`stale`]).

mod busy;
mod catch_up;
mod events;
mod explain;
mod fast;
mod handover;
mod hedge;
mod localities;
mod long;
mod origin;
mod pending;
mod pipeline;
mod proposals;
mod read;
mod retry;
mod route;
mod stale;
mod terms;
mod unflushed;
mod whole_partition;
mod write;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use crate::core::anti_entropy::AntiEntropyState;
use crate::core::coordinate::fast::Queue;
use crate::core::coordinate::handover::Handovers;
use crate::core::coordinate::hedge::Hedges;
use crate::core::coordinate::localities::Localities;
use crate::core::coordinate::pipeline::{Pipelines, Unstarted};
use crate::core::coordinate::proposals::Proposals;
use crate::core::coordinate::read::{Confirmations, MergedRead, WriteBack};
use crate::core::coordinate::retry::{Attempts, Names, Outcomes, SentWrites};
use crate::core::coordinate::route::OldRoute;
use crate::core::coordinate::terms::Terms;
use crate::core::coordinate::unflushed::UnflushedAnswer;
use crate::core::local::Local;
use crate::core::local::turn_state::TurnState;
use crate::core::ownership::Ownership;
use crate::core::replicate::Replication;
use crate::core::{Durability, RequestId, Reservation};
use crate::id::{NodeId, PartitionId, Ticket};
use crate::layout::{Replicas, View};
use crate::operation::{Exposure, Failure, Operation, OwnerReport, Request, Written};
use crate::quorum::{AckLevel, Locality, Nodes, Part, QuorumCounts, QuorumKind, QuorumState, Receipt, Route};
use crate::record;
use crate::store::Store;

pub use fast::Brief;
pub(super) use fast::Caller;
pub use hedge::HedgeCount;
pub(super) use origin::Origin;
pub use read::{Confirmation, RoundId};
pub(super) use write::CALL_BYTES_PER_RECORD;

#[derive(Debug, Default)]
pub(super) struct CoordinatorState {
    /// The requests that have not been executed or forwarded yet.
    pipelines: Pipelines,
    localities: Localities,
    /// The requests that wait for other nodes.
    pending_requests: BTreeMap<Ticket, PendingRequest>,
    /// Those that do so on the fast path.
    queue: Queue,
    /// The results that the shell has not taken yet.
    briefs: Vec<(RequestId, Brief)>,

    confirmations: Confirmations,
    /// Timers and budget for hedged reads, which ask further replicas when the first ones are slow.
    hedges: Hedges,
    /// The copies that reads have found to differ from this node's since the last tick.
    read_repairs: BTreeSet<(PartitionId, NodeId)>,
    /// Reads that are answered only once read repair has brought their result to a quorum.
    pending_write_backs: BTreeMap<PartitionId, Vec<WriteBack>>,
    /// The size of recent results of reads. It rises at once and decays gradually.
    recent_result_bytes: usize,

    attempts: Attempts,
    names: Names,
    outcomes: Outcomes,
    sent_writes: SentWrites,
    /// The routes whose coordinator has changed while requests were in flight.
    old_routes: BTreeMap<Route, OldRoute>,
    handovers: Handovers,
    terms: Terms,
    proposals: Proposals,
    /// The end of this process's last pause.
    resumed_at_ms: Option<u64>,
    /// Whether the node is about to stop, and leaves coordination to the next owner.
    is_leaving: bool,
}

impl CoordinatorState {
    pub(super) fn load(local: &mut Local, store: &dyn Store) -> Self {
        let mut terms = Terms::default();
        for partition in local.share() {
            // An unreadable promise is a lost one, which the other owners make up for.
            if let Ok(Some(stored)) = store.get(&record::promised_term(partition)) {
                terms.voter.note_term(partition, record::decode(&stored).unwrap_or(0));
            }
        }
        Self { terms, proposals: Proposals::load(local, store), ..Self::default() }
    }
}

/// The state of coordination, with the parts that it calls.
pub(super) struct Coordinator<'c> {
    state: &'c mut CoordinatorState,
    anti_entropy: &'c mut AntiEntropyState,
    ownership: &'c mut Ownership,
    replication: &'c mut Replication,
    local: &'c mut Local,
}

impl<'c> Coordinator<'c> {
    #[inline(always)]
    pub(super) fn new(
        state: &'c mut CoordinatorState,
        anti_entropy: &'c mut AntiEntropyState,
        ownership: &'c mut Ownership,
        replication: &'c mut Replication,
        local: &'c mut Local,
    ) -> Self {
        Self { state, anti_entropy, ownership, replication, local }
    }
}

/// A request that waits for other nodes.
#[derive(Debug)]
struct PendingRequest {
    /// The client or node that gets the answer.
    origin: Origin,
    began_ms: u64,
    deadline_ms: u64,
    /// Whether it is a client's forwarded request with the default timeout, which gets more time if its coordinator fails.
    may_wait_longer: bool,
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
    /// Whether it is a decision or has a name, here or forwarded.
    is_proposed: bool,
    /// Set for a named write that its coordinator has failed, until its retry.
    refusal: Option<Refusal>,
    /// For a retry: the ticket of its first attempt, which is its place in its pipeline.
    retry_of: Option<Ticket>,
    /// The memory that the request holds.
    #[expect(dead_code, reason = "it reserves memory until dropped")]
    reservation: Option<Reservation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Refusal {
    Void,
    MayTakeEffect,
}

/// The kind of a pending request, with its result so far.
#[derive(Debug)]
enum Awaited {
    Write(Box<Written>),
    Read(Box<MergedRead>),
    /// It waits for a proposal, or for that one's outcome.
    Decision {
        may_take_effect: bool,
    },
    Explain {
        nodes: Vec<(NodeId, Part)>,
        reports: BTreeMap<NodeId, OwnerReport>,
        expected_reports: usize,
    },
    Forwarded {
        to: NodeId,
        kept: Kept,
        /// The time until which an answer is awaited after the node became unreachable (`route/changes.rs`), even if it is
        /// reachable again by then.
        grace_until_ms: Option<u64>,
        unflushed: Option<Box<UnflushedAnswer>>,
    },
}

/// The copy of a forwarded request that is kept for a retry, in case its node fails.
#[derive(Debug)]
enum Kept {
    /// Any request that writes nothing.
    Read(Box<Request>),
    RetryableWrite(Box<Request>),
    /// A write that becomes retryable once the node's process is known to have exited.
    WriteUntilExit(Box<Request>),
    /// The request is a write that must not be sent again.
    Nothing,
}

impl Kept {
    fn is_read(&self) -> bool {
        matches!(self, Self::Read(_))
    }

    fn is_retryable(&self) -> bool {
        matches!(self, Self::Read(_) | Self::RetryableWrite(_))
    }

    /// Takes the request if it is retryable.
    fn take_retryable(&mut self) -> Option<Box<Request>> {
        match std::mem::replace(self, Self::Nothing) {
            Self::Read(request) | Self::RetryableWrite(request) => Some(request),
            other => {
                *self = other;
                None
            }
        }
    }

    fn note_exit(&mut self) {
        *self = match std::mem::replace(self, Self::Nothing) {
            Self::WriteUntilExit(request) => Self::RetryableWrite(request),
            other => other,
        };
    }
}

impl Awaited {
    /// Returns the node that has the request, if it is a forwarded write.
    fn forwarded_write_to(&self) -> Option<NodeId> {
        match self {
            Self::Forwarded { to, kept, .. } if !kept.is_read() => Some(*to),
            _ => None,
        }
    }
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
    /// Whether the answer may reveal dots and contexts, or only values.
    exposure: Exposure,
    /// Whether the owner that has forwarded a write counts its acknowledgements.
    forwarder_counts_acks: bool,
    /// The digest of the members and partition assignments under which the request runs.
    placement_digest: u64,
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
        let Task { origin, partition, required_quorum, timeout_ms, placement_digest, .. } = self;
        let deadline_ms = turn.now.mono_ms.saturating_add(timeout_ms);
        PendingRequest {
            origin,
            began_ms: turn.now.mono_ms,
            deadline_ms,
            may_wait_longer: false,
            partition,
            required_quorum,
            receipt: Receipt::default(),
            declined_by: Vec::new(),
            awaited,
            bootstrap_acks: Vec::new(),
            waiting_acks: Vec::new(),
            placement_digest,
            other_layout_acks: Vec::new(),
            is_proposed: false,
            refusal: None,
            retry_of: None,
            reservation: None,
        }
    }
}

impl Coordinator<'_> {
    /// Returns the task of a request that this node executes.
    #[inline]
    fn task_for(&self, view: &View, next: &Unstarted) -> Task {
        let request = &*next.request;
        let term_quorum = self.term_quorum(request);
        Task {
            origin: next.caller.origin(),
            partition: request.partition,
            required_quorum: term_quorum
                .unwrap_or_else(|| requested_quorum(request, view.replicas_on(request.route()))),
            timeout_ms: self.timeout_ms(request),
            has_session: request.session.is_some(),
            is_in_term: term_quorum.is_some(),
            exposure: request.tells,
            forwarder_counts_acks: matches!(next.caller, Caller::CountsAcks(_)),
            placement_digest: view.placement,
        }
    }

    /// Returns the failure of a request that this node cannot coordinate, whichever nodes are reachable.
    #[inline]
    fn refusal(&self, view: &View, task: Task) -> Option<Failure> {
        let replicas = view.replicas_on(task.route());
        let owners = replicas.owners_with_lost();
        if task.required_quorum.max_count() > owners.max(1) {
            Some(Failure::TooManyOwners { owners })
        } else if replicas.serving.is_empty() || !self.local.has_partition(task.partition) {
            Some(Failure::NotAnOwner)
        } else {
            None
        }
    }

    /// Executes a write, or a request that has no quorum left to wait for.
    fn execute(&mut self, turn: &mut TurnState<'_>, mut task: Task, request: Request) {
        let Task { origin, partition, .. } = task;
        // The first attempt is recognized by the retry's entries. So the retry skips none, and is dated after it.
        if self.state.attempts.is_retry(origin) {
            if let Some(written) = self.earlier_result(task) {
                // The delta has only the cancellation, but each node that shows it has the earlier attempt.
                let Err(failure) = self.replicate(turn, task, written, Vec::new(), Vec::new()) else { return };
                return self.fail_or_forward(turn, origin, request, failure);
            }
            task.exposure = Exposure::Events;
            self.local.advance_past_owner_clocks(turn.now);
        }
        // The answer may show the client any dot minted so far.
        if task.exposure == Exposure::Events
            && let Some(copy) = self.local.partitions.get(partition)
        {
            copy.mark_observed();
        }
        match request.operation {
            Operation::Write(ref write) => {
                turn.is_over_budget = false;
                match self.coordinate_write(turn, task, &request.key, write, request.author) {
                    Ok(()) => {}
                    // The write needs too many records for one turn. It has changed nothing, so it can start again.
                    Err(_) if turn.is_over_budget => self.write_as_job(turn, task, request),
                    Err(failure) => self.fail_or_forward(turn, origin, request, failure),
                }
            }
            Operation::Explain => self.coordinate_explain(turn, task, request.key, AckLevel::Memory),
            Operation::ExplainStored => self.coordinate_explain(turn, task, request.key, AckLevel::Disk),
            _ => self.answer_from_own_copy(turn, origin, request),
        }
    }

    /// Returns the failure of a request whose quorum the reachable nodes cannot form.
    fn unreachable_quorum(&self, view: &View, task: Task, request: &Request) -> Option<Failure> {
        let need = task.required_quorum;
        let replicas = view.replicas_on(task.route());
        if need.on_disk == 0 && replicas.is_healthy(&view.alive) {
            return None;
        }
        let candidates = self.candidates(task.route());
        let verdict = match request.operation {
            Operation::Write(_) => {
                let known_nodes = (&view.alive, &*self.previous_owners_on(task.route()));
                replicas.verdict_of_write(need, &Receipt::default(), &[], &candidates, known_nodes)
            }
            _ => replicas.verdict(need, &Receipt::default(), &candidates),
        };
        // This node is a candidate whether or not it has a disk.
        let disks = candidates.len() - usize::from(self.local.settings.durability == Durability::Volatile);
        if verdict != QuorumState::Impossible && disks >= usize::from(need.on_disk) {
            return None;
        }
        let reachable_owners = candidates.into_iter().filter(|node| replicas.serving.contains(node)).collect();
        Some(self.no_quorum(task.partition, need, reachable_owners, false))
    }

    fn timeout_ms(&self, request: &Request) -> u64 {
        match request.timeout_ms {
            Some(timeout_ms) => u64::from(timeout_ms),
            None => self.local.settings.timeout_ms,
        }
    }

    /// Returns whether a request is a client's, with the default timeout. Noticing a failed node takes most of that, so it gets more.
    #[inline]
    fn may_wait_longer(&self, origin: Origin, request: &Request) -> bool {
        matches!(origin, Origin::Client(_)) && self.timeout_ms(request) == self.local.settings.timeout_ms
    }

    /// Returns the nodes that could take part: reachable owners, stand-ins for the others, and this node.
    fn candidates(&self, route: Route) -> Nodes {
        let Some(view) = &self.local.view else { return Nodes::new() };
        let owners = view.replicas_on(route).serving.iter().filter(|node| view.alive.contains(node));
        let mut candidates: Nodes = owners.copied().chain(view.stand_ins_on(route)).collect();
        if !candidates.contains(&self.local.me.node) {
            candidates.push(self.local.me.node);
        }
        candidates
    }

    /// Returns the previous owners that may still act as owners for requests on this route.
    fn previous_owners_on(&self, route: Route) -> Cow<'_, BTreeSet<NodeId>> {
        let all = self.ownership.previous_owners_of(route.partition);
        if route.locality == Locality::Zone
            && let Some(view) = &self.local.view
        {
            return Cow::Owned(all.iter().copied().filter(|node| !view.is_remote(*node)).collect());
        }
        Cow::Borrowed(all)
    }
}

/// Returns the quorum that a request asks of these replicas.
#[inline]
fn requested_quorum(request: &Request, replicas: &Replicas) -> QuorumCounts {
    match request.operation {
        // A majority of the remaining copies alone could miss an acknowledged write.
        Operation::Read(_) if request.quorum.kind == QuorumKind::Strict => {
            request.quorum.need(replicas.majority_with_lost())
        }
        Operation::Write(_) | Operation::Read(_) => request.quorum.need(replicas.majority()),
        // A listing is answered by one owner, so it has no write-back, and more owners than there are do not fail it.
        _ if request.is_listing() => {
            let need = request.quorum.need(replicas.majority());
            let most = replicas.owners().max(1);
            QuorumCounts { nodes: need.nodes.min(most), owners: need.owners.min(most), write_back: false, ..need }
        }
        _ => QuorumCounts::ANY_NODE,
    }
}
