//! Owners converge to equal clocks with one interval per node, no tombstones and empty logs. Other nodes keep nothing.

use std::collections::BTreeSet;

use crate::sim::checks::FinalCell;
use crate::sim::{Node, Oracle, World, partition};
use crate::{Contents, Context, NodeId};

/// Returns whether the clock has one interval per node, however often the node has restarted.
fn is_compact(clock: &Context) -> bool {
    let nodes: BTreeSet<NodeId> = clock.stretches().map(|(first, _)| first.actor.node).collect();
    clock.stretches().count() == nodes.len()
}

impl World<'_> {
    /// The partition's final owners, if all nodes have converged.
    pub(super) fn converged_owners(&self) -> Result<Vec<usize>, String> {
        let owners = self.final_owners()?;
        for n in 0..self.nodes.len() {
            let contents = self.contents(n);
            let logged = self.log_entries(n);
            if !owners.contains(&n) {
                if contents != Contents::default() {
                    return Err(format!("node {n} owns nothing any more and still holds {contents:?}"));
                }
            } else if logged > 0 {
                return Err(format!("node {n} still logs {logged} events that everybody has"));
            } else if !is_compact(&contents.clock) && !self.plan.copies {
                return Err(format!("a clock still tells earlier runs of nodes apart: {:?}", contents.clock));
            }
        }
        Ok(owners)
    }

    pub(in crate::sim) fn log_entries(&self, n: usize) -> usize {
        let Node { process, disk, .. } = &self.nodes[n];
        process.as_ref().map_or(0, |(core, _)| core.log_entries(partition(), &disk.store))
    }
}

impl Oracle {
    pub(super) fn check_clocks(owners: &[Contents]) -> Result<(), String> {
        let Some(index) = owners.iter().position(|owner| owner.clock != owners[0].clock) else { return Ok(()) };
        Err(format!("owner {index} has clock {:?}, owner 0 {:?}", owners[index].clock, owners[0].clock))
    }
}

impl FinalCell<'_> {
    /// Removed entries leave no residual, and no empty record.
    pub(super) fn check_cleared(&self) -> Result<(), String> {
        // A machine that was shut down permanently may have an incarnation that no other node knows, and that is never
        // closed.
        let residual = &self.actual_state.residual;
        let is_of_lost_machine =
            self.oracle.has_lost_machine() && residual.dots().all(|dot| !self.owners_clock.contains(&dot));
        if !residual.is_empty() && !is_of_lost_machine {
            return Err(format!("what was lost is remembered for ever: {residual:?}"));
        }
        if self.is_stored && self.actual_state.is_empty() {
            return Err(format!("nothing is left and it is still stored: {:?}", self.actual_state));
        }
        Ok(())
    }
}
