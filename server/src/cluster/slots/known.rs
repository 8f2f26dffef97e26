//! A node's knowledge of the slot rules, and of the keys that are changing their partition.

use std::collections::BTreeSet;
use std::time::Duration;

use replica::{Decisions, NodeId, PartitionId};
use tokio::time::Instant;

use crate::cluster::slots::default_slot::Policy;
use crate::cluster::slots::move_times::MoveTimes;
use crate::cluster::slots::protocol::{Roster, State};
use crate::cluster::slots::rules::{Change, KeySet, Origin, Rules};
use crate::cluster::slots::{legacy, two_phase};

/// The time within which the other nodes are taken to hear of a commit, or of the end of a search.
const GOSSIP_TIME: Duration = Duration::from_secs(2);

/// The keys that a command may use.
#[derive(Clone, Debug)]
pub(crate) enum Footprint {
    /// Those with these stored names.
    Keys(Vec<Vec<u8>>),
    /// Those, and any others. It can deal with others that are in transit.
    AnyKey(Vec<Vec<u8>>),
    /// Any keys, and each must be in its own partition.
    AllAtHome,
}

impl Footprint {
    pub(crate) fn names(&self) -> &[Vec<u8>] {
        match self {
            Self::Keys(names) | Self::AnyKey(names) => names,
            Self::AllAtHome => &[],
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Known {
    pub(crate) state: State,
    pub(crate) two_phase: two_phase::State,
    /// The rules before the first move.
    pub(crate) base: Rules,
    /// The changes whose keys are held.
    pub(crate) held: Vec<Change>,
    committed_at: Option<Instant>,
    pub(crate) is_in_transit: bool,
    transit_ended_at: Option<Instant>,
    was_cut_off: bool,
    /// The partitions that may have received keys while this node was away. It may already know that those have left their source, so
    /// its own copy would show them as absent. Keys are in transit here until it has caught up.
    pub(crate) behind: BTreeSet<PartitionId>,
    /// An unreachable node, if a move cannot go on with those that are left.
    pub(crate) awaited: Option<NodeId>,
    pub(crate) policy: Policy,
    /// The rules without the default slot, while that is in force.
    beneath_default: Option<Rules>,
    pub(crate) move_times: MoveTimes,
}

impl Known {
    pub(crate) fn rules(&self) -> &Rules {
        self.state.committed.as_ref().map_or(&self.base, |committed| &committed.rules)
    }

    /// Returns whether all keys are in one slot only until the cluster grows.
    pub(crate) fn has_default_slot(&self) -> bool {
        self.beneath_default.is_some()
    }

    /// Returns the rules that hold whatever the size of the cluster.
    pub(crate) fn lasting_rules(&self) -> &Rules {
        self.beneath_default.as_ref().unwrap_or_else(|| self.rules())
    }

    /// Returns the other rules under which keys may be stored now.
    pub(crate) fn former_rules(&self) -> &[Rules] {
        if self.is_in_transit { &self.state.history.former } else { &[] }
    }

    /// Returns the other partitions in which the key with this stored name may be now.
    pub(crate) fn former_homes(&self, name: &[u8]) -> BTreeSet<PartitionId> {
        let home = self.rules().partition(name);
        self.former_rules().iter().map(|rules| rules.partition(name)).filter(|former| *former != home).collect()
    }

    /// Returns the partitions that the last moves take keys from.
    pub(crate) fn sources(&self) -> BTreeSet<PartitionId> {
        let former = self.state.history.former.iter().filter(|former| !former.maps_like(self.rules()));
        former.flat_map(|former| former.partitions_unlike(self.rules())).collect()
    }

    /// Returns the partitions of buckets and gathered keys, before and after the last moves.
    pub(crate) fn common_partitions(&self) -> BTreeSet<PartitionId> {
        self.state.history.former.iter().chain([self.rules()]).flat_map(Rules::common_partitions).collect()
    }

    /// Returns whether any rules that are still known have put a key into a partition.
    pub(crate) fn was_home(&self, name: &[u8], partition: PartitionId) -> bool {
        let earlier = self.two_phase.proposals.iter().map(|proposal| &proposal.change.from);
        self.state
            .history
            .former
            .iter()
            .chain(earlier)
            .chain([&self.base])
            .any(|rules| rules.partition(name) == partition)
    }

    /// Returns whether a key has had another partition.
    pub(crate) fn has_moved(&self, name: &[u8]) -> bool {
        let home = self.rules().partition(name);
        self.state.history.former.iter().chain([&self.base]).any(|rules| rules.partition(name) != home)
    }

    /// Returns all partitions in an order in which the last moves take keys only forward, so that a scan misses none. There is no
    /// such order while a slot both loses and gains keys.
    pub(crate) fn scan_order(&self) -> Option<Vec<PartitionId>> {
        let former = || self.state.history.former.iter();
        let losing: BTreeSet<_> = former().flat_map(|former| former.common_partitions_beyond(self.rules())).collect();
        let gaining: BTreeSet<_> = former().flat_map(|former| self.rules().common_partitions_beyond(former)).collect();
        let others = PartitionId::all().filter(|partition| !losing.contains(partition) && !gaining.contains(partition));
        losing
            .is_disjoint(&gaining)
            .then(|| losing.iter().rev().copied().chain(others).chain(gaining.iter().copied()).collect())
    }

    /// Returns whether a node that has missed the last moves is catching up.
    pub(crate) fn has_returning_node(&self) -> bool {
        !self.behind.is_empty() || (self.is_in_transit && self.state.period().finished_searches > 0)
    }

    /// Returns whether a command must wait for the other nodes.
    pub(crate) fn holds(&self, footprint: &Footprint) -> bool {
        match footprint {
            Footprint::Keys(names) => self.held.iter().any(|change| names.iter().any(|name| change.moves(name))),
            Footprint::AnyKey(_) => !self.held.is_empty(),
            Footprint::AllAtHome => !self.held.is_empty() || self.is_in_transit,
        }
    }

    /// Returns whether this node or another may know of a move.
    pub(crate) fn is_moving(&self) -> bool {
        self.holds(&Footprint::AllAtHome) || self.transit_ended_at.is_some_and(|at| at.elapsed() < GOSSIP_TIME)
    }

    pub(crate) fn apply(&mut self, decisions: &Decisions, roster: &Roster) {
        let state = State::of(decisions);
        self.base.buckets = legacy::one_slot_buckets(decisions).collect();
        if legacy::has_one_slot(decisions) {
            self.base.gather(&KeySet::All, Origin::Operator);
        }
        let mut has_returned = self.was_cut_off && roster.has_majority();
        self.was_cut_off = !roster.has_majority();
        if state.ballot() != self.state.ballot() {
            self.committed_at = Some(Instant::now());
            has_returned |= self.state.open_proposal().map(|proposal| proposal.ballot) != state.ballot();
        }
        // A node that was paused has not noticed its absence.
        has_returned |= state.has_missed(roster.me) && !self.state.has_missed(roster.me);
        let has_unsearched = state.has_unsearched(&roster.alive);
        if has_returned && (has_unsearched || self.is_in_transit) {
            self.behind = PartitionId::all().collect();
        }
        let is_in_transit = has_unsearched || !self.behind.is_empty();
        if self.is_in_transit && !is_in_transit {
            self.transit_ended_at = Some(Instant::now());
        }
        self.is_in_transit = is_in_transit;
        self.state = state;
        self.two_phase = two_phase::State::of(decisions);
        self.move_times = MoveTimes::of(decisions);
        self.policy = Policy::of(decisions);
        let has_default_slot = self.policy == Policy::Default && self.rules().gather_all_automatically();
        self.beneath_default = has_default_slot.then(|| self.rules().lasting());

        let undecided = self.two_phase.proposals.iter().filter(|proposal| self.two_phase.is_undecided(proposal));
        let mut held: Vec<Change> = undecided.map(|proposal| proposal.change.clone()).collect();
        let has_failed =
            roster.alive.first().and_then(|node| self.state.reports.get(node)).is_some_and(|it| it.failure.is_some());
        let is_stalled = !held.is_empty() || (is_in_transit && (has_failed || !roster.has_majority()));
        self.awaited = roster.members.difference(&roster.alive).next().copied().filter(|_| is_stalled);

        held.extend(self.state.open_changes().cloned());
        // A coordinator that still has the old rules would refuse the commands.
        if self.state.lagging(roster).is_some() && self.committed_at.is_some_and(|at| at.elapsed() < GOSSIP_TIME) {
            held.extend(
                self.former_rules().iter().map(|former| Change { from: former.clone(), to: self.rules().clone() }),
            );
        }
        self.held = held;
    }
}
