//! Finds and removes elements by their dots, for types that show only a part of a sequence.

use causal::{Actor, CausalContext, Dot};

use crate::Edit;
use crate::sequence::seq::span::Id;
use crate::sequence::seq::{Seq, insert};

impl<A: Actor, T: Clone + PartialEq> Seq<A, T> {
    /// Returns the value of a live element, placed or not. O(log n).
    pub(crate) fn value_of(&self, dot: &Dot<A>) -> Option<&T> {
        let id = Id { actor: self.order.names.number(&dot.actor)?, counter: dot.counter };
        self.order.span_of(id).and_then(|(span, offset)| span.values.get(offset))
    }

    /// Iterates over the live elements with their dots: the placed ones in order, and then those that wait.
    pub(crate) fn dotted(&self) -> impl Iterator<Item = (Dot<A>, &T)> {
        self.order.spans().flat_map(move |span| {
            span.values.iter().enumerate().map(move |(at, value)| (self.order.names.dot(span.id.plus(at)), value))
        })
    }

    /// Returns the live elements that a delta inserts or removes.
    pub(crate) fn live_among(&self, delta: &Self) -> Vec<(Dot<A>, T)> {
        let pieces = delta.order.spans().flat_map(|span| self.pieces_of(&delta.order.names.dot(span.id), span.len));
        let live = pieces.filter(|piece| piece.span.is_live()).flat_map(|piece| {
            let element = move |at| (self.order.names.dot(piece.span.id.plus(at)), piece.span.values[at].clone());
            (piece.offset..piece.offset + piece.len).map(element)
        });
        live.collect()
    }

    /// Returns whether `len` dots are live elements, and nothing was ever inserted between them.
    #[cfg(feature = "json")]
    pub(crate) fn is_intact(&self, first: &Dot<A>, len: usize) -> bool {
        let id = self.order.names.number(&first.actor).map(|actor| Id { actor, counter: first.counter });
        let Some((first, (place, _))) = id.and_then(|id| Some((id, self.order.locate(id)?))) else { return len == 0 };
        let mut found = 0;
        for span in self.order.placed.iter_from(Some(place)) {
            match span.offset_of(first.plus(found)).filter(|_| span.is_live() && found < len) {
                Some(offset) => found += span.len - offset,
                None => break,
            }
        }
        found >= len
    }

    /// Turns elements into tombstones, outside any edit.
    pub(crate) fn kill(&mut self, dots: &CausalContext<A>) {
        for (actor, run) in dots.runs() {
            let pieces = self.pieces_of(&Dot::new(actor.clone(), run.first), (run.last - run.first + 1) as usize);
            let pieces: Vec<(Id, usize)> = pieces.into_iter().map(|piece| (piece.id(), piece.len)).collect();
            pieces.into_iter().for_each(|(id, len)| self.order.kill(id, len));
        }
    }
}

impl<A: Actor, T: Clone + PartialEq> Edit<'_, Seq<A, T>> {
    /// Removes elements of `whole` that the sequence of this edit does not show. Indexes stay as they are.
    pub(crate) fn remove_hidden(&mut self, whole: &Seq<A, T>, dots: &CausalContext<A>) {
        let (_, delta, session) = self.open();
        let seen = session.seen.as_ref().map_or_else(|| dots.clone(), |seen| dots.intersection(seen));
        for (actor, run) in seen.minus(&session.context).runs() {
            let pieces = whole.pieces_of(&Dot::new(actor.clone(), run.first), (run.last - run.first + 1) as usize);
            for piece in pieces.into_iter().filter(|piece| piece.span.is_live()) {
                let gone = piece.span.removed_part(piece.offset, piece.offset + piece.len);
                insert(&mut session.context, actor, &gone);
                delta.note(whole, gone);
            }
        }
    }
}
