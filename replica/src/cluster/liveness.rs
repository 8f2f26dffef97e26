//! Heartbeats: a node counts as alive while it and this node hear each other.
//!
//! In a large cluster a node *watches* only its neighbours, and members whose state is in doubt. The others count as alive
//! until their connection closes or the failure detector suspects them.

use std::collections::BTreeSet;

use crate::cluster::interface::{ClusterAction, Gossip};
use crate::cluster::{Cluster, SILENCE_MS};
use crate::failure_detection::{Detector, Opinion, Word};
use crate::id::{NodeId, PartitionId};

/// Up to this many members, every node watches all others.
pub const FULL_MESH_NODES: usize = 16;
/// The silence after which a node is unreachable although others hear it: the link has failed.
pub(super) const LINK_UNREACHABLE_AFTER_MS: u64 = 2_500;

/// The state of the link to another node, in both directions.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerLink {
    last_seen_ms: u64,
    /// Whether its last heartbeat said that it hears this node.
    pub(super) peer_hears_us: bool,
}

impl Cluster {
    /// Handles a new connection to a node, which may not know this one yet.
    pub fn linked(&mut self, node: NodeId, now_ms: u64, out: &mut Vec<ClusterAction>) {
        if self.members.are_yet_to_join() {
            self.seeds.insert(node);
        }
        out.push(ClusterAction::Send(node, self.heartbeat(node, now_ms)));
        self.send_list(node, out);
    }

    /// Records that a message of any kind has arrived from a node.
    pub fn heard(&mut self, from: NodeId, now_ms: u64, out: &mut Vec<ClusterAction>) {
        let before = self.peer_links.get(&from).copied();
        let peer_hears_us = before.is_some_and(|link| link.peer_hears_us);
        self.peer_links.insert(from, PeerLink { last_seen_ms: now_ms, peer_hears_us });
        if before.is_none_or(|link| !self.is_recently_seen(from, link, now_ms)) {
            // The peer needs this heartbeat to count this node as alive.
            out.push(ClusterAction::Send(from, self.heartbeat(from, now_ms)));
        }
        // A removed or replaced node gets the list only when its digest differs, not on every message.
        let is_member = || self.members.current().any(|(node, _)| *node == from);
        if before.is_none() || (peer_hears_us && !self.view.alive.contains(&from) && is_member()) {
            self.send_list(from, out);
            self.publish(now_ms, out);
        }
    }

    /// Handles the loss of the connection to or from a node.
    pub fn lost(&mut self, node: NodeId, now_ms: u64, out: &mut Vec<ClusterAction>) {
        self.peer_links.remove(&node);
        self.publish(now_ms, out);
    }

    pub(super) fn run_detector(
        &mut self,
        out: &mut Vec<ClusterAction>,
        work: impl FnOnce(&mut dyn Detector, &mut Vec<Word>),
    ) {
        let mut messages = Vec::new();
        work(self.detector.as_mut(), &mut messages);
        out.extend(messages.into_iter().map(|(to, message)| ClusterAction::Send(to, Gossip::Detector(message))));
    }

    /// Returns whether the node was heard recently. The timeout is longer if others hear the node, or if this node has
    /// stalled.
    fn is_recently_seen(&self, node: NodeId, link: PeerLink, now_ms: u64) -> bool {
        let timeout_ms = match self.detector.opinion(node) {
            Opinion::Alive => LINK_UNREACHABLE_AFTER_MS,
            Opinion::Doubtful | Opinion::Down => SILENCE_MS,
        };
        // After a stall, a message from one peer can be handled before the tick that credits all others with that time.
        let silence_ms = now_ms.saturating_sub(link.last_seen_ms + self.local_health.current_stall_ms(now_ms));
        silence_ms < timeout_ms * self.local_health.timeout_percent() / 100
    }

    /// Sends heartbeats and checks timeouts. Call it every [`HEARTBEAT_MS`](crate::HEARTBEAT_MS).
    pub fn tick(&mut self, now_ms: u64, out: &mut Vec<ClusterAction>) {
        let stall_ms = self.local_health.tick(now_ms);
        for link in self.peer_links.values_mut() {
            link.last_seen_ms = (link.last_seen_ms + stall_ms).min(now_ms);
        }
        let unwatched: Vec<NodeId> = self.peer_links.keys().copied().filter(|node| !self.watches(*node)).collect();
        for node in unwatched {
            self.peer_links.entry(node).and_modify(|link| link.last_seen_ms = now_ms);
        }
        let stretch_percent = self.local_health.timeout_percent();
        self.run_detector(out, |detector, out| detector.tick(now_ms, stretch_percent, out));
        self.publish(now_ms, out);
        self.repeat_probes(now_ms, out);
        self.commit_equal_shares(now_ms, out);
        // A seed is not in this node's list, so no heartbeat would make up for a lost introduction.
        if self.members.are_yet_to_join() {
            self.seeds.clone().into_iter().for_each(|seed| self.linked(seed, now_ms, out));
        }
        let digest = self.digest();
        for (node, _) in self.members.current().filter(|(node, _)| **node != self.me && self.watches(**node)) {
            let hears_you = self.is_receiving_from(*node, now_ms);
            out.push(ClusterAction::Send(*node, Gossip::Beat { digest, hears_you }));
        }
    }

    /// Returns whether a member always gets this node's heartbeats. In a large cluster only those do that share a
    /// partition with it, and the two that are next to it in the order of ids.
    #[must_use]
    pub fn is_neighbour(&self, node: NodeId) -> bool {
        self.heartbeat_peers.as_ref().is_none_or(|neighbours| neighbours.contains(&node))
    }

    pub(super) fn watches(&self, node: NodeId) -> bool {
        self.is_neighbour(node) || !self.view.alive.contains(&node) || self.detector.opinion(node) != Opinion::Alive
    }

    pub(super) fn choose_neighbours(&mut self) {
        let ring: Vec<NodeId> = self.members.current().map(|(node, _)| *node).collect();
        self.heartbeat_peers = ring.binary_search(&self.me).ok().filter(|_| ring.len() > FULL_MESH_NODES).map(|at| {
            let mut neighbours = BTreeSet::from([1, ring.len() - 1].map(|step| ring[(at + step) % ring.len()]));
            for replicas in PartitionId::all().map(|partition| self.view.replicas(partition)) {
                let holders = || replicas.all().chain(replicas.former.iter().copied());
                if holders().any(|node| node == self.me) {
                    neighbours.extend(holders());
                }
            }
            neighbours
        });
    }

    pub(super) fn is_receiving_from(&self, node: NodeId, now_ms: u64) -> bool {
        self.peer_links.get(&node).is_some_and(|link| self.is_recently_seen(node, *link, now_ms))
    }

    /// Returns the time since anything arrived from a connected node.
    pub(super) fn silence_ms(&self, node: NodeId, now_ms: u64) -> u64 {
        self.peer_links.get(&node).map_or(0, |link| now_ms.saturating_sub(link.last_seen_ms))
    }

    fn heartbeat(&self, to: NodeId, now_ms: u64) -> Gossip {
        Gossip::Beat { digest: self.digest(), hears_you: self.is_receiving_from(to, now_ms) }
    }
}
