//! The binary encoding of sequences, which writes runs of elements.
//!
//! ```text
//! actors:varint, (actor:varint, runs:varint, run * runs) * actors        actors by number, runs by counter
//!
//! run = flags:1                 1 alive, 2 continues the previous run, 4 * left kind, 16 * right kind
//!       gap:varint              counters between the run before it and this one; omitted if it continues
//!       length:varint
//!       left, right             omitted if it continues; kinds: 0 none, 1 of the same actor, 2 of another
//!       elements                if alive
//!
//! of the same actor: (counter of the run - counter):signed       of another: actor:varint, counter:varint
//! ```

use causal::{ActorBytes, DecodeError, MAX_COUNTER, Reader, Reason};
use smallvec::SmallVec;

use crate::bytes::change::Changes;
use crate::bytes::tagged::{ITEMS, VARINTS};
use crate::bytes::undecodable::exact_item;
use crate::sequence::seq::Seq;
use crate::sequence::seq::span::{Id, Span};
use crate::{DotStore as _, ItemBytes, StoreBytes, StoreReader, StoreWriter, Visit, Wanted};

const ALIVE: u8 = 1;
const CONTINUES: u8 = 2;

impl<A: ActorBytes, T: Clone + PartialEq> Seq<A, T> {
    /// Notes the elements that were inserted beside `defaults`, and must be copied to their twins.
    ///
    /// An element that is anchored on a twin is in its place already, though its other anchor may be the tombstone of a default.
    pub(crate) fn follow_insertions(
        &self,
        defaults: &causal::CausalContext<A>,
        walk: &mut crate::internal::Defaults<'_, A>,
    ) {
        let twins = walk.legacy_among(&crate::kernel::twins::held(self)).into_iter().collect();
        let in_place = self.anchored_on(&twins);
        walk.follow(&self.anchored_on(defaults).minus(&in_place));
    }
}

impl<A: ActorBytes, T: ItemBytes + Clone + PartialEq> StoreBytes for Seq<A, T> {
    fn each_default(&self, stored: [Option<&Self>; 2], walk: &mut crate::internal::Defaults<'_, A>) {
        let twins = walk.leaf(self, stored);
        stored[0].filter(|_| !twins.is_empty()).into_iter().for_each(|it| it.follow_insertions(&twins, walk));
    }

    const HAS_TREES: bool = true;

    fn name(out: &mut String) {
        out.push_str("seq(");
        T::write_type_name(out);
        out.push(')');
    }

    fn write(&self, to: &mut StoreWriter<A>) {
        self.write_with(to, |value, to| to.item(value, None));
    }

    fn read(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        Self::read_with(from, StoreReader::items)
    }

    fn write_tagged(&self, to: &mut StoreWriter<A>) {
        if T::IS_VARINT {
            return to.tagged(VARINTS, self.is_bottom(), |to| self.write(to));
        }
        let counted = |value: &T, to: &mut StoreWriter<A>| {
            let mut bytes = Vec::new();
            value.write_item(None, &mut bytes);
            to.fields.undecodable += usize::from(value.is_undecodable());
            to.counted(&bytes);
        };
        to.tagged(ITEMS, self.is_bottom(), |to| self.write_with(to, counted));
    }

    fn read_tagged(from: &mut StoreReader<'_, A>) -> Result<Self, DecodeError> {
        if T::IS_VARINT {
            return from.tagged(VARINTS, Self::read);
        }
        from.tagged(ITEMS, |from| {
            Self::read_with(from, |from, count| (0..count).map(|_| from.counted(exact_item::<T>)).collect())
        })
    }

    fn each_change(&self, effect: [&Self; 2], to: &mut Changes) {
        self.report(effect, to);
    }

    fn unload(&self, wanted: Wanted, path: &mut Vec<u8>, visit: &mut Visit<'_>) {
        self.unload_records(wanted, path, visit);
    }

    fn load(&mut self, path: &mut Reader<'_>, record: &[u8]) -> Result<(), DecodeError> {
        self.load_record(path, record)
    }
}

impl<A: ActorBytes, T: ItemBytes + Clone + PartialEq> Seq<A, T> {
    fn write_with(&self, to: &mut StoreWriter<A>, write: impl Fn(&T, &mut StoreWriter<A>)) {
        if to.is_snapshot {
            let is_ordered = !self.has_waiting();
            to.byte(is_ordered.into());
            if is_ordered {
                return self.write_in_order(to, write);
            }
        }
        let names = &self.order.names;
        let mut spans: Vec<&Span<T>> = self.order.spans().collect();
        spans.sort_by(|x, y| (names.name(x.id.actor), x.id.counter).cmp(&(names.name(y.id.actor), y.id.counter)));
        if to.omits_anchors {
            for (span, at) in spans.iter().flat_map(|span| (0..span.values.len()).map(move |at| (span, at))) {
                to.dot(&names.dot(span.id.plus(at)));
                write(&span.values[at], to);
            }
            return;
        }
        let actors = spans.chunk_by(|x, y| x.id.actor == y.id.actor);
        to.varint(actors.clone().count() as u64);
        for spans in actors {
            to.actor(names.name(spans[0].id.actor));
            let runs: Vec<&[&Span<T>]> = spans.chunk_by(|x, y| x.is_continued_by(y)).collect();
            to.varint(runs.len() as u64);
            let mut before: Option<&Span<T>> = None;
            for run in runs {
                self.write_run(before, run, to);
                run.iter().flat_map(|span| &span.values).for_each(|value| write(value, to));
                before = run.last().copied();
            }
        }
    }

    fn read_with<'a>(
        from: &mut StoreReader<'a, A>,
        read: impl Fn(&mut StoreReader<'a, A>, usize) -> Result<SmallVec<[T; 1]>, DecodeError>,
    ) -> Result<Self, DecodeError> {
        if from.is_snapshot() && from.item(None)? {
            return Self::read_in_order(from, read);
        }
        let (mut seq, mut last) = (Self::default(), None);
        for _ in 0..from.varint()? {
            let actor = from.actor()?;
            if last.as_ref().is_some_and(|last| *last >= actor) {
                return Err(from.refuse(Reason::NotCanonical));
            }
            let id = Id { actor: seq.order.names.intern(&actor), counter: 0 };
            let mut end = Span::new(id, 1, [None; 2], SmallVec::new());
            for _ in 0..from.varint()? {
                let span = seq.read_run(&end, from, &read)?;
                end = span.removed_part(span.len - 1, span.len);
                if from.is_delta() { seq.order.keep(span) } else { seq.order.settle(span, &|_, _| false) }
            }
            last = Some(actor);
        }
        Ok(seq)
    }

    fn write_run(&self, before: Option<&Span<T>>, run: &[&Span<T>], to: &mut StoreWriter<A>) {
        let first = run[0];
        let is_continuation = before.is_some_and(|before| {
            first.id == before.id.plus(before.len) && first.left == Some(before.last()) && first.right == before.right
        });
        let kind = |anchor: Option<Id>| match anchor {
            None => 0,
            Some(id) if id.actor == first.id.actor => 1,
            Some(_) => 2,
        };
        let anchors = if is_continuation { 0 } else { kind(first.left) << 2 | kind(first.right) << 4 };
        let flags = if is_continuation { CONTINUES } else { 0 } | if first.is_live() { ALIVE } else { 0 };
        to.byte(flags | anchors);
        if !is_continuation {
            to.varint(first.id.counter - before.map_or(0, |before| before.last().counter) - 1);
        }
        to.varint(run.iter().map(|span| span.len as u64).sum());
        for anchor in [first.left, first.right].into_iter().filter(|_| !is_continuation).flatten() {
            if anchor.actor == first.id.actor {
                to.signed(first.id.counter.wrapping_sub(anchor.counter) as i64);
            } else {
                to.actor(self.order.names.name(anchor.actor));
                to.varint(anchor.counter);
            }
        }
    }

    /// Reads a run that comes after the element `end` of the same actor (counter 0: none).
    fn read_run<'a>(
        &mut self,
        end: &Span<T>,
        from: &mut StoreReader<'a, A>,
        read: impl Fn(&mut StoreReader<'a, A>, usize) -> Result<SmallVec<[T; 1]>, DecodeError>,
    ) -> Result<Span<T>, DecodeError> {
        let flags = from.byte()?;
        let is_continuation = flags & CONTINUES > 0;
        let gap = if is_continuation { 0 } else { from.varint()? };
        let first = end.id.counter.saturating_add(gap).saturating_add(1);
        let len = from.varint()?;
        if len == 0 || first.saturating_add(len - 1) > MAX_COUNTER {
            return Err(from.refuse(Reason::Overflow));
        }
        let id = Id { counter: first, ..end.id };
        if !from.has_seen(self.order.names.name(id.actor), first, first + (len - 1)) {
            return Err(from.refuse(Reason::NotSeen));
        }
        let (left, right) = match is_continuation {
            true => (Some(end.id), end.right),
            false => (self.read_anchor(flags >> 2, id, from)?, self.read_anchor(flags >> 4, id, from)?),
        };
        let len = usize::try_from(len).map_err(|_| from.refuse(Reason::Overflow))?;
        let values = read(from, if flags & ALIVE > 0 { len } else { 0 })?;
        Ok(Span::new(id, len, [left, right], values))
    }

    fn read_anchor(&mut self, kind: u8, of: Id, from: &mut StoreReader<'_, A>) -> Result<Option<Id>, DecodeError> {
        let (actor, counter) = match kind & 3 {
            0 => return Ok(None),
            1 => (of.actor, of.counter.wrapping_sub(from.signed()? as u64)),
            _ => (self.order.names.intern(&from.actor()?), from.varint()?),
        };
        if counter == 0 || counter > MAX_COUNTER {
            return Err(from.refuse(Reason::Overflow));
        }
        Ok(Some(Id { actor, counter }))
    }
}
