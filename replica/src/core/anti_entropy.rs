//! Anti-entropy: replicas exchange clocks, and pull or stream the events that they lack. Nothing is sent once all replicas
//! know that their clocks are equal.

use std::collections::BTreeSet;

use crate::cluster::SILENCE_MS;
use crate::context::Context;
use crate::core::in_flight::RepairRequest;
use crate::core::moves::bootstraps_without_majority;
use crate::core::{ANSWER_TIMEOUT_MS, Action, Core, TurnState};
use crate::id::{Actor, Incarnation, NodeId, PartitionId};
use crate::layout::View;
use crate::layout::detours::Detour;
use crate::message::{ClockNote, Message, MissingKeys, Page};
use crate::partition::{Backlog, Partition, Receiver};

/// A stream without progress for this long is restarted, possibly from another source.
const STREAM_STALL_MS: u64 = 600_000;

/// The most logs that are truncated per tick while their total size is over the limit.
const LOGS_PER_TICK: usize = 8;

impl Core {
    /// Runs one anti-entropy round for a partition.
    pub(super) fn sync_partition(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        self.resume_patches(turn, partition);
        let Some(view) = self.view.clone().filter(|_| !self.jobs.is_busy(partition)) else { return };
        self.query_previous_owners(turn, &view, partition);
        self.store_retractions(turn, partition);
        self.sample_zone_lag(&view, partition, Some(turn.now.mono_ms));
        let Some(local) = self.partitions.get_mut(partition) else { return };
        local.age(turn.now.mono_ms);
        local.prune_removed(|node| view.alive.contains(node));
        let replicas = view.replicas(partition);
        if !replicas.contains(self.me.node) && !local.holds_anything() {
            return self.finish_drop(turn, &view, partition);
        }
        local.time_out_pull(turn.now.mono_ms, ANSWER_TIMEOUT_MS);
        self.collect_garbage(turn, &view, partition);
        self.clear_stale_flags(&view, partition, turn.now.mono_ms);
        self.survey_members(turn, &view, partition);
        let is_me = |node| node == self.me.node;
        if !replicas.serving.is_empty() && replicas.all().chain(self.unconfirmed_owners(partition)).all(is_me) {
            return;
        }
        self.watch_stream(turn, &view, partition);
        self.request_stability_reports(turn, &view, partition);
        for node in self.unsynced_peers(&view, partition) {
            self.send_clock(turn, &view, partition, node, true);
        }
        self.try_finish_move(turn, partition);
        self.verify(turn, partition);
    }

    /// Queues the sweep of expired keys, and prunes the log, the counter resets and the residuals.
    fn collect_garbage(&mut self, turn: &mut TurnState<'_>, view: &View, partition: PartitionId) {
        let Some(local) = self.partitions.get_mut(partition) else { return };
        local.cleanup.max_sealable_incarnation = match self.settings.over_after_ms {
            0 => Some(Incarnation(u32::MAX)),
            after_ms => Some(Incarnation::latest_at(turn.now.wall_ms.saturating_sub(after_ms))),
        };
        if view.coordinator(partition) == Some(self.me.node) && local.may_expire(turn.now.wall_ms) {
            self.active_expiry.add(partition);
        }
        if local.awaits_stability() {
            self.transact_or_warn(turn, partition, |p, txn| p.advance_stability(txn));
        }
        if self.partitions.get(partition).is_some_and(Partition::can_prune_residuals) {
            self.transact_or_warn(turn, partition, |p, txn| p.prune_residuals(txn));
        }
        if self.partitions.get(partition).is_some_and(Partition::is_measuring_log) {
            self.transact_or_warn(turn, partition, |p, txn| p.measure_log(txn));
        }
    }

    /// Iterates over the previous owners that have not told this owner yet that they have stopped serving.
    fn unconfirmed_owners(&self, partition: PartitionId) -> impl Iterator<Item = NodeId> + '_ {
        let is_owner = self.is_replica(partition);
        self.previous_owners.of(partition).iter().copied().filter(move |_| is_owner)
    }

    /// Asks for the clocks and fence reports that counter resets and retired incarnations wait for.
    fn request_stability_reports(&mut self, turn: &mut TurnState<'_>, view: &View, partition: PartitionId) {
        let Some(local) = self.partitions.get(partition) else { return };
        let to_poll = if self.is_replica(partition) { local.nodes_to_poll() } else { BTreeSet::new() };
        let to_close = local.missing_fence_reports();
        for node in to_poll.into_iter().filter(|node| view.alive.contains(node)) {
            self.send_clock(turn, view, partition, node, true);
        }
        for (node, actor) in to_close.into_iter().filter(|(node, _)| view.alive.contains(node)) {
            turn.out.push(Action::Send(node, Message::Close(partition, actor)));
        }
    }

    /// Returns the reachable nodes with which clocks must be exchanged in this round.
    fn unsynced_peers(&self, view: &View, partition: PartitionId) -> BTreeSet<NodeId> {
        let Some(local) = self.partitions.get(partition) else { return BTreeSet::new() };
        let replicas = view.replicas(partition);
        let placement = view.placement_of(partition);
        let is_owner = replicas.contains(self.me.node);
        let polls_all_members = replicas.serving.is_empty() || bootstraps_without_majority(view, partition);
        // If copies were lost, this node bootstraps from all the other holders.
        let polls_former = replicas.filling.contains(&self.me.node) && replicas.owners_with_lost() > replicas.owners();
        // A copy is dropped only on fresh reports.
        let can_drop_copy = !is_owner && replicas.filling.is_empty();
        let may_be_stale = local.catch_up.has_skipped_layout || local.catch_up.may_be_stale || local.awaits_reports();
        let needs_peer_clocks = polls_all_members || polls_former || can_drop_copy || may_be_stale;
        let is_in_sync = |node: &NodeId| {
            let Some(peer) = local.peers.get(node) else { return false };
            let sent = peer.last_sent_clock.as_ref();
            // A node that is not a replica receives no further writes.
            let is_covered = if is_owner { peer.clock == *local.clock() } else { peer.clock.has_all_of(local.clock()) };
            sent.is_some_and(|(digest, clock)| *digest == placement && clock == local.clock())
                && is_covered
                && peer.placement_digest == placement
                && (peer.is_serving || !replicas.serving.contains(node))
                && (peer.sees_me_as_replica || !is_owner)
                && (peer.has_fresh_report || !needs_peer_clocks)
        };
        let members = view.alive.iter().copied().filter(|_| polls_all_members);
        let former = replicas.former.iter().copied().filter(|_| polls_former);
        let unsynced = replicas.all().chain(members).chain(former).filter(|node| !is_in_sync(node));
        let peers = unsynced.chain(self.unconfirmed_owners(partition));
        peers.filter(|node| *node != self.me.node && view.alive.contains(node)).collect()
    }

    /// Truncates the largest logs if their total size is over the limit. Data held as a stand-in has its own limit.
    pub(super) fn truncate_logs(&mut self, turn: &mut TurnState<'_>) {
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
            self.transact_or_warn(turn, partition, |p, txn| p.truncate_log(txn));
            let left = self.partitions.get(partition).map_or(0, |local| local.log_bytes());
            total_bytes = total_bytes.saturating_sub(bytes.saturating_sub(left));
        }
    }

    pub(super) fn send_clock(
        &mut self,
        turn: &mut TurnState<'_>,
        view: &View,
        partition: PartitionId,
        to: NodeId,
        wants_reply: bool,
    ) {
        let Some(local) = self.partitions.get_mut(partition) else { return };
        let clock = local.clock().clone();
        let placement = view.placement_of(partition);
        local.peers.entry(to).or_default().last_sent_clock = Some((placement, clock.clone()));
        let replicas = view.replicas(partition);
        let note = ClockNote {
            ask: wants_reply,
            counts_you: replicas.contains(to),
            retired: local.minted_if_empty(),
            placement,
            serves: replicas.serving.contains(&self.me.node) && !self.partitions_to_bootstrap.contains(&partition),
        };
        self.emit_when_on_disk(turn, partition, Action::Send(to, Message::Clock(partition, note, clock)));
    }

    pub(super) fn on_clock(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        partition: PartitionId,
        note: ClockNote,
        clock: Context,
    ) {
        let Some(view) = self.view.clone() else { return };
        let waits_for_relay = self.leaves_pull_to_relay(&view, partition, from);
        let Some(local) = self.partitions.get_mut(partition) else { return };
        if local.cluster.roster.departed.contains_key(&from) {
            return;
        }
        let is_behind = local.is_behind(from, &clock);
        local.record_clock(from, clock, note, turn.now.wall_ms);
        self.sample_zone_lag(&view, partition, None);
        let has_stopped_serving = note.placement == view.placement_of(partition) && !note.serves;
        if has_stopped_serving {
            self.drop_previous_owner(turn, partition, from);
        }
        let Some(local) = self.partitions.get_mut(partition) else { return };
        let is_idle = local.can_pull();
        if note.ask {
            self.send_clock(turn, &view, partition, from, false);
        }
        if is_behind && is_idle && !waits_for_relay && view.replicas(partition).contains(self.me.node) {
            self.pull(turn, partition, from);
        }
        self.transact_or_warn(turn, partition, |p, txn| p.advance_stability(txn));
        self.try_finish_move(turn, partition);
        self.queue_sweep_if_due(turn, &view, partition);
    }

    /// Answers whether this node has fenced an actor, and with the events that it has received of it.
    pub(super) fn on_close(&mut self, turn: &mut TurnState<'_>, from: NodeId, partition: PartitionId, actor: Actor) {
        let Some(local) = self.partitions.get(partition) else { return };
        if local.cluster.roster.has_fenced(&actor) {
            let closed = Action::Send(from, Message::Closed(partition, actor, local.received_dots().until(&actor)));
            self.emit_when_on_disk(turn, partition, closed);
        }
    }

    pub(super) fn pull(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, from: NodeId) {
        let Some(local) = self.partitions.get_mut(partition) else { return };
        local.catch_up.pending_pull = Some((from, turn.now.mono_ms));
        turn.out.push(Action::Send(from, Message::Pull(partition, local.known_for(from))));
    }

    pub(super) fn on_pull(&mut self, turn: &mut TurnState<'_>, from: NodeId, partition: PartitionId, clock: &Context) {
        let now_ms = turn.now.mono_ms;
        let request = RepairRequest::Missing(clock.clone());
        if self.repairs_in_flight.is_in_flight(from, partition, &request, now_ms) {
            return;
        }
        let receiver = self.receiver(turn, from);
        let backlog = self.transact_or_warn(turn, partition, |p, txn| {
            Ok((p.backlog(txn, receiver, clock)?, p.clock().clone(), p.residual().clone()))
        });
        match backlog {
            None => {}
            Some((Backlog::Stream, ..)) => turn.out.push(Action::Send(from, Message::MustStream(partition))),
            Some((Backlog::Keys(keys, more), own, residual)) => {
                if !keys.is_empty() {
                    self.repairs_in_flight.record(from, partition, request, now_ms);
                }
                let missing = Box::new(MissingKeys { keys, clock: own, residual, more, asked_with: clock.clone() });
                self.send_page(turn, partition, from, Page::Missing(missing));
            }
        }
    }

    pub(super) fn receiver(&self, turn: &TurnState<'_>, node: NodeId) -> Receiver {
        Receiver {
            node,
            is_remote: self.view.as_ref().is_some_and(|view| view.is_remote(node)),
            now_ms: turn.now.mono_ms,
        }
    }

    /// Stores a page whose source lacks `needs`, applies what has stopped waiting, and asks for the next page.
    pub(super) fn on_page(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        partition: PartitionId,
        page: Page,
        needs: &Context,
    ) {
        if !self.is_replica(partition) {
            return;
        }
        for (_, state) in page.keys().iter().flat_map(|key| &key.cells) {
            self.observe_hlc(crdt::reading::latest(&state.live), turn.now.wall_ms);
        }
        let now_ms = turn.now.mono_ms;
        let has_more = matches!(&page, Page::Missing(missing) if missing.more);
        let is_expected = self.transact_or_warn(turn, partition, |p, txn| match page {
            Page::Missing(missing) => Ok(p.receive_missing(txn, from, missing, needs)),
            Page::Range(range) => Ok(p.receive_range(txn, from, range, (needs, now_ms))),
        });
        if is_expected != Some(true) {
            return;
        }
        if has_more {
            self.pull(turn, partition, from);
        }
        self.apply_waiting(turn, partition);
        let Some(local) = self.partitions.get_mut(partition) else { return };
        // The next owner coordinates meanwhile.
        local.catch_up.may_be_stale |= local.is_far_behind();
        if let Some(stream) = local.inbound().filter(|stream| stream.source == from) {
            turn.out.push(Action::Send(from, Message::Stream(partition, stream.cursor.clone())));
        }
    }

    /// Reports the new clock at once, because the source may be waiting for it.
    pub(super) fn on_transfer_end(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, source: NodeId) {
        let (Some(view), Some(local)) = (self.view.clone(), self.partitions.get(partition)) else { return };
        if local.is_pulling_from(source) {
            return;
        }
        if source != self.me.node {
            self.send_clock(turn, &view, partition, source, false);
        }
        if view.is_remote(source) {
            self.notify_own_zone(turn, &view, partition);
        }
        self.try_finish_move(turn, partition);
    }

    /// The source has damaged records in the requested range.
    pub(super) fn on_unreadable(&mut self, from: NodeId, partition: PartitionId) {
        let Some(local) = self.partitions.get_mut(partition) else { return };
        if local.inbound().is_some_and(|stream| stream.source == from) {
            local.abandon_stream();
            local.damage.damaged_source = Some(from);
        }
    }

    pub(super) fn on_must_stream(&mut self, turn: &mut TurnState<'_>, from: NodeId, partition: PartitionId) {
        let Some(local) = self.partitions.get_mut(partition) else { return };
        // A late duplicate must not discard the pages that have arrived since.
        let is_current = local.is_pulling_from(from) || !local.has_transfer_from(from);
        local.finish_pull(from);
        // Skip a source with damaged records only once: it may have the only copy, and be repaired by the next try.
        if !is_current || local.inbound().is_some() || local.damage.damaged_source.take() == Some(from) {
            return;
        }
        local.catch_up.may_be_stale = true;
        let now_ms = turn.now.mono_ms;
        if self.transact_or_warn(turn, partition, |p, txn| Ok(p.begin_stream(txn, from, now_ms))) == Some(true) {
            turn.out.push(Action::Send(from, Message::Stream(partition, None)));
        }
    }

    /// Requests a lost range again, and abandons the stream if its source is unreachable or stalled.
    fn watch_stream(&mut self, turn: &mut TurnState<'_>, view: &View, partition: PartitionId) {
        let Some(local) = self.partitions.get_mut(partition) else { return };
        let Some(stream) = local.inbound() else { return };
        let silence_ms = turn.now.mono_ms.saturating_sub(stream.last_progress_ms);
        if !view.alive.contains(&stream.source) || silence_ms > STREAM_STALL_MS {
            local.abandon_stream();
        } else if silence_ms > ANSWER_TIMEOUT_MS {
            turn.out.push(Action::Send(stream.source, Message::Stream(partition, stream.cursor.clone())));
        }
    }

    /// Clears the skipped-layout flag once this node has caught up with the reachable holders, and the absence flag
    /// if a majority of the owners is reachable too.
    pub(super) fn clear_stale_flags(&mut self, view: &View, partition: PartitionId, now_ms: u64) {
        let me = self.me.node;
        let replicas = view.replicas(partition);
        let local = self.partitions.get_mut(partition);
        let Some(local) = local.filter(|local| local.catch_up.has_skipped_layout || local.catch_up.may_be_stale) else {
            return;
        };
        let is_holder = |node: &&NodeId| **node != me && (replicas.contains(**node) || replicas.former.contains(node));
        if view.alive.iter().filter(is_holder).all(|node| local.has_caught_up_with(node)) {
            let reachable = replicas.serving.iter().filter(|node| view.alive.contains(node)).count();
            // A member that has not heard of this node's return still turns to the next owner.
            let is_known = view.detours.values().all(|detour| *detour != Detour::Unknown);
            // An owner that has not connected yet may be the deputy, and its deltas do not arrive here.
            let is_recent = |since_ms: u64| now_ms <= since_ms + 2 * SILENCE_MS;
            let awaits_link = local.catch_up.resumed_at_ms.is_some_and(is_recent)
                && replicas.serving.iter().any(|node| view.detours.contains_key(node));
            let has_majority = reachable >= usize::from(replicas.majority());
            let takes_over = local.catch_up.may_be_stale && is_known && !awaits_link && has_majority;
            local.catch_up.may_be_stale &= !takes_over;
            local.catch_up.has_skipped_layout = false;
            // Right after a start, live owners have not reported yet.
            local.catch_up.resumed_at_ms.take_if(|since_ms| (reachable > 1 && !awaits_link) || !is_recent(*since_ms));
            if takes_over {
                self.take_over(view, partition, now_ms);
            }
        }
    }
}
