//! No acknowledged write is lost: every owner receives it, and keeps it unless a later write has seen it.
//!
//! The exception is a write that was only on the disk of a machine that is shut down permanently.

use crate::Context;
use crate::sim::Oracle;
use crate::sim::checks::FinalCell;

impl Oracle {
    /// Records dots that a node counts as seen without having them, because it retired their incarnations.
    pub fn filled(&mut self, gaps: &Context) {
        if let Some(dot) = self.acknowledged.iter().find(|dot| gaps.contains(dot) && !self.is_lost_with_machine(dot)) {
            self.report(format!("{dot} was acknowledged, and is counted as seen by a node that has never had it"));
        }
        self.filled_gaps.union(gaps);
    }

    pub(super) fn check_known(&self, known: &Context) -> Result<(), String> {
        let mut must_be_known = self.acknowledged.iter().filter(|dot| !self.is_lost_with_machine(dot));
        match must_be_known.find(|dot| !known.contains(dot)) {
            Some(lost) => Err(format!("lost: acknowledged {:?} is in no owner's clock", self.events.get(lost))),
            None => Ok(()),
        }
    }
}

impl FinalCell<'_> {
    pub(super) fn check_lost(&self) -> Result<(), String> {
        // A write on a lost disk may have removed entries, and a transfer that broke off may have spread that removal.
        let is_removed = |dot| {
            self.oracle.orphaned_events(self.key_and_cell, self.owners_clock).any(|event| event.seen.contains(dot))
        };
        let mut lost =
            self.expected_live.iter().filter(|(dot, _)| self.actual_state.live.get(dot).is_none() && !is_removed(dot));
        lost.next().map_or(Ok(()), |(dot, entry)| Err(format!("lost: {dot} {entry:?} is not live")))
    }
}
