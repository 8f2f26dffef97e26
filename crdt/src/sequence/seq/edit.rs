//! The operations of an edit on a sequence.

use std::ops::{Range, RangeBounds};

use causal::{Actor, Dot};
use smallvec::SmallVec;

use crate::kernel::session::Session;
use crate::sequence::seq::draft::{Inserted, Piece, Replacement};
use crate::sequence::seq::span::{Id, Span};
use crate::sequence::seq::{Seq, insert, within};
use crate::{Edit, Error};

impl<A: Actor, T: Clone + PartialEq> Edit<'_, Seq<A, T>> {
    /// Returns the number of elements, including this edit's changes.
    pub fn len(&mut self) -> usize {
        let (base, delta, _) = self.open();
        delta.draft.len(base.map_or(0, Seq::len))
    }

    /// Returns whether it is empty.
    pub fn is_empty(&mut self) -> bool {
        self.len() == 0
    }

    /// Returns the current elements in a range of indexes, clamped to the sequence. O(log n + elements).
    pub fn values(&mut self, indexes: impl RangeBounds<usize>) -> Vec<T> {
        let indexes = within(indexes, self.len());
        let (base, delta, _) = self.open();
        let Seq { order, draft, .. } = delta;
        base.into_iter().for_each(|base| base.order.placed.request_nodes(indexes.clone()));
        let pieces = match draft.overlay(base.map_or(0, Seq::len)) {
            Some(overlay) => overlay.range(indexes),
            None => smallvec::smallvec![Piece::Before(indexes)],
        };
        let mut values = Vec::new();
        for piece in pieces {
            match piece {
                Piece::Before(range) => {
                    values.extend(base.into_iter().flat_map(|base| base.range(range.clone()).cloned()))
                }
                Piece::New { id, len } => {
                    let mut left = len;
                    while let Some((span, offset)) = order.span_of(id.plus(len - left)).filter(|_| left > 0) {
                        let count = left.min(span.len - offset);
                        values.extend_from_slice(&span.values[offset..offset + count]);
                        left -= count;
                    }
                }
            }
        }
        values
    }

    /// Returns the index of the element that had this one before the edit, unless it is removed.
    #[cfg(feature = "json")]
    pub(crate) fn index_now(&mut self, before: usize) -> Option<usize> {
        let (base, delta, _) = self.open();
        match delta.draft.overlay(base.map_or(0, Seq::len)) {
            Some(overlay) => overlay.index_now(before),
            None => Some(before),
        }
    }

    /// Appends an element. O(log n).
    ///
    /// # Errors
    /// Those of [`Self::insert`].
    pub fn push(&mut self, value: T) -> Result<(), Error<A>> {
        let end = self.len();
        self.insert(end, [value])
    }

    /// Inserts elements before the one at `index`, or at the end. O(log n + elements).
    ///
    /// # Errors
    /// [`Error::OutOfRange`] if there are fewer than `index` elements; [`Error::Lease`] or [`Error::Exhausted`] if no
    /// dot can be minted; [`Error::Stale`] if the edit uses a token and the object has changed since it was issued.
    pub fn insert(&mut self, index: usize, values: impl IntoIterator<Item = T>) -> Result<(), Error<A>> {
        let len = self.len();
        if index > len {
            return Err(Error::OutOfRange { index, len });
        }
        let (mut index, mut left) = (index, index.checked_sub(1).and_then(|index| self.id_at(index)));
        let right = self.successor(left);
        let (base, delta, session) = self.open();
        let before = base.map_or(0, Seq::len);
        session.check_indexes()?;
        for (first, values) in mint_runs(session, values)? {
            let id = Id { actor: delta.order.names.intern(&first.actor), counter: first.counter };
            let span = Span::new(id, values.len(), [left, right], values);
            let inserted = Inserted { id, len: span.len, left, right };
            delta.draft.record(before, Replacement { replaces: index..index, inserted: Some(inserted) });
            (left, index) = (Some(span.last()), index + span.len);
            delta.order.keep(span);
        }
        Ok(())
    }

    /// Removes the elements in a range of indexes. O(log n + their spans).
    ///
    /// # Errors
    /// [`Error::OutOfRange`] if the range is reversed or ends past the last element; [`Error::Stale`] if the edit uses
    /// a token and the object has changed since it was issued.
    pub fn remove(&mut self, indexes: Range<usize>) -> Result<(), Error<A>> {
        let len = self.len();
        if indexes.end > len || indexes.start > indexes.end {
            return Err(Error::OutOfRange { index: indexes.start.max(indexes.end), len });
        }
        if indexes.is_empty() {
            return Ok(());
        }
        let (base, delta, session) = self.open();
        session.check_indexes()?;
        let before = base.map_or(0, Seq::len);
        let pieces = match delta.draft.overlay(before) {
            Some(overlay) => overlay.range(indexes.clone()),
            None => smallvec::smallvec![Piece::Before(indexes.clone())],
        };
        for piece in pieces {
            match (piece, base) {
                (Piece::New { id, len }, _) => delta.order.kill(id, len),
                (Piece::Before(range), Some(base)) => {
                    base.order.placed.request_nodes(range.clone());
                    let (place, offset) = base.order.placed.find(range.start).unzip();
                    let (mut from, mut left) = (offset.unwrap_or(0), range.len());
                    for span in base.order.placed.iter_from(place).filter(|span| span.is_live()) {
                        let count = left.min(span.len - from);
                        let gone = span.removed_part(from, from + count);
                        insert(&mut session.context, base.order.names.name(gone.id.actor), &gone);
                        delta.note(base, gone);
                        (from, left) = (0, left - count);
                        if left == 0 {
                            break;
                        }
                    }
                }
                (Piece::Before(_), None) => {}
            }
        }
        delta.draft.record(before, Replacement { replaces: indexes, inserted: None });
        Ok(())
    }

    /// Returns the id of the element at an index, with the delta's actor numbers.
    fn id_at(&mut self, index: usize) -> Option<Id> {
        let (base, delta, _) = self.open();
        let overlay = delta.draft.overlay(base.map_or(0, Seq::len));
        let index = match overlay.and_then(|overlay| overlay.range(index..index + 1).pop()) {
            Some(Piece::New { id, .. }) => return Some(id),
            Some(Piece::Before(range)) => range.start,
            None => index,
        };
        let base = base?;
        let id = base.order.find(index)?;
        Some(Id { actor: delta.order.names.intern(base.order.names.name(id.actor)), ..id })
    }

    /// Returns the id of the next element, including tombstones, with the delta's actor numbers.
    fn successor(&mut self, of: Option<Id>) -> Option<Id> {
        let (base, delta, _) = self.open();
        if let Some(changed) = delta.draft.overlay(base.map_or(0, Seq::len)).and_then(|overlay| overlay.successor(of)) {
            return changed;
        }
        let Some(base) = base else { return of.and_then(|id| delta.next_new(id)) };
        let next = match of {
            None => base.order.successor(None),
            Some(id) => match base.order.names.number(delta.order.names.name(id.actor)) {
                Some(actor) if base.order.locate(Id { actor, ..id }).is_some() => {
                    base.order.successor(Some(Id { actor, ..id }))
                }
                _ => return delta.next_new(id),
            },
        }?;
        Some(Id { actor: delta.order.names.intern(base.order.names.name(next.actor)), ..next })
    }
}

/// Values in runs, each with its first dot; the others have the counters after that.
type Runs<A, T> = SmallVec<[(Dot<A>, SmallVec<[T; 1]>); 1]>;

/// Mints a dot for each value; all of them or none.
pub(super) fn mint_runs<A: Actor, T>(
    session: &mut Session<A>,
    values: impl IntoIterator<Item = T>,
) -> Result<Runs<A, T>, Error<A>> {
    let (mark, mut runs) = (session.mark(), Runs::new());
    for value in values {
        let dot = session.mint().inspect_err(|_| session.rewind(mark))?;
        match runs.last_mut() {
            Some((first, run)) if first.actor == dot.actor && first.counter + run.len() as u64 == dot.counter => {
                run.push(value);
            }
            _ => runs.push((dot, SmallVec::from_iter([value]))),
        }
    }
    Ok(runs)
}

impl<A: Actor, T: Clone + PartialEq> Seq<A, T> {
    /// In a delta: returns the next element of the same insertion.
    fn next_new(&self, id: Id) -> Option<Id> {
        self.order.span_of(id.plus(1)).map(|_| id.plus(1))
    }
}
