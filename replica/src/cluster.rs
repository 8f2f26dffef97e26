//! Cluster membership: joining, gossip of the member list, and liveness.
//!
//! Like the core, this is a state machine that takes events and returns actions. A member that is unreachable,
//! or reports that it does not hear this node, is skipped until both hear each other again. Liveness never
//! changes ownership.

mod automatic;
mod gossip;
pub(crate) mod interface;
mod liveness;
mod metadata;
pub(crate) mod pings;
mod probes;
mod replacement;
mod staging;
mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use crate::cluster::interface::{ClusterAction, Gossip};
use crate::cluster::liveness::PeerLink;
use crate::cluster_metadata::Decisions;
use crate::failure_detection::{Detector, Health, Swim};
use crate::id::{Actor, ClusterId, Incarnation, NodeId, PartitionId};
use crate::layout::{LayoutChange, Member, Members, PartitionSet, Presence, View};

pub use liveness::FULL_MESH_NODES;
pub use pings::PING_MS;

/// The silence after which a node is unreachable, if other nodes do not hear it either.
pub const SILENCE_MS: u64 = 1_500;

/// The membership state machine of one node.
#[derive(Debug)]
#[doc(alias = "membership", alias = "ring")]
pub struct Cluster {
    me: NodeId,
    /// This node's incarnation when it joined. It replaces members that had its address in an earlier one.
    join_incarnation: Incarnation,
    members: Members,
    /// The nodes that this one has heard from, until their connection is lost.
    peer_links: BTreeMap<NodeId, PeerLink>,
    /// The nodes that it has connected to before it had joined.
    seeds: BTreeSet<NodeId>,
    pings: pings::Pings,
    probes: probes::Probes,
    detector: Box<dyn Detector>,
    /// Tracks this node's own stalls, which lengthen its failure detection timeouts.
    local_health: Health,
    /// The members, partition owners and live nodes, as last computed.
    view: Arc<View>,
    /// Whether `members` has changed since `view` was computed from it.
    has_member_changes: bool,
    /// Layout changes that an operator has staged and not committed.
    staged_changes: Vec<LayoutChange>,
    /// Whether this node may reassign partitions in equal shares when members join, without an operator.
    has_auto_layouts: bool,
    /// Named cluster-wide values that are gossiped to every node.
    metadata: Decisions,
    /// The zones that nodes have declared in `metadata`.
    zones: BTreeMap<NodeId, String>,
    /// The members that always get this node's heartbeats. `None` in a small cluster, where all do.
    heartbeat_peers: Option<BTreeSet<NodeId>>,
}

impl Cluster {
    /// Creates the state machine from this node's own entry and its stored member list, if any.
    ///
    /// A node that joins or restarts holds the partitions that its entry lists. A node that founds a cluster holds all
    /// of them. A joining node replaces the members that had its address.
    #[must_use]
    pub fn new(me: NodeId, mut own: Member, stored: Option<Members>, replicas: u8) -> Self {
        let detector = Box::new(Swim::new(me, own.incarnation));
        let before = stored.as_ref().filter(|kept| kept.nodes.len() > 1).and_then(|kept| kept.nodes.get(&me));
        let join_incarnation = if before.is_some() { Incarnation(0) } else { Incarnation(u32::MAX) };
        own.replaces.extend(before.iter().flat_map(|before| &before.replaces));
        let mut members = stored.unwrap_or_else(|| Members::new(replicas, BTreeMap::new()));
        if members.nodes.is_empty() && own.filled != PartitionSet::none() {
            members.cluster = ClusterId(Some(me.0));
        }
        members.nodes.insert(me, own);
        let view = Arc::new(View::new(me, members.clone(), BTreeSet::from([me])));
        Self {
            me,
            join_incarnation,
            members,
            peer_links: BTreeMap::new(),
            seeds: BTreeSet::new(),
            pings: pings::Pings::default(),
            probes: probes::Probes::default(),
            detector,
            local_health: Health::new(),
            view,
            has_member_changes: false,
            staged_changes: Vec::new(),
            has_auto_layouts: false,
            metadata: Decisions::default(),
            zones: BTreeMap::new(),
            heartbeat_peers: None,
        }
    }

    /// Sets the failure detector. The default is [`Swim`].
    #[must_use]
    pub fn with_detector(self, detector: Box<dyn Detector>) -> Self {
        Self { detector, ..self }
    }

    /// Sets the cluster metadata that the node has stored.
    #[must_use]
    pub fn with_decisions(mut self, decisions: Decisions) -> Self {
        self.metadata = decisions;
        self.update_zones();
        self
    }

    /// Commits a first layout that gives this node every partition, if it founds a cluster.
    ///
    /// Nodes that join later own nothing until the next layout is committed. Has no effect if there are other members
    /// or a layout already.
    #[must_use]
    pub fn with_planned_placement(mut self) -> Self {
        let is_alone = self.members.cluster.0.is_some() && self.members.nodes.len() == 1;
        if is_alone
            && self.members.layouts.iter().len() == 0
            && let Ok(first) = self.propose()
        {
            self.members.layouts.commit(self.actor(), first.layout);
            self.view = Arc::new(self.view.followed_by(self.members.clone(), BTreeSet::from([self.me])));
        }
        self
    }

    /// Sets the incarnation in which a restarting member joined, if it has kept its address since.
    ///
    /// The node may not yet have heard of the member that it replaced then. It replaces no later member at its address:
    /// where addresses are reassigned at every start, that member may be about to return at another one.
    #[must_use]
    pub fn joined_in(self, incarnation: Incarnation) -> Self {
        Self { join_incarnation: self.join_incarnation.max(incarnation), ..self }
    }

    fn own(&self) -> &Member {
        self.members.nodes.get(&self.me).expect("a node is always in its own member list")
    }

    fn own_mut(&mut self) -> &mut Member {
        self.members.nodes.get_mut(&self.me).expect("a node is always in its own member list")
    }

    /// The actor under which this node commits layouts and metadata.
    fn actor(&self) -> Actor {
        Actor { node: self.me, incarnation: self.own().incarnation }
    }

    /// Returns a digest of the member list and the cluster metadata.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.members.digest() ^ self.metadata.digest()
    }

    /// Returns the current view.
    #[must_use]
    pub fn view(&self) -> &Arc<View> {
        &self.view
    }

    /// Emits the initial actions: the connections to open, the first view and any stored metadata.
    pub fn start(&mut self, out: &mut Vec<ClusterAction>) {
        let address = self.own().peer_address;
        let replaced: Vec<_> = self.members.predecessors_at(self.me, address, self.join_incarnation).collect();
        self.own_mut().replaces.extend(replaced);
        self.connect(out);
        self.has_member_changes = true;
        self.publish(0, out);
        if !self.metadata.is_empty() {
            out.push(ClusterAction::Decided(Arc::new(self.metadata.clone())));
        }
    }

    /// Records that this node now holds complete copies of these partitions, or has dropped them.
    pub fn set_filled(&mut self, partitions: &[PartitionId], to: Presence, now_ms: u64, out: &mut Vec<ClusterAction>) {
        let own = self.own_mut();
        let changed = partitions.iter().filter(|partition| own.filled.set(**partition, to)).count();
        if to == Presence::In {
            for partition in partitions {
                own.lost.set(*partition, Presence::Out);
            }
        }
        if changed > 0 {
            own.version += 1;
            self.has_member_changes = true;
            self.publish(now_ms, out);
            self.broadcast_members(out);
        }
    }

    /// Lists the incarnation that this node has taken after [`Action::Amnesia`](crate::Action::Amnesia), so that the others can retire its earlier ones.
    pub fn set_incarnation(&mut self, incarnation: Incarnation, now_ms: u64, out: &mut Vec<ClusterAction>) {
        let own = self.own_mut();
        if incarnation > own.incarnation {
            own.incarnation = incarnation;
            own.version += 1;
            self.has_member_changes = true;
            self.publish(now_ms, out);
            self.broadcast_members(out);
        }
    }

    /// Changes the addresses that this node advertises.
    pub fn set_addresses(&mut self, peer: SocketAddr, client: SocketAddr, now_ms: u64, out: &mut Vec<ClusterAction>) {
        let own = self.own_mut();
        own.peer_address = peer;
        own.client_address = client;
        own.version += 1;
        // Another member may have had the address, and return at a new one.
        self.join_incarnation = Incarnation(0);
        self.has_member_changes = true;
        self.connect(out);
        self.publish(now_ms, out);
    }

    fn connect(&self, out: &mut Vec<ClusterAction>) {
        for (node, member) in self.members.current().filter(|(node, _)| **node != self.me) {
            out.push(ClusterAction::Connect(*node, member.peer_address));
        }
    }

    fn broadcast_members(&self, out: &mut Vec<ClusterAction>) {
        for node in self.view.alive.iter().filter(|node| **node != self.me) {
            out.push(ClusterAction::Send(*node, Gossip::List(Box::new(self.members.clone()))));
        }
    }

    /// Marks as not filled the partitions that this node would serve again after losing ownership, since it missed
    /// writes meanwhile. This must be stored together with the new layouts, or the node would serve stale data after a
    /// crash. A node that never saw the layout that took the partition away keeps serving: every strict write counted
    /// it all along.
    fn mark_regained_stale(&mut self, before: &View) {
        let mut has_lost = false;
        for partition in PartitionId::all() {
            let serves = self.view.replicas(partition).serving.contains(&self.me);
            if serves && !before.replicas(partition).contains(self.me) {
                has_lost |= self.own_mut().filled.set(partition, Presence::Out);
            }
        }
        if has_lost {
            self.own_mut().version += 1;
            self.view = Arc::new(self.view.followed_by(self.members.clone(), self.view.alive.clone()));
        }
    }

    fn publish(&mut self, now_ms: u64, out: &mut Vec<ClusterAction>) {
        let hears_us = |node: &NodeId| self.peer_links.get(node).is_some_and(|link| link.peer_hears_us);
        let is_alive = |node: &NodeId| *node == self.me || (hears_us(node) && self.is_receiving_from(*node, now_ms));
        let alive: BTreeSet<NodeId> = self.members.current().map(|(node, _)| *node).filter(is_alive).collect();
        let detours = self.update_detours(&alive, now_ms, out);
        self.update_ping_links(&alive, now_ms);
        let conditions = self.conditions(&alive, &detours);
        if std::mem::take(&mut self.has_member_changes) {
            let watched: Vec<_> = self.members.current().map(|(node, member)| (*node, member.incarnation)).collect();
            self.run_detector(out, |detector, out| detector.watch(&mut watched.into_iter(), now_ms, out));
            let before = Arc::clone(&self.view);
            self.view = Arc::new(before.followed_by(self.members.clone(), alive));
            // Before the view is emitted, so that the driver stores both together.
            self.mark_regained_stale(&before);
            self.choose_neighbours();
        } else if alive != self.view.alive {
            self.view = Arc::new(self.view.with_alive(alive));
        } else if detours == self.view.detours && conditions == self.view.conditions {
            return;
        }
        if conditions != self.view.conditions {
            self.view = Arc::new(self.view.with_conditions(conditions));
        }
        Arc::make_mut(&mut self.view).detours = detours;
        out.push(ClusterAction::View(Arc::clone(&self.view)));
    }
}

#[cfg(test)]
mod tests {
    use super::interface::{ClusterAction, Gossip};
    use super::{Cluster, SILENCE_MS};
    use crate::id::{Incarnation, NodeId};
    use crate::layout::{LayoutChange, Member, Members, PartitionSet};
    use crate::placement::Role;
    use std::collections::BTreeMap;
    use uuid::Uuid;

    fn node(n: u128) -> NodeId {
        NodeId(Uuid::from_u128(n))
    }

    /// Two nodes that list each other and have exchanged no messages yet.
    fn pair() -> [Cluster; 2] {
        let member = |n: u16| {
            let at = |port: u16| ([127, 0, 0, 1], port + n).into();
            Member::starting(n.to_string(), at(100), at(200), Incarnation(1), PartitionSet::all())
        };
        let members = Members::new(3, BTreeMap::from([(node(1), member(1)), (node(2), member(2))]));
        [1, 2].map(|n| Cluster::new(node(n.into()), member(n), Some(members.clone()), 3))
    }

    /// Ticks one node and delivers its gossip and the replies, where `arrives` allows.
    fn exchange_gossip(clusters: &mut [Cluster; 2], from: usize, now_ms: u64, arrives: impl Fn(usize, usize) -> bool) {
        let mut out = Vec::new();
        clusters[from].tick(now_ms, &mut out);
        let mut in_flight: Vec<_> = out.into_iter().map(|action| (from, action)).collect();
        while let Some((from, action)) = in_flight.pop() {
            let to = 1 - from;
            let mut out = Vec::new();
            if let ClusterAction::Send(_, gossip) = action
                && arrives(from, to)
            {
                clusters[to].receive(node(from as u128 + 1), gossip, now_ms, &mut out);
            }
            in_flight.extend(out.into_iter().map(|action| (to, action)));
        }
    }

    fn alive(cluster: &Cluster) -> usize {
        cluster.view().alive.len()
    }

    fn alone(n: u16, filled: PartitionSet) -> Cluster {
        let at = ([127, 0, 0, 1], n).into();
        let own = Member::starting(n.to_string(), at, at, Incarnation(1), filled);
        Cluster::new(node(n.into()), own, None, 3)
    }

    #[test]
    fn with_manual_placement_a_joining_node_owns_no_partition_until_an_operator_commits_a_layout() {
        let mut clusters =
            [alone(1, PartitionSet::all()), alone(2, PartitionSet::none())].map(Cluster::with_planned_placement);
        let layouts = |cluster: &Cluster| cluster.view().members.layouts.iter().len();
        assert_eq!([layouts(&clusters[0]), layouts(&clusters[1])], [1, 0], "only who begins a cluster decides");
        for (from, to) in [(0, 1), (1, 0)] {
            let mut out = Vec::new();
            clusters[from].linked(node(to as u128 + 1), 0, &mut out);
            for action in out {
                if let ClusterAction::Send(_, gossip) = action {
                    clusters[to].receive(node(from as u128 + 1), gossip, 0, &mut Vec::new());
                }
            }
        }
        for now_ms in [0, 100, 200] {
            exchange_gossip(&mut clusters, 1, now_ms, |_, _| true);
            exchange_gossip(&mut clusters, 0, now_ms, |_, _| true);
        }
        let load = |cluster: &Cluster| cluster.view().members.targets().load();
        assert_eq!(load(&clusters[0]), BTreeMap::from([(node(1), 1024)]));
        let plan = clusters[0].stage(LayoutChange::Role(node(2), Role::default())).and_then(|()| clusters[0].propose());
        clusters[0].commit(plan.expect("a plan").id, 300, &mut Vec::new()).expect("committed");
        assert_eq!(load(&clusters[0]), BTreeMap::from([(node(1), 1024), (node(2), 1024)]));
    }

    /// A request that is forwarded before the outbound link exists would get no reply.
    #[test]
    fn peer_with_one_way_link_does_not_count_as_alive() {
        let mut clusters = pair();
        exchange_gossip(&mut clusters, 0, 0, |from, _| from == 0);
        assert_eq!(clusters.each_ref().map(alive), [1, 1], "one way alone");
        exchange_gossip(&mut clusters, 0, 10, |_, _| true);
        exchange_gossip(&mut clusters, 1, 10, |_, _| true);
        assert_eq!(clusters.each_ref().map(alive), [2, 2]);
        for now_ms in (20..=20 + SILENCE_MS).step_by(100) {
            exchange_gossip(&mut clusters, 0, now_ms, |from, _| from == 0);
            exchange_gossip(&mut clusters, 1, now_ms, |from, _| from == 0);
        }
        assert_eq!(alive(&clusters[0]), 1, "it hears nothing");
        assert_eq!(alive(&clusters[1]), 1, "it is told that it is not heard");
        exchange_gossip(&mut clusters, 1, 3_000, |_, _| true);
        exchange_gossip(&mut clusters, 0, 3_000, |_, _| true);
        assert_eq!(clusters.each_ref().map(alive), [2, 2]);
    }

    /// A node and a copy of its disk that start within one second must not go on minting dots as the same actor.
    #[test]
    fn two_clones_of_a_node_take_different_new_incarnations_after_gossip() {
        let [original, _] = pair();
        let mut own = original.members.nodes[&node(1)].clone();
        own.peer_address = ([127, 0, 0, 1], 9_000).into();
        let copy = Cluster::new(node(1), own, Some(original.members.clone()), 3);
        let (of_original, of_copy) = (original.members.clone(), copy.members.clone());
        let receive_list = |mut cluster: Cluster, list: Members| {
            let mut out = Vec::new();
            cluster.receive(node(2), Gossip::List(Box::new(list)), 0, &mut out);
            out.into_iter().find_map(|action| match action {
                ClusterAction::Reincarnate(incarnation) => Some(incarnation),
                _ => None,
            })
        };
        let incarnations = [receive_list(original, of_copy), receive_list(copy, of_original)];
        assert!(incarnations.iter().all(|next| *next > Some(Incarnation(1))), "{incarnations:?}");
        assert_ne!(incarnations[0], incarnations[1]);
    }

    /// Containers may swap addresses at a restart. If each marked the other as replaced, the cluster would split for good.
    #[test]
    fn joining_node_replaces_the_member_at_its_address_but_a_restarting_node_does_not() {
        let [before, _] = pair();
        let current = |mut cluster: Cluster| {
            cluster.start(&mut Vec::new());
            cluster.receive(node(9), Gossip::List(Box::new(before.members.clone())), 0, &mut Vec::new());
            cluster.members.current().map(|(node, _)| *node).collect::<Vec<_>>()
        };
        let at_peer_address = |number| Member {
            peer_address: before.members.nodes[&node(2)].peer_address,
            incarnation: Incarnation(number),
            version: number.into(),
            ..before.members.nodes[&node(1)].clone()
        };
        let back = Cluster::new(node(1), at_peer_address(2), Some(before.members.clone()), 3);
        assert_eq!(current(back), [node(1), node(2)]);

        assert_eq!(current(Cluster::new(node(3), at_peer_address(2), None, 3)), [node(1), node(3)]);
        // The node exited before it learned of the member it replaces.
        let mut stored = before.members.clone();
        stored.nodes.remove(&node(2));
        stored.nodes.insert(node(3), at_peer_address(2));
        let again = || Cluster::new(node(3), at_peer_address(3), Some(stored.clone()), 3);
        assert_eq!(current(again().joined_in(Incarnation(2))), [node(1), node(3)]);
        assert_eq!(current(again().joined_in(Incarnation(1))), [node(1), node(2), node(3)], "it has come there since");
    }

    #[test]
    fn claim_to_replace_a_node_is_rejected_until_that_node_is_unreachable() {
        let mut clusters = pair();
        exchange_gossip(&mut clusters, 0, 0, |_, _| true);
        exchange_gossip(&mut clusters, 1, 0, |_, _| true);
        let [mut cluster, _] = clusters;
        let mut list = cluster.members.clone();
        let newcomer = Member { replaces: [node(2)].into(), ..list.nodes[&node(1)].clone() };
        list.nodes.insert(node(3), newcomer);
        let mut receive_list = |now_ms| {
            let mut out = Vec::new();
            cluster.tick(now_ms, &mut out);
            cluster.receive(node(3), Gossip::List(Box::new(list.clone())), now_ms, &mut out);
            let is_doubted =
                out.iter().any(|action| matches!(action, ClusterAction::Doubted { by, .. } if *by == node(3)));
            (is_doubted, cluster.members.current().map(|(node, _)| *node).collect::<Vec<_>>())
        };
        assert_eq!(receive_list(10), (true, vec![node(1), node(2)]));
        (100..=SILENCE_MS).step_by(100).for_each(|now_ms| drop(receive_list(now_ms)));
        assert_eq!(receive_list(SILENCE_MS + 100), (false, vec![node(1), node(3)]));
    }

    #[test]
    fn layout_plan_warns_if_a_leaving_node_is_unreachable() {
        let mut clusters = pair();
        let violations = |cluster: &mut Cluster| {
            cluster.stage(LayoutChange::Leave(node(2))).expect("it can be staged");
            cluster.propose().expect("it can be done").plan.violations
        };
        assert!(violations(&mut clusters[0]).iter().any(|what| what.starts_with("2 does not answer: ")));
        exchange_gossip(&mut clusters, 0, 10, |_, _| true);
        exchange_gossip(&mut clusters, 1, 10, |_, _| true);
        assert!(!violations(&mut clusters[0]).iter().any(|what| what.contains("does not answer")));
    }

    #[test]
    fn own_stall_is_no_silence_of_a_peer_before_the_next_tick_either() {
        let mut clusters = pair();
        exchange_gossip(&mut clusters, 0, 0, |_, _| true);
        exchange_gossip(&mut clusters, 1, 0, |_, _| true);
        clusters[0].publish(10 * SILENCE_MS, &mut Vec::new());
        assert_eq!(alive(&clusters[0]), 2);
    }

    #[test]
    fn first_heartbeat_from_a_peer_is_answered_immediately() {
        let [mut cluster, _] = pair();
        let mut out = Vec::new();
        cluster.receive(node(2), Gossip::Beat { digest: 0, hears_you: false }, 0, &mut out);
        let is_reply = |it: &ClusterAction| matches!(it, ClusterAction::Send(_, Gossip::Beat { hears_you: true, .. }));
        assert!(out.iter().any(is_reply), "{out:?}");
    }
}
