//! An engine as the store of a replica core.

use std::ops::Deref;

use replica::{DAMAGED, Store, StoreError, Visit, prefix_end};

use crate::storage::engine::{Engine, EngineError, scan_span};
use crate::storage::generation::Direction;

/// The numbers of cells of a key, and of keys of a partition, from which they are removed by prefix. That costs a purge.
const MIN_PREFIX_CELLS: u64 = 1_024;
const MIN_PREFIX_KEYS: u64 = 32;

/// The kinds of prefix removal that are allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PrefixRemovals {
    None,
    /// Only the cells of a key, so that the log lists every key that changes.
    Cells,
    All,
}

/// An engine, or a reference to one.
#[derive(Clone)]
pub(crate) struct EngineStore<E> {
    pub(crate) engine: E,
    pub(crate) prefix_removals: PrefixRemovals,
}

impl<E> EngineStore<E> {
    pub(crate) fn new(engine: E) -> Self {
        Self { engine, prefix_removals: PrefixRemovals::None }
    }
}

impl<'e, E: Deref<Target = dyn Engine + 'e>> Store for EngineStore<E> {
    fn removes_prefix(&self, prefix: &[u8], records: u64) -> bool {
        match prefix {
            [_, _, _] => self.prefix_removals == PrefixRemovals::All && records >= MIN_PREFIX_KEYS,
            _ => self.prefix_removals != PrefixRemovals::None && records >= MIN_PREFIX_CELLS,
        }
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        match self.engine.get(key) {
            Err(why @ EngineError::Damaged(_)) => {
                tracing::error!("{why}; reading from other owners, if there are any");
                Ok(Some(DAMAGED.to_vec()))
            }
            found => Ok(found?),
        }
    }

    fn scan(&self, prefix: &[u8], from: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        Ok(scan_span(&*self.engine, (from.max(prefix), prefix_end(prefix).as_deref()), Direction::Ascending, visit)?)
    }

    fn scan_back(&self, prefix: &[u8], before: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let end = before.map_or_else(|| prefix_end(prefix), |before| Some(before.to_vec()));
        Ok(scan_span(&*self.engine, (prefix, end.as_deref()), Direction::Descending, visit)?)
    }
}
