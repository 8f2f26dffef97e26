//! No removed entry is resurrected, and every entry was written by some event.

use crate::sim::Oracle;
use crate::sim::checks::{FinalCell, is_reset};
use crate::{CellId, CellState};

impl Oracle {
    /// Checks that a read returned only entries that were written.
    pub fn shown(&mut self, cells: &[(CellId, CellState)]) {
        for (dot, entry) in cells.iter().flat_map(|(_, state)| state.live.iter()) {
            if self.events.get(dot).is_none_or(|event| event.entry.as_ref() != Some(entry)) {
                self.report(format!("a read shows {dot} with {entry:?}, which nobody wrote"));
            }
        }
    }

    /// Checks that a read's value was written to its cell, unless it may be a sum of increments.
    pub(in crate::sim) fn shown_value(&mut self, cell: &(Vec<u8>, CellId), value: &[u8]) {
        let mut entries = self.events.values().filter(|event| event.is_at(cell)).flat_map(|event| &event.entry);
        let is_possible = entries.any(|entry| match &entry.content {
            crdt::Content::Value { bytes, .. } => bytes == value,
            _ => true,
        });
        if !is_possible {
            self.report(format!("a read shows {:.40}, which no client wrote", String::from_utf8_lossy(value)));
        }
    }
}

impl FinalCell<'_> {
    pub(super) fn check_resurrected(&self) -> Result<(), String> {
        let live = self.actual_state.live.iter().filter(|(_, entry)| !is_reset(entry));
        let mut live = live.filter(|(dot, _)| !self.oracle.is_orphaned(dot, self.owners_clock));
        match live.find(|(dot, entry)| self.expected_live.get(dot) != Some(entry)) {
            Some((dot, entry)) => Err(format!("resurrected or foreign: {dot} {entry:?} is live")),
            None => Ok(()),
        }
    }
}
