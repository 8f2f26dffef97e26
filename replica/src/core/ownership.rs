//! Ownership: the steps by which this node gains and drops its copies of partitions.
//!
//! The view says who should own a partition (`layout.rs`). A new owner serves after its [`bootstrap`]. A stand-in or a previous owner
//! drops its copy after a [handoff](hinted_handoff). Until all [`previous_owners`] know of a move, strict writes count them in.

pub(super) mod bootstrap;
pub(super) mod dormant;
mod hinted_handoff;
mod live_holders;
mod previous_owners;

use std::collections::BTreeSet;

use crate::core::local::Local;
use crate::core::ownership::previous_owners::PreviousOwners;
use crate::error::StoreError;
use crate::id::PartitionId;
use crate::record;
use crate::store::Store;

#[derive(Debug, Default)]
pub(super) struct Ownership {
    previous_owners: PreviousOwners,
    /// Partitions that get an extra anti-entropy round at the next tick.
    partitions_to_sync: BTreeSet<PartitionId>,
    /// See [`Core::set_only_partition`](crate::Core::set_only_partition).
    only_partition: Option<PartitionId>,
    /// The number of writes refused for lack of room for hinted handoff, since the count was last taken.
    refused_hint_count: u64,
    /// Partitions with no reachable owner for which this node had no room to take a write.
    partitions_without_hint_room: BTreeSet<PartitionId>,
}

impl Ownership {
    pub(super) fn load(local: &Local, store: &dyn Store) -> Result<Self, StoreError> {
        let mut previous_owners = PreviousOwners::default();
        for partition in local.share() {
            if let Some(stored) = store.get(&record::previous_owners(partition))? {
                previous_owners.load(partition, &stored)?;
            }
        }
        Ok(Self { previous_owners, ..Self::default() })
    }

    /// Gives a partition an extra round of anti-entropy, because its replicas or their liveness have changed.
    pub(super) fn sync_at_next_tick(&mut self, partition: PartitionId) {
        self.partitions_to_sync.insert(partition);
    }

    pub(super) fn take_partitions_to_sync(&mut self) -> BTreeSet<PartitionId> {
        std::mem::take(&mut self.partitions_to_sync)
    }
}
