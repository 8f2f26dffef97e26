//! Siblings are bounded by what was concurrent: of two that are shown together, neither had seen the other.
//!
//! Where replicas move that is so only once everybody has everything: what a stream has brought that was interrupted
//! stands without a clock beside what the next one brings.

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
        replaced.into_iter().for_each(|what| self.complain(what));
    }
}
