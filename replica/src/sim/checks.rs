//! The simulator's invariants, one per module.
//!
//! Some are checked on every answer and message. The others are checked on the nodes' contents after all faults have
//! healed and the cluster has converged.

mod causal_order;
mod confirmations;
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

pub(super) use causal_order::CausalOrderCheck;
pub(super) use confirmations::Probe;
pub(super) use majorities::QuorumCheck;
pub use sessions::Session;

use std::collections::BTreeMap;

use crate::model::feed::RETRACTIONS;
use crate::sim::{Oracle, World, partition};
use crate::{CellId, CellState, Change, Contents, Context, Dot, Entry, PartitionId};

/// A cell at one owner at the end of a run, and its expected entries.
struct FinalCell<'a> {
    /// The history of all writes in the run.
    oracle: &'a Oracle,
    /// The key, and the value, member or field of it that is checked.
    key_and_cell: &'a (Vec<u8>, CellId),
    /// The dots of the writes that have reached the owners.
    owners_clock: &'a Context,
    /// The siblings that must have survived, according to the history.
    expected_live: &'a BTreeMap<Dot, Entry>,
    actual_state: &'a CellState,
    /// Whether the owner has a record of the cell, even an empty one.
    is_stored: bool,
}

impl World<'_> {
    /// Returns the first violation in the final state, if any.
    pub(super) fn final_violation(&mut self) -> Option<String> {
        let mut contents: Vec<_> = match self.converged_owners() {
            Ok(owners) => owners.into_iter().map(|n| self.contents(n)).collect(),
            Err(why) => return Some(why),
        };
        if let Some(violation) = self.oracle.judge(&contents).or_else(|| self.check_other_partitions()) {
            return Some(violation);
        }
        // Clients see only their own keys.
        for owner in &mut contents {
            owner.cells.retain(|(key, _), _| key != RETRACTIONS);
        }
        self.clients.judge(&contents)
    }

    pub(super) fn contents(&self, n: usize) -> Contents {
        self.contents_of(n, partition())
    }

    pub(super) fn contents_of(&self, n: usize, partition: PartitionId) -> Contents {
        let node = &self.nodes[n];
        let contents = node.process.as_ref().map(|(core, _)| core.contents(partition, &node.disk.store));
        contents.and_then(Result::ok).unwrap_or_default()
    }
}

impl Oracle {
    /// Checks the owners' contents after convergence, and returns the run's first violation, if any.
    pub fn judge(&mut self, owners: &[Contents]) -> Option<String> {
        self.violation = self.violation.take().or_else(|| self.compare(owners).err());
        self.violation.clone()
    }

    fn compare(&self, owners: &[Contents]) -> Result<(), String> {
        let Some(first) = owners.first() else { return Err("no owner is left".to_owned()) };
        Self::check_clocks(owners)?;
        let owners_clock = &first.clock.minus(&self.filled_gaps);
        self.check_known(owners_clock)?;
        for place in &self.places() {
            let expected_live = &self.must_be_live(place, owners_clock);
            let key = String::from_utf8_lossy(&place.0);
            for (index, owner) in owners.iter().enumerate() {
                let actual = &owner.cells.get(place).cloned().unwrap_or_default();
                let is_stored = owner.cells.contains_key(place);
                let cell = FinalCell {
                    oracle: self,
                    key_and_cell: place,
                    owners_clock,
                    expected_live,
                    actual_state: actual,
                    is_stored,
                };
                let entries = cell.check_lost().and(cell.check_resurrected());
                let checked = entries.and(cell.check_counted()).and(cell.check_cleared());
                checked.map_err(|why| format!("owner {index}: {why} in {key} {:?}", place.1))?;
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
