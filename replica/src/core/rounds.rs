//! The work of a tick, and the steps of each part in a partition's round of [anti-entropy](super::anti_entropy).

use crate::core::local::turn_state::TurnState;
use crate::core::ownership::dormant::DORMANT_ROUNDS;
use crate::core::{ANSWER_TIMEOUT_MS, Core, TICKS_PER_ROUND};
use crate::id::{NodeId, PARTITIONS, PartitionId};
use crate::message::ClockNote;
use crate::vector_clock::Context;

impl Core {
    pub(super) fn on_tick(&mut self, turn: &mut TurnState<'_>) {
        self.local.count_tick();
        let mut due = self.ownership.take_partitions_to_sync();
        let in_turn = ((self.local.tick_count % TICKS_PER_ROUND) as u16..PARTITIONS).step_by(TICKS_PER_ROUND as usize);
        let round = self.local.tick_count / TICKS_PER_ROUND;
        for partition in in_turn.filter_map(PartitionId::new) {
            let has_rare_round =
                (round + u64::from(partition.number()) / TICKS_PER_ROUND).is_multiple_of(DORMANT_ROUNDS);
            if self.local.has_partition(partition)
                && (has_rare_round || !self.ownership.is_dormant(&self.local, partition))
            {
                due.insert(partition);
            }
        }
        for partition in due {
            self.sync_partition(turn, partition);
            self.upkeep().prune_conflict_index(turn, partition);
        }
        self.receiver().watch_waiting(turn);
        self.coordinator().expire_requests(turn);
        self.coordinator().begin_pipeline_round(turn);
        self.coordinator.allow_read_repairs();
        let changed = self.local.take_changed_partitions();
        self.upkeep().shorten_logs(turn, changed);
        self.anti_entropy().scrub(turn, changed);
        self.local.recompute_usage();
    }

    pub(super) fn on_may_own(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        placement: u64,
        nodes: &[NodeId],
    ) {
        for node in self.ownership.ruled_out_owners(&self.local, partition, placement, nodes) {
            self.drop_previous_owner(turn, partition, node);
        }
    }

    /// Records that a node no longer considers itself an owner, so that writes stop waiting for it.
    fn drop_previous_owner(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, node: NodeId) {
        if self.ownership.remove_previous_owner(&mut self.local, turn, partition, node) {
            self.coordinator().reevaluate_writes(turn, partition);
        }
    }

    /// Runs one anti-entropy round for a partition.
    fn sync_partition(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        self.receiver().resume_patches(turn, partition);
        let Some(view) = self.local.view.clone() else { return };
        // A job is working on a copy of the partition's state.
        if self.local.jobs.is_busy(partition) {
            return;
        }
        self.ownership.query_previous_owners(&self.local, turn, &view, partition);
        self.upkeep().store_retractions(turn, partition);
        self.replication.sample_zone_lag(&self.local, &view, partition, Some(turn.now.mono_ms));
        let Some(copy) = self.local.partitions.get_mut(partition) else { return };
        copy.age(turn.now.mono_ms);
        copy.prune_removed(|node| view.alive.contains(node));
        let replicas = view.replicas(partition);
        if !replicas.contains(self.local.me.node) && !copy.holds_anything() {
            return self.ownership.finish_drop(&mut self.local, turn, &view, partition);
        }

        // Only one pull runs at a time, so a lost one would block all repair.
        copy.time_out_pull(turn.now.mono_ms, ANSWER_TIMEOUT_MS);
        self.upkeep().collect_garbage(turn, &view, partition);
        self.coordinator().clear_stale_flags(&view, partition, turn.now.mono_ms);
        self.coordinator().apply_cancellations(turn, partition);
        self.coordinator().claim_ahead(turn, &view, partition);
        self.coordinator().place_casting_vote(turn, &view, partition);
        self.coordinator().drop_old_results(turn, &view, partition);
        self.receiver().survey_members(turn, &view, partition);

        if self.anti_entropy().is_only_holder(&view, partition) {
            return;
        }
        self.anti_entropy().exchange_clocks(turn, &view, partition);
        self.receiver().try_finish_move(turn, partition);
        self.anti_entropy().verify(turn, partition);
    }

    /// Records a peer's clock, and pulls from the peer if it has events that this replica lacks.
    pub(super) fn on_clock(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        partition: PartitionId,
        note: ClockNote,
        clock: Context,
    ) {
        let Some(view) = self.local.view.clone() else { return };
        let waits_for_relay = self.anti_entropy().leaves_pull_to_relay(&view, partition, from);
        let Some(copy) = self.local.partitions.get_mut(partition) else { return };
        if copy.cluster.roster.departed.contains_key(&from) {
            return;
        }
        let is_behind = copy.is_behind(from, &clock);
        copy.record_clock(from, clock, note, turn.now.wall_ms);
        self.replication.sample_zone_lag(&self.local, &view, partition, None);
        let has_stopped_serving = note.placement == view.placement_of(partition) && !note.serves;
        if has_stopped_serving {
            self.drop_previous_owner(turn, partition, from);
        }
        let Some(copy) = self.local.partitions.get_mut(partition) else { return };
        // A returning node gets the clocks of all partitions at once, and requests queue behind them. It prunes after its pull.
        let defers_pruning = is_behind && copy.catch_up.may_be_stale;
        let is_idle = copy.can_pull() && self.local.may_pull(partition);
        if note.ask {
            // The reply asks for none in return, which ends the exchange.
            self.local.send_clock(turn, &view, partition, from, false);
        }
        let may_pull = is_idle && !waits_for_relay && view.replicas(partition).contains(self.local.me.node);
        if is_behind && may_pull {
            self.local.pull(turn, partition, from);
        }

        // This may be the last clock that the pruning of the log, or a move, has waited for.
        if !defers_pruning {
            self.local.transact_or_warn(turn, partition, |copy, txn| copy.advance_stability(txn));
        }
        self.receiver().try_finish_move(turn, partition);
        self.upkeep().queue_sweep_if_due(turn, &view, partition);
    }
}
