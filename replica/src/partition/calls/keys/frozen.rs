//! A partition as it was at one instant, for a save that reads it while writes go on.

use std::cell::RefCell;

use crate::operation::Failure;
use crate::partition::Partition;
use crate::partition::calls::keys::Keys;
use crate::partition::write::pending::{PendingWrite, WriteEnv};
use crate::store::{Store, Table, Txn};

/// It shares the records in memory with the partition, until those change.
pub struct Frozen {
    partition: Partition,
    table: RefCell<Table>,
    env: WriteEnv,
}

impl std::fmt::Debug for Frozen {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Frozen({})", self.partition.id)
    }
}

impl Keys<'_, '_> {
    /// Freezes the current partition. The call must also take a snapshot of the core's store.
    #[doc(hidden)]
    #[must_use]
    pub fn freeze(&self) -> Frozen {
        debug_assert_eq!(self.events(), 0, "a call that has written may still be rolled back");
        let partition = self.partitions.current().clone();
        let mut table = self.txn.fork(partition.id);
        table.set_limit(0);
        Frozen { partition, table: table.into(), env: self.pending_write.env }
    }
}

impl Frozen {
    /// Reads its keys, given that snapshot of the store. No more of them expire.
    ///
    /// # Errors
    /// That of `read`, or [`Failure::TooMuch`].
    pub fn read<T>(
        &mut self,
        store: &dyn Store,
        read: impl FnOnce(&mut Keys<'_, '_>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut txn = Txn::new(store, &self.table);
        let mut pending = PendingWrite::new(self.env);
        let mut keys = Keys::new(&mut self.partition, &mut txn, &mut pending).into_read_only();
        let outcome = read(&mut keys);
        keys.finish(outcome)
    }
}
