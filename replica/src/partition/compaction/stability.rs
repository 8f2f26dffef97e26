//! Causal stability: decides when log entries and counter resets can be deleted.
//!
//! A dot is *stable* once it is in every replica's durable clock. Its log entry is then deleted.
//!
//! A dot is *settled* once it is stable, and so is everything that any replica minted before it had the dot. Only then
//! can no increment arrive from a replica that has not seen a reset.
//!
//! A run of increments that a reset has seen is *over* once no more of it can arrive. If its author is still running,
//! the author must have reported that it has the reset (or holds nothing here), and all that it had minted by then must
//! be stable. If the author has restarted, only a stand-in may hold its last writes, so the earlier incarnation must be
//! *closed*: every node reports that it has *fenced* it (accepts no more deltas from it) and which of its events it
//! has, and all of those are stable.
//!
//! The resets of departed nodes are dropped only when every node has been heard.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use crdt::Content;

use crate::error::StoreError;
use crate::id::{Actor, Dot, Incarnation, NodeId, Seen};
use crate::model::folded_sum::folded_sum_in;
use crate::model::place::Place;
use crate::partition::Partition;
use crate::record::{self, DotTable};
use crate::store::Txn;
use crate::vector_clock::Context;

/// A dot is *stable* once every replica has it on disk, and *settled* once all writes concurrent with it are stable.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stability {
    /// The dots that every replica has on disk.
    stable_dots: Context,
    /// The dots that every replica has on disk, along with all writes concurrent with them.
    settled_dots: Context,
    /// Whether, at the last check, every replica had some dot but not yet every write concurrent with it.
    has_unsettled_dots: bool,
    /// Whether it is known that no counter tombstone is waiting to be deleted, which saves a scan.
    has_no_counter_resets: bool,
    /// The next value of `settled_dots`, and the dots that every replica must have on disk first.
    pending_settlement: Option<(Context, Context)>,
    /// The nodes that must confirm a counter's tombstone before it can be deleted, because it removed their increments.
    awaited_authors: BTreeSet<NodeId>,
    /// For each past incarnation, which of its dots each node had once that node stopped accepting its writes.
    fence_reports: BTreeMap<Actor, BTreeMap<NodeId, Context>>,
}

/// The report that is needed before a run of increments is over.
enum AwaitedReport {
    /// A report from its author.
    Author(NodeId),
    /// A report from every node, because the author has restarted.
    AllNodes,
}

impl Stability {
    pub(in crate::partition) fn stable(&self) -> &Context {
        &self.stable_dots
    }
}

impl Partition {
    pub(crate) fn is_settled(&self, dot: &Dot) -> bool {
        self.is_alone() || self.stability.settled_dots.contains(dot)
    }

    /// Returns whether no increment of this run can still arrive that has not seen the reset.
    pub(crate) fn is_mark_obsolete(&self, reset: &Dot, mark: &Seen) -> bool {
        self.is_settled(reset) && self.awaited_report(reset, mark).is_none()
    }

    /// Returns whether this replica has every increment of a run so far. If it removes the last of them, the run is over, and
    /// needs no mark: by causal order, the other replicas get those increments first. `marks` may tell of later runs.
    pub(in crate::partition) fn has_whole_run(&self, run: &Dot, marks: &[Seen]) -> bool {
        if self.is_alone() {
            return true;
        }
        let next_incarnation =
            Actor { incarnation: Incarnation(run.actor.incarnation.0.saturating_add(1)), ..run.actor };
        let has_up_to = |counter: u64| {
            let mut events = Context::new();
            events.insert_stretch(run, &Dot { counter, ..*run }) && self.meta.clock.covers(&events)
        };
        if !self.cluster.is_replica || !self.is_whole() {
            return false;
        }
        if run.actor == self.me && has_up_to(self.minted()) {
            return true;
        }
        if self.meta.clock.is_filled_up_to(&next_incarnation) {
            return true;
        }
        // An actor starts another run only when its tally is gone.
        let mut later_runs =
            marks.iter().map(|it| it.run).filter(|it| it.actor == run.actor && it.counter > run.counter);
        later_runs.any(|later| has_up_to(later.counter))
    }

    /// Returns the report that is still needed before the run is over for this reset.
    fn awaited_report(&self, reset: &Dot, mark: &Seen) -> Option<AwaitedReport> {
        let (author, first) = (mark.run.actor, mark.run.counter);
        if author == self.me || self.is_alone() {
            return None;
        }
        if self.cluster.roster.has_fenced(&author) {
            return (!self.is_closed(&author)).then_some(AwaitedReport::AllNodes);
        }
        let has_confirmed = self.peers.get(&author.node).is_some_and(|peer| {
            let knows = peer.clock.contains(reset) && self.is_stable(&author, &peer.clock);
            knows || peer.minted_if_empty.is_some_and(|minted| minted >= first)
        });
        (!has_confirmed).then_some(AwaitedReport::Author(author.node))
    }

    /// Returns whether all dots in `context` of this incarnation and earlier ones are stable.
    fn is_stable(&self, actor: &Actor, context: &Context) -> bool {
        self.stability.stable_dots.has_all_of(&context.until(actor))
    }

    pub(super) fn is_closed(&self, actor: &Actor) -> bool {
        let reports = self.stability.fence_reports.get(actor);
        let has_all = |node: &NodeId| match reports.and_then(|reports| reports.get(node)) {
            _ if *node == self.me.node => {
                !self.may_gain_events_of(actor) && self.is_stable(actor, &self.received_dots())
            }
            Some(report) => self.is_stable(actor, report),
            None => false,
        };
        // A replica's later clock counts too: it may have events from a node that dropped them before it was asked.
        let has_reported = |node: &NodeId| {
            self.peers.get(node).is_some_and(|peer| peer.has_fresh_report && self.is_stable(actor, &peer.clock))
        };
        self.cluster.roster.incarnations.keys().all(has_all) && self.cluster.other_replicas.iter().all(has_reported)
    }

    /// Discards the closing reports after a view change, since a node may have handed events off after it reported.
    pub(in crate::partition) fn forget_reports(&mut self) {
        self.stability.fence_reports.values_mut().for_each(BTreeMap::clear);
    }

    /// Records that a node has fenced the actor, and has these events of it.
    pub(crate) fn record_fence_report(&mut self, from: NodeId, actor: &Actor, dots: Context) {
        if let Some(reports) = self.stability.fence_reports.get_mut(actor) {
            reports.insert(from, dots);
        }
    }

    /// Returns each incarnation being closed with each node that must be asked about it.
    ///
    /// A node is asked again while its report has events that this replica lacks. A report includes the events
    /// that the node expects of its transfers, and those may be lost and never become stable.
    pub(crate) fn missing_fence_reports(&self) -> Vec<(NodeId, Actor)> {
        let mut missing = Vec::new();
        for (actor, reports) in &self.stability.fence_reports {
            for node in self.cluster.roster.incarnations.keys() {
                let is_covered = reports.get(node).is_some_and(|dots| self.meta.clock.has_all_of(&dots.until(actor)));
                if *node != self.me.node && !is_covered {
                    missing.push((*node, *actor));
                }
            }
        }
        missing
    }

    /// Returns the nodes to ask for their clocks: authors of open runs of increments, and stand-ins that last reported
    /// data. A stand-in's report that it dropped its copy may have been lost.
    pub(crate) fn nodes_to_poll(&self) -> BTreeSet<NodeId> {
        self.stability.awaited_authors.iter().copied().chain(self.stand_ins_with_data()).collect()
    }

    /// Returns whether `context` is in the durable clock of every replica, and of every previous owner that still has
    /// data.
    pub(super) fn is_everywhere(&self, context: &Context) -> bool {
        let has_it = |node: &NodeId| self.peers.get(node).is_some_and(|peer| peer.clock.has_all_of(context));
        self.stability.stable_dots.has_all_of(context)
            && self.cluster.previous_owners.iter().all(has_it)
            && self.waiting.floor.is_none()
    }

    /// Starts closing an earlier incarnation.
    pub(super) fn start_closing(&mut self, author: Actor) {
        self.stability.fence_reports.entry(author).or_default();
    }

    pub(crate) fn awaits_reports(&self) -> bool {
        !self.stability.awaited_authors.is_empty() || !self.stability.fence_reports.is_empty()
    }

    /// Returns whether anything that is logged or unsettled may have become stable.
    pub(crate) fn awaits_stability(&self) -> bool {
        let is_settling = self.stability.pending_settlement.is_some() || self.stability.has_unsettled_dots;
        if is_settling || self.awaits_reports() {
            return true;
        }
        let has_unstable_dots = self.stability.stable_dots != self.meta.clock;
        has_unstable_dots || self.log.has_prunable() || self.has_incarnations_to_retire()
    }

    /// Recomputes the stable dots from the other replicas' clocks, and prunes their log entries.
    pub(crate) fn advance_stability(&mut self, txn: &mut Txn<'_>) -> Result<(), StoreError> {
        let mut stable = self.meta.clock.clone();
        let mut known = self.meta.clock.clone();
        for other in &self.cluster.other_replicas {
            let Some(peer) = self.peers.get(other) else { return Ok(()) };
            stable = stable.intersection(&peer.clock);
            known.union(&peer.clock);
        }
        let fresh = stable.minus(&self.stability.stable_dots);
        if !fresh.is_empty() {
            self.stability.stable_dots.union(&fresh);
            self.log.mark_stable(&fresh, &self.stability.stable_dots);
        }
        debug_assert!(self.meta.clock.has_all_of(&self.stability.stable_dots), "a stable event is in this clock too");
        self.prune_stable(txn)?;
        // A previous owner may still bring increments that no reset has marked.
        for previous in &self.cluster.previous_owners {
            let Some(peer) = self.peers.get(previous) else { return Ok(()) };
            stable = stable.intersection(&peer.clock);
            known.union(&peer.clock);
        }
        self.settle(txn, &stable, known)?;
        self.retire_incarnations();
        Ok(())
    }

    fn settle(&mut self, txn: &mut Txn<'_>, stable: &Context, known: Context) -> Result<(), StoreError> {
        match self.stability.pending_settlement.take() {
            Some((settling, needed)) if stable.covers(&needed) => {
                debug_assert!(self.stability.stable_dots.has_all_of(&settling), "a settled event is stable");
                self.stability.settled_dots = settling;
                self.drop_settled_resets(txn)?;
            }
            Some(waiting) => self.stability.pending_settlement = Some(waiting),
            None if *stable != self.stability.settled_dots => {
                self.stability.pending_settlement = Some((stable.clone(), known))
            }
            None if self.awaits_reports() => self.drop_settled_resets(txn)?,
            None => {}
        }
        self.stability.has_unsettled_dots = *stable != self.stability.settled_dots;
        Ok(())
    }

    /// Indexes a counter reset until it has settled.
    pub(in crate::partition) fn index_reset(&mut self, txn: &mut Txn<'_>, dot: &Dot, place: &Place) {
        self.stability.has_no_counter_resets = false;
        txn.put(&DotTable::Resets.record(self.id, dot), &record::encode(place));
    }

    /// Deletes the resets that every replica has and that no late increment can need. A reset stays while a live tally
    /// is read against it, until the tally's next increment carries the mark on.
    fn drop_settled_resets(&mut self, txn: &mut Txn<'_>) -> Result<(), StoreError> {
        self.damage.lost_dots.is_pruning = true;
        let dropped = self.scan_and_drop_resets(txn);
        self.damage.lost_dots.is_pruning = false;
        dropped
    }

    fn scan_and_drop_resets(&mut self, txn: &mut Txn<'_>) -> Result<(), StoreError> {
        let prefix = DotTable::Resets.prefix(self.id);
        let mut waiting = Vec::new();
        if !self.stability.has_no_counter_resets {
            txn.scan(&prefix, &prefix, &mut |path, place| {
                waiting.push((path.to_vec(), place.to_vec()));
                ControlFlow::Continue(())
            })?;
        }
        self.stability.has_no_counter_resets = waiting.is_empty();
        self.stability.awaited_authors.clear();
        let mut closing = BTreeSet::new();
        for (path, place) in waiting {
            let dot = DotTable::dot_in(&path)?;
            let place: Place = record::decode(&place)?;
            if !self.is_settled(&dot) {
                continue;
            }
            let Place::Cell(key, id) = place else { continue };
            // Skip damaged records: an error here would keep their repair from ever running.
            let Ok(mut open) = self.open(txn, &key) else { continue };
            let Ok(mut cell) = self.load_cell(txn, &open, id) else { continue };
            let tallies = crdt::reading::tallies(&cell.state.live);
            let seen = match cell.state.live.get(&dot).map(|entry| &entry.content) {
                Some(Content::Reset { seen }) => seen.as_slice(),
                _ => &[],
            };
            let awaited: Vec<AwaitedReport> = seen.iter().filter_map(|mark| self.awaited_report(&dot, mark)).collect();
            let needed = !awaited.is_empty() || seen.iter().any(|mark| tallies.needs(mark));
            if needed && awaited.is_empty() && cell.state.live.get(&dot).and_then(folded_sum_in).is_some() {
                // It is indexed again when its tally changes.
                txn.remove(&path);
            }
            if !awaited.is_empty() {
                // The reset is deleted when all its runs are over. Until then, keep the reports on those that already
                // are.
                let authors = seen.iter().map(|mark| mark.run.actor);
                closing.extend(authors.filter(|author| self.cluster.roster.has_fenced(author)));
            }
            for report in awaited {
                if let AwaitedReport::Author(node) = report {
                    self.stability.awaited_authors.insert(node);
                }
            }
            if !needed {
                cell.state.live.retain(|live, _| *live != dot);
                self.store_cell(txn, &mut open, cell);
                txn.remove(&path);
            }
            self.close(txn, open);
        }
        closing.extend(self.damage.lost_dots.authors().chain(self.actors_to_close()));
        if self.cleanup.counters.has_work() {
            closing.extend(&self.cleanup.counters.closing);
        }
        self.stability.fence_reports.retain(|actor, _| closing.contains(actor));
        closing.into_iter().for_each(|actor| self.start_closing(actor));
        Ok(())
    }
}
