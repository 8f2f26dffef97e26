//! No removed entry is resurrected, and every entry was written by some event.

use crate::sim::Oracle;
use crate::sim::checks::{AtRest, is_reset};
use crate::{CellId, CellState};

impl Oracle {
    pub(super) fn check_written(&mut self, cells: &[(CellId, CellState)]) {
        for (dot, entry) in cells.iter().flat_map(|(_, state)| state.live.iter()) {
            if self.events.get(dot).is_none_or(|event| event.entry.as_ref() != Some(entry)) {
                self.complain(format!("a read shows {dot} with {entry:?}, which nobody wrote"));
            }
        }
    }
}

impl AtRest<'_> {
    pub(super) fn check_returned(&self) -> Result<(), String> {
        let live = self.state.live.iter().filter(|(_, entry)| !is_reset(entry));
        let mut live = live.filter(|(dot, _)| !self.oracle.is_left_over(dot, self.known));
        match live.find(|(dot, entry)| self.expected.get(dot) != Some(entry)) {
            Some((dot, entry)) => Err(format!("resurrected or foreign: {dot} {entry:?} is live")),
            None => Ok(()),
        }
    }
}
