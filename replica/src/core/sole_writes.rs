//! Tracks acknowledged writes that no other node holds. If this node's disk is damaged, no peer can repair those.

use crate::core::Core;
use crate::id::PartitionId;

/// Whether a core holds writes that no other node does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum SoleWrites {
    /// For each partition that has other replicas, one of them has reported every write that this core took alone.
    None,
    /// No other replica has yet reported all that this core held at its start.
    #[default]
    Unknown,
    /// It has taken a write while it reached no other node, and none has reported it since.
    Some,
}

impl Core {
    /// Returns whether this core holds writes that no other node does, although their partitions have other replicas.
    pub fn sole_writes(&mut self) -> SoleWrites {
        let Some(view) = &self.view else { return SoleWrites::Unknown };
        self.unreplicated_writes.retain(|partition, (_, events)| {
            let Some(local) = self.partitions.get(*partition) else { return false };
            let has_others = view.replicas(*partition).all().any(|node| node != view.me);
            has_others && local.holds_anything() && !local.peers.values().any(|peer| peer.clock.has_all_of(events))
        });
        self.unreplicated_writes.values().map(|(kind, _)| *kind).max().unwrap_or(SoleWrites::None)
    }

    /// Records that the latest write to a partition was sent to no other node.
    pub(super) fn record_sole_write(&mut self, partition: PartitionId) {
        let local = self.partitions.get(partition);
        if let Some(local) = local.filter(|local| local.has_other_replicas()) {
            self.unreplicated_writes.insert(partition, (SoleWrites::Some, local.clock().clone()));
        }
    }
}
