//! Reads and writes of a part of a string, whose cost does not depend on its length.

use crdt::reading;

use crate::error::StoreError;
use crate::model::patch::Patch;
use crate::model::place::{CellId, CellKind};
use crate::operation::Failure;
use crate::partition::Partition;
use crate::partition::calls::keys::Keys;
use crate::partition::records::large_value::LargeValue;
use crate::partition::records::open::OpenKey;
use crate::partition::write::execute::Replaces;
use crate::partition::write::pending::PendingWrite;
use crate::partition::write::target::Target;
use crate::record;
use crate::store::Txn;

impl Keys<'_, '_> {
    /// Passes a string to `read` without copying it. Returns `None` unless it is large and in memory, and has no sibling: then use
    /// [`Keys::value`].
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn with_large_string<R>(&self, key: &[u8], read: impl FnOnce(&[u8]) -> R) -> Result<Option<R>, StoreError> {
        if self.size(key)?.0 != Some(CellKind::Value) {
            return Ok(None);
        }
        let stored = self.locate(key)?;
        let partition = self.partitions.current();
        let large = LargeValue::find(self.txn, &record::key_record(partition.id, &stored), &partition.actors);
        Ok(large.map(|large| read(large.stored_bytes())))
    }

    /// As [`Keys::edit`], with the result of a patch of the winner, or of the empty string.
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn patch(&mut self, key: &[u8], mut patch: Patch) -> Result<(), Failure> {
        let limit_bytes = self.partitions.current().limits.cell_bytes;
        if patch.end() as u64 > limit_bytes {
            return Err(Failure::TooLarge { limit_bytes });
        }
        // A packed delta goes only to owners, which can pull a value that they lack.
        let may_send = self.is_alone() || self.pending_write.delta.as_ref().is_some_and(|delta| delta.takes_patches);
        if may_send && self.write_plain(key, |plain| Ok(plain.patch(&mut patch)))?.is_some() {
            return Ok(());
        }
        self.change(key, Target::Cell(&CellId::value()), |partition, txn, open, own| {
            partition.patch(txn, open, patch, may_send, own)
        })
    }
}

impl Partition {
    fn patch(
        &mut self,
        txn: &mut Txn<'_>,
        open: &mut OpenKey,
        patch: Patch,
        may_send: bool,
        pending: &mut PendingWrite,
    ) -> Result<(), StoreError> {
        let live = &open.record.value.live;
        let Some(mut large) = open.large_value.take_if(|large| may_send && live.dots().eq([&large.dot])) else {
            open.restore_value();
            let mut value = reading::winner(&open.record.value.live).unwrap_or_default().into_owned();
            patch.apply(&mut value);
            return self.edit(txn, open, &value, Replaces::Winner, pending);
        };
        self.edit(txn, open, &large.stub(), Replaces::Winner, pending)?;
        let change = pending.changes.last_mut().expect("an edit is an event");
        patch.write_to(&change.dot, change.entry.as_mut().expect("an edit has a value"));
        large.dot = change.dot;
        large.patches.push(patch);
        open.large_value = Some(large);
        Ok(())
    }
}
