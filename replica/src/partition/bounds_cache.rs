//! Caches the first and last cell names of lists and streams. Without it, each pop from a queue would scan past the
//! tombstones that the store keeps for earlier pops.

use std::collections::BTreeMap;

use crate::model::place::CellKind;

/// The most keys in the cache.
const MAX_KEYS: usize = 256;

/// Bounds on the names of the present cells of each key and kind. Unknown bounds are found by a scan.
#[derive(Clone, Debug, Default)]
pub(super) struct BoundsCache {
    by_key: BTreeMap<Vec<u8>, BTreeMap<CellKind, Bounds>>,
}

#[derive(Clone, Debug, Default)]
struct Bounds {
    /// No present cell's name sorts before this one. `None` if unknown.
    first_name: Option<Vec<u8>>,
    /// No present cell's name sorts after this one. `None` if unknown.
    last_name: Option<Vec<u8>>,
}

impl BoundsCache {
    pub(super) fn first(&self, key: &[u8], kind: CellKind) -> Option<&[u8]> {
        self.by_key.get(key)?.get(&kind)?.first_name.as_deref()
    }

    pub(super) fn last(&self, key: &[u8], kind: CellKind) -> Option<&[u8]> {
        self.by_key.get(key)?.get(&kind)?.last_name.as_deref()
    }

    fn bounds_mut(&mut self, key: &[u8], kind: CellKind) -> &mut Bounds {
        if self.by_key.len() >= MAX_KEYS && !self.by_key.contains_key(key) {
            self.by_key.clear();
        }
        self.by_key.entry(key.to_vec()).or_default().entry(kind).or_default()
    }

    /// Records that no cell precedes this one.
    pub(super) fn set_first(&mut self, key: &[u8], kind: CellKind, name: &[u8]) {
        self.bounds_mut(key, kind).first_name = Some(name.to_vec());
    }

    /// Records that no cell follows this one.
    pub(super) fn set_last(&mut self, key: &[u8], kind: CellKind, name: &[u8]) {
        self.bounds_mut(key, kind).last_name = Some(name.to_vec());
    }

    /// Extends the known bounds to include a cell.
    pub(super) fn add(&mut self, key: &[u8], kind: CellKind, name: &[u8]) {
        if let Some(bounds) = self.by_key.get_mut(key).and_then(|kinds| kinds.get_mut(&kind)) {
            for first in bounds.first_name.iter_mut().filter(|first| name < first.as_slice()) {
                *first = name.to_vec();
            }
            for last in bounds.last_name.iter_mut().filter(|last| name > last.as_slice()) {
                *last = name.to_vec();
            }
        }
    }

    /// Empties the cache.
    pub(super) fn clear(&mut self) {
        self.by_key.clear();
    }
}
