//! Ownership: the versioned member list, and the owners of each partition that follow from it.
//!
//! Each entry of the list is versioned and written only by its own node, so lists merge entry by entry in any order.
//! The *targets* of a partition are its owners in the last committed layout ([`Layouts`]). Without a layout they are
//! the `N` members with the greatest hash of (node, partition) (rendezvous hashing, Thaler and Ravishankar 1998).
//!
//! A member is *filled* for a partition when it holds a complete copy. `N` of the filled members *serve* the partition:
//! targets first, then others by that hash. So an old owner serves until the new one has bootstrapped, and drops out of
//! each node's view as soon as that node learns of it.

pub(crate) mod conditions;
mod decided;
pub(crate) mod detours;
mod members;
mod zones;

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::digest::{hash_of, mix};
use crate::id::{NodeId, PartitionId};
use crate::quorum::{AckLevel, Locality, QuorumCounts, QuorumState, Receipt, Route};
pub use conditions::Condition;
pub use decided::{Change as LayoutChange, Layout, Layouts, MAX_REPLICAS, Proposal, Refused};
pub(crate) use decided::{check_change, equal_shares, propose};
pub use members::{DEFAULT_REPLICAS, Member, Members, PartitionSet, Presence};
use members::{distinct, ranked};
use zones::Zones;

/// The replicas of one partition, in preference order.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Replicas {
    /// The replicas that serve requests and count towards quorums: the preference list.
    pub serving: Vec<NodeId>,
    /// The replicas that are bootstrapping and will serve later.
    pub filling: Vec<NodeId>,
    /// Previous owners that have not reported dropping the partition.
    pub former: Vec<NodeId>,
    /// The owners that form quorums under each current partition assignment. Concurrent changes can leave several.
    layout_quorums: Vec<LayoutQuorum>,
    /// The zone to which these lists are limited, if any.
    zone: Option<Arc<str>>,
}

/// Tells whether a node holds a write.
type Holds<'a> = &'a dyn Fn(&NodeId) -> bool;

/// The quorum set of one layout.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LayoutQuorum {
    /// The members of [`Replicas::serving`] that count towards quorums under this partition assignment.
    serving_owners: Vec<NodeId>,
    /// The nodes to which the partition is assigned, whether or not they have its data yet.
    target_owners: Vec<NodeId>,
    /// The number of copies on lost disks that are not rebuilt yet. A write that a majority accepted may be left on
    /// fewer nodes.
    lost_copies: usize,
}

impl LayoutQuorum {
    /// The current or target number of owners, whichever is greater.
    fn owners(&self) -> usize {
        self.serving_owners.len().max(self.target_owners.len())
    }

    /// The number of owners that a write needs. A majority of the current owners is raised to a majority of the target
    /// owners.
    fn required_owners(&self, need: QuorumCounts, majority: u8) -> usize {
        let requested = usize::from(need.nodes.max(need.owners));
        if requested == usize::from(majority) { requested.max(self.owners() / 2 + 1) } else { requested }
    }
}

impl Replicas {
    /// Computes the replicas from each layout's targets and replica count, the filled members in rank order, and the
    /// members that are rebuilding a lost copy.
    fn new(layouts: &[(Vec<NodeId>, usize)], filled: &[NodeId], lost: &[NodeId]) -> Self {
        let by_layout = |(targets, wanted): &(Vec<NodeId>, usize)| {
            debug_assert!(distinct(targets.iter().copied()) == *targets, "a layout's owners are distinct");
            let targets_filled = targets.iter().filter(|node| filled.contains(node));
            let others = filled.iter().filter(|node| !targets.contains(node));
            let serving_owners: Vec<NodeId> = targets_filled.chain(others).take(*wanted).copied().collect();
            let vacancies = wanted - serving_owners.len();
            let lost_copies = targets.iter().filter(|node| lost.contains(node)).count().min(vacancies);
            LayoutQuorum { serving_owners, target_owners: targets.clone(), lost_copies }
        };
        let mut layout_quorums: Vec<LayoutQuorum> = layouts.iter().map(by_layout).collect();
        layout_quorums.dedup();
        let serving = distinct(layout_quorums.iter().flat_map(|layout| &layout.serving_owners).copied());
        let targets = layouts.iter().flat_map(|(targets, _)| targets);
        let filling = distinct(targets.filter(|node| !serving.contains(node)).copied());
        let former = filled.iter().filter(|node| !serving.contains(node)).copied().collect();
        Self { serving, filling, former, layout_quorums, zone: None }
    }

    /// Iterates over the nodes that receive every write: serving and bootstrapping replicas.
    pub fn all(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.serving.iter().chain(&self.filling).copied()
    }

    /// Returns whether this node receives every write.
    #[must_use]
    pub fn contains(&self, node: NodeId) -> bool {
        self.all().any(|replica| replica == node)
    }

    fn quorums(&self) -> impl Iterator<Item = &Vec<NodeId>> {
        self.layout_quorums.iter().map(|layout| &layout.serving_owners)
    }

    /// Returns the number of serving replicas per layout; the greatest, if there are sibling layouts.
    #[must_use]
    pub fn owners(&self) -> u8 {
        self.quorums().map(Vec::len).max().unwrap_or(0) as u8
    }

    /// Returns the size of a majority of [`Self::owners`].
    #[must_use]
    pub fn majority(&self) -> u8 {
        self.owners() / 2 + 1
    }

    /// Returns the smallest majority of the serving replicas of any layout; 0 if a layout has none.
    pub(crate) fn least_serving_majority(&self) -> u8 {
        self.quorums().map(Vec::len).min().filter(|owners| *owners > 0).map_or(0, |owners| owners as u8 / 2 + 1)
    }

    /// Returns the smallest majority of the target owners of any layout.
    pub(crate) fn least_target_majority(&self) -> u8 {
        self.layout_quorums.iter().map(|layout| layout.target_owners.len() as u8 / 2 + 1).min().unwrap_or(0)
    }

    /// Returns whether fewer replicas serve than a layout has target owners.
    pub(crate) fn has_vacancy(&self) -> bool {
        self.layout_quorums.iter().any(|layout| layout.serving_owners.len() < layout.target_owners.len())
    }

    /// The number of copies per layout, including lost ones that are not rebuilt yet.
    pub(crate) fn owners_with_lost(&self) -> u8 {
        let copies = self.layout_quorums.iter().map(|layout| layout.serving_owners.len() + layout.lost_copies);
        copies.max().unwrap_or(0) as u8
    }

    /// Returns whether there is one layout, no copy is lost or moving, and every owner is reachable. Any quorum that the
    /// owners can form is then possible.
    pub(crate) fn is_healthy(&self, alive: &BTreeSet<NodeId>) -> bool {
        self.is_settled() && self.serving.iter().all(|node| alive.contains(node))
    }

    /// Returns whether there is one layout, and no copy is lost or moving.
    pub(crate) fn is_settled(&self) -> bool {
        matches!(self.layout_quorums[..], [LayoutQuorum { lost_copies: 0, .. }]) && self.filling.is_empty()
    }

    /// The majority for a strict read. It counts lost copies, because a smaller quorum could miss a write that a
    /// majority accepted.
    pub(crate) fn majority_with_lost(&self) -> u8 {
        self.owners_with_lost() / 2 + 1
    }

    /// Returns whether `nodes` includes `needed` serving replicas, or all if there are fewer, in every current layout.
    #[must_use]
    pub fn reached(&self, nodes: &[NodeId], needed: u8) -> bool {
        let count = |quorum: &Vec<NodeId>| quorum.iter().filter(|node| nodes.contains(node)).count();
        let is_enough = |quorum: &Vec<NodeId>| count(quorum) >= usize::from(needed).min(quorum.len()).max(1);
        !self.layout_quorums.is_empty() && self.quorums().all(is_enough)
    }

    /// The state of a request's quorum, given the nodes that have answered and those that are `possible`.
    pub(crate) fn verdict(&self, need: QuorumCounts, receipt: &Receipt, possible: &[NodeId]) -> QuorumState {
        debug_assert!(need.nodes > 0, "a quorum has at least one node");
        debug_assert!(!need.is_strict || need.owners >= need.nodes, "a strict quorum counts only owners");
        let done = receipt.all();
        let on_disk = usize::from(need.on_disk);
        let holders = receipt.holders.iter().filter(|holder| holder.medium == AckLevel::Disk);
        let on_disk_now = holders.filter(|holder| !need.is_strict || self.serving.contains(&holder.node)).count();
        if self.is_quorum(need, &done, possible) && on_disk_now >= on_disk {
            QuorumState::Reached
        } else if self.is_quorum(need, possible, possible)
            && possible.len() >= on_disk
            // Once all nodes have acknowledged, no further one will report the write on disk.
            && !possible.iter().all(|node| receipt.contains(*node))
        {
            QuorumState::Waiting
        } else {
            QuorumState::Impossible
        }
    }

    /// The state of a write's quorum. `bootstrapping` lists such replicas that hold the write, `alive` the live nodes,
    /// and `previous` the earlier owners that may still act as owners.
    pub(crate) fn verdict_of_write(
        &self,
        need: QuorumCounts,
        receipt: &Receipt,
        bootstrapping: &[NodeId],
        possible: &[NodeId],
        (alive, previous): (&BTreeSet<NodeId>, &BTreeSet<NodeId>),
    ) -> QuorumState {
        let holds = |node: &NodeId| bootstrapping.contains(node) || receipt.contains(*node);
        let is_safe = |could: Holds<'_>| match need.is_strict {
            true => self.meets_every_read_quorum(need, previous, could),
            false => self.has_target_quorum(need, alive, could),
        };
        let may_hold = |node: &NodeId| holds(node) || (alive.contains(node) && !previous.contains(node));
        match self.verdict(need, receipt, possible) {
            QuorumState::Reached if is_safe(&holds) => QuorumState::Reached,
            QuorumState::Impossible => QuorumState::Impossible,
            // Live previous owners will eventually report their status.
            _ if is_safe(&may_hold) || previous.iter().any(|node| alive.contains(node)) => QuorumState::Waiting,
            _ => QuorumState::Impossible,
        }
    }

    /// Returns whether no read quorum can miss the write during a move, in any node's view. Of the serving,
    /// bootstrapping and previous owners, no more may lack it than a read leaves out. (Model:
    /// `tests/tests/models/moves.rs`.)
    fn meets_every_read_quorum(&self, need: QuorumCounts, previous: &BTreeSet<NodeId>, holds: Holds<'_>) -> bool {
        if self.filling.is_empty() && previous.is_empty() && self.layout_quorums.len() == 1 {
            return true;
        }
        // The replicas of sibling layouts count together: the next layout may make any of them its owners, with no bootstrap.
        let missing = count_missing(self.serving.iter().chain(&self.filling).chain(previous), holds);
        self.layout_quorums.iter().all(|layout| missing <= self.skipped_by_read(layout, need))
    }

    /// Returns whether enough target owners hold the write, and no more live replicas lack it than a read leaves out.
    fn has_target_quorum(&self, need: QuorumCounts, alive: &BTreeSet<NodeId>, holds: Holds<'_>) -> bool {
        let is_moving = |layout: &&LayoutQuorum| layout.target_owners.iter().any(|node| self.filling.contains(node));
        let holds_or_is_away = |node: &NodeId| holds(node) || !alive.contains(node);
        self.layout_quorums.iter().filter(is_moving).all(|layout| {
            let held = layout.target_owners.iter().filter(|node| holds(node)).count();
            let reachable = layout.target_owners.iter().filter(|node| alive.contains(node)).count();
            held >= layout.required_owners(need, self.majority()).min(reachable)
                && count_missing(layout.serving_owners.iter().chain(&layout.target_owners), &holds_or_is_away)
                    <= self.skipped_by_read(layout, need)
        })
    }

    /// The number of owners that a read with the same quorum leaves out.
    fn skipped_by_read(&self, layout: &LayoutQuorum, need: QuorumCounts) -> usize {
        layout.owners().saturating_sub(layout.required_owners(need, self.majority()))
    }

    /// Returns whether there is one layout, and the owners among `nodes` are a quorum whichever others can answer.
    #[inline]
    pub(crate) fn has_enough_owners(&self, need: QuorumCounts, nodes: &[NodeId]) -> bool {
        let [layout] = &self.layout_quorums[..] else { return false };
        let needed = usize::from(need.nodes.max(need.owners));
        nodes.len() >= needed && layout.serving_owners.iter().filter(|node| nodes.contains(node)).count() >= needed
    }

    /// Returns whether `nodes` is a quorum in every current layout, given that only `possible` can answer.
    #[inline]
    pub(crate) fn is_quorum(&self, need: QuorumCounts, nodes: &[NodeId], possible: &[NodeId]) -> bool {
        if self.has_enough_owners(need, nodes) {
            return true;
        }
        let stand_ins = |of: &[NodeId]| of.iter().filter(|node| !self.serving.contains(node)).count();
        let by_layout = |LayoutQuorum { serving_owners: quorum, lost_copies: lost, .. }: &LayoutQuorum| {
            let owners = |of: &[NodeId]| quorum.iter().filter(|node| of.contains(node)).count();
            // Stand-ins count only up to the number of this layout's absent owners.
            let absent = quorum.len() - owners(possible);
            let wanted = usize::from(need.nodes).min(owners(possible) + stand_ins(possible).min(absent));
            owners(nodes) + stand_ins(nodes).min(absent) >= wanted
                && owners(nodes) >= usize::from(need.owners).min(quorum.len() + lost)
        };
        !nodes.is_empty() && !self.layout_quorums.is_empty() && self.layout_quorums.iter().all(by_layout)
    }
}

/// Returns the number of distinct nodes that lack a write.
fn count_missing<'n>(nodes: impl Iterator<Item = &'n NodeId>, holds: Holds<'_>) -> usize {
    BTreeSet::from_iter(nodes).into_iter().filter(|node| !holds(node)).count()
}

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

    /// The destination of reads and writes: the first live owner, or else the first stand-in.
    pub(crate) fn first_hop(&self, route: Route) -> Option<NodeId> {
        self.coordinator_for(route.partition, route.locality).or_else(|| self.stand_ins_on(route).first().copied())
    }

    /// Returns one live stand-in for each unreachable owner, as far as there are nodes.
    ///
    /// Bootstrapping replicas come first, as they receive every write anyway. The rest follow by their rank for the
    /// partition.
    #[must_use]
    pub fn stand_ins(&self, partition: PartitionId) -> Vec<NodeId> {
        self.stand_ins_on(partition.into())
    }

    /// As [`View::stand_ins`]. For the replicas of one zone, only nodes of that zone stand in.
    pub(crate) fn stand_ins_on(&self, route: Route) -> Vec<NodeId> {
        let replicas = self.replicas_on(route);
        let absent = replicas.serving.iter().filter(|node| !self.alive.contains(node)).count();
        if absent == 0 {
            return Vec::new();
        }
        let is_near = |node: &NodeId| replicas.zone.as_deref().is_none_or(|zone| zone == self.zone(*node));
        let is_candidate = |node: &NodeId| self.alive.contains(node) && is_near(node);
        let filling = replicas.filling.iter().copied().filter(is_candidate);
        let others = self.members.current().map(|(node, _)| *node);
        let others: Vec<NodeId> = others.filter(|node| is_candidate(node) && !replicas.contains(*node)).collect();
        filling.chain(ranked(&others, route.partition)).take(absent).collect()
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
