//! Sequences that one actor has only appended to. Each run is anchored on the one before it, so it needs no anchors of its own.

use causal::{Actor, ActorBytes, Dot};
use smallvec::SmallVec;

use crate::sequence::seq::Seq;
use crate::sequence::seq::draft::{Inserted, Replacement};
use crate::sequence::seq::order::Start;
use crate::sequence::seq::span::{Id, MAX_LIVE_LEN, Span};
use crate::{StoreReader, StoreWriter};

/// The kind of object that a store belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    State,
    Delta,
    /// The delta of an edit, which may go on.
    Draft,
}

/// The first dot of a run, its length, and its values unless it was removed.
pub(crate) type AppendedRun<A, T> = (Dot<A>, usize, SmallVec<[T; 1]>);

/// The flag of a run whose left anchor is the end of the run before it. It is the same in both encodings.
const FOLLOWS: u8 = 1 << 2;

impl<A: Actor, T: Clone + PartialEq> Seq<A, T> {
    /// Builds a sequence from runs with ascending dots. O(n).
    pub(crate) fn appended(next_run: &mut dyn FnMut() -> Option<AppendedRun<A, T>>, role: Role) -> Self {
        let (mut seq, mut left, mut index) = (Self::default(), None, 0);
        let mut placed = Vec::new();
        while let Some((first, len, values)) = next_run() {
            let id = Id { actor: seq.order.names.intern(&first.actor), counter: first.counter };
            let span = Span::new(id, len, [left, None], values);
            if role == Role::Draft {
                let inserted = Some(Inserted { id, len, left, right: None });
                seq.draft.record(0, Replacement { replaces: index..index, inserted });
            }
            (left, index) = (Some(span.last()), index + span.values.len());
            seq.order.note_end(&span);
            if role != Role::State {
                seq.order.keep(span);
            } else if span.is_live() && len > MAX_LIVE_LEN {
                placed.extend((0..len).step_by(MAX_LIVE_LEN).map(|from| span.part(from, len.min(from + MAX_LIVE_LEN))));
            } else {
                placed.push(span);
            }
            // In batches, so that a long sequence is not held twice.
            if placed.len() >= MAX_LIVE_LEN {
                seq.place_last(&mut placed);
            }
        }
        seq.place_last(&mut placed);
        seq
    }

    /// Moves spans to the end. Their dots must ascend.
    fn place_last(&mut self, spans: &mut Vec<Span<T>>) {
        let mut starts = SmallVec::<[Start; 4]>::new();
        self.order.placed.extend(spans.drain(..), |span, leaf| starts.push(Start { id: span.id, leaf }));
        self.order.starts.extend(starts.into_iter(), |_, _| {});
    }
}

impl<A: ActorBytes> StoreWriter<A> {
    /// Writes what comes before the runs of an appended sequence.
    pub(crate) fn begin_appended(&mut self, actor: &A, runs: usize) {
        if self.is_snapshot {
            self.byte(1);
        }
        self.varint(1);
        self.actor(actor);
        self.varint(runs as u64);
    }
}

impl<A: ActorBytes> StoreReader<'_, A> {
    /// Returns the actor and the number of runs of a sequence, unless it is empty or has several actors.
    pub(crate) fn begin_appended(&mut self) -> Option<(A, usize)> {
        if (self.is_snapshot() && self.byte().ok()? != 1) || self.varint().ok()? != 1 {
            return None;
        }
        let (actor, runs) = (self.actor().ok()?, usize::try_from(self.varint().ok()?).ok()?);
        (runs > 0).then_some((actor, runs))
    }
}

/// Writes the head of a run. `before` is the last counter of the run before it, or 0.
pub(crate) fn write_run_head<A: ActorBytes>(
    to: &mut StoreWriter<A>,
    is_live: bool,
    [before, first]: [u64; 2],
    len: u64,
) {
    to.byte(u8::from(is_live) | if before > 0 { FOLLOWS } else { 0 });
    let gap = first - before - 1;
    if to.is_snapshot {
        to.signed(gap.cast_signed())
    } else {
        to.varint(gap)
    }
    to.varint(len);
    if before > 0 && !to.is_snapshot {
        to.signed((first - before).cast_signed());
    }
}

/// Reads such a head, and returns the first counter and the length. Returns `None` for any other run.
pub(crate) fn read_run_head<A: ActorBytes>(
    from: &mut StoreReader<'_, A>,
    is_live: bool,
    before: u64,
) -> Option<(u64, u64)> {
    if from.byte().ok()? != u8::from(is_live) | if before > 0 { FOLLOWS } else { 0 } {
        return None;
    }
    let gap = if from.is_snapshot() { u64::try_from(from.signed().ok()?).ok()? } else { from.varint().ok()? };
    let (first, len) = (before.checked_add(gap)?.checked_add(1)?, from.varint().ok()?);
    if before == 0 {
        return Some((first, len));
    }
    // Without a gap it would be a part of the run before.
    let has_anchor = from.is_snapshot() || u64::try_from(from.signed().ok()?) == Ok(first - before);
    (gap > 0 && has_anchor).then_some((first, len))
}
