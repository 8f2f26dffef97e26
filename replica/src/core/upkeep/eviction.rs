//! Removes a key to make room.
//!
//! An eviction leaves no record, since that would count towards `maxmemory`. `PERSIST` therefore wins against it by
//! writing the data again.

use crate::core::local::turn_state::TurnState;
use crate::core::upkeep::Upkeep;
use crate::id::PartitionId;
use crate::partition::{Evictable, Evicted};

impl Upkeep<'_> {
    /// Removes what this replica holds of a key, and sends the removal. Returns `None` if that is not possible now.
    pub(in crate::core) fn evict_key(
        &mut self,
        turn: &mut TurnState<'_>,
        which: Evictable,
        partition: PartitionId,
        key: &[u8],
    ) -> Option<Evicted> {
        if !self.local.can_mint(partition) || !self.local.is_replica(partition) {
            return None;
        }
        // A copy that is not whole may have a key's data without the removal of its TTL.
        if !self.local.partitions.get(partition)?.is_whole() {
            return None;
        }
        let env = self.local.env(turn.now);
        let (evicted, changes) = self.local.transact(turn, partition, |p, txn| p.evict(txn, key, which, env)).ok()?;
        self.replication.send_unacknowledged(self.local, turn, partition, &changes);
        Some(evicted)
    }
}
