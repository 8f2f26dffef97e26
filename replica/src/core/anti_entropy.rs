//! Anti-entropy: replicas exchange clocks, and pull or stream the events that they lack. Nothing is sent once all replicas
//! know that their clocks are equal.
//!
//! If replica B has missed a write that A holds:
//!
//! 1. In its next round, A sends its clock to each peer that is not known to agree ([`Core::sync_partition`]).
//! 2. B finds dots in it that it lacks ([`Core::on_clock`]), and sends what it has ([`Core::pull`]).
//! 3. A looks the missing dots up in its log, and sends the current state of their cells in pages ([`Core::on_pull`]).
//!    If the log does not reach back that far, B asks for the whole partition as a stream ([`Core::on_must_stream`]).
//! 4. B stores the pages, and applies them in causal order ([`Core::on_page`]).
//! 5. B reports its new clock ([`Core::on_transfer_end`]). Dots that all replicas have are *stable*, and leave the log.
//!
//! Any of these messages may be lost. The clocks are then not known to agree, so a later round tries again.

mod cleanup;
mod pull;
mod stale;

use std::collections::BTreeSet;

use crate::context::Context;
use crate::core::moves::bootstraps_without_majority;
use crate::core::{ANSWER_TIMEOUT_MS, Action, Core, TurnState};
use crate::id::{Actor, NodeId, PartitionId};
use crate::layout::View;
use crate::message::{ClockNote, Message};

impl Core {
    /// Runs one anti-entropy round for a partition.
    pub(super) fn sync_partition(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        self.resume_patches(turn, partition);
        let Some(view) = self.view.clone() else { return };
        // A job is working on a copy of the partition's state.
        if self.jobs.is_busy(partition) {
            return;
        }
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

        // Only one pull runs at a time, so a lost one would block all repair.
        local.time_out_pull(turn.now.mono_ms, ANSWER_TIMEOUT_MS);
        self.collect_garbage(turn, &view, partition);
        self.clear_stale_flags(&view, partition, turn.now.mono_ms);
        self.apply_cancellations(turn, partition);
        self.claim_ahead(turn, &view, partition);
        self.survey_members(turn, &view, partition);

        // The only holder of a partition has no peer to compare with.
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

    /// Iterates over the previous owners that have not told this owner yet that they have stopped serving.
    fn unconfirmed_owners(&self, partition: PartitionId) -> impl Iterator<Item = NodeId> + '_ {
        static NO_NODES: BTreeSet<NodeId> = BTreeSet::new();
        let nodes = if self.is_replica(partition) { self.previous_owners.of(partition) } else { &NO_NODES };
        nodes.iter().copied()
    }

    /// Asks for the clocks and fence reports that counter resets and retired incarnations wait for.
    fn request_stability_reports(&mut self, turn: &mut TurnState<'_>, view: &View, partition: PartitionId) {
        let Some(local) = self.partitions.get(partition) else { return };
        let to_poll = if self.is_replica(partition) { local.nodes_to_poll() } else { BTreeSet::new() };
        let to_close = local.missing_fence_reports();
        for node in to_poll {
            if view.alive.contains(&node) {
                self.send_clock(turn, view, partition, node, true);
            }
        }
        for (node, actor) in to_close {
            if view.alive.contains(&node) {
                turn.out.push(Action::Send(node, Message::Close(partition, actor)));
            }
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
            // The peer needs this node's latest clock too, to pull and to prune its log.
            let Some((sent_placement, sent_clock)) = &peer.last_sent_clock else { return false };
            if *sent_placement != placement || sent_clock != local.clock() {
                return false;
            }
            // A node that is not a replica receives no further writes.
            let is_covered = if is_owner { peer.clock == *local.clock() } else { peer.clock.has_all_of(local.clock()) };
            is_covered
                && peer.placement_digest == placement
                && (peer.is_serving || !replicas.serving.contains(node))
                && (peer.sees_me_as_replica || !is_owner)
                && (peer.has_fresh_report || !needs_peer_clocks)
        };

        let is_reachable_peer = |node: &NodeId| *node != self.me.node && view.alive.contains(node);
        let mut peers = BTreeSet::new();
        let mut add_if_unsynced = |node: NodeId| {
            if !is_in_sync(&node) && is_reachable_peer(&node) {
                peers.insert(node);
            }
        };
        for node in replicas.all() {
            add_if_unsynced(node);
        }
        if polls_all_members {
            for node in &view.alive {
                add_if_unsynced(*node);
            }
        }
        if polls_former {
            for node in &replicas.former {
                add_if_unsynced(*node);
            }
        }
        // A previous owner is asked even if the clocks agree, since its reply tells whether it still serves.
        for node in self.unconfirmed_owners(partition) {
            if is_reachable_peer(&node) {
                peers.insert(node);
            }
        }
        peers
    }

    /// Sends the partition's clock to a peer, with this node's view of their roles.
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
        // The peer may prune its log or drop its copy because of this clock, so a crash must not take it back.
        self.emit_when_on_disk(turn, partition, Action::Send(to, Message::Clock(partition, note, clock)));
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
        // A returning node gets the clocks of all partitions at once, and requests queue behind them. It prunes after its pull.
        let defers_pruning = is_behind && local.catch_up.may_be_stale;
        let is_idle = local.can_pull() && self.may_pull(partition);
        if note.ask {
            // The reply asks for none in return, which ends the exchange.
            self.send_clock(turn, &view, partition, from, false);
        }
        if is_behind && is_idle && !waits_for_relay && view.replicas(partition).contains(self.me.node) {
            self.pull(turn, partition, from);
        }

        // This may be the last clock that the pruning of the log, or a move, has waited for.
        if !defers_pruning {
            self.transact_or_warn(turn, partition, |local, txn| local.advance_stability(txn));
        }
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
}
