//! Copies a sequence under other dots, with its tombstones and anchors. An insertion into the original then has its exact
//! place in the copy too.

use causal::{Actor, CausalContext, Dot};

use crate::kernel::renaming::Renaming;
use crate::kernel::runs::{overlap, run_of};
use crate::sequence::seq::Seq;
use crate::sequence::seq::span::{Id, Span};

impl<A: Actor, T: Clone + PartialEq> Seq<A, T> {
    /// Returns a delta with the same elements under new names, and their values passed through `value`.
    pub(crate) fn renamed_with(&self, renaming: &Renaming<A>, value: impl Fn(&T) -> T) -> Self {
        let mut copy = Self::default();
        for span in self.order.spans() {
            let first = self.order.names.dot(span.id);
            for (old, len, new) in renaming.pieces(&first, span.len as u64) {
                let from = (old.counter - first.counter) as usize;
                let part = span.part(from, from + len as usize);
                let mut id_of = |dot: Dot<A>| Id { actor: copy.order.names.intern(&dot.actor), counter: dot.counter };
                let anchors = [part.left, part.right].map(|id| {
                    let anchor = Some(self.order.names.dot(id?)).filter(|dot| renaming.anchors.contains(dot))?;
                    Some(id_of(renaming.dot(&anchor)))
                });
                let span = Span::new(id_of(new), part.len, anchors, part.values.iter().map(&value).collect());
                copy.order.keep(span);
            }
        }
        copy
    }

    /// Visits the first dot, the length and the anchors of each run of elements or tombstones.
    pub(crate) fn each_span(&self, mut visit: impl FnMut(Dot<A>, u64, [Option<Dot<A>>; 2])) {
        let dot = |id| self.order.names.dot(id);
        self.order.spans().for_each(|it| visit(dot(it.id), it.len as u64, [it.left, it.right].map(|id| id.map(dot))));
    }

    /// Returns the elements and tombstones that are anchored on these dots, directly or through others.
    pub(crate) fn anchored_on(&self, dots: &CausalContext<A>) -> CausalContext<A> {
        let mut all = dots.clone();
        loop {
            let before = all.len();
            self.each_span(|first, len, anchors| {
                let run = run_of(&first, len);
                if overlap(&all, &first.actor, run).1 || anchors.iter().flatten().any(|dot| all.contains(dot)) {
                    all.insert_run(first.actor, run);
                }
            });
            if all.len() == before {
                return all.minus(dots);
            }
        }
    }
}

#[cfg(feature = "json")]
impl<A: Actor, T: Clone + PartialEq> crate::Edit<'_, Seq<A, T>> {
    /// Lets the later steps of this edit see a copy that is in its delta already.
    pub(crate) fn show_copy(&mut self, copy: &Seq<A, T>) {
        use crate::sequence::seq::draft::{Inserted, Replacement};
        let (base, delta, _) = self.open();
        let (before, mut index, mut left) = (base.map_or(0, Seq::len), 0, None);
        for span in copy.order.placed.iter() {
            let id = Id { actor: delta.order.names.intern(copy.order.names.name(span.id.actor)), ..span.id };
            let inserted = Some(Inserted { id, len: span.len, left, right: None });
            delta.draft.record(before, Replacement { replaces: index..index, inserted });
            if !span.is_live() {
                delta.draft.record(before, Replacement { replaces: index..index + span.len, inserted: None });
            }
            (index, left) = (index + span.values.len(), Some(id.plus(span.len - 1)));
        }
    }
}
