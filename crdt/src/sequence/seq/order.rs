//! The order of elements in a sequence: Fugue, computed from anchors.
//!
//! An element's anchors are its left and right neighbours at insertion, including tombstones. It is placed between
//! them. Among elements inserted concurrently into the same gap, those whose right anchor is further right come first,
//! then those of the smaller actor, each followed by the elements inserted after it. So text that two people type at
//! one position, forwards or backwards, does not interleave. (Weidner, Kleppmann 2023: FugueMax. The position is found
//! by scanning a list that records both origins.)
//!
//! The *skeleton* holds the ids and anchors of all elements ever inserted. It only grows, because a removed element may
//! be an anchor. An element's dot is in the context exactly if the element is in the skeleton or has been compacted, so a
//! removal carries the ids and anchors of the elements it removes. An element whose anchors have not arrived waits, and is
//! not visible.

use std::cmp::Ordering;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use causal::{Actor, CausalContext, Dot, Run};
use smallvec::SmallVec;

use crate::btree::BTreeMap;
use crate::kernel::runs::{collect, overlap};
use crate::sequence::rope::{Item, Place, Rope};
use crate::sequence::seq::span::{Id, MAX_LIVE_LEN, Names, Span};
use crate::small_map::SmallMap;

/// The most bytes of elements in a stored span, unless it has only one element.
const MAX_RUN_BYTES: usize = 64;

#[derive(Debug)]
pub(crate) struct Ordered<A, T> {
    pub(crate) names: Names<A>,
    /// The skeleton, in order.
    pub(crate) placed: Rope<Span<T>>,
    /// The leaf of each span in `placed`, by its first element.
    pub(super) starts: Rope<Start>,
    /// The greatest counter known, by actor.
    pub(super) ends: SmallVec<[u64; 1]>,
    /// Spans that wait for their anchors, by first element. In a delta: all spans.
    pub(crate) loose: SmallMap<Id, Span<T>>,
    /// The first elements of the waiting spans, by missing anchor.
    pub(super) waiting_for: BTreeMap<Id, Vec<Id>>,
    /// Measures an encoded element. Set if spans must fit into records.
    pub(super) size: Option<fn(&T) -> usize>,
    /// The position of the last look-up, which the next one checks first. It may be out of date.
    pub(super) hint: Hint,
}

/// The first element of a span that is placed, and the leaf it is in.
#[derive(Clone, Copy, Debug)]
pub(super) struct Start {
    pub(super) id: Id,
    pub(super) leaf: u32,
}

impl Item for Start {
    type Key = Self;

    fn weight(&self) -> usize {
        0
    }

    fn key(&self) -> Self {
        *self
    }
}

/// A cached position that can be updated through a shared reference.
#[derive(Debug)]
pub(super) struct Hint(AtomicU64);

impl Hint {
    fn note(&self, place: Place) {
        self.0.store(place.pack(), Relaxed);
    }

    fn place(&self) -> Place {
        Place::unpack(self.0.load(Relaxed))
    }
}

impl<A: Clone, T: Clone> Clone for Ordered<A, T> {
    fn clone(&self) -> Self {
        Self {
            names: self.names.clone(),
            placed: self.placed.clone(),
            starts: self.starts.clone(),
            ends: self.ends.clone(),
            loose: self.loose.clone(),
            waiting_for: self.waiting_for.clone(),
            size: self.size,
            hint: Hint(AtomicU64::new(0)),
        }
    }
}

impl<A, T> Default for Ordered<A, T> {
    fn default() -> Self {
        Self {
            names: Names::default(),
            placed: Rope::default(),
            starts: Rope::default(),
            ends: SmallVec::new(),
            loose: SmallMap::default(),
            waiting_for: BTreeMap::new(),
            size: None,
            hint: Hint(AtomicU64::new(0)),
        }
    }
}

/// The end of the sequence that an absent anchor stands for.
#[derive(Clone, Copy)]
enum End {
    Start,
    Finish,
}

/// Finds the entry for a span in `starts`.
fn place_of(starts: &Rope<Start>, id: Id) -> Option<Place> {
    starts.search(|start| start.id < id).filter(|place| starts.get(*place).id == id)
}

impl<A: Actor, T: Clone + PartialEq> Ordered<A, T> {
    /// All spans, placed or not.
    pub(crate) fn spans(&self) -> impl Iterator<Item = &Span<T>> + '_ {
        self.placed.iter().chain(self.loose.values())
    }

    /// Returns whether an operation has needed a node that is not loaded, which makes its result invalid.
    pub(crate) fn has_missing_nodes(&self) -> bool {
        self.placed.has_missing_nodes() || self.starts.has_missing_nodes()
    }

    /// Requests all nodes that merging a span may need, so that the missing ones are loaded in one pass.
    pub(crate) fn request_nodes(&self, span: &Span<T>) {
        let anchors = [span.left, span.right].into_iter().flatten().map(|id| (id, id));
        for (first, last) in anchors.chain([(span.id, span.last())]) {
            self.starts.request_between(|start| start.id < first, |start| start.id > last);
            let after = self.starts.search(|start| start.id <= first);
            let from = self.starts.before(after).or(after);
            for start in self.starts.iter_from(from).take_while(|start| start.id <= last) {
                // It may be put before what comes next, which may be in the next leaf.
                let next = self.placed.request_for_change(start.leaf);
                next.map(|leaf| self.placed.request_for_change(leaf));
                for moved in next.into_iter().chain([start.leaf]).flat_map(|leaf| self.placed.items(leaf)) {
                    if let Some(place) = self.starts.search(|start| start.id < moved.id) {
                        self.starts.request_for_change(place.leaf);
                    }
                }
            }
            from.map(|place| self.starts.request_for_change(place.leaf));
        }
    }

    /// Visits the live dots of some of its spans.
    pub(crate) fn each_dot_of<'s>(&self, spans: impl Iterator<Item = &'s Span<T>>, visit: &mut dyn FnMut(&Dot<A>))
    where
        T: 's,
    {
        for span in spans.filter(|span| span.is_live()) {
            (0..span.len).for_each(|at| visit(&self.names.dot(span.id.plus(at))));
        }
    }

    /// Returns the unplaced spans by actor and counter, an order that is the same on every replica.
    pub(crate) fn loose_by_name(&self) -> impl Iterator<Item = &Span<T>> + '_ {
        let mut loose: Vec<&Span<T>> = self.loose.values().collect();
        loose.sort_by_key(|span| (self.names.name(span.id.actor), span.id.counter));
        loose.into_iter()
    }

    /// Returns the id of the visible element at an index.
    pub(crate) fn find(&self, index: usize) -> Option<Id> {
        let (place, offset) = self.placed.find(index)?;
        self.hint.note(place);
        Some(self.placed.get(place).id.plus(offset))
    }

    /// Returns the position of a placed element's span, and the element's offset in it. O(log n).
    pub(crate) fn locate(&self, id: Id) -> Option<(Place, usize)> {
        // A stored rope ignores the hint: the real run must need the same nodes as the trial run.
        let hint = (!self.placed.is_in_records()).then(|| self.hint.place());
        let hinted = hint.and_then(|hint| Some((hint, self.placed.try_get(hint)?.offset_of(id)?)));
        if hinted.is_some() {
            return hinted;
        }
        let after = self.starts.search(|start| start.id <= id);
        let start = self.starts.get(self.starts.before(after)?);
        let place = self.placed.find_in(start.leaf, |span| span.id == start.id)?;
        let offset = self.placed.get(place).offset_of(id)?;
        self.hint.note(place);
        Some((place, offset))
    }

    /// Returns the span of an element, placed or not, and the element's offset in it.
    pub(crate) fn span_of(&self, id: Id) -> Option<(&Span<T>, usize)> {
        if let Some((place, offset)) = self.locate(id) {
            return Some((self.placed.get(place), offset));
        }
        let (_, span) = self.loose.last_up_to(&id)?;
        Some((span, span.offset_of(id)?))
    }

    /// The element after a placed one, or the first: removed ones included.
    pub(crate) fn successor(&self, of: Option<Id>) -> Option<Id> {
        let next = match of {
            None => self.placed.first(),
            Some(id) => {
                let (place, offset) = self.locate(id)?;
                if offset + 1 < self.placed.get(place).len {
                    return Some(id.plus(1));
                }
                self.placed.next(place)
            }
        };
        next.map(|place| self.placed.get(place).id)
    }

    /// The next element of this actor that is known, after `id`.
    pub(crate) fn next_known(&self, id: Id) -> Option<u64> {
        let placed = self.starts.search(|start| start.id < id).map(|place| self.starts.get(place).id);
        let loose = self.loose.first_from(&id).map(|(next, _)| *next);
        let next = [placed, loose].into_iter().flatten().filter(|next| next.actor == id.actor);
        next.map(|next| next.counter).min()
    }

    /// Merges a span into a state or a delta with the context `own`. Known elements change only by being removed.
    pub(crate) fn absorb(&mut self, span: Span<T>, own: &CausalContext<A>, is_state: bool) {
        let mut rest = Some(span);
        while let Some(mut part) = rest.take() {
            if self.ends.get(part.id.actor as usize).is_none_or(|end| *end < part.id.counter) {
                return self.absorb_new(part, own, is_state);
            }
            if let Some((known, offset)) = self.span_of(part.id) {
                let (count, is_live) = (part.len.min(known.len - offset), known.is_live());
                rest = (count < part.len).then(|| part.split_off(count));
                if is_live && !part.is_live() {
                    self.kill(part.id, count);
                }
                continue;
            }
            if self.has_missing_nodes() {
                return; // it may be known
            }
            let unknown = self.next_known(part.id).map_or(part.len as u64, |next| next - part.id.counter);
            if unknown < part.len as u64 {
                rest = Some(part.split_off(unknown as usize));
            }
            self.absorb_new(part, own, is_state);
        }
    }

    /// Merges a span whose elements are all unknown. Those that are in the context have been compacted, and stay out.
    fn absorb_new(&mut self, span: Span<T>, own: &CausalContext<A>, is_state: bool) {
        let actor = self.names.name(span.id.actor);
        if overlap(own, actor, span.run()).1 {
            let new = collect(|visit| visit(actor, span.run())).minus(own);
            for (_, Run { first, last }) in new.runs() {
                let part = span.part((first - span.id.counter) as usize, (last - span.id.counter) as usize + 1);
                self.absorb_new(part, own, is_state);
            }
        } else if let Some(place) = self.continued_by(&span).filter(|_| is_state) {
            self.note_end(&span);
            self.placed.update(place, |typed| typed.append(span));
        } else if is_state {
            self.settle(span, &|order, anchor| order.is_compacted(anchor, own));
        } else {
            self.keep(span);
        }
    }

    /// Returns the span that was looked up last, if a new one simply continues it, as in typing.
    fn continued_by(&self, span: &Span<T>) -> Option<Place> {
        let place = (self.size.is_none() && self.loose.is_empty()).then(|| self.hint.place())?;
        let next = || self.placed.next(place).map(|next| self.placed.get(next).id);
        let typed = self.placed.try_get(place)?;
        (typed.is_continued_by(span) && self.fits(typed, span) && next() == span.right).then_some(place)
    }

    /// Returns whether an element is in a context and not in the skeleton.
    pub(crate) fn is_compacted(&self, id: Id, context: &CausalContext<A>) -> bool {
        context.contains(&self.names.dot(id)) && self.span_of(id).is_none()
    }

    pub(super) fn note_end(&mut self, span: &Span<T>) {
        let (actor, end) = (span.id.actor as usize, span.last().counter);
        if self.ends.len() <= actor {
            self.ends.resize(actor + 1, 0);
        }
        self.ends[actor] = self.ends[actor].max(end);
    }

    /// In a delta: keeps a span as it is.
    pub(crate) fn keep(&mut self, span: Span<T>) {
        self.note_end(&span);
        match self.loose.last_before_mut(&span.id) {
            Some(before) if before.is_continued_by(&span) => before.append(span),
            _ => self.loose.insert(span.id, span),
        }
    }

    /// Places a span and any spans that waited for it, or makes it wait for a missing anchor. A compacted anchor is
    /// replaced by the end of the sequence.
    pub(crate) fn settle(&mut self, span: Span<T>, is_compacted: &dyn Fn(&Self, Id) -> bool) {
        self.note_end(&span);
        let (new, mut ready) = (span.id..=span.last(), self.cut(span));
        ready.reverse();
        while let Some(span) = ready.pop() {
            let (first, last) = (span.id, span.last());
            match self.place(span) {
                Ok(()) if self.loose.is_empty() => {}
                Ok(()) => {
                    let woken: Vec<Id> = self.waiting_for.range(first..=last).map(|(id, _)| *id).collect();
                    for id in woken.into_iter().filter_map(|id| self.waiting_for.remove(&id)).flatten() {
                        ready.extend(self.loose.remove(&id));
                    }
                }
                Err((span, missing)) => {
                    // The anchors of a woken span were checked before, and may be in `ready` now.
                    let is_kept = |id: &Id| !new.contains(&span.id) || !is_compacted(self, *id);
                    let [left, right] = [span.left, span.right].map(|id| id.filter(is_kept));
                    if (left, right) == (span.left, span.right) {
                        self.waiting_for.entry(missing).or_default().push(span.id);
                        self.loose.insert(span.id, span);
                    } else {
                        ready.push(Span { left, right, ..span });
                    }
                }
            }
        }
    }

    /// Puts a span in its place, unless an anchor is missing.
    fn place(&mut self, span: Span<T>) -> Result<(), (Span<T>, Id)> {
        let after = match span.left {
            None => self.placed.first(),
            Some(left) => match self.locate(left) {
                None => return Err((span, left)),
                Some((place, offset)) => self.after(place, offset),
            },
        };
        let starts_at = |place: Place| Some(self.placed.get(place).id);
        if span.right != after.and_then(starts_at) {
            let right = span.right.map(|right| (right, self.locate(right)));
            if let Some((right, None)) = right {
                return Err((span, right));
            }
            let right = right.and_then(|(_, found)| found).map(|(place, _)| place);
            let alone = right.filter(|right| self.is_alone_before(&span, *right));
            let at = alone.or_else(|| self.among_concurrent(&span, after));
            self.insert(at, span);
        } else {
            self.insert(after, span);
        }
        Ok(())
    }

    /// Returns the position after an element, splitting its span if needed.
    fn after(&mut self, place: Place, offset: usize) -> Option<Place> {
        if offset + 1 == self.placed.get(place).len {
            return self.placed.next(place);
        }
        let rest = self.placed.update(place, |span| span.split_off(offset + 1))?;
        let next = self.placed.next(place);
        self.insert_as_is(next, rest)
    }

    /// Returns whether a span belongs directly before its right anchor, whatever else was inserted into the gap. That
    /// holds if the anchor has the same left anchor, and the span before it was not also inserted before it. Text typed
    /// backwards then need not be compared with every concurrent insertion.
    fn is_alone_before(&self, span: &Span<T>, right: Place) -> bool {
        let anchor = self.placed.get(right);
        let before = self.placed.before(Some(right)).map(|before| self.placed.get(before));
        Some(anchor.id) == span.right && anchor.left == span.left && before.is_some_and(|it| it.right != span.right)
    }

    /// Finds the position of a span among those inserted concurrently into the same gap. `at` is the position after its
    /// left anchor.
    fn among_concurrent(&self, span: &Span<T>, at: Option<Place>) -> Option<Place> {
        let (mut here, mut passing, mut next) = (at, false, at);
        let right_of = |span: &Span<T>| if span.left.is_none() { self.right_at_top(span.right) } else { span.right };
        let own_right = right_of(span);
        while let Some(place) = next {
            if !passing {
                here = next;
            }
            let other = self.placed.get(place);
            if Some(other.id) == own_right {
                return here;
            }
            let left = self.compare(other.left, span.left, End::Start);
            let right = self.compare(right_of(other), own_right, End::Finish);
            if left == Ordering::Less || (left.is_eq() && right.is_eq() && self.comes_before(span.id, other.id)) {
                return here;
            }
            if left.is_eq() {
                passing = right == Ordering::Less;
            }
            next = self.placed.next(place);
        }
        if passing { here } else { None }
    }

    /// Returns the right anchor by which an element without a left one is placed. If that was compacted, the right one may
    /// have a left anchor itself. It then counts as none too, or the order would depend on the order of arrival.
    pub(super) fn right_at_top(&self, right: Option<Id>) -> Option<Id> {
        right.filter(|right| self.span_of(*right).is_none_or(|(span, offset)| span.left_of(offset).is_none()))
    }

    fn comes_before(&self, x: Id, y: Id) -> bool {
        (self.names.name(x.actor), x.counter) < (self.names.name(y.actor), y.counter)
    }

    /// The order of two anchors.
    fn compare(&self, x: Option<Id>, y: Option<Id>, end: End) -> Ordering {
        let (x, y) = match (x, y, end) {
            (Some(x), Some(y), _) => (x, y),
            (None, None, _) => return Ordering::Equal,
            (None, Some(_), End::Start) | (Some(_), None, End::Finish) => return Ordering::Less,
            (None, Some(_), End::Finish) | (Some(_), None, End::Start) => return Ordering::Greater,
        };
        if x == y {
            return Ordering::Equal;
        }
        match (self.locate(x), self.locate(y)) {
            (Some(x), Some(y)) => self.placed.order(x.0, y.0).then(x.1.cmp(&y.1)),
            _ => Ordering::Equal, // not in a state that edits made
        }
    }

    /// Splits a span into parts that [fit](Self::fits).
    pub(super) fn cut(&self, mut span: Span<T>) -> SmallVec<[Span<T>; 1]> {
        let (mut ends, mut bytes) = (SmallVec::<[usize; 1]>::new(), 0);
        match self.size {
            None => ends.extend((MAX_LIVE_LEN..span.values.len()).step_by(MAX_LIVE_LEN)),
            Some(size) => {
                for (at, more) in span.values.iter().map(size).enumerate() {
                    if at > 0 && bytes + more > MAX_RUN_BYTES {
                        ends.push(at);
                        bytes = 0;
                    }
                    bytes += more;
                }
            }
        }
        let mut parts: SmallVec<[Span<T>; 1]> = ends.iter().rev().map(|end| span.split_off(*end)).collect();
        if !parts.is_empty() {
            span.values.shrink_to_fit();
        }
        parts.push(span);
        parts.reverse();
        parts
    }

    /// Returns whether both spans together are short enough for one, and fit into a record if they must.
    fn fits(&self, span: &Span<T>, next: &Span<T>) -> bool {
        match self.size {
            None => span.values.len() + next.values.len() <= MAX_LIVE_LEN,
            Some(size) => span.values.iter().chain(&next.values).map(size).sum::<usize>() <= MAX_RUN_BYTES,
        }
    }

    /// Puts a span before `at`; one that continues the span before it becomes part of that.
    pub(super) fn insert(&mut self, at: Option<Place>, span: Span<T>) {
        match self.placed.before(at).map(|before| (before, self.placed.get(before))) {
            Some((before, end)) if end.is_continued_by(&span) && self.fits(end, &span) => {
                self.placed.update(before, |before| before.append(span));
            }
            _ => {
                self.insert_as_is(at, span);
            }
        }
    }

    fn insert_as_is(&mut self, at: Option<Place>, span: Span<T>) -> Option<Place> {
        let id = span.id;
        let Self { placed, starts, .. } = self;
        let place = placed.insert(at, span, |span, leaf| {
            if let Some(place) = place_of(starts, span.id) {
                starts.update(place, |start| start.leaf = leaf);
            }
        })?;
        let next = starts.search(|start| start.id < id);
        starts.insert(next, Start { id, leaf: place.leaf }, |_, _| {});
        Some(place)
    }

    /// Turns known elements into tombstones, which keep their ids and anchors.
    pub(crate) fn kill(&mut self, id: Id, count: usize) {
        let (mut from, mut left) = (id, count);
        while left > 0 {
            let killed = match self.locate(from) {
                Some((place, offset)) => {
                    let count = left.min(self.placed.get(place).len - offset);
                    self.kill_placed(from, place, offset, count);
                    count
                }
                None => self.kill_loose(from, left),
            };
            if killed == 0 {
                return;
            }
            (from, left) = (from.plus(killed), left - killed);
        }
    }

    fn kill_placed(&mut self, from: Id, place: Place, offset: usize, count: usize) {
        if !self.placed.get(place).is_live() {
            return;
        }
        self.after(place, offset + count - 1);
        let Some((mut place, offset)) = self.locate(from) else { return };
        if let Some(before) = offset.checked_sub(1) {
            let Some(cut) = self.after(place, before) else { return };
            place = cut;
        }
        self.placed.update(place, Span::kill);
        let place = self.merge_with_the_one_before(place);
        if let Some(next) = self.placed.next(place) {
            self.merge_with_the_one_before(next);
        }
    }

    fn merge_with_the_one_before(&mut self, place: Place) -> Place {
        match self.placed.before(Some(place)) {
            Some(before) if self.placed.get(before).is_continued_by(self.placed.get(place)) => {
                let Some(span) = self.placed.remove(place) else { return place };
                if let Some(start) = place_of(&self.starts, span.id) {
                    self.starts.remove(start);
                }
                self.placed.update(before, |before| before.append(span));
                before
            }
            _ => place,
        }
    }

    /// Removes elements of one waiting span, and returns how many.
    fn kill_loose(&mut self, from: Id, most: usize) -> usize {
        let Some((start, offset)) =
            self.loose.last_up_to(&from).and_then(|(start, span)| Some((*start, span.offset_of(from)?)))
        else {
            return 0;
        };
        let Some(mut span) = self.loose.remove(&start) else { return 0 };
        let count = most.min(span.len - offset);
        let rest = (offset + count < span.len).then(|| span.split_off(offset + count));
        let mut killed = if offset > 0 { self.keep_waiting(span.split_off(offset), span) } else { span };
        killed.kill();
        let killed = match rest {
            Some(rest) => self.keep_waiting(rest, killed),
            None => killed,
        };
        self.loose.insert(killed.id, killed);
        count
    }

    /// Stores the first part of a split waiting span, and makes the second part wait for it. Returns the second.
    fn keep_waiting(&mut self, second: Span<T>, first: Span<T>) -> Span<T> {
        self.waiting_for.entry(first.last()).or_default().push(second.id);
        self.loose.insert(first.id, first);
        second
    }
}
