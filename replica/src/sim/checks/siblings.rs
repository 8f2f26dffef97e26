//! Siblings are concurrent: of two that a read returns together, neither had seen the other.
//!
//! While replicas move, this holds only after convergence: entries from an interrupted transfer have no clock, and
//! remain beside those of the next transfer.

use crate::sim::Oracle;
use crate::{CellId, CellState};

impl Oracle {
    pub(in crate::sim) fn check_concurrent(&mut self, cells: &[(CellId, CellState)]) {
        let shown =
            |state: &CellState| -> Vec<_> { state.live.dots().filter_map(|dot| self.events.get(dot)).collect() };
        let replaced = cells.iter().find_map(|(cell, state)| {
            let siblings = shown(state);
            let mut later = siblings.iter().flat_map(|later| siblings.iter().map(move |sibling| (later, sibling)));
            let (later, sibling) = later.find(|(later, sibling)| later.seen.contains(&sibling.dot))?;
            Some(format!("{cell:?} shows {} beside {}, which had seen it", sibling.dot, later.dot))
        });
        replaced.into_iter().for_each(|why| self.report(why));
    }
}
