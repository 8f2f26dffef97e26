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

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use crdt::Content;

use crate::context::Context;
use crate::error::StoreError;
use crate::id::{Actor, Dot, NodeId, Seen};
use crate::model::place::Place;
use crate::partition::Partition;
use crate::record::{self, DotTable};
use crate::store::Txn;

#[derive(Clone, Debug, Default)]
pub(crate) struct Stability {
    stable: Context,
    settled: Context,
    /// Whether some stable dots were unsettled at the last check.
    is_unsettled: bool,
    /// Whether it is known that no reset is waiting to settle, which saves a scan.
    has_no_resets: bool,
    /// The stable set when the wait began, and the set that must become stable for it to be settled.
    settling: Option<(Context, Context)>,
    /// The authors that must report on runs of increments that settled resets have seen.
    asked_of: BTreeSet<NodeId>,
    /// The incarnations being closed, with the events that each node has reported of them.
    closing: BTreeMap<Actor, BTreeMap<NodeId, Context>>,
}

/// The report that is needed before a run of increments is over.
enum WantedWord {
    /// A report from its author.
    Author(NodeId),
    /// A report from every node, because the author has restarted.
    Everybodys,
}

impl Stability {
    pub(super) fn stable(&self) -> &Context {
        &self.stable
    }
}

impl Partition {
    pub(crate) fn is_settled(&self, dot: &Dot) -> bool {
        self.is_alone() || self.stability.settled.contains(dot)
    }

    /// Returns whether no increment of this run can still arrive that has not seen the reset.
    pub(crate) fn is_done(&self, reset: &Dot, mark: &Seen) -> bool {
        self.is_settled(reset) && self.may_go_on(reset, mark).is_none()
    }

    /// Returns the report that is still needed before the run is over for this reset.
    fn may_go_on(&self, reset: &Dot, mark: &Seen) -> Option<WantedWord> {
        let (author, first) = (mark.run.actor, mark.run.counter);
        if author == self.me || self.is_alone() {
            return None;
        }
        if self.roster.has_fenced(&author) {
            return (!self.is_closed(&author)).then_some(WantedWord::Everybodys);
        }
        let says_so = self.peers.get(&author.node).is_some_and(|peer| {
            let knows = peer.clock.contains(reset) && self.is_stable(&author, &peer.clock);
            knows || peer.retired.is_some_and(|minted| minted >= first)
        });
        (!says_so).then_some(WantedWord::Author(author.node))
    }

    /// Returns whether all dots in `context` of this incarnation and earlier ones are stable.
    fn is_stable(&self, actor: &Actor, context: &Context) -> bool {
        self.stability.stable.has_all_of(&context.until(actor))
    }

    pub(super) fn is_closed(&self, actor: &Actor) -> bool {
        let words = self.stability.closing.get(actor);
        let has_all = |node: &NodeId| match words.and_then(|words| words.get(node)) {
            _ if *node == self.me.node => self.is_stable(actor, &self.meta.clock),
            Some(word) => self.is_stable(actor, word),
            None => false,
        };
        // A replica's later clock counts too: it may have events from a node that dropped them before it was asked.
        let has_told = |node: &NodeId| {
            self.peers.get(node).is_some_and(|peer| peer.is_fresh && self.is_stable(actor, &peer.clock))
        };
        self.roster.runs.keys().all(has_all) && self.others.iter().all(has_told)
    }

    /// Discards the closing reports after a view change, since a node may have handed events off after it reported.
    pub(super) fn forget_reports(&mut self) {
        self.stability.closing.values_mut().for_each(BTreeMap::clear);
    }

    /// Records that a node has fenced the actor, and has these events of it.
    pub(crate) fn hear_closed(&mut self, from: NodeId, actor: &Actor, dots: Context) {
        if let Some(words) = self.stability.closing.get_mut(actor) {
            words.insert(from, dots);
        }
    }

    /// Returns each incarnation being closed with each node that has yet to report on it.
    pub(crate) fn to_close(&self) -> Vec<(NodeId, Actor)> {
        let silent = |(actor, words): (&Actor, &BTreeMap<NodeId, Context>)| {
            let nodes = self.roster.runs.keys().filter(|node| **node != self.me.node && !words.contains_key(node));
            nodes.map(|node| (*node, *actor)).collect::<Vec<_>>()
        };
        self.stability.closing.iter().flat_map(silent).collect()
    }

    /// Returns the nodes to ask for their clocks: authors of open runs of increments, and stand-ins that last reported
    /// data. A stand-in's report that it dropped its copy may have been lost.
    pub(crate) fn asked_of(&self) -> BTreeSet<NodeId> {
        self.stability.asked_of.iter().copied().chain(self.stand_ins_with_data()).collect()
    }

    /// Returns whether `context` is in the durable clock of every replica, and of every previous owner that still has
    /// data.
    pub(super) fn is_everywhere(&self, context: &Context) -> bool {
        let has_it = |node: &NodeId| self.peers.get(node).is_some_and(|peer| peer.clock.has_all_of(context));
        self.stability.stable.has_all_of(context) && self.former.iter().all(has_it) && self.inbound.is_none()
    }

    /// Starts closing an earlier incarnation.
    pub(super) fn want_closed(&mut self, author: Actor) {
        self.stability.closing.entry(author).or_default();
    }

    pub(crate) fn awaits_reports(&self) -> bool {
        !self.stability.asked_of.is_empty() || !self.stability.closing.is_empty()
    }

    /// Returns whether anything that is logged or unsettled may have become stable.
    pub(crate) fn awaits_stability(&self) -> bool {
        self.stability.settling.is_some()
            || self.stability.is_unsettled
            || self.awaits_reports()
            || self.log.has_stale()
            || self.stability.stable != self.meta.clock
            || self.has_incarnations_to_retire()
    }

    /// Recomputes the stable cut from what the other replicas have told, and forgets what is below it.
    pub(crate) fn advance_stability(&mut self, txn: &mut Txn<'_>) -> Result<(), StoreError> {
        let mut stable = self.meta.clock.clone();
        let mut known = self.meta.clock.clone();
        for other in &self.others {
            let Some(peer) = self.peers.get(other) else { return Ok(()) };
            stable = stable.intersection(&peer.clock);
            known.union(&peer.clock);
        }
        let fresh = stable.minus(&self.stability.stable);
        if !fresh.is_empty() {
            self.stability.stable.union(&fresh);
            self.log.is_stable(&fresh, &self.stability.stable);
        }
        self.prune_stale(txn)?;
        // A former owner may still bring increments that no reset has marked.
        for former in &self.former {
            let Some(peer) = self.peers.get(former) else { return Ok(()) };
            stable = stable.intersection(&peer.clock);
            known.union(&peer.clock);
        }
        self.settle(txn, &stable, known)?;
        self.retire_incarnations(txn)
    }

    fn settle(&mut self, txn: &mut Txn<'_>, stable: &Context, known: Context) -> Result<(), StoreError> {
        match self.stability.settling.take() {
            Some((settling, needed)) if stable.covers(&needed) => {
                self.stability.settled = settling;
                self.drop_settled_resets(txn)?;
            }
            Some(waiting) => self.stability.settling = Some(waiting),
            None if *stable != self.stability.settled => self.stability.settling = Some((stable.clone(), known)),
            None if self.awaits_reports() => self.drop_settled_resets(txn)?,
            None => {}
        }
        self.stability.is_unsettled = *stable != self.stability.settled;
        Ok(())
    }

    /// Notes where a counter's reset waits to settle.
    pub(super) fn note_reset(&mut self, txn: &mut Txn<'_>, dot: &Dot, place: &Place) {
        self.stability.has_no_resets = false;
        txn.put(DotTable::Resets.record(self.id, dot), record::encode(place));
    }

    /// Deletes the resets that every replica has and that no late increment can need. A reset stays while a live tally
    /// is read against it, until the tally's next increment carries the mark on.
    fn drop_settled_resets(&mut self, txn: &mut Txn<'_>) -> Result<(), StoreError> {
        self.lost.is_going_over = true;
        let dropped = self.drop_those_settled(txn);
        self.lost.is_going_over = false;
        dropped
    }

    fn drop_those_settled(&mut self, txn: &mut Txn<'_>) -> Result<(), StoreError> {
        let prefix = DotTable::Resets.all(self.id);
        let mut waiting = Vec::new();
        if !self.stability.has_no_resets {
            txn.scan(&prefix, &prefix, &mut |path, place| {
                waiting.push((path.to_vec(), place.to_vec()));
                ControlFlow::Continue(())
            })?;
        }
        self.stability.has_no_resets = waiting.is_empty();
        self.stability.asked_of.clear();
        let mut closing = BTreeSet::new();
        for (path, place) in waiting {
            let dot = DotTable::dot_in(&path)?;
            let place: Place = record::decode(&place)?;
            let (true, Place::Cell(key, id)) = (self.is_settled(&dot), place) else { continue };
            // Skip damaged records: an error here would keep their repair from ever running.
            let Ok(mut open) = self.open(txn, &key) else { continue };
            let Ok(mut cell) = self.load_cell(txn, &open, id) else { continue };
            let tallies = crdt::reading::tallies(&cell.state.live);
            let seen = match cell.state.live.get(&dot).map(|entry| &entry.content) {
                Some(Content::Reset { seen }) => seen.as_slice(),
                _ => &[],
            };
            let awaited: Vec<WantedWord> = seen.iter().filter_map(|mark| self.may_go_on(&dot, mark)).collect();
            let needed = !awaited.is_empty() || seen.iter().any(|mark| tallies.needs(mark));
            if !awaited.is_empty() {
                // The reset is deleted when all its runs are over. Until then, keep the reports on those that already
                // are.
                let authors = seen.iter().map(|mark| mark.run.actor);
                closing.extend(authors.filter(|author| self.roster.has_fenced(author)));
            }
            for word in awaited {
                if let WantedWord::Author(node) = word {
                    self.stability.asked_of.insert(node);
                }
            }
            if !needed {
                cell.state.live.retain(|live, _| *live != dot);
                self.store_cell(txn, &mut open, cell);
                txn.remove(path);
            }
            self.close(txn, open);
        }
        closing.extend(self.lost.authors().chain(self.runs_to_close()));
        self.stability.closing.retain(|actor, _| closing.contains(actor));
        for actor in closing {
            self.stability.closing.entry(actor).or_default();
        }
        Ok(())
    }
}
