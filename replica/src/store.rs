//! The storage interface. An event reads records while it is handled, and writes one atomic batch at the end.

mod block;
#[cfg(test)]
pub(crate) mod counting;
mod scan;
mod table;
mod tree;
mod txn;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use serde::{Deserialize, Serialize};

use crate::error::StoreError;
use crate::record::{self, PREFIX_REMOVAL};
use crate::wal::Change;

#[cfg(test)]
pub(crate) use {
    block::tests::random_cell,
    txn::tests::{partition, scanned},
};

pub use block::MAX_BLOCK_BYTES;
pub(crate) use block::{Contents, is_block};
pub(crate) use table::{DATA_TABLES, Table};
pub(crate) use tree::{Hint, MAX_SHARING_BYTES, shared_bytes};
pub(crate) use txn::{IN_DAMAGED_BLOCK, Txn};

/// An ordered map of byte strings.
///
/// An event's writes are visible as soon as it finishes. [`Event::Flushed`](crate::Event::Flushed) reports later that
/// they are on disk.
pub trait Store {
    /// Returns the record under `key`. An unreadable record is returned as [`DAMAGED`](crate::DAMAGED), never as
    /// `None`.
    ///
    /// # Errors
    /// [`StoreError`] if the store fails.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError>;

    /// Passes the record under `key` to `read`, which must not call the store. A store can implement it to save a copy.
    ///
    /// # Errors
    /// As [`Store::get`].
    fn read(&self, key: &[u8], read: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), StoreError> {
        self.get(key).map(|record| read(record.as_deref()))
    }

    /// Visits the records with the given prefix from `from` on, ascending, until `visit` breaks.
    ///
    /// # Errors
    /// [`StoreError`] if the store fails, or a record is damaged.
    fn scan(&self, prefix: &[u8], from: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError>;

    /// Visits the records with the given prefix below `before` (all of them, if not given), descending, until `visit`
    /// breaks.
    ///
    /// # Errors
    /// As [`Store::scan`].
    fn scan_back(&self, prefix: &[u8], before: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), StoreError>;

    /// Visits the records with the given prefix as [`Store::scan`] does, but bypasses any cache of scans.
    ///
    /// # Errors
    /// As [`Store::scan`].
    fn scan_uncached(&self, prefix: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.scan(prefix, prefix, visit)
    }

    /// Returns whether a batch may remove about this many records with one [prefix removal](removed_prefix). By default
    /// it may not, and removes them one by one.
    fn removes_prefix(&self, prefix: &[u8], records: u64) -> bool {
        let _ = (prefix, records);
        false
    }
}

/// Returns the prefix, if the edit with this key removes all records that have one.
///
/// Such edits come first in a batch, and apply before its others. Only a store that [accepts](Store::removes_prefix) them
/// gets them.
#[must_use]
pub fn removed_prefix(key: &[u8]) -> Option<&[u8]> {
    key.strip_prefix(PREFIX_REMOVAL)
}

/// Called with each record of a scan.
pub type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// The sequence number of a core's batch. Batches are flushed in this order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BatchSeq(pub u64);

/// Records to put, or to remove where there is no value.
pub(crate) type Edits = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// Adds a change to edits, which must have no earlier one under a prefix that it removes.
pub(crate) fn add_edit(edits: &mut Edits, change: Change<'_>) {
    let key = if change.is_prefix { [PREFIX_REMOVAL, change.key].concat() } else { change.key.to_vec() };
    edits.insert(key, change.value.map(<[u8]>::to_vec));
}

/// The writes of one event, which reach the disk atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The sequence number.
    pub seq: BatchSeq,
    /// Records to put, or to remove where there is no value.
    pub edits: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

impl Batch {
    /// Iterates over the user keys that the batch changes, except those that it [clears](Batch::clears).
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let key_records = self.edits.range::<[u8], _>((Bound::Included(&b"K"[..]), Bound::Excluded(&b"L"[..])));
        key_records.filter_map(|(path, _)| record::client_key(path))
    }

    /// Returns whether the batch removes all keys of a partition with a [prefix removal](removed_prefix).
    #[must_use]
    pub fn clears(&self) -> bool {
        self.edits.keys().map_while(|key| removed_prefix(key)).any(|prefix| prefix.starts_with(b"K"))
    }
}

/// Scans an overlay of edits merged with the records below it, in the given order (`Less` is ascending).
///
/// An edit in `above` hides the record with the same key, and `None` marks a removal.
///
/// # Errors
/// Any error of `below`.
pub fn merge_scan<'o, E>(
    above: impl Iterator<Item = (&'o [u8], Option<&'o [u8]>)>,
    order: Ordering,
    visit: &mut Visit<'_>,
    below: impl FnOnce(&mut Visit<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let mut above = above.peekable();
    let mut stopped = false;
    below(&mut |key, value| {
        while let Some((mine, edit)) = above.next_if(|(mine, _)| (*mine).cmp(key) == order) {
            if edit.is_some_and(|value| visit(mine, value).is_break()) {
                stopped = true;
                return ControlFlow::Break(());
            }
        }
        let flow = match above.next_if(|(mine, _)| *mine == key) {
            Some((_, None)) => ControlFlow::Continue(()),
            Some((_, Some(newer))) => visit(key, newer),
            None => visit(key, value),
        };
        stopped = flow.is_break();
        flow
    })?;
    while !stopped && let Some((mine, edit)) = above.next() {
        stopped = edit.is_some_and(|value| visit(mine, value).is_break());
    }
    Ok(())
}

/// Returns the first key after all keys with this prefix, or `None` if there is none.
#[must_use]
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

/// A store in memory: for tests, the simulator, and servers without a data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryStore {
    records: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Whether a batch may remove all records with a given prefix in one edit.
    allows_prefix_removal: bool,
}

impl MemoryStore {
    /// Creates an empty store.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty store that accepts every [prefix removal](removed_prefix).
    #[must_use]
    pub fn with_prefix_removal() -> Self {
        Self { allows_prefix_removal: true, ..Self::default() }
    }

    /// Applies a batch.
    pub fn apply(&mut self, batch: &Batch) {
        // Prefix removals sort first, so they spare the records that the same batch puts.
        for (key, edit) in &batch.edits {
            self.change(removed_prefix(key).map_or(Change::edit(key, edit.as_deref()), Change::remove_prefix));
        }
    }

    /// Applies one change of a checkpoint, or of a [replayed](crate::Replay) log.
    pub fn change(&mut self, change: Change<'_>) {
        match change.value {
            Some(value) => drop(self.records.insert(change.key.to_vec(), value.to_vec())),
            None if change.is_prefix => self.records.retain(|key, _| !key.starts_with(change.key)),
            None => drop(self.records.remove(change.key)),
        }
    }

    /// Returns the number of records.
    #[must_use]
    pub fn len(&self) -> usize {
        self.records.len()
    }

    /// Returns whether the store has no records.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }
}

impl Store for MemoryStore {
    fn removes_prefix(&self, _: &[u8], _: u64) -> bool {
        self.allows_prefix_removal
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.records.get(key).cloned())
    }

    fn scan(&self, prefix: &[u8], from: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let start = from.max(prefix).to_vec();
        let mut records = self.records.range(start..).take_while(|(key, _)| key.starts_with(prefix));
        let _ = records.try_for_each(|(key, value)| visit(key, value));
        Ok(())
    }

    fn scan_back(&self, prefix: &[u8], before: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let end = before.map_or_else(|| prefix_end(prefix), |before| Some(before.to_vec()));
        let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let records = self.records.range::<[u8], _>((Bound::Included(prefix), end));
        let _ = records.rev().try_for_each(|(key, value)| visit(key, value));
        Ok(())
    }
}
