//! Indexes the entries of [change feeds](crate::model::feed) by their dots. Each replica derives the index from its own cells.

use std::ops::ControlFlow;

use crate::error::StoreError;
use crate::id::Dot;
use crate::pack::key;
use crate::partition::Partition;
use crate::record::{self, CellState};
use crate::store::Txn;

impl Partition {
    /// Returns the hidden keys of the feeds that have anything here.
    pub(in crate::partition) fn stored_feeds(&self, txn: &Txn<'_>) -> Result<Vec<Vec<u8>>, StoreError> {
        let (table, mut found) = (record::feed_index(self.id), Vec::new());
        let mut from = table.clone();
        loop {
            let mut next = None;
            txn.scan(&table, &from, &mut |path, _| {
                next = Some(record::key_in(path).map(<[u8]>::to_vec));
                ControlFlow::Break(())
            })?;
            let Some(hidden_key) = next.transpose()? else { return Ok(found) };
            from = [&record::feed_entries(self.id, &hidden_key)[..], &[u8::MAX; record::DOT_BYTES + 1]].concat();
            found.push(hidden_key);
        }
    }

    /// Updates the index for an entry that is about to be stored at `path`.
    pub(in crate::partition) fn reindex_feed_entry(
        &self,
        txn: &mut Txn<'_>,
        (hidden_key, name): (&[u8], &[u8]),
        path: &[u8],
        new: &CellState,
    ) {
        // The index records of an unreadable entry stay, and readers skip them.
        let old = txn.read(path, |record| key::unpack_cell(record?, &self.actors).ok());
        let old = old.ok().flatten().unwrap_or_default();
        let only_in = |one: &CellState, other: &CellState| -> Vec<Dot> {
            one.live.dots().filter(|dot| other.live.get(dot).is_none()).copied().collect()
        };
        let mut index = record::feed_entries(self.id, hidden_key);
        only_in(&old, new).iter().for_each(|dot| index_entry(txn, &mut index, dot, None));
        only_in(new, &old).iter().for_each(|dot| index_entry(txn, &mut index, dot, Some(name)));
    }
}

/// Adds the dot of the entry with a name to the index that has this prefix, or with `None` removes it.
#[inline]
pub(in crate::partition) fn index_entry(txn: &mut Txn<'_>, prefix: &mut Vec<u8>, dot: &Dot, name: Option<&[u8]>) {
    let prefix_len = prefix.len();
    prefix.extend_from_slice(&record::dot_bytes(dot));
    match name {
        Some(name) => {
            prefix.push(record::VERSION);
            prefix.extend_from_slice(name);
            let (path, record) = prefix.split_at(prefix_len + record::DOT_BYTES);
            txn.put_new(path, record);
        }
        None => txn.remove(prefix),
    }
    prefix.truncate(prefix_len);
}
