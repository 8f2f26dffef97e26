//! Proposals: a [decision](crate::Procedures::is_decision) shows only once a majority of the owners has accepted it.
//!
//! 1. In its [term](super::terms), the coordinator executes all waiting decisions in one trial, and undoes them. Their changes are a
//!    *proposal* ([`propose`]). A route has one at a time.
//! 2. An owner that has promised the term, and has all that the trial has seen, stores the proposal without showing it, and votes ([`accept`]).
//! 3. With a majority the coordinator *commits*: it applies the changes, answers, and has the other owners apply them.
//! 4. A new term begins with the latest proposal among its promises, or with an empty one. Every other is then *dead*, and is dropped.
//!
//! The owners of a zone have proposals of their own, for its [named](super::retry) writes. The other zones get those as deltas.
//!
//! A proposal has the next dots of its coordinator, so other writes there wait for it. If the coordinator has to give it up, it takes a new
//! incarnation. The dots are then never used again, and leave no gap. (Model: `tests/tests/models/decisions.rs`.)

mod accept;
mod casting_vote;
mod propose;

use std::collections::{BTreeMap, BTreeSet};

use self::accept::{Accepted, Undecided, WaitingProposal};
use self::propose::Proposer;

use crate::core::coordinate::{Awaited, Coordinator, CoordinatorState, Origin};
use crate::core::local::turn_state::TurnState;
use crate::id::{Actor, NodeId, PartitionId};
use crate::layout::View;
use crate::message::Message;
use crate::message::term::ProposalId;
use crate::operation::{Failure, Operation, Request, Write};
use crate::quorum::{Locality, Nodes, QuorumKind, Route};

/// After this time with an unanswered ping, an owner no longer counts towards a possible majority.
const OVERDUE_LIMIT_MS: u64 = 500;

#[derive(Debug, Default)]
pub(super) struct Proposals {
    /// The last proposal that this node has stored on each route.
    last_accepted: BTreeMap<Route, Accepted>,
    undecided: BTreeMap<Route, Undecided>,
    /// The routes whose stored proposal still has its changes, although it is decided.
    stale_records: BTreeSet<Route>,
    waiting: BTreeMap<Route, WaitingProposal>,
    /// The last commit that has arrived without its proposal. A large one takes another lane.
    early_commits: BTreeMap<Route, ProposalId>,
    proposers: BTreeMap<Route, Proposer>,
    /// The proposers that may be able to take a step at the end of the event.
    due: BTreeSet<Route>,
    /// The messages that wait for a proposal's outcome, each with its sender.
    deferred: Vec<(NodeId, Message)>,
    /// The partitions in which a proposal has ended since the core last looked.
    ended: BTreeSet<PartitionId>,
    overdue_since_ms: BTreeMap<NodeId, u64>,
    /// The last actor that has asked for its next incarnation.
    retired_actor: Option<Actor>,
}

impl Proposals {
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.undecided.is_empty() && self.proposers.is_empty() && self.waiting.is_empty()
    }

    #[inline]
    pub(super) fn has_due(&self) -> bool {
        !self.due.is_empty()
    }

    pub(super) fn has_voted(&self, route: Route) -> bool {
        self.last_accepted.contains_key(&route)
    }

    pub(super) fn defer(&mut self, from: NodeId, message: Message) {
        self.deferred.push((from, message));
    }
}

impl CoordinatorState {
    /// Takes a partition in which a proposal has ended, with the messages that have waited for that.
    #[inline]
    pub(in crate::core) fn take_ended_proposal(&mut self) -> Option<(PartitionId, Vec<(NodeId, Message)>)> {
        let partition = self.proposals.ended.pop_first()?;
        let messages = self.proposals.deferred.extract_if(.., |(_, message)| message.partition() == partition);
        Some((partition, messages.collect()))
    }
}

/// Returns whether a route has the owners of the cluster or of this node's zone. Local requests go to another zone if that has none.
pub(super) fn is_of_own_zone(view: &View, route: Route) -> bool {
    route.locality == Locality::Cluster || view.replicas_on(route).all().all(|node| !view.is_remote(node))
}

impl Coordinator<'_> {
    #[inline]
    pub(super) fn is_decision(&self, request: &Request) -> bool {
        let Operation::Write(Write::Call(call)) = &request.operation else { return false };
        let is_strict = request.quorum.kind == QuorumKind::Strict && request.quorum.locality == Locality::Cluster;
        is_strict && !self.local.is_only_node && self.local.procedures.is_decision(&call.0)
    }

    /// Returns whether a request is a decision or has a name.
    #[inline]
    pub(super) fn is_proposed(&self, request: &Request) -> bool {
        request.name.is_some() || self.is_decision(request)
    }

    /// Returns whether too few owners answer this node for a majority.
    pub(super) fn lacks_majority(&self, view: &View, route: Route, now_ms: u64) -> bool {
        if !is_of_own_zone(view, route) {
            return true;
        }
        if self.state.is_near_pause(now_ms) {
            return false;
        }
        let replicas = view.replicas_on(route);
        let answering = self.answering_owners(view, route, now_ms);
        if answering.len() >= usize::from(replicas.majority_with_lost()) {
            return false;
        }
        let may_reach_holder = match casting_vote::fixed_holder(view, route.partition) {
            _ if route.locality == Locality::Zone => false,
            Some(holder) => answering.contains(&holder),
            None if replicas.contains(view.me) => self.holds_casting_vote(view, route),
            // Only an owner knows whether it has the casting vote.
            None => replicas.serving.len() == 2,
        };
        !may_reach_holder || 2 * answering.len() < replicas.serving.len()
    }

    /// Returns whether a request cannot be proposed. Only the owners of its client's zone would find the result of a local write.
    pub(super) fn cannot_propose(&self, view: &View, request: &Request, now_ms: u64) -> bool {
        let is_of_other_zone = request.quorum.locality == Locality::Zone
            && request.name.as_ref().is_some_and(|name| view.is_remote(name.sender));
        is_of_other_zone || self.lacks_majority(view, request.route(), now_ms)
    }

    pub(super) fn failure_without_majority(&self, view: &View, route: Route, now_ms: u64) -> Failure {
        let answered = self.answering_owners(view, route, now_ms).into_vec();
        self.no_quorum(route.partition, propose::majority_of(view, route), answered, false)
    }

    /// Changes a proposed write into one that needs no majority, and returns whether that is possible. One that merges only loses its name.
    /// A decision must become a call that cannot write.
    pub(super) fn run_without_majority(&mut self, origin: Origin, request: &mut Request) -> bool {
        if !self.is_decision(request) {
            return self.drop_name(origin, request);
        }
        let is_retry = request.name.as_ref().is_some_and(|name| name.is_retry);
        let Operation::Write(Write::Call(call)) = &mut request.operation else { return false };
        if is_retry || !self.local.procedures.forbid_writes(call) {
            return false;
        }
        request.quorum.kind = QuorumKind::Sloppy;
        request.name = None;
        true
    }

    fn is_answering(&self, view: &View, node: NodeId, now_ms: u64) -> bool {
        let since_ms = self.state.proposals.overdue_since_ms.get(&node);
        let is_long_overdue = view.is_overdue(node) && since_ms.is_some_and(|ms| now_ms >= ms + OVERDUE_LIMIT_MS);
        view.alive.contains(&node) && !is_long_overdue
    }

    fn answering_owners(&self, view: &View, route: Route, now_ms: u64) -> Nodes {
        let owners = view.replicas_on(route).serving.iter().copied();
        owners.filter(|node| self.is_answering(view, *node, now_ms)).collect()
    }

    /// Continues with a route's proposals after a change of its copy, or a peer's message about it.
    pub(super) fn resume_proposals(&mut self, turn: &mut TurnState<'_>, route: Route) {
        self.forget_if_shown(route);
        self.accept_waiting(turn, route);
        if self.state.proposals.proposers.contains_key(&route) {
            self.check_outcome(turn, route);
            self.state.proposals.due.insert(route);
        }
    }

    /// Repeats what may have been lost, and ends the waits that are too long. Each tick and each new view does this.
    pub(super) fn watch_proposals(&mut self, turn: &mut TurnState<'_>, view: &View) {
        let now_ms = turn.now.mono_ms;
        let proposals = &mut self.state.proposals;
        proposals.overdue_since_ms.retain(|node, _| view.is_overdue(*node));
        for node in &view.conditions.overdue {
            proposals.overdue_since_ms.entry(*node).or_insert(now_ms);
        }
        proposals.ended.extend(proposals.deferred.iter().map(|(_, message)| message.partition()));
        let mut routes: BTreeSet<_> = proposals.undecided.keys().chain(proposals.waiting.keys()).copied().collect();
        routes.extend(proposals.proposers.keys());

        self.fail_without_majority(turn, view);
        for route in routes {
            self.resume_proposals(turn, route);
            self.watch_proposer(turn, view, route);
            self.watch_acceptor(turn, view, route);
        }
        self.shrink_stale_records(turn);
    }

    /// Ends the proposed writes, here or forwarded, that would only wait for their timeouts.
    fn fail_without_majority(&mut self, turn: &mut TurnState<'_>, view: &View) {
        let mut tickets = Vec::new();
        for (ticket, pending) in &self.state.pending_requests {
            // The coordinator may see a majority that this node does not.
            let is_at_live_node = matches!(pending.awaited, Awaited::Forwarded { to, .. } if self.is_answering(view, to, turn.now.mono_ms));
            if pending.is_proposed && !is_at_live_node && self.lacks_majority(view, pending.route(), turn.now.mono_ms) {
                tickets.push(*ticket);
            }
        }
        for ticket in tickets {
            if let Some(pending) = self.state.pending_requests.remove(&ticket) {
                self.finish_without_quorum(turn, pending);
            }
        }
    }
}
