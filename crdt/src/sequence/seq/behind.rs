//! Inserts at a position that a dot gives, and not an index. No later step of the edit may use an index.

use causal::{Actor, Dot};

use crate::kernel::renaming::{Pairs, push_pair};
use crate::sequence::seq::Seq;
use crate::sequence::seq::span::{Id, Span};
use crate::{Edit, Error};

impl<A: Actor, T: Clone + PartialEq> Edit<'_, Seq<A, T>> {
    /// Inserts an element or a tombstone directly behind another, or at the start if that was compacted. Returns its dot.
    pub(crate) fn insert_behind(&mut self, left: &Dot<A>, value: Option<T>) -> Result<Dot<A>, Error<A>> {
        let anchors = self.gap_behind(left);
        self.insert_in_gap(anchors, value).map(|(dot, _)| dot)
    }

    /// Inserts copies of live elements directly behind another. Returns the dots of both.
    pub(crate) fn copy_behind(
        &mut self,
        left: &Dot<A>,
        originals: &[Dot<A>],
        copy_of: fn(&T) -> T,
    ) -> Result<Pairs<A>, Error<A>> {
        let mut anchors = self.gap_behind(left);
        let mut copies = Pairs::new();
        for original in originals {
            let value = self.base.and_then(|base| base.value_of(original)).map(copy_of);
            let (copy, id) = self.insert_in_gap(anchors, value)?;
            anchors[0] = Some(id);
            push_pair(&mut copies, original.clone(), 1, copy);
        }
        Ok(copies)
    }

    fn gap_behind(&mut self, left: &Dot<A>) -> [Option<Id>; 2] {
        let Some(base) = self.base else { return [None; 2] };
        let left = base.pieces_of(left, 1).pop().map(|piece| piece.id());
        let mut in_delta = |id: Id| Id { actor: self.delta.order.names.intern(base.order.names.name(id.actor)), ..id };
        [left, base.order.successor(left)].map(|id| id.map(&mut in_delta))
    }

    fn insert_in_gap(&mut self, anchors: [Option<Id>; 2], value: Option<T>) -> Result<(Dot<A>, Id), Error<A>> {
        let dot = self.session.mint()?;
        let id = Id { actor: self.delta.order.names.intern(&dot.actor), counter: dot.counter };
        self.delta.order.keep(Span::new(id, 1, anchors, value.into_iter().collect()));
        Ok((dot, id))
    }
}
