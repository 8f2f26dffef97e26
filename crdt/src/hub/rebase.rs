//! Rebasing: a device takes the node's state, and writes what only it has again as a new actor.
//!
//! That is needed if the node has compacted the anchors of its edits, or holds other edits of its actor.

use causal::{ActorId, CausalContext, Run};

use crate::btree::BTreeMap;
use crate::bytes::defaults;
use crate::bytes::units::migrated_runs;
use crate::hub::content::Synced;
use crate::hub::message::{Change, Version};
use crate::kernel::rebase::Rebase;
use crate::kernel::renaming::Renaming;
use crate::kernel::repair::Findings;
use crate::kernel::runs::collect;
use crate::kernel::twins::held;
use crate::sync::history::{Advance, History};
use crate::{Delta, State};

type Dots = CausalContext<ActorId>;

/// The result of a rebase.
pub(super) struct Rebased<C: Synced> {
    pub(super) state: State<C>,
    pub(super) history: History<ActorId>,
    /// What a repair of the state needs to know.
    pub(super) findings: Findings<ActorId>,
}

impl<C: Synced> Rebased<C> {
    /// Returns a state in which nothing was written again.
    pub(super) fn unchanged(state: State<C>, history: History<ActorId>) -> Self {
        Self { state, history, findings: Findings::default() }
    }
}

/// The device's side of a rebase.
pub(super) struct Ours<'o, C: Synced> {
    pub(super) state: &'o State<C>,
    pub(super) history: &'o History<ActorId>,
    /// Its latest changes, which no node has confirmed.
    pub(super) unsent: Vec<&'o Change>,
    /// Values that its edits have replaced, which the history may no longer hold.
    pub(super) replaced: &'o [C],
    pub(super) exceptions: Exceptions,
}

/// The edits that another holder has taken back.
#[derive(Default)]
pub(super) struct Exceptions {
    /// The dots that are not written again, and do not count as removed.
    pub(super) forgotten: Dots,
    /// The dots of the other state that stay, even if the device has removed them.
    pub(super) kept: Dots,
}

/// Returns the dots of an actor from a counter on.
fn dots_from(context: &Dots, actor: &ActorId, first: u64) -> Dots {
    let tail = collect(|visit| visit(actor, Run { first, last: causal::MAX_COUNTER }));
    tail.intersection(context)
}

/// Returns for each actor the first dot that is at different places, or has different payloads.
fn first_clashes<C: Synced>(ours: &C, theirs: &C) -> BTreeMap<ActorId, u64> {
    let mut common = held(ours).intersection(&held(theirs));
    let strays = collect(|visit| ours.part(&common).each_stray(theirs, visit));
    let (mut firsts, mut clashes) = (BTreeMap::new(), Vec::from_iter(strays.runs().map(|(it, run)| (*it, run.first))));
    loop {
        for (actor, counter) in clashes.drain(..) {
            firsts.entry(actor).and_modify(|first: &mut u64| *first = counter.min(*first)).or_insert(counter);
            common = common.minus(&dots_from(&common, &actor, counter));
        }
        match theirs.agrees(&ours.part(&common)) {
            Ok(()) => return firsts,
            Err(twice) => clashes.push((twice.0.actor, twice.0.counter)),
        }
    }
}

/// Returns the delta from one state to a later one. Unlike a diff, it names all that it removes.
fn change_between<C: Synced>(before: &State<C>, after: &State<C>) -> Delta<C> {
    let gone = before.dots().minus(&after.dots());
    let mut context = after.context().minus(before.context());
    context.union(&gone);
    // The removed values leave their entries behind.
    let mut store = before.part(&gone);
    store.group(&gone, &after.part(&context), &context);
    Delta::new(store, context)
}

fn delta_of<C: Synced>(change: &Change) -> Delta<C> {
    Delta::from_own_bytes(&change.delta).unwrap_or_default()
}

impl<C: Synced> Ours<'_, C> {
    /// Returns the actors whose edits differ from those of the node, each with its first dot that does.
    pub(super) fn forks(&self, theirs: &State<C>, version: &Version) -> BTreeMap<ActorId, u64> {
        let clashes = first_clashes::<C>(self.state, theirs);
        let mut forks = BTreeMap::new();
        for (actor, _) in self.state.context().iter() {
            let (own, other) = (self.history.version.of(actor), version.of(actor));
            let mut chain = self.history.recent.iter().filter(|it| it.actor == *actor).map(|it| it.after).chain([own]);
            let is_ancestor = chain.find(|head| head.count == other.count).map(|head| head == other);
            let unsent: Vec<Delta<C>> =
                self.unsent.iter().filter(|it| it.actor == *actor).map(|it| delta_of(it)).collect();
            let is_forked = match is_ancestor {
                Some(is_ancestor) => !is_ancestor,
                None if other.count > own.count && !unsent.is_empty() => true,
                None => version.only(|it| it == actor).agrees(&self.history.version).is_err(),
            };
            let clash = clashes.get(actor).copied();
            if is_forked || clash.is_some() {
                forks.insert(*actor, self.first_dot_of_fork(actor, &unsent, clash, theirs));
            }
        }
        forks
    }

    /// A fork begins after the last unsent change of which the node holds anything, and before the first clash.
    fn first_dot_of_fork(&self, actor: &ActorId, unsent: &[Delta<C>], clash: Option<u64>, theirs: &State<C>) -> u64 {
        let (mut first, mut has_clashed) = (None, false);
        for delta in unsent {
            let added = dots_from(&delta.touched().dots(), actor, 1);
            let Some(start) = added.dots().next().map(|dot| dot.counter) else { continue };
            has_clashed |= clash.is_some_and(|clash| clash <= added.max(actor));
            let missing = collect(|visit| delta.touched().each_stray(theirs, visit));
            first = if has_clashed || missing.covers(&added) { first.or(Some(start)) } else { None };
        }
        // The dot before a slot is that of its item, which has no payload that could clash.
        let before_clash = clash.filter(|clash| first.is_none_or(|first| *clash < first)).map(|it| (it - 1).max(1));
        before_clash.or(first).unwrap_or(self.state.context().max(actor).min(theirs.context().max(actor)) + 1)
    }

    /// Returns the node's state and version with all edits that only the device has, as those of a new actor.
    pub(super) fn onto(&self, theirs: State<C>, version: Version, actor: ActorId) -> Rebased<C> {
        let forks = self.forks(&theirs, &version);
        self.onto_from(&forks, theirs, History::new(version, Vec::new()), actor)
    }

    /// Returns whether these dots have their anchors in the node's state, and lie in no element that gets a new name.
    fn fits(&self, dots: &Dots, theirs: &State<C>) -> bool {
        let part = self.state.part(dots);
        let others = self.state.context().minus(theirs.context()).minus(dots);
        let rebase = Rebase::new(ActorId(0), &others, Dots::new());
        let renamed = |renaming: Renaming<ActorId>| part.renamed(&renaming.with_anchors(self.state.context().clone()));
        let mut merged = theirs.clone();
        merged.take(&Delta::from_parts(part.clone(), dots.clone(), false));
        let copy = renamed(rebase.renaming());
        copy.is_some() && copy == renamed(Renaming::new(&[], None)) && merged.has_anchors_of(&part, &Dots::new())
    }

    /// Like [`Self::onto`], given the first counter of each actor that differs.
    pub(super) fn onto_from(
        &self,
        forks: &BTreeMap<ActorId, u64>,
        mut theirs: State<C>,
        mut history: History<ActorId>,
        actor: ActorId,
    ) -> Rebased<C> {
        let Exceptions { forgotten, kept } = &self.exceptions;
        let context = &self.state.context().minus(forgotten);
        let mut findings = Findings { is_due: true, ..Findings::default() };
        findings.observe_state(self.state, &theirs);
        // Default values keep their dots, which other devices use too.
        let mut defaults = dots_from(context, &defaults::ACTOR, 1).minus(theirs.context());
        // So do the results of migrations if they can, since a run loses by its dots.
        let units =
            collect(|visit| migrated_runs(context).for_each(|(actor, run)| visit(actor, run))).minus(theirs.context());
        if !units.is_empty() && forks.is_empty() && self.fits(&units, &theirs) {
            defaults.union(&units);
        }
        let before = theirs.clone();
        theirs.take(&Delta::from_parts(self.state.part(&defaults), defaults, false));
        // The old dots count as removed, in case an upload of them is still under way.
        let (mut news, mut removed) = (context.minus(theirs.context()), context.minus(theirs.context()));
        for (actor, first) in forks {
            news.union(&dots_from(context, actor, *first));
            removed = removed.minus(&dots_from(context, actor, 1));
        }
        let mut rebase = Rebase::new(actor, &news, context.minus(&news));
        rebase.kept.get_mut().union(kept);
        let mut note_totals = |earlier: &C| {
            earlier.each_counter(&mut |counter| {
                for seen in counter.totals().filter(|it| forks.get(&it.run.actor).is_some_and(|at| it.mark.upto < *at))
                {
                    let known = rebase.totals.entry(seen.run).or_insert(seen.mark);
                    *known = if known.upto < seen.mark.upto { seen.mark } else { *known };
                }
            });
        };
        let changes = self.history.recent.iter().filter(|change| forks.contains_key(&change.actor));
        changes.for_each(|change| note_totals(delta_of::<C>(change).touched()));
        self.replaced.iter().for_each(note_totals);
        let added = Delta::from_parts(self.state.rebased(&theirs, &rebase), rebase.context(), true);
        let gone = theirs.dots().intersection(&rebase.shared).minus(&self.state.dots()).minus(&rebase.kept.take());
        removed.union(&gone);
        theirs.take(&Delta::from_parts(self.state.part(&gone), removed, false));
        theirs.take(&added);
        history.record(Advance::Jump(self.history.version.only(|actor| !forks.contains_key(actor))));
        let whole = change_between(&before, &theirs);
        if !whole.is_empty() {
            let at_ms = self.unsent.first().map_or(0, |change| change.at_ms());
            history.record(Advance::Change(history.next(&actor, at_ms, whole.to_bytes())));
        }
        findings.rename(&rebase.renaming());
        Rebased { state: theirs, history, findings }
    }
}
