//! The writes of a call that concern most cells of a collection.

use crate::error::StoreError;
use crate::model::place::{CellId, CellKind};
use crate::operation::{ByteString, Failure, Write};
use crate::partition::calls::keys::Keys;
use crate::partition::write::target::Target;

impl Keys<'_, '_> {
    /// Removes all cells of a collection's kind but those with these names, as one event. O(cells that stay), if the store
    /// removes by prefix. Returns `false` if so much stays that the caller had better remove the others one by one.
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn trim(&mut self, key: &[u8], kind: CellKind, kept: &[ByteString]) -> Result<bool, Failure> {
        let mut is_done = false;
        // A field has its TTL in its cell, and an index of its own.
        if CellKind::COLLECTIONS.contains(&kind) && kind != CellKind::Field {
            self.change(key, Target::Cell(&CellId { kind, name: Vec::new() }), |partition, txn, open, own| {
                partition.trim(txn, open, kind, kept, own).map(|trimmed| is_done = trimmed)
            })?;
        }
        Ok(is_done)
    }

    /// Adds cells to a collection without looking for existing ones. The caller must know that it has none with these names.
    /// Each gets the next dot, and the value of a member is ignored.
    ///
    /// # Errors
    /// As [`Keys::write`].
    pub fn put_all_new<'c>(
        &mut self,
        key: &[u8],
        kind: CellKind,
        mut cells: impl Iterator<Item = (&'c [u8], &'c [u8])>,
    ) -> Result<(), Failure> {
        if self.write_plain(key, |plain| Ok(plain.put_all_new(kind, &mut cells)))?.is_some() {
            return Ok(());
        }
        let write = match kind {
            CellKind::Member => Write::Add(cells.map(|(name, _)| name.into()).collect()),
            _ => Write::Put(kind, cells.map(|(name, value)| (name.into(), value.into())).collect()),
        };
        self.apply(key, &write).map(drop)
    }

    /// Announces that the call will read or write so many more records. If that makes it a [job](crate::Job), it starts over now, and
    /// not after most of the work.
    ///
    /// # Errors
    /// If it must start over. Pass the error on.
    pub fn expect_records(&self, records: u64) -> Result<(), StoreError> {
        self.txn.check_budget(records)
    }

    /// Returns whether any hash in the partition of a key may have a field with a TTL.
    ///
    /// # Errors
    /// As [`Keys::read`].
    pub fn may_have_field_ttls(&self, key: &[u8]) -> Result<bool, StoreError> {
        self.locate(key)?;
        self.partitions.current().has_field_ttls(self.txn)
    }
}
