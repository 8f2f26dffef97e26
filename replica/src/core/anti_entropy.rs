//! Anti-entropy: replicas exchange clocks, and pull or stream the events that they lack. Nothing is sent once all replicas
//! know that their clocks are equal.
//!
//! If replica B has missed a write that A holds:
//!
//! 1. In its next round, A sends its clock to each peer that is not known to agree ([`Core::sync_partition`](crate::Core::sync_partition)).
//! 2. B finds dots in it that it lacks ([`Core::on_clock`](crate::Core::on_clock)), and sends what it has ([`Local::pull`]).
//! 3. A looks the missing dots up in its log, and sends the current state of their cells in pages ([`AntiEntropy::on_pull`]).
//!    If the log does not reach back that far, B asks for the whole partition as a stream ([`AntiEntropy::on_must_stream`]).
//! 4. B stores the pages, and applies them in causal order ([`Receiver::on_page`]).
//! 5. B reports its new clock ([`Receiver::on_transfer_end`]). Dots that all replicas have are *stable*, and leave the log.
//!
//! Any of these messages may be lost. The clocks are then not known to agree, so a later round tries again.
//!
//! Dynamo finds missed writes by comparing Merkle trees. Here those only [verify](merkle) that equal clocks mean equal data.

mod in_flight;
mod merkle;
mod pull;
mod scrub;
mod streams;
mod zones;

use std::collections::BTreeSet;

use crate::core::Action;
use crate::core::anti_entropy::in_flight::RepairsInFlight;
use crate::core::anti_entropy::scrub::ScrubProgress;
use crate::core::anti_entropy::streams::OutboundStreams;
use crate::core::local::Local;
use crate::core::local::turn_state::TurnState;
use crate::core::ownership::Ownership;
use crate::core::ownership::bootstrap::bootstraps_without_majority;
use crate::core::replicate::Replication;
use crate::id::{Actor, NodeId, PartitionId};
use crate::layout::View;
use crate::message::Message;

#[derive(Debug, Default)]
pub(super) struct AntiEntropyState {
    /// The progress of the background scan that checks stored records against their checksums.
    scrub: ScrubProgress,
    outbound_streams: OutboundStreams,
    /// The last anti-entropy or stream reply sent to each peer, so that it is not resent while in flight.
    repairs_in_flight: RepairsInFlight,
}

/// The state of anti-entropy, with the parts that it calls.
pub(super) struct AntiEntropy<'c> {
    state: &'c mut AntiEntropyState,
    ownership: &'c Ownership,
    replication: &'c mut Replication,
    local: &'c mut Local,
}

impl<'c> AntiEntropy<'c> {
    #[inline(always)]
    pub(super) fn new(
        state: &'c mut AntiEntropyState,
        ownership: &'c Ownership,
        replication: &'c mut Replication,
        local: &'c mut Local,
    ) -> Self {
        Self { state, ownership, replication, local }
    }
}

impl AntiEntropy<'_> {
    /// Returns whether this node has no peer with which to compare a partition.
    pub(super) fn is_only_holder(&self, view: &View, partition: PartitionId) -> bool {
        let replicas = view.replicas(partition);
        let mut holders = replicas.all().chain(self.unconfirmed_owners(partition));
        !replicas.serving.is_empty() && holders.all(|node| node == self.local.me.node)
    }

    /// Sends the partition's clock to each peer that is not known to agree, and asks again for the reports and pages that are late.
    pub(super) fn exchange_clocks(&mut self, turn: &mut TurnState<'_>, view: &View, partition: PartitionId) {
        self.watch_stream(turn, view, partition);
        self.request_stability_reports(turn, view, partition);
        for node in self.unsynced_peers(view, partition) {
            self.local.send_clock(turn, view, partition, node, true);
        }
    }

    /// Iterates over the previous owners that have not told this owner yet that they have stopped serving.
    fn unconfirmed_owners(&self, partition: PartitionId) -> impl Iterator<Item = NodeId> + '_ {
        static NO_NODES: BTreeSet<NodeId> = BTreeSet::new();
        let nodes =
            if self.local.is_replica(partition) { self.ownership.previous_owners_of(partition) } else { &NO_NODES };
        nodes.iter().copied()
    }

    /// Asks for the clocks and fence reports that counter resets and retired incarnations wait for.
    fn request_stability_reports(&mut self, turn: &mut TurnState<'_>, view: &View, partition: PartitionId) {
        let Some(copy) = self.local.partitions.get(partition) else { return };
        let to_poll = if self.local.is_replica(partition) { copy.nodes_to_poll() } else { BTreeSet::new() };
        let to_close = copy.missing_fence_reports();
        for node in to_poll {
            if view.alive.contains(&node) {
                self.local.send_clock(turn, view, partition, node, true);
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
        let Some(copy) = self.local.partitions.get(partition) else { return BTreeSet::new() };
        let replicas = view.replicas(partition);
        let placement = view.placement_of(partition);
        let is_owner = replicas.contains(self.local.me.node);
        let polls_all_members = replicas.serving.is_empty() || bootstraps_without_majority(view, partition);
        // If copies were lost, this node bootstraps from all the other holders.
        let polls_former =
            replicas.filling.contains(&self.local.me.node) && replicas.owners_with_lost() > replicas.owners();
        // A copy is dropped only on fresh reports.
        let can_drop_copy = !is_owner && replicas.filling.is_empty();
        let may_be_stale = copy.catch_up.has_skipped_layout || copy.catch_up.may_be_stale || copy.awaits_reports();
        let needs_peer_clocks = polls_all_members || polls_former || can_drop_copy || may_be_stale;

        let is_in_sync = |node: &NodeId| {
            let Some(peer) = copy.peers.get(node) else { return false };
            // The peer needs this node's latest clock too, to pull and to prune its log.
            let Some((sent_placement, sent_clock)) = &peer.last_sent_clock else { return false };
            if *sent_placement != placement || sent_clock != copy.clock() {
                return false;
            }
            // A node that is not a replica receives no further writes.
            let is_covered = if is_owner { peer.clock == *copy.clock() } else { peer.clock.has_all_of(copy.clock()) };
            if !is_covered || peer.placement_digest != placement {
                return false;
            }
            let disagrees_on_its_role = replicas.serving.contains(node) && !peer.is_serving;
            let disagrees_on_my_role = is_owner && !peer.sees_me_as_replica;
            if disagrees_on_its_role || disagrees_on_my_role {
                return false;
            }
            peer.has_fresh_report || !needs_peer_clocks
        };

        let is_reachable_peer = |node: &NodeId| *node != self.local.me.node && view.alive.contains(node);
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

    /// Answers whether this node has fenced an actor, and with the events that it has received of it.
    pub(super) fn on_close(&mut self, turn: &mut TurnState<'_>, from: NodeId, partition: PartitionId, actor: Actor) {
        let Some(copy) = self.local.partitions.get(partition) else { return };
        if copy.cluster.roster.has_fenced(&actor) && !copy.may_gain_events_of(&actor) {
            let closed = Action::Send(from, Message::Closed(partition, actor, copy.received_dots().until(&actor)));
            self.local.emit_when_on_disk(turn, partition, closed);
        }
    }
}
