//! Sorted sets: members with scores, and their order.

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::ops::{Range, RangeBounds};

use causal::{Actor, CausalContext, Dot, Hlc};

use crate::kernel::runs::VisitRun;
use crate::kernel::stable::Cut;
use crate::kernel::store::Removal;
use crate::sequence::rope::{Item, Place, Rope};
use crate::{DotMap, DotStore, Edit, Error, Num};

/// A sorted set, ordered by score and then by member. Each score is a [`Num`], which can be set or incremented. A
/// removal resets what it has seen of the score, so a concurrent increment by 2 leaves a score of 2.
///
/// ```
/// use crdt::prelude::*;
/// let [mut a, mut b] = [(); 2].map(|()| Durable::<ZSet<String>, _>::in_memory());
/// a.edit(|board| board.set("ann", 30))?;
/// a.edit(|board| board.set("bob", 20))?;
/// sync(&mut a, &mut b)?;
/// a.edit(|board| board.remove("ann"))?;
/// b.edit(|board| board.add("ann", 2))?; // the removal has not seen this
/// sync(&mut a, &mut b)?;
/// assert_eq!((a.score("ann"), b.score("ann")), (Some(2), Some(2)));
/// assert_eq!((a.rank("ann"), a.rank("bob")), (Some(0), Some(1)));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Edits
///
/// | Method | Effect |
/// |---|---|
/// | `set(member, score)` | sets the score of a member; O(log n) |
/// | `add(member, amount)` | adds to the score, which is 0 for a new member; O(log n) |
/// | `remove(member)` | removes a member; O(log n) |
/// | `score(member)`, `rank(member)` | return its score, or the number of members before it, including this edit's changes |
/// | `by_rank(ranks)` | returns the members in a range of ranks, with their scores |
/// | `len()`, `is_empty()` | count the members, including this edit's changes |
#[derive(Clone, Debug)]
pub struct ZSet<A: Actor, M: Clone> {
    scores: DotMap<M, Num<A>>,
    /// The visible members, in order. Empty in a delta.
    order: Rope<Scored<M>>,
}

#[derive(Clone, Debug)]
pub(crate) struct Scored<M> {
    pub(crate) score: i64,
    pub(crate) member: M,
}

impl<M: Clone> Item for Scored<M> {
    type Key = Self;

    fn weight(&self) -> usize {
        1
    }

    fn key(&self) -> Self {
        self.clone()
    }
}

impl<A: Actor, M: Clone> Default for ZSet<A, M> {
    fn default() -> Self {
        Self { scores: DotMap::default(), order: Rope::default() }
    }
}

/// The order follows from the scores.
impl<A: Actor, M: Ord + Clone> PartialEq for ZSet<A, M> {
    fn eq(&self, other: &Self) -> bool {
        self.scores == other.scores
    }
}

impl<A: Actor, M: Ord + Clone> Eq for ZSet<A, M> {}

impl<A: Actor, M: Ord + Clone> ZSet<A, M> {
    /// Returns the score of a member. O(log n).
    #[must_use]
    pub fn score<Q: Ord + ?Sized>(&self, member: &Q) -> Option<i64>
    where
        M: Borrow<Q>,
    {
        self.scores.get(member).and_then(Num::value)
    }

    /// Returns the number of members before this one. O(log n).
    #[must_use]
    pub fn rank<Q: Ord + ?Sized>(&self, member: &Q) -> Option<usize>
    where
        M: Borrow<Q>,
    {
        let score = self.score(member)?;
        Some(self.order.rank(self.place(score, member)?))
    }

    /// Returns the number of members.
    #[must_use]
    pub fn len(&self) -> usize {
        self.order.weight()
    }

    /// Returns whether it is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the members with their scores, in order.
    pub fn iter(&self) -> impl Iterator<Item = (&M, i64)> + Clone + '_ {
        self.order.iter().map(|scored| (&scored.member, scored.score))
    }

    /// Returns the members in a range of ranks, clamped to the set. O(log n + members).
    pub fn by_rank(&self, ranks: Range<usize>) -> impl Iterator<Item = (&M, i64)> + Clone + '_ {
        let first = self.order.find(ranks.start).map(|(place, _)| place);
        let count = if first.is_some() { ranks.len() } else { 0 };
        self.order.iter_from(first).take(count).map(|scored| (&scored.member, scored.score))
    }

    /// Returns the members in a range of scores. O(log n + members).
    pub fn by_score(&self, scores: impl RangeBounds<i64>) -> impl Iterator<Item = (&M, i64)> + '_ {
        use std::ops::Bound::{Excluded, Included, Unbounded};
        let first = match scores.start_bound() {
            Unbounded => self.order.first(),
            Included(first) => self.order.search(|scored| scored.score < *first),
            Excluded(before) => self.order.search(|scored| scored.score <= *before),
        };
        let end = scores.end_bound().cloned();
        let is_within = move |score: i64| match end {
            Unbounded => true,
            Included(last) => score <= last,
            Excluded(end) => score < end,
        };
        let members = self.order.iter_from(first).take_while(move |scored| is_within(scored.score));
        members.map(|scored| (&scored.member, scored.score))
    }

    /// Builds the set of a state, with its order.
    pub(crate) fn sorted(scores: DotMap<M, Num<A>>) -> Self {
        let mut set = Self::touching(scores);
        set.sort();
        set
    }

    /// Builds the set of a delta, without an order.
    pub(crate) fn touching(scores: DotMap<M, Num<A>>) -> Self {
        Self { scores, order: Rope::default() }
    }

    pub(crate) fn scores(&self) -> &DotMap<M, Num<A>> {
        &self.scores
    }

    /// Returns the scores for loading. The order is loaded from its own records.
    pub(crate) fn scores_mut(&mut self) -> &mut DotMap<M, Num<A>> {
        &mut self.scores
    }

    pub(crate) fn order(&self) -> &Rope<Scored<M>> {
        &self.order
    }

    pub(crate) fn order_mut(&mut self) -> &mut Rope<Scored<M>> {
        &mut self.order
    }

    fn place<Q: Ord + ?Sized>(&self, score: i64, member: &Q) -> Option<Place>
    where
        M: Borrow<Q>,
    {
        self.order.search(|scored| (scored.score, scored.member.borrow()) < (score, member))
    }

    /// Repositions a member whose score may have changed.
    fn move_from(&mut self, before: Option<i64>, member: &M) {
        let after = self.score(member);
        if before == after {
            return;
        }
        if let Some(place) = before.and_then(|score| self.place(score, member)) {
            self.order.remove(place);
        }
        if let Some(score) = after {
            let place = self.place(score, member);
            self.order.insert(place, Scored { score, member: member.clone() }, |_, _| {});
        }
    }

    /// Counts the members before this score and member, whether or not it is in the set.
    fn members_before(&self, score: i64, member: &M) -> usize {
        self.place(score, member).map_or(self.len(), |place| self.order.rank(place))
    }

    /// Puts all members in order. O(n log n).
    fn sort(&mut self) {
        let mut scored: Vec<Scored<M>> = self
            .scores
            .iter()
            .filter_map(|(member, score)| Some(Scored { score: score.value()?, member: member.clone() }))
            .collect();
        scored.sort_by_key(|scored| scored.score); // stable: the members are sorted already
        self.order = Rope::default();
        for scored in scored {
            self.order.insert(None, scored, |_, _| {});
        }
    }
}

impl<A: Actor, M: Ord + Clone> DotStore for ZSet<A, M> {
    type Actor = A;

    const HAS_PAYLOADS: bool = true;

    crate::__by_field!({ scores } agrees group shows clear revert);

    fn join(&mut self, own: &CausalContext<A>, other: &Self, theirs: &CausalContext<A>) {
        let before: Vec<(M, i64)> = self.order.iter().map(|scored| (scored.member.clone(), scored.score)).collect();
        self.scores.join(own, &other.scores, theirs);
        before.iter().for_each(|(member, score)| self.move_from(Some(*score), member));
        let known: BTreeSet<&M> = before.iter().map(|(member, _)| member).collect();
        let new: Vec<M> = other.scores.keys().filter(|member| !known.contains(member)).cloned().collect();
        new.iter().for_each(|member| self.move_from(None, member));
    }

    fn join_delta(&mut self, own: &CausalContext<A>, delta: &Self, theirs: &CausalContext<A>) {
        let before: Vec<Option<i64>> = delta.scores.keys().map(|member| self.score(member)).collect();
        self.scores.join_delta(own, &delta.scores, theirs);
        delta.scores.keys().zip(before).for_each(|(member, before)| self.move_from(before, member));
    }

    fn is_bottom(&self) -> bool {
        self.scores.is_bottom() && self.order.is_empty()
    }

    fn each_dot(&self, visit: &mut dyn FnMut(&Dot<A>)) {
        self.scores.each_dot(visit);
    }

    fn part(&self, dots: &CausalContext<A>) -> Self {
        Self::touching(self.scores.part(dots))
    }

    fn renamed(&self, renaming: &crate::internal::Renaming<A>) -> Option<Self> {
        self.scores.renamed(renaming).map(Self::touching)
    }

    fn latest(&self) -> Hlc {
        self.scores.latest()
    }

    fn list(&mut self) {
        self.scores.list();
    }

    fn each_stray(&self, other: &Self, visit: &mut VisitRun<'_, A>) {
        self.scores.each_stray(&other.scores, visit);
    }

    fn each_garbage(&self, cut: &Cut<A>, visit: &mut VisitRun<'_, A>) {
        self.scores.each_garbage(cut, visit);
    }

    fn removed_by(&self, delta: &Self, removal: &Removal<A>) -> Self {
        Self::touching(self.scores.removed_by(&delta.scores, removal))
    }
}

impl<A: Actor, M: Ord + Clone> Edit<'_, ZSet<A, M>> {
    /// Sets the score of a member, replacing the current one. O(log n).
    ///
    /// # Errors
    /// [`Error::Lease`] or [`Error::Exhausted`] if no dot can be minted.
    pub fn set(&mut self, member: impl Into<M>, score: i64) -> Result<(), Error<A>> {
        self.numbers().at(member.into()).set(score)
    }

    /// Adds to the score of a member, which is 0 if it is not in the set. O(log n).
    ///
    /// # Errors
    /// [`Error::Overflow`], and those of [`Self::set`].
    pub fn add(&mut self, member: impl Into<M>, amount: i64) -> Result<(), Error<A>> {
        self.numbers().at(member.into()).add(amount)
    }

    /// Removes a member. O(log n).
    ///
    /// # Errors
    /// As [`Self::set`], because a removal of increments needs a dot.
    pub fn remove(&mut self, member: impl Into<M>) -> Result<(), Error<A>> {
        self.numbers().at(member.into()).clear()
    }

    /// Returns the score of a member, including this edit's changes. O(log n).
    pub fn score(&mut self, member: impl Into<M>) -> Option<i64> {
        self.numbers().at(member.into()).value()
    }

    /// Returns the number of members before this one. O(log n), plus a step for each member this edit has touched.
    pub fn rank(&mut self, member: impl Into<M>) -> Option<usize> {
        let member = member.into();
        let score = self.score(member.clone())?;
        let touched: Vec<M> = self.delta.scores.keys().cloned().collect();
        let mut rank = self.base.map_or(0, |base| base.members_before(score, &member));
        for other in touched {
            let comes_before = |theirs: Option<i64>| theirs.is_some_and(|theirs| (theirs, &other) < (score, &member));
            let (was, is) = (self.base.and_then(|base| base.score(&other)), self.score(other.clone()));
            rank = (rank + usize::from(comes_before(is))).saturating_sub(comes_before(was).into());
        }
        Some(rank)
    }

    /// Returns the members in a range of ranks, clamped to the set, with their scores. O(log n + members) if this edit
    /// has changed no score; otherwise it visits all members.
    pub fn by_rank(&mut self, ranks: Range<usize>) -> Vec<(M, i64)> {
        let cloned = |(member, score): (&M, i64)| (member.clone(), score);
        let touched: Vec<M> = self.delta.scores.keys().cloned().collect();
        let is_changed = touched.into_iter().any(|member| {
            let was = self.base.and_then(|base| base.score(&member));
            self.score(member) != was
        });
        if is_changed {
            return self.current().by_rank(ranks).map(cloned).collect();
        }
        let Some(base) = self.base else { return Vec::new() };
        base.order.request_nodes(ranks.clone());
        base.by_rank(ranks).map(cloned).collect()
    }

    /// Returns the number of members, including this edit's changes. O(members this edit has touched).
    pub fn len(&mut self) -> usize {
        let touched: Vec<M> = self.delta.scores.keys().cloned().collect();
        let mut len = self.base.map_or(0, ZSet::len);
        for member in touched {
            let was = self.base.is_some_and(|base| base.score(&member).is_some());
            len = (len + usize::from(self.score(member).is_some())).saturating_sub(was.into());
        }
        len
    }

    /// Returns whether it is empty.
    pub fn is_empty(&mut self) -> bool {
        self.len() == 0
    }

    fn numbers(&mut self) -> Edit<'_, DotMap<M, Num<A>>> {
        self.field(|set| &set.scores, |set| &mut set.scores)
    }
}
