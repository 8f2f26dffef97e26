//! The simulator's invariants, one per module.
//!
//! Some are checked on every answer and message. The others are checked on the nodes' contents after all faults have
//! healed and the cluster has converged.

mod converged;
mod counted;
mod dots;
mod layouts;
mod lost;
mod majorities;
mod receipts;
mod returned;
mod sessions;
mod siblings;

pub(super) use majorities::QuorumCheck;
pub use sessions::Session;

use std::collections::BTreeMap;

use crate::sim::{Oracle, World, partition};
use crate::{CellId, CellState, Change, Contents, Context, Dot, Entry};

/// A cell at one owner at the end of a run, and its expected entries.
struct FinalCell<'a> {
    oracle: &'a Oracle,
    place: &'a (Vec<u8>, CellId),
    /// The events that have reached the owners.
    owners_clock: &'a Context,
    expected_live: &'a BTreeMap<Dot, Entry>,
    actual: &'a CellState,
}

impl World<'_> {
    /// Returns the first violation in the final state, if any.
    pub(super) fn final_violation(&mut self) -> Option<String> {
        let contents = match self.contents_of_owners() {
            Ok(contents) => contents,
            Err(why) => return Some(why),
        };
        self.oracle.judge(&contents).or_else(|| self.clients.judge(&contents))
    }

    fn contents_of_owners(&self) -> Result<Vec<Contents>, String> {
        let owners = self.final_owners()?;
        self.check_converged(&owners)?;
        Ok(owners.into_iter().map(|n| self.contents(n)).collect())
    }

    pub(super) fn contents(&self, n: usize) -> Contents {
        let node = &self.nodes[n];
        let contents = node.process.as_ref().map(|(core, _)| core.contents(partition(), &node.disk.visible));
        contents.and_then(Result::ok).unwrap_or_default()
    }
}

impl Oracle {
    /// Checks that a read returned only entries that were written.
    pub fn shown(&mut self, cells: &[(CellId, CellState)]) {
        self.check_written(cells);
    }

    /// Checks the owners' contents after convergence, and returns the run's first violation, if any.
    pub fn judge(&mut self, owners: &[Contents]) -> Option<String> {
        if self.violation.is_none()
            && let Err(why) = self.compare(owners)
        {
            self.violation = Some(why);
        }
        self.violation.clone()
    }

    fn compare(&self, owners: &[Contents]) -> Result<(), String> {
        let Some(first) = owners.first() else { return Err("no owner is left".to_owned()) };
        Self::check_clocks(owners)?;
        let known = &first.clock.minus(&self.filled_gaps);
        self.check_known(known)?;
        for place in &self.places() {
            let expected = &self.must_be_live(place, known);
            for (index, owner) in owners.iter().enumerate() {
                let state = &owner.cells.get(place).cloned().unwrap_or_default();
                let cell =
                    FinalCell { oracle: self, place, owners_clock: known, expected_live: expected, actual: state };
                let checks = [
                    FinalCell::check_lost,
                    FinalCell::check_resurrected,
                    FinalCell::check_counted,
                    FinalCell::check_cleared,
                ];
                let wrong = checks.into_iter().try_for_each(|check| check(&cell));
                wrong.map_err(|why| {
                    format!("owner {index}: {why} in {} {:?}", String::from_utf8_lossy(&place.0), place.1)
                })?;
            }
        }
        Ok(())
    }

    /// Exactly the writes that no other write in the owners' clock had seen.
    fn must_be_live(&self, place: &(Vec<u8>, CellId), known: &Context) -> BTreeMap<Dot, Entry> {
        let has_successor = |event: &Change| {
            let later = self.events.values().filter(|other| known.contains(&other.dot) && other.dot != event.dot);
            later.filter(|other| other.affects(place)).any(|other| other.seen.contains(&event.dot))
        };
        let here = self.events.values().filter(|event| known.contains(&event.dot) && event.is_at(place));
        let live = here.filter(|event| !has_successor(event));
        live.filter_map(|event| Some((event.dot, event.entry.clone()?))).filter(|(_, entry)| !is_reset(entry)).collect()
    }
}

/// A counter reset is kept only until every replica knows it, and is not a value.
fn is_reset(entry: &Entry) -> bool {
    matches!(entry.content, crdt::Content::Reset { .. })
}
