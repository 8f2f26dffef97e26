//! The records of an engine at one instant, as a read-only engine.

use crate::storage::engine::{Direction, Edits, Engine, EngineError, KeyRange, Sync, VisitRecord};

/// The reads of an [`Engine`].
pub(super) trait Reads: Send + std::marker::Sync {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError>;

    fn walk(&self, range: KeyRange<'_>, direction: Direction, visit: &mut VisitRecord<'_>) -> Result<(), EngineError>;
}

pub(super) struct ReadOnly<R>(pub(super) R);

impl<R: Reads> Engine for ReadOnly<R> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        self.0.get(key)
    }

    fn scan(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        self.0.walk(range, Direction::Ascending, visit)
    }

    fn scan_back(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        self.0.walk(range, Direction::Descending, visit)
    }

    fn write(&self, _: &mut Edits<'_>, _: Sync) -> Result<(), EngineError> {
        Err(EngineError::Failed("a snapshot is read-only".to_owned()))
    }

    fn sync(&self) -> Result<(), EngineError> {
        Ok(())
    }

    fn wants_syncs(&self) -> bool {
        false
    }
}
