//! Undo in a sequence. Restored elements go directly behind their own tombstones, which keeps them in order whatever was
//! edited around them.

use causal::{Actor, Dot};

use crate::kernel::undo::Renames;
use crate::sequence::seq::edit::mint_runs;
use crate::sequence::seq::span::{Id, Span};
use crate::sequence::seq::{Seq, insert};
use crate::{Edit, Error};

/// Implements [`DotStore::revert`](crate::DotStore::revert).
pub(super) fn revert<A: Actor, T: Clone + PartialEq>(
    place: &mut Edit<'_, Seq<A, T>>,
    [added, removed]: [&Seq<A, T>; 2],
    renames: &mut Renames<A>,
) -> Result<(), Error<A>> {
    let nothing = Seq::default();
    let (base, delta, session) = place.open();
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
            let mut in_delta = |id: Id| Id { actor: delta.order.names.intern(base.order.names.name(id.actor)), ..id };
            let gap = [tombstone, base.order.successor(tombstone)].map(|id| id.map(&mut in_delta));
            let [mut left, right] = last_gap.filter(|_| is_compacted).unwrap_or(gap);
            for (first, values) in mint_runs(session, values.split_off(..len).into_iter().flatten().cloned())? {
                let id = Id { actor: delta.order.names.intern(&first.actor), counter: first.counter };
                let span = Span { id, len: values.len(), left, right, values };
                renames.add(old.clone(), span.len as u64, first);
                (old, left) = (Dot { counter: old.counter + span.len as u64, ..old }, Some(span.last()));
                delta.order.keep(span);
            }
            last_gap = Some([left, right]);
        }
    }
    Ok(())
}
