//! The order of the [proposals](crate::core::coordinate::proposals) in this node's term.

use std::collections::BTreeMap;

use crate::core::coordinate::Coordinator;
use crate::id::NodeId;
use crate::message::term::{PackedDelta, Proposal, ProposalId};
use crate::quorum::Route;

#[derive(Debug, Default)]
pub(super) struct Steps {
    /// The proposals that came with the promises, until the first one of this term.
    accepted: BTreeMap<NodeId, Proposal>,
    next: u64,
    last_committed: Option<ProposalId>,
}

impl Steps {
    pub(super) fn add_accepted(&mut self, owner: NodeId, proposal: Proposal) {
        if self.next == 0 {
            self.accepted.insert(owner, proposal);
        }
    }
}

impl Coordinator<'_> {
    fn steps_mut(&mut self, route: Route) -> Option<&mut Steps> {
        self.state.terms.own.get_mut(&route)?.steps.as_mut()
    }

    pub(in crate::core::coordinate) fn next_proposal_id(&self, route: Route) -> Option<ProposalId> {
        let term = self.current_term(route)?;
        Some(ProposalId { term: term.number, step: term.steps.as_ref()?.next })
    }

    pub(in crate::core::coordinate) fn term_began_ms(&self, route: Route) -> Option<u64> {
        Some(self.current_term(route)?.began_ms)
    }

    pub(in crate::core::coordinate) fn note_proposed(&mut self, route: Route) {
        if let Some(steps) = self.steps_mut(route) {
            steps.accepted.clear();
            steps.next += 1;
        }
    }

    pub(in crate::core::coordinate) fn note_committed(&mut self, route: Route, id: ProposalId) {
        if let Some(steps) = self.steps_mut(route) {
            steps.last_committed = Some(id);
        }
    }

    pub(in crate::core::coordinate) fn last_committed(&self, route: Route) -> Option<ProposalId> {
        self.current_term(route)?.steps.as_ref()?.last_committed
    }

    /// Returns the changes with which this term must begin, because an earlier one may have committed them.
    pub(in crate::core::coordinate) fn changes_to_recover(&self, route: Route) -> Option<PackedDelta> {
        let steps = self.current_term(route)?.steps.as_ref()?;
        let clock = self.local.clock(route.partition)?;
        let own = self.state.proposals.accepted(route);
        let all = self.voters(route).filter_map(|(node, _)| steps.accepted.get(&node)).chain([&own]);
        // A majority has a serving owner, which votes only with the dependencies. So a proposal without them was not committed.
        let latest = all.filter(|it| clock.has_all_of(&it.dependencies)).max_by_key(|it| it.id);
        latest.filter(|it| it.is_missing_from(clock))?.changes.clone()
    }

    /// Ends this node's term if it is earlier than one that another node knows.
    pub(in crate::core::coordinate) fn end_term_before(&mut self, route: Route, later: u64) {
        self.state.terms.voter.note_term(route.partition, later);
        if self.state.terms.own.get(&route).is_some_and(|own| own.number < later) {
            self.state.terms.own.remove(&route);
        }
    }
}
