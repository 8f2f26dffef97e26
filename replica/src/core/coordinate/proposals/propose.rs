//! The coordinator's side of proposals: it recovers the last one in a new term, proposes the waiting decisions, and counts the votes.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use crate::core::Action;
use crate::core::coordinate::route::with_time_left;
use crate::core::coordinate::terms::send;
use crate::core::coordinate::{Awaited, Caller, Coordinator, PendingRequest, Task};
use crate::core::local::turn_state::TurnState;
use crate::id::{Dot, NodeId, Ticket};
use crate::layout::View;
use crate::message::handover;
use crate::message::term::{PackedDelta, Proposal, ProposalId, TermBody, Vote};
use crate::operation::{Answer, Failure, Outcome, Request, Written};
use crate::partition::calls::procedure::Effects;
use crate::partition::{ReplyPlace, Trial};
use crate::quorum::{AckLevel, Holder, Locality, Part, Quorum, QuorumCounts, QuorumKind, Receipt, Route};
use crate::vector_clock::Context;

/// The time after which a proposal is first sent again. It doubles, because a large one takes long to arrive.
const SEND_AGAIN_MS: u64 = 200;

/// A proposed write at its coordinator. It is a pending request too, until it is answered or has timed out.
#[derive(Debug)]
struct Call {
    ticket: Ticket,
    task: Task,
    request: Box<Request>,
}

/// The calls of a proposal whose outcome is unknown. They outlast its term.
struct Executed {
    id: ProposalId,
    /// `None` if they have changed nothing.
    last_dot: Option<Dot>,
    calls: Vec<(Call, Written)>,
    effects: Option<Effects>,
}

impl fmt::Debug for Executed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Executed({:?}, {} calls)", self.id, self.calls.len())
    }
}

/// The votes on a proposal of this node's term.
#[derive(Debug)]
struct Round {
    id: ProposalId,
    level: AckLevel,
    /// The events that a voter must have, if the proposal is not stored.
    dependencies: Context,
    required_quorum: QuorumCounts,
    votes: Receipt,
    bootstrap_votes: Vec<NodeId>,
    began_ms: u64,
    send_again_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Proposer {
    queue: VecDeque<Call>,
    executed: Option<Executed>,
    round: Option<Round>,
    /// Whether an owner has asked for an outcome that only a new term can give.
    must_recover: bool,
    /// Whether its calls have found this node's dots taken by the proposer of the other locality. They then go before that one's next.
    has_waited: bool,
}

impl Proposer {
    fn has_work(&self) -> bool {
        !self.queue.is_empty() || self.must_recover
    }
}

fn strict_quorum(owners: u8) -> QuorumCounts {
    Quorum { nodes: Some(owners), kind: QuorumKind::Strict, ..Quorum::default() }.need(owners)
}

pub(super) fn majority_of(view: &View, route: Route) -> QuorumCounts {
    QuorumCounts { locality: route.locality, ..strict_quorum(view.replicas_on(route).majority_with_lost()) }
}

fn half_of(view: &View, route: Route) -> QuorumCounts {
    strict_quorum(view.replicas_on(route).owners_with_lost() / 2)
}

impl Coordinator<'_> {
    fn proposer(&mut self, route: Route) -> &mut Proposer {
        self.state.proposals.proposers.entry(route).or_default()
    }

    /// Returns whether this node's decisions wait for votes, which another coordinator's term would keep from them.
    pub(in crate::core::coordinate) fn is_proposing(&self, route: Route) -> bool {
        self.state.proposals.proposers.get(&route).is_some_and(|it| it.executed.is_some() && it.round.is_some())
    }

    /// Makes a decision wait for the next proposal.
    pub(in crate::core::coordinate) fn queue_decision(
        &mut self,
        turn: &TurnState<'_>,
        task: Task,
        request: Box<Request>,
    ) {
        let ticket = self.local.new_ticket();
        let pending = task.into_pending(turn, Awaited::Decision { may_take_effect: false });
        self.state.pending_requests.insert(ticket, PendingRequest { is_proposed: true, ..pending });
        self.proposer(task.route()).queue.push_back(Call { ticket, task, request });
        self.state.proposals.due.insert(task.route());
    }

    /// Starts the proposals that the current event has made possible. The other writes that have waited go first.
    pub(in crate::core::coordinate) fn propose_due(&mut self, turn: &mut TurnState<'_>) {
        let Some(view) = self.local.view.clone() else { return };
        while let Some(route) = self.state.proposals.due.pop_first() {
            let other = self.state.proposals.proposers.get_mut(&route.other());
            if other.is_some_and(|other| std::mem::take(&mut other.has_waited)) {
                self.take_step(turn, &view, route.other());
            }
            if !self.state.proposals.proposers.contains_key(&route) {
                continue;
            }
            self.take_step(turn, &view, route);
            let proposer = self.proposer(route);
            if !proposer.has_work() && proposer.executed.is_none() && proposer.round.is_none() {
                self.state.proposals.proposers.remove(&route);
            }
        }
    }

    fn take_step(&mut self, turn: &mut TurnState<'_>, view: &View, route: Route) {
        let Some(proposer) = self.state.proposals.proposers.get_mut(&route) else { return };
        while proposer.queue.pop_front_if(|call| !self.state.pending_requests.contains_key(&call.ticket)).is_some() {}
        if proposer.round.is_some() || self.local.jobs.is_busy(route.partition) {
            return;
        }
        if !self.state.handovers.holds(route) || !self.local.is_readable_owner(route.partition) {
            self.route_again(turn, route, Vec::new());
        }
        let is_possible =
            self.local.is_readable_owner(route.partition) && !self.lacks_majority(view, route, turn.now.mono_ms);
        let proposer = self.proposer(route);
        proposer.must_recover &= is_possible;
        if !proposer.has_work() || !is_possible || self.local.is_applying_atomically(route.partition) {
            return;
        }

        let majority = majority_of(view, route);
        self.prepare_term(turn, route, true);
        let Some(began_ms) = self.term_began_ms(route) else { return };
        let needs_half = self.uses_casting_vote(view, route, began_ms, turn.now.mono_ms);
        if !self.has_promises(route, if needs_half { half_of(view, route) } else { majority }) {
            return;
        }
        let Some(id) = self.next_proposal_id(route) else { return };
        if id.is_recovery() && !needs_half && self.awaits_more_promises(view, route, turn.now.mono_ms) {
            return;
        }
        if id.is_recovery() {
            let changes = self.changes_to_recover(route);
            self.propose(turn, view, route, id, changes, majority);
        } else {
            self.propose_calls(turn, view, route, id);
        }
    }

    /// Returns whether this node has the casting vote, and no longer waits for a majority's answers to a question from that time.
    fn uses_casting_vote(&self, view: &View, route: Route, asked_ms: u64, now_ms: u64) -> bool {
        let are_half = || 2 * self.answering_owners(view, route, now_ms).len() == view.replicas_on(route).serving.len();
        self.holds_casting_vote(view, route) && (are_half() || now_ms >= asked_ms + SEND_AGAIN_MS)
    }

    /// Leaves the outcome of earlier proposals to a node that has begun a term, unless this one executes the route's writes.
    pub(in crate::core::coordinate) fn leave_recovery_to_rival(&mut self, route: Route) {
        if let Some(proposer) = self.state.proposals.proposers.get_mut(&route) {
            proposer.must_recover &= self.state.handovers.holds(route);
        }
    }

    pub(super) fn begin_new_term(&mut self, route: Route) {
        self.state.terms.end_on(route);
        self.proposer(route).must_recover = true;
        self.state.proposals.due.insert(route);
    }

    fn propose_calls(&mut self, turn: &mut TurnState<'_>, view: &View, route: Route, id: ProposalId) {
        self.proposer(route).must_recover = false;
        self.apply_cancellations(turn, route.partition);
        if self.proposer(route).executed.is_some() {
            return;
        }
        if !self.local.can_write_unasked(route.partition) {
            self.proposer(route).has_waited = true;
            return;
        }
        let mut queue = std::mem::take(&mut self.proposer(route).queue);
        queue.retain(|call| self.state.pending_requests.contains_key(&call.ticket));
        let Some(required_quorum) = queue.front().map(|first| first.task.required_quorum) else { return };
        let (trial, effects) = self.try_calls(turn, route, &queue, required_quorum);
        let Trial { results, changes } = match trial {
            Ok(trial) => trial,
            Err(failure) => {
                let Call { ticket, task, request } = queue.pop_front().expect("it has failed");
                self.proposer(route).queue = queue;
                self.state.pending_requests.remove(&ticket);
                self.state.pipelines.wake(route.partition);
                self.state.proposals.due.insert(route);
                return self.fail_or_forward(turn, task.origin, *request, failure);
            }
        };

        let mut calls = Vec::with_capacity(results.len());
        for (call, (mut written, place)) in queue.drain(..results.len()).zip(results) {
            if let Some(pending) = self.state.pending_requests.get_mut(&call.ticket) {
                pending.awaited = Awaited::Decision { may_take_effect: !written.own.context.is_empty() };
            }
            self.place_reply(turn, &call, &mut written, place);
            calls.push((call, written));
        }
        let last_dot = changes.as_ref().map(PackedDelta::last_dot);
        if let (Some(last), Some(copy)) = (last_dot, self.local.partitions.get_mut(route.partition)) {
            copy.reserve_dots(last);
        }
        let proposer = self.proposer(route);
        proposer.queue = queue;
        proposer.executed = Some(Executed { id, last_dot, calls, effects });
        self.propose(turn, view, route, id, changes, required_quorum);
    }

    /// Shares a long reply that a retry may need, or fetches that of an earlier attempt. The call fails if that is gone.
    fn place_reply(&mut self, turn: &mut TurnState<'_>, call: &Call, written: &mut Written, place: ReplyPlace) {
        let (Some(name), Some((first, last))) = (&call.request.name, written.own.context.stretches().next()) else {
            return;
        };
        match place {
            ReplyPlace::Result => {}
            ReplyPlace::OnlyResult => {
                let next_dot = Dot { counter: last.counter + 1, ..last };
                let events = next_dot.counter - first.counter;
                let outcome = Outcome::of(written);
                self.share(
                    turn,
                    call.task,
                    handover::Executed { sender: name.sender, ticket: name.ticket, next_dot, events, outcome },
                );
            }
            ReplyPlace::Owners => {
                if let Some(reply) = self.shared_reply(name, &written.own.context) {
                    written.said = reply.into();
                } else if let Some(pending) = self.state.pending_requests.remove(&call.ticket) {
                    self.finish_without_quorum(turn, pending);
                }
            }
        }
    }

    /// Executes and undoes the first calls that have this quorum. Returns their effects outside their keys too.
    fn try_calls(
        &mut self,
        turn: &mut TurnState<'_>,
        route: Route,
        queue: &VecDeque<Call>,
        quorum: QuorumCounts,
    ) -> (Result<Trial, Failure>, Option<Effects>) {
        let env = self.local.env(turn.now);
        let procedures = Arc::clone(&self.local.procedures);
        let mut trial = Err(Failure::NotUnderstood);
        let effects = procedures.hold_effects(&mut || {
            let first = queue.iter().take_while(|call| call.task.required_quorum == quorum);
            let calls = first.map(|call| &*call.request);
            // A trial has undone itself, so its failure is not one of the transaction.
            let tried = self
                .local
                .transact(turn, route.partition, |copy, txn| Ok(copy.try_calls(txn, calls, &*procedures, env)));
            trial = tried.flatten();
        });
        (trial, effects)
    }

    fn propose(
        &mut self,
        turn: &mut TurnState<'_>,
        view: &View,
        route: Route,
        id: ProposalId,
        changes: Option<PackedDelta>,
        required_quorum: QuorumCounts,
    ) {
        let Some(dependencies) = self.local.clock(route.partition).cloned() else { return };
        self.note_proposed(route);
        let now_ms = turn.now.mono_ms;
        // A crash must not take back the end of an earlier term's proposal, or a casting vote.
        let level = if id.is_recovery() || required_quorum.on_disk > 0 { AckLevel::Disk } else { AckLevel::Memory };
        self.proposer(route).round = Some(Round {
            id,
            level,
            dependencies: dependencies.clone(),
            required_quorum,
            votes: Receipt::default(),
            bootstrap_votes: Vec::new(),
            began_ms: now_ms,
            send_again_ms: now_ms + SEND_AGAIN_MS,
        });
        let casting_vote = match id.is_recovery() {
            true => self.next_casting_vote(view, route),
            false => self.state.proposals.accepted_casting_vote(route),
        };
        let proposal = Proposal { id, dependencies, changes, casting_vote };
        // It must not overtake the deltas that it depends on.
        self.replication.bundles.send_before(route.partition, turn.out);
        for node in other_replicas(view, route) {
            turn.out.push(send(node, route, TermBody::Propose(proposal.clone(), level)));
        }
        self.accept(turn, view.me, route, proposal, level);
    }

    pub(in crate::core) fn on_vote(&mut self, turn: &mut TurnState<'_>, from: NodeId, route: Route, vote: Vote) {
        let (Some(view), Some(proposer)) = (&self.local.view, self.state.proposals.proposers.get_mut(&route)) else {
            return;
        };
        let Some(round) = proposer.round.as_mut().filter(|round| round.id == vote.id) else { return };
        // Under another layout, or without its copy, an owner may lack what earlier terms have committed.
        let is_owner = view.replicas_on(route).serving.contains(&from);
        if vote.placement != view.placement || (is_owner && !vote.is_serving) {
            return;
        }
        if is_owner {
            round.votes.record(Holder { node: from, part: Part::Owner, medium: vote.level });
        } else {
            round.bootstrap_votes.push(from);
        }
        self.check_outcome(turn, route);
    }

    /// Commits the current proposal if it has its votes. Ends its round if the term has ended.
    pub(super) fn check_outcome(&mut self, turn: &mut TurnState<'_>, route: Route) {
        let Some(proposer) = self.state.proposals.proposers.get(&route) else { return };
        let last_dot = proposer.executed.as_ref().and_then(|executed| executed.last_dot);
        let Some(round) = &proposer.round else {
            if last_dot.is_some_and(|dot| self.local.clock(route.partition).is_some_and(|clock| clock.contains(&dot))) {
                self.answer_calls(turn, route, None);
            }
            return;
        };
        if self.next_proposal_id(route).is_none_or(|next| next.term != round.id.term) {
            return self.end_round(turn, route);
        }
        let Some(view) = self.local.view.clone() else { return };
        let needs_half = round.required_quorum == majority_of(&view, route)
            && self.uses_casting_vote(&view, route, round.began_ms, turn.now.mono_ms)
            && round.votes.contains(view.me);
        let needed = if needs_half { half_of(&view, route) } else { round.required_quorum };
        if !self.is_strict_quorum(route, needed, &round.votes, &round.bootstrap_votes) {
            return;
        }

        let round = self.proposer(route).round.take().expect("it has the votes");
        let is_stored = self.state.proposals.accepted_id(route) == Some(round.id);
        if route.locality == Locality::Zone {
            self.send_proposal_to_other_zones(turn, route);
        }
        self.apply_undecided(turn, route);
        self.take_casting_vote(turn, route, round.id);
        self.check_dot_counter(turn, route.partition);
        self.state.proposals.due.insert(route);
        if is_stored && let Some(clock) = self.local.clock(route.partition).cloned() {
            // A summary that it overtook would differ from its receiver's, and pause that node's confirmations.
            self.replication.bundles.send_before(route.partition, turn.out);
            for node in other_replicas(&view, route) {
                turn.out.push(send(node, route, TermBody::Commit { id: round.id, clock: clock.clone() }));
            }
            self.note_committed(route, round.id);
        }
        if self.proposer(route).executed.as_ref().is_some_and(|executed| executed.id == round.id) {
            self.answer_calls(turn, route, Some(round.votes));
        } else if let Some(clock) = self.local.clock(route.partition).cloned() {
            self.end_calls_after_commit(turn, route, round.id, &clock);
        }
    }

    fn send_proposal_to_other_zones(&mut self, turn: &mut TurnState<'_>, route: Route) {
        let Some(proposal) = self.state.proposals.undecided(route) else { return };
        // Anti-entropy brings the events of one that is damaged.
        if let Some(Ok(changes)) = proposal.changes.as_ref().map(PackedDelta::to_changes) {
            let dependencies = proposal.dependencies.clone().into();
            self.replication.send_to_other_zones(self.local, turn, route, &dependencies, &changes);
        }
    }

    /// Leaves the outcome of a proposal to the next term.
    fn end_round(&mut self, turn: &mut TurnState<'_>, route: Route) {
        let is_coordinator = self.state.handovers.holds(route);
        let proposer = self.proposer(route);
        proposer.round = None;
        proposer.must_recover |= is_coordinator && proposer.executed.is_some();
        // Calls that have changed nothing can simply run again.
        if let Some(executed) = proposer.executed.take_if(|executed| executed.last_dot.is_none()) {
            self.route_again(turn, route, executed.calls);
        }
    }

    /// Answers the calls of an earlier term's proposal, or runs them again if that is dead.
    pub(super) fn end_calls_after_commit(
        &mut self,
        turn: &mut TurnState<'_>,
        route: Route,
        committed: ProposalId,
        clock: &Context,
    ) {
        let Some(proposer) = self.state.proposals.proposers.get_mut(&route) else { return };
        let Some(Executed { id, last_dot: Some(last_dot), .. }) = proposer.executed else { return };
        if clock.contains(&last_dot) {
            self.answer_calls(turn, route, None);
        } else if id < committed
            && let Some(dead) = proposer.executed.take()
        {
            self.release_dots(turn, route);
            self.route_again(turn, route, dead.calls);
        }
    }

    /// Answers the calls of a committed proposal. Without `votes`, all that is known is that a majority has it.
    fn answer_calls(&mut self, turn: &mut TurnState<'_>, route: Route, votes: Option<Receipt>) {
        let Some(Executed { calls, effects, .. }) = self.proposer(route).executed.take() else { return };
        let Some(view) = self.local.view.clone() else { return };
        if let Some(perform) = effects {
            perform();
        }
        let majority = majority_of(&view, route);
        let own_vote =
            Holder { node: view.me, part: Part::Owner, medium: self.local.granted_ack_level(AckLevel::Memory) };
        for (Call { ticket, task, .. }, written) in calls {
            let Some(pending) = self.state.pending_requests.remove(&ticket) else { continue };
            if votes.is_none() && task.required_quorum.max_count() > majority.max_count() {
                self.finish_without_quorum(turn, pending);
                continue;
            }
            let receipt = votes.clone().unwrap_or_else(|| Receipt { holders: vec![own_vote] });
            let seen = self.session_clock(route.partition, task.has_session);
            turn.out.push(task.origin.answer(Answer::Written(Written { receipt, seen, ..written })));
        }
        self.state.pipelines.wake(route.partition);
        self.state.proposals.due.insert(route);
    }

    /// Returns calls that have had no effect to their pipelines, with all that wait behind them.
    fn route_again(&mut self, turn: &TurnState<'_>, route: Route, executed: Vec<(Call, Written)>) {
        let queue = std::mem::take(&mut self.proposer(route).queue);
        for Call { ticket, task, request } in executed.into_iter().map(|(call, _)| call).chain(queue) {
            let Some(pending) = self.state.pending_requests.remove(&ticket) else { continue };
            let request = Box::new(with_time_left(turn, *request, pending.deadline_ms));
            let mut again = self.unstarted(turn, Caller::Answer(task.origin), request);
            again.deadline_ms = pending.deadline_ms;
            self.requeue(again, pending.retry_of.unwrap_or(ticket));
        }
    }

    /// Asks for a new incarnation if this one's next dots belong to a proposal that it no longer waits for.
    fn release_dots(&mut self, turn: &mut TurnState<'_>, route: Route) {
        let me = self.local.me;
        if self.local.has_reserved_dots(route.partition) && self.state.proposals.retired_actor.replace(me) != Some(me) {
            turn.out.push(Action::Amnesia(None));
        }
    }

    /// Tells an owner the outcome of the proposal that it has accepted, or begins a term that will.
    pub(in crate::core::coordinate) fn on_resolve(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        route: Route,
        id: ProposalId,
    ) {
        let Some(clock) = self.local.clock(route.partition).cloned() else { return };
        match self.last_committed(route) {
            Some(committed) if id <= committed && from == self.local.me.node => {
                self.on_commit(turn, route, committed, &clock);
            }
            Some(committed) if id <= committed => {
                turn.out.push(send(from, route, TermBody::Commit { id: committed, clock }))
            }
            _ => {
                self.end_term_before(route, id.term);
                self.proposer(route).must_recover = true;
                self.state.proposals.due.insert(route);
            }
        }
    }

    /// Gives up a proposal for which no call waits any more, or sends it again to the owners that have not voted.
    pub(super) fn watch_proposer(&mut self, turn: &mut TurnState<'_>, view: &View, route: Route) {
        let casting_vote = self.state.proposals.accepted_casting_vote(route);
        let Some(proposer) = self.state.proposals.proposers.get_mut(&route) else { return };
        let is_awaited = |(call, _): &(Call, Written)| self.state.pending_requests.contains_key(&call.ticket);
        if let Some(executed) = proposer.executed.take_if(|executed| !executed.calls.iter().any(is_awaited)) {
            self.withdraw(turn, route, executed.id);
            if executed.last_dot.is_some() {
                self.release_dots(turn, route);
            }
            return;
        }
        let now_ms = turn.now.mono_ms;
        let Some(round) = proposer.round.as_mut().filter(|round| now_ms >= round.send_again_ms) else { return };
        round.send_again_ms = now_ms + (now_ms - round.began_ms).min(self.local.settings.timeout_ms);
        let has_voted = |node: &NodeId| round.votes.contains(*node) || round.bootstrap_votes.contains(node);
        let missing: Vec<NodeId> =
            other_replicas(view, route).filter(|node| view.alive.contains(node) && !has_voted(node)).collect();
        let level = round.level;
        let empty = Proposal { dependencies: round.dependencies.clone(), casting_vote, ..Proposal::empty(round.id) };
        let proposal = self.state.proposals.undecided(route).filter(|it| it.id == empty.id).cloned().unwrap_or(empty);
        self.prepare_term(turn, route, true);
        for node in missing {
            turn.out.push(send(node, route, TermBody::Propose(proposal.clone(), level)));
        }
    }

    /// Gives up this node's proposal. Only a later term that this node is no part of can still commit it.
    fn withdraw(&mut self, turn: &mut TurnState<'_>, route: Route, id: ProposalId) {
        if self.proposer(route).round.take_if(|round| round.id == id).is_some() {
            self.state.terms.end_on(route);
        }
        if self.state.proposals.undecided(route).is_some_and(|own| own.id == id) {
            let casting_vote = self.state.proposals.accepted_casting_vote(route);
            let successor = Proposal { casting_vote, ..Proposal::empty(ProposalId { step: id.step + 1, ..id }) };
            self.store_proposal(turn, self.local.me.node, route, successor);
        }
    }
}

fn other_replicas(view: &View, route: Route) -> impl Iterator<Item = NodeId> {
    view.replicas_on(route).all().filter(|node| *node != view.me)
}
