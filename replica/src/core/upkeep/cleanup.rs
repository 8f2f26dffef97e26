//! Prunes what no replica needs any more, and keeps the logs within their limit.

use crate::core::TICKS_PER_ROUND;
use crate::core::local::turn_state::TurnState;
use crate::core::upkeep::Upkeep;
use crate::id::{Incarnation, PartitionId};
use crate::layout::View;
use crate::partition::{Changed, Partition, Watcher};

/// The most logs that a tick truncates, or prunes outside their rounds.
const LOGS_PER_TICK: usize = 8;
/// The most that a core's logs keep in full buffers, and the part of its table's limit.
const MAX_LOG_BUFFER_BYTES: usize = 32 * 1024 * 1024;
const LOG_BUFFER_DIVISOR: usize = 8;

impl Upkeep<'_> {
    /// Queues the sweep of expired keys, and prunes the log, the counter resets and the residuals.
    pub(in crate::core) fn collect_garbage(&mut self, turn: &mut TurnState<'_>, view: &View, partition: PartitionId) {
        let Some(copy) = self.local.partitions.get_mut(partition) else { return };
        copy.cleanup.max_sealable_incarnation = match self.local.settings.over_after_ms {
            0 => Some(Incarnation(u32::MAX)),
            after_ms => Some(Incarnation::latest_at(turn.now.wall_ms.saturating_sub(after_ms))),
        };
        copy.cleanup.counters.old_before_ms = turn.now.wall_ms.saturating_sub(self.local.settings.over_after_ms);
        copy.cleanup.counters.has_absent_member =
            copy.cluster.roster.incarnations.keys().any(|node| !view.alive.contains(node));
        if view.coordinator(partition) == Some(self.local.me.node) && copy.may_expire(turn.now.wall_ms) {
            self.local.expiry_queue.add(partition);
        }
        if copy.awaits_stability() {
            self.local.transact_or_warn(turn, partition, |copy, txn| copy.advance_stability(txn));
        }
        if self.local.partitions.get(partition).is_some_and(Partition::can_prune_residuals) {
            self.local.transact_or_warn(turn, partition, |copy, txn| copy.prune_residuals(txn));
        }
        if self.local.partitions.get(partition).is_some_and(Partition::is_measuring_log) {
            self.local.transact_or_warn(turn, partition, |copy, txn| copy.measure_log(txn));
        }
        self.shrink_counters(turn, partition);
    }

    pub(super) fn shrink_counters(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        if !self.local.partitions.get(partition).is_some_and(|copy| copy.cleanup.counters.has_work()) {
            return;
        }
        if self.local.has_reserved_dots(partition) {
            self.state.postponed.insert(partition);
        }
        if !self.local.can_write_unasked(partition) {
            return;
        }
        let env = self.local.env(turn.now);
        // The scrub reports damaged records, and the next increment queues each counter again.
        if let Ok(changes) = self.local.transact(turn, partition, |copy, txn| copy.shrink_counters(txn, env)) {
            self.replication.send_unacknowledged(self.local, turn, partition, &changes);
        }
    }

    /// Runs a tick's share of the pruning and the truncation of logs.
    pub(in crate::core) fn shorten_logs(&mut self, turn: &mut TurnState<'_>, changed: Changed) {
        // A hot partition logs more in a round than the round's own step deletes.
        let mut logs: Vec<(u64, PartitionId)> = Vec::new();
        for partition in changed {
            let Some(copy) = self.local.partitions.get(partition).filter(|copy| copy.has_log_backlog()) else {
                continue;
            };
            if !self.local.jobs.is_busy(partition) {
                logs.push((copy.log_bytes(), partition));
            }
            self.local.partitions.revisit(Watcher::Tick, partition);
        }
        logs.sort_unstable();
        for (_, partition) in logs.into_iter().rev().take(LOGS_PER_TICK) {
            // The partition's round repeats a step that fails, and raises the alarm.
            let _ = self.local.transact(turn, partition, |copy, txn| {
                copy.measure_log(txn)?;
                copy.prune_stable(txn)
            });
        }
        if self.state.is_over_log_limit || self.local.tick_count.is_multiple_of(TICKS_PER_ROUND) {
            self.truncate_logs(turn);
        }
        // The partitions that are written share the memory for buffers. A checkpoint empties those of all others.
        let all_buffer_bytes = MAX_LOG_BUFFER_BYTES.min(self.local.table.get_mut().limit_bytes() / LOG_BUFFER_DIVISOR);
        let written = changed.filter(|id| self.local.partitions.get(*id).is_some_and(Partition::has_buffered_log));
        let buffer_bytes = all_buffer_bytes / written.count().max(1);
        let may_refill = !self.local.is_collecting_checkpoint();
        for partition in changed {
            if let Some(copy) = self.local.partitions.get_mut_unwatched(partition) {
                copy.reset_pruning_pace();
                if may_refill {
                    copy.limit_log_buffers(buffer_bytes);
                }
            }
        }
    }

    /// Truncates the largest logs if their total size is over the limit. Data held as a stand-in has its own limit.
    fn truncate_logs(&mut self, turn: &mut TurnState<'_>) {
        let copies =
            self.local.partitions.iter().filter(|copy| copy.cluster.is_replica && !self.local.jobs.is_busy(copy.id));
        let mut logs: Vec<(u64, PartitionId)> = copies.map(|copy| (copy.log_bytes(), copy.id)).collect();
        let mut total_bytes: u64 = logs.iter().map(|(bytes, _)| bytes).sum();
        self.state.is_over_log_limit = total_bytes > self.local.settings.log_bytes;
        if !self.state.is_over_log_limit {
            return;
        }
        logs.sort_unstable_by_key(|log| std::cmp::Reverse(*log));
        // Some logs cannot be truncated yet.
        for (bytes, partition) in logs.into_iter().take(LOGS_PER_TICK) {
            if total_bytes <= self.local.settings.log_bytes {
                break;
            }
            self.local.transact_or_warn(turn, partition, |copy, txn| copy.truncate_log(txn));
            let left = self.local.partitions.get(partition).map_or(0, |copy| copy.log_bytes());
            total_bytes = total_bytes.saturating_sub(bytes.saturating_sub(left));
        }
    }
}
