//! Summaries of clocks. They add up, so one stands for all partitions of a core that have the same coordinator.
//!
//! Each digest includes the number of its partition. So two nodes that disagree on coordinators, or that divide the partitions
//! among their cores differently, have different sums.

use crate::core::coordinate::Coordinator;
use crate::core::coordinate::read::confirmation::MAX_MEMBERS;
use crate::core::replicate::bundles::MemberIndex;
use crate::digest::mix;
use crate::id::{Actor, NodeId, PARTITIONS, PartitionId};
use crate::pack::bundle::summary::{Followed, SummaryReport};
use crate::partition::{Partition, Watcher};
use crate::vector_clock::{MAX_RUN_EVENTS, seal_index};

/// The state of one or more partitions with the same coordinator. All fields are sums, which wrap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Summary {
    /// The digest of the clock.
    pub(super) clocks: u64,
    /// The digest of the clock without the events of the coordinator's incarnation.
    other_events: u64,
    /// The number of the events of that incarnation.
    pub(super) events: u64,
    checksums: u64,
    /// The number of partitions whose checksum is unknown.
    unchecked: u64,
    /// The number of partitions whose copy cannot be read now.
    unreadable: u64,
}

fn add_interval(digest: u64, node: NodeId, first: u64, last: u64) -> u64 {
    let (high, low) = node.0.as_u64_pair();
    mix(mix(mix(digest ^ high ^ low.rotate_left(32)) ^ first) ^ last)
}

impl Summary {
    fn of(copy: &Partition, coordinator: &Actor) -> Self {
        let seed = mix(u64::from(copy.id.number()) + 1);
        let mut summary = Self { clocks: seed, other_events: seed, ..Self::default() };
        // The events of the coordinator's incarnation have the indexes after its seal, up to `end`.
        let seal = seal_index(coordinator);
        let end = seal + MAX_RUN_EVENTS;
        for (node, run) in copy.clock().intervals() {
            summary.clocks = add_interval(summary.clocks, node, run.first, run.last);
            if node != coordinator.node || run.last <= seal || run.first > end {
                summary.other_events = add_interval(summary.other_events, node, run.first, run.last);
                continue;
            }
            if run.first <= seal {
                summary.other_events = add_interval(summary.other_events, node, run.first, seal);
            }
            if run.last > end {
                summary.other_events = add_interval(summary.other_events, node, end + 1, run.last);
            }
            summary.events += run.last.min(end) - run.first.max(seal + 1) + 1;
        }
        match copy.checksum() {
            Some(checksum) => summary.checksums = mix(seed ^ checksum),
            None => summary.unchecked = 1,
        }
        summary.unreadable = u64::from(!copy.is_current());
        summary
    }

    fn combine(&mut self, other: &Self, operation: fn(u64, u64) -> u64) {
        self.clocks = operation(self.clocks, other.clocks);
        self.other_events = operation(self.other_events, other.other_events);
        self.events = operation(self.events, other.events);
        self.checksums = operation(self.checksums, other.checksums);
        self.unchecked = operation(self.unchecked, other.unchecked);
        self.unreadable = operation(self.unreadable, other.unreadable);
    }

    pub(super) fn checksums_if_known(&self) -> Option<u64> {
        if self.unchecked == 0 { Some(self.checksums) } else { None }
    }

    /// Returns the part that the coordinator of these partitions needs.
    pub(super) fn followed(&self) -> Followed {
        Followed { other_events: self.other_events, events: self.events }
    }

    /// Returns whether these copies are the same as those of the coordinator that has sent the report.
    pub(super) fn equals_coordinators(&self, report: &SummaryReport) -> bool {
        // Without checksums, a record that this copy has lost would go unnoticed.
        let Some(checksums) = self.checksums_if_known() else { return false };
        report.clocks == Some(self.clocks) && report.checksums.is_none_or(|theirs| theirs == checksums)
    }

    /// Returns whether these copies, which this node coordinates, have all that the report's sender has. This node had made
    /// `earlier_events` when it asked.
    pub(super) fn covers(&self, report: &SummaryReport, earlier_events: u64) -> bool {
        let Some(theirs) = report.followed else { return false };
        // With fewer, the sender has missed a write, which a request then repairs. With more, this node runs on an old copy.
        theirs.other_events == self.other_events && (earlier_events..=self.events).contains(&theirs.events)
    }
}

/// The summaries of a core's partitions, and their sums. Only those of changed partitions are computed again.
#[derive(Debug, Default)]
pub(super) struct Sums {
    /// By partition number. Empty until the first use.
    parts: Vec<Summary>,
    /// By the index of the coordinator.
    totals: [Summary; MAX_MEMBERS],
}

impl Coordinator<'_> {
    /// Returns the summary of one partition, or of all, that have this coordinator. `None` unless all of them can be read now.
    pub(super) fn summary(&mut self, only_partition: Option<PartitionId>, coordinator: MemberIndex) -> Option<Summary> {
        let mut summary = match only_partition {
            Some(partition) => {
                let owners = self.replication.bundles.owners(partition)?;
                if owners.member(owners.coordinator()) != coordinator || !self.is_current(partition) {
                    return None;
                }
                Summary::of(
                    self.local.partitions.get(partition)?,
                    &self.replication.bundles.members[usize::from(coordinator)].actor,
                )
            }
            None => {
                if self.replication.bundles.members.len() > MAX_MEMBERS || !self.has_no_held_partition() {
                    return None;
                }
                self.update_sums();
                self.state.confirmations.sums.totals[usize::from(coordinator)]
            }
        };
        if summary.unreadable > 0 {
            return None;
        }
        let rules = mix(self.state.confirmations.rules_version);
        summary.clocks ^= rules;
        summary.other_events ^= rules;
        Some(summary)
    }

    /// Returns whether [`Coordinator::is_current`] depends on each partition's own state alone.
    fn has_no_held_partition(&self) -> bool {
        let is_ownership_changing = !self.state.old_routes.is_empty() || !self.local.partitions_to_bootstrap.is_empty();
        let is_any_held = !self.local.jobs.is_idle() || self.has_any_orphaned_proposal();
        self.takes_requests() && !is_any_held && !is_ownership_changing
    }

    fn update_sums(&mut self) {
        let sums = &mut self.state.confirmations.sums;
        if sums.parts.is_empty() {
            sums.parts.resize(PARTITIONS.into(), Summary::default());
            self.local.partitions.revisit_all(Watcher::Summaries);
        }
        for partition in self.local.partitions.take_changed(Watcher::Summaries) {
            // New routes discard all sums, so a partition stays with its coordinator.
            let (Some(owners), Some(copy)) =
                (self.replication.bundles.owners(partition), self.local.partitions.get(partition))
            else {
                continue;
            };
            let coordinator = usize::from(owners.member(owners.coordinator()));
            let new = Summary::of(copy, &self.replication.bundles.members[coordinator].actor);
            let old = std::mem::replace(&mut sums.parts[usize::from(partition.number())], new);
            sums.totals[coordinator].combine(&old, u64::wrapping_sub);
            sums.totals[coordinator].combine(&new, u64::wrapping_add);
        }
    }
}
