//! Gossip-based membership: each node writes its own entry of the member list, and merges the lists that other nodes send.
//!
//! A heartbeat has a digest of its sender's list. Where the digests differ, the nodes exchange their lists, and each keeps the
//! newer entry of every node. The committed layouts travel in the same list.
//!
//! In Dynamo, a node reconciles its list with one random peer each second, and an operator adds and removes nodes. Here a change
//! reaches all neighbours with the next heartbeat, and a node joins by connecting to any member. As in Dynamo, a failure removes no member.

use crate::cluster::Cluster;
use crate::cluster::interface::{ClusterAction, Gossip, MAX_VERSION};
use crate::digest::hash_of;
use crate::id::{Incarnation, NodeId};
use crate::layout::{Member, Members};

impl Cluster {
    /// Handles gossip from another node.
    pub fn receive(&mut self, from: NodeId, gossip: Gossip, now_ms: u64, out: &mut Vec<ClusterAction>) {
        if !gossip.is_sound() {
            return;
        }
        self.heard(from, now_ms, out);
        match gossip {
            Gossip::Beat { digest, hears_you } => {
                self.on_heartbeat(from, digest, hears_you, now_ms, out);
                if !self.watches(from) {
                    out.push(ClusterAction::Send(from, Gossip::Echo { digest: self.digest() }));
                }
            }
            Gossip::Echo { digest } => self.on_heartbeat(from, digest, true, now_ms, out),
            Gossip::Ping(ping) => self.on_ping(from, ping, now_ms, out),
            Gossip::Probe(probe) => self.on_probe(from, probe, now_ms, out),
            Gossip::List(mut list) => {
                // A node that hears of a later incarnation of itself must step past it, so third parties may not use up
                // the range.
                let leaves_room =
                    |it: &Member| it.incarnation.0 < Incarnation::MAX.0 / 2 && it.version < MAX_VERSION / 2;
                list.nodes.retain(|node, member| *node == from || leaves_room(member));
                if let Some(replaced) = self.drop_false_replacements(from, &mut list) {
                    out.push(ClusterAction::Doubted { by: from, replaced });
                }
                self.merge(*list, now_ms, out);
            }
            Gossip::Detector(message) => self.run_detector(out, |detector, out| detector.hear(&message, now_ms, out)),
            Gossip::Decided(cluster, decisions) => {
                if self.members.cluster.may_meet(cluster) && self.metadata.merge(&decisions) {
                    match self.heartbeat_peers {
                        None => self.publish_metadata(out),
                        Some(_) => self.apply_metadata(out),
                    }
                }
            }
        }
    }

    fn on_heartbeat(&mut self, from: NodeId, digest: u64, hears_you: bool, now_ms: u64, out: &mut Vec<ClusterAction>) {
        // If this node stalled, a peer that did not hear it is no evidence of a failed link.
        let counts = hears_you || !self.local_health.has_stalled(now_ms);
        if let Some(link) = self.peer_links.get_mut(&from).filter(|link| link.peer_hears_us != hears_you && counts) {
            link.peer_hears_us = hears_you;
            self.publish(now_ms, out);
        }
        if digest != self.digest() {
            self.send_list(from, out);
            if self.zones.is_empty() {
                self.send_metadata(from, out);
            }
        }
    }

    /// Sends the member list. Declared zones go first, so that no layout is planned without them.
    pub(super) fn send_list(&self, to: NodeId, out: &mut Vec<ClusterAction>) {
        if !self.zones.is_empty() {
            self.send_metadata(to, out);
        }
        out.push(ClusterAction::Send(to, Gossip::List(Box::new(self.members.clone()))));
    }

    /// Removes entries that claim to replace a node that is alive here, and returns one such node. Otherwise any
    /// process that reaches the peer port could evict healthy nodes. A claim that another member has accepted is kept,
    /// because all member lists must converge.
    fn drop_false_replacements(&self, from: NodeId, list: &mut Members) -> Option<NodeId> {
        let mut doubted = None;
        let is_member = self.members.current().any(|(node, _)| *node == from);
        list.nodes.retain(|node, member| {
            let known = self.members.nodes.get(node).map(|known| &known.replaces);
            let is_new = |replaced: &&NodeId| !known.is_some_and(|known| known.contains(*replaced));
            let is_alive = |replaced: &&NodeId| *replaced != node && self.view.alive.contains(*replaced);
            let replaced = member.replaces.iter().filter(is_new).find(is_alive);
            let replaced = replaced.filter(|_| *node == from || !is_member);
            doubted = doubted.or(replaced.copied());
            replaced.is_none()
        });
        doubted
    }

    fn merge(&mut self, list: Members, now_ms: u64, out: &mut Vec<ClusterAction>) {
        if !self.members.cluster.may_meet(list.cluster) {
            return;
        }
        // Taken before the merge, which may overwrite it with a peer's version.
        let mut own = self.own().clone();
        let mut changed = self.members.merge(&list);
        if let Some(theirs) = list.nodes.get(&self.me) {
            // The same incarnation at another address is a copy of this node. The address picks each copy's next
            // incarnation.
            let is_copy = theirs.incarnation == own.incarnation && theirs.peer_address != own.peer_address;
            if theirs.incarnation > own.incarnation || is_copy {
                // The step differs at each meeting, so two addresses that collide once do not keep colliding.
                let random = hash_of(format!("{} {}", own.peer_address, theirs.incarnation.0).as_bytes());
                own.incarnation = theirs.incarnation.next(0, random);
                debug_assert!(own.incarnation > theirs.incarnation, "a sound incarnation has a successor");
                out.push(ClusterAction::Reincarnate(own.incarnation));
            }
            // A node restored from an old disk may not know every node that it replaced.
            own.replaces.extend(&theirs.replaces);
        }
        own.replaces.extend(self.members.predecessors_at(self.me, own.peer_address, self.join_incarnation));
        // A later member at this address is this node's successor, not its predecessor.
        self.join_incarnation = self.join_incarnation.min(own.incarnation);
        let merged = self.own_mut();
        if *merged != own {
            own.version = own.version.max(merged.version) + 1;
            debug_assert!(own.is_newer_than(merged), "a node's own incarnation and version only rise");
            *merged = own;
            changed = true;
        }
        if changed {
            self.has_member_changes = true;
            self.connect(out);
            self.publish(now_ms, out);
            // In a large cluster, other nodes' updates spread by the digests in heartbeats.
            if self.heartbeat_peers.is_none() {
                self.broadcast_members(out);
            }
            self.commit_equal_shares(now_ms, out);
        }
    }
}
