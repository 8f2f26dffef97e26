//! The member list: each node's own entry, and the committed layouts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::consistent_hashing::ranked;
use crate::digest::{hash_of, mix};
use crate::id::{ClusterId, Incarnation, NodeId, PARTITIONS, PartitionId};
use crate::layout::Replicas;
use crate::layout::decided::{self, Layout, Layouts};
use crate::placement::{Owners, Role, gathered};

/// The number of replicas of each partition in a new cluster.
pub const DEFAULT_REPLICAS: u8 = 3;

const _: () = assert!(PARTITIONS.is_multiple_of(64), "a set of partitions fills whole words");

/// A set of partitions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionSet(Vec<u64>);

impl PartitionSet {
    /// Returns the empty set.
    #[must_use]
    pub fn none() -> Self {
        Self(vec![0; usize::from(PARTITIONS) / 64])
    }

    /// Returns the set of all partitions.
    #[must_use]
    pub fn all() -> Self {
        Self(vec![u64::MAX; usize::from(PARTITIONS) / 64])
    }

    /// Returns whether the set contains the partition.
    #[must_use]
    pub fn contains(&self, partition: PartitionId) -> bool {
        let word = self.0.get(usize::from(partition.number()) / 64);
        word.is_some_and(|word| word >> (partition.number() % 64) & 1 == 1)
    }

    /// Adds or removes a partition, and returns whether the set changed.
    pub fn set(&mut self, partition: PartitionId, to: Presence) -> bool {
        let Some(word) = self.0.get_mut(usize::from(partition.number()) / 64) else { return false };
        let before = *word;
        let bit = 1 << (partition.number() % 64);
        match to {
            Presence::In => *word |= bit,
            Presence::Out => *word &= !bit,
        }
        *word != before
    }

    /// Adds the partitions that are in one of two sets only.
    fn add_differences(&mut self, one: &Self, other: &Self) {
        let word = |set: &Self, n: usize| set.0.get(n).copied().unwrap_or_default();
        for (n, bits) in self.0.iter_mut().enumerate() {
            *bits |= word(one, n) ^ word(other, n);
        }
    }
}

/// Membership of a partition in a [`PartitionSet`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// In the set.
    In,
    /// Not in the set.
    Out,
}

/// A node's entry in the member list. Only that node writes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The node's name.
    pub name: String,
    /// The address for other nodes.
    pub peer_address: SocketAddr,
    /// The address for clients.
    pub client_address: SocketAddr,
    /// The current incarnation.
    pub incarnation: Incarnation,
    /// Grows whenever the node changes this entry.
    pub version: u64,
    /// The partitions of which the node holds a complete copy.
    pub filled: PartitionSet,
    /// Partitions whose complete copy the node set aside as damaged, and has not bootstrapped again. It does not know
    /// what they held.
    pub lost: PartitionSet,
    /// The nodes that this one replaced. They had its address or its name before, and will not return.
    pub replaces: BTreeSet<NodeId>,
}

/// The member list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// The cluster that this list belongs to.
    pub cluster: ClusterId,
    /// The number of replicas of each partition, if there are that many nodes and no layout sets it.
    pub replicas: u8,
    /// Every node that ever joined.
    pub nodes: BTreeMap<NodeId, Member>,
    /// The committed layouts.
    pub layouts: Layouts,
}

impl Members {
    /// Creates a list without a cluster id or a layout.
    #[must_use]
    pub fn new(replicas: u8, nodes: BTreeMap<NodeId, Member>) -> Self {
        Self { cluster: ClusterId::default(), replicas, nodes, layouts: Layouts::default() }
    }

    /// Returns whether this node has yet to join a cluster. Its list then says nothing about which nodes hold data.
    #[must_use]
    pub fn are_yet_to_join(&self) -> bool {
        self.cluster.0.is_none()
    }

    /// Iterates over the current members: those that were neither replaced nor removed by every current layout.
    pub fn current(&self) -> impl Iterator<Item = (&NodeId, &Member)> + '_ {
        let replaced: BTreeSet<&NodeId> = self.nodes.values().flat_map(|member| &member.replaces).collect();
        let layouts = self.layouts.iter();
        let is_removed =
            move |node: &NodeId| layouts.len() > 0 && layouts.clone().all(|(_, layout)| layout.removed.contains(node));
        self.nodes.iter().filter(move |(node, _)| !replaced.contains(node) && !is_removed(node))
    }

    /// Returns the list of a new single-node cluster that `node` founds with its data. The other members are forgotten,
    /// and no longer accept it as one of theirs.
    #[must_use]
    pub fn alone(self, node: NodeId, cluster: ClusterId) -> Self {
        let own = self.nodes.into_iter().filter(|(it, _)| *it == node);
        let whole = |own: Member| Member { filled: PartitionSet::all(), lost: PartitionSet::none(), ..own };
        let nodes = own.map(|(node, own)| (node, Member { replaces: BTreeSet::new(), ..whole(own) }));
        Self { cluster, ..Self::new(self.replicas, nodes.collect()) }
    }

    /// The other nodes whose last known address is this one, before the given incarnation.
    pub(crate) fn predecessors_at(
        &self,
        node: NodeId,
        peer_address: SocketAddr,
        before_incarnation: Incarnation,
    ) -> impl Iterator<Item = NodeId> + '_ {
        let was_there =
            move |member: &Member| member.peer_address == peer_address && member.incarnation < before_incarnation;
        self.nodes.iter().filter(move |(it, member)| **it != node && was_there(member)).map(|(before, _)| *before)
    }

    /// The node itself or the last of its chain of replacements; `None` if that is not a member.
    pub(crate) fn successor(&self, node: NodeId) -> Option<NodeId> {
        let mut at = node;
        for _ in 0..=self.nodes.len() {
            match self.nodes.iter().find(|(_, member)| member.replaces.contains(&at)) {
                Some((next, _)) if *next != at => at = *next,
                _ => break,
            }
        }
        self.nodes.contains_key(&at).then_some(at)
    }

    /// Returns the number of partitions that each member owns in a layout, including those of nodes that it replaced.
    #[must_use]
    pub fn load_by(&self, layout: &Layout) -> BTreeMap<NodeId, u32> {
        let mut load = BTreeMap::new();
        for (node, owned) in layout.owners.load() {
            *load.entry(self.successor(node).unwrap_or(node)).or_default() += owned;
        }
        load
    }

    /// Computes the replicas of a partition from the current members. O(members log members).
    pub(super) fn compute_replicas(&self, current: &[NodeId], partition: PartitionId) -> Replicas {
        let ranked = ranked(current, partition);
        let is_filled = |node: &NodeId| self.nodes.get(node).is_some_and(|m| m.filled.contains(partition));
        let filled: Vec<NodeId> = ranked.iter().filter(|node| is_filled(node)).copied().collect();
        let is_rebuilding = |node: &&NodeId| {
            let own = self.nodes.get(node).filter(|own| !own.filled.contains(partition));
            own.is_some_and(|own| own.lost.contains(partition) || own.replaces.iter().any(is_filled))
        };
        let lost: Vec<NodeId> = ranked.iter().filter(is_rebuilding).copied().collect();
        let of = |owners: Vec<NodeId>| {
            let wanted = owners.len().min(current.len());
            let successors = owners.into_iter().filter_map(|node| self.successor(node));
            (distinct(successors.filter(|node| current.contains(node))), wanted)
        };
        let mut targets: Vec<(Vec<NodeId>, usize)> =
            self.layouts.iter().map(|(_, layout)| of(layout.owners.of(partition))).collect();
        if targets.is_empty() {
            let first: Vec<NodeId> = ranked.into_iter().take(usize::from(self.replicas().max(1))).collect();
            let wanted = first.len();
            targets.push((first, wanted));
        }
        Replicas::new(&targets, &filled, &lost)
    }

    /// The partitions whose replicas may differ from those in `before`. O(members).
    pub(super) fn moved_since(&self, before: &Members) -> PartitionSet {
        let of = |members: &Members| (members.replicas, members.nodes.len(), members.layouts.digest());
        if of(self) != of(before) {
            return PartitionSet::all();
        }
        let mut moved = PartitionSet::none();
        for (node, member) in &self.nodes {
            match before.nodes.get(node) {
                Some(was) if was.replaces == member.replaces => {
                    moved.add_differences(&was.filled, &member.filled);
                    moved.add_differences(&was.lost, &member.lost);
                }
                _ => return PartitionSet::all(),
            }
        }
        moved
    }

    /// Returns the role of each node. Between sibling layouts, the latest change to each node wins.
    #[must_use]
    pub fn decided(&self) -> BTreeMap<NodeId, Role> {
        decided::merged_layout(self).roles
    }

    /// Returns the number of replicas of each partition, if there are that many nodes.
    #[must_use]
    pub fn replicas(&self) -> u8 {
        self.layouts.iter().map(|(_, layout)| layout.replicas).max().unwrap_or(self.replicas)
    }

    /// The target owners, from the first of any sibling layouts. A replacement node inherits its predecessor's
    /// partitions.
    pub(crate) fn targets(&self) -> Owners {
        if let Some((_, layout)) = self.layouts.iter().next() {
            let successor = |node: &NodeId| (*node, self.successor(*node).unwrap_or(*node));
            let successors: BTreeMap<NodeId, NodeId> = self.nodes.keys().map(successor).collect();
            let of = |node: NodeId| successors.get(&node).copied().unwrap_or(node);
            return Owners::from_fn(|partition| layout.owners.of(partition).into_iter().map(of).collect());
        }
        let current: Vec<NodeId> = self.current().map(|(node, _)| *node).collect();
        Owners::from_fn(|partition| {
            ranked(&current, partition).into_iter().take(usize::from(self.replicas.max(1))).collect()
        })
    }

    /// The owners from which a plan counts its moves. Until the first layout a newcomer is a target at once, but it does not have
    /// the [gathered] keys yet, and need not copy them.
    pub(crate) fn owners_before_plan(&self) -> Owners {
        let targets = self.targets();
        if self.layouts.iter().len() > 0 {
            return targets;
        }
        let mut holders: Vec<(&NodeId, &Member)> = self.current().collect();
        holders.sort_by_cached_key(|(_, member)| {
            let held = PartitionId::all().filter(|partition| member.filled.contains(*partition)).count();
            std::cmp::Reverse((member.filled.contains(gathered()), held))
        });
        Owners::from_fn(|partition| {
            let owners = targets.of(partition);
            if partition == gathered() {
                holders.iter().take(owners.len()).map(|(node, _)| **node).collect()
            } else {
                owners
            }
        })
    }

    /// Returns the version of the list, which grows with every change of an entry and with every commit.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.nodes.values().fold(self.layouts.commits(), |sum, member| sum.saturating_add(member.version))
    }

    /// Merges newer entries and layouts, and returns whether anything changed. The list of another cluster is ignored.
    pub fn merge(&mut self, other: &Members) -> bool {
        if !self.cluster.may_meet(other.cluster) {
            return false;
        }
        let joins = self.cluster != other.cluster && other.cluster.0.is_some();
        if joins {
            // A joining node adopts the cluster's initial number of replicas.
            self.replicas = other.replicas;
            self.cluster = other.cluster;
        }
        let mut changed = self.layouts.merge(&other.layouts) || joins;
        for (node, theirs) in &other.nodes {
            if self.nodes.get(node).is_none_or(|ours| theirs.is_newer_than(ours)) {
                self.nodes.insert(*node, theirs.clone());
                changed = true;
            }
        }
        changed
    }

    /// Returns a digest that is equal for equal lists.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let cluster = self.cluster.0.map_or(0, |founder| hash_of(founder.as_bytes()));
        let start = u64::from(self.replicas) ^ self.layouts.digest() ^ cluster;
        self.nodes.iter().fold(start, |digest, (node, member)| {
            let entry = hash_of(node.0.as_bytes()) ^ mix(member.version << 32 ^ u64::from(member.incarnation.0));
            mix(digest ^ entry)
        })
    }

    /// Returns a node's display name. If another member has the same name, the end of the id is appended: `a~3f2c`.
    /// O(members).
    #[must_use]
    pub fn name(&self, node: NodeId) -> String {
        let Some(member) = self.nodes.get(&node) else { return node.to_string() };
        let is_taken = self.current().any(|(other, it)| *other != node && it.name == member.name);
        let id = node.to_string();
        if is_taken { format!("{}~{}", member.name, &id[id.len().saturating_sub(4)..]) } else { member.name.clone() }
    }

    /// Finds a current member by display name or id.
    #[must_use]
    pub fn by_name(&self, name: &str) -> Option<NodeId> {
        let named = self.current().find(|(node, _)| self.name(**node) == name);
        named.or_else(|| self.current().find(|(node, _)| node.to_string() == name)).map(|(node, _)| *node)
    }
}

/// The nodes in their order, each only once.
pub(super) fn distinct(nodes: impl Iterator<Item = NodeId>) -> Vec<NodeId> {
    let mut seen = BTreeSet::new();
    nodes.filter(|node| seen.insert(*node)).collect()
}

impl Member {
    /// Returns whether this entry supersedes another of the same node.
    pub(crate) fn is_newer_than(&self, other: &Self) -> bool {
        (self.incarnation, self.version) > (other.incarnation, other.version)
    }

    /// Creates the entry of a starting node.
    #[must_use]
    pub fn starting(
        name: String,
        peer: SocketAddr,
        client: SocketAddr,
        incarnation: Incarnation,
        filled: PartitionSet,
    ) -> Self {
        let replaces = BTreeSet::new();
        let lost = PartitionSet::none();
        Self { name, peer_address: peer, client_address: client, incarnation, version: 1, filled, lost, replaces }
    }
}
