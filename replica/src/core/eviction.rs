//! The size of a core's data, and the removal of a key to make room.
//!
//! An eviction leaves no record, since that would count towards `maxmemory`. `PERSIST` therefore wins against it by
//! writing the data again.

use crate::core::{Action, Core, Now, TurnState};
use crate::id::PartitionId;
use crate::partition::{Evictable, Evicted, Size};
use crate::store::Store;

/// The size of the keys that a core holds. It leaves out the log of writes that other nodes have missed, and partitions
/// that it holds for other nodes: it cannot evict those.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    /// The size of the key and cell records.
    pub bytes: u64,
    /// The number of keys and cells.
    pub records: u64,
    /// An estimate of the part of `bytes` that takes no memory, because the cells of a key share it.
    pub shared_bytes: u64,
}

impl Usage {
    /// Records the change of a partition's size.
    pub(super) fn adjust(&mut self, before: Size, after: Size) {
        self.bytes = (self.bytes + after.bytes).saturating_sub(before.bytes);
        self.records = (self.records + after.records).saturating_sub(before.records);
        self.shared_bytes =
            self.shared_bytes.saturating_add_signed(after.shared_bytes.max(0) - before.shared_bytes.max(0));
    }
}

impl Core {
    /// Returns the size of the keys. It is too low while [`Core::live_bytes`] is unknown.
    #[must_use]
    pub fn usage(&self) -> Usage {
        self.storage_usage
    }

    /// Returns the number of records that it has read or edited. Only a build with debug assertions counts them.
    #[doc(hidden)]
    #[must_use]
    pub fn visited_records(&self) -> u64 {
        self.table.borrow().visited_records.get()
    }

    pub(super) fn recompute_usage(&mut self) {
        self.storage_usage = self.totals().usage;
    }

    /// As [`Core::evict_from`] any key. Returns whether it removed a key that clients could see.
    pub fn evict(&mut self, now: Now, key: (PartitionId, &[u8]), store: &dyn Store, out: &mut Vec<Action>) -> bool {
        self.evict_from(Evictable::AnyKey, now, key, store, out) == Evicted::Key
    }

    /// Removes what this replica holds of a key, whichever node coordinates it, and sends the removal to the other
    /// replicas. It needs no other node. A concurrent write survives, and a counter that goes on elsewhere survives whole.
    pub fn evict_from(
        &mut self,
        which: Evictable,
        now: Now,
        (partition, key): (PartitionId, &[u8]),
        store: &dyn Store,
        out: &mut Vec<Action>,
    ) -> Evicted {
        // A copy that is not whole may have a key's data without the removal of its TTL.
        let is_partial = self.partitions.get(partition).is_none_or(|local| !local.is_whole());
        if self.needs_incarnation || self.jobs.is_busy(partition) || !self.is_replica(partition) || is_partial {
            return Evicted::Nothing;
        }
        let mut turn = TurnState::new(now, store, out);
        let env = self.env(now);
        let removed = self.transact(&mut turn, partition, |p, txn| p.evict(txn, key, which, env));
        let Ok((evicted, changes)) = removed else { return Evicted::Nothing };
        self.send_unacknowledged(&mut turn, partition, &changes);
        self.end_turn(&mut turn);
        evicted
    }
}
