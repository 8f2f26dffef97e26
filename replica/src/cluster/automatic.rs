//! Automatic placement: after members join, one node plans and commits a layout with equal shares.
//!
//! With up to `N` members each owns everything and no plan is needed. Beyond that, rendezvous hashing alone would give
//! the most loaded of 24 nodes a sixth more than its share. The committing node is the *claimant*, as in riak_core. It
//! is not elected and need not be unique: two claimants leave sibling layouts, as two operators do, and both derive the
//! same plan from those.
//!
//! While every owner holds every key, a node that joins beside an unreachable one may be its successor. It gets no partitions
//! until that owner returns or is replaced, so a replacement moves each replica once, and never counts as growth. In any
//! cluster, so does a node with the name of an unreachable owner.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::Cluster;
use crate::cluster::interface::ClusterAction;
use crate::id::{NodeId, PartitionId};
use crate::layout::detours::Detour;
use crate::layout::{Layout, LayoutChange, PartitionSet, equal_shares};
use crate::placement::Role;

impl Cluster {
    /// Enables automatic layouts, which give joining nodes their exact share with the fewest moves.
    ///
    /// They stop once an operator commits a layout that does more than remove or replace dead members. Enable them on every node, since any may become the claimant.
    /// Without them, shares are as even as rendezvous hashing makes them.
    #[must_use]
    pub fn with_automatic_layouts(self) -> Self {
        Self { has_auto_layouts: true, ..self }
    }

    /// Commits a layout of equal shares if one is due and this node is the claimant.
    pub(super) fn commit_equal_shares(&mut self, now_ms: u64, out: &mut Vec<ClusterAction>) {
        if self.has_auto_layouts && self.members.layouts.are_automatic() && self.is_claimant() && self.is_layout_due() {
            let (roles, replicas) = self.automatic_roles(&self.automatic_owners(&[], &[]));
            let (layout, plan) = equal_shares(&self.members, roles, replicas);
            out.push(ClusterAction::SharedOut(Box::new(plan)));
            self.apply_layout(layout, now_ms, out);
        }
    }

    /// The claimant is the first live member that holds data. The minority side of a netsplit has none, because an
    /// operator may be changing the layout on the other side.
    fn is_claimant(&self) -> bool {
        let nothing = PartitionSet::none();
        let holds = |node: &&NodeId| self.members.nodes.get(node).is_some_and(|member| member.filled != nothing);
        self.view.alive.iter().find(holds) == Some(&self.me) && self.reaches_majority()
    }

    pub(super) fn reaches_majority(&self) -> bool {
        2 * self.view.alive.len() > self.members.current().count()
    }

    pub(super) fn is_reachable(&self, node: NodeId) -> bool {
        self.view.alive.contains(&node) || matches!(self.view.detours.get(&node), Some(Detour::Through(..)))
    }

    /// Returns the changes that make the next automatic layout, if the staged ones only remove dead members and name their successors.
    /// That needs a majority: two sides that removed each other must leave their layouts to an operator.
    pub(super) fn automatic_changes(&self) -> Option<Vec<LayoutChange>> {
        let mut removed = Vec::new();
        let mut successors = Vec::new();
        for change in &self.staged_changes {
            match change {
                LayoutChange::Remove(node) => removed.push(*node),
                LayoutChange::Role(node, role) if *role == self.automatic_role(*node) => successors.push(*node),
                _ => return None,
            }
        }
        let is_automatic = self.has_auto_layouts && self.members.layouts.are_automatic();
        if removed.is_empty() || !is_automatic || !self.reaches_majority() {
            return None;
        }
        let (mut roles, replicas) = self.automatic_roles(&self.automatic_owners(&removed, &successors));
        let mut changes = vec![LayoutChange::Replicas(replicas)];
        for (node, _) in self.members.current() {
            changes.push(match roles.remove(node) {
                Some(role) => LayoutChange::Role(*node, role),
                None if removed.contains(node) => LayoutChange::Remove(*node),
                None => LayoutChange::Leave(*node),
            });
        }
        Some(changes)
    }

    /// Returns the members that an automatic layout gives partitions to: all but the possible successors. An operator may be about to
    /// remove some members, and to name their successors.
    fn automatic_owners(&self, removed: &[NodeId], successors: &[NodeId]) -> BTreeSet<NodeId> {
        let members = &self.members;
        let stays = |node: &NodeId| !removed.contains(node) && !members.layouts.have_removed(*node);
        let mut owners = self.present_owners();
        let is_large = owners.len() > usize::from(members.replicas());
        owners.retain(stays);
        owners.extend(successors);
        let mut newcomers: Vec<NodeId> = members.current().map(|(node, _)| *node).filter(stays).collect();
        newcomers.retain(|node| !owners.contains(node));
        let unreachable: Vec<NodeId> = owners.iter().copied().filter(|owner| !self.is_reachable(*owner)).collect();
        let name_of = |node: &NodeId| members.nodes.get(node).map(|member| &member.name);
        let is_namesake = |node: &NodeId| unreachable.iter().any(|owner| name_of(owner) == name_of(node));
        // A larger cluster gains a third live copy of some partitions from any new node.
        if is_large {
            owners.extend(newcomers.into_iter().filter(|node| !is_namesake(node)));
            return owners;
        }
        // The likely successors are admitted last.
        newcomers.sort_by_key(is_namesake);
        // Those that complete the number of replicas take nothing from any other node.
        let missing_replicas = usize::from(members.replicas).saturating_sub(owners.len());
        let admitted = newcomers.len().saturating_sub(unreachable.len()).max(missing_replicas);
        owners.extend(newcomers.into_iter().take(admitted));
        owners
    }

    /// Returns the members that own partitions, apart from those that have only just joined.
    fn present_owners(&self) -> BTreeSet<NodeId> {
        let members = &self.members;
        if members.layouts.iter().len() > 0 {
            return members.decided().into_keys().collect();
        }
        // Without a layout a newcomer begins to copy at once, but those that have owned everything still have more.
        let mut holders = Vec::new();
        for (node, member) in members.current() {
            let held = PartitionId::all().filter(|partition| member.filled.contains(*partition)).count();
            if held > 0 {
                holders.push((Reverse(held), *node));
            }
        }
        holders.sort_unstable();
        holders.into_iter().take(usize::from(members.replicas)).map(|(_, node)| node).collect()
    }

    fn is_layout_due(&self) -> bool {
        let members = &self.members;
        let current: BTreeSet<NodeId> = members.current().map(|(node, _)| *node).collect();
        let addresses: BTreeSet<_> = members.current().map(|(_, member)| member.peer_address).collect();
        if addresses.len() < current.len() {
            // One member is about to replace the other and take over its share.
            return false;
        }
        if self.view.alive.iter().any(|node| members.layouts.have_removed(*node)) {
            // One of several layouts has removed a member that was only cut off. An operator must choose.
            return false;
        }
        let mut layouts = members.layouts.iter().map(|(_, layout)| layout);
        let (roles, replicas) = self.automatic_roles(&self.automatic_owners(&[], &[]));
        let Some(first) = layouts.next() else {
            return current.len() > usize::from(members.replicas)
                || (current.len() > 1 && replicas != members.replicas);
        };
        let successor = |node: &NodeId| if current.contains(node) { Some(*node) } else { members.successor(*node) };
        let current_roles: BTreeMap<NodeId, Role> =
            first.roles.iter().filter_map(|(node, role)| Some((successor(node)?, role.clone()))).collect();
        // Two claimants that cannot hear each other would replace each other's equal siblings forever.
        let should_replace = |sibling: &Layout| sibling != first || self.view.alive == current;
        current_roles != roles
            || first.replicas != replicas
            || first.roles.len() != roles.len()
            || layouts.any(should_replace)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use uuid::Uuid;

    use crate::cluster::Cluster;
    use crate::cluster::interface::ClusterAction;
    use crate::failure_detection::HEARTBEAT_MS;
    use crate::id::{Incarnation, NodeId, PARTITIONS, PartitionId};
    use crate::layout::{LayoutChange, Member, Members, PartitionSet, Presence};

    fn id(at: usize) -> NodeId {
        NodeId(Uuid::from_u128(at as u128 + 1))
    }

    /// Membership state machines, and the links that are down.
    struct TestNetwork {
        nodes: Vec<Cluster>,
        now_ms: u64,
        is_link_down: fn(usize, usize) -> bool,
    }

    impl TestNetwork {
        fn of(count: u16) -> Self {
            let mut net = Self { nodes: Vec::new(), now_ms: 0, is_link_down: |_, _| false };
            (0..count).for_each(|port| net.join(port, 0));
            net
        }

        fn join(&mut self, port: u16, by: usize) {
            self.join_as(&self.nodes.len().to_string(), port, by);
        }

        fn remove(&mut self, dead: usize, by: usize) {
            self.on_node(by, |node, now_ms, out| {
                node.stage(LayoutChange::Remove(id(dead))).unwrap();
                node.commit(node.propose().unwrap().id, now_ms, out).unwrap();
            });
        }

        fn join_as(&mut self, name: &str, port: u16, by: usize) {
            let at = self.nodes.len();
            let address = ([127, 0, 0, 1], port).into();
            let filled = if at == 0 { PartitionSet::all() } else { PartitionSet::none() };
            let own = Member::starting(name.to_owned(), address, address, Incarnation(at as u32 + 1), filled);
            self.nodes.push(Cluster::new(id(at), own, None, 3).with_automatic_layouts());
            self.on_node(at, |node, now_ms, out| node.linked(id(by), now_ms, out));
            self.run_heartbeats(2);
            let partition = PartitionId::of_slot(0);
            self.on_node(at, |node, now_ms, out| node.set_filled(&[partition], Presence::In, now_ms, out));
        }

        fn on_node(&mut self, at: usize, work: impl FnOnce(&mut Cluster, u64, &mut Vec<ClusterAction>)) {
            let mut out = Vec::new();
            work(&mut self.nodes[at], self.now_ms, &mut out);
            let mut in_flight: VecDeque<_> = out.drain(..).map(|action| (at, action)).collect();
            while let Some((from, action)) = in_flight.pop_front() {
                let ClusterAction::Send(to, gossip) = action else { continue };
                let to = to.0.as_u128() as usize - 1;
                if from != to && !(self.is_link_down)(from, to) && !(self.is_link_down)(to, from) {
                    self.nodes[to].receive(id(from), gossip, self.now_ms, &mut out);
                    assert!(self.members(to).layouts.commits() < 50, "commits come to no end");
                    in_flight.extend(out.drain(..).map(|action| (to, action)));
                }
            }
        }

        fn run_heartbeats(&mut self, times: usize) {
            for _ in 0..times {
                self.now_ms += HEARTBEAT_MS;
                (0..self.nodes.len()).for_each(|at| self.on_node(at, Cluster::tick));
            }
        }

        fn netsplit(&mut self, is_link_down: fn(usize, usize) -> bool) {
            self.is_link_down = is_link_down;
            self.run_heartbeats(20);
        }

        fn members(&self, at: usize) -> &Members {
            &self.nodes[at].view().members
        }

        fn owned_by(&self, at: usize) -> u32 {
            self.members(at).targets().load().get(&id(at)).copied().unwrap_or(0)
        }
    }

    #[test]
    fn joining_node_gets_its_exact_share_and_no_other_replica_moves() {
        let mut net = TestNetwork::of(3);
        assert_eq!(net.members(0).layouts.commits(), 0, "each owns everything");
        for at in 3..9 {
            let before = net.members(0).targets();
            net.join(at as u16, at - 1);
            let after = net.members(at).targets();
            let fair = (3 * u32::from(PARTITIONS)).div_ceil(at as u32 + 1);
            assert_eq!(after.load().into_values().max(), Some(fair));
            for partition in PartitionId::all() {
                assert!(after.of(partition).iter().all(|node| *node == id(at) || before.of(partition).contains(node)));
            }
        }
        assert_eq!(net.members(0).layouts.commits(), 6, "one for each");
    }

    #[test]
    fn automatic_layouts_stop_after_an_operator_commits_a_layout() {
        let mut net = TestNetwork::of(4);
        net.on_node(2, |node, now_ms, out| node.commit(node.propose().unwrap().id, now_ms, out).unwrap());
        net.join(4, 0);
        assert_eq!((net.owned_by(4), net.members(4).layouts.are_automatic()), (0, false));
    }

    #[test]
    fn node_joining_the_minority_side_of_a_netsplit_owns_nothing_until_it_heals() {
        let mut net = TestNetwork::of(5);
        net.netsplit(|one, other| [0, 5].contains(&one) && ![0, 5].contains(&other));
        net.join(5, 0);
        assert_eq!(net.owned_by(5), 0);
        net.netsplit(|_, _| false);
        assert_eq!(net.owned_by(5), 512);
    }

    #[test]
    fn automatic_layouts_committed_by_two_disconnected_nodes_are_siblings_that_merge_after_healing() {
        let mut net = TestNetwork::of(5);
        net.netsplit(|one, other| (one, other) == (0, 1));
        net.join(5, 2);
        assert_eq!((net.owned_by(5), net.members(5).layouts.iter().len()), (512, 2));
        net.netsplit(|_, _| false);
        assert_eq!((net.owned_by(5), net.members(5).layouts.iter().len()), (512, 1));
    }

    #[test]
    fn node_that_joins_three_while_one_is_down_owns_nothing_until_that_returns() {
        let mut net = TestNetwork::of(3);
        let before = net.members(0).targets();
        net.netsplit(|one, _| one == 2);
        net.join(3, 0);
        assert_eq!(net.members(0).targets(), before, "it may be the successor");
        net.netsplit(|_, _| false);
        assert_eq!(net.owned_by(3), 768);
    }

    #[test]
    fn node_that_joins_a_larger_cluster_while_one_is_down_gets_its_share() {
        let mut net = TestNetwork::of(5);
        net.netsplit(|one, _| one == 2);
        net.join(5, 0);
        assert_eq!(net.owned_by(5), 512);
    }

    #[test]
    fn second_node_that_joins_while_one_owner_is_down_is_growth() {
        let mut net = TestNetwork::of(3);
        net.netsplit(|one, _| one == 2);
        net.join(3, 0);
        net.join(4, 0);
        assert_eq!(net.members(0).decided().len(), 5);
    }

    #[test]
    fn removal_of_a_dead_member_gives_its_share_to_the_newcomer_and_keeps_placement_automatic() {
        let mut net = TestNetwork::of(3);
        net.netsplit(|one, _| one == 2);
        net.join_as("2", 3, 0);
        net.remove(2, 0);
        assert_eq!(net.owned_by(3), 1024);
        net.netsplit(|one, _| one == 1 || one == 2);
        net.join_as("1", 4, 0);
        net.remove(1, 0);
        assert_eq!((net.owned_by(4), net.members(4).layouts.are_automatic()), (1024, true));
    }

    #[test]
    fn removal_by_a_minority_ends_automatic_placement() {
        let mut net = TestNetwork::of(3);
        net.netsplit(|one, _| one == 0);
        net.remove(2, 0);
        assert!(!net.members(0).layouts.are_automatic());
    }

    #[test]
    fn namesake_of_an_unreachable_owner_waits_and_can_take_its_share() {
        let mut net = TestNetwork::of(5);
        let share = net.owned_by(2);
        net.join_as("1", 5, 0);
        assert_eq!(net.nodes[5].dead_namesake(), None, "that one is alive");

        let mut net = TestNetwork::of(5);
        net.netsplit(|one, _| one == 2);
        net.join_as("2", 5, 0);
        net.run_heartbeats(20);
        assert_eq!((net.owned_by(5), net.nodes[5].dead_namesake()), (0, Some(id(2))));
        net.on_node(5, |node, now_ms, out| node.replace(id(2), now_ms, out));
        assert_eq!((net.owned_by(5), net.members(0).current().count()), (share, 5));
    }

    #[test]
    fn namesake_on_the_minority_side_of_a_netsplit_replaces_nobody() {
        let mut net = TestNetwork::of(5);
        net.netsplit(|one, other| [0, 5].contains(&one) && ![0, 5].contains(&other));
        net.join_as("2", 5, 0);
        net.run_heartbeats(20);
        assert_eq!(net.nodes[5].dead_namesake(), None);
    }

    #[test]
    fn replacement_node_inherits_the_old_nodes_share_without_a_new_layout() {
        let mut net = TestNetwork::of(4);
        net.netsplit(|one, _| one == 3);
        net.join(3, 0);
        assert_eq!((net.owned_by(4), net.members(4).layouts.commits()), (768, 1));
    }
}
