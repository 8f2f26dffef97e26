//! The agreement on a change of the slot rules: a two-phase commit of all members, in the gossiped cluster metadata.
//!
//! One node, the *driver*, proposes the change. Each member then votes its way through the [stages](Stage). The change is
//! committed once all are prepared, and any member that is not yet prepared can abort it. A vote is on disk before it
//! is sent, and gossip carries the whole metadata, so a node that sees a vote also sees all that its voter had seen.

use std::collections::{BTreeMap, BTreeSet};

use replica::{Actor, Decisions, NodeId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::cold;
use crate::keyspace::slots::rules::{Change, Rules};

/// The names in the cluster metadata. They sort early, because on overflow the greatest names are dropped first.
pub(crate) const RULES: &[u8] = b"all-slot-rules";
pub(crate) const PROPOSAL: &[u8] = b"all-slot-move";
pub(crate) const VOTES: &[u8] = b"all-slot-votes";
pub(crate) const SWEPT: &[u8] = b"all-slot-swept";

/// The identity of a proposal. Of concurrent proposals, the greatest is pursued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Ballot {
    round: u64,
    pub(crate) driver: NodeId,
}

/// The rules in force.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Committed {
    pub(crate) ballot: Ballot,
    /// The number of committed changes.
    pub(crate) version: u64,
    pub(crate) rules: Rules,
}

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

/// The work that the driver has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub(crate) partitions: u64,
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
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

/// A node and the others, as it sees them.
#[derive(Clone, Debug)]
pub(crate) struct Roster {
    pub(crate) me: NodeId,
    pub(crate) members: BTreeSet<NodeId>,
    /// The members that it reaches, itself included.
    pub(crate) alive: BTreeSet<NodeId>,
}

/// What a node must do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Duty {
    /// Do the work of this stage, and vote. The driver prepares by copying the keys.
    Reach(Proposal, Stage),
    Vote(Vote),
    /// Abort, because this node is unreachable, or is not both a member and an elector.
    AbortFor(Ballot, NodeId),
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

fn values<T: DeserializeOwned>(decisions: &Decisions, name: &[u8]) -> Vec<T> {
    decisions.of(name).filter_map(|value| postcard::from_bytes(value).ok()).collect()
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    // Writing into memory does not fail for such types.
    postcard::to_allocvec(value).unwrap_or_default()
}

/// Puts encoded rules back into the metadata, if that has lost them.
pub(crate) fn restore_rules(kept: &[u8], decisions: &mut Decisions, by: Actor) {
    if postcard::from_bytes::<Committed>(kept).is_ok_and(|kept| kept.version > State::of(decisions).version()) {
        // They have fitted before.
        let _ = decisions.decide(by, RULES, Some(kept));
    }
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

    /// Returns a new proposal. All earlier ones must have ended.
    pub(crate) fn propose(&self, roster: &Roster, change: Change, description: String) -> Proposal {
        debug_assert!(self.proposals.iter().all(|it| !self.is_undecided(it)), "a proposal erases the earlier ones");
        let ballots = self.proposals.iter().map(|it| it.ballot).chain(self.votes.values().map(|it| it.ballot));
        let ballots = ballots.chain(self.committed.as_ref().map(|it| it.ballot));
        let ballot = Ballot { round: ballots.map(|it| it.round).max().unwrap_or(0) + 1, driver: roster.me };
        Proposal { ballot, base_version: self.version(), electors: roster.members.clone(), change, description }
    }

    pub(crate) fn proposal(&self, ballot: Ballot) -> Option<&Proposal> {
        self.proposals.iter().find(|proposal| proposal.ballot == ballot)
    }

    /// Returns a node's stage in a proposal. A vote for a later one ends it.
    pub(crate) fn stage_of(&self, node: &NodeId, proposal: &Proposal) -> Option<Stage> {
        let vote = self.votes.get(node).filter(|vote| vote.ballot >= proposal.ballot)?;
        Some(if vote.ballot == proposal.ballot { vote.stage } else { Stage::Ended })
    }

    /// Returns the stage that all electors have reached.
    pub(crate) fn common_stage(&self, proposal: &Proposal) -> Option<Stage> {
        proposal.electors.iter().map(|node| self.stage_of(node, proposal)).min().flatten()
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

    pub(crate) fn is_copied(&self, proposal: &Proposal) -> bool {
        self.stage_of(&proposal.ballot.driver, proposal) == Some(Stage::Prepared)
    }

    /// Returns whether coordinators refuse requests on the keys that a proposal moves.
    pub(crate) fn is_closed(&self, proposal: &Proposal) -> bool {
        self.is_undecided(proposal) && self.common_stage(proposal).is_some()
    }

    /// Iterates over the reachable electors that have not applied the outcome of a proposal.
    pub(crate) fn lagging<'s>(&'s self, of: &'s Proposal, roster: &'s Roster) -> impl Iterator<Item = &'s NodeId> {
        of.electors.intersection(&roster.alive).filter(|node| self.stage_of(node, of) != Some(Stage::Ended))
    }

    /// Returns an unreachable elector that an undecided proposal waits for.
    pub(crate) fn awaited(&self, roster: &Roster) -> Option<NodeId> {
        let undecided = self.proposals.iter().filter(|proposal| self.is_undecided(proposal));
        undecided.flat_map(|proposal| proposal.electors.difference(&roster.alive)).next().copied()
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
            Some((proposal, stage)) if stage != Some(Stage::Ended) => self.duty_in(proposal, stage, roster),
            _ => {
                let has_ended = |it: &Proposal| !self.is_undecided(it) && self.lagging(it, roster).next().is_none();
                let may_sweep = roster.alive.first() == Some(&roster.me) && self.proposals.iter().all(has_ended);
                self.unswept().filter(|_| may_sweep).map(Duty::Sweep)
            }
        }
    }

    fn duty_in(&self, proposal: &Proposal, own: Option<Stage>, roster: &Roster) -> Option<Duty> {
        let ballot = proposal.ballot;
        if !self.is_undecided(proposal) {
            return Some(Duty::Vote(Vote::new(ballot, Stage::Ended)));
        }
        let mut absent = proposal.electors.difference(&roster.alive);
        if let Some(node) = absent.next().or_else(|| roster.members.difference(&proposal.electors).next()) {
            return Some(Duty::AbortFor(ballot, *node));
        }
        let next = match own {
            None => Stage::Drained,
            Some(_) if self.common_stage(proposal) < own => return None,
            Some(Stage::Drained) => Stage::Closed,
            Some(_) if ballot.driver == roster.me || self.is_copied(proposal) => Stage::Prepared,
            Some(_) => return None,
        };
        Some(Duty::Reach(proposal.clone(), next))
    }
}

#[cfg(test)]
mod model;
