//! [`Batch`], a change of a map that waits to be stored.

use alloc::collections::BTreeMap;

use crate::ActorId;
use crate::map::{Header, ReplicatedMap, Row};

/// The changes of an operation: the header and some rows. The app must store them all in one transaction.
///
/// The map changes only by [`Self::store`] or [`Self::commit`]. If the batch is dropped, the operation has not happened.
#[derive(Debug)]
#[must_use = "the map does not change before `store` or `commit`"]
pub struct Batch<'m, K, V> {
    map: &'m mut ReplicatedMap<K, V>,
    header: Header,
    /// An empty row stands for its deletion.
    rows: BTreeMap<K, Row<V>>,
    /// The nonce with which it has minted a dot.
    nonce: Option<ActorId>,
}

impl<'m, K: Ord + Clone, V: Clone> Batch<'m, K, V> {
    pub(super) fn new(map: &'m mut ReplicatedMap<K, V>, mut header: Header, mut rows: BTreeMap<K, Row<V>>) -> Self {
        let truncated = map.store.header.logged.minus(&header.logged);
        for key in map.keys_with(&truncated) {
            let row = &map.store.rows[key];
            if !row.removals.is_empty() && !rows.contains_key(key) {
                rows.insert(key.clone(), row.clone());
            }
        }
        for key in &map.store.uncertain {
            if !rows.contains_key(key) {
                rows.insert(key.clone(), map.store.rows.get(key).cloned().unwrap_or_default());
            }
        }
        for (key, row) in &mut rows {
            row.removals.retain(|dot, ()| header.logged.contains(dot));
            header.checksum ^= map.store.rows.get(key).map_or(0, Row::checksum) ^ row.checksum();
        }
        map.store.uncertain.extend(rows.keys().cloned());
        Self { map, header, rows, nonce: None }
    }

    pub(super) fn with_nonce(self, nonce: ActorId) -> Self {
        Self { nonce: Some(nonce), ..self }
    }

    /// Returns the header, which replaces the stored one.
    #[must_use]
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Iterates over the rows to write, and with `None` the keys whose rows must be deleted. Every key whose values change is
    /// among them.
    pub fn rows(&self) -> impl ExactSizeIterator<Item = (&K, Option<&Row<V>>)> {
        self.rows.iter().map(|(key, row)| (key, if row.is_empty() { None } else { Some(row) }))
    }

    /// Returns whether there is nothing to store.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty() && self.header == self.map.store.header
    }

    /// Stores the batch with `write`, unless it is empty, and then changes the map.
    ///
    /// # Errors
    /// The error of `write`. The map is unchanged then, and can be used further, whether or not the transaction took effect.
    pub fn store<E>(self, write: impl FnOnce(&Self) -> Result<(), E>) -> Result<(), E> {
        if !self.is_empty() {
            write(&self)?;
        }
        self.commit();
        Ok(())
    }

    /// Changes the map. Call it once the batch is stored, if the storage is asynchronous or there is none.
    pub fn commit(self) {
        let Self { map, header, rows, nonce } = self;
        map.store.header = header;
        map.nonce = nonce.unwrap_or(map.nonce);
        map.store.uncertain.clear();
        for (key, row) in rows {
            map.set_row(key, row);
        }
    }
}
