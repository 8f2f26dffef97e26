//! [`MemoryStorage`].

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Bound;

use crate::map::overlay::Edits;
use crate::map::{Record, Storage, StorageError};

/// A [`Storage`] in memory, for tests. A clone is a backup.
#[derive(Clone, Debug, Default)]
pub struct MemoryStorage {
    records: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The keys that the transaction has set, in order, with their earlier values.
    undo: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl MemoryStorage {
    /// Creates an empty storage.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Stores the edits of an overlay.
    pub(super) fn apply(&mut self, edits: Edits) {
        for (key, value) in edits {
            self.replace(key, value);
        }
    }

    fn replace(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) -> Option<Vec<u8>> {
        match value {
            Some(value) => self.records.insert(key, value),
            None => self.records.remove(&key),
        }
    }
}

impl Storage for MemoryStorage {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        Ok(self.records.get(key).cloned())
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Record>, StorageError> {
        let records = self.records.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to)));
        Ok(records.take(limit).map(|(key, value)| (key.clone(), value.clone())).collect())
    }

    fn begin(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    fn set(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), StorageError> {
        let earlier = self.replace(key.to_vec(), value.map(<[u8]>::to_vec));
        self.undo.push((key.to_vec(), earlier));
        Ok(())
    }

    fn commit(&mut self) -> Result<(), StorageError> {
        self.undo = Vec::new();
        Ok(())
    }

    fn rollback(&mut self) {
        while let Some((key, earlier)) = self.undo.pop() {
            self.replace(key, earlier);
        }
    }
}
