//! States (a dot store with its causal context), deltas and digests.

use std::ops::Deref;

use causal::{CausalContext, Causality, DoubleSpentDot, Hlc};

use crate::DotStore;
use crate::kernel::store::{Purpose, Removal};
use crate::kernel::twins::{Retired, acquit, held, suspects};

/// The whole state of an object: its live dots and its causal context. It dereferences to the type, as in
/// `state.contains(..)`.
///
/// Only the root has a context, so nested types cannot mint dots of their own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct State<S: DotStore> {
    store: S,
    context: CausalContext<S::Actor>,
    pub(crate) retired: Retired<S::Actor>,
}

/// The change made by an edit: the touched entries, and exactly the dots it added or replaced. Deltas can be merged
/// into states in any order, any number of times, and with each other.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "other replicas see this edit only if its delta is sent to them"]
pub struct Delta<S: DotStore> {
    store: S,
    context: CausalContext<S::Actor>,
    /// Whether all its dots lie under the entries it names. If not, applying it visits every entry.
    named: bool,
}

impl<S: DotStore> Default for State<S> {
    fn default() -> Self {
        Self::from_parts(S::default(), CausalContext::new())
    }
}

impl<S: DotStore> Default for Delta<S> {
    fn default() -> Self {
        Self { store: S::default(), context: CausalContext::new(), named: true }
    }
}

impl<S: DotStore> Deref for State<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.store
    }
}

impl<S: DotStore> State<S> {
    /// Creates an empty state.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    pub(crate) fn from_parts(store: S, context: CausalContext<S::Actor>) -> Self {
        Self { store, context, retired: Retired::default() }
    }

    pub(crate) fn store_mut(&mut self) -> &mut S {
        &mut self.store
    }

    /// Returns the causal context: every dot that this state has seen.
    #[must_use]
    pub fn context(&self) -> &CausalContext<S::Actor> {
        &self.context
    }

    /// Merges another replica's whole state. O(entries of both).
    ///
    /// # Errors
    /// [`DoubleSpentDot`] if an actor was used twice: one dot has two payloads or two places. Nothing is changed then.
    pub fn merge(&mut self, other: &Self) -> Result<(), DoubleSpentDot<S::Actor>> {
        self.store.agrees(&other.store)?;
        acquit(&self.store, &self.suspects(&other.store))?;
        self.store.join(&self.context, &other.store, &other.context);
        self.context.union(&other.context);
        Ok(())
    }

    /// Merges a delta. O(entries of the delta) if it comes from an edit. A delta from [`Self::diff`] that contains
    /// removals visits every entry, and so does the first delta that arrives after its own removal.
    ///
    /// # Errors
    /// Those of [`Self::merge`].
    pub fn apply(&mut self, delta: &Delta<S>) -> Result<(), DoubleSpentDot<S::Actor>> {
        self.check(delta).map(|()| self.take(delta))
    }

    /// Does all that [`Self::apply`] does with the places that a delta names, to find out which tree nodes that needs.
    pub(crate) fn rehearse(&mut self, delta: &Delta<S>) {
        self.suspects(&delta.store);
        if self.store.agrees(&delta.store).is_ok() {
            self.take(delta);
        }
    }

    /// Checks that a delta and this state show no actor that was used twice.
    pub(crate) fn check(&mut self, delta: &Delta<S>) -> Result<(), DoubleSpentDot<S::Actor>> {
        self.store.agrees(&delta.store)?;
        let suspects = self.suspects(&delta.store);
        if self.retired.first_unknown(&suspects).is_some() {
            self.retired = Retired::of(&self.store, &self.context);
        }
        self.retired.first_unknown(&suspects).map_or(Ok(()), |dot| Err(DoubleSpentDot(dot)))
    }

    /// Returns the incoming dots that this state has seen and does not hold at the same place.
    pub(crate) fn suspects(&self, incoming: &S) -> CausalContext<S::Actor> {
        suspects(&self.store, &self.context, incoming)
    }

    /// Returns what a delta will add to this state, and what it will remove.
    pub(crate) fn effect(&self, delta: &Delta<S>, purpose: Purpose) -> [S; 2] {
        [delta.store.part(&delta.context.minus(&self.context)), self.removed_by(delta, purpose)]
    }

    /// Returns what a delta will remove from this state.
    pub(crate) fn removed_by(&self, delta: &Delta<S>, purpose: Purpose) -> S {
        let dots = delta.context.minus(&delta.store.dots());
        self.store.removed_by(&delta.store, &Removal { dots, is_named: delta.named, purpose })
    }

    /// Returns the whole state as a delta.
    pub(crate) fn to_delta(&self) -> Delta<S> {
        Delta { store: self.store.part(&self.context), context: self.context.clone(), named: false }
    }

    /// Like [`Self::apply`], without the payload check. For local deltas, whose dots are new.
    pub(crate) fn take(&mut self, delta: &Delta<S>) {
        if delta.named {
            self.store.join_delta(&self.context, &delta.store, &delta.context);
        } else {
            self.store.join(&self.context, &delta.store, &delta.context);
        }
        self.context.union(&delta.context);
        self.retired.note(&delta.store, &delta.context);
    }

    /// Compares two states in the lattice order, in which a removal also advances a state.
    #[must_use]
    pub fn compare(&self, other: &Self) -> Causality {
        Causality::from_inclusions(self.within(other), other.within(self))
    }

    /// Returns whether merging another state would change nothing, not even by its compactions.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        other.within(self) && held(&other.store).covers(&held(&self.store).intersection(&other.context))
    }

    fn within(&self, other: &Self) -> bool {
        let (ours, mut kept) = (self.store.dots(), true);
        other.store.each_dot(&mut |dot| kept &= !self.context.contains(dot) || ours.contains(dot));
        kept && other.context.covers(&self.context)
    }

    /// Returns a small summary from which another replica can compute, with [`Self::diff`], what this state lacks.
    #[must_use]
    pub fn digest(&self) -> Digest<S> {
        Digest { context: self.context.clone(), live: self.store.dots() }
    }

    /// Returns the smallest delta that brings the sender of `digest` up to date with this state. It holds the payloads
    /// that the sender has not seen, and removals of dots that are still live there. (Enes et al. 2019, section 4: the
    /// join of the missing irredundant parts.)
    ///
    /// It leaves out what both have, so it cannot reveal an actor that was used twice. [`Self::patch`] does.
    pub fn diff(&self, digest: &Digest<S>) -> Delta<S> {
        let news = self.context.minus(&digest.context);
        let live = self.store.dots();
        let removals = self.context.intersection(&digest.live).minus(&live);
        let mut context = news.clone();
        context.union(&removals);
        let store = self.store.part(&context); // includes the tombstones of removed dots
        let named = removals.is_empty() && store.dots().covers(&news);
        Delta { store, context, named }
    }

    /// Splits the state into disjoint deltas: one for each live dot, and one for each interval of removed dots. O(n^2),
    /// so meant for tests and small states.
    pub fn parts(&self) -> Vec<Delta<S>> {
        let live = self.store.dots();
        let mut parts = Vec::new();
        for dot in live.dots() {
            let context = [dot].into_iter().collect();
            parts.push(Delta { store: self.store.part(&context), context, named: true });
        }
        for (actor, run) in self.context.minus(&live).runs() {
            let mut context = CausalContext::new();
            context.insert_run(actor.clone(), run);
            let store = self.store.part(&context);
            parts.push(Delta { store, context, named: false });
        }
        parts
    }
}

/// A summary of a state: its causal context and its live dots, without payloads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Digest<S: DotStore> {
    context: CausalContext<S::Actor>,
    live: CausalContext<S::Actor>,
}

impl<S: DotStore> Digest<S> {
    pub(crate) fn from_parts(context: CausalContext<S::Actor>, live: CausalContext<S::Actor>) -> Self {
        Self { context, live }
    }

    /// Returns the context and the live dots.
    pub(crate) fn parts(&self) -> (&CausalContext<S::Actor>, &CausalContext<S::Actor>) {
        (&self.context, &self.live)
    }
}

impl<S: DotStore> Delta<S> {
    pub(crate) fn new(store: S, context: CausalContext<S::Actor>) -> Self {
        Self { store, context, named: true }
    }

    pub(crate) fn from_parts(store: S, context: CausalContext<S::Actor>, named: bool) -> Self {
        Self { store, context, named }
    }

    pub(crate) fn into_store(self) -> S {
        self.store
    }

    /// Returns whether all its dots lie under the entries it names.
    pub(crate) fn is_named(&self) -> bool {
        self.named
    }

    /// Joins another delta into this one, so that applying the result equals applying both. O(size of both). For many
    /// deltas use [`Delta::group_all`].
    ///
    /// # Errors
    /// [`DoubleSpentDot`] if one dot has two payloads; nothing is changed then.
    pub fn group(&mut self, other: &Self) -> Result<(), DoubleSpentDot<S::Actor>> {
        self.store.agrees(&other.store)?;
        self.store.group(&self.context, &other.store, &other.context);
        self.context.union(&other.context);
        self.named &= other.named;
        Ok(())
    }

    /// Joins many deltas, such as those in an outbox. Returns `None` if there are none. O(n log n) in their total size.
    ///
    /// ```
    /// use causal::Minter;
    /// use crdt::{AwSet, Delta, Error, Replica};
    ///
    /// let [mut phone, mut laptop] = ["phone", "laptop"].map(|name| Replica::<AwSet<_, &str>>::new(Minter::once(name)));
    /// let mut outbox = Vec::new();
    /// for item in ["milk", "bread", "salt"] {
    ///     outbox.push(phone.edit(|set| set.add(item))?);
    /// }
    /// let all = Delta::group_all(outbox).expect("no dot was given twice");
    /// laptop.apply(&all.expect("there are three"))?;
    /// assert_eq!(laptop.state(), phone.state());
    /// # Ok::<(), Error<&str>>(())
    /// ```
    ///
    /// # Errors
    /// [`DoubleSpentDot`] if one dot has two payloads.
    pub fn group_all(deltas: impl IntoIterator<Item = Self>) -> Result<Option<Self>, DoubleSpentDot<S::Actor>> {
        // Join groups of equal size, so that each delta is visited log n times.
        let mut groups: Vec<(u32, Self)> = Vec::new();
        for delta in deltas {
            let mut last = (0, delta);
            while let Some((doublings, mut before)) = groups.pop_if(|(doublings, _)| *doublings == last.0) {
                before.group(&last.1)?;
                last = (doublings + 1, before);
            }
            groups.push(last);
        }
        let mut groups = groups.into_iter().rev().map(|(_, group)| group);
        let Some(mut all) = groups.next() else { return Ok(None) };
        for mut before in groups {
            before.group(&all)?;
            all = before;
        }
        Ok(Some(all))
    }

    /// Returns whether the delta changes nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.context.is_empty()
    }

    /// Returns the dots that the delta adds or replaces.
    #[must_use]
    pub fn context(&self) -> &CausalContext<S::Actor> {
        &self.context
    }

    /// Returns the touched entries, with their live dots.
    #[must_use]
    pub fn touched(&self) -> &S {
        &self.store
    }

    /// Returns the greatest timestamp in the delta.
    #[must_use]
    pub fn latest(&self) -> Hlc {
        self.store.latest()
    }
}
