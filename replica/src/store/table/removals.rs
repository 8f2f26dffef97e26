//! Tombstones: removals of records that the store still has. They are kept apart from the records, so that a scan of a
//! queue does not step over everything that was popped.

use std::collections::BTreeSet;
use std::ops::Bound::{Included, Unbounded};

use crate::store::tree::{Direction, Lookup, SHARED_BYTES, ScanItem, Tree};
use crate::wal::Change;

/// The removals in one table of one partition.
#[derive(Clone, Debug, Default)]
pub(in crate::store) struct Removals {
    paths: Tree,
    /// The prefix of the whole table, if that is removed.
    whole_table: Option<Vec<u8>>,
    /// The prefixes of the cells of keys. None starts with another.
    prefixes: BTreeSet<Vec<u8>>,
    /// The table's prefix, once any path is removed.
    shared: Option<[u8; SHARED_BYTES]>,
}

impl Removals {
    pub(super) fn bytes(&self) -> usize {
        self.paths.bytes()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.shared.is_none() && self.whole_table.is_none() && self.prefixes.is_empty()
    }

    /// Returns the removed prefix that a path starts with.
    pub(in crate::store) fn prefix_of(&self, path: &[u8]) -> Option<&[u8]> {
        let before = || self.prefixes.range::<[u8], _>((Unbounded, Included(path))).next_back();
        self.whole_table.as_ref().or_else(before).map(Vec::as_slice).filter(|prefix| path.starts_with(prefix))
    }

    pub(in crate::store) fn hides(&self, path: &[u8]) -> bool {
        matches!(self.paths.get(path), Lookup::Record(_)) || self.prefix_of(path).is_some()
    }

    /// Adds a tombstone, or removes one. Returns whether anything changed.
    pub(super) fn set_path(&mut self, path: &[u8], is_removed: bool) -> bool {
        self.shared = path.first_chunk().copied();
        self.paths.edit(path, |leaf, found| {
            match found {
                Err(index) if is_removed => leaf.insert(index, path, &[], 0),
                Ok(index) if !is_removed => leaf.remove(index),
                _ => {}
            }
            found.is_ok() != is_removed
        })
    }

    /// As [`Removals::set_path`], for the prefix of a table or of the cells of a key.
    pub(super) fn set_prefix(&mut self, prefix: &[u8], is_removed: bool) -> bool {
        match (prefix.len(), is_removed) {
            (SHARED_BYTES, true) => self.whole_table.replace(prefix.to_vec()).is_none(),
            (SHARED_BYTES, false) => self.whole_table.take().is_some(),
            (_, true) => self.prefixes.insert(prefix.to_vec()),
            (_, false) => self.prefixes.remove(prefix),
        }
    }

    pub(super) fn visit(&self, visit: &mut dyn FnMut(Change<'_>)) {
        if let Some(table) = &self.whole_table {
            return visit(Change::remove_prefix(table));
        }
        self.prefixes.iter().for_each(|prefix| visit(Change::remove_prefix(prefix)));
        for step in self.shared.iter().flat_map(|table| self.paths.scan((table, None), Direction::Ascending)) {
            if let ScanItem::Record(leaf, index) = step {
                visit(Change::edit(&leaf.path(index).to_buf(), None));
            }
        }
    }
}
