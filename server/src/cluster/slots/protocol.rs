//! Changes the slot rules in the gossiped cluster metadata, with any majority of the nodes.
//!
//! 1. A *driver* proposes the change. Each node holds back the commands on its keys, and reports when none is in flight.
//! 2. When all reachable nodes have, the driver commits the rules. The commands go on once those nodes have applied them.
//! 3. The keys are now *in transit*. A command first fetches its own, and one node searches for the rest.
//!
//! No data depends on this agreement, because a key outside its partition is brought home whenever it is found. It only keeps
//! commands under the old rules from running beside those under the new.
//!
//! If the first step takes over 50 ms, the proposal is withdrawn, and the next gets twice as long. A script that meets
//! an undeclared key in transit is rolled back and sent again. When a node returns that the search has missed, keys are
//! in transit again.

use std::collections::{BTreeMap, BTreeSet};

use replica::{Actor, Decisions, NodeId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::cluster::slots::rules::{Change, Rules};

/// The names in the cluster metadata. They sort early, because on overflow the greatest names are dropped first.
pub(crate) const RULES: &[u8] = b"all-slot-rules";
pub(crate) const PROPOSAL: &[u8] = b"all-slot-change";
pub(crate) const REPORTS: &[u8] = b"all-slot-reports";
pub(crate) const SEARCH: &[u8] = b"all-slot-search";

/// The identity of a proposal. Of concurrent proposals, the greatest is pursued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Ballot {
    pub(crate) round: u64,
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

/// The way to the rules in force. It is encoded after [`Committed`], where release 0.3.0 ignores it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    /// The earlier rules under which keys may still be stored, the oldest first.
    pub(crate) former: Vec<Rules>,
    /// The last change in words.
    pub(crate) description: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Proposal {
    pub(crate) ballot: Ballot,
    /// The ballot of the rules that it changes.
    base: Option<Ballot>,
    pub(crate) change: Change,
    pub(crate) description: String,
    /// The time for which it may hold commands.
    pub(crate) hold_ms: u32,
    pub(crate) is_withdrawn: bool,
}

/// The work that a node has done for a move.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    pub(crate) partitions: u64,
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
}

/// A node's gossiped status in a move.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The proposal on whose keys it has no command in flight.
    pub(crate) drained: Option<Ballot>,
    /// The rules that it uses.
    pub(crate) applied: Option<Ballot>,
    pub(crate) progress: Progress,
    /// Why its last search has failed.
    pub(crate) failure: Option<String>,
}

/// A search that has brought all keys home.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Search {
    version: u64,
    ballot: Ballot,
    /// The number of searches under these rules.
    count: u64,
    /// The members that none of them has reached. When one returns, keys are in transit again.
    pub(crate) absent: BTreeSet<NodeId>,
}

/// Identifies a time in which keys are in transit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Period {
    pub(crate) rules: Option<Ballot>,
    pub(crate) finished_searches: u64,
}

/// A node and the members, as it sees them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Roster {
    pub(crate) me: NodeId,
    pub(crate) members: BTreeSet<NodeId>,
    /// The members that it reaches, itself included.
    pub(crate) alive: BTreeSet<NodeId>,
}

impl Roster {
    pub(crate) fn has_majority(&self) -> bool {
        2 * self.alive.len() > self.members.len()
    }
}

/// A node's next protocol step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Duty {
    ReportRules,
    /// Wait for the commands in flight, and report that.
    Drain(Ballot),
    Commit(Committed, History),
    Withdraw(Proposal),
    /// Bring all keys home, and record that.
    Search(Search),
}

/// The protocol's part of the cluster metadata.
#[derive(Clone, Debug, Default)]
pub(crate) struct State {
    pub(crate) committed: Option<Committed>,
    pub(crate) history: History,
    /// The last proposal, or several concurrent ones.
    proposals: Vec<Proposal>,
    pub(crate) reports: BTreeMap<NodeId, Report>,
    /// The last search under the rules in force.
    pub(crate) search: Option<Search>,
}

pub(crate) fn values<T: DeserializeOwned>(decisions: &Decisions, name: &[u8]) -> Vec<T> {
    decisions.of(name).filter_map(|value| postcard::from_bytes(value).ok()).collect()
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    // Writing into memory does not fail for such types.
    postcard::to_vec(value).unwrap_or_default()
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
        let search: Option<Search> = values(decisions, SEARCH).into_iter().max();
        let is_searched = |commit: &Committed| search.as_ref().is_some_and(|search| search.ballot == commit.ballot);
        let commits: Vec<(Committed, &[u8])> =
            decisions.of(RULES).filter_map(|value| postcard::take_from_bytes(value).ok()).collect();
        let mut state = Self::default();
        // A driver that is cut off as it commits may have a rival. Only a commit that a search has followed was acknowledged.
        if let Some((winner, history)) = commits.iter().max_by_key(|(it, _)| (it.version, is_searched(it), it.ballot)) {
            state.committed = Some(winner.clone());
            state.history = postcard::from_bytes(history).unwrap_or_default();
            state.search = search.clone().filter(|_| is_searched(winner));
            let rivals = commits.iter().filter(|(rival, history)| rival.ballot != winner.ballot && !history.is_empty());
            state.history.former.extend(rivals.map(|(rival, _)| rival.rules.clone()));
        }
        state.proposals = values(decisions, PROPOSAL);
        for (node, report) in decisions.declared(REPORTS) {
            let Ok(report) = postcard::from_bytes::<Report>(report) else { continue };
            // A node that has lost its disk may have two.
            if state
                .reports
                .get(&node)
                .is_none_or(|known| (known.applied, known.drained) < (report.applied, report.drained))
            {
                state.reports.insert(node, report);
            }
        }
        state
    }

    pub(crate) fn version(&self) -> u64 {
        self.committed.as_ref().map_or(0, |committed| committed.version)
    }

    /// Returns the ballot of the rules in force.
    pub(crate) fn ballot(&self) -> Option<Ballot> {
        self.committed.as_ref().map(|committed| committed.ballot)
    }

    pub(crate) fn period(&self) -> Period {
        Period { rules: self.ballot(), finished_searches: self.search.as_ref().map_or(0, |search| search.count) }
    }

    /// Returns the work that all nodes have reported under the rules in force.
    pub(crate) fn progress(&self) -> Progress {
        let mut total = Progress::default();
        for Report { progress, .. } in self.reports.values().filter(|report| report.applied == self.ballot()) {
            total.partitions = total.partitions.max(progress.partitions);
            total.keys = total.keys.saturating_add(progress.keys);
            total.bytes = total.bytes.saturating_add(progress.bytes);
        }
        total
    }

    /// Returns the last proposal to change the rules in force.
    pub(crate) fn proposal(&self) -> Option<&Proposal> {
        self.proposals.iter().filter(|it| it.base == self.ballot()).max_by_key(|it| (it.ballot, it.is_withdrawn))
    }

    pub(crate) fn open_proposal(&self) -> Option<&Proposal> {
        self.proposal().filter(|proposal| !proposal.is_withdrawn)
    }

    /// Iterates over the changes that may still be committed. The driver of a lesser proposal may not have heard of the greatest.
    pub(crate) fn open_changes(&self) -> impl Iterator<Item = &Change> {
        self.proposals.iter().filter(|_| self.open_proposal().is_some()).map(|proposal| &proposal.change)
    }

    pub(crate) fn propose(&self, driver: NodeId, change: Change, description: String, hold_ms: u32) -> Proposal {
        let last = self.proposals.iter().map(|proposal| proposal.ballot).max().max(self.ballot());
        let ballot = Ballot { round: last.map_or(1, |last| last.round.saturating_add(1)), driver };
        Proposal { ballot, base: self.ballot(), change, description, hold_ms, is_withdrawn: false }
    }

    /// Returns a reachable node that has not drained for a proposal.
    pub(crate) fn undrained(&self, ballot: Ballot, roster: &Roster) -> Option<NodeId> {
        roster.alive.iter().copied().find(|node| self.reports.get(node).is_none_or(|it| it.drained != Some(ballot)))
    }

    /// Returns a reachable node that does not use the rules in force.
    pub(crate) fn lagging(&self, roster: &Roster) -> Option<NodeId> {
        roster.alive.iter().copied().find(|node| !self.has_applied(*node))
    }

    fn has_applied(&self, node: NodeId) -> bool {
        self.history.former.is_empty() || self.reports.get(&node).is_some_and(|report| report.applied == self.ballot())
    }

    /// Returns whether any of these nodes may have keys where former rules have put them.
    pub(crate) fn has_unsearched(&self, nodes: &BTreeSet<NodeId>) -> bool {
        !self.history.former.is_empty() && self.search.as_ref().is_none_or(|search| !search.absent.is_disjoint(nodes))
    }

    /// Returns whether the last search has ended without this node.
    pub(crate) fn has_missed(&self, node: NodeId) -> bool {
        self.search.as_ref().is_some_and(|search| search.absent.contains(&node))
    }

    /// Returns whether the last search has ended without some node.
    pub(crate) fn has_absent_node(&self) -> bool {
        self.search.as_ref().is_some_and(|search| !search.absent.is_empty())
    }

    pub(crate) fn next_duty(&self, roster: &Roster) -> Option<Duty> {
        if !self.has_applied(roster.me) {
            return Some(Duty::ReportRules);
        }
        if let Some(proposal) = self.open_proposal() {
            return self.duty_in(proposal, roster);
        }
        let is_searcher = roster.has_majority() && roster.alive.first() == Some(&roster.me);
        if !is_searcher || !self.has_unsearched(&roster.alive) || self.lagging(roster).is_some() {
            return None;
        }
        let mut absent = &roster.members - &roster.alive;
        absent.retain(|node| self.has_unsearched(&[*node].into()));
        let count = self.period().finished_searches.saturating_add(1);
        Some(Duty::Search(Search { version: self.version(), ballot: self.ballot()?, count, absent }))
    }

    fn duty_in(&self, proposal: &Proposal, roster: &Roster) -> Option<Duty> {
        let ballot = proposal.ballot;
        if !roster.has_majority() || !roster.alive.contains(&ballot.driver) {
            return Some(Duty::Withdraw(proposal.clone()));
        }
        if self.reports.get(&roster.me).is_none_or(|own| own.drained != Some(ballot)) {
            return Some(Duty::Drain(ballot));
        }
        if ballot.driver != roster.me || self.undrained(ballot, roster).is_some() {
            return None;
        }
        let mut former = self.history.former.clone();
        if !self.has_unsearched(&roster.alive) {
            // An absent node normally has the oldest rules. If not, its keys are found as they arrive.
            former.truncate(self.has_unsearched(&roster.members).into());
        }
        if !former.contains(&proposal.change.from) {
            former.push(proposal.change.from.clone());
        }
        let committed =
            Committed { ballot, version: self.version().saturating_add(1), rules: proposal.change.to.clone() };
        Some(Duty::Commit(committed, History { former, description: proposal.description.clone() }))
    }
}

#[cfg(test)]
mod model;
