//! Reads records through a stack of generations above an engine.

use std::sync::Arc;

use replica::{DAMAGED, Store, StoreError, Visit, prefix_end};

use crate::storage::engine::{Engine, EngineError, scan_span};
use crate::storage::generation::{self, Direction, Generation, Span};

/// The numbers of cells of a key, and of keys of a partition, from which they are removed by prefix. That costs a purge.
const MIN_PREFIX_CELLS: u64 = 1_024;
const MIN_PREFIX_KEYS: u64 = 32;

/// The kinds of prefix removal that are allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PrefixRemovals {
    None,
    /// Only the cells of a key, so that every batch lists the keys that it changes.
    Cells,
    All,
}

impl PrefixRemovals {
    pub(super) fn allow(self, prefix: &[u8], records: u64) -> bool {
        match prefix {
            [_, _, _] => self == Self::All && records >= MIN_PREFIX_KEYS,
            _ => self != Self::None && records >= MIN_PREFIX_CELLS,
        }
    }
}

/// Reads a record from the engine. A damaged one reads as [`DAMAGED`].
pub(super) fn get_stored(engine: &dyn Engine, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
    match engine.get(key) {
        Err(why @ EngineError::Damaged(_)) => {
            tracing::error!("{why}; reading from other owners, if there are any");
            Ok(Some(DAMAGED.to_vec()))
        }
        found => Ok(found?),
    }
}

/// Scans generations, the newest first, and the engine below them.
pub(super) fn scan(
    stack: &[&Generation],
    engine: &dyn Engine,
    span: Span<'_>,
    direction: Direction,
    visit: &mut Visit<'_>,
) -> Result<(), StoreError> {
    Ok(generation::scan(stack, span, direction, &|span, visit| scan_span(engine, span, direction, visit), visit)?)
}

/// One partition's records for another thread. It is valid as long as the partition does not change.
pub(crate) struct Snapshot {
    pub(super) stack: Vec<Generation>,
    pub(super) removals: PrefixRemovals,
    pub(super) engine: Arc<dyn Engine>,
}

impl Snapshot {
    fn walk(&self, span: Span<'_>, direction: Direction, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        scan(&self.stack.iter().collect::<Vec<_>>(), self.engine.as_ref(), span, direction, visit)
    }
}

impl Store for Snapshot {
    fn removes_prefix(&self, prefix: &[u8], records: u64) -> bool {
        self.removals.allow(prefix, records)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        match self.stack.iter().find_map(|generation| generation.get(key)) {
            Some(known) => Ok(known.map(<[u8]>::to_vec)),
            None => get_stored(self.engine.as_ref(), key),
        }
    }

    fn scan(&self, prefix: &[u8], from: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.walk((from.max(prefix), prefix_end(prefix).as_deref()), Direction::Ascending, visit)
    }

    fn scan_back(&self, prefix: &[u8], before: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let end = before.map_or_else(|| prefix_end(prefix), |before| Some(before.to_vec()));
        self.walk((prefix, end.as_deref()), Direction::Descending, visit)
    }
}
