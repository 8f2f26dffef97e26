//! The changes that a delta makes to a sequence, as ranges of indexes.

use std::cmp::Ordering;

use causal::{Actor, Dot};

use crate::bytes::change::{ChangeKind, Changes};
use crate::kernel::store::Removal;
use crate::sequence::rope::Place;
use crate::sequence::seq::Seq;
use crate::sequence::seq::span::{Id, Span};
use crate::{ItemBytes, Unit};

/// Consecutive elements of one span.
pub(super) struct Stretch<'s, T> {
    pub(super) span: &'s Span<T>,
    /// `None` if the span waits for its anchors.
    pub(super) place: Option<Place>,
    pub(super) offset: usize,
    pub(super) len: usize,
}

impl<T: Clone> Stretch<'_, T> {
    pub(super) fn id(&self) -> Id {
        self.span.id.plus(self.offset)
    }

    fn to_span(&self) -> Span<T> {
        self.span.part(self.offset, self.offset + self.len)
    }
}

/// The replacement of a range.
pub(crate) struct Splice<T> {
    pub(crate) index: usize,
    pub(crate) removed: Vec<T>,
    pub(crate) inserted: Vec<T>,
}

impl<A: Actor, T: Clone + PartialEq> Seq<A, T> {
    /// Finds the known elements among `len` dots, by ascending counter.
    pub(super) fn pieces_of(&self, first: &Dot<A>, len: usize) -> smallvec::SmallVec<[Stretch<'_, T>; 1]> {
        let (mut found, mut at) = (smallvec::SmallVec::new(), 0);
        let Some(actor) = self.order.names.number(&first.actor) else { return found };
        while at < len && !self.order.has_missing_nodes() {
            let id = Id { actor, counter: first.counter }.plus(at);
            if let Some((span, offset)) = self.order.span_of(id) {
                let (place, count) = (self.order.locate(id).map(|(place, _)| place), (span.len - offset).min(len - at));
                found.push(Stretch { span, place, offset, len: count });
                at += count;
            } else {
                let skipped = self.order.next_known(id).map_or(u64::MAX, |next| next - id.counter);
                at += skipped.clamp(1, (len - at) as u64) as usize;
            }
        }
        found
    }

    /// Compares the positions of placed stretches.
    fn compare(&self, one: &Stretch<'_, T>, other: &Stretch<'_, T>) -> Ordering {
        let by_place = one.place.zip(other.place).map(|(one, other)| self.order.placed.order(one, other));
        by_place.unwrap_or(Ordering::Equal).then(one.offset.cmp(&other.offset))
    }

    /// Returns the number of visible elements before a placed element.
    pub(super) fn index_at(&self, place: Place, offset: usize) -> usize {
        self.order.placed.rank(place) + if self.order.placed.get(place).is_live() { offset } else { 0 }
    }

    /// Returns the visible elements that a delta will remove, in their order.
    pub(super) fn killed_by(&self, delta: &Self, removal: &Removal<A>) -> Self {
        let mut killed = Vec::new();
        if removal.is_named {
            for span in delta.order.spans().filter(|span| !span.is_live()) {
                killed.extend(self.pieces_of(&delta.order.names.dot(span.id), span.len));
            }
        } else {
            for (actor, run) in self.live().intersection(&removal.dots).runs() {
                killed.extend(self.pieces_of(&Dot::new(actor.clone(), run.first), (run.last - run.first + 1) as usize));
            }
        }
        killed.retain(|it| it.span.is_live() && it.place.is_some());
        killed.sort_by(|one, other| self.compare(one, other));
        let mut removed = Self { had_waiting: self.has_waiting(), ..Self::default() };
        for stretch in killed {
            let span = stretch.to_span().renamed(|number| removed.order.names.intern(self.order.names.name(number)));
            removed.order.insert(None, span);
        }
        removed
    }

    /// Returns the splices of a delta that was just merged, by ascending index, or `None` if they are not known.
    pub(crate) fn splices(&self, [added, removed]: [&Self; 2]) -> Option<Vec<Splice<T>>> {
        let mut changed = Vec::new();
        for span in added.order.spans().filter(|span| span.is_live()) {
            let pieces = self.pieces_of(&added.order.names.dot(span.id), span.len).into_iter();
            changed.extend(pieces.filter(|it| it.span.is_live() && it.place.is_some()).map(|it| (it, None)));
        }
        for span in removed.order.spans() {
            let mut values = span.values.as_slice();
            for piece in self.pieces_of(&removed.order.names.dot(span.id), span.len) {
                let gone = values.split_off(..piece.len);
                changed.push((piece, gone));
            }
            // Elements that were compacted at once have left no trace of their position.
            values.is_empty().then_some(())?;
        }
        changed.sort_by(|(one, _), (other, _)| self.compare(one, other));
        let mut splices: Vec<Splice<T>> = Vec::new();
        for (piece, gone) in changed {
            let index = self.index_at(piece.place?, piece.offset);
            let continued = splices.pop_if(|last| last.index + last.inserted.len() == index);
            let mut splice = continued.unwrap_or(Splice { index, removed: Vec::new(), inserted: Vec::new() });
            match gone {
                Some(gone) => splice.removed.extend_from_slice(gone),
                None => splice.inserted.extend_from_slice(&piece.span.values[piece.offset..][..piece.len]),
            }
            splices.push(splice);
        }
        (!removed.had_waiting).then_some(splices)
    }
}

impl<T> Splice<T> {
    pub(crate) fn kind(&self) -> ChangeKind {
        ChangeKind::Splice { index: self.index, removed: self.removed.len(), inserted: self.inserted.len() }
    }
}

impl<A: Actor, T: ItemBytes + Clone + PartialEq> Seq<A, T> {
    /// Implements `StoreBytes::each_change`.
    pub(super) fn report(&self, effect: [&Self; 2], to: &mut Changes) {
        let Some(splices) = self.splices(effect) else { return to.push(ChangeKind::Value) };
        for splice in splices {
            let text = |values: &[T]| values.iter().map(T::as_character).collect::<Option<String>>();
            if let (Some(removed), Some(inserted)) = (text(&splice.removed), text(&splice.inserted)) {
                let at = self.offset_at(Unit::Char, splice.index, |it| it.as_character().unwrap_or_default());
                to.push(ChangeKind::Text { at, removed, inserted });
            } else {
                to.push(splice.kind());
                splice.inserted.iter().for_each(|item| to.carry_item(item));
            }
        }
    }
}
