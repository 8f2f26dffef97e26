//! An owner's side of proposals: it stores one, votes, and applies or drops it once it has learned the outcome.
//!
//! A client may have been told of a proposal that is undecided here. So this node answers no read from that state, unless the proposer
//! asks, which knows the outcome first.

use crate::core::coordinate::proposals::Proposals;
use crate::core::coordinate::terms::send;
use crate::core::coordinate::{Coordinator, CoordinatorState};
use crate::core::local::Local;
use crate::core::local::durability::Deferred;
use crate::core::local::turn_state::TurnState;
use crate::core::{Action, TICK_MS};
use crate::id::NodeId;
use crate::layout::View;
use crate::message::handover::Handover;
use crate::message::term::{CastingVote, PackedDelta, Proposal, ProposalId, TermBody, Vote};
use crate::message::{Delivery, Message, NO_DIGEST, NO_DIGEST_IN_ZONE};
use crate::quorum::{AckLevel, Locality, Route};
use crate::record;
use crate::store::Store;
use crate::vector_clock::Context;

/// The time after which an owner asks the coordinator for the outcome of its own proposal.
const RESOLVE_AFTER_MS: u64 = 1_000;

/// The last proposal that this node has stored, without its changes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Accepted {
    pub(super) id: ProposalId,
    pub(super) casting_vote: Option<CastingVote>,
    /// Whether that names this node, and is known to be committed.
    pub(super) holds_casting_vote: bool,
}

/// An accepted proposal that has changes, and whose outcome this node does not know.
#[derive(Debug)]
pub(super) struct Undecided {
    proposal: Proposal,
    /// The node that learns of its commit before any other. Unknown after a restart, and if an earlier term may have committed it.
    proposer: Option<NodeId>,
    /// The time since which a majority could have decided it. `None` while there is none.
    since_ms: Option<u64>,
    /// Whether requests no longer wait for it.
    is_passed: bool,
}

/// A proposal whose dependencies this copy lacks.
#[derive(Debug)]
pub(super) struct WaitingProposal {
    from: NodeId,
    proposal: Proposal,
    level: AckLevel,
    since_ms: u64,
}

impl Proposals {
    pub(in crate::core::coordinate) fn load(local: &mut Local, store: &dyn Store) -> Self {
        let mut proposals = Self::default();
        for copy in local.partitions.iter_mut() {
            for route in Route::both(copy.id) {
                // An unreadable vote is a lost one, which the other owners make up for.
                let stored = store.get(&record::accepted_proposal(route)).ok().flatten();
                let Some(Ok((proposal, holds_casting_vote))) = stored.map(|it| record::decode::<(Proposal, bool)>(&it))
                else {
                    continue;
                };
                let accepted = Accepted { id: proposal.id, casting_vote: proposal.casting_vote, holds_casting_vote };
                proposals.last_accepted.insert(route, accepted);
                if proposal.is_missing_from(copy.clock()) {
                    copy.proposed.set_undecided(route.locality, proposal.last_dot(), None);
                    let undecided = Undecided { proposal, proposer: None, since_ms: None, is_passed: false };
                    proposals.undecided.insert(route, undecided);
                }
            }
        }
        proposals
    }

    /// Returns the last proposal that this node has accepted. It has changes only while it is undecided.
    pub(in crate::core::coordinate) fn accepted(&self, route: Route) -> Proposal {
        if let Some(undecided) = self.undecided(route) {
            return undecided.clone();
        }
        let Accepted { id, casting_vote, .. } = self.last_accepted.get(&route).copied().unwrap_or_default();
        Proposal { casting_vote, ..Proposal::empty(id) }
    }

    pub(super) fn accepted_id(&self, route: Route) -> Option<ProposalId> {
        self.last_accepted.get(&route).map(|accepted| accepted.id)
    }

    pub(super) fn accepted_casting_vote(&self, route: Route) -> Option<CastingVote> {
        self.last_accepted.get(&route)?.casting_vote
    }

    pub(super) fn undecided(&self, route: Route) -> Option<&Proposal> {
        self.undecided.get(&route).map(|undecided| &undecided.proposal)
    }
}

impl CoordinatorState {
    /// Returns whether this copy may lack an acknowledged decision of which a node, possibly this one, does not know.
    #[inline]
    pub(in crate::core) fn hides_decision_from(&self, node: NodeId, route: Route) -> bool {
        let undecided = self.proposals.undecided.get(&route);
        undecided.is_some_and(|it| it.proposer != Some(node) && !it.is_passed)
    }

    /// Returns a peer's message, unless it is a read or a claim that must wait for the outcome of a proposal.
    #[inline]
    pub(in crate::core) fn admit(&mut self, from: NodeId, message: Message) -> Option<Message> {
        let localities: &[Locality] = match &message {
            _ if self.proposals.undecided.is_empty() => &[],
            Message::Handover(_, message) => match message.0 {
                Handover::Claim { is_in_zone: true, .. } => &[Locality::Zone],
                Handover::Claim { is_in_zone: false, .. } => &[Locality::Cluster],
                _ => &[],
            },
            Message::Fetch(.., NO_DIGEST_IN_ZONE) => &[Locality::Zone],
            Message::Fetch(.., NO_DIGEST) => &[Locality::Cluster],
            Message::Fetch(..) => &[Locality::Cluster, Locality::Zone],
            _ => &[],
        };
        let mut routes = localities.iter().map(|&locality| Route { partition: message.partition(), locality });
        if !routes.any(|route| self.hides_decision_from(from, route)) {
            return Some(message);
        }
        self.proposals.defer(from, message);
        None
    }
}

impl Coordinator<'_> {
    /// Returns whether this copy hides a decision from a route's coordinator.
    #[inline]
    pub(in crate::core::coordinate) fn has_orphaned_proposal(&self, route: Route) -> bool {
        if self.state.proposals.undecided.is_empty() {
            return false;
        }
        let coordinator =
            self.local.view.as_ref().and_then(|view| view.coordinator_for(route.partition, route.locality));
        coordinator.is_some_and(|node| self.state.hides_decision_from(node, route))
    }

    pub(in crate::core::coordinate) fn has_any_orphaned_proposal(&self) -> bool {
        self.state.proposals.undecided.keys().any(|route| self.has_orphaned_proposal(*route))
    }

    pub(in crate::core::coordinate) fn on_propose(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        route: Route,
        proposal: Proposal,
        level: AckLevel,
    ) {
        // Only a committed proposal is in a clock, so this replaces a commit that was lost.
        self.apply_if_committed(turn, route, &proposal.dependencies);
        if !proposal.id.is_recovery() && self.state.proposals.early_commits.get(&route) == Some(&proposal.id) {
            return self.receive_as_delta(from, route, proposal);
        }
        let since_ms = turn.now.mono_ms;
        self.state.proposals.waiting.insert(route, WaitingProposal { from, proposal, level, since_ms });
        self.accept_waiting(turn, route);
    }

    /// Votes for the proposal that has arrived last, once this copy has all that it depends on.
    pub(super) fn accept_waiting(&mut self, turn: &mut TurnState<'_>, route: Route) {
        let Some(waiting) = self.state.proposals.waiting.remove(&route) else { return };
        let WaitingProposal { from, ref proposal, .. } = waiting;
        if !self.check_promise(turn, from, route, proposal.id.term) || !self.may_accept(route, proposal) {
            return;
        }
        let Some(copy) = self.local.partitions.get(route.partition) else { return };
        // A replica that bootstraps must get every write, and has the earlier ones only at the end.
        let has_dependencies =
            copy.clock().has_all_of(&proposal.dependencies) || !self.local.is_readable_owner(route.partition);
        if has_dependencies && !self.local.jobs.is_busy(route.partition) {
            self.accept(turn, from, route, waiting.proposal, waiting.level);
        } else {
            self.state.proposals.waiting.insert(route, waiting);
        }
    }

    fn may_accept(&self, route: Route, proposal: &Proposal) -> bool {
        let Some(copy) = self.local.partitions.get(route.partition) else { return false };
        let is_outdated = self.state.proposals.accepted_id(route) > Some(proposal.id);
        // A closed incarnation gains no events. That of a recovered proposal cannot have been closed, because an owner had it.
        let is_fenced = proposal.last_dot().is_some_and(|dot| copy.cluster.roster.has_fenced(&dot.actor));
        let is_too_late = is_fenced && !proposal.id.is_recovery();
        let fits =
            |changes: &PackedDelta| changes.to_changes().is_ok_and(|it| self.local.has_room_for_delta(&it, false));
        let has_room = self.local.has_room() || proposal.changes.as_ref().is_none_or(fits);
        !is_outdated && !is_too_late && has_room
    }

    /// Stores a proposal, and votes once it is as durable as the acknowledgement of a write at this level.
    pub(super) fn accept(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        route: Route,
        proposal: Proposal,
        requested: AckLevel,
    ) {
        let id = proposal.id;
        // One without changes only confirms its term.
        let is_new = self.state.proposals.accepted_id(route) != Some(id);
        if is_new && (id.is_recovery() || proposal.changes.is_some()) {
            self.store_proposal(turn, from, route, proposal);
        }
        if requested == AckLevel::Disk {
            self.local.request_flush(route.partition);
        }
        let Some(view) = &self.local.view else { return };
        let vote = Vote {
            id,
            level: self.local.granted_ack_level(requested),
            is_serving: self.local.is_readable_owner(route.partition),
            placement: view.placement,
        };
        let until = self.local.ack_condition(requested, self.local.last_batch_of(route.partition));
        if from != self.local.me.node {
            self.local.emit_after(turn, until, send(from, route, TermBody::Vote(vote)));
        } else if let Some(batch) = self.local.awaited_batch(until) {
            self.local.defer(batch, Deferred::OwnVote(route, vote));
        } else {
            self.on_vote(turn, from, route, vote);
        }
    }

    pub(super) fn store_proposal(&mut self, turn: &mut TurnState<'_>, from: NodeId, route: Route, proposal: Proposal) {
        self.end_undecided(route);
        let accepted = self.state.proposals.last_accepted.entry(route).or_default();
        let holds_casting_vote = accepted.holds_casting_vote && accepted.casting_vote == proposal.casting_vote;
        *accepted = Accepted { id: proposal.id, casting_vote: proposal.casting_vote, holds_casting_vote };
        self.write_record(turn, route, &proposal);
        let Some(copy) = self.local.partitions.get_mut(route.partition) else { return };
        if proposal.is_missing_from(copy.clock()) {
            let placement = self.local.view.as_ref().map(|view| view.placement_of(route.partition));
            copy.proposed.set_undecided(route.locality, proposal.last_dot(), placement);
            let proposer = if proposal.id.is_recovery() { None } else { Some(from) };
            let undecided = Undecided { proposal, proposer, since_ms: Some(turn.now.mono_ms), is_passed: false };
            self.state.proposals.undecided.insert(route, undecided);
        }
    }

    pub(super) fn write_record(&mut self, turn: &mut TurnState<'_>, route: Route, proposal: &Proposal) {
        self.state.proposals.stale_records.remove(&route);
        let holds_casting_vote = self.state.proposals.last_accepted.get(&route).is_some_and(|it| it.holds_casting_vote);
        self.local.transact_or_warn(turn, route.partition, |_, txn| {
            txn.put(&record::accepted_proposal(route), &record::encode(&(proposal, holds_casting_vote)));
            Ok(())
        });
    }

    /// Takes the changes out of the records that no later proposal has replaced.
    pub(super) fn shrink_stale_records(&mut self, turn: &mut TurnState<'_>) {
        for route in self.state.proposals.stale_records.clone() {
            if !self.local.jobs.is_busy(route.partition) {
                self.write_record(turn, route, &self.state.proposals.accepted(route));
            }
        }
    }

    /// Learns that a proposal is committed. `clock` has it, and all that were committed before it.
    pub(in crate::core::coordinate) fn on_commit(
        &mut self,
        turn: &mut TurnState<'_>,
        route: Route,
        id: ProposalId,
        clock: &Context,
    ) {
        self.apply_if_committed(turn, route, clock);
        if self.state.proposals.undecided(route).is_some_and(|dead| dead.id < id && dead.is_missing_from(clock)) {
            self.end_undecided(route);
        }
        if self.state.proposals.waiting.get(&route).is_some_and(|waiting| waiting.proposal.id == id)
            && let Some(WaitingProposal { from, proposal, .. }) = self.state.proposals.waiting.remove(&route)
        {
            self.receive_as_delta(from, route, proposal);
        } else if self.state.proposals.accepted_id(route) < Some(id) {
            self.state.proposals.early_commits.insert(route, id);
        }
        self.take_casting_vote(turn, route, id);
        self.end_calls_after_commit(turn, route, id, clock);
    }

    /// Leaves a committed proposal to the code for deltas, which holds it until its dependencies are met.
    fn receive_as_delta(&mut self, from: NodeId, route: Route, proposal: Proposal) {
        // Anti-entropy brings the events of one that is damaged.
        if let Some(Ok(changes)) = proposal.changes.map(|changes| changes.to_changes()) {
            let delta = Delivery::UNACKNOWLEDGED.message(route.partition, Some(proposal.dependencies.into()), changes);
            self.state.proposals.defer(from, delta);
            self.state.proposals.ended.insert(route.partition);
        }
    }

    fn apply_if_committed(&mut self, turn: &mut TurnState<'_>, route: Route, clock: &Context) {
        if self.state.proposals.undecided(route).is_some_and(|proposal| !proposal.is_missing_from(clock)) {
            self.apply_undecided(turn, route);
        }
    }

    /// Shows the proposal that this node has accepted, because it is committed.
    pub(super) fn apply_undecided(&mut self, turn: &mut TurnState<'_>, route: Route) {
        let Some(proposal) = self.end_undecided(route) else { return };
        let Some(changes) = &proposal.changes else { return };
        let author = changes.first.actor.node;
        if self
            .local
            .partitions
            .get(route.partition)
            .is_some_and(|copy| copy.must_hold(&proposal.dependencies, &changes.first))
        {
            return self.receive_as_delta(author, route, proposal);
        }
        match self.local.transact_committed(turn, route.partition, |copy, txn| {
            copy.apply_committed(txn, &proposal.dependencies, changes)
        }) {
            Ok((merged, latest)) => {
                self.local.observe_writer_hlc(turn, author, latest);
                turn.report_merges(author, merged);
            }
            Err(error) => turn.out.push(Action::Alarm(format!("route {}: {error}", route.partition))),
        }
    }

    /// Forgets the undecided proposal if anti-entropy has brought its events.
    pub(super) fn forget_if_shown(&mut self, route: Route) {
        let (Some(proposal), Some(clock)) = (self.state.proposals.undecided(route), self.local.clock(route.partition))
        else {
            return;
        };
        if !proposal.is_missing_from(clock) {
            self.end_undecided(route);
        }
    }

    fn end_undecided(&mut self, route: Route) -> Option<Proposal> {
        let undecided = self.state.proposals.undecided.remove(&route)?;
        self.local.partitions.get_mut(route.partition)?.proposed.set_undecided(route.locality, None, None);
        self.state.proposals.stale_records.insert(route);
        self.state.proposals.ended.insert(route.partition);
        self.state.pipelines.wake(route.partition);
        // The proposer of the other locality may have waited for this node's dots.
        if self.state.proposals.proposers.contains_key(&route.other()) {
            self.state.proposals.due.insert(route.other());
        }
        Some(undecided.proposal)
    }

    /// Pulls the dependencies of a proposal that waits, and asks for the outcome of one that is overdue.
    pub(super) fn watch_acceptor(&mut self, turn: &mut TurnState<'_>, view: &View, route: Route) {
        let now_ms = turn.now.mono_ms;
        if let Some(waiting) = self.state.proposals.waiting.get(&route)
            && now_ms >= waiting.since_ms + TICK_MS / 2
            && !self.local.jobs.is_busy(route.partition)
        {
            let dependencies = waiting.proposal.dependencies.clone();
            self.pull_if_lacking(turn, route.partition, waiting.from, &dependencies);
        }

        let lacks_majority = self.lacks_majority(view, route, now_ms);
        let Some(undecided) = self.state.proposals.undecided.get_mut(&route) else { return };
        if lacks_majority {
            undecided.since_ms = None;
            undecided.is_passed = true;
            return;
        }
        let age_ms = now_ms.saturating_sub(*undecided.since_ms.get_or_insert(now_ms));
        undecided.is_passed = age_ms >= self.local.settings.timeout_ms;
        let Some(coordinator) = view.coordinator_for(route.partition, route.locality) else { return };
        if undecided.proposer == Some(coordinator) && age_ms < RESOLVE_AFTER_MS {
            return;
        }
        let id = undecided.proposal.id;
        if coordinator == view.me {
            self.on_resolve(turn, coordinator, route, id);
        } else {
            turn.out.push(send(coordinator, route, TermBody::Resolve(id)));
        }
    }
}
