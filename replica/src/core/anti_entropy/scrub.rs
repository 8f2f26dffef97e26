//! Drives the scrub, which reads every record and checks it against its checksum. Damage starts a [comparison](super::merkle) with the other owners.

use std::collections::BTreeSet;

use crate::core::Action;
use crate::core::anti_entropy::{AntiEntropy, AntiEntropyState};
use crate::core::local::Local;
use crate::core::local::turn_state::TurnState;
use crate::id::{PARTITIONS, PartitionId};
use crate::partition::{Changed, Partition, ScrubReport, Watcher};

/// The progress of the scrub.
#[derive(Debug, Default)]
pub(super) struct ScrubProgress {
    /// The partition being read.
    next_partition: u16,
    /// The end of the pause after a complete scrub.
    paused_until_ms: Option<u64>,
    /// Partitions that could not be read, so that each is reported once.
    unreadable_partitions: BTreeSet<PartitionId>,
}

impl ScrubProgress {
    /// Returns the partition being read, or `None` between scrubs.
    pub(super) fn current_partition(&self) -> Option<u16> {
        self.paused_until_ms.is_none().then_some(self.next_partition)
    }
}

impl AntiEntropyState {
    /// See [`Core::scrubs`](crate::Core::scrubs).
    pub(in crate::core) fn scrubs(&self) -> Option<u16> {
        self.scrub.current_partition()
    }

    /// See [`Core::unscrubbed_keys`](crate::Core::unscrubbed_keys).
    pub(in crate::core) fn unscrubbed_keys(&self, local: &Local) -> u64 {
        let Some(current) = self.scrub.current_partition() else { return 0 };
        let unfinished = local.partitions.iter().filter(|copy| copy.id.number() >= current);
        unfinished.map(|copy| copy.live_keys().saturating_sub(copy.scrubbed_keys())).sum()
    }

    /// Begins a scrub now, if none is under way.
    pub(in crate::core) fn start_scrub(&mut self) {
        if self.scrub.paused_until_ms.is_some() {
            self.scrub = ScrubProgress::default();
        }
    }
}

impl AntiEntropy<'_> {
    /// Continues the scrub within the budget of one tick.
    pub(in crate::core) fn scrub(&mut self, turn: &mut TurnState<'_>, changed: Changed) {
        let now_ms = turn.now.mono_ms;
        let mut budget_bytes = (self.local.settings.scrub_bytes_per_s / 10).max(1) as usize;
        if self.state.scrub.paused_until_ms.is_some_and(|until_ms| now_ms < until_ms) {
            return self.scrub_unread(turn, changed, budget_bytes);
        }
        if self.state.scrub.paused_until_ms.is_some() {
            self.state.scrub = ScrubProgress::default();
        }
        while budget_bytes > 0 && self.state.scrub.next_partition < PARTITIONS {
            let partition = PartitionId::new(self.state.scrub.next_partition)
                .filter(|partition| self.local.has_partition(*partition));
            let is_done = partition.is_none_or(|partition| self.scrub_one(turn, partition, &mut budget_bytes));
            self.state.scrub.next_partition += u16::from(is_done);
        }
        if self.state.scrub.next_partition == PARTITIONS {
            self.state.scrub.paused_until_ms = Some(now_ms.saturating_add(self.local.settings.scrub_every_ms));
            // Partitions may have been acquired behind the scrub.
            self.local.partitions.revisit_all(Watcher::Tick);
        }
    }

    /// Scrubs partitions acquired since the last scrub. Until then their size and checksums are unknown.
    fn scrub_unread(&mut self, turn: &mut TurnState<'_>, changed: Changed, mut budget_bytes: usize) {
        let is_unread = |copy: &Partition| {
            let is_known = copy.bytes().is_some() || self.state.scrub.unreadable_partitions.contains(&copy.id);
            !is_known && copy.is_whole() && self.local.is_replica(copy.id)
        };
        let unread = changed.filter(|partition| self.local.partitions.get(*partition).is_some_and(is_unread));
        for partition in unread.collect::<Vec<_>>() {
            self.local.partitions.revisit(Watcher::Tick, partition);
            while budget_bytes > 0 {
                if self.scrub_one(turn, partition, &mut budget_bytes) {
                    let is_read = self.local.partitions.get(partition).is_none_or(|it| it.bytes().is_some());
                    if !is_read {
                        self.state.scrub.unreadable_partitions.insert(partition);
                    }
                    break;
                }
            }
        }
    }

    /// Continues the scrub of one partition, and returns whether it is done.
    fn scrub_one(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, budget_bytes: &mut usize) -> bool {
        if self.local.jobs.is_busy(partition) {
            *budget_bytes = 0;
            return false;
        }
        let max_cells = self.local.record_budget(turn, partition).unwrap_or(u64::MAX);
        let Some(found) = self.local.transact_or_warn(turn, partition, |p, txn| p.scrub(txn, *budget_bytes, max_cells))
        else {
            return true; // unreadable, and already reported
        };
        *budget_bytes = if found.is_at_large_key { 0 } else { budget_bytes.saturating_sub(found.scanned_bytes) };
        if found.is_at_large_key {
            self.local.start_job(
                partition,
                (),
                |(), p, txn| Ok(p.scrub_next_key(txn)?),
                move |core, turn, (), found| match found {
                    Some(Ok(found)) => core.anti_entropy().report_scrub(turn, partition, &found),
                    // The job would fail again, so go on as after any unreadable partition.
                    Some(Err(why)) => {
                        turn.out.push(Action::Alarm(format!("partition {partition}: {why:?}")));
                        core.anti_entropy.scrub.unreadable_partitions.insert(partition);
                        core.anti_entropy.scrub.next_partition +=
                            u16::from(core.anti_entropy.scrub.next_partition == partition.number());
                    }
                    None => {}
                },
            );
        }
        self.report_scrub(turn, partition, &found);
        found.is_done
    }

    fn report_scrub(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, found: &ScrubReport) {
        if found.is_first_pass || !found.damage.is_empty() {
            self.request_verification(turn, partition);
        }
        turn.out.extend(found.damage.iter().map(|damage| Action::Alarm(format!("partition {partition}: {damage}"))));
    }
}
