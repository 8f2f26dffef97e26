//! Tracks acknowledged writes that no other node holds. If this node's disk is damaged, no peer can repair those.

use crate::core::local::Local;
use crate::core::replicate::Replication;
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

impl Replication {
    /// See [`Core::sole_writes`](crate::Core::sole_writes).
    pub(in crate::core) fn sole_writes(&mut self, local: &Local) -> SoleWrites {
        let Some(view) = &local.view else { return SoleWrites::Unknown };
        self.unreplicated_writes.retain(|partition, (_, events)| {
            let Some(copy) = local.partitions.get(*partition) else { return false };
            let has_others = view.replicas(*partition).all().any(|node| node != view.me);
            has_others && copy.holds_anything() && !copy.peers.values().any(|peer| peer.clock.has_all_of(events))
        });
        self.unreplicated_writes.values().map(|(kind, _)| *kind).max().unwrap_or(SoleWrites::None)
    }

    /// Records that the latest write to a partition was sent to no other node.
    pub(in crate::core) fn record_sole_write(&mut self, local: &Local, partition: PartitionId) {
        let copy = local.partitions.get(partition);
        if let Some(copy) = copy.filter(|copy| copy.has_other_replicas()) {
            self.unreplicated_writes.insert(partition, (SoleWrites::Some, copy.clock().clone()));
        }
    }
}
