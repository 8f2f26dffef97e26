//! Merges the member lists and heartbeats that other nodes send.

use std::net::SocketAddr;

use crate::cluster::Cluster;
use crate::cluster::interface::{ClusterAction, Gossip, LAST_VERSION};
use crate::digest::hash_of;
use crate::id::{Incarnation, NodeId};
use crate::layout::{Member, Members};

impl Cluster {
    /// Gossip has come in.
    pub fn receive(&mut self, from: NodeId, gossip: Gossip, now_ms: u64, out: &mut Vec<ClusterAction>) {
        if !gossip.is_sound() {
            return;
        }
        self.heard(from, now_ms, out);
        match gossip {
            Gossip::Beat { digest, hears_you } => {
                // That a node is not heard which did not speak says nothing of the way to others.
                let counts = hears_you || !self.health.is_bad(now_ms);
                let contact = self.contacts.get_mut(&from).filter(|contact| contact.hears_me != hears_you && counts);
                if let Some(contact) = contact {
                    contact.hears_me = hears_you;
                    self.publish(now_ms, out);
                }
                if digest != self.digest() {
                    out.push(ClusterAction::Send(from, Gossip::List(Box::new(self.members.clone()))));
                    self.tell_decisions(from, out);
                }
            }
            Gossip::List(mut list) => {
                // Whoever is told of a later run of its own steps past that: nobody else may take the room for it.
                let leaves_room =
                    |it: &Member| it.incarnation.0 < Incarnation::LAST.0 / 2 && it.version < LAST_VERSION / 2;
                list.nodes.retain(|node, member| *node == from || leaves_room(member));
                if let Some(replaced) = self.drop_usurpers(from, &mut list) {
                    out.push(ClusterAction::Doubted { by: from, replaced });
                }
                self.merge(*list, now_ms, out);
            }
            Gossip::Detector(word) => self.detect(out, |detector, out| detector.hear(&word, now_ms, out)),
            Gossip::Decided(cluster, decisions) => {
                if self.members.cluster.may_meet(cluster) && self.decisions.merge(&decisions) {
                    self.have_decided(out);
                }
            }
        }
    }

    /// Takes out whoever says that he has taken the place of a node that is heard here; says of which one. If another member
    /// has believed him, so does this one: all have to come to one list. (The story: anybody who reached the peer port had
    /// only to say so, and healthy nodes were sent away one after the other.)
    fn drop_usurpers(&self, from: NodeId, list: &mut Members) -> Option<NodeId> {
        let mut doubted = None;
        let is_member = self.members.current().any(|(node, _)| *node == from);
        list.nodes.retain(|node, member| {
            let known = self.members.nodes.get(node).map(|known| &known.replaces);
            let is_news = |replaced: &&NodeId| !known.is_some_and(|known| known.contains(*replaced));
            let is_heard = |replaced: &&NodeId| *replaced != node && self.view.alive.contains(*replaced);
            let replaced = member.replaces.iter().filter(is_news).find(is_heard);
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
        let own = self.members.nodes.get(&self.me).cloned();
        let theirs_of_me = list.nodes.get(&self.me).map(|member| (member.incarnation, member.peer_address));
        // A node with an old copy of its disk does not know of all.
        let replaced = list.nodes.get(&self.me).map(|member| member.replaces.clone()).unwrap_or_default();
        let mut changed = self.members.merge(&list);
        if let Some(mut own) = own {
            // The same run at another address is that of a copy. The address then tells where the two go on.
            let is_not_mine = |(run, address): &(Incarnation, SocketAddr)| {
                *run > own.incarnation || (*run == own.incarnation && *address != own.peer_address)
            };
            if let Some((later, _)) = theirs_of_me.filter(is_not_mine) {
                // At every meeting another step: two addresses that give the same once do not give it again.
                let chance = hash_of(format!("{} {}", own.peer_address, later.0).as_bytes());
                own.incarnation = later.next(0, chance);
                out.push(ClusterAction::Reincarnate(own.incarnation));
            }
            own.replaces.extend(replaced);
            own.replaces.extend(self.members.before_at(self.me, own.peer_address, self.joined_in));
            // Whoever has this address from now on, has it after this node.
            self.joined_in = self.joined_in.min(own.incarnation);
            let known = self.members.nodes.get(&self.me).map_or(0, |member| member.version);
            if self.members.nodes.get(&self.me) != Some(&own) {
                own.version = own.version.max(known) + 1;
                self.members.nodes.insert(self.me, own);
                changed = true;
            }
        }
        if changed {
            self.changed = true;
            self.connect(out);
            self.publish(now_ms, out);
            self.tell_all(out);
            self.share_out(now_ms, out);
        }
    }
}
