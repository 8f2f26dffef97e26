//! Lets a node that has lost its data take the place of the member that it was.

use crate::cluster::Cluster;
use crate::cluster::interface::ClusterAction;
use crate::id::{NodeId, PartitionId};

impl Cluster {
    /// Returns the member that has this node's name, if replacing it is safe as far as membership can tell: it is the only one,
    /// this node reaches a majority, none of those reaches it, and they hold all of its partitions.
    #[must_use]
    pub fn dead_namesake(&self) -> Option<NodeId> {
        let mut namesakes =
            self.members.current().filter(|(node, member)| **node != self.me && member.name == self.own().name);
        let (node, member) = namesakes.next()?;
        if namesakes.next().is_some() || self.is_reachable(*node) || !self.reaches_majority() {
            return None;
        }
        let is_held_elsewhere = |partition: PartitionId| {
            self.view.replicas(partition).serving.iter().any(|owner| self.view.alive.contains(owner))
        };
        let mut held = PartitionId::all().filter(|partition| member.filled.contains(*partition));
        if held.all(is_held_elsewhere) { Some(*node) } else { None }
    }

    /// Takes the role and the partitions of a member, which can never return. Members that still hear it refuse the claim.
    pub fn replace(&mut self, node: NodeId, now_ms: u64, out: &mut Vec<ClusterAction>) {
        if node == self.me || !self.own_mut().replaces.insert(node) {
            return;
        }
        self.own_mut().version += 1;
        self.has_member_changes = true;
        self.publish(now_ms, out);
        self.broadcast_members(out);
    }
}
