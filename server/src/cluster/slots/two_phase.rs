//! Ends the moves that a node of release 0.3.0 has begun and stored.
//!
//! That release copies the keys in a two-phase commit of all members. This node aborts such a move unless it was already prepared.
//! Either outcome leaves copies outside their partition. They must be removed, and not mistaken for writes that have to be brought home.

use std::collections::{BTreeMap, BTreeSet};

use replica::{Decisions, NodeId};
use serde::{Deserialize, Serialize};

use crate::base::cold;
use crate::cluster::slots::protocol::{Ballot, Committed, Progress, RULES, Roster, values};
use crate::cluster::slots::rules::Change;

/// The names in the cluster metadata.
pub(crate) const PROPOSAL: &[u8] = b"all-slot-move";
pub(crate) const VOTES: &[u8] = b"all-slot-votes";
pub(crate) const SWEPT: &[u8] = b"all-slot-swept";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proposal {
    pub(crate) ballot: Ballot,
    /// The version of the rules that it changes.
    base_version: u64,
    /// The members when it was made.
    electors: BTreeSet<NodeId>,
    pub(crate) change: Change,
    /// The change in words.
    pub(crate) description: String,
}

impl Proposal {
    pub(crate) fn to_committed(&self) -> Committed {
        Committed { ballot: self.ballot, version: self.base_version.saturating_add(1), rules: self.change.to.clone() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Stage {
    /// The node holds back commands on the moving keys, and has none in flight.
    Drained,
    /// It refuses requests on them, and their coordinators have all writes that it holds as a stand-in.
    Closed,
    /// The driver has copied the keys, and this node has its copies on disk. It can no longer abort.
    Prepared,
    /// It has applied the outcome. Without a commit, that is an abort.
    Ended,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Vote {
    pub(crate) ballot: Ballot,
    pub(crate) stage: Stage,
    /// The electors that were removed while this one was prepared. It ignores their votes from now on.
    pub(crate) departed: BTreeSet<NodeId>,
    pub(crate) progress: Progress,
    /// Why this node has aborted the move.
    pub(crate) failure: Option<String>,
}

impl Vote {
    pub(crate) fn new(ballot: Ballot, stage: Stage) -> Self {
        Self { ballot, stage, departed: BTreeSet::new(), progress: Progress::default(), failure: None }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Open,
    /// All electors are prepared, and any node may write the new rules.
    Agreed,
    Committed,
    Aborted,
}

/// A node's next protocol step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Duty {
    Vote(Vote),
    Commit(Committed),
    /// Remove the keys that moves have left in other partitions than their own.
    Sweep(Ballot),
}

/// The protocol's part of the cluster metadata.
#[derive(Clone, Debug, Default)]
pub(crate) struct State {
    pub(crate) committed: Option<Committed>,
    /// The last proposal, or several concurrent ones by ascending ballot.
    pub(crate) proposals: Vec<Proposal>,
    pub(crate) votes: BTreeMap<NodeId, Vote>,
    swept: Option<Ballot>,
}

impl State {
    pub(crate) fn of(decisions: &Decisions) -> Self {
        let mut proposals: Vec<Proposal> = values(decisions, PROPOSAL);
        cold::sort_by(&mut proposals, &|one, other| one.ballot.cmp(&other.ballot));
        let votes = decisions.declared(VOTES).filter_map(|(node, vote)| Some((node, postcard::from_bytes(vote).ok()?)));
        let mut votes: Vec<(NodeId, Vote)> = votes.collect();
        // A node that has lost its disk may have two votes.
        cold::sort_by(&mut votes, &|one, other| (one.1.ballot, one.1.stage).cmp(&(other.1.ballot, other.1.stage)));
        Self {
            committed: values::<Committed>(decisions, RULES).into_iter().max_by_key(|it| (it.version, it.ballot)),
            proposals,
            votes: votes.into_iter().collect(),
            swept: values(decisions, SWEPT).into_iter().max(),
        }
    }

    pub(crate) fn version(&self) -> u64 {
        self.committed.as_ref().map_or(0, |committed| committed.version)
    }

    pub(crate) fn proposal(&self, ballot: Ballot) -> Option<&Proposal> {
        self.proposals.iter().find(|proposal| proposal.ballot == ballot)
    }

    /// Returns a node's stage in a proposal. A vote for a later one ends it.
    pub(crate) fn stage_of(&self, node: &NodeId, proposal: &Proposal) -> Option<Stage> {
        let vote = self.votes.get(node).filter(|vote| vote.ballot >= proposal.ballot)?;
        Some(if vote.ballot == proposal.ballot { vote.stage } else { Stage::Ended })
    }

    pub(crate) fn votes_on(&self, ballot: Ballot) -> impl Iterator<Item = &Vote> {
        self.votes.values().filter(move |vote| vote.ballot == ballot)
    }

    fn departed(&self, ballot: Ballot) -> BTreeSet<NodeId> {
        self.votes_on(ballot).flat_map(|vote| &vote.departed).copied().collect()
    }

    pub(crate) fn outcome(&self, proposal: &Proposal) -> Outcome {
        let departed = self.departed(proposal.ballot);
        let counted = || proposal.electors.difference(&departed);
        let is_at = |node, stage| self.stage_of(node, proposal) == Some(stage);
        if self.committed.as_ref().is_some_and(|committed| committed.ballot == proposal.ballot) {
            Outcome::Committed
        } else if self.version() != proposal.base_version || counted().any(|node| is_at(node, Stage::Ended)) {
            Outcome::Aborted
        } else if counted().all(|node| is_at(node, Stage::Prepared) && self.votes[node].departed == departed) {
            Outcome::Agreed
        } else {
            Outcome::Open
        }
    }

    pub(crate) fn is_undecided(&self, proposal: &Proposal) -> bool {
        matches!(self.outcome(proposal), Outcome::Open | Outcome::Agreed)
    }

    /// Iterates over the reachable electors that have not applied the outcome of a proposal.
    pub(crate) fn lagging<'s>(&'s self, of: &'s Proposal, roster: &'s Roster) -> impl Iterator<Item = &'s NodeId> {
        of.electors.intersection(&roster.alive).filter(|node| self.stage_of(node, of) != Some(Stage::Ended))
    }

    /// Returns the last ballot, unless the keys that it has left behind are removed.
    pub(crate) fn unswept(&self) -> Option<Ballot> {
        self.proposals.last().map(|proposal| proposal.ballot).filter(|last| Some(*last) > self.swept)
    }

    pub(crate) fn next_duty(&self, roster: &Roster) -> Option<Duty> {
        if let Some(agreed) = self.proposals.iter().find(|proposal| self.outcome(proposal) == Outcome::Agreed) {
            return Some(Duty::Commit(agreed.to_committed()));
        }
        let prepared = self.votes.get(&roster.me).filter(|own| own.stage == Stage::Prepared);
        if let Some(own) = prepared
            && let Some(proposal) = self.proposal(own.ballot).filter(|proposal| self.is_undecided(proposal))
        {
            let mut departed = self.departed(own.ballot);
            departed.extend(proposal.electors.difference(&roster.members));
            return (departed != own.departed).then(|| Duty::Vote(Vote { departed, ..own.clone() }));
        }
        let own = self.proposals.iter().rfind(|proposal| proposal.electors.contains(&roster.me));
        match own.map(|proposal| (proposal, self.stage_of(&roster.me, proposal))) {
            Some((proposal, stage)) if stage != Some(Stage::Ended) => {
                let failure =
                    self.is_undecided(proposal).then(|| "keys move again once all nodes are upgraded".to_owned());
                Some(Duty::Vote(Vote { failure, ..Vote::new(proposal.ballot, Stage::Ended) }))
            }
            _ => {
                let has_ended = |it: &Proposal| !self.is_undecided(it) && self.lagging(it, roster).next().is_none();
                let may_sweep = roster.alive.first() == Some(&roster.me) && self.proposals.iter().all(has_ended);
                self.unswept().filter(|_| may_sweep).map(Duty::Sweep)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::slots::rules::Rules;

    #[test]
    fn move_of_0_3_is_aborted_unless_this_node_was_prepared_and_its_copies_are_swept() {
        let nodes = [1, 2].map(|number| NodeId(uuid::Uuid::from_u128(number)));
        let roster = Roster { me: nodes[0], members: nodes.into(), alive: nodes.into() };
        let ballot = Ballot { round: 1, driver: nodes[1] };
        let change = Change { from: Rules::default(), to: Rules::default() };
        let proposal = Proposal { ballot, base_version: 0, electors: nodes.into(), change, description: String::new() };
        let duty_at = |stages: [Stage; 2]| {
            let votes = nodes.into_iter().zip(stages.map(|stage| Vote::new(ballot, stage))).collect();
            State { proposals: vec![proposal.clone()], votes, ..State::default() }.next_duty(&roster)
        };
        assert!(
            matches!(duty_at([Stage::Closed, Stage::Prepared]), Some(Duty::Vote(vote)) if vote.stage == Stage::Ended)
        );
        assert_eq!(duty_at([Stage::Prepared, Stage::Closed]), None);
        assert_eq!(duty_at([Stage::Prepared; 2]), Some(Duty::Commit(proposal.to_committed())));
        assert_eq!(duty_at([Stage::Ended; 2]), Some(Duty::Sweep(ballot)));
    }
}
