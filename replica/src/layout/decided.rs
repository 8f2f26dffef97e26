//! Committed layouts, and the planning of changes to them.
//!
//! A layout is a causal value: it replaces the layouts that the committing node knew. Commits on both sides of a
//! netsplit leave sibling layouts, and both are honoured (see [`Replicas`](super::Replicas)) until a later commit has
//! seen both. Until an operator commits a layout, placement is automatic: the cluster itself commits layouts with equal
//! shares.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use causal::{CausalContext, DotFun, Siblings};
use serde::{Deserialize, Serialize};

use crate::digest::hash_of;
use crate::id::{Actor, Dot, NodeId, PartitionId, next_gossip_dot};
use crate::layout::{Member, Members};
use crate::placement::{MAX_CAPACITY, MAX_ZONE_BYTES, Owners, Plan, Role, plan};

/// The maximum number of replicas of a partition.
pub const MAX_REPLICAS: u8 = 9;

/// Marks an automatic layout, whose `role_versions` has only this nonexistent node. The encoding is unchanged,
/// so nodes of earlier releases accept such a layout.
const AUTO_MARKER: NodeId = NodeId(uuid::Uuid::nil());

/// An assignment of partitions to nodes, with the roles from which it was planned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// The number of replicas of each partition, if there are that many nodes.
    pub replicas: u8,
    /// The zone and capacity of each node that owns partitions.
    pub roles: BTreeMap<NodeId, Role>,
    /// The version at which each node's zone and capacity were last set or cleared. When concurrent layouts merge, the
    /// later version wins for each node.
    #[serde(rename = "said_in")]
    role_versions: BTreeMap<NodeId, u64>,
    /// The version at which `replicas` was last set. When concurrent layouts merge, the later version wins.
    #[serde(rename = "replicas_said_in")]
    replicas_version: u64,
    /// Nodes that were removed permanently. No node waits for them.
    pub removed: BTreeSet<NodeId>,
    /// The owners of each partition.
    pub owners: Owners,
}

/// The current layouts: none, one, or several that were committed concurrently.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layouts(Siblings<Actor, Layout>);

impl Layouts {
    /// Iterates over the layouts with the dots of their commits, in the same order on every node.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&Dot, &Layout)> + Clone + '_ {
        self.0.live().iter()
    }

    /// Returns whether no current layout was committed by an operator. All members then get equal shares.
    #[must_use]
    pub fn are_automatic(&self) -> bool {
        self.iter().all(|(_, layout)| layout.is_automatic())
    }

    /// Returns whether any current layout has removed a node.
    pub(crate) fn have_removed(&self, node: NodeId) -> bool {
        self.iter().any(|(_, layout)| layout.removed.contains(&node))
    }

    /// Returns the number of known commits.
    #[must_use]
    pub fn commits(&self) -> u64 {
        self.0.context().iter().fold(0, |sum: u64, (_, counters)| sum.saturating_add(counters.len()))
    }

    /// Returns whether a layout that `before` did not know has been committed and already replaced.
    pub(crate) fn has_skipped_since(&self, before: &Self) -> bool {
        let new_dots = self.0.context().minus(before.0.context());
        new_dots.dots().any(|dot| self.0.dots().all(|live| *live != dot))
    }

    /// Replaces the current layouts with this one.
    pub(crate) fn commit(&mut self, actor: Actor, layout: Layout) {
        let mut context = self.0.context().clone();
        let dot = next_gossip_dot(&context, actor);
        context.insert(dot);
        self.0 = Siblings::from_parts(DotFun::from_iter([(dot, layout)]), context);
    }

    /// Merges another node's layouts, and returns whether anything changed.
    pub(super) fn merge(&mut self, other: &Self) -> bool {
        // This cannot fail: each committer has its own incarnation, so no dot names two layouts.
        self.0.sync(&other.0).is_ok_and(|outcome| outcome.changed())
    }

    /// A digest that is equal for equal sets of layouts.
    pub(super) fn digest(&self) -> u64 {
        let live: CausalContext<Actor> = self.0.dots().copied().collect();
        hash_of(&[self.0.context().to_bytes(), live.to_bytes()].concat())
    }
}

/// A layout change that an operator stages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Sets a node's zone and capacity.
    Role(NodeId, Role),
    /// The node hands over all its partitions and stays a member.
    Leave(NodeId),
    /// The node is gone permanently. Its partitions are copied from the other replicas.
    Remove(NodeId),
    /// Sets the number of replicas of each partition.
    Replicas(u8),
}

/// The reason why a layout change was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refused {
    /// The number of replicas is out of range.
    Replicas(u8),
    /// The capacity is out of range.
    Capacity(u32),
    /// The zone name is empty or too long.
    Zone(String),
    /// The node was removed and cannot come back under its id.
    Removed(NodeId),
    /// The node to remove is still alive.
    StillThere(NodeId),
    /// No node would own any partition.
    NobodyLeft,
    /// This many partitions would lose their last copy.
    NobodyHolds(usize),
    /// The plan id is not the current one: the cluster has changed, or the id is wrong.
    OtherPlan {
        /// The id of the current plan.
        now: u64,
    },
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Refused::Replicas(replicas) => write!(f, "{replicas} replicas: it has to be 1 to {MAX_REPLICAS}"),
            Refused::Capacity(capacity) => write!(f, "a capacity of {capacity}: it has to be 1 to {MAX_CAPACITY}"),
            Refused::Zone(zone) => write!(f, "a zone of {} bytes: it has to be 1 to {MAX_ZONE_BYTES}", zone.len()),
            Refused::Removed(node) => write!(f, "{node} was removed: it can rejoin with an empty data directory"),
            Refused::StillThere(node) => {
                write!(f, "{node} answers: stage LEAVE, so that it hands over what it has, or stop it if it has left")
            }
            Refused::NobodyLeft => f.write_str("no node would own anything"),
            Refused::NobodyHolds(partitions) => {
                write!(f, "no other node holds {partitions} of the partitions: their data would be lost")
            }
            Refused::OtherPlan { now } => {
                write!(f, "that is not the plan as it is now ({now:016x}): review the current plan and commit its id")
            }
        }
    }
}

impl std::error::Error for Refused {}

/// The result that committing the staged changes would have.
#[derive(Clone, Debug, PartialEq)]
pub struct Proposal {
    /// The plan id. It is equal when the same layout replaces the same layouts.
    pub id: u64,
    /// The layout to commit.
    pub layout: Layout,
    /// The resulting moves, load and warnings.
    pub plan: Plan,
    /// The number of partitions that each node owns now.
    pub load_before: BTreeMap<NodeId, u32>,
}

/// Applies `staged` to the current layouts and plans the result.
pub(crate) fn propose(members: &Members, staged: &[Change]) -> Result<Proposal, Refused> {
    let mut merged = merged_layout(members);
    merged.role_versions.remove(&AUTO_MARKER);
    let last = merged.role_versions.values().copied().max().unwrap_or(0).max(merged.replicas_version);
    let version = last.saturating_add(1);
    for change in staged {
        match change {
            Change::Role(node, role) => drop(merged.roles.insert(*node, role.clone())),
            Change::Leave(node) => drop(merged.roles.remove(node)),
            Change::Remove(node) => {
                merged.roles.remove(node);
                merged.removed.insert(*node);
            }
            Change::Replicas(wanted) => (merged.replicas, merged.replicas_version) = (*wanted, version),
        }
        if let Change::Role(node, _) | Change::Leave(node) | Change::Remove(node) = change {
            merged.role_versions.insert(*node, version);
        }
    }
    let current: BTreeSet<NodeId> = members.current().map(|(node, _)| *node).collect();
    if !(1..=MAX_REPLICAS).contains(&merged.replicas) {
        return Err(Refused::Replicas(merged.replicas));
    }
    let Layout { roles, removed, .. } = &mut merged;
    roles.retain(|node, _| current.contains(node) && !removed.contains(node));
    if roles.is_empty() {
        return Err(Refused::NobodyLeft);
    }
    let (gone, remaining): (Vec<_>, Vec<_>) = members.current().partition(|(node, _)| removed.contains(node));
    let holds = |nodes: &[(&NodeId, &Member)], it: PartitionId| nodes.iter().any(|(_, own)| own.filled.contains(it));
    let lost = PartitionId::all().filter(|it| holds(&gone, *it) && !holds(&remaining, *it)).count();
    if lost > 0 && staged.iter().any(|change| matches!(change, Change::Remove(_))) {
        return Err(Refused::NobodyHolds(lost));
    }
    let before = members.owners_before_plan();
    let load_before = before.load();
    let plan = plan(&merged.roles, merged.replicas, &before);
    let layout = Layout { owners: plan.owners.clone(), ..merged };
    Ok(Proposal { id: layout.plan_id(members), layout, plan, load_before })
}

impl Proposal {
    /// Returns it with a layout after which placement is still automatic.
    pub(crate) fn staying_automatic(self, members: &Members) -> Self {
        let layout = Layout { role_versions: [(AUTO_MARKER, 0)].into(), replicas_version: 0, ..self.layout };
        Self { id: layout.plan_id(members), layout, ..self }
    }
}

/// The automatic layout for these roles that needs the fewest moves.
pub(crate) fn equal_shares(members: &Members, roles: BTreeMap<NodeId, Role>, replicas: u8) -> (Layout, Plan) {
    let plan = plan(&roles, replicas, &members.owners_before_plan());
    let role_versions = [(AUTO_MARKER, 0)].into();
    (Layout { replicas, roles, role_versions, owners: plan.owners.clone(), ..merged_layout(members) }, plan)
}

/// Merges sibling layouts into one; with no layout, every member gets the default role. A replacement node inherits its
/// predecessor's role.
pub(super) fn merged_layout(members: &Members) -> Layout {
    let layouts: Vec<&Layout> = members.layouts.iter().map(|(_, layout)| layout).collect();
    let Some((first, others)) = layouts.split_first() else {
        return Layout {
            replicas: members.replicas,
            roles: members.current().map(|(node, _)| (*node, Role::default())).collect(),
            role_versions: BTreeMap::new(),
            replicas_version: 0,
            removed: BTreeSet::new(),
            owners: Owners::default(),
        };
    };
    let mut all: Layout = (*first).clone();
    for other in others {
        let nodes: BTreeSet<NodeId> = other.roles.keys().chain(other.role_versions.keys()).copied().collect();
        let version_of = |layout: &Layout, node: &NodeId| layout.role_versions.get(node).copied().unwrap_or(0);
        for node in nodes {
            let is_unknown = !all.roles.contains_key(&node) && !all.role_versions.contains_key(&node);
            if version_of(other, &node) <= version_of(&all, &node) && !is_unknown {
                continue;
            }
            match other.roles.get(&node) {
                Some(role) => drop(all.roles.insert(node, role.clone())),
                None => drop(all.roles.remove(&node)),
            }
            all.role_versions.insert(node, version_of(other, &node));
        }
        if other.replicas_version > all.replicas_version {
            (all.replicas, all.replicas_version) = (other.replicas, other.replicas_version);
        }
        all.removed.extend(&other.removed);
    }
    let of_successor = |(node, role)| (members.successor(node).unwrap_or(node), role);
    all.roles = all.roles.into_iter().map(of_successor).collect();
    all
}

impl Layout {
    /// Returns whether placement is automatic under this layout.
    #[must_use]
    pub fn is_automatic(&self) -> bool {
        self.replicas_version == 0 && self.role_versions.keys().eq([&AUTO_MARKER])
    }

    fn plan_id(&self, members: &Members) -> u64 {
        hash_of(&[&members.layouts.digest().to_be_bytes()[..], &self.identity_bytes()].concat())
    }

    /// The bytes that identify this layout.
    fn identity_bytes(&self) -> Vec<u8> {
        let mut bytes = vec![self.replicas];
        bytes.extend_from_slice(&self.replicas_version.to_be_bytes());
        for (node, version) in &self.role_versions {
            bytes.extend_from_slice(node.0.as_bytes());
            bytes.extend_from_slice(&version.to_be_bytes());
        }
        bytes.extend_from_slice(&(self.role_versions.len() as u64).to_be_bytes());
        for (node, role) in &self.roles {
            bytes.extend_from_slice(node.0.as_bytes());
            bytes.extend_from_slice(&role.capacity.to_be_bytes());
            bytes.extend_from_slice(&(role.zone.len() as u64).to_be_bytes());
            bytes.extend_from_slice(role.zone.as_bytes());
        }
        for node in self.removed.iter().copied().chain(PartitionId::all().flat_map(|it| self.owners.of(it))) {
            bytes.extend_from_slice(node.0.as_bytes());
        }
        bytes
    }
}

/// Checks whether a change can be staged.
pub(crate) fn check_change(change: &Change, members: &Members, alive: &BTreeSet<NodeId>) -> Result<(), Refused> {
    match change {
        Change::Role(node, _) | Change::Leave(node) if members.layouts.have_removed(*node) => {
            Err(Refused::Removed(*node))
        }
        Change::Role(_, role) if !(1..=MAX_CAPACITY).contains(&role.capacity) => Err(Refused::Capacity(role.capacity)),
        Change::Role(_, Role { zone, .. }) if !(1..=MAX_ZONE_BYTES).contains(&zone.len()) => {
            Err(Refused::Zone(zone.clone()))
        }
        Change::Remove(node) if alive.contains(node) => Err(Refused::StillThere(*node)),
        Change::Replicas(replicas) if !(1..=MAX_REPLICAS).contains(replicas) => Err(Refused::Replicas(*replicas)),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use uuid::Uuid;

    use super::propose;
    use crate::id::{Actor, Incarnation, NodeId};
    use crate::layout::{Member, Members, PartitionSet};

    fn node(n: u128) -> NodeId {
        NodeId(Uuid::from_u128(n << 64 | 7))
    }

    fn member() -> Member {
        let address = ([127, 0, 0, 1], 1).into();
        Member::starting("n".to_owned(), address, address, Incarnation(1), PartitionSet::all())
    }

    /// A plan must count the replacement as the owner, or it would move the dead node's partitions to everybody.
    #[test]
    fn rebalance_plan_after_a_node_is_replaced_moves_no_partitions() {
        let nodes: BTreeMap<_, _> = (1..=5).map(|n| (node(n), member())).collect();
        let mut members = Members::new(3, nodes);
        let first = propose(&members, &[]).expect("a plan");
        members.layouts.commit(Actor { node: node(1), incarnation: Incarnation(1) }, first.layout);
        members.nodes.insert(node(6), Member { replaces: [node(3)].into(), ..member() });
        let again = propose(&members, &[]).expect("a plan");
        assert_eq!(again.plan.moves.len(), 0);
        let load = members.load_by(members.layouts.iter().next().expect("it is committed").1);
        assert_eq!((load.get(&node(6)), load.get(&node(3))), (again.load_before.get(&node(6)), None));
        assert_eq!(again.load_before.get(&node(6)), again.plan.load.get(&node(6)).map(|(_, owned)| owned));
    }
}
