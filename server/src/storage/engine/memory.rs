//! The in-memory engine. Its records are lost when the process exits.

use std::collections::BTreeMap;
use std::ops::Bound;

use parking_lot::{RwLock, RwLockReadGuard};

use crate::storage::engine::{Edits, Engine, EngineError, KeyRange, Sync, VisitRecord};
use crate::storage::generation::Direction;

type Records = BTreeMap<Vec<u8>, Vec<u8>>;

/// A map behind a read-write lock.
#[derive(Default)]
pub(super) struct Memory(RwLock<Records>);

impl Memory {
    fn records(&self) -> RwLockReadGuard<'_, Records> {
        self.0.read()
    }

    fn walk(&self, range: KeyRange<'_>, direction: Direction, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        if !is_empty(range) {
            let records = self.records();
            let _ = direction.arrange(records.range::<[u8], _>(range)).try_for_each(|(key, value)| visit(key, value));
        }
        Ok(())
    }
}

/// Returns whether a range is empty. `BTreeMap::range` panics on some of those.
fn is_empty((from, upto): KeyRange<'_>) -> bool {
    match (from, upto) {
        (Bound::Included(from), Bound::Included(upto)) => from > upto,
        (Bound::Included(from) | Bound::Excluded(from), Bound::Included(upto) | Bound::Excluded(upto)) => from >= upto,
        _ => false,
    }
}

impl Engine for Memory {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        Ok(self.records().get(key).cloned())
    }

    fn scan(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        self.walk(range, Direction::Ascending, visit)
    }

    fn scan_back(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        self.walk(range, Direction::Descending, visit)
    }

    fn write(&self, edits: &mut Edits<'_>, _: Sync) -> Result<(), EngineError> {
        let mut records = self.0.write();
        for (key, edit) in edits {
            match edit {
                Some(value) => drop(records.insert(key.to_vec(), value.to_vec())),
                None => drop(records.remove(key)),
            }
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), EngineError> {
        Ok(())
    }

    fn wants_syncs(&self) -> bool {
        false
    }

    fn count(&self) -> Option<u64> {
        Some(self.records().len() as u64)
    }
}
