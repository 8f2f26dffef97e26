//! Undo in a sequence. Restored elements go directly behind their own tombstones, which keeps them in order whatever was
//! edited around them.
//!
//! A restored run is preceded by a *marker*: a removed run with the same length and anchors, and the counters just before
//! its own. No other edit gives two runs of one actor the same anchors, so every replica can tell which element restores
//! which, and move its cursors there.

use causal::{Actor, Dot};
use smallvec::SmallVec;

use crate::kernel::undo::Renames;
use crate::sequence::seq::edit::mint_runs;
use crate::sequence::seq::span::{Id, Span};
use crate::sequence::seq::{Seq, insert};
use crate::{Edit, Error};

/// The most spans between a tombstone and its restored copy. Only concurrent insertions add any.
const MAX_SPANS_BETWEEN: usize = 32;

impl<A: Actor, T: Clone + PartialEq> Edit<'_, Seq<A, T>> {
    /// Implements [`DotStore::revert`](crate::DotStore::revert). Only a sequence that `has_cursors` gets markers.
    pub(crate) fn revert(
        &mut self,
        [added, removed]: [&Seq<A, T>; 2],
        renames: &mut Renames<A>,
        has_cursors: bool,
    ) -> Result<(), Error<A>> {
        let nothing = Seq::default();
        let (base, delta, session) = self.open();
        let base = base.unwrap_or(&nothing);
        for span in added.order.spans().filter(|span| span.is_live()) {
            for (first, len) in renames.names(&added.order.names.dot(span.id), span.len as u64) {
                for piece in base.pieces_of(&first, len as usize).into_iter().filter(|piece| piece.span.is_live()) {
                    let gone = piece.span.removed_part(piece.offset, piece.offset + piece.len);
                    insert(&mut session.context, &first.actor, &gone);
                    delta.note(base, gone);
                }
            }
        }
        // Elements whose tombstones were compacted follow the one that was restored before them, or else go to the start.
        let mut last_gap = None;
        for span in removed.order.spans() {
            let (mut old, mut values) = (removed.order.names.dot(span.id), span.values.as_slice());
            let pieces = base.pieces_of(&old, span.len);
            let is_compacted = pieces.iter().map(|piece| piece.len).sum::<usize>() < span.len;
            renames.ends_history |= is_compacted;
            let behind = pieces.iter().map(|piece| (Some(piece.id().plus(piece.len - 1)), piece.len));
            let gaps: Vec<(Option<Id>, usize)> = if is_compacted { vec![(None, span.len)] } else { behind.collect() };
            for (tombstone, len) in gaps {
                let mut in_delta =
                    |id: Id| Id { actor: delta.order.names.intern(base.order.names.name(id.actor)), ..id };
                let gap = [tombstone, base.order.successor(tombstone)].map(|id| id.map(&mut in_delta));
                let [mut left, right] = last_gap.filter(|_| is_compacted).unwrap_or(gap);
                let marker_len = if has_cursors && !is_compacted { len } else { 0 };
                for (first, marker) in mint_runs(session, std::iter::repeat_n((), marker_len))? {
                    let id = Id { actor: delta.order.names.intern(&first.actor), counter: first.counter };
                    delta.order.keep(Span::new(id, marker.len(), gap, SmallVec::new()));
                }
                for (first, values) in mint_runs(session, values.split_off(..len).into_iter().flatten().cloned())? {
                    let id = Id { actor: delta.order.names.intern(&first.actor), counter: first.counter };
                    let span = Span::new(id, values.len(), [left, right], values);
                    renames.add(old.clone(), span.len as u64, first);
                    (old, left) = (Dot { counter: old.counter + span.len as u64, ..old }, Some(span.last()));
                    delta.order.keep(span);
                }
                last_gap = Some([left, right]);
            }
        }
        Ok(())
    }
}

impl<A: Actor, T: Clone + PartialEq> Seq<A, T> {
    /// Returns the element by which an undo has restored a removed one. It is further right.
    pub(super) fn restored(&self, removed: Id) -> Option<Id> {
        let (place, _) = self.order.locate(removed).filter(|(place, _)| !self.order.placed.get(*place).is_live())?;
        self.order.placed.iter_from(Some(place)).skip(1).take(MAX_SPANS_BETWEEN).find_map(|copy| {
            let last = copy.left.filter(|last| last.actor == removed.actor && *last >= removed)?;
            let (marker, _) = self.order.span_of(Id { counter: copy.id.counter - 1, ..copy.id })?;
            // The marker may have been merged with the tombstones that it follows.
            let first =
                if marker.left == copy.left { marker.id } else { marker.offset_of(last).map(|_| last.plus(1))? };
            let len = copy.id.counter.checked_sub(first.counter).filter(|_| !marker.is_live())?;
            let offset = len.checked_sub(last.counter - removed.counter + 1).filter(|_| marker.right == copy.right)?;
            let restored = Id { counter: copy.id.counter + offset, ..copy.id };
            let (target, _) = self.order.locate(restored)?;
            self.order.placed.order(place, target).is_lt().then_some(restored)
        })
    }
}
