//! Half of the owners can decide while the others do not answer, if one of them has the *casting vote*.
//!
//! Of four or more, the first always has it. Of two it must move, or they could not decide while its holder restarts. So each proposal
//! names the holder. An owner gives the vote up as soon as it accepts a proposal that names the other, and takes it only once a proposal
//! that names it is committed. That needs both owners, so they never both have it. The first owner has it, unless that is leaving.

use crate::core::coordinate::Coordinator;
use crate::core::coordinate::terms::send;
use crate::core::local::turn_state::TurnState;
use crate::id::{NodeId, PartitionId};
use crate::layout::{Condition, View};
use crate::message::term::{CastingVote, ProposalId, TermBody};
use crate::quorum::{Locality, Route};

/// Returns the other owner, if this node is one of exactly two.
fn partner(view: &View, partition: PartitionId) -> Option<NodeId> {
    let replicas = view.replicas(partition);
    match replicas.serving[..] {
        _ if !replicas.is_settled() => None,
        [first, second] if first == view.me => Some(second),
        [first, second] if second == view.me => Some(first),
        _ => None,
    }
}

/// Returns the owner with the casting vote, if that never moves.
pub(super) fn fixed_holder(view: &View, partition: PartitionId) -> Option<NodeId> {
    let replicas = view.replicas(partition);
    let count = replicas.serving.len();
    if replicas.is_settled() && count >= 4 && count.is_multiple_of(2) { Some(replicas.serving[0]) } else { None }
}

impl Coordinator<'_> {
    pub(in crate::core::coordinate) fn holds_casting_vote(&self, view: &View, route: Route) -> bool {
        let Route { partition, locality: Locality::Cluster } = route else { return false };
        if let Some(holder) = fixed_holder(view, partition) {
            return holder == view.me;
        }
        let Some(accepted) = self.state.proposals.last_accepted.get(&route) else { return false };
        accepted.holds_casting_vote && accepted.casting_vote.map(|vote| vote.other) == partner(view, partition)
    }

    /// Returns the casting vote that this node's next term is to name.
    pub(super) fn next_casting_vote(&self, view: &View, route: Route) -> Option<CastingVote> {
        let Route { partition, locality: Locality::Cluster } = route else { return None };
        let partner = partner(view, partition)?;
        let copy = self.local.partitions.get(partition)?;
        // Nobody decides while the vote is on its way, so it moves only to an owner that can accept at once.
        let has_caught_up =
            copy.peers.get(&partner).is_some_and(|it| it.has_fresh_report && it.clock.has_all_of(&copy.overdue_dots()));
        let is_ready = view.alive.contains(&partner) && !view.is_overdue(partner);
        let is_leaving = |node: NodeId| view.condition(node) == Some(Condition::Leaving);
        let is_first = view.replicas(partition).serving[0] == view.me;
        let should_hold = !is_leaving(view.me) && (is_first || is_leaving(partner));
        if is_ready && should_hold {
            Some(CastingVote { holder: view.me, other: partner })
        } else if is_ready && has_caught_up && !is_leaving(partner) {
            Some(CastingVote { holder: partner, other: view.me })
        } else {
            self.state.proposals.accepted_casting_vote(route)
        }
    }

    /// Has the casting vote given to the owner that should hold it. Returns whether this node still has to get it.
    pub(in crate::core) fn place_casting_vote(
        &mut self,
        turn: &mut TurnState<'_>,
        view: &View,
        partition: PartitionId,
    ) -> bool {
        let route = Route::from(partition);
        let accepted = self.state.proposals.last_accepted.get(&route).copied().unwrap_or_default();
        let is_held = self.holds_casting_vote(view, route);
        // Other owners may have decided since, even if these two are the owners again one day.
        if accepted.holds_casting_vote && (!is_held || partner(view, partition).is_none()) {
            self.set_holds_casting_vote(turn, route, false);
        }
        if partner(view, partition).is_none() || self.ownership.is_unused(partition) {
            return false;
        }
        if !self.local.procedures.has_decisions() || self.lacks_majority(view, route, turn.now.mono_ms) {
            return false;
        }

        let wanted = self.next_casting_vote(view, route);
        let is_missing = !is_held && wanted.is_some_and(|vote| vote.holder == view.me);
        let Some(coordinator) = view.coordinator(partition) else { return false };
        if coordinator == view.me && (is_missing || wanted != accepted.casting_vote) {
            self.begin_new_term(route);
        } else if is_missing && wanted == accepted.casting_vote {
            turn.out.push(send(coordinator, route, TermBody::Resolve(accepted.id)));
        }
        is_missing
    }

    /// Takes the casting vote, if a proposal that has been committed names this node.
    pub(super) fn take_casting_vote(&mut self, turn: &mut TurnState<'_>, route: Route, committed: ProposalId) {
        let Some(accepted) = self.state.proposals.last_accepted.get(&route) else { return };
        let is_named = accepted.casting_vote.is_some_and(|vote| vote.holder == self.local.me.node);
        if is_named && accepted.id == committed && !accepted.holds_casting_vote {
            self.set_holds_casting_vote(turn, route, true);
        }
    }

    fn set_holds_casting_vote(&mut self, turn: &mut TurnState<'_>, route: Route, holds: bool) {
        self.state.proposals.last_accepted.entry(route).or_default().holds_casting_vote = holds;
        self.write_record(turn, route, &self.state.proposals.accepted(route));
    }
}
