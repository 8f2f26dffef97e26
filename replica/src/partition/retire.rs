//! Runs that are over: what is said of them once for all, so that a clock does not grow with every restart.
//!
//! ```text
//! the node has started again --> everybody says that it takes nothing from the runs before, and what it has of them
//!     --> all of that is in every replica's durable clock: this replica seals
//!     --> every replica has sealed, by its durable clock: this one fills                       (see `crate::context`)
//! ```
//! That a node has started again is no proof that nobody lives on in an earlier run: a copy of its data directory may,
//! out of reach of everybody. So some time has to pass first (`Settings::over_after_ms`).
//!
//! The last run of a node that was replaced is over, too: what was lost of it would leave a gap in clocks for ever. One
//! that was removed may have been cut off only, and be a member again by a layout of its own side.
//!
//! A replica that seals has everything there is of those runs, whatever others have sealed by then: a disk that was
//! lost since, or an old copy of one, has lost the seal with it. Whoever has no seal and meets a clock that was filled
//! is streamed the partition.

use std::collections::BTreeSet;

use crate::error::StoreError;
use crate::id::{Actor, Incarnation, NodeId};
use crate::partition::Partition;
use crate::store::Txn;

impl Partition {
    /// Of each node with events here of runs that are over: the run before which they were. That is its present one, or,
    /// of a node that was replaced, the one after its last.
    fn runs_after_others(&self) -> Vec<Actor> {
        let clock = &self.meta.clock;
        let nodes: BTreeSet<_> = clock.stretches().map(|(first, _)| first.actor.node).collect();
        // Of one that has gone nobody may have been told of the last run but by what it wrote. (A seal is no event.)
        let after_gone = |node: &NodeId| {
            let gone = self.roster.gone.get(node)?;
            let after = |run: Incarnation| Incarnation(run.0.saturating_add(gone.is_replaced.into()));
            let last = clock.stretches().map(|(_, last)| last).filter(|last| last.actor.node == *node).max()?;
            let run = last.actor.incarnation;
            Some(after(gone.run).max(if last.counter > 0 { after(run) } else { run }))
        };
        let run_of = |node: NodeId| {
            let run = self.roster.runs.get(&node).copied().or_else(|| after_gone(&node));
            run.filter(|run| *run <= self.long_ago).map(|incarnation| Actor { node, incarnation })
        };
        let has_others = |run: &Actor| {
            !clock.is_filled_up_to(run) && before(run).is_some_and(|before| !clock.until(&before).is_empty())
        };
        nodes.into_iter().filter_map(run_of).filter(has_others).collect()
    }

    /// Says of runs that are over what can be said by now.
    pub(super) fn count_runs_that_are_over(&mut self, txn: &Txn<'_>) -> Result<(), StoreError> {
        if !self.is_replica || self.inbound.is_some() || self.incomplete {
            return Ok(());
        }
        for run in self.runs_after_others() {
            let Some(last) = before(&run) else { continue };
            let all_have_sealed =
                || self.others.iter().all(|node| self.peers.get(node).is_some_and(|it| it.clock.is_sealed(&run)));
            if !self.meta.clock.is_sealed(&run) {
                let is_over = self.is_alone() || self.is_closed(&last);
                if is_over && self.is_all_counted(txn, &last)? {
                    self.meta.clock.seal(&run);
                    self.dirty = true;
                } else {
                    self.want_closed(last);
                }
            } else if all_have_sealed() {
                self.meta.clock.fill(&run);
                self.dirty = true;
            }
        }
        Ok(())
    }

    /// Is nothing here of a run that is over, or of those before, which its clock does not count? What readers have
    /// joined ahead of it may be of an event that was lost everywhere since. What such an event has left in a cell here
    /// the sums tell, and it is written anew: then there is nothing left of it, and it is not waited for any more.
    fn is_all_counted(&mut self, txn: &Txn<'_>, last: &Actor) -> Result<bool, StoreError> {
        let uncounted = self.meta.clock.lacking(&self.ahead.until(last));
        if uncounted.is_empty() {
            return Ok(true);
        }
        // Everything has to be read for that: less and less often.
        self.looks_for_uncounted += 1;
        if !self.looks_for_uncounted.is_power_of_two() {
            return Ok(false);
        }
        for key in self.keys(txn)? {
            // What is damaged may have some, until it is healed.
            let Ok(open) = self.open(txn, &key) else { return Ok(false) };
            for id in self.cell_ids(txn, &open)? {
                let Ok(cell) = self.load_cell(txn, &open, id) else { return Ok(false) };
                if cell.state.live.dots().any(|dot| uncounted.contains(dot)) {
                    return Ok(false);
                }
            }
        }
        self.ahead = self.ahead.minus(&uncounted);
        self.looks_for_uncounted = 0;
        Ok(true)
    }

    /// Is there anything to be said of some yet?
    pub(super) fn has_runs_to_count(&self) -> bool {
        self.is_replica && !self.runs_after_others().is_empty()
    }

    /// Whose end is waited for.
    pub(super) fn runs_to_close(&self) -> impl Iterator<Item = Actor> + '_ {
        let unsealed = self.runs_after_others().into_iter().filter(|run| !self.meta.clock.is_sealed(run));
        unsealed.filter_map(|run| before(&run)).filter(|_| self.is_replica)
    }
}

/// The run before one, as far as anybody knows: nobody need have lived it.
fn before(run: &Actor) -> Option<Actor> {
    let incarnation = Incarnation(run.incarnation.0.checked_sub(1)?);
    Some(Actor { incarnation, ..*run })
}
