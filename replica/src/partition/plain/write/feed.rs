//! Replaces the entries of a change feed that have one dot.

use crate::error::StoreError;
use crate::model::place::CellKind;
use crate::pack::delta::PlainChange;
use crate::pack::plain::{Payload, Single};
use crate::partition::indexes::feeds::index_entry;
use crate::partition::plain::write::{OldCell, PlainWrite};

impl PlainWrite<'_, '_> {
    /// Replaces the entry of a key. Returns `false`, and changes nothing, if that needs a merge.
    pub(in crate::partition) fn put_feed_entry(&mut self, key: &[u8]) -> Result<bool, StoreError> {
        let Some(old) = self.find_feed_entry(key)? else { return Ok(false) };
        let new = self.replace(CellKind::Note, key, old.dot, Some(Payload::Value(b"")));
        self.store_feed_entry(key, &old, new.as_ref());
        Ok(true)
    }

    /// As [`PlainWrite::apply_remote`], for an event on the hidden key of a feed.
    pub(super) fn apply_feed_entry(&mut self, change: &PlainChange<'_>) -> Result<bool, StoreError> {
        let key = change.cell.1;
        let Some(old) = self.find_feed_entry(key)?.filter(|old| old.dot == change.replaced) else { return Ok(false) };
        self.partition.add_to_clock(self.txn, change.dot, change.place());
        self.store_feed_entry(key, &old, change.entry);
        Ok(true)
    }

    fn find_feed_entry(&mut self, key: &[u8]) -> Result<Option<OldCell>, StoreError> {
        self.assume_no_cells_if_absent();
        self.find_cell(CellKind::Note, key, |partition, old| partition.meta.clock.contains(&old.dot))
    }

    fn store_feed_entry(&mut self, key: &[u8], old: &OldCell, new: Option<&Single<'_>>) {
        self.store_cell(CellKind::Note, key, old, new);
        let index = &mut self.open.buffer;
        index.truncate(self.open.path_len);
        index[0] = b'D';
        new.into_iter().for_each(|new| index_entry(self.txn, index, &new.dot, Some(key)));
        old.dot.iter().for_each(|dot| index_entry(self.txn, index, dot, None));
        self.save(None, None);
    }
}
