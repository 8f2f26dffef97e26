//! A key's record that the transaction has put, and the tree does not have yet. Each write to a collection changes that record, so a
//! series of writes to one key stores and logs it once.

use super::{Logging, Table};
use crate::store::tree::Hint;

#[derive(Debug, Default)]
pub(in crate::store) struct HeldRecord {
    /// Empty if no record is held.
    pub(super) path: Vec<u8>,
    value: Vec<u8>,
    hint: Hint,
}

impl HeldRecord {
    #[inline]
    pub(in crate::store) fn get(&self, path: &[u8]) -> Option<(&[u8], Hint)> {
        (self.path == path).then_some((&self.value, self.hint))
    }
}

impl Table {
    /// Puts a key's record. Returns the bytes that the transaction holds beyond before.
    #[inline]
    pub(in crate::store) fn hold(&mut self, path: &[u8], value: &[u8], hint: Hint) -> usize {
        debug_assert_eq!(path[0], b'K', "only the edits and scans of keys store the held record first");
        let is_new = self.held.path != path;
        if is_new {
            self.store_held();
            self.held.path.extend_from_slice(path);
            self.held.hint = hint;
        }
        value.clone_into(&mut self.held.value);
        if is_new { path.len() + value.len() } else { 0 }
    }

    #[inline]
    pub(in crate::store) fn store_held(&mut self) {
        if self.held.path.is_empty() {
            return;
        }
        let mut held = std::mem::take(&mut self.held);
        self.edit((&held.path, held.hint), Some(&held.value), Logging::Logged);
        held.path.clear();
        self.held = held;
    }
}
