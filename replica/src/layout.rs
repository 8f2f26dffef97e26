//! Ownership: the versioned member list, and the owners of each partition that follow from it.
//!
//! Each entry of the list is versioned and written only by its own node, so lists merge entry by entry in any order.
//! The *targets* of a partition are its owners in the last committed layout ([`Layouts`]). Without a layout they are
//! the `N` members with the greatest hash of (node, partition) ([consistent hashing](crate::consistent_hashing)).
//!
//! A member is *filled* for a partition when it holds a complete copy. `N` of the filled members *serve* the partition:
//! targets first, then others by that hash. So an old owner serves until the new one has bootstrapped, and drops out of
//! each node's view as soon as that node learns of it. The result is each partition's [`preference_list`].

pub(crate) mod conditions;
mod decided;
pub(crate) mod detours;
mod members;
mod preference_list;
mod sloppy_quorum;
mod zones;

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::digest::{hash_of, mix};
use crate::id::{NodeId, PartitionId};
use crate::quorum::{Locality, Route};
pub use conditions::Condition;
pub use decided::{Change as LayoutChange, Layout, Layouts, MAX_REPLICAS, Proposal, Refused};
pub(crate) use decided::{check_change, equal_shares, propose};
pub use members::{DEFAULT_REPLICAS, Member, Members, PartitionSet, Presence};
pub use preference_list::Replicas;
use zones::Zones;

/// One node's view of the cluster: members, owners and liveness. Liveness is advisory.
#[derive(Clone, Debug)]
pub struct View {
    /// The node that has this view.
    pub me: NodeId,
    /// The member list from which the view is computed.
    pub members: Members,
    /// The live nodes, including this one unless it was removed.
    pub alive: BTreeSet<NodeId>,
    /// A digest of the layouts and current members. A node's report of what it holds is valid only for nodes with the
    /// same digest. Bootstrap progress does not affect it.
    pub placement: u64,
    /// The replicas of each partition, by its number. Equal lists are shared.
    replicas: Arc<[Arc<Replicas>]>,
    zones: Zones,
    pub(crate) detours: detours::Detours,
    pub(crate) conditions: conditions::Conditions,
}

impl View {
    /// Computes the owners of every partition. O(partitions x members log members).
    #[must_use]
    pub fn new(me: NodeId, members: Members, alive: BTreeSet<NodeId>) -> Self {
        Self::with_replicas(me, members, alive, |_| None).with_member_zones()
    }

    /// Returns whether this node is the only member of its cluster, and owns all data.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        let first = &self.replicas[0];
        first.serving == [self.me] && !self.members.are_yet_to_join() && self.members.current().nth(1).is_none()
    }

    /// Returns the next view. Owners are recomputed only for partitions that may have changed.
    #[must_use]
    pub fn followed_by(&self, members: Members, alive: BTreeSet<NodeId>) -> Self {
        let moved = members.moved_since(&self.members);
        let as_before = |partition: PartitionId| &self.replicas[usize::from(partition.number())];
        let known = |it| (!moved.contains(it)).then(|| Arc::clone(as_before(it)));
        Self { zones: self.zones.clone(), ..Self::with_replicas(self.me, members, alive, known) }.with_member_zones()
    }

    fn with_replicas(
        me: NodeId,
        members: Members,
        alive: BTreeSet<NodeId>,
        known: impl Fn(PartitionId) -> Option<Arc<Replicas>>,
    ) -> Self {
        let current: Vec<NodeId> = members.current().map(|(node, _)| *node).collect();
        let place =
            |partition| known(partition).unwrap_or_else(|| Arc::new(members.compute_replicas(&current, partition)));
        // Every request reads its replicas, and few nodes give few distinct lists. Sharing keeps them in the CPU cache.
        let mut lists: BTreeSet<Arc<Replicas>> = BTreeSet::new();
        let shared = |replicas: Arc<Replicas>| {
            lists.get(&replicas).cloned().unwrap_or_else(|| {
                lists.insert(Arc::clone(&replicas));
                replicas
            })
        };
        let replicas = PartitionId::all().map(place).map(shared).collect();
        let start = members.layouts.digest() ^ u64::from(members.replicas);
        let placement = current.iter().fold(start, |digest, node| mix(digest ^ hash_of(node.0.as_bytes())));
        let (zones, detours, conditions) = Default::default();
        Self { me, members, alive, placement, replicas, zones, detours, conditions }
    }

    /// Returns a view with the same owners and another set of live nodes.
    #[must_use]
    pub fn with_alive(&self, alive: BTreeSet<NodeId>) -> Self {
        Self { alive, ..self.clone() }.with_local_replicas()
    }

    /// Returns the replicas of a partition.
    #[must_use]
    pub fn replicas(&self, partition: PartitionId) -> &Replicas {
        &self.replicas[usize::from(partition.number())]
    }

    /// Returns the coordinator of a partition: the first live node of its preference list that is not silent and has not stepped aside.
    #[must_use]
    pub fn coordinator(&self, partition: PartitionId) -> Option<NodeId> {
        self.coordinator_for(partition, Locality::Cluster)
    }

    /// The destination of reads and writes: the coordinator, or else the first stand-in.
    pub(crate) fn first_hop(&self, route: Route) -> Option<NodeId> {
        self.coordinator_for(route.partition, route.locality).or_else(|| self.stand_ins_on(route).first().copied())
    }

    /// Returns the digest that tags reports about a partition: [`placement`](Self::placement), altered if no node
    /// serves the partition in this view. A node that saw no owner may have handed its data over since.
    #[must_use]
    pub fn placement_of(&self, partition: PartitionId) -> u64 {
        if self.replicas(partition).serving.is_empty() { mix(self.placement) } else { self.placement }
    }

    /// Returns a node's display name. See [`Members::name`].
    #[must_use]
    pub fn name(&self, node: NodeId) -> String {
        self.members.name(node)
    }
}

#[cfg(test)]
mod tests {
    use super::{LayoutChange, Member, Members, PartitionSet, Presence, Refused, View};
    use crate::id::{Actor, ClusterId, Incarnation, NodeId, PARTITIONS, PartitionId};
    use crate::placement::Role;
    use crate::quorum::{AckLevel, Holder, Part, Quorum, QuorumKind, QuorumState, Receipt};
    use std::collections::BTreeSet;
    use uuid::Uuid;

    fn node(n: u128) -> NodeId {
        NodeId(Uuid::from_u128(n.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)))
    }

    fn members(count: u128, filled: u128) -> Members {
        let at = |port: u16| ([127, 0, 0, 1], port).into();
        let held = |n| if n <= filled { PartitionSet::all() } else { PartitionSet::none() };
        let member = |n: u128| Member::starting(format!("n{n}"), at(1), at(2), Incarnation(1), held(n));
        Members::new(3, (1..=count).map(|n| (node(n), member(n))).collect())
    }

    fn entry(members: &mut Members, n: u128) -> &mut Member {
        members.nodes.get_mut(&node(n)).unwrap()
    }

    /// Adds an empty node that replaces another.
    fn replace(members: &mut Members, old: u128, new: u128) {
        let empty = Member { filled: PartitionSet::none(), ..entry(members, old).clone() };
        members.nodes.insert(node(new), Member { replaces: [node(old)].into(), ..empty });
    }

    #[test]
    fn every_partition_has_three_owners_and_the_load_is_even() {
        let view = View::new(node(1), members(8, 8), BTreeSet::new());
        for n in 1..=8 {
            let owned = PartitionId::all().filter(|p| view.replicas(*p).contains(node(n))).count();
            let fair = usize::from(PARTITIONS) * 3 / 8;
            assert!(owned * 10 > fair * 8 && owned * 10 < fair * 12, "node {n} owns {owned}, fair is {fair}");
        }
        assert!(PartitionId::all().all(|p| view.replicas(p).serving.len() == 3));
    }

    #[test]
    fn old_owners_serve_until_the_new_owner_is_bootstrapped() {
        let before = View::new(node(1), members(4, 4), BTreeSet::new());
        let mut now = members(5, 4);
        let joining = View::new(node(1), now.clone(), BTreeSet::new());
        let moved: Vec<_> = PartitionId::all().filter(|p| joining.replicas(*p).filling == [node(5)]).collect();
        assert!(moved.len() > usize::from(PARTITIONS) / 3, "the new node gets its share: {}", moved.len());
        for p in PartitionId::all() {
            assert_eq!(joining.replicas(p).serving, before.replicas(p).serving);
        }
        entry(&mut now, 5).filled.set(moved[0], Presence::In);
        let filled = View::new(node(1), now, BTreeSet::new());
        assert!(filled.replicas(moved[0]).serving.contains(&node(5)));
        assert_eq!(filled.replicas(moved[0]).serving.len(), 3);
        assert_eq!(filled.replicas(moved[1]).serving, before.replicas(moved[1]).serving);
    }

    /// Applies each kind of change in turn, and compares with a freshly computed view.
    #[test]
    fn incrementally_updated_preference_lists_equal_those_computed_from_scratch() {
        let mut members = members(5, 4);
        let mut view = View::new(node(1), members.clone(), BTreeSet::new());
        let changes: [&dyn Fn(&mut Members); 8] = [
            &|it| _ = entry(it, 5).filled.set(PartitionId::of_slot(0), Presence::In),
            &|it| _ = entry(it, 1).filled.set(PartitionId::of_slot(99), Presence::Out),
            &|it| _ = entry(it, 1).lost.set(PartitionId::of_slot(99), Presence::In),
            &|it| entry(it, 2).version += 1,
            &|it| commit_changes(it, 1, &[LayoutChange::Leave(node(2))]),
            &|it| _ = it.nodes.insert(node(6), it.nodes[&node(5)].clone()),
            &|it| _ = entry(it, 6).replaces.insert(node(3)),
            &|it| commit_changes(it, 1, &[LayoutChange::Remove(node(4)), LayoutChange::Replicas(2)]),
        ];
        for (n, change) in changes.iter().enumerate() {
            change(&mut members);
            view = view.followed_by(members.clone(), BTreeSet::new());
            let fresh = View::new(node(1), members.clone(), BTreeSet::new());
            assert_eq!((view.placement, &view.replicas), (fresh.placement, &fresh.replicas), "after change {n}");
        }
    }

    fn commit_changes(members: &mut Members, by: u128, changes: &[LayoutChange]) {
        let proposal = super::propose(members, changes).unwrap();
        members.layouts.commit(Actor { node: node(by), incarnation: Incarnation(1) }, proposal.layout);
    }

    #[test]
    fn node_joining_after_a_layout_commit_owns_nothing_until_the_next_commit() {
        let mut members = members(3, 3);
        commit_changes(&mut members, 1, &[]);
        let before = View::new(node(1), members.clone(), BTreeSet::new());
        members.nodes.insert(node(4), super::tests::members(4, 3).nodes[&node(4)].clone());
        let joined = View::new(node(1), members.clone(), BTreeSet::new());
        assert!(PartitionId::all().all(|p| joined.replicas(p) == before.replicas(p)));
        commit_changes(&mut members, 2, &[LayoutChange::Role(node(4), Role::default())]);
        let view = View::new(node(1), members, BTreeSet::new());
        assert_eq!(PartitionId::all().filter(|p| view.replicas(*p).filling == [node(4)]).count(), 768);
    }

    /// Concurrent changes by two operators to different nodes all take effect.
    #[test]
    fn request_needs_a_quorum_in_each_of_two_concurrent_layouts_until_a_commit_merges_them() {
        let mut one = members(6, 6);
        commit_changes(&mut one, 1, &[LayoutChange::Replicas(3)]);
        let mut other = one.clone();
        commit_changes(&mut one, 1, &[LayoutChange::Leave(node(1)), LayoutChange::Leave(node(2))]);
        commit_changes(&mut other, 2, &[LayoutChange::Leave(node(5)), LayoutChange::Leave(node(6))]);
        assert!(one.merge(&other) && !one.merge(&other) && other.merge(&one));
        assert_eq!((one.layouts.iter().len(), one.digest()), (2, other.digest()));
        let view = View::new(node(1), one.clone(), BTreeSet::new());
        let (_, first) = one.layouts.iter().next().unwrap();
        let (_, second) = one.layouts.iter().nth(1).unwrap();
        let apart =
            PartitionId::all().find(|p| first.owners.of(*p).iter().all(|n| !second.owners.of(*p)[1..].contains(n)));
        let partition = apart.expect("some partition has hardly an owner in common");
        let replicas = view.replicas(partition);
        let mut half = first.owners.of(partition);
        assert!(replicas.serving.len() > 4 && replicas.owners() == 3);
        half.retain(|node| !second.owners.of(partition).contains(node));
        assert!(half.len() > 1 && !replicas.reached(&half, 2), "a quorum of one layout is none of the other");
        half.extend(&second.owners.of(partition)[1..]);
        assert!(replicas.reached(&half, 2));
        commit_changes(&mut one, 3, &[]);
        assert!(other.merge(&one));
        let (_, only) = other.layouts.iter().next().unwrap();
        assert_eq!(other.layouts.iter().len(), 1);
        assert_eq!(only.roles.keys().copied().collect::<BTreeSet<_>>(), BTreeSet::from([node(3), node(4)]));
    }

    /// Nodes 1 and 2 are a majority of both layouts, but 3 and 4 may be one of the next.
    #[test]
    fn strict_write_under_sibling_layouts_may_miss_only_one_of_all_their_owners() {
        let all = [1, 2, 3, 4].map(node);
        let layouts = [[1, 2, 3], [1, 2, 4]].map(|owners| (owners.map(node).to_vec(), 3));
        let replicas = super::Replicas::new(&layouts, &all, &[]);
        let need = Quorum { kind: QuorumKind::Strict, ..Quorum::default() }.need(replicas.majority());
        for (count, expected) in [(2, QuorumState::Waiting), (3, QuorumState::Reached)] {
            let holders =
                all[..count].iter().map(|node| Holder { node: *node, part: Part::Owner, medium: AckLevel::Disk });
            let receipt = Receipt { holders: holders.collect() };
            assert_eq!(replicas.verdict_of_write(need, &receipt, &[], &all, (&all.into(), &BTreeSet::new())), expected);
        }
    }

    #[test]
    fn replacement_node_inherits_the_role_and_partitions_of_the_old_node() {
        let mut members = members(4, 4);
        let role = Role { zone: "attic".to_owned(), capacity: 3 };
        commit_changes(&mut members, 1, &[LayoutChange::Role(node(4), role.clone())]);
        let before = View::new(node(1), members.clone(), BTreeSet::new());
        replace(&mut members, 4, 9);
        assert_eq!((members.decided().get(&node(9)), members.decided().get(&node(4))), (Some(&role), None));
        let view = View::new(node(1), members.clone(), BTreeSet::new());
        for partition in PartitionId::all().filter(|p| before.replicas(*p).serving.contains(&node(4))) {
            let replicas = view.replicas(partition);
            assert_eq!(replicas.filling, [node(9)]);
            assert_eq!(replicas.owners(), 3, "another one that holds it serves until then");
        }
    }

    /// Two of three owners have a write. One is bootstrapping again when the other loses its disk. The third alone is
    /// no majority for a strict read.
    #[test]
    fn strict_quorum_read_still_needs_two_of_three_owners_while_the_other_two_are_being_rebuilt() {
        let mut members = members(3, 3);
        entry(&mut members, 1).filled = PartitionSet::none();
        replace(&mut members, 2, 4);
        let partition = PartitionId::new(0).unwrap();
        let strict_read = |members: &Members, by: &[NodeId]| {
            let view = View::new(node(3), members.clone(), BTreeSet::new());
            let replicas = view.replicas(partition);
            let holders = by.iter().map(|node| Holder { node: *node, part: Part::Owner, medium: AckLevel::Memory });
            let need = Quorum { kind: QuorumKind::Strict, ..Quorum::default() }.need(replicas.majority_with_lost());
            replicas.verdict(need, &Receipt { holders: holders.collect() }, &replicas.serving)
        };
        assert_eq!(strict_read(&members, &[node(3)]), QuorumState::Impossible);
        entry(&mut members, 1).filled = PartitionSet::all();
        assert_eq!(strict_read(&members, &[node(3)]), QuorumState::Waiting);
        assert_eq!(strict_read(&members, &[node(1), node(3)]), QuorumState::Reached);
        // If a cluster grows from one node, that node has all writes.
        members.nodes.remove(&node(4));
        for n in [1, 2] {
            entry(&mut members, n).filled = PartitionSet::none();
        }
        assert_eq!(strict_read(&members, &[node(3)]), QuorumState::Reached);
    }

    /// All three owners change, and two old and two new ones have a write. The remaining old and new owner must not
    /// form a read quorum.
    #[test]
    fn write_while_all_owners_change_waits_for_enough_new_owners_to_overlap_every_read_quorum() {
        let mut members = members(6, 6);
        commit_changes(&mut members, 1, &[1, 2, 3].map(|n| LayoutChange::Leave(node(n))));
        for n in 4..=6 {
            entry(&mut members, n).filled = PartitionSet::none();
        }
        let partition = PartitionId::new(0).unwrap();
        let all = (1..=6).map(node).collect::<BTreeSet<_>>();
        let view = View::new(node(1), members, all.clone());
        let replicas = view.replicas(partition);
        let need = Quorum::default().need(replicas.majority());
        let verdict = |owners: &[u128], new_owners: &[u128], alive: &BTreeSet<_>| {
            let holders = owners.iter().map(|n| Holder { node: node(*n), part: Part::Owner, medium: AckLevel::Memory });
            let receipt = Receipt { holders: holders.collect() };
            let new_owners = new_owners.iter().map(|n| node(*n));
            let known_nodes = (alive, &BTreeSet::new());
            replicas.verdict_of_write(need, &receipt, &new_owners.collect::<Vec<_>>(), &replicas.serving, known_nodes)
        };
        assert_eq!(verdict(&[1, 2], &[4, 5], &all), QuorumState::Waiting);
        assert_eq!(verdict(&[1, 2], &[4, 5, 6], &all), QuorumState::Reached);
        let reachable = all.iter().copied().filter(|it| *it != node(6)).collect();
        assert_eq!(verdict(&[1, 2], &[4, 5], &reachable), QuorumState::Reached, "who is away is not waited for");
    }

    #[test]
    fn layout_change_that_removes_the_last_copy_or_sets_zero_replicas_is_refused() {
        let mut members = members(3, 3);
        let refused = |members: &Members, change| super::propose(members, &[change]).map(|it| it.id);
        for n in [1, 2] {
            entry(&mut members, n).filled = PartitionSet::none();
        }
        assert_eq!(refused(&members, LayoutChange::Remove(node(3))), Err(Refused::NobodyHolds(1_024)));
        assert_eq!(refused(&members, LayoutChange::Replicas(0)), Err(Refused::Replicas(0)));
        assert!(refused(&members, LayoutChange::Leave(node(3))).is_ok());
    }

    /// A machine that is rebuilt under its old name must be found by that name, not its dead predecessor.
    #[test]
    fn nodes_with_the_same_name_get_distinct_display_names() {
        let mut members = members(3, 3);
        entry(&mut members, 3).name = "n1".to_owned();
        let names = [1, 2, 3].map(|n| members.name(node(n)));
        assert!(names[0].starts_with("n1~") && names[1] == "n2" && names[2].starts_with("n1~"), "{names:?}");
        assert_eq!(names.each_ref().map(|name| members.by_name(name)), [1, 2, 3].map(|n| Some(node(n))));
        assert_eq!(members.by_name("n1"), None, "nobody says which is meant");
    }

    #[test]
    fn node_stays_a_member_until_all_concurrent_layouts_remove_it() {
        let mut one = members(4, 4);
        let mut other = one.clone();
        commit_changes(&mut one, 1, &[LayoutChange::Remove(node(4))]);
        assert_eq!(one.current().count(), 3);
        commit_changes(&mut other, 2, &[]);
        one.merge(&other);
        assert_eq!(one.current().count(), 4, "the other side may count on it");
        commit_changes(&mut one, 1, &[]);
        assert_eq!(one.current().count(), 3);
    }

    /// Two clusters whose nodes came to dial each other became one, and gave each other's keys away.
    #[test]
    fn member_list_of_another_cluster_is_ignored_but_an_unjoined_node_adopts_it() {
        let of =
            |founder: Option<u128>, n| Members { cluster: ClusterId(founder.map(Uuid::from_u128)), ..members(n, n) };
        let mut ours = of(Some(1), 2);
        let theirs = of(Some(2), 4);
        assert!(!ours.merge(&theirs) && ours == of(Some(1), 2));
        let mut newcomer = of(None, 1);
        assert!(newcomer.merge(&ours) && newcomer.cluster == ours.cluster && newcomer.digest() == ours.digest());
        assert!(ours.merge(&of(None, 3)) && ours.cluster == of(Some(1), 1).cluster && ours.nodes.len() == 3);
    }

    #[test]
    fn member_lists_merge_to_the_newest_entry_of_each_node() {
        let (mut x, mut y) = (members(2, 2), members(3, 2));
        entry(&mut y, 1).version = 5;
        let expected = y.clone();
        assert!(x.merge(&y));
        assert!(!y.merge(&x));
        assert_eq!((x, y), (expected.clone(), expected));
    }
}
