//! An engine for unit tests. It ignores writes, and only its ascending scans find records.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};

use parking_lot::Mutex;

use crate::storage::engine::{EVERYTHING, Edits, Engine, EngineError, KeyRange, Sync, VisitRecord};

type ScannedRange = (Bound<Vec<u8>>, Bound<Vec<u8>>);

/// An engine that records its scans and syncs, and may be damaged.
#[derive(Default)]
pub(crate) struct FakeEngine {
    pub(crate) records: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The keys that cannot be read.
    pub(crate) holes: Vec<RangeInclusive<Vec<u8>>>,
    /// A scan restarts at this key.
    pub(crate) cycles_at: Option<Vec<u8>>,
    pub(crate) scans: Mutex<Vec<ScannedRange>>,
    pub(crate) syncs: Mutex<usize>,
}

impl FakeEngine {
    fn record_scan(&self, (from, upto): KeyRange<'_>) {
        self.scans.lock().push((from.map(<[u8]>::to_vec), upto.map(<[u8]>::to_vec)));
    }
}

impl Engine for FakeEngine {
    fn get(&self, _: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        Ok(None)
    }

    fn scan(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        self.record_scan(range);
        for (key, record) in self.records.range::<[u8], _>(range) {
            if self.holes.iter().any(|hole| hole.contains(key)) {
                return Err(EngineError::Damaged("a hole".to_owned()));
            }
            if self.cycles_at.as_ref() == Some(key) {
                return self.scan(EVERYTHING, visit);
            }
            if visit(key, record).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn scan_back(&self, range: KeyRange<'_>, _: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        self.record_scan(range);
        Ok(())
    }

    fn write(&self, _: &mut Edits<'_>, _: Sync) -> Result<(), EngineError> {
        Ok(())
    }

    fn sync(&self) -> Result<(), EngineError> {
        *self.syncs.lock() += 1;
        Ok(())
    }

    fn wants_syncs(&self) -> bool {
        false
    }
}
