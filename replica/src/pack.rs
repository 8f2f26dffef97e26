//! A compact encoding of contexts, cells and keys, in which actors are numbers.
//!
//! An [`ActorTable`] resolves the numbers. On disk each partition has one, and on the wire each
//! [`message`](crate::pack::message) carries its own.
//!
//! ```text
//! number    = LEB128                      signed = LEB128 of the zigzag form
//! dot       = actor number, counter signed, as the difference from the counter before
//! context   = intervals number, per interval: actor number and counter number of the first event, length - 1 number
//! cell      = head:1 [dots number] [residual context], per dot: dot, at signed (difference), content
//! head      = bit 0: there is a residual; bits 1-2: 0, 1, 2 live dots, or 3: their number follows
//! content   = tag:1 [bytes] [tally] [runs]
//! tag       = bits 0-1: value, member, tally, reset; bit 2: it has seen counter runs; bit 3: sums have fractions
//! sum       = whole signed, and if bit 3 is set, the fraction in units of 10^-17 signed
//! ```
//! Counters and timestamps are encoded as differences from the previous ones in the same record or message. The first
//! counter is relative to 0, and the first timestamp to the start of 2025.

pub(crate) mod bundle;
pub(crate) mod delta;
pub(crate) mod key;
pub(crate) mod message;
pub(crate) mod plain;

use std::collections::BTreeMap;

use crdt::{Content, Decimal, Hlc, Mark, Tally};
use smallvec::SmallVec;

use crate::error::StoreError;
use crate::id::{Actor, Dot, Entry, NodeId, Seen};
use crate::record::CellState;
use crate::vector_clock::{self, Context, MAX_RUN_EVENTS};

/// The first moment of 2025, as a hybrid clock reading.
const EPOCH: u64 = 1_735_689_600_000 << 16;

/// The high bits of a number of eight bytes.
const SEVEN_CONTINUED: u64 = 0x0080_8080_8080_8080;

/// An actor table: actors and their numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ActorTable {
    /// The actors in the order of their numbers.
    actors: SmallVec<[Actor; RECENT_ACTORS]>,
    number_by_actor: BTreeMap<Actor, u64>,
    /// The number of entries of `actors` that are already on disk.
    stored_count: usize,
}

/// The number of most recently added actors to search first. They author most writes.
const RECENT_ACTORS: usize = 3;

impl ActorTable {
    /// Creates a table from stored or received actors, in the order of their numbers.
    pub(crate) fn from_actors(actors: Vec<Actor>) -> Self {
        let number_by_actor = actors.iter().copied().zip(0..).collect();
        Self { stored_count: actors.len(), actors: actors.into(), number_by_actor }
    }

    /// Creates a table that only resolves numbers.
    pub(crate) fn for_reading(actors: &[Actor]) -> Self {
        Self { actors: SmallVec::from_slice(actors), ..Self::default() }
    }

    fn has_duplicates(&self) -> bool {
        self.number_by_actor.len() != self.actors.len()
    }

    pub(crate) fn actors(&self) -> &[Actor] {
        &self.actors
    }

    /// The number of an actor; the next free one if it has none. O(log actors).
    #[inline(always)]
    pub(crate) fn number(&mut self, actor: &Actor) -> u64 {
        match self.actors.split_last() {
            Some((last, others)) if last == actor => others.len() as u64,
            _ => self.number_of_other(actor),
        }
    }

    fn number_of_other(&mut self, actor: &Actor) -> u64 {
        if let Some(back) = self.actors.iter().rev().take(RECENT_ACTORS).position(|known| known == actor) {
            return (self.actors.len() - 1 - back) as u64;
        }
        let number = *self.number_by_actor.entry(*actor).or_insert_with(|| {
            self.actors.push(*actor);
            self.actors.len() as u64 - 1
        });
        debug_assert_eq!(self.actors[number as usize], *actor, "a number resolves to its actor");
        number
    }

    #[inline]
    fn actor(&self, number: u64) -> Result<Actor, StoreError> {
        let known = usize::try_from(number).ok().and_then(|number| self.actors.get(number));
        known.copied().ok_or_else(|| damaged("unknown actor number"))
    }

    /// Returns the actors that are not on disk yet, with their numbers, and marks them as stored.
    pub(crate) fn take_unstored(&mut self) -> impl Iterator<Item = (u32, Actor)> + '_ {
        let first = std::mem::replace(&mut self.stored_count, self.actors.len());
        self.actors[first..].iter().enumerate().map(move |(at, actor)| ((first + at) as u32, *actor))
    }
}

#[cold]
fn damaged(why: &str) -> StoreError {
    StoreError(format!("cannot decode packed data: {why}"))
}

/// Whether an entry's counter totals have a fractional part, which is rare.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Totals {
    Whole,
    Fractional,
}

impl Totals {
    fn of(content: &Content<Actor>) -> Self {
        let of_tally = match content {
            Content::Tally(tally) => tally.total.is_whole() && tally.reset.total.is_whole(),
            _ => true,
        };
        let are_whole = of_tally && content.seen().iter().all(|seen| seen.mark.total.is_whole());
        if are_whole { Self::Whole } else { Self::Fractional }
    }
}

/// Writes packed bytes.
pub(crate) struct Packer<'n> {
    bytes: Vec<u8>,
    actors: &'n mut ActorTable,
    /// The counter of the previous dot. The next is encoded as a difference from it.
    last_counter: u64,
    /// The timestamp of the previous entry. The next is encoded as a difference from it.
    last_timestamp: u64,
}

impl<'n> Packer<'n> {
    pub(crate) fn new(actors: &'n mut ActorTable, bytes: Vec<u8>) -> Self {
        Self { bytes, actors, last_counter: 0, last_timestamp: EPOCH }
    }

    pub(crate) fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    #[inline]
    pub(crate) fn byte(&mut self, byte: u8) {
        self.bytes.push(byte);
    }

    #[inline]
    pub(crate) fn array<const N: usize>(&mut self, bytes: [u8; N]) {
        self.bytes.extend_from_slice(&bytes);
    }

    #[inline]
    pub(crate) fn number(&mut self, mut rest: u64) {
        while rest >= 0x80 {
            self.bytes.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        self.bytes.push(rest as u8);
    }

    /// The first timestamp of a record takes eight bytes for seventeen years, and those are written at once.
    #[inline]
    fn timestamp(&mut self, at: Hlc) {
        let difference = at.0.wrapping_sub(std::mem::replace(&mut self.last_timestamp, at.0)) as i64;
        if !(1 << 48..1 << 55).contains(&difference) {
            return self.signed(difference);
        }
        let number = (difference as u64) << 1;
        let halves = number & 0x0fff_ffff | number >> 28 << 32;
        let quarters = halves & 0x0000_3fff_0000_3fff | (halves & 0x0fff_c000_0fff_c000) << 2;
        let bytes = quarters & 0x007f_007f_007f_007f | (quarters & 0x3f80_3f80_3f80_3f80) << 1;
        self.array((bytes | SEVEN_CONTINUED).to_le_bytes());
    }

    #[inline]
    fn tally(&mut self, Tally { run, total, reset }: &Tally, totals: Totals) {
        self.number(*run);
        self.total(*total, totals);
        self.mark(*reset, totals);
    }

    #[inline]
    fn signed(&mut self, number: i64) {
        self.number((number << 1 ^ number >> 63) as u64);
    }

    #[inline]
    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.bytes.extend_from_slice(bytes);
    }

    #[inline(always)]
    pub(crate) fn dot(&mut self, dot: &Dot) {
        let actor = self.actors.number(&dot.actor);
        self.number(actor);
        self.signed(dot.counter.wrapping_sub(self.last_counter) as i64);
        self.last_counter = dot.counter;
    }

    pub(crate) fn context(&mut self, context: &Context) {
        if context.is_empty() {
            return self.byte(0);
        }
        self.number(context.intervals().count() as u64);
        for (node, interval) in context.intervals() {
            let first = vector_clock::dot_at(node, interval.first);
            let actor = self.actors.number(&first.actor);
            self.number(actor);
            self.number(first.counter);
            self.number(interval.last - interval.first);
        }
    }

    fn seen(&mut self, seen: &[Seen], totals: Totals) {
        self.number(seen.len() as u64);
        for seen in seen {
            self.dot(&seen.run);
            self.mark(seen.mark, totals);
        }
    }

    fn mark(&mut self, mark: Mark, totals: Totals) {
        self.number(mark.upto);
        self.total(mark.total, totals);
    }

    fn total(&mut self, sum: Decimal, totals: Totals) {
        self.signed(sum.whole());
        if totals == Totals::Fractional {
            self.signed(sum.part());
        }
    }

    fn entry(&mut self, entry: &Entry) {
        self.timestamp(entry.at);
        let (tag, seen) = match &entry.content {
            Content::Value { seen, .. } => (0, seen.as_slice()),
            Content::Member => (1, &[][..]),
            Content::Tally(_) => (2, &[][..]),
            Content::Reset { seen } => (3, seen.as_slice()),
        };
        let totals = Totals::of(&entry.content);
        self.byte(tag | u8::from(!seen.is_empty()) << 2 | u8::from(totals == Totals::Fractional) << 3);
        match &entry.content {
            Content::Value { bytes, .. } => self.bytes(bytes),
            Content::Tally(tally) => self.tally(tally, totals),
            Content::Member | Content::Reset { .. } => {}
        }
        if !seen.is_empty() {
            self.seen(seen, totals);
        }
    }

    pub(crate) fn cell(&mut self, cell: &CellState) {
        let dots = cell.live.len();
        self.byte(u8::from(!cell.residual.is_empty()) | (dots.min(3) as u8) << 1);
        if dots > 2 {
            self.number(dots as u64);
        }
        if !cell.residual.is_empty() {
            self.context(&cell.residual);
        }
        for (dot, entry) in cell.live.iter() {
            self.dot(dot);
            self.entry(entry);
        }
    }
}

/// Reads packed bytes; nothing is allocated beyond what they can hold.
pub(crate) struct Unpacker<'b> {
    remaining: &'b [u8],
    actors: &'b ActorTable,
    /// The counter of the previous dot. The next is encoded as a difference from it.
    last_counter: u64,
    /// The timestamp of the previous entry. The next is encoded as a difference from it.
    last_timestamp: u64,
}

impl<'b> Unpacker<'b> {
    pub(crate) fn new(actors: &'b ActorTable, bytes: &'b [u8]) -> Self {
        Self { remaining: bytes, actors, last_counter: 0, last_timestamp: EPOCH }
    }

    /// Returns whether all bytes are read.
    pub(crate) fn is_at_end(&self) -> bool {
        self.remaining.is_empty()
    }

    pub(crate) fn end(self) -> Result<(), StoreError> {
        if self.remaining.is_empty() { Ok(()) } else { Err(damaged("trailing bytes")) }
    }

    #[inline]
    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], StoreError> {
        let (first, rest) = self.remaining.split_first_chunk().ok_or_else(|| damaged("unexpected end of data"))?;
        self.remaining = rest;
        Ok(*first)
    }

    #[inline]
    pub(crate) fn byte(&mut self) -> Result<u8, StoreError> {
        let (first, rest) = self.remaining.split_first().ok_or_else(|| damaged("unexpected end of data"))?;
        self.remaining = rest;
        Ok(*first)
    }

    #[inline(always)]
    pub(crate) fn number(&mut self) -> Result<u64, StoreError> {
        let first = self.byte()?;
        if first < 0x80 { Ok(first.into()) } else { self.long_number(first) }
    }

    fn long_number(&mut self, first: u8) -> Result<u64, StoreError> {
        let (mut number, mut shift) = (u64::from(first & 0x7f), 7);
        loop {
            let byte = self.byte()?;
            if shift == 63 && byte > 1 {
                return Err(damaged("a number is too large"));
            }
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
            shift += 7;
        }
    }

    #[inline]
    fn signed(&mut self) -> Result<i64, StoreError> {
        let number = self.number()?;
        Ok((number >> 1) as i64 ^ -((number & 1) as i64))
    }

    /// Reads a count of items, each of which takes at least one byte.
    #[inline]
    pub(crate) fn count(&mut self) -> Result<usize, StoreError> {
        let count = self.number()?;
        let count = usize::try_from(count).ok().filter(|count| *count <= self.remaining.len());
        count.ok_or_else(|| damaged("a count exceeds the remaining bytes"))
    }

    pub(crate) fn bytes(&mut self) -> Result<Vec<u8>, StoreError> {
        self.slice().map(<[u8]>::to_vec)
    }

    #[inline(always)]
    fn slice(&mut self) -> Result<&'b [u8], StoreError> {
        let len = self.count()?;
        let (bytes, rest) = self.remaining.split_at(len);
        self.remaining = rest;
        Ok(bytes)
    }

    #[inline]
    fn timestamp(&mut self) -> Result<Hlc, StoreError> {
        let word = self.remaining.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
        let difference = if word & (0x8080_8080_8080_8080 | 1) == SEVEN_CONTINUED {
            self.remaining = &self.remaining[8..];
            let quarters = word & 0x007f_007f_007f_007f | (word & 0x7f00_7f00_7f00_7f00) >> 1;
            let halves = quarters & 0x0000_3fff_0000_3fff | (quarters & 0x3fff_0000_3fff_0000) >> 2;
            (halves & 0x0fff_ffff | halves >> 32 << 28) >> 1
        } else {
            self.signed()? as u64
        };
        self.last_timestamp = self.last_timestamp.wrapping_add(difference);
        Ok(Hlc(self.last_timestamp))
    }

    /// Reads the tally of the dot that was just read.
    fn tally(&mut self, totals: Totals) -> Result<Tally, StoreError> {
        let run = self.number()?;
        if !(1..=self.last_counter).contains(&run) {
            return Err(damaged("a counter run begins after its last dot"));
        }
        Ok(Tally { run, total: self.total(totals)?, reset: self.mark(totals)? })
    }

    #[inline(always)]
    pub(crate) fn dot(&mut self) -> Result<Dot, StoreError> {
        let number = self.number()?;
        let actor = self.actors.actor(number)?;
        let counter = self.last_counter.wrapping_add(self.signed()? as u64);
        if !(1..=MAX_RUN_EVENTS).contains(&counter) {
            return Err(damaged("a dot is out of range"));
        }
        self.last_counter = counter;
        Ok(Dot::new(actor, counter))
    }

    pub(crate) fn context(&mut self) -> Result<Context, StoreError> {
        // Only the canonical, sorted form is accepted, so that each interval is appended at the end.
        let mut context = Context::new();
        let mut before: Option<(NodeId, u64)> = None;
        for _ in 0..self.count()? {
            let number = self.number()?;
            let first = Dot { actor: self.actors.actor(number)?, counter: self.number()? };
            let interval = vector_clock::interval_from(&first, self.number()?);
            let interval = interval.ok_or_else(|| damaged("an interval is out of range"))?;
            // Intervals of one node must have a gap between them.
            if before.is_some_and(|before| before >= (first.actor.node, interval.first - 1)) {
                return Err(damaged("a context is not in order"));
            }
            before = Some((first.actor.node, interval.last));
            context.push(first.actor.node, interval);
        }
        Ok(context)
    }

    fn seen(&mut self, totals: Totals) -> Result<Vec<Seen>, StoreError> {
        let count = self.count()?;
        (0..count).map(|_| Ok(Seen { run: self.dot()?, mark: self.mark(totals)? })).collect()
    }

    fn mark(&mut self, totals: Totals) -> Result<Mark, StoreError> {
        Ok(Mark { upto: self.number()?, total: self.total(totals)? })
    }

    fn total(&mut self, totals: Totals) -> Result<Decimal, StoreError> {
        let whole = self.signed()?;
        let part = if totals == Totals::Fractional { self.signed()? } else { 0 };
        Decimal::from_parts(whole, part).ok_or_else(|| damaged("invalid counter total"))
    }

    #[inline(always)]
    fn entry(&mut self) -> Result<Entry, StoreError> {
        let at = self.timestamp()?;
        let tag = self.byte()?;
        if tag > 15 {
            return Err(damaged("invalid entry tag"));
        }
        let totals = if tag & 8 == 0 { Totals::Whole } else { Totals::Fractional };
        let mut content = match tag & 3 {
            0 => Content::Value { bytes: self.bytes()?, seen: Vec::new() },
            1 => Content::Member,
            2 => Content::Tally(self.tally(totals)?),
            _ => Content::Reset { seen: Vec::new() },
        };
        if tag & 4 != 0 {
            match (&mut content, self.seen(totals)?) {
                (Content::Value { seen, .. } | Content::Reset { seen }, runs) => *seen = runs,
                _ => return Err(damaged("invalid entry tag")),
            }
        }
        if totals != Totals::of(&content) {
            return Err(damaged("whole counter totals are marked as fractional"));
        }
        Ok(Entry { at, content })
    }

    pub(crate) fn cell(&mut self) -> Result<CellState, StoreError> {
        let mut cell = CellState::default();
        self.cell_into(&mut cell).map(|()| cell)
    }

    /// Fills an empty cell.
    pub(crate) fn cell_into(&mut self, cell: &mut CellState) -> Result<(), StoreError> {
        debug_assert!(cell.is_empty(), "only an empty cell is filled");
        let head = self.byte()?;
        let dots = match head >> 1 {
            few @ 0..=2 => usize::from(few),
            3 => self.count()?,
            _ => return Err(damaged("invalid cell header")),
        };
        if head & 1 == 1 {
            cell.residual = self.context()?.into();
        }
        let mut before = None;
        for _ in 0..dots {
            let dot = self.dot()?;
            if before.replace(dot).is_some_and(|before| before >= dot) {
                return Err(damaged("dots are not in order"));
            }
            cell.live.insert(dot, self.entry()?);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{ActorTable, Packer, Unpacker};
    use crate::id::{Actor, Cell, Dot, Entry, Incarnation, NodeId, Seen};
    use crate::record::{CellState, KeyRecord};
    use crate::vector_clock::Context;
    use crdt::{Content, Decimal, Hlc, Mark, Tally};
    use quickcheck::quickcheck;

    fn dot(n: u8, counter: u64) -> Dot {
        let actor = Actor { node: NodeId(uuid::Uuid::from_u128(n.into())), incarnation: Incarnation(n.into()) };
        Dot::new(actor, counter % 1_000_000 + 1)
    }

    fn context(dots: &[(u8, u64)]) -> Context {
        dots.iter().map(|(n, counter)| dot(n % 5, counter % 40)).collect()
    }

    fn cell(dots: &[(u8, u64)], residual: &[(u8, u64)]) -> CellState {
        let mut live = Cell::new();
        for (n, counter) in dots {
            let total = Decimal::from_parts(-(i64::from(*n)), -((counter % 3) as i64)).unwrap();
            let seen = vec![Seen { run: dot(*n, *counter), mark: Mark { upto: *counter, total } }];
            let content = match counter % 5 {
                0 => Content::Value { bytes: counter.to_string().into_bytes(), seen: Vec::new() },
                1 => Content::Value { bytes: Vec::new(), seen },
                2 => Content::Member,
                3 => Content::Tally(Tally {
                    run: counter % 1_000_000 + 1,
                    total: (i64::MIN + i64::from(*n)).into(),
                    reset: seen[0].mark,
                }),
                _ => Content::Reset { seen },
            };
            live.insert(dot(*n, *counter), Entry { at: Hlc(counter << 8), content });
        }
        CellState { live, residual: context(residual).into() }
    }

    quickcheck! {
        fn cells_and_contexts_round_trip(dots: Vec<(u8, u64)>, residual: Vec<(u8, u64)>, other: Vec<(u8, u64)>) -> bool {
            let cell = cell(&dots, &residual);
            let context = context(&other);
            let mut actors = ActorTable::default();
            let mut packer = Packer::new(&mut actors, Vec::new());
            packer.cell(&cell);
            packer.context(&context);
            let bytes = packer.into_bytes();
            let mut unpacker = Unpacker::new(&actors, &bytes);
            let same = (unpacker.cell().unwrap(), unpacker.context().unwrap()) == (cell, context);
            same && unpacker.end().is_ok()
        }

        fn timestamp_has_the_bytes_of_its_signed_difference(bits: u64, shift: u8) -> bool {
            let difference = bits >> (shift % 20);
            let mut actors = ActorTable::default();
            let mut packer = Packer::new(&mut actors, Vec::new());
            packer.timestamp(Hlc(super::EPOCH.wrapping_add(difference)));
            packer.signed(difference as i64);
            let bytes = packer.into_bytes();
            let (timestamp, signed) = bytes.split_at(bytes.len() / 2);
            timestamp == signed && Unpacker::new(&actors, &bytes).timestamp() == Ok(Hlc(super::EPOCH.wrapping_add(difference)))
        }

        fn decoding_random_or_corrupted_cell_bytes_never_panics(bytes: Vec<u8>, dots: Vec<(u8, u64)>) -> bool {
            let mut actors = ActorTable::default();
            let mut packer = Packer::new(&mut actors, Vec::new());
            packer.cell(&cell(&dots, &[]));
            let mut packed = packer.into_bytes();
            let mut unpacker = Unpacker::new(&actors, &bytes);
            let _ = (unpacker.cell(), unpacker.context());
            // And good bytes with one of them changed.
            for byte in &bytes {
                let at = usize::from(*byte) % packed.len();
                packed[at] ^= byte;
                let _ = Unpacker::new(&actors, &packed).cell();
            }
            true
        }
    }

    #[test]
    fn decoding_rejects_non_canonical_causal_contexts_and_sibling_lists() {
        let actors = ActorTable::from_actors(vec![dot(1, 0).actor, dot(2, 0).actor]);
        let context = |bytes: &[u8]| Unpacker::new(&actors, bytes).context();
        assert!(context(&[2, 0, 1, 2, 1, 1, 2]).is_ok());
        assert!(context(&[2, 0, 1, 2, 0, 5, 0]).is_ok());
        assert!(context(&[2, 1, 1, 2, 0, 1, 2]).is_err(), "nodes out of order");
        assert!(context(&[2, 0, 5, 0, 0, 1, 2]).is_err(), "intervals out of order");
        assert!(context(&[2, 0, 1, 2, 0, 4, 0]).is_err(), "one interval in two parts");
        assert!(context(&[1, 0, 0x80, 0x80, 0x80, 0x80, 4, 0]).is_err(), "a counter out of range");
        let cell = |bytes: &[u8]| Unpacker::new(&actors, bytes).cell();
        let (first, second) = ([0, 2, 0, 1], [0, 2, 0, 1]); // member: actor, counter difference, clock difference, tag
        assert!(cell(&[&[2 << 1][..], &first, &second].concat()).is_ok());
        let backwards = [0, 1, 0, 1]; // zigzag: one less
        assert!(cell(&[&[2 << 1][..], &[0, 8, 0, 1], &backwards].concat()).is_err(), "dots out of order");
        assert!(cell(&[1 << 1, 0, 2, 0, 2, 0, 0, 0, 0]).is_err(), "a run that begins nowhere");
    }

    #[test]
    fn short_string_record_has_nine_bytes_of_overhead_besides_value_and_timestamp() {
        let mut actors = ActorTable::default();
        let content = Content::Value { bytes: b"abc".to_vec(), seen: Vec::new() };
        let mut record = KeyRecord::default();
        record.value.live.insert(dot(1, 999_998), Entry { at: Hlc(1_767_225_600_000 << 16), content });
        record.add_value_digest();
        let bytes = super::key::pack(&record, &mut actors);
        assert_eq!(bytes.len() - 3 - 8, 9, "{bytes:?}");
    }
}
