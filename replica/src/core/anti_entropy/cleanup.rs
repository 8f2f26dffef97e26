//! Prunes what no replica needs any more, and keeps the logs within their limit.

use crate::core::{Core, TICKS_PER_ROUND, TurnState};
use crate::id::{Incarnation, PartitionId};
use crate::layout::View;
use crate::partition::{Changed, Partition, Watcher};

/// The most logs that a tick truncates, or prunes outside their rounds.
const LOGS_PER_TICK: usize = 8;
/// The most that a core's logs keep in full buffers, and the part of its table's limit.
const MAX_LOG_BUFFER_BYTES: usize = 32 * 1024 * 1024;
const LOG_BUFFER_DIVISOR: usize = 8;

impl Core {
    /// Queues the sweep of expired keys, and prunes the log, the counter resets and the residuals.
    pub(super) fn collect_garbage(&mut self, turn: &mut TurnState<'_>, view: &View, partition: PartitionId) {
        let Some(local) = self.partitions.get_mut(partition) else { return };
        local.cleanup.max_sealable_incarnation = match self.settings.over_after_ms {
            0 => Some(Incarnation(u32::MAX)),
            after_ms => Some(Incarnation::latest_at(turn.now.wall_ms.saturating_sub(after_ms))),
        };
        local.cleanup.counters.old_before_ms = turn.now.wall_ms.saturating_sub(self.settings.over_after_ms);
        local.cleanup.counters.may_fold = self.folds_counters;
        local.cleanup.counters.has_absent_member =
            local.cluster.roster.incarnations.keys().any(|node| !view.alive.contains(node));
        if view.coordinator(partition) == Some(self.me.node) && local.may_expire(turn.now.wall_ms) {
            self.active_expiry.add(partition);
        }
        if local.awaits_stability() {
            self.transact_or_warn(turn, partition, |local, txn| local.advance_stability(txn));
        }
        if self.partitions.get(partition).is_some_and(Partition::can_prune_residuals) {
            self.transact_or_warn(turn, partition, |local, txn| local.prune_residuals(txn));
        }
        if self.partitions.get(partition).is_some_and(Partition::is_measuring_log) {
            self.transact_or_warn(turn, partition, |local, txn| local.measure_log(txn));
        }
        if self.partitions.get(partition).is_some_and(|local| local.cleanup.counters.has_work()) {
            self.shrink_counters(turn, partition);
        }
    }

    fn shrink_counters(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        if !self.can_write_unasked(partition) {
            return;
        }
        let env = self.env(turn.now);
        // The scrub reports damaged records, and the next increment queues each counter again.
        if let Ok(changes) = self.transact(turn, partition, |local, txn| local.shrink_counters(txn, env)) {
            self.send_unacknowledged(turn, partition, &changes);
        }
    }

    /// Runs a tick's share of the pruning and the truncation of logs.
    pub(in crate::core) fn shorten_logs(&mut self, turn: &mut TurnState<'_>, changed: Changed) {
        // A hot partition logs more in a round than the round's own step deletes.
        let mut logs: Vec<(u64, PartitionId)> = Vec::new();
        for partition in changed {
            let Some(local) = self.partitions.get(partition).filter(|local| local.has_log_backlog()) else { continue };
            if !self.jobs.is_busy(partition) {
                logs.push((local.log_bytes(), partition));
            }
            self.partitions.revisit(Watcher::Tick, partition);
        }
        logs.sort_unstable();
        for (_, partition) in logs.into_iter().rev().take(LOGS_PER_TICK) {
            // The partition's round repeats a step that fails, and raises the alarm.
            let _ = self.transact(turn, partition, |local, txn| {
                local.measure_log(txn)?;
                local.prune_stable(txn)
            });
        }
        if self.is_over_log_limit || self.tick_count.is_multiple_of(TICKS_PER_ROUND) {
            self.truncate_logs(turn);
        }
        // The partitions that are written share the memory for buffers. A checkpoint empties those of all others.
        let all_buffer_bytes = MAX_LOG_BUFFER_BYTES.min(self.table.get_mut().limit_bytes() / LOG_BUFFER_DIVISOR);
        let written = changed.filter(|id| self.partitions.get(*id).is_some_and(Partition::has_buffered_log));
        let buffer_bytes = all_buffer_bytes / written.count().max(1);
        let may_refill = !self.output.is_collecting();
        for partition in changed {
            if let Some(local) = self.partitions.get_mut_unwatched(partition) {
                local.reset_pruning_pace();
                if may_refill {
                    local.limit_log_buffers(buffer_bytes);
                }
            }
        }
    }

    /// Truncates the largest logs if their total size is over the limit. Data held as a stand-in has its own limit.
    fn truncate_logs(&mut self, turn: &mut TurnState<'_>) {
        let locals = self.partitions.iter().filter(|local| local.cluster.is_replica && !self.jobs.is_busy(local.id));
        let mut logs: Vec<(u64, PartitionId)> = locals.map(|local| (local.log_bytes(), local.id)).collect();
        let mut total_bytes: u64 = logs.iter().map(|(bytes, _)| bytes).sum();
        self.is_over_log_limit = total_bytes > self.settings.log_bytes;
        if !self.is_over_log_limit {
            return;
        }
        logs.sort_unstable_by_key(|log| std::cmp::Reverse(*log));
        // Some logs cannot be truncated yet.
        for (bytes, partition) in logs.into_iter().take(LOGS_PER_TICK) {
            if total_bytes <= self.settings.log_bytes {
                break;
            }
            self.transact_or_warn(turn, partition, |local, txn| local.truncate_log(txn));
            let left = self.partitions.get(partition).map_or(0, |local| local.log_bytes());
            total_bytes = total_bytes.saturating_sub(bytes.saturating_sub(left));
        }
    }
}
