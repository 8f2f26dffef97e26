//! Terms: of two acknowledged calls that [need one](crate::Procedures::needs_term), one has seen the other.
//!
//! A coordinator begins a term by asking the owners for promises. It executes once it has caught up with the clocks of a write
//! quorum of them, and asks only those for votes. An owner votes while its promise is its last one ([`votes`]). Any two quorums
//! share an owner, and that has put the earlier call into the clock of its promise for the later one.
//!
//! A call without enough votes fails, but its write merges like any other. It does not displace an acknowledged one, because values
//! are labelled with the number of their term, and a renewed TTL writes them again. (Model: `tests/tests/models/terms.rs`.)
//!
//! Promises and votes are on disk before they are sent, and a restart ends an owner's promise. A term ends when its
//! coordinator stores a value of a later one, or when the partition's replicas change.

mod steps;
mod votes;

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use self::steps::Steps;
use self::votes::Voter;

use crate::core::coordinate::{Awaited, Coordinator, PendingRequest, Task};
use crate::core::local::turn_state::TurnState;
use crate::core::{Action, TICK_MS};
use crate::id::{Dot, NodeId, PartitionId, Ticket};
use crate::layout::View;
use crate::message::Message;
use crate::message::handover::Handover;
use crate::message::term::{Ballot, Promise, Proposal, TermBody, TermMessage};
use crate::operation::{Failure, Operation, Request, Write, Written};
use crate::quorum::{AckLevel, Holder, Locality, Part, Quorum, QuorumCounts, QuorumKind, QuorumState, Receipt, Route};

/// The time after which an owner is asked again for a promise.
const PREPARE_AGAIN_MS: u64 = 100;
/// Terms that begin closer together than this have a rival.
const RIVALRY_MS: u64 = 1_000;
/// The longest wait for the promises beyond a majority.
const ALL_PROMISES_MS: u64 = 300;

/// A term that this node has begun.
#[derive(Debug)]
struct Term {
    number: u64,
    promises: BTreeMap<NodeId, Promise>,
    began_ms: u64,
    next_prepare_ms: u64,
    /// The last call that has asked for votes. Owners vote in order.
    last_call: Option<Ticket>,
    /// `None` if it has no [proposals](super::proposals).
    steps: Option<Steps>,
}

#[derive(Debug, Default)]
pub(super) struct Terms {
    own: BTreeMap<Route, Term>,
    /// For each route, how many terms this node has begun in quick succession, and when the last.
    recent: BTreeMap<Route, (u64, u64)>,
    pub(super) voter: Voter,
}

impl Terms {
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.voter.is_idle()
    }

    /// Ends this node's terms of a partition. The next call begins another.
    pub(super) fn end(&mut self, partition: PartitionId) {
        for route in Route::both(partition) {
            self.end_on(route);
        }
    }

    pub(super) fn end_on(&mut self, route: Route) {
        self.own.remove(&route);
    }

    /// Returns the label of a task's values. Those of a zone have none, because the terms of zones run side by side.
    pub(super) fn label(&self, task: Task) -> Option<NonZeroU64> {
        let is_labelled = task.is_in_term && task.required_quorum.locality == Locality::Cluster;
        if !is_labelled {
            return None;
        }
        NonZeroU64::new(self.own.get(&task.route())?.number)
    }
}

pub(super) fn send(to: NodeId, route: Route, body: TermBody) -> Action {
    let message = TermMessage { is_in_zone: route.locality == Locality::Zone, body };
    Action::Send(to, Message::Term(route.partition, Box::new(message)))
}

impl Coordinator<'_> {
    /// Returns the quorum of a request that needs a term: at least a majority.
    pub(super) fn term_quorum(&self, request: &Request) -> Option<QuorumCounts> {
        if request.name.is_none() && !self.needs_term(request) {
            return None;
        }
        let majority = self.local.view.as_ref()?.replicas_on(request.route()).majority_with_lost();
        let nodes = request.quorum.nodes.max(Some(majority));
        Some(Quorum { nodes, kind: QuorumKind::Strict, ..request.quorum }.need(majority))
    }

    #[inline]
    fn needs_term(&self, request: &Request) -> bool {
        let Operation::Write(Write::Call(call)) = &request.operation else { return false };
        if request.quorum.kind != QuorumKind::Strict || self.local.is_only_node {
            return false;
        }
        self.local.procedures.needs_term(&call.0) || self.local.procedures.is_decision(&call.0)
    }

    /// Returns this node's term, unless it has stored a value of a later one. Its writes could replace that value, and would rank below it.
    fn current_term(&self, route: Route) -> Option<&Term> {
        let latest = self.local.partitions.get(route.partition)?.latest_term;
        self.state.terms.own.get(&route).filter(|term| term.number >= latest || route.locality == Locality::Zone)
    }

    /// Iterates over the other replicas whose votes count for a call that is executed now.
    fn voters(&self, route: Route) -> impl Iterator<Item = (NodeId, &Promise)> {
        let promises = self.current_term(route).into_iter().flat_map(|term| &term.promises);
        let clock = self.local.clock(route.partition);
        promises
            .map(|(node, promise)| (*node, promise))
            .filter(move |(_, promise)| clock.is_some_and(|clock| clock.has_all_of(&promise.clock)))
    }

    pub(super) fn has_promises(&self, route: Route, need: QuorumCounts) -> bool {
        if self.current_term(route).is_none() {
            return false;
        }
        let Some(view) = &self.local.view else { return false };
        let replicas = view.replicas_on(route);
        let mut owners = Receipt::read_by(self.local.me.node);
        let mut bootstrapping = Vec::new();
        // Only the owners that have promised can vote, so a call waits for the promises of healthy ones.
        let is_healthy =
            |node: &NodeId| view.alive.contains(node) && !view.is_passed_over(*node) && !view.is_overdue(*node);
        let needs_all = replicas.serving.iter().filter(|node| is_healthy(node)).count() < usize::from(need.max_count());
        for (node, _) in self.voters(route).filter(|(node, _)| needs_all || is_healthy(node)) {
            if replicas.serving.contains(&node) {
                owners.record(Holder { node, part: Part::Owner, medium: AckLevel::Memory });
            } else {
                bootstrapping.push(node);
            }
        }
        self.is_strict_quorum(route, QuorumCounts { on_disk: 0, ..need }, &owners, &bootstrapping)
    }

    /// Returns whether a new term still waits for a healthy owner's promise beyond its majority. That makes up for an owner that has lost its
    /// last votes in a crash, as it can if they are not synced.
    pub(super) fn awaits_more_promises(&self, view: &View, route: Route, now_ms: u64) -> bool {
        let Some(term) = self.current_term(route) else { return false };
        let is_awaited = |node: &NodeId| {
            let is_healthy = view.alive.contains(node) && !view.is_impaired(*node) && !view.is_overdue(*node);
            *node != view.me && is_healthy && self.voters(route).all(|(voter, _)| voter != *node)
        };
        now_ms < term.began_ms + ALL_PROMISES_MS && view.replicas_on(route).serving.iter().any(is_awaited)
    }

    pub(super) fn is_strict_quorum(
        &self,
        route: Route,
        need: QuorumCounts,
        owners: &Receipt,
        bootstrapping: &[NodeId],
    ) -> bool {
        let Some(view) = &self.local.view else { return false };
        let known_nodes = (&view.alive, &*self.previous_owners_on(route));
        let verdict =
            view.replicas_on(route).verdict_of_write(need, owners, bootstrapping, &self.candidates(route), known_nodes);
        verdict == QuorumState::Reached
    }

    /// Returns whether a term may begin now, and counts it. Two coordinators would otherwise end each other's before any vote.
    fn may_begin_term(&mut self, route: Route, now_ms: u64) -> bool {
        let Some(view) = &self.local.view else { return false };
        let rank = view.replicas_on(route).serving.iter().position(|node| *node == view.me).unwrap_or(0) as u64;
        let (count, last_ms) = self.state.terms.recent.entry(route).or_default();
        if now_ms >= *last_ms + RIVALRY_MS {
            *count = 0;
        }
        // The second may follow a refusal that has only told this node the latest number.
        let pause_ms = count.saturating_sub(1).min(3) * (rank + 1) * TICK_MS;
        if now_ms < *last_ms + pause_ms {
            return false;
        }
        *count += 1;
        *last_ms = now_ms;
        true
    }

    /// Begins a term unless this node has one, and asks for the promises and events that it lacks.
    pub(super) fn prepare_term(&mut self, turn: &mut TurnState<'_>, route: Route, has_proposals: bool) {
        if self.current_term(route).is_none_or(|term| has_proposals && term.steps.is_none()) {
            if has_proposals && !self.may_begin_term(route, turn.now.mono_ms) {
                return;
            }
            // The time keeps the numbers rising where all owners are new.
            let number = turn.now.wall_ms.max(self.latest_term(route.partition).saturating_add(1));
            self.give_promise(turn, route, self.local.me.node, number);
            let steps = has_proposals.then(Steps::default);
            let term = Term {
                number,
                promises: BTreeMap::new(),
                began_ms: turn.now.mono_ms,
                next_prepare_ms: 0,
                last_call: None,
                steps,
            };
            self.state.terms.own.insert(route, term);
        }
        let (Some(view), Some(term)) = (&self.local.view, self.state.terms.own.get_mut(&route)) else { return };
        if turn.now.mono_ms < term.next_prepare_ms {
            return;
        }
        term.next_prepare_ms = turn.now.mono_ms + PREPARE_AGAIN_MS;
        let prepare =
            if term.steps.is_some() { TermBody::Recover(term.number) } else { TermBody::Prepare(term.number) };
        let others =
            view.replicas_on(route).all().filter(|node| *node != self.local.me.node && view.alive.contains(node));
        let clocks: Vec<_> = others.map(|node| (node, term.promises.get(&node).map(|it| it.clock.clone()))).collect();
        for (node, clock) in clocks {
            match clock {
                Some(clock) => self.pull_if_lacking(turn, route.partition, node, &clock),
                None => self.send_after_promise(turn, route.partition, send(node, route, prepare.clone())),
            }
        }
    }

    pub(in crate::core) fn on_term_message(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        partition: PartitionId,
        message: TermMessage,
    ) {
        let route = Route { partition, locality: if message.is_in_zone { Locality::Zone } else { Locality::Cluster } };
        // The proposals of another zone have no order with those of this one.
        let is_of_other_zone = message.is_in_zone && self.local.view.iter().any(|view| view.is_remote(from));
        match message.body {
            TermBody::Recover(_) | TermBody::Propose(..) | TermBody::Commit { .. } | TermBody::Resolve(_)
                if is_of_other_zone => {}
            TermBody::Prepare(term) => self.on_prepare(turn, from, route, term, None),
            TermBody::Recover(term) => {
                self.leave_recovery_to_rival(route);
                if let Some(clock) = self.local.clock(partition) {
                    self.state.send_outcomes(turn, from, partition, clock, Handover::Executed);
                }
                self.on_prepare(turn, from, route, term, Some(self.state.proposals.accepted(route)));
            }
            TermBody::Promise(promise) => self.on_promise(turn, from, route, promise, None),
            TermBody::Promised(promise, accepted) => self.on_promise(turn, from, route, promise, Some(accepted)),
            TermBody::Propose(proposal, level) => self.on_propose(turn, from, route, proposal, level),
            TermBody::Vote(vote) => self.on_vote(turn, from, route, vote),
            TermBody::Commit { id, clock } => self.on_commit(turn, route, id, &clock),
            TermBody::Resolve(id) => self.on_resolve(turn, from, route, id),
            TermBody::Refuse { term, latest } => {
                self.state.terms.voter.note_term(partition, latest);
                self.leave_recovery_to_rival(route);
                if self.state.terms.own.get(&route).is_some_and(|own| own.number == term) {
                    self.state.terms.own.remove(&route);
                }
            }
            TermBody::Ballot(ballot) => self.on_ballot(turn, from, route, ballot),
            TermBody::Revoked { ticket, promise } => {
                if self
                    .state
                    .terms
                    .own
                    .get(&route)
                    .and_then(|own| own.promises.get(&from))
                    .is_some_and(|it| it.id == promise)
                {
                    self.state.terms.own.remove(&route);
                }
                self.on_declined(turn, from, ticket);
            }
        }
    }

    fn on_promise(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        route: Route,
        promise: Promise,
        accepted: Option<Proposal>,
    ) {
        let (Some(view), Some(term)) = (&self.local.view, self.state.terms.own.get_mut(&route)) else { return };
        // Under another layout, or without its copy, an owner may lack what it has voted for.
        let has_its_votes = promise.placement == view.placement
            && (promise.is_serving || !view.replicas_on(route).serving.contains(&from));
        if promise.term == term.number && has_its_votes && !term.promises.contains_key(&from) {
            let clock = promise.clock.clone();
            term.promises.insert(from, promise);
            if let (Some(steps), Some(accepted)) = (&mut term.steps, accepted) {
                steps.add_accepted(from, accepted);
            }
            self.pull_if_lacking(turn, route.partition, from, &clock);
        }
    }

    /// Asks for the votes on a call whose delta, if it has one, ends with this event and has been sent.
    pub(super) fn collect_votes(
        &mut self,
        turn: &mut TurnState<'_>,
        task: Task,
        written: Written,
        last_event: Option<Dot>,
    ) {
        let route = task.route();
        let ticket = self.local.new_ticket();
        if let Some(term) = self.state.terms.own.get_mut(&route) {
            term.last_call = Some(ticket);
        }
        let mut declined_by = self.write_recipients(task).into_vec();
        for (node, promise) in self.voters(route) {
            // A reply that changes nothing may still show a write that only this node has.
            let dependencies = match (last_event, self.local.clock(route.partition)) {
                (None, Some(clock)) if promise.is_serving => clock.clone(),
                _ => last_event.into_iter().collect(),
            };
            turn.out.push(send(node, route, TermBody::Ballot(Ballot { ticket, promise: promise.id, dependencies })));
            declined_by.retain(|other| *other != node);
        }
        let reservation = self.local.read_budget.reserve_if_large(written.said.0.len());
        let pending = task.into_pending(turn, Awaited::Write(Box::new(written)));
        self.state.pending_requests.insert(ticket, PendingRequest { reservation, declined_by, ..pending });
        self.vote(turn, route.partition, self.local.me.node, ticket);
    }

    /// Returns whether a call of this node's term has no result yet.
    pub(super) fn awaits_votes(&self, route: Route) -> bool {
        let last_call = self.state.terms.own.get(&route).and_then(|term| term.last_call);
        last_call.is_some_and(|ticket| self.state.pending_requests.contains_key(&ticket)) || self.is_proposing(route)
    }

    /// Casts the votes whose events have arrived.
    pub(super) fn resume_votes(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        for route in Route::both(partition) {
            self.decide_ballots(turn, route);
        }
    }

    pub(super) fn failure_without_term(&self, task: Task) -> Failure {
        let answered = [self.local.me.node].into_iter().chain(self.voters(task.route()).map(|(node, _)| node));
        self.no_quorum(task.partition, task.required_quorum, answered.collect(), false)
    }
}
