//! Causal contexts: the exact set of dots that a replica, reader or delta has seen, including gaps.
//!
//! The representation is canonical: actors strictly ascend and each has a non-empty, canonical set, so equal histories
//! have equal bytes. A context never includes an unseen event, so a write cannot delete values that its writer did not
//! read.

use crate::actor_map::ActorMap;
use crate::interval_set::IN_RANGE;
use crate::{Actor, Causality, Dot, IntervalSet, MAX_COUNTER, Run, VersionVector};

/// A set of dots, stored as intervals of counters per actor. Up to four actors without gaps need no heap.
///
/// ```
/// use causal::{CausalContext, Dot};
/// let mut seen = CausalContext::new();
/// seen.insert(Dot::new("a", 1));
/// seen.insert(Dot::new("a", 3));                       // a:2 is a gap and stays one
/// assert!(!seen.contains(&Dot::new("a", 2)));
/// assert_eq!(seen.len(), 2);
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CausalContext<A> {
    entries: ActorMap<A, IntervalSet>,
}

impl<A> Default for CausalContext<A> {
    fn default() -> Self {
        Self { entries: ActorMap::default() }
    }
}

impl<A: Actor> CausalContext<A> {
    /// Creates an empty context.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns whether the context is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the number of dots, saturating at `u64::MAX`. O(runs).
    #[must_use]
    pub fn len(&self) -> u64 {
        self.entries.iter().fold(0, |sum, (_, set)| set.len().saturating_add(sum))
    }

    /// Iterates over the actors in ascending order, each with its counters.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&A, &IntervalSet)> + '_ {
        self.entries.iter()
    }

    /// Iterates over the intervals in ascending order, each with its actor.
    pub fn runs(&self) -> impl Iterator<Item = (&A, Run)> + '_ {
        self.iter().flat_map(|(actor, set)| set.runs().iter().map(move |run| (actor, *run)))
    }

    /// Iterates over the dots in ascending order. O(dots), so meant for small contexts.
    pub fn dots(&self) -> impl Iterator<Item = Dot<A>> + '_ {
        self.iter().flat_map(|(actor, set)| set.iter().map(|counter| Dot { actor: actor.clone(), counter }))
    }

    /// Returns the counters of `actor`, if it has any. O(log actors).
    #[must_use]
    pub fn of(&self, actor: &A) -> Option<&IntervalSet> {
        self.entries.get(actor)
    }

    /// Returns the greatest counter of `actor`, or 0.
    #[must_use]
    pub fn max(&self, actor: &A) -> u64 {
        self.of(actor).map_or(0, IntervalSet::max)
    }

    /// Returns whether the context contains `dot`. O(log actors + log runs).
    #[must_use]
    pub fn contains(&self, dot: &Dot<A>) -> bool {
        self.of(&dot.actor).is_some_and(|set| set.contains(dot.counter))
    }

    /// Adds a dot and returns whether it was new. O(log actors + log runs) for an actor's next dot, O(runs) at worst.
    ///
    /// # Panics
    /// If the counter is 0 or greater than [`MAX_COUNTER`].
    pub fn insert(&mut self, dot: Dot<A>) -> bool {
        assert!((1..=MAX_COUNTER).contains(&dot.counter), "{IN_RANGE}");
        self.entries.entry(dot.actor, IntervalSet::new).insert(dot.counter)
    }

    /// Adds an interval of one actor's counters. O(log actors + runs).
    ///
    /// # Panics
    /// If the run is empty, starts at 0, or ends beyond [`MAX_COUNTER`].
    pub fn insert_run(&mut self, actor: A, run: Run) {
        assert!(0 < run.first && run.first <= run.last && run.last <= MAX_COUNTER, "{IN_RANGE}");
        self.entries.entry(actor, IntervalSet::new).insert_run(run);
    }

    /// Returns a copy of this context with `dot` added.
    ///
    /// The context that a writer read plus the dot of its write is the *own-write context*: the dots that its next
    /// write may replace. The place's whole [context](crate::Siblings::context) would also cover siblings that the
    /// writer never read.
    #[must_use]
    pub fn with(&self, dot: Dot<A>) -> Self {
        let mut context = self.clone();
        context.insert(dot);
        context
    }

    /// Adds all dots of `other` (*merge*). O(runs of both).
    pub fn union(&mut self, other: &Self) {
        self.entries.merge(&other.entries, IntervalSet::union, IntervalSet::clone);
    }

    /// Returns the dots that are in this context but not in `other`. O(runs of both).
    #[must_use]
    pub fn minus(&self, other: &Self) -> Self {
        self.with_each(|actor, set| other.of(actor).map_or_else(|| set.clone(), |theirs| set.minus(theirs)))
    }

    /// Returns the dots that are in both contexts. O(runs of both).
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        self.with_each(|actor, set| other.of(actor).map_or_else(IntervalSet::new, |theirs| set.intersection(theirs)))
    }

    fn with_each(&self, f: impl Fn(&A, &IntervalSet) -> IntervalSet) -> Self {
        let mut some = Self::new();
        for (actor, set) in self.iter() {
            let set = f(actor, set);
            if !set.is_empty() {
                some.push(actor.clone(), set);
            }
        }
        some
    }

    /// Appends an actor with a non-empty set. Returns `false` unless it sorts after all existing actors.
    pub(crate) fn push(&mut self, actor: A, set: IntervalSet) -> bool {
        debug_assert!(!set.is_empty(), "no entry without a counter");
        self.entries.push(actor, set)
    }

    /// Returns the dots that are in `other` but not in this context. O(runs of both).
    #[must_use]
    pub fn missing(&self, other: &Self) -> Self {
        other.minus(self)
    }

    /// Returns whether this context contains every dot of `other`.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        self.entries.all_of(&other.entries, |ours, theirs| ours.is_some_and(|ours| ours.covers(theirs)))
    }

    /// Compares by set inclusion. To compare states use [`Siblings::compare`](crate::Siblings::compare), because
    /// contexts alone do not show that a value was removed.
    #[must_use]
    pub fn compare(&self, other: &Self) -> Causality {
        self.entries.compare(&other.entries, |ours, theirs| (theirs.covers(ours), ours.covers(theirs)))
    }
}

impl<A: Actor> FromIterator<Dot<A>> for CausalContext<A> {
    fn from_iter<I: IntoIterator<Item = Dot<A>>>(dots: I) -> Self {
        let mut context = Self::new();
        for dot in dots {
            context.insert(dot);
        }
        context
    }
}

impl<A: Actor> Extend<Dot<A>> for CausalContext<A> {
    fn extend<I: IntoIterator<Item = Dot<A>>>(&mut self, dots: I) {
        for dot in dots {
            self.insert(dot);
        }
    }
}

impl<A: Actor> From<&VersionVector<A>> for CausalContext<A> {
    fn from(vector: &VersionVector<A>) -> Self {
        let mut context = Self::new();
        for (actor, counter) in vector.iter() {
            context.push(actor.clone(), IntervalSet::up_to(counter));
        }
        context
    }
}

#[cfg(test)]
mod tests {
    use super::CausalContext;
    use crate::Dot;
    use alloc::collections::BTreeSet;

    fn subset(mask: u32) -> (CausalContext<u8>, BTreeSet<Dot<u8>>) {
        let all: [Dot<u8>; 6] = core::array::from_fn(|i| Dot::new(i as u8 / 3, i as u64 % 3 + 1));
        let dots: BTreeSet<_> =
            all.into_iter().enumerate().filter(|(i, _)| mask >> i & 1 == 1).map(|(_, d)| d).collect();
        (dots.iter().copied().collect(), dots)
    }

    #[test]
    fn set_operations_match_plain_dot_sets_on_all_small_pairs() {
        for x in 0..64 {
            for y in 0..64 {
                let ((a, sa), (b, sb)) = (subset(x), subset(y));
                let mut union = a.clone();
                union.union(&b);
                assert_eq!(union, sa.union(&sb).copied().collect());
                assert_eq!(a.minus(&b), sa.difference(&sb).copied().collect());
                assert_eq!(a.intersection(&b), sa.intersection(&sb).copied().collect());
                assert_eq!(a.covers(&b), sb.is_subset(&sa));
                assert_eq!(a.dots().collect::<BTreeSet<_>>(), sa);
            }
        }
    }
}
