//! The roles of nodes in a partition, and whether this node's copy of it may be read or written.

use crate::core::local::Local;
use crate::id::{NodeId, PartitionId};
use crate::partition::Partition;
use crate::quorum::Part;
use crate::residual::Residual;

impl Local {
    /// Returns whether this node serves or is bootstrapping the partition.
    #[inline]
    pub(in crate::core) fn is_replica(&self, partition: PartitionId) -> bool {
        self.view.as_ref().is_some_and(|view| view.replicas(partition).contains(self.me.node))
    }

    /// Returns the dependencies of the delta that this node has just made.
    pub(in crate::core) fn take_delta_dependencies(&mut self, partition: PartitionId) -> Residual {
        self.partitions.get_mut(partition).map(Partition::take_delta_dependencies).unwrap_or_default()
    }

    /// Returns whether this node's copy may answer, once any atomic apply has ended. Only a replica's copy must be whole.
    pub(in crate::core) fn can_be_read(&self, partition: PartitionId) -> bool {
        if self.partitions_to_bootstrap.contains(&partition) {
            return false;
        }
        let Some(copy) = self.partitions.get(partition) else { return false };
        (copy.has_all_dependencies() || !copy.cluster.is_replica) && !copy.catch_up.has_skipped_layout
    }

    pub(in crate::core) fn can_be_read_now(&self, partition: PartitionId) -> bool {
        self.can_be_read(partition) && !self.is_applying_atomically(partition)
    }

    /// Returns whether this node is an owner with a readable copy of the partition.
    pub(in crate::core) fn is_readable_owner(&self, partition: PartitionId) -> bool {
        self.role_of(self.me.node, partition) == Part::Owner && self.can_be_read(partition)
    }

    pub(in crate::core) fn is_applying_atomically(&self, partition: PartitionId) -> bool {
        self.partitions.get(partition).is_some_and(Partition::is_applying_atomically)
    }

    pub(in crate::core) fn is_alive_in_view(&self, node: NodeId) -> bool {
        self.view.as_ref().is_some_and(|view| view.alive.contains(&node))
    }

    pub(in crate::core) fn sees_owner(&self, partition: PartitionId) -> bool {
        self.view.as_ref().is_some_and(|view| view.coordinator(partition).is_some())
    }

    pub(in crate::core) fn role_of(&self, node: NodeId, partition: PartitionId) -> Part {
        let owns = self.view.as_ref().is_some_and(|view| view.replicas(partition).serving.contains(&node));
        if owns { Part::Owner } else { Part::StandIn }
    }

    /// Returns whether this node can write events that no request has asked for.
    pub(in crate::core) fn can_write_unasked(&self, partition: PartitionId) -> bool {
        self.can_mint(partition) && self.is_replica(partition) && self.can_be_read_now(partition)
    }

    /// Returns whether this node's next dots in a partition are free.
    pub(in crate::core) fn can_mint(&self, partition: PartitionId) -> bool {
        !self.needs_incarnation && !self.jobs.is_busy(partition) && !self.has_reserved_dots(partition)
    }

    #[inline]
    pub(in crate::core) fn has_reserved_dots(&self, partition: PartitionId) -> bool {
        self.partitions.get(partition).is_some_and(Partition::has_reserved_dots)
    }
}
