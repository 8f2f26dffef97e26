//! Caches the first and last cell names of lists and streams. Without it, each pop from a queue would scan past the
//! tombstones that the store keeps for earlier pops.

use std::collections::BTreeMap;

use crate::model::place::CellKind;

/// The most keys in the cache.
const KEYS: usize = 256;

/// Bounds on the names of the present cells of each key and kind. Unknown bounds are found by a scan.
#[derive(Clone, Debug, Default)]
pub(super) struct Ends {
    keys: BTreeMap<Vec<u8>, BTreeMap<CellKind, Known>>,
}

#[derive(Clone, Debug, Default)]
struct Known {
    first: Option<Vec<u8>>,
    last: Option<Vec<u8>>,
}

impl Ends {
    pub(super) fn first(&self, key: &[u8], kind: CellKind) -> Option<&[u8]> {
        self.keys.get(key)?.get(&kind)?.first.as_deref()
    }

    pub(super) fn last(&self, key: &[u8], kind: CellKind) -> Option<&[u8]> {
        self.keys.get(key)?.get(&kind)?.last.as_deref()
    }

    fn known(&mut self, key: &[u8], kind: CellKind) -> &mut Known {
        if self.keys.len() >= KEYS && !self.keys.contains_key(key) {
            self.keys.clear();
        }
        self.keys.entry(key.to_vec()).or_default().entry(kind).or_default()
    }

    /// Records that no cell precedes this one.
    pub(super) fn is_first(&mut self, key: &[u8], kind: CellKind, name: &[u8]) {
        self.known(key, kind).first = Some(name.to_vec());
    }

    /// Records that no cell follows this one.
    pub(super) fn is_last(&mut self, key: &[u8], kind: CellKind, name: &[u8]) {
        self.known(key, kind).last = Some(name.to_vec());
    }

    /// Extends the known bounds to include a cell.
    pub(super) fn add(&mut self, key: &[u8], kind: CellKind, name: &[u8]) {
        if let Some(known) = self.keys.get_mut(key).and_then(|kinds| kinds.get_mut(&kind)) {
            for first in known.first.iter_mut().filter(|first| name < first.as_slice()) {
                *first = name.to_vec();
            }
            for last in known.last.iter_mut().filter(|last| name > last.as_slice()) {
                *last = name.to_vec();
            }
        }
    }

    /// Empties the cache.
    pub(super) fn clear(&mut self) {
        self.keys.clear();
    }
}
