//! [`Rewrite`], the note that elements or characters were written again under other dots.

use causal::{Actor, CausalContext};

use crate::kernel::renaming::{Pairs, Renaming, old_side};
use crate::kernel::runs::{collect, run_of};
use crate::types::json::Json;
use crate::types::json::notes::{Kind, Note};

/// The dots of a new element that is a scalar: its id, its slot and its atom.
pub(super) const SCALAR_DOTS: u64 = 3;

pub(super) struct Rewrite<A> {
    /// The old dots whose concurrent removal removes the new ones too.
    pub(super) replaced: CausalContext<A>,
    pub(super) names: Pairs<A>,
    /// The number of new dots for each old one.
    pub(super) width: u64,
    /// If one of these dots was removed too, the removal was that of a rival rewrite, and does not count.
    pub(super) void_without: CausalContext<A>,
}

impl<A: Actor> Rewrite<A> {
    pub(super) fn of(note: Note<A>) -> Self {
        let replaced = if note.is_reinsertion() { note.hidden_dots } else { note.dots };
        Self { replaced, names: note.pairs, width: note.len.clamp(1, SCALAR_DOTS), void_without: note.other }
    }

    pub(super) fn new(width: u64, void_without: CausalContext<A>) -> Self {
        Self { replaced: CausalContext::new(), names: Pairs::new(), width, void_without }
    }

    /// Stores it in an empty note.
    pub(super) fn fill(self, note: Note<A>) -> Note<A> {
        Note { dots: self.replaced, pairs: self.names, len: self.width, other: self.void_without, ..note }
    }

    pub(super) fn copies_of(&self, dots: &CausalContext<A>) -> CausalContext<A> {
        let replaced = self.replaced.intersection(dots);
        if replaced.is_empty() {
            return replaced;
        }
        collect(|visit| {
            for (_, len, new) in Renaming::new(&self.names, None).pairs(&replaced) {
                visit(&new.actor, run_of(&new, len + self.width - 1));
            }
        })
    }
}

impl<A: Actor> Json<A> {
    /// Returns the shifts of characters. An element may have several slots, so the removal of one must not reach its copy.
    pub(super) fn shifted(&self) -> Vec<Rewrite<A>> {
        let mut all = Vec::new();
        for (_, shift) in self.shifts().into_iter().filter(|(_, shift)| !shift.is_of_slots) {
            let replaced = old_side(&shift.copies);
            all.push(Rewrite { replaced, names: shift.copies, ..Rewrite::new(1, CausalContext::new()) });
        }
        all
    }

    /// Returns the elements that sets of this array have written again. A rival may have replaced another version of the array.
    pub(super) fn rewritten_dots(&self) -> CausalContext<A> {
        let mut dots = CausalContext::new();
        self.notes(&[Kind::Kept]).iter().for_each(|(_, note)| dots.union(&note.dots));
        dots
    }
}
