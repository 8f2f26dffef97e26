//! Reads of an engine together with the changes that it does not have yet. The newest layer that knows a key decides.

use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use crate::storage::engine::snapshot::Reads;
use crate::storage::engine::{Engine, EngineError, KeyRange, VisitRecord, scan_span};
use crate::storage::generation::{self, Direction, Generation, Span};

/// The changes that stay in memory until a checkpoint has written them.
#[derive(Clone)]
pub(super) struct Recent {
    /// The changes since the last checkpoint began.
    pub(super) latest: Arc<Generation>,
    /// The changes that the checkpoint under way is writing.
    pub(super) frozen: Arc<Generation>,
}

impl Recent {
    /// Returns `None` if the record is unchanged, and `Some(None)` if it was removed.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        self.latest.get(key).or_else(|| self.frozen.get(key))
    }

    /// Starts a new generation, and returns the one that it ends.
    pub(super) fn freeze(&mut self) -> Arc<Generation> {
        self.frozen = std::mem::take(&mut self.latest);
        Arc::clone(&self.frozen)
    }
}

/// The recent changes at one instant, above the engine.
pub(super) struct Layers {
    pub(super) recent: Recent,
    pub(super) tables: Arc<dyn Engine>,
}

impl Reads for Layers {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        match self.recent.get(key) {
            Some(known) => Ok(known.map(<[u8]>::to_vec)),
            None => self.tables.get(key),
        }
    }

    fn walk(&self, range: KeyRange<'_>, direction: Direction, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        // A span includes its start and excludes its end. A key's successor is that key with a zero byte added.
        let after = |key: &[u8]| [key, &[0]].concat();
        let from = match range.0 {
            Included(from) => from.to_vec(),
            Excluded(from) => after(from),
            Unbounded => Vec::new(),
        };
        let end = match range.1 {
            Included(end) => Some(after(end)),
            Excluded(end) => Some(end.to_vec()),
            Unbounded => None,
        };
        let Recent { latest, frozen } = &self.recent;
        let below = |span: Span<'_>, visit: &mut VisitRecord<'_>| scan_span(&*self.tables, span, direction, visit);
        generation::scan(&[latest, frozen], (&from, end.as_deref()), direction, &below, visit)
    }
}
