//! Counts the partitions that have fewer copies than the cluster should keep.

use replica::{NodeId, PartitionId, PartitionSet, View};

/// The partitions with too few complete copies on reachable members.
pub(crate) struct Shortage {
    pub(crate) partitions: usize,
    /// The copies of the partition that has the fewest.
    pub(crate) copies: usize,
    pub(crate) wanted: usize,
}

impl Shortage {
    pub(crate) fn of(view: &View) -> Option<Self> {
        let wanted = wanted_copies(view);
        let mut shortage = Self { partitions: 0, copies: wanted, wanted };
        for partition in PartitionId::all() {
            let copies = view.replicas(partition).serving.iter().filter(|owner| view.alive.contains(owner)).count();
            shortage.partitions += usize::from(copies < wanted);
            shortage.copies = shortage.copies.min(copies);
        }
        if shortage.partitions > 0 { Some(shortage) } else { None }
    }
}

impl std::fmt::Display for Shortage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} partitions have too few copies, down to {} of {}", self.partitions, self.copies, self.wanted)
    }
}

/// Returns the number of replicas, unless the cluster never had that many nodes or some have left by plan. A member that was removed
/// with its data still counts, because the cluster has lost those copies.
fn wanted_copies(view: &View) -> usize {
    let members = &view.members;
    let roles = members.decided();
    let is_replaced = |node: &NodeId| members.nodes.values().any(|member| member.replaces.contains(node));
    let mut holders = 0;
    for (node, member) in &members.nodes {
        let is_holder = roles.contains_key(node) || member.filled != PartitionSet::none();
        holders += usize::from(is_holder && !is_replaced(node));
    }
    holders.min(members.replicas().into())
}
