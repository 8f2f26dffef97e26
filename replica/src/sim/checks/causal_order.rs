//! An owner shows only whole writes, each with everything that its coordinator had applied before.
//!
//! The exception is an event that was lost: at some time no member had it, applied or held.

use std::collections::BTreeMap;

use crdt::Content;

use crate::sim::{World, partition};
use crate::{CellId, Change, Context, Dot, Found, Operation, Part, Read, Request};

#[derive(Debug, Default)]
pub(in crate::sim) struct CausalOrderCheck {
    /// For each event: all events of its write, and those that its coordinator had applied before.
    pasts: BTreeMap<Dot, Context>,
    lost_dots: Context,
    /// The clock that each machine showed when it was last checked.
    checked_clocks: BTreeMap<usize, Context>,
}

impl CausalOrderCheck {
    /// Records a write, when its coordinator first sends it. `applied` is that node's clock from before.
    pub(in crate::sim) fn on_write(&mut self, changes: &[Change], applied: &Context) {
        if changes.first().is_none_or(|first| self.pasts.contains_key(&first.dot)) {
            return;
        }
        let mut past = applied.clone();
        past.extend(changes.iter().map(|change| change.dot));
        self.pasts.extend(changes.iter().map(|change| (change.dot, past.clone())));
    }

    /// Returns the union of the pasts of these events, without lost ones.
    fn past_of<'d>(&self, dots: impl Iterator<Item = &'d Dot>) -> Context {
        let mut past = Context::new();
        dots.filter_map(|dot| self.pasts.get(dot)).for_each(|of_dot| past.union(of_dot));
        past.minus(&self.lost_dots)
    }
}

impl World<'_> {
    /// Records as lost the events that none of these machines has applied or holds.
    pub(in crate::sim) fn record_lost_dots(&mut self, counts: impl Fn(&Self, usize) -> bool) {
        let mut stored = Context::new();
        for n in (0..self.nodes.len()).filter(|n| counts(self, *n) && !self.is_twin(*n)) {
            let running = self.nodes[n].process.as_ref().and_then(|(core, _)| core.kept_dots(partition()));
            stored.union(
                &running.unwrap_or_else(|| self.partition_in(n, partition(), self.nodes[n].disk.durable()).kept_dots()),
            );
        }
        let minted: Context = self.causal_order.pasts.keys().copied().collect();
        self.causal_order.lost_dots.union(&minted.minus(&stored.minus(&self.oracle.filled_gaps)));
    }

    /// Checks a node's copy after an event, if the node would answer from it as an owner.
    pub(in crate::sim) fn check_causal_order(&mut self, n: usize, may_have_merged: bool) {
        let Some((core, _)) = &self.nodes[n].process else { return };
        if !core.shows_copy(partition()) {
            self.causal_order.checked_clocks.remove(&n);
            return;
        }
        let clock = core.clock(partition()).cloned().unwrap_or_default();
        let before = self.causal_order.checked_clocks.insert(n, clock.clone());
        let checks_cells = may_have_merged || before.is_none();
        let before = before.unwrap_or_default();
        if self.find_gap(n, (&before, &clock), checks_cells).is_some() {
            let is_member = |world: &Self, other: usize| {
                let members = world.nodes[n].view().into_iter().flat_map(|view| view.members.current());
                members.map(|(node, _)| *node).any(|node| node == world.nodes[other].id)
            };
            self.record_lost_dots(is_member);
            self.violation = self.violation.take().or(self.find_gap(n, (&before, &clock), checks_cells));
        }
    }

    fn find_gap(&self, n: usize, (before, clock): (&Context, &Context), checks_cells: bool) -> Option<String> {
        let check = &self.causal_order;
        if before != clock {
            let new_dots = check.pasts.keys().filter(|dot| clock.contains(dot) && !before.contains(dot));
            let past = check.past_of(new_dots.filter(|dot| !self.oracle.filled_gaps.contains(dot)));
            let skipped = clock.lacking(&past);
            if let Some(dot) = check.pasts.keys().find(|dot| skipped.contains(dot)) {
                return Some(format!("node {n} shows {:?} without the earlier {dot}", before.lacking(clock)));
            }
        }
        let cells = if checks_cells { self.contents(n).cells } else { BTreeMap::new() };
        let mut live = cells.values().flat_map(|cell| cell.live.dots());
        let ahead = live.find(|dot| !clock.contains(dot) && !check.lost_dots.contains(dot))?;
        Some(format!("node {n} shows {ahead}, and has not applied its whole write"))
    }

    /// Checks that a read which an owner took part in shows, with each entry, the effects of all earlier events.
    pub(in crate::sim) fn check_whole_read(&self, request: &Request, found: &Found) -> Option<String> {
        let is_read = |cell: &CellId| match &request.operation {
            Operation::Read(Read::Cells(cells)) => cells.contains(cell),
            operation => *operation == Operation::Read(Read::All),
        };
        let has_owner = found.receipt.nodes(Part::Owner).next().is_some();
        if !has_owner || self.oracle.has_ttl(&request.key) {
            return None;
        }
        let past = self.causal_order.past_of(found.cells.iter().flat_map(|(_, state)| state.live.dots()));
        // The clock of a closed incarnation also covers the dots of its dead proposal.
        let past = past.minus(&self.oracle.filled_gaps);
        let earlier = self.oracle.events.values().filter(|event| past.contains(&event.dot));
        for event in earlier {
            for (cell, state) in found.cells.iter().filter(|(cell, _)| is_read(cell)) {
                let replaced = state.live.dots().find(|dot| event.seen.contains(dot));
                if let Some(dot) = replaced.filter(|_| event.affects(&(request.key.clone(), cell.clone()))) {
                    return Some(format!("a read shows {dot} beside writes that follow its removal by {}", event.dot));
                }
            }
            let crate::Place::Cell(key, cell) = &event.place else { continue };
            let is_value = event.entry.as_ref().is_some_and(|entry| !matches!(entry.content, Content::Reset { .. }));
            let is_shown = found.cell(cell).is_some_and(|state| state.live.get(&event.dot).is_some());
            if *key == request.key && is_read(cell) && is_value && !is_shown && !self.oracle.has_successor(&event.dot) {
                return Some(format!("a read shows writes that follow {}, and not that write", event.dot));
            }
        }
        None
    }
}
