//! Who belongs to the cluster: what each node says of itself, and what operators have decided.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::digest::{hash_of, mix};
use crate::id::{Actor, ClusterId, Incarnation, NodeId, PARTITIONS, PartitionId};
use crate::layout::Replicas;
use crate::layout::decided::{self, Layout, Layouts};
use crate::placement::{Owners, Role, score};

/// How many replicas of each partition a new cluster has.
pub const DEFAULT_REPLICAS: u8 = 3;

/// A set of partitions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionSet(Vec<u64>);

impl PartitionSet {
    /// No partition.
    #[must_use]
    pub fn none() -> Self {
        Self(vec![0; usize::from(PARTITIONS) / 64])
    }

    /// Every partition.
    #[must_use]
    pub fn all() -> Self {
        Self(vec![u64::MAX; usize::from(PARTITIONS) / 64])
    }

    /// Is it in the set?
    #[must_use]
    pub fn contains(&self, partition: PartitionId) -> bool {
        let word = self.0.get(usize::from(partition.number()) / 64);
        word.is_some_and(|word| word >> (partition.number() % 64) & 1 == 1)
    }

    /// Adds or removes a partition; says whether that changed anything.
    pub fn set(&mut self, partition: PartitionId, to: Presence) -> bool {
        let Some(word) = self.0.get_mut(usize::from(partition.number()) / 64) else { return false };
        let (before, bit) = (*word, 1 << (partition.number() % 64));
        match to {
            Presence::In => *word |= bit,
            Presence::Out => *word &= !bit,
        }
        *word != before
    }

    /// Adds the partitions that are in one of two sets only.
    fn add_differences(&mut self, one: &Self, other: &Self) {
        let word = |set: &Self, n: usize| set.0.get(n).copied().unwrap_or_default();
        for (n, sum) in self.0.iter_mut().enumerate() {
            *sum |= word(one, n) ^ word(other, n);
        }
    }
}

/// In a set, or out of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// In.
    In,
    /// Out.
    Out,
}

/// What a node says of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// What people call it.
    pub name: String,
    /// Where other nodes reach it.
    pub peer_address: SocketAddr,
    /// Where clients reach it.
    pub client_address: SocketAddr,
    /// Its current run.
    pub incarnation: Incarnation,
    /// Grows whenever the node changes this entry.
    pub version: u64,
    /// The partitions of which it holds everything.
    pub filled: PartitionSet,
    /// Partitions of which it held everything until it set its records aside as damaged, and has not been filled since:
    /// it does not know what was in them.
    pub lost: PartitionSet,
    /// Nodes whose place it has taken: they had its address before, and will not come back.
    pub replaces: BTreeSet<NodeId>,
}

/// The member list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// Which cluster it is the list of.
    pub cluster: ClusterId,
    /// How many replicas each partition has, if there are that many nodes, and no layout says otherwise.
    pub replicas: u8,
    /// Every node that ever joined.
    pub nodes: BTreeMap<NodeId, Member>,
    /// What operators have decided.
    pub layouts: Layouts,
}

impl Members {
    /// A cluster that begins.
    #[must_use]
    pub fn new(replicas: u8, nodes: BTreeMap<NodeId, Member>) -> Self {
        Self { cluster: ClusterId::default(), replicas, nodes, layouts: Layouts::default() }
    }

    /// Is it the list of a node that has not found yet whom it is to join? That it knows of nobody who has something says
    /// nothing then.
    #[must_use]
    pub fn are_yet_to_join(&self) -> bool {
        self.cluster.0.is_none()
    }

    /// The nodes that count: those nobody has replaced, and not every layout that holds has removed.
    pub fn current(&self) -> impl Iterator<Item = (&NodeId, &Member)> + '_ {
        let replaced: BTreeSet<&NodeId> = self.nodes.values().flat_map(|member| &member.replaces).collect();
        let layouts = self.layouts.iter();
        let is_removed =
            move |node: &NodeId| layouts.len() > 0 && layouts.clone().all(|(_, layout)| layout.removed.contains(node));
        self.nodes.iter().filter(move |(node, _)| !replaced.contains(node) && !is_removed(node))
    }

    /// The list of a cluster of its own that one node begins with what it has: the others are forgotten, and never meet it
    /// again as one of theirs.
    #[must_use]
    pub fn alone(self, node: NodeId, cluster: ClusterId) -> Self {
        let own = self.nodes.into_iter().filter(|(it, _)| *it == node);
        let nodes = own.map(|(node, own)| {
            let (filled, lost) = (PartitionSet::all(), PartitionSet::none());
            (node, Member { filled, lost, replaces: BTreeSet::new(), ..own })
        });
        Self { cluster, ..Self::new(self.replicas, nodes.collect()) }
    }

    /// The other nodes that were reached at this address in runs before this one, and nowhere since.
    pub(crate) fn before_at(
        &self,
        node: NodeId,
        peer_address: SocketAddr,
        run: Incarnation,
    ) -> impl Iterator<Item = NodeId> + '_ {
        let was_there = move |member: &Member| member.peer_address == peer_address && member.incarnation < run;
        self.nodes.iter().filter(move |(it, member)| **it != node && was_there(member)).map(|(before, _)| *before)
    }

    /// The node itself, or the one that has taken its place (that one's, and so on); nobody if there is no such member.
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

    /// How many partitions each member owns by a layout, in its own place or in one that it has taken.
    #[must_use]
    pub fn load_by(&self, layout: &Layout) -> BTreeMap<NodeId, u32> {
        let mut load = BTreeMap::new();
        for (node, owned) in layout.owners.load() {
            *load.entry(self.successor(node).unwrap_or(node)).or_default() += owned;
        }
        load
    }

    /// The replicas of a partition, the current nodes being known. O(members log members).
    pub(super) fn place(&self, current: &[NodeId], partition: PartitionId) -> Replicas {
        let ranked = ranked(current, partition);
        let is_filled = |node: &NodeId| self.nodes.get(node).is_some_and(|m| m.filled.contains(partition));
        let filled: Vec<NodeId> = ranked.iter().filter(|node| is_filled(node)).copied().collect();
        let makes_good = |node: &&NodeId| {
            let own = self.nodes.get(node).filter(|own| !own.filled.contains(partition));
            own.is_some_and(|own| own.lost.contains(partition) || own.replaces.iter().any(is_filled))
        };
        let lost: Vec<NodeId> = ranked.iter().filter(makes_good).copied().collect();
        let of = |owners: Vec<NodeId>| {
            let wanted = owners.len().min(current.len());
            let mut successors: Vec<NodeId> = owners.into_iter().filter_map(|node| self.successor(node)).collect();
            let mut seen = BTreeSet::new();
            successors.retain(|node| current.contains(node) && seen.insert(*node));
            (successors, wanted)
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

    /// The partitions whose replicas are perhaps not those that they were by another list. O(members).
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

    /// What each node bears, as far as operators have decided: of several layouts, the last word on each node.
    #[must_use]
    pub fn decided(&self) -> BTreeMap<NodeId, Role> {
        decided::together(self).roles
    }

    /// How many replicas each partition has, if there are that many nodes.
    #[must_use]
    pub fn replicas(&self) -> u8 {
        self.layouts.iter().map(|(_, layout)| layout.replicas).max().unwrap_or(self.replicas)
    }

    /// Who should own what, as far as one answer can say: of sibling layouts, the first. Whoever has taken another's
    /// place owns what that one did.
    pub(crate) fn targets(&self) -> Owners {
        if let Some((_, layout)) = self.layouts.iter().next() {
            let heir = |node: &NodeId| (*node, self.successor(*node).unwrap_or(*node));
            let heirs: BTreeMap<NodeId, NodeId> = self.nodes.keys().map(heir).collect();
            let of = |node: NodeId| heirs.get(&node).copied().unwrap_or(node);
            return Owners::from_fn(|partition| layout.owners.of(partition).into_iter().map(of).collect());
        }
        let current: Vec<NodeId> = self.current().map(|(node, _)| *node).collect();
        Owners::from_fn(|partition| {
            ranked(&current, partition).into_iter().take(usize::from(self.replicas.max(1))).collect()
        })
    }

    /// Commits a layout in place of those that hold here.
    pub(crate) fn commit(&mut self, actor: Actor, layout: Layout) {
        self.layouts.commit(actor, layout);
    }

    /// The version of the list: it grows with every change of any entry, and every commit.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.nodes.values().fold(self.layouts.commits(), |sum, member| sum.saturating_add(member.version))
    }

    /// Takes over newer entries; says whether there were any. The list of another cluster is none of ours.
    pub fn merge(&mut self, other: &Members) -> bool {
        if !self.cluster.may_meet(other.cluster) {
            return false;
        }
        let joins = self.cluster != other.cluster && other.cluster.0.is_some();
        if joins {
            // A cluster keeps the number of replicas it began with; whoever joins takes it over.
            (self.cluster, self.replicas) = (other.cluster, other.replicas);
        }
        let mut changed = self.layouts.merge(&other.layouts) || joins;
        for (node, theirs) in &other.nodes {
            let newer = self
                .nodes
                .get(node)
                .is_none_or(|ours| (ours.incarnation, ours.version) < (theirs.incarnation, theirs.version));
            if newer {
                self.nodes.insert(*node, theirs.clone());
                changed = true;
            }
        }
        changed
    }

    /// Tells lists apart: equal lists have equal digests.
    #[must_use]
    pub fn digest(&self) -> u64 {
        let cluster = self.cluster.0.map_or(0, |founder| hash_of(founder.as_bytes()));
        let start = u64::from(self.replicas) ^ self.layouts.digest() ^ cluster;
        self.nodes.iter().fold(start, |digest, (node, member)| {
            let entry = hash_of(node.0.as_bytes()) ^ mix(member.version << 32 ^ u64::from(member.incarnation.0));
            mix(digest ^ entry)
        })
    }

    /// What people call a node. If others have chosen the same name, the end of its id follows: `a~3f2c`.
    /// O(members).
    #[must_use]
    pub fn name(&self, node: NodeId) -> String {
        let Some(member) = self.nodes.get(&node) else { return node.to_string() };
        let is_taken = self.current().any(|(other, it)| *other != node && it.name == member.name);
        let id = node.to_string();
        if is_taken { format!("{}~{}", member.name, &id[id.len().saturating_sub(4)..]) } else { member.name.clone() }
    }

    /// The node people call by this name, or that has this id.
    #[must_use]
    pub fn by_name(&self, name: &str) -> Option<NodeId> {
        let named = self.current().find(|(node, _)| self.name(**node) == name);
        named.or_else(|| self.current().find(|(node, _)| node.to_string() == name)).map(|(node, _)| *node)
    }
}

/// The nodes by their rank for a partition, the greatest first.
pub(super) fn ranked(nodes: &[NodeId], partition: PartitionId) -> Vec<NodeId> {
    let mut order: Vec<(u64, NodeId)> = nodes.iter().map(|node| (score(*node, partition), *node)).collect();
    order.sort_unstable_by(|x, y| y.cmp(x));
    order.into_iter().map(|(_, node)| node).collect()
}

impl Member {
    /// What a starting node says of itself.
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
