//! Maps from live dots to payloads, and the rule that merges them.
//!
//! `join: L = (L1 & L2) + (L1 - C2) + (L2 - C1)`: a dot stays if it is live on both sides, or if the side that lacks it
//! has never seen it. [`DotFun::join`] implements this rule.

use alloc::vec::Vec;

use smallvec::SmallVec;

use crate::dot::differ;
use crate::{Actor, CausalContext, Dot, DoubleSpentDot, VersionVector};

/// A set of events that supports membership queries.
pub trait EventSet<A> {
    /// Returns whether the set contains `dot`.
    fn contains(&self, dot: &Dot<A>) -> bool;
    /// Returns the greatest counter of `actor`, or 0.
    fn max(&self, actor: &A) -> u64;
}

impl<A: Actor> EventSet<A> for CausalContext<A> {
    fn contains(&self, dot: &Dot<A>) -> bool {
        CausalContext::contains(self, dot)
    }
    fn max(&self, actor: &A) -> u64 {
        CausalContext::max(self, actor)
    }
}

impl<A: Actor> EventSet<A> for VersionVector<A> {
    fn contains(&self, dot: &Dot<A>) -> bool {
        VersionVector::contains(self, dot)
    }
    fn max(&self, actor: &A) -> u64 {
        self.get(actor)
    }
}

/// The union of several sets, without building it.
impl<A: Actor, S: EventSet<A>> EventSet<A> for [&S] {
    fn contains(&self, dot: &Dot<A>) -> bool {
        self.iter().any(|set| set.contains(dot))
    }
    fn max(&self, actor: &A) -> u64 {
        self.iter().map(|set| set.max(actor)).max().unwrap_or(0)
    }
}

/// The changes that a merge made to the receiving side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinOutcome<A> {
    /// Dots that became live.
    pub added: SmallVec<[Dot<A>; 1]>,
    /// Dots that are no longer live.
    pub removed: SmallVec<[Dot<A>; 1]>,
    /// Whether the merge saw any new dot, live or not.
    pub learned: bool,
}

impl<A> JoinOutcome<A> {
    /// Returns whether the merge changed anything.
    #[must_use]
    pub fn changed(&self) -> bool {
        self.learned || !self.added.is_empty() || !self.removed.is_empty()
    }
}

/// A map from live dots to payloads, sorted by dot. A single entry needs no heap.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct DotFun<A, V> {
    live: SmallVec<[(Dot<A>, V); 1]>,
}

impl<A, V> Default for DotFun<A, V> {
    fn default() -> Self {
        Self { live: SmallVec::new() }
    }
}

impl<A: Actor, V> DotFun<A, V> {
    /// Creates an empty map.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns whether no dot is live.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.live.is_empty()
    }

    /// Returns the number of live dots.
    #[must_use]
    pub fn len(&self) -> usize {
        self.live.len()
    }

    /// Iterates over the live dots and their payloads in ascending order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&Dot<A>, &V)> + ExactSizeIterator + Clone + '_ {
        self.live.iter().map(|(dot, value)| (dot, value))
    }

    /// Iterates over the live dots in ascending order.
    pub fn dots(&self) -> impl ExactSizeIterator<Item = &Dot<A>> + Clone + '_ {
        self.live.iter().map(|(dot, _)| dot)
    }

    /// Returns the payload of `dot`, if it is live.
    #[must_use]
    pub fn get(&self, dot: &Dot<A>) -> Option<&V> {
        self.position(dot).ok().map(|at| &self.live[at].1)
    }

    /// Builds a map from entries whose dots strictly ascend.
    pub(crate) fn from_ascending(live: Vec<(Dot<A>, V)>) -> Self {
        debug_assert!(live.is_sorted_by(|(before, _), (after, _)| before < after), "dots ascend");
        Self { live: live.into_iter().collect() }
    }

    /// Inserts a live dot, replacing any payload it had.
    pub fn insert(&mut self, dot: Dot<A>, value: V) {
        match self.position(&dot) {
            Ok(at) => self.live[at].1 = value,
            Err(at) => self.live.insert(at, (dot, value)),
        }
    }

    /// Removes and returns the live dots that `seen` contains.
    pub fn discard(&mut self, seen: &(impl EventSet<A> + ?Sized)) -> SmallVec<[Dot<A>; 1]> {
        self.retain(|dot, _| !seen.contains(dot))
    }

    /// Keeps the entries for which `keep` is true, and returns the dots of the others.
    pub fn retain(&mut self, mut keep: impl FnMut(&Dot<A>, &V) -> bool) -> SmallVec<[Dot<A>; 1]> {
        let mut dropped = SmallVec::new();
        self.live.retain(|(dot, value)| {
            let stays = keep(dot, value);
            if !stays {
                dropped.push(dot.clone());
            }
            stays
        });
        dropped
    }

    /// Merges `other` into this map, with a lookup for each value of both.
    ///
    /// `own` and `theirs` are the contexts of the two sides. A side's live dots count as part of its context.
    ///
    /// # Errors
    /// [`DoubleSpentDot`] if one dot has two payloads; the map is unchanged.
    pub fn join(
        &mut self,
        own: &(impl EventSet<A> + ?Sized),
        other: &Self,
        theirs: &(impl EventSet<A> + ?Sized),
    ) -> Result<JoinOutcome<A>, DoubleSpentDot<A>>
    where
        V: Clone + PartialEq,
    {
        if let Some((dot, _)) = other.iter().find(|(dot, value)| self.get(dot).is_some_and(|mine| differ(mine, *value)))
        {
            return Err(DoubleSpentDot(dot.clone()));
        }
        let news = other.iter().filter(|(dot, _)| self.get(dot).is_none() && !own.contains(dot));
        let news: SmallVec<[(Dot<A>, V); 1]> = news.map(|(dot, value)| (dot.clone(), value.clone())).collect();
        let removed = self.retain(|dot, _| other.get(dot).is_some() || !theirs.contains(dot));
        let added: SmallVec<[Dot<A>; 1]> = news.iter().map(|(dot, _)| dot.clone()).collect();
        self.merge_in(news);
        Ok(JoinOutcome { learned: !added.is_empty(), added, removed })
    }

    /// Adds ascending dots that are not live here.
    fn merge_in(&mut self, news: SmallVec<[(Dot<A>, V); 1]>) {
        if news.len() <= 1 {
            return news.into_iter().for_each(|(dot, value)| self.insert(dot, value));
        }
        let mut merged = SmallVec::with_capacity(self.len() + news.len());
        let mut news = news.into_iter().peekable();
        for held in core::mem::take(&mut self.live) {
            while let Some(new) = news.next_if(|(dot, _)| *dot < held.0) {
                merged.push(new);
            }
            merged.push(held);
        }
        merged.extend(news);
        self.live = merged;
    }

    fn position(&self, dot: &Dot<A>) -> Result<usize, usize> {
        self.live.binary_search_by(|(d, _)| d.cmp(dot))
    }
}

impl<A: Actor, V> FromIterator<(Dot<A>, V)> for DotFun<A, V> {
    fn from_iter<I: IntoIterator<Item = (Dot<A>, V)>>(entries: I) -> Self {
        Self::from_unsorted(entries.into_iter().collect())
    }
}

impl<A: Actor, V> DotFun<A, V> {
    /// Apart from `from_iter`, so that the sort is not compiled for each type of iterator.
    fn from_unsorted(mut live: SmallVec<[(Dot<A>, V); 1]>) -> Self {
        live.sort_by(|(x, _), (y, _)| y.cmp(x)); // stable, so the last entry of a repeated dot wins
        live.reverse();
        live.dedup_by(|(x, _), (y, _)| x == y);
        Self { live }
    }
}
