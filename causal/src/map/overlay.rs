//! [`Overlay`], writes that do not reach their storage.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Bound;

use crate::map::records::successor;
use crate::map::{Record, Storage, StorageError};

/// Records that are written, or with `None` deleted.
pub(super) type Edits = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// A storage as it would be after some edits. It serves one transaction, and is dropped if that fails.
pub(super) struct Overlay<'s> {
    below: &'s dyn Storage,
    pub(super) edits: Edits,
}

impl<'s> Overlay<'s> {
    pub(super) fn new(below: &'s dyn Storage) -> Self {
        Self { below, edits: Edits::new() }
    }
}

impl Storage for Overlay<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        match self.edits.get(key) {
            Some(value) => Ok(value.clone()),
            None => self.below.get(key),
        }
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Record>, StorageError> {
        let (mut found, mut from) = (Vec::new(), from.to_vec());
        while found.len() < limit && from.as_slice() < to {
            let read = self.below.scan(&from, to, limit)?;
            let end = read.get(limit - 1).map_or(to.to_vec(), |(last, _)| successor(last.clone()));
            let mut merged = BTreeMap::from_iter(read);
            let mut written = 0;
            for (key, value) in self.edits.range::<[u8], _>((Bound::Included(&*from), Bound::Excluded(&*end))) {
                match value {
                    Some(value) => merged.insert(key.clone(), value.clone()),
                    None => merged.remove(key),
                };
                written += usize::from(value.is_some());
                // No later key is among the first `limit`.
                if written == limit {
                    break;
                }
            }
            found.extend(merged);
            from = end;
        }
        found.truncate(limit);
        Ok(found)
    }

    fn begin(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    fn set(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), StorageError> {
        self.edits.insert(key.to_vec(), value.map(<[u8]>::to_vec));
        Ok(())
    }

    fn commit(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    fn rollback(&mut self) {}
}
