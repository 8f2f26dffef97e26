//! Reads this replica's own copy, for diagnostics.

use crate::core::{Core, Now};
use crate::id::PartitionId;
use crate::operation::Failure;
use crate::partition::Keys;
use crate::store::{Store, Txn};

impl Core {
    /// Passes the keys of a partition to `read`, as this node has them. They may be stale, partial or not yet durable.
    ///
    /// Returns `None` if `read` fails or is long, a job has the partition, or another core keeps it.
    #[doc(hidden)]
    pub fn read_own_copy<R>(
        &mut self,
        now: Now,
        partition: PartitionId,
        store: &dyn Store,
        read: impl FnOnce(&mut Keys<'_, '_>) -> Result<R, Failure>,
    ) -> Option<R> {
        if self.local.jobs.is_busy(partition) {
            return None;
        }
        let env = self.local.read_env(now.wall_ms);
        let copy = self.local.partitions.get_mut(partition)?;
        let mut txn = Txn::new(store, &self.local.table);
        txn.set_budget(self.local.settings.job_records);
        let result = copy.read_keys(&mut txn, env, read).ok();
        if txn.is_over_budget() { None } else { result }
    }
}
