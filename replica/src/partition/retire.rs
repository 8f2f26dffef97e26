//! Compacts the clock entries of retired incarnations, so that a clock does not grow with every restart.
//!
//! ```text
//! the node restarts --> every node fences its earlier incarnations, and reports the events that it has of them
//!   --> all of those events are in every replica's durable clock: this replica seals
//!   --> every replica's durable clock has the seal: this replica fills the gaps (see `crate::context`)
//! ```
//! A restart does not prove that the earlier incarnation has stopped: a copy of its data directory may be running out
//! of reach. So sealing waits for `Settings::over_after_ms`.
//!
//! The last incarnation of a replaced node is retired too, or its lost events would leave a permanent gap in clocks.
//! That of a removed node is not: it may only have been cut off, and may return through a layout from its own side.
//!
//! A replica seals only when it has every event of those incarnations, whatever others have sealed, because a lost or
//! restored disk has lost its seal too. A replica without the seal that meets a filled clock is streamed the partition.

use std::collections::BTreeSet;

use crate::error::StoreError;
use crate::id::{Actor, Incarnation, NodeId};
use crate::partition::Partition;
use crate::store::Txn;

impl Partition {
    /// Of each node with events here of runs that are over: the run before which they were. That is its present one, or,
    /// Returns, for each node with retired incarnations in the clock, the incarnation that follows them: its current
    /// one, or for a replaced node the one after its last.
    fn runs_after_others(&self) -> Vec<Actor> {
        let clock = &self.meta.clock;
        let nodes: BTreeSet<_> = clock.stretches().map(|(first, _)| first.actor.node).collect();
        // A departed node's last incarnation may be known only from its writes. A seal is not an event.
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

    /// Seals or fills retired incarnations where that is possible now.
    pub(super) fn retire_incarnations(&mut self, txn: &Txn<'_>) -> Result<(), StoreError> {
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

    /// Returns whether the clock covers every live dot of `last` and earlier incarnations. Read repair may have merged
    /// a dot whose event was then lost everywhere. Verification rewrites such a value under a new dot, which ends the
    /// wait.
    fn is_all_counted(&mut self, txn: &Txn<'_>, last: &Actor) -> Result<bool, StoreError> {
        let uncounted = self.meta.clock.lacking(&self.ahead.until(last));
        if uncounted.is_empty() {
            return Ok(true);
        }
        // This reads the whole partition, so back off exponentially.
        self.looks_for_uncounted += 1;
        if !self.looks_for_uncounted.is_power_of_two() {
            return Ok(false);
        }
        for key in self.keys(txn)? {
            // A damaged record may hold such a dot until it is repaired.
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

    /// Returns whether any retired incarnation is still to be sealed or filled.
    pub(super) fn has_incarnations_to_retire(&self) -> bool {
        self.is_replica && !self.runs_after_others().is_empty()
    }

    /// Returns the incarnations that must be closed before this replica can seal.
    pub(super) fn runs_to_close(&self) -> impl Iterator<Item = Actor> + '_ {
        let unsealed = self.runs_after_others().into_iter().filter(|run| !self.meta.clock.is_sealed(run));
        unsealed.filter_map(|run| before(&run)).filter(|_| self.is_replica)
    }
}

/// Returns the preceding incarnation number, which need not have been used.
fn before(run: &Actor) -> Option<Actor> {
    let incarnation = Incarnation(run.incarnation.0.checked_sub(1)?);
    Some(Actor { incarnation, ..*run })
}
