//! A store that counts its work, for tests of what an operation costs with a cold cache.

use std::cell::Cell;

use crate::error::StoreError;
use crate::store::{MemoryStore, Store, Visit};

#[derive(Default)]
pub(crate) struct CountingStore {
    pub(crate) records: MemoryStore,
    /// The number of ascending scans.
    pub(crate) scans: Cell<usize>,
    /// The number of records that they have passed.
    pub(crate) passed: Cell<usize>,
}

impl Store for CountingStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.records.get(key)
    }

    fn scan(&self, prefix: &[u8], from: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.scans.set(self.scans.get() + 1);
        self.records.scan(prefix, from, &mut |path, value| {
            self.passed.set(self.passed.get() + 1);
            visit(path, value)
        })
    }

    fn scan_back(&self, prefix: &[u8], before: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.records.scan_back(prefix, before, visit)
    }
}
