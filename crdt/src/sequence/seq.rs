//! Replicated sequences. An element stays between the neighbours it was inserted between.

#[cfg(feature = "json")]
pub(crate) mod appended;
#[cfg(feature = "json")]
mod behind;
mod by_dot;
mod bytes;
mod changes;
mod compaction;
mod copy;
pub(crate) mod cursor;
mod draft;
mod edit;
mod garbage;
mod order;
#[cfg(feature = "hub")]
mod rebase;
mod records;
#[cfg(feature = "hub")]
mod replay;
mod snapshot;
mod span;
mod undo;
mod units;

use std::ops::{Bound, Range, RangeBounds};

use causal::{Actor, CausalContext, Dot, DoubleSpentDot, Hlc, Run};
use smallvec::SmallVec;

use crate::kernel::renaming::Renaming;
use crate::kernel::runs::{VisitRun, collect, overlap};
use crate::kernel::stable::Cut;
use crate::kernel::store::{Removal, differ};
use crate::kernel::undo::Renames;
use crate::sequence::seq::draft::{Draft, Replacement};
use crate::sequence::seq::order::Ordered;
use crate::sequence::seq::span::{Id, Span};
use crate::{DotStore, Edit, Error};

/// A replicated sequence with the ordering of Fugue.
///
/// An element stays between the neighbours it was inserted between. Runs that two actors concurrently insert at one
/// position, forwards or backwards, do not interleave. Elements are immutable: to replace one, remove it and insert
/// another.
///
/// ```
/// use crdt::prelude::*;
/// let [mut a, mut b] = [(); 2].map(|()| Durable::<Seq<char>, _>::in_memory());
/// a.edit(|seq| seq.insert(0, ['a', 'c']))?;
/// sync(&mut a, &mut b)?;
/// a.edit(|seq| seq.insert(1, ['b']))?;
/// b.edit(|seq| seq.remove(0..1))?;
/// b.edit(|seq| seq.push('d'))?;
/// sync(&mut a, &mut b)?;
/// assert_eq!(a.iter().collect::<String>(), "bcd");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// A removed element leaves a tombstone, so that concurrent insertions next to it can be placed. Consecutive tombstones
/// are stored as one span. Most can be [compacted](crate::Replica::compact).
///
/// To edit or move elements, use a [`List`](crate::List). For characters, use a [`Text`](crate::Text).
///
/// # Edits
///
/// | Method | Effect |
/// |---|---|
/// | `push(value)` | appends an element; O(log n) |
/// | `insert(index, values)` | inserts elements before the one at `index`, or at the end; O(log n + elements) |
/// | `remove(indexes)` | removes the elements in a range; O(log n + their spans) |
/// | `values(indexes)` | returns the elements in a range, including this edit's changes; O(log n + elements) |
/// | `len()`, `is_empty()` | count the elements, including this edit's changes |
#[derive(Clone, Debug)]
pub struct Seq<A, T> {
    order: Ordered<A, T>,
    /// In an edit's delta: the steps so far.
    draft: Draft,
    /// In an edit's delta: whether the edit needs the whole sequence.
    is_listed: bool,
    /// In what a delta removes: whether elements were waiting, which it may have made visible.
    had_waiting: bool,
}

impl<A, T> Default for Seq<A, T> {
    fn default() -> Self {
        Self { order: Ordered::default(), draft: Draft::Clean, is_listed: false, had_waiting: false }
    }
}

impl<A: Actor, T: Clone + PartialEq> Seq<A, T> {
    /// Returns the number of elements.
    #[must_use]
    pub fn len(&self) -> usize {
        self.order.placed.weight()
    }

    /// Returns whether it is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the element at an index. O(log n).
    #[must_use]
    pub fn get(&self, index: usize) -> Option<&T> {
        let (place, offset) = self.order.placed.find(index)?;
        self.order.placed.get(place).values.get(offset)
    }

    /// Returns the elements in order.
    pub fn iter(&self) -> impl Iterator<Item = &T> + Clone + '_ {
        self.order.placed.iter().flat_map(|span| &span.values)
    }

    /// Returns the elements in order, as slices.
    pub(crate) fn slices(&self) -> impl Iterator<Item = &[T]> + '_ {
        self.order.placed.iter().map(|span| span.values.as_slice())
    }

    /// Returns whether some elements wait for their anchors.
    pub(crate) fn has_waiting(&self) -> bool {
        !self.order.loose.is_empty()
    }

    /// Estimates the bytes that it takes on the heap. O(spans).
    #[cfg(all(feature = "hub", any(unix, windows)))]
    pub(crate) fn heap_bytes(&self) -> usize {
        /// The leaves and pages of two ropes.
        const ROPE_BYTES: usize = 512;
        let values = |span: &Span<T>| if span.values.spilled() { span.values.capacity() * size_of::<T>() } else { 0 };
        // Leaves are about two thirds full.
        let span_bytes = (size_of::<Span<T>>() + size_of::<order::Start>()) * 3 / 2;
        self.order.spans().fold(ROPE_BYTES, |sum, span| sum + span_bytes + values(span))
    }

    /// Returns the elements in a range of indexes, clamped to the sequence. O(log n + elements).
    pub fn range(&self, indexes: impl RangeBounds<usize>) -> impl Iterator<Item = &T> + Clone + '_ {
        let indexes = within(indexes, self.len());
        let (place, offset) = self.order.placed.find(indexes.start).unzip();
        let spans = self.order.placed.iter_from(place);
        let elements = spans.flat_map(|span| &span.values);
        elements.skip(offset.unwrap_or(0)).take(if place.is_some() { indexes.len() } else { 0 })
    }

    /// Returns the number of spans, including tombstones. This measures the overhead beyond the elements.
    #[must_use]
    pub fn runs(&self) -> usize {
        let (spans, is_whole) = (self.order.spans(), self.order.size.is_none());
        let continued = spans.zip(self.order.spans().skip(1)).filter(|(it, next)| is_whole && it.is_continued_by(next));
        self.order.spans().count() - continued.count()
    }

    /// Merges the spans of `other`. A state places the new ones, and a delta keeps them as they are.
    fn absorb(&mut self, other: &Self, own: &CausalContext<A>, is_state: bool) {
        let numbers: SmallVec<[u32; 2]> =
            (0..other.order.names.len() as u32).map(|at| self.order.names.intern(other.order.names.name(at))).collect();
        for span in other.order.spans() {
            self.order.absorb(span.renamed(|number| numbers[number as usize]), own, is_state);
        }
    }

    /// Removes the elements that `other` has seen and removed.
    fn apply_removals(&mut self, other: &Self, theirs: &CausalContext<A>) {
        let gone = self.live().intersection(theirs).minus(&other.live());
        for (actor, run) in gone.runs() {
            if let Some(actor) = self.order.names.number(actor) {
                self.order.kill(Id { actor, counter: run.first }, (run.last - run.first + 1) as usize);
            }
        }
    }

    /// Returns the dots of the live elements.
    fn live(&self) -> CausalContext<A> {
        let live = self.order.spans().filter(|span| span.is_live());
        collect(|visit| live.for_each(|span| visit(self.order.names.name(span.id.actor), span.run())))
    }
}

fn insert<A: Actor, T>(context: &mut CausalContext<A>, actor: &A, span: &Span<T>) {
    context.insert_run(actor.clone(), span.run());
}

fn within(indexes: impl RangeBounds<usize>, len: usize) -> Range<usize> {
    let start = match indexes.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match indexes.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => len,
    };
    start.min(len)..end.min(len).max(start.min(len))
}

/// Sequences are equal if they have the same elements and tombstones in the same order.
impl<A: Actor, T: Clone + PartialEq> PartialEq for Seq<A, T> {
    fn eq(&self, other: &Self) -> bool {
        let same_placed = pieces(self, other.order.placed.iter(), other, self.order.placed.iter());
        same_placed && pieces(self, other.order.loose_by_name(), other, self.order.loose_by_name())
    }
}

impl<A: Actor, T: Clone + Eq> Eq for Seq<A, T> {}

/// Returns whether two lists of spans hold the same elements, however they are split.
fn pieces<'a, A: Actor, T: Clone + PartialEq + 'a>(
    mine: &Seq<A, T>,
    theirs: impl Iterator<Item = &'a Span<T>>,
    other: &Seq<A, T>,
    ours: impl Iterator<Item = &'a Span<T>>,
) -> bool {
    let dot = |seq: &Seq<A, T>, id: Option<Id>| id.map(|id| seq.order.names.dot(id));
    let (mut ours, mut theirs) = (ours, theirs);
    let (mut x, mut y) = (ours.next().map(|span| (span, 0)), theirs.next().map(|span| (span, 0)));
    while let (Some((left, from)), Some((right, at))) = (x, y) {
        let count = (left.len - from).min(right.len - at);
        let same = left.is_live() == right.is_live()
            && dot(mine, Some(left.id.plus(from))) == dot(other, Some(right.id.plus(at)))
            && dot(mine, left.left_of(from)) == dot(other, right.left_of(at))
            && dot(mine, left.right) == dot(other, right.right)
            && (!left.is_live() || left.values[from..from + count] == right.values[at..at + count]);
        if !same {
            return false;
        }
        x = if from + count < left.len { Some((left, from + count)) } else { ours.next().map(|span| (span, 0)) };
        y = if at + count < right.len { Some((right, at + count)) } else { theirs.next().map(|span| (span, 0)) };
    }
    x.is_none() && y.is_none()
}

impl<A: Actor, T: Clone + PartialEq> DotStore for Seq<A, T> {
    type Actor = A;

    const HAS_PAYLOADS: bool = true;

    fn agrees(&self, other: &Self) -> Result<(), DoubleSpentDot<A>> {
        let numbers: Vec<Option<u32>> =
            (0..other.order.names.len() as u32).map(|at| self.order.names.number(other.order.names.name(at))).collect();
        let here = |id: Id| numbers[id.actor as usize].map(|actor| Id { actor, ..id });
        // Prefetch only for larger deltas. For a few spans it would load more nodes than they need.
        let pieces = other.order.spans().map(|span| 1 + span.len / 64);
        if self.order.placed.is_in_records() && pieces.fold(0, usize::saturating_add) > 8 {
            for theirs in other.order.spans() {
                let Some(id) = here(theirs.id) else { continue };
                let (left, right) = (theirs.left.and_then(here), theirs.right.and_then(here));
                self.order.request_nodes(&Span { id, left, right, ..theirs.clone_names() });
            }
        }
        for theirs in other.order.spans() {
            let mut at = 0;
            while at < theirs.len {
                let Some(id) = here(theirs.id.plus(at)) else { break };
                let Some((ours, offset)) = self.order.span_of(id) else {
                    let Some(next) = self.order.next_known(id).filter(|_| !self.order.has_missing_nodes()) else {
                        break;
                    };
                    at += (next - id.counter).min((theirs.len - at) as u64) as usize;
                    continue;
                };
                let count = (ours.len - offset).min(theirs.len - at);
                let same_anchor = |ours: Option<Id>, theirs: Option<Id>| match theirs {
                    // A side that lacks an anchor may have compacted it.
                    None => ours.is_none_or(|ours| other.pieces_of(&self.order.names.dot(ours), 1).is_empty()),
                    Some(theirs) if ours.is_none() => here(theirs).and_then(|it| self.order.span_of(it)).is_none(),
                    Some(theirs) => here(theirs) == ours,
                };
                let same_values = !ours.is_live()
                    || !theirs.is_live()
                    || ours.values[offset..offset + count].iter().zip(&theirs.values[at..]).all(|(x, y)| !differ(x, y));
                let same_place = same_anchor(ours.left_of(offset), theirs.left_of(at));
                if !same_values || !same_place || !same_anchor(ours.right, theirs.right) {
                    return Err(DoubleSpentDot(other.order.names.dot(theirs.id.plus(at))));
                }
                at += count;
            }
        }
        Ok(())
    }

    fn join(&mut self, own: &CausalContext<A>, other: &Self, theirs: &CausalContext<A>) {
        self.apply_removals(other, theirs);
        self.absorb(other, own, true);
        self.drop_compacted(other, theirs, true);
    }

    fn join_delta(&mut self, own: &CausalContext<A>, delta: &Self, _theirs: &CausalContext<A>) {
        self.absorb(delta, own, true); // the delta carries its removals as tombstones
    }

    fn group(&mut self, own: &CausalContext<A>, other: &Self, theirs: &CausalContext<A>) {
        self.apply_removals(other, theirs);
        self.absorb(other, own, false);
        self.drop_compacted(other, theirs, false);
    }

    fn is_bottom(&self) -> bool {
        self.order.placed.is_empty() && self.order.loose.is_empty()
    }

    fn each_dot(&self, visit: &mut dyn FnMut(&Dot<A>)) {
        self.order.each_dot_of(self.order.spans(), visit);
    }

    fn each_waiting(&self, visit: &mut dyn FnMut(&Dot<A>)) {
        self.order.each_dot_of(self.order.loose.values(), visit);
    }

    fn shows(&self) -> bool {
        !self.is_empty()
    }

    fn clear(place: &mut Edit<'_, Self>) -> Result<(), Error<A>> {
        let len = place.len();
        let (base, delta, session) = place.open();
        delta.is_listed = true;
        let mut new: Vec<(Id, usize)> = Vec::new();
        new.extend(delta.order.loose.values().filter(|span| span.is_live()).map(|span| (span.id, span.len)));
        new.into_iter().for_each(|(id, len)| delta.order.kill(id, len));
        if let Some(base) = base {
            for span in base.order.spans().filter(|span| span.is_live()) {
                let actor = base.order.names.name(span.id.actor);
                let goes = |dot: Dot<A>| session.sees(&dot) && !session.context.contains(&dot); // not removed already
                let seen: Vec<bool> = (0..span.len).map(|at| goes(base.order.names.dot(span.id.plus(at)))).collect();
                let mut from = 0;
                for run in seen.chunk_by(|x, y| x == y) {
                    if run[0] {
                        let gone = span.removed_part(from, from + run.len());
                        insert(&mut session.context, actor, &gone);
                        delta.note(base, gone);
                    }
                    from += run.len();
                }
            }
        }
        if len > 0 {
            delta.draft.record(base.map_or(0, Seq::len), Replacement { replaces: 0..len, inserted: None });
        }
        Ok(())
    }

    fn part(&self, dots: &CausalContext<A>) -> Self {
        let mut part = Self::default();
        for span in self.order.spans() {
            let Some(wanted) = dots.of(self.order.names.name(span.id.actor)) else { continue };
            let (first, last) = (span.id.counter, span.last().counter);
            let runs = wanted.runs();
            let overlapping = runs[runs.partition_point(|run| run.last < first)..].iter();
            for run in overlapping.take_while(|run| run.first <= last) {
                let (from, to) = (run.first.max(first) - first, run.last.min(last) - first + 1);
                part.note(self, span.part(from as usize, to as usize));
            }
        }
        part
    }

    fn latest(&self) -> Hlc {
        Hlc(0)
    }

    fn list(&mut self) {
        self.is_listed = true;
    }

    fn dots(&self) -> CausalContext<A> {
        self.live()
    }

    fn each_stray(&self, other: &Self, visit: &mut VisitRun<'_, A>) {
        for span in self.order.spans() {
            let (first, mut next) = (self.order.names.dot(span.id), span.id.counter);
            let known = other.pieces_of(&first, span.len).into_iter().map(|it| (it.id().counter, it.len as u64));
            for (start, len) in known.chain([(span.last().counter + 1, 0)]) {
                if next < start {
                    visit(&first.actor, Run { first: next, last: start - 1 });
                }
                next = start + len;
            }
        }
    }

    fn each_garbage(&self, cut: &Cut<A>, visit: &mut VisitRun<'_, A>) {
        let is_stable = |span: &Span<T>| overlap(&cut.removed, self.order.names.name(span.id.actor), span.run()).0;
        self.garbage(is_stable).runs().for_each(|(actor, run)| visit(actor, run));
    }

    fn renumbered(&self, number: &mut dyn FnMut(u64) -> u64) -> Option<Self> {
        self.renumber_tombstones(number)
    }

    fn renamed(&self, renaming: &Renaming<A>) -> Option<Self> {
        Some(self.renamed_with(renaming, T::clone))
    }

    fn removed_by(&self, delta: &Self, removal: &Removal<A>) -> Self {
        self.killed_by(delta, removal)
    }

    fn revert(place: &mut Edit<'_, Self>, step: [&Self; 2], renames: &mut Renames<A>) -> Result<(), Error<A>> {
        place.revert(step, renames, true)
    }
}

/// Deltas: spans that are not placed.
impl<A: Actor, T: Clone + PartialEq> Seq<A, T> {
    /// Returns whether every anchor in a delta is an element of it or of this sequence, and none is on the wrong side.
    /// Elements that are `seen` need no anchors.
    #[cfg(feature = "hub")]
    pub(crate) fn has_anchors_of(&self, delta: &Self, seen: &CausalContext<A>) -> bool {
        delta.order.spans().filter(|it| !overlap(seen, delta.order.names.name(it.id.actor), it.run()).0).all(|span| {
            let anchors = [span.left, span.right].map(|id| id.map(|id| (id, delta.order.names.dot(id))));
            let places = anchors.each_ref().map(|anchor| self.position_of(&anchor.as_ref()?.1).map(|(index, _)| index));
            let is_earlier = |id: &Id| id.actor != span.id.actor || id.counter < span.id.counter;
            // A default value has its anchors whatever was compacted.
            let is_default = span.id.counter >= crate::kernel::renaming::FIRST_DEFAULT;
            let is_known = |(id, dot): &(Id, Dot<A>)| {
                delta.order.span_of(*id).is_some()
                    || !self.pieces_of(dot, 1).is_empty()
                    || (is_default && seen.contains(dot))
            };
            // An insert that follows a move can find its two neighbours in the other order there.
            let is_follower = span.id.counter >= crate::kernel::renaming::FIRST_DERIVED;
            anchors.iter().flatten().all(|anchor| is_earlier(&anchor.0) && is_known(anchor))
                && (span.left.is_none() || span.left != span.right)
                && places[0].zip(places[1]).is_none_or(|(left, right)| left <= right || is_follower)
        })
    }

    /// Adds a span of another sequence, translating its actor numbers.
    fn note(&mut self, of: &Self, span: Span<T>) {
        let names = &mut self.order.names;
        let span = span.renamed(|number| names.intern(of.order.names.name(number)));
        self.order.keep(span);
    }
}
