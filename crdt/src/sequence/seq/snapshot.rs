//! A sequence in a snapshot: its spans in their order, so that loading need not place each by its anchors.
//!
//! ```text
//! actors:varint, actor * actors, spans:varint, span * spans, the items of all live spans
//!
//! span = flags:1            1 alive, 2 has another actor than the span before, 4 * kind of left, 16 * kind of right
//!        actor:varint       its position in the list of actors, if it is another
//!        counter:signed     minus the counter after the span before
//!        length:varint, left, right
//!
//! kinds: 0 none; 1 the last element of the span before (left), or that span's right anchor (right); 2 the counter before
//!        its own (left), or the first element of the next span (right); 3 actor:varint, (own counter - counter):signed
//! ```

use causal::{ActorBytes, DecodeError, MAX_COUNTER, Reason};
use smallvec::SmallVec;

use crate::sequence::seq::Seq;
use crate::sequence::seq::order::Start;
use crate::sequence::seq::span::{Id, MAX_LIVE_LEN, Span};
use crate::{StoreReader, StoreWriter};

const ALIVE: u8 = 1;
const OTHER_ACTOR: u8 = 2;

/// Stands for the span before the first.
fn start<T>() -> Span<T> {
    Span::new(Id { actor: 0, counter: 0 }, 1, [None; 2], SmallVec::new())
}

impl<A: ActorBytes, T: Clone + PartialEq> Seq<A, T> {
    pub(super) fn write_in_order(&self, to: &mut StoreWriter<A>, write: impl Fn(&T, &mut StoreWriter<A>)) {
        let (names, first) = (&self.order.names, start());
        to.varint(names.len() as u64);
        (0..names.len() as u32).for_each(|number| to.actor(names.name(number)));
        let spans: Vec<&Span<T>> = self.order.placed.iter().collect();
        let runs: Vec<&[&Span<T>]> =
            spans.chunk_by(|span, next| span.is_live() && span.is_continued_by(next)).collect();
        to.varint(runs.len() as u64);
        let mut before = &first;
        for (at, run) in runs.iter().enumerate() {
            let span = run[0];
            let kind = |anchor, usual: [Option<Id>; 3]| usual.iter().position(|it| *it == anchor).unwrap_or(3) as u8;
            let left =
                kind(span.left, [None, Some(before.last()), Some(Id { counter: span.id.counter - 1, ..span.id })]);
            let right = kind(span.right, [None, before.right, runs.get(at + 1).map(|next| next[0].id)]);
            let is_other = span.id.actor != before.id.actor;
            to.byte(u8::from(span.is_live()) | if is_other { OTHER_ACTOR } else { 0 } | left << 2 | right << 4);
            if is_other {
                to.varint(span.id.actor.into());
            }
            to.signed(span.id.counter.wrapping_sub(before.last().counter + 1).cast_signed());
            to.varint(run.iter().map(|span| span.len as u64).sum());
            for anchor in
                [(left, span.left), (right, span.right)].into_iter().filter(|it| it.0 == 3).filter_map(|it| it.1)
            {
                to.varint(anchor.actor.into());
                to.signed(span.id.counter.wrapping_sub(anchor.counter).cast_signed());
            }
            before = run[run.len() - 1];
        }
        self.iter().for_each(|value| write(value, to));
    }

    pub(super) fn read_in_order<'a>(
        from: &mut StoreReader<'a, A>,
        read: impl Fn(&mut StoreReader<'a, A>, usize) -> Result<SmallVec<[T; 1]>, DecodeError>,
    ) -> Result<Self, DecodeError> {
        let mut seq = Self::default();
        for _ in 0..from.varint()? {
            seq.order.names.intern(&from.actor()?);
        }
        let (mut spans, first) = (Vec::<(u8, Span<T>)>::new(), start());
        for _ in 0..from.varint()? {
            let next = seq.read_span(spans.last_mut(), &first, from)?;
            spans.push(next);
        }
        let mut parts = Vec::with_capacity(spans.len());
        for (flags, whole) in spans {
            seq.order.note_end(&whole);
            let (is_live, mut done) = (flags & ALIVE > 0, 0);
            while done < whole.len {
                let len = if is_live { MAX_LIVE_LEN.min(whole.len - done) } else { whole.len };
                let mut span = whole.removed_part(done, done + len);
                if is_live {
                    span.values = read(from, len)?;
                }
                parts.push(span);
                done += len;
            }
        }
        let mut starts = Vec::with_capacity(parts.len());
        seq.order
            .placed
            .extend(parts.into_iter(), |span, leaf| starts.push((Start { id: span.id, leaf }, span.last())));
        starts.sort_unstable_by_key(|(start, _)| u128::from(start.id.actor) << 64 | u128::from(start.id.counter));
        if !starts.is_sorted_by(|(_, last), (next, _)| *last < next.id) {
            return Err(from.refuse(Reason::NotCanonical));
        }
        seq.order.starts.extend(starts.into_iter().map(|(start, _)| start), |_, _| {});
        Ok(seq)
    }

    /// Reads a span without its values, and its flags. It completes the right anchor of the span before.
    fn read_span(
        &self,
        before: Option<&mut (u8, Span<T>)>,
        first: &Span<T>,
        from: &mut StoreReader<'_, A>,
    ) -> Result<(u8, Span<T>), DecodeError> {
        let valid = |actor: u64, counter: u64, from: &StoreReader<'_, A>| {
            let is_valid = actor < self.order.names.len() as u64 && (1..=MAX_COUNTER).contains(&counter);
            is_valid.then_some(Id { actor: actor as u32, counter }).ok_or(from.refuse(Reason::Overflow))
        };
        let (flags, last) = (from.byte()?, before.as_ref().map_or(first, |(_, span)| span).last());
        let actor = if flags & OTHER_ACTOR > 0 { from.varint()? } else { last.actor.into() };
        let id = valid(actor, (last.counter + 1).wrapping_add_signed(from.signed()?), from)?;
        let len = from.varint()?;
        let end = valid(actor, id.counter.saturating_add(len.wrapping_sub(1)), from)?;
        if !from.has_seen(self.order.names.name(id.actor), id.counter, end.counter) {
            return Err(from.refuse(Reason::NotSeen));
        }
        let right_before = before.and_then(|(flags, span)| {
            span.right = if *flags >> 4 & 3 == 2 { Some(id) } else { span.right };
            span.right
        });
        let mut anchor = |kind: u8, usual: [Option<Id>; 3]| match usual.get(usize::from(kind & 3)) {
            Some(None) => Ok(None),
            Some(Some(id)) => valid(id.actor.into(), id.counter, from).map(Some),
            None => valid(from.varint()?, id.counter.wrapping_sub(from.signed()?.cast_unsigned()), from).map(Some),
        };
        let left = anchor(flags >> 2, [None, Some(last), Some(Id { counter: id.counter - 1, ..id })])?;
        let right = anchor(flags >> 4, [None, right_before, None])?;
        let len = usize::try_from(len).map_err(|_| from.refuse(Reason::Overflow))?;
        Ok((flags, Span::new(id, len, [left, right], SmallVec::new())))
    }
}
