//! What every replica has: when the log may forget, and when a counter's reset has done its work.
//!
//! *Stable*: in the durable clock of every replica. Log entries of stable dots go. *Settled*: stable, and so is
//! everything that was minted before its minter knew. Only then can no increment of a replica arrive any more that has
//! not seen a settled reset. *Over*: of a run of increments that a reset has seen, no more can arrive either. As long
//! as its author runs, it must have said that it knows the reset (or that it holds nothing here any more), and all it
//! had minted by then must be stable. Once it has started again, what it wrote last may be held by nobody but one that
//! stood in for an owner: then its earlier self must be *closed*. Every node says that it takes nothing directly from
//! that self any more (the later one *fences* it) and what it has of it; when all of that is stable, there is nothing
//! left to arrive.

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

#[derive(Debug, Default)]
pub(crate) struct Stability {
    stable: Context,
    settled: Context,
    /// Was more stable than settled, last?
    is_unsettled: bool,
    /// Is it known that no reset waits to settle? Then none is looked for.
    has_no_resets: bool,
    /// What was stable when the wait began, and what must be stable for it to be settled.
    settling: Option<(Context, Context)>,
    /// Whose word is wanted on runs of increments that settled resets have seen.
    asked_of: BTreeSet<NodeId>,
    /// Who wrote such runs and has started again since, with what each node has said to hold of it.
    closing: BTreeMap<Actor, BTreeMap<NodeId, Context>>,
}

/// Whose word is wanted before a run of increments counts as over.
enum WantedWord {
    /// That of its author.
    Author(NodeId),
    /// That of every node on an author that has started again.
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

    /// Has the reset done its work on this run: can no increment of it arrive any more that has not seen the reset?
    pub(crate) fn is_done(&self, reset: &Dot, mark: &Seen) -> bool {
        self.is_settled(reset) && self.may_go_on(reset, mark).is_none()
    }

    /// What has to be known before the run can count as over by this reset.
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

    /// Is everything of this run, and of those before it, stable that is in this context?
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
        // What a replica has told since counts as well: it may have got it from one that had dropped it before it was
        // asked.
        let has_told = |node: &NodeId| {
            self.peers.get(node).is_some_and(|peer| peer.is_fresh && self.is_stable(actor, &peer.clock))
        };
        self.roster.runs.keys().all(has_all) && self.others.iter().all(has_told)
    }

    /// What was said of runs that are over was said under another picture: who had something then may have handed it on
    /// since.
    pub(super) fn forget_words(&mut self) {
        self.stability.closing.values_mut().for_each(BTreeMap::clear);
    }

    /// A node takes nothing directly from the actor any more, and has this of it.
    pub(crate) fn hear_closed(&mut self, from: NodeId, actor: &Actor, dots: Context) {
        if let Some(words) = self.stability.closing.get_mut(actor) {
            words.insert(from, dots);
        }
    }

    /// Whom to ask to close which actors.
    pub(crate) fn to_close(&self) -> Vec<(NodeId, Actor)> {
        let silent = |(actor, words): (&Actor, &BTreeMap<NodeId, Context>)| {
            let nodes = self.roster.runs.keys().filter(|node| **node != self.me.node && !words.contains_key(node));
            nodes.map(|node| (*node, *actor)).collect::<Vec<_>>()
        };
        self.stability.closing.iter().flat_map(silent).collect()
    }

    /// Whose word is wanted: of those who could say that a run of increments is over, and of those who held something
    /// for a replica by their last word (that they have dropped it may have been lost).
    pub(crate) fn asked_of(&self) -> BTreeSet<NodeId> {
        self.stability.asked_of.iter().copied().chain(self.visitors()).collect()
    }

    /// Is this in the durable clock of every replica, and of those that were replicas and have not dropped what they
    /// had?
    pub(super) fn is_everywhere(&self, context: &Context) -> bool {
        let has_it = |node: &NodeId| self.peers.get(node).is_some_and(|peer| peer.clock.has_all_of(context));
        self.stability.stable.has_all_of(context) && self.former.iter().all(has_it) && self.inbound.is_none()
    }

    /// Wants everybody's word on an author that has started again.
    pub(super) fn want_closed(&mut self, author: Actor) {
        self.stability.closing.entry(author).or_default();
    }

    pub(crate) fn awaits_words(&self) -> bool {
        !self.stability.asked_of.is_empty() || !self.stability.closing.is_empty()
    }

    /// Is anything logged, or waiting to settle, that may have become stable?
    pub(crate) fn awaits_stability(&self) -> bool {
        self.stability.settling.is_some()
            || self.stability.is_unsettled
            || self.awaits_words()
            || self.log.has_stale()
            || self.stability.stable != self.meta.clock
            || self.has_runs_to_count()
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
        self.count_runs_that_are_over(txn)
    }

    fn settle(&mut self, txn: &mut Txn<'_>, stable: &Context, known: Context) -> Result<(), StoreError> {
        match self.stability.settling.take() {
            Some((settling, needed)) if stable.covers(&needed) => {
                self.stability.settled = settling;
                self.drop_settled_resets(txn)?;
            }
            Some(waiting) => self.stability.settling = Some(waiting),
            None if *stable != self.stability.settled => self.stability.settling = Some((stable.clone(), known)),
            None if self.awaits_words() => self.drop_settled_resets(txn)?,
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

    /// A reset that every replica has, and that no late increment can need, goes - unless a live tally is still
    /// read against it; the tally's next increment carries the mark on, and then it goes.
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
            // What is damaged is healed first: were this to fail, there would never be time for it.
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
                // It goes when all of them are over: of those that are already, the words count until then.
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
