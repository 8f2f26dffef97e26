//! Anti-entropy: replicas exchange clocks, pull missing events, bootstrap new owners, and drop copies that are no
//! longer needed. Nothing is sent once all replicas know that their clocks are equal.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::cluster::SILENCE_MS;
use crate::context::Context;
use crate::core::durability::WaitFor;
use crate::core::in_flight::RepairRequest;
use crate::core::{ANSWER_TIMEOUT_MS, Action, Core, Step};
use crate::id::{Actor, Incarnation, NodeId, PARTITIONS, PartitionId};
use crate::layout::View;
use crate::message::{ClockNote, Message, MissingKeys, StreamedRange};
use crate::partition::{Backlog, Peer};

/// A stream without progress for this long is restarted, possibly from another source.
const STREAM_STALL_MS: u64 = 600_000;

/// The most logs that are truncated per tick while their total size is over the limit.
const LOGS_PER_TICK: usize = 8;

/// Returns whether this node bootstraps a partition, and no majority of its serving owners is reachable.
fn bootstraps_without_majority(view: &View, partition: PartitionId) -> bool {
    let replicas = view.replicas(partition);
    let reachable = || replicas.serving.iter().copied().filter(|node| view.alive.contains(node)).collect::<Vec<_>>();
    replicas.filling.contains(&view.me) && !replicas.reached(&reachable(), replicas.majority())
}

impl Core {
    /// One comparison of a partition with its other replicas.
    pub(super) fn sync_partition(&mut self, step: &mut Step<'_>, number: u16) {
        let (Some(view), Some(partition)) = (self.view.clone(), PartitionId::new(number)) else { return };
        if self.jobs.is_busy(partition) {
            return;
        }
        self.query_previous_owners(step, &view, partition);
        self.sample_zone_lag(&view, partition, Some(step.now.mono_ms));
        let Some(local) = self.partitions[usize::from(number)].as_mut() else { return };
        local.age(step.now.mono_ms);
        let me = self.me.node;
        let replicas = view.replicas(partition);
        let is_owner = replicas.contains(me);
        let has_data = local.holds_anything();
        let placement = view.placement_of(partition);
        if !is_owner && !has_data {
            if local.may_have_garbage() {
                self.transact_or_warn(step, partition, |p, txn| p.drop_all(txn));
            }
            if view.members.nodes.get(&me).is_some_and(|own| own.filled.contains(partition)) {
                step.out.push(Action::Dropped(partition));
            }
            return;
        }
        local.max_sealable = match self.settings.over_after_ms {
            0 => Incarnation(u32::MAX),
            after_ms => Incarnation::latest_at(step.now.wall_ms.saturating_sub(after_ms)),
        };
        if view.coordinator(partition) == Some(me) && local.may_expire(step.now.wall_ms) {
            self.active_expiry.add(partition);
        }
        let Some(local) = self.partitions[usize::from(number)].as_mut() else { return };
        let previous_owners = if is_owner { self.previous_owners.of(partition).clone() } else { BTreeSet::new() };
        local.time_out_pull(step.now.mono_ms, ANSWER_TIMEOUT_MS);
        if local.awaits_stability() {
            self.transact_or_warn(step, partition, |p, txn| p.advance_stability(txn));
        }
        let Some(local) = self.partitions[usize::from(number)].as_mut() else { return };
        if local.can_prune_residuals() {
            self.transact_or_warn(step, partition, |p, txn| p.prune_residuals(txn));
        }
        let Some(local) = self.partitions[usize::from(number)].as_mut() else { return };
        if local.is_measuring_log() {
            self.transact_or_warn(step, partition, |p, txn| p.measure_log(txn));
        }
        self.clear_stale_flags(&view, partition, step.now.mono_ms);
        if !replicas.serving.is_empty() && replicas.all().chain(previous_owners.iter().copied()).all(|node| node == me)
        {
            return;
        }
        self.watch_stream(step, &view, partition);
        if let Some(local) = self.partitions[usize::from(number)].as_mut()
            && local.is_incomplete()
            && local.inbound().is_none()
        {
            // The rest of an abandoned stream may have arrived by other means, and would then never be requested.
            let covers_peer =
                |node: &NodeId| local.peers.get(node).is_some_and(|peer| local.clock().has_all_of(&peer.clock));
            if !replicas.serving.is_empty() && replicas.serving.iter().filter(|node| **node != me).all(covers_peer) {
                local.mark_complete();
            }
        }
        let to_poll =
            self.partitions[usize::from(number)].iter().filter(|_| is_owner).flat_map(|local| local.nodes_to_poll());
        for node in to_poll.filter(|node| view.alive.contains(node)).collect::<Vec<_>>() {
            self.send_clock(step, &view, partition, node, true);
        }
        let to_close = self.partitions[usize::from(number)].iter().flat_map(|local| local.missing_fence_reports());
        for (node, actor) in to_close.filter(|(node, _)| view.alive.contains(node)).collect::<Vec<_>>() {
            step.out.push(Action::Send(node, Message::Close(partition, actor)));
        }
        let is_orphaned = replicas.serving.is_empty();
        // A copy is dropped only on fresh reports.
        let can_drop_copy = !is_owner && replicas.filling.is_empty();
        let polls_all_members = is_orphaned || bootstraps_without_majority(&view, partition);
        let live_members = view.alive.iter().copied().filter(|_| polls_all_members);
        // If copies were lost, this node bootstraps from all the other holders.
        let bootstraps_from_all = replicas.filling.contains(&me) && replicas.owners_with_lost() > replicas.owners();
        let former = replicas.former.iter().copied().filter(|_| bootstraps_from_all);
        let others = replicas.all().chain(live_members).chain(previous_owners.iter().copied()).chain(former);
        let others: BTreeSet<NodeId> = others.collect();
        for node in others.into_iter().filter(|node| *node != me && view.alive.contains(node)) {
            let Some(local) = self.partitions[usize::from(number)].as_mut() else { return };
            let peer = local.peers.get(&node);
            let may_be_stale = local.has_skipped_layout || local.is_catching_up || local.awaits_reports();
            let needs_peer_clocks = polls_all_members || can_drop_copy || bootstraps_from_all || may_be_stale;
            let is_in_sync = peer.is_some_and(|peer| {
                let is_sent =
                    peer.last_sent_clock.as_ref().is_some_and(|(in_, told)| *in_ == placement && told == local.clock());
                // A node that is not a replica receives no further writes.
                let is_covered =
                    if is_owner { peer.clock == *local.clock() } else { peer.clock.has_all_of(local.clock()) };
                is_sent
                    && is_covered
                    && peer.layout_digest == placement
                    && (peer.is_serving || !replicas.serving.contains(&node))
                    && (peer.sees_me_as_replica || !is_owner)
                    && (peer.has_fresh_report || !needs_peer_clocks)
            });
            if !is_in_sync || previous_owners.contains(&node) {
                self.send_clock(step, &view, partition, node, true);
            }
        }
        self.try_finish_move(step, partition);
        self.verify(step, partition);
    }

    /// Truncates the largest logs if their total size is over the limit. Data held as a stand-in has its own limit.
    pub(super) fn truncate_logs(&mut self, step: &mut Step<'_>) {
        let locals =
            self.partitions.iter().flatten().filter(|local| local.is_replica() && !self.jobs.is_busy(local.id));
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
            self.transact_or_warn(step, partition, |p, txn| p.truncate_log(txn));
            let left = self.partitions[usize::from(partition.number())].as_ref().map_or(0, |local| local.log_bytes());
            total_bytes = total_bytes.saturating_sub(bytes.saturating_sub(left));
        }
    }

    pub(super) fn send_clock(
        &mut self,
        step: &mut Step<'_>,
        view: &View,
        partition: PartitionId,
        to: NodeId,
        wants_reply: bool,
    ) {
        let Some(local) = self.partitions[usize::from(partition.number())].as_mut() else { return };
        let clock = local.clock().clone();
        let placement = view.placement_of(partition);
        local.peers.entry(to).or_default().last_sent_clock = Some((placement, clock.clone()));
        let replicas = view.replicas(partition);
        let note = ClockNote {
            ask: wants_reply,
            counts_you: replicas.contains(to),
            retired: local.minted_if_empty(),
            placement,
            serves: replicas.serving.contains(&self.me.node) && !self.needs_bootstrap.contains(&partition),
        };
        self.emit_after(
            step,
            WaitFor::OnDisk(self.last_batch_of(partition)),
            Action::Send(to, Message::Clock(partition, note, clock)),
        );
    }

    pub(super) fn on_clock(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        partition: PartitionId,
        note: ClockNote,
        clock: Context,
    ) {
        let Some(view) = self.view.clone() else { return };
        let waits_for_relay = self.leaves_pull_to_relay(&view, partition, from);
        let Some(local) = self.partitions[usize::from(partition.number())].as_mut() else { return };
        if local.roster.departed.contains_key(&from) {
            return;
        }
        let is_behind = !local.clock().has_all_of(&clock);
        local.record_clock(from, clock, note, step.now.wall_ms);
        self.sample_zone_lag(&view, partition, None);
        let has_stopped_serving = note.placement == view.placement_of(partition) && !note.serves;
        if has_stopped_serving {
            self.drop_previous_owner(step, partition, from);
        }
        let Some(local) = self.partitions[usize::from(partition.number())].as_mut() else { return };
        let is_idle = local.inbound().is_none() && !local.is_pulling();
        if note.ask {
            self.send_clock(step, &view, partition, from, false);
        }
        if is_behind && is_idle && !waits_for_relay && view.replicas(partition).contains(self.me.node) {
            self.pull(step, partition, from);
        }
        self.transact_or_warn(step, partition, |p, txn| p.advance_stability(txn));
        self.try_finish_move(step, partition);
        self.queue_sweep_if_due(step, &view, partition);
    }

    /// Answers whether this node has fenced an actor, and with the events that it has of it.
    pub(super) fn on_close(&mut self, step: &mut Step<'_>, from: NodeId, partition: PartitionId, actor: Actor) {
        let Some(local) = self.partitions[usize::from(partition.number())].as_ref() else { return };
        if local.roster.has_fenced(&actor) {
            let closed = Action::Send(from, Message::Closed(partition, actor, local.clock().until(&actor)));
            self.emit_after(step, WaitFor::OnDisk(self.last_batch_of(partition)), closed);
        }
    }

    fn pull(&mut self, step: &mut Step<'_>, partition: PartitionId, from: NodeId) {
        let Some(local) = self.partitions[usize::from(partition.number())].as_mut() else { return };
        local.start_pull(from, step.now.mono_ms);
        step.out.push(Action::Send(from, Message::Pull(partition, local.clock().clone())));
    }

    pub(super) fn on_pull(&mut self, step: &mut Step<'_>, from: NodeId, partition: PartitionId, clock: &Context) {
        let Some(view) = self.view.clone() else { return };
        let now_ms = step.now.mono_ms;
        let request = RepairRequest::Missing(clock.clone());
        if self.repairs_in_flight.is_in_flight(from, partition, &request, now_ms) {
            return;
        }
        let backlog = self.transact_or_warn(step, partition, |p, txn| {
            Ok((p.backlog(txn, clock)?, p.clock().clone(), p.residual().clone()))
        });
        // Send only durable state: the receiver will rely on it.
        let until = WaitFor::OnDisk(self.last_batch_of(partition));
        match backlog {
            None => {}
            Some((Backlog::None, ..)) => self.send_clock(step, &view, partition, from, false),
            Some((Backlog::Stream, ..)) => step.out.push(Action::Send(from, Message::MustStream(partition))),
            Some((Backlog::Keys(keys, more), own, residual)) => {
                self.repairs_in_flight.record(from, partition, request, now_ms);
                let missing = Message::Missing(
                    partition,
                    Box::new(MissingKeys { keys, clock: own, residual, more, asked_with: clock.clone() }),
                );
                self.emit_after(step, until, Action::Send(from, missing));
            }
        }
    }

    pub(super) fn on_missing(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        partition: PartitionId,
        missing: MissingKeys,
    ) {
        let is_owner = self.view.as_ref().is_some_and(|view| view.replicas(partition).contains(self.me.node));
        let local = self.partitions[usize::from(partition.number())].as_ref();
        // A late answer to a pull from before the partition was dropped or lost assumes state that is gone.
        let is_expected =
            local.is_some_and(|local| local.is_pulling_from(from) && local.clock().covers(&missing.asked_with));
        if !is_owner || !is_expected {
            return;
        }
        for (_, state) in missing.keys.iter().flat_map(|key| &key.cells) {
            self.observe_hlc(crdt::reading::latest(&state.live), step.now.wall_ms);
        }
        let merged = self.transact_or_warn(step, partition, |p, txn| {
            p.finish_pull(from);
            let joined = p.apply_missing(txn, &missing)?;
            if !missing.more {
                p.mark_complete();
            }
            Ok(joined)
        });
        let Some(joined) = merged else { return };
        self.report_merges(step, from, joined);
        if missing.more {
            self.pull(step, partition, from);
        } else {
            // Report the new clock at once: the peer may be waiting for it.
            if let Some(view) = self.view.clone() {
                self.send_clock(step, &view, partition, from, false);
                if view.is_remote(from) {
                    self.notify_own_zone(step, &view, partition);
                }
            }
            self.try_finish_move(step, partition);
        }
    }

    /// The source has damaged records in the requested range.
    pub(super) fn on_unreadable(&mut self, from: NodeId, partition: PartitionId) {
        let Some(local) = self.partitions[usize::from(partition.number())].as_mut() else { return };
        if local.inbound().is_some_and(|(source, ..)| source == from) {
            local.abandon_stream();
            local.damaged_peer = Some(from);
        }
    }

    pub(super) fn on_must_stream(&mut self, step: &mut Step<'_>, from: NodeId, partition: PartitionId) {
        let serving = |view: &Arc<View>| view.replicas(partition).serving.contains(&self.me.node);
        let has_fallen_behind = self.view.as_ref().is_some_and(serving) && !self.needs_bootstrap.contains(&partition);
        let Some(local) = self.partitions[usize::from(partition.number())].as_mut() else { return };
        local.finish_pull(from);
        // Skip a source with damaged records only once: it may have the only copy, and be repaired by the next try.
        if local.inbound().is_none() && local.damaged_peer.take() != Some(from) {
            local.begin_stream(from, step.now.mono_ms, has_fallen_behind);
            step.out.push(Action::Send(from, Message::Stream(partition, None)));
        }
    }

    pub(super) fn on_streamed(
        &mut self,
        step: &mut Step<'_>,
        from: NodeId,
        partition: PartitionId,
        range: &StreamedRange,
    ) {
        let now_ms = step.now.mono_ms;
        for (_, state) in range.keys.iter().flat_map(|key| &key.cells) {
            self.observe_hlc(crdt::reading::latest(&state.live), step.now.wall_ms);
        }
        let merged = self.transact_or_warn(step, partition, |p, txn| p.apply_range(txn, from, range, now_ms));
        let Some(Some((joined, is_complete))) = merged else { return };
        self.report_merges(step, from, joined);
        if is_complete {
            self.sync_partition(step, partition.number());
        } else {
            step.out.push(Action::Send(from, Message::Stream(partition, range.upto.clone())));
        }
    }

    /// Requests a lost range again, and abandons the stream if its source is unreachable or stalled.
    fn watch_stream(&mut self, step: &mut Step<'_>, view: &View, partition: PartitionId) {
        let Some(local) = self.partitions[usize::from(partition.number())].as_mut() else { return };
        let Some((source, cursor, last_seen_ms)) = local.inbound() else { return };
        let silence_ms = step.now.mono_ms.saturating_sub(last_seen_ms);
        if !view.alive.contains(&source) || silence_ms > STREAM_STALL_MS {
            local.abandon_stream();
        } else if silence_ms > ANSWER_TIMEOUT_MS {
            step.out.push(Action::Send(source, Message::Stream(partition, cursor.cloned())));
        }
    }

    /// Clears the skipped-layout flag once this node has caught up with the reachable holders, and the absence flag
    /// if a majority of the owners is reachable too.
    fn clear_stale_flags(&mut self, view: &View, partition: PartitionId, now_ms: u64) {
        let me = self.me.node;
        let replicas = view.replicas(partition);
        let local = self.partitions[usize::from(partition.number())].as_mut();
        let Some(local) = local.filter(|local| local.has_skipped_layout || local.is_catching_up) else { return };
        let is_holder = |node: &&NodeId| **node != me && (replicas.contains(**node) || replicas.former.contains(node));
        if view.alive.iter().filter(is_holder).all(|node| local.has_caught_up_with(node)) {
            let reachable = replicas.serving.iter().filter(|node| view.alive.contains(node)).count();
            local.is_catching_up &= reachable < usize::from(replicas.majority());
            local.has_skipped_layout = false;
            // Right after a start, live owners have not reported yet.
            local.resumed_at_ms.take_if(|since_ms| reachable > 1 || now_ms > *since_ms + 2 * SILENCE_MS);
        }
    }

    /// Announces that the bootstrap is complete, or drops a partition that this node no longer owns, once that is safe.
    fn try_finish_move(&mut self, step: &mut Step<'_>, partition: PartitionId) {
        let Some(view) = self.view.clone() else { return };
        self.clear_stale_flags(&view, partition, step.now.mono_ms);
        let Some(local) = self.partitions[usize::from(partition.number())].as_ref() else { return };
        let me = self.me.node;
        let replicas = view.replicas(partition);
        let placement = view.placement_of(partition);
        // Ignore reports made under older layouts, or by a node that does not serve under the current ones.
        let is_covered = |node: &&NodeId| {
            let relies_on = |peer: &Peer| peer.sees_me_as_replica && peer.serves_under(placement);
            local.peers.get(node).is_some_and(|peer| relies_on(peer) && local.clock().has_all_of(&peer.clock))
        };
        if bootstraps_without_majority(&view, partition)
            && local.inbound().is_none()
            && local.covers_live_holders(&view)
        {
            let filled = Action::Filled(partition, view.placement);
            self.emit_after(step, WaitFor::OnDisk(self.last_batch_of(partition)), filled);
        } else if replicas.filling.contains(&me) && replicas.serving.is_empty() {
            // No node serves the partition: its targets have all announced that they may have lost it. A node starts
            // serving once it has everything that every member has reported. Each report must date from when its sender
            // saw no serving node, to which it could have handed data off since. A node that has set its records aside
            // cannot report what it had.
            let has_reported = |node: &NodeId| {
                local.has_caught_up_with(node)
                    && local.peers.get(node).is_some_and(|peer| peer.layout_digest == placement)
            };
            let mut others = view.members.current().map(|(node, _)| node).filter(|node| **node != me);
            let is_known = !view.members.are_yet_to_join()
                && view.members.current().all(|(_, member)| !member.lost.contains(partition))
                && others.all(|node| view.alive.contains(node) && has_reported(node));
            if is_known && local.inbound().is_none() {
                let filled = Action::Filled(partition, view.placement);
                self.emit_after(step, WaitFor::OnDisk(self.last_batch_of(partition)), filled);
            }
        } else if replicas.filling.contains(&me) && local.inbound().is_none() {
            // Catch up with every reachable owner, and with enough owners that no acknowledged write is missed.
            let caught_up: Vec<NodeId> = replicas.serving.iter().filter(is_covered).copied().collect();
            let mut reachable = replicas.serving.iter().filter(|node| view.alive.contains(node));
            // If copies were lost, the serving owners may be less than a majority. The rest of that majority may be
            // bootstrapping too.
            let has_lost = replicas.owners_with_lost() > replicas.owners();
            let mut others = replicas.filling.iter().chain(&replicas.former).filter(|node| **node != me && has_lost);
            let covers_the_rest = others.all(|node| !view.alive.contains(node) || local.has_caught_up_with(node));
            if replicas.reached(&caught_up, replicas.majority())
                && reachable.all(|node| caught_up.contains(node))
                && covers_the_rest
            {
                let filled = Action::Filled(partition, view.placement);
                self.emit_after(step, WaitFor::OnDisk(self.last_batch_of(partition)), filled);
            }
        } else if !replicas.contains(me) && local.holds_anything() {
            // Keep the copy while replicas are bootstrapping, as few may be serving. A report from before the last view
            // change may describe a disk that has been lost since.
            let holds_all = |node: &NodeId| {
                let peer = local.peers.get(node).filter(|peer| peer.has_fresh_report && peer.serves_under(placement));
                peer.is_some_and(|peer| peer.clock.has_all_of(local.clock()))
            };
            if replicas.filling.is_empty() && !replicas.serving.is_empty() && replicas.serving.iter().all(holds_all) {
                self.transact_or_warn(step, partition, |p, txn| p.drop_all(txn));
                for node in replicas.serving.iter().filter(|node| view.alive.contains(node)) {
                    self.send_clock(step, &view, partition, *node, false);
                }
            }
        }
    }

    /// The partitions this core keeps.
    pub fn share(&self) -> impl Iterator<Item = PartitionId> + '_ {
        (0..PARTITIONS).filter(|n| self.partitions[usize::from(*n)].is_some()).filter_map(PartitionId::new)
    }
}
