//! The canonical encoding of contexts and DVV sets, with minimal varints and a bounds-checked reader.
//!
//! ```text
//! bytes    = header:1 | body                                header = version 1 << 4 | kind
//! kind 1   = context      per actor: actor, runs
//! kind 2   = DVV set      per actor: actor, runs, live:varint, live x (skipped:varint, value)
//! runs     = one or more (head:varint [, length-2:varint])  head = gap << 2 | more << 1 | single
//! value    = length:varint, bytes
//! ```
//! Actors strictly ascend. `gap` is the number of counters skipped since the previous run (for the first run, since 0),
//! `more` means that another run of this actor follows, and `single` that the run has one counter. Live dots come
//! newest first; `skipped` is the number of counters skipped since the previous one (for the first, since the actor's
//! greatest). Equal states have equal bytes in every representation, and decoders reject any other encoding of a state.
//! `FORMAT.md` has the full specification and test vectors.

use alloc::vec::Vec;
use core::fmt;

use crate::{
    Actor, ActorBytes, CausalContext, Dot, DotFun, DvvSet, IntervalSet, MAX_COUNTER, Run, Siblings, ValueBytes,
    VersionVector, Versions,
};

const VERSION: u8 = 1;
const CONTEXT: u8 = 1;
const SET: u8 = 2;

/// A decoding error, with its position and reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DecodeError {
    /// The zero-based offset of the rejected item.
    pub offset: usize,
    /// The reason for rejecting it.
    pub reason: Reason,
}

/// The reason for a [`DecodeError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The input ends within an item.
    Truncated,
    /// The value has a shorter or sorted encoding, and only that one is accepted.
    NotCanonical,
    /// A number is out of range.
    Overflow,
    /// A string is not valid UTF-8.
    NotText,
    /// A value's dot is outside the set's context.
    NotSeen,
    /// The state has gaps, but the requested type cannot represent them.
    HasGaps,
    /// The first byte, given here, has an unknown version: the input is from a newer release or in another format.
    UnknownVersion(u8),
    /// The first byte, given here, marks a context where a set was expected, or the reverse.
    OtherKind(u8),
    /// The checksum does not match.
    Damaged,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Reason::Truncated => "the bytes end too early",
            Reason::NotCanonical => "the bytes are not in canonical form",
            Reason::Overflow => "a number is too large",
            Reason::NotText => "a string is not valid UTF-8",
            Reason::NotSeen => "a value has a dot that was never seen",
            Reason::Damaged => "the bytes do not match their checksum",
            Reason::HasGaps => "the counters have gaps, which this type cannot represent",
            Reason::UnknownVersion(byte) => return write!(f, "byte {byte:#04x} has an unknown version (expected 1)"),
            Reason::OtherKind(byte) => {
                return write!(f, "byte {byte:#04x} marks a different type than expected");
            }
        })
    }
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at byte {}: {}", self.offset, self.reason)
    }
}

impl core::error::Error for DecodeError {}

/// A bounds-checked cursor over a byte slice.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    bytes: &'a [u8],
    next: usize,
    /// The offset of the last item read, for errors.
    item: usize,
}

impl<'a> Reader<'a> {
    /// Creates a reader at the start of `bytes`.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, next: 0, item: 0 }
    }

    /// Returns an error that rejects the last item read for `reason`.
    #[must_use]
    pub fn refuse(&self, reason: Reason) -> DecodeError {
        DecodeError { offset: self.item, reason }
    }

    /// Reads `count` bytes.
    ///
    /// # Errors
    /// [`Reason::Truncated`] if fewer are left.
    #[inline]
    pub fn take(&mut self, count: usize) -> Result<&'a [u8], DecodeError> {
        self.item = self.next;
        let taken = self.rest().get(..count).ok_or(self.refuse(Reason::Truncated))?;
        self.next += count;
        Ok(taken)
    }

    /// Reads `N` bytes as an array.
    ///
    /// # Errors
    /// [`Reason::Truncated`] if fewer are left.
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        self.item = self.next;
        let taken = self.rest().first_chunk().ok_or(self.refuse(Reason::Truncated))?;
        self.next += N;
        Ok(*taken)
    }

    /// Reads a minimal LEB128 number.
    ///
    /// # Errors
    /// [`DecodeError`] if it ends early, is longer than needed, or exceeds 64 bits.
    #[inline]
    pub fn varint(&mut self) -> Result<u64, DecodeError> {
        self.item = self.next;
        let mut value = 0u64;
        for shift in (0..).step_by(7) {
            let byte = *self.bytes.get(self.next).ok_or(self.refuse(Reason::Truncated))?;
            self.next += 1;
            let low = u64::from(byte & 0x7f);
            if shift > 63 || (shift == 63 && low > 1) {
                break;
            }
            value |= low << shift;
            if byte & 0x80 == 0 {
                let longer_than_needed = byte == 0 && shift > 0;
                return if longer_than_needed { Err(self.refuse(Reason::NotCanonical)) } else { Ok(value) };
            }
        }
        Err(self.refuse(Reason::Overflow))
    }

    /// Reads a byte string prefixed by its varint length.
    ///
    /// # Errors
    /// [`DecodeError`] if the length is invalid or the input ends early.
    pub fn counted(&mut self) -> Result<&'a [u8], DecodeError> {
        let length = self.varint()?;
        let length = usize::try_from(length).map_err(|_| self.refuse(Reason::Truncated))?;
        self.take(length)
    }

    /// Returns the unread bytes.
    #[must_use]
    #[inline]
    pub fn rest(&self) -> &'a [u8] {
        &self.bytes[self.next..]
    }

    fn header(&mut self, kind: u8) -> Result<(), DecodeError> {
        let [byte] = self.array()?;
        match (byte >> 4 == VERSION, byte & 0xf == kind) {
            (true, true) => Ok(()),
            (true, false) => Err(self.refuse(Reason::OtherKind(byte))),
            (false, _) => Err(self.refuse(Reason::UnknownVersion(byte))),
        }
    }
}

/// Appends a minimal LEB128 number.
pub(crate) fn put_varint(mut value: u64, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

fn write_runs(set: &IntervalSet, out: &mut Vec<u8>) {
    let (last, mut end) = (set.runs().len() - 1, 0);
    for (index, run) in set.runs().iter().enumerate() {
        let (gap, length) = (run.first - end - 1, run.last - run.first + 1);
        let (more, single) = (u64::from(index < last), u64::from(length == 1));
        put_varint(gap << 2 | more << 1 | single, out);
        if length > 1 {
            put_varint(length - 2, out);
        }
        end = run.last;
    }
}

fn read_runs(from: &mut Reader<'_>) -> Result<IntervalSet, DecodeError> {
    let (mut set, mut end) = (IntervalSet::new(), 0u64);
    loop {
        let head = from.varint()?;
        let gap = head >> 2;
        if gap == 0 && end > 0 {
            return Err(from.refuse(Reason::NotCanonical));
        }
        let beyond_first = if head & 1 == 1 { 0 } else { from.varint()?.saturating_add(1) };
        let first = end + gap + 1; // both within MAX_COUNTER = 2^62 - 1
        end = first.saturating_add(beyond_first);
        if end > MAX_COUNTER {
            return Err(from.refuse(Reason::Overflow));
        }
        set.push(Run { first, last: end });
        if head & 2 == 0 {
            return Ok(set);
        }
    }
}

/// The number of actors to read.
#[derive(Clone, Copy)]
pub(crate) enum Actors {
    #[cfg(feature = "token")]
    Exactly(u64),
    UntilTheEnd,
}

impl Actors {
    /// Returns whether another actor follows, and counts it.
    fn next(&mut self, from: &Reader<'_>) -> bool {
        match self {
            Actors::UntilTheEnd => !from.rest().is_empty(),
            #[cfg(feature = "token")]
            Actors::Exactly(0) => false,
            #[cfg(feature = "token")]
            Actors::Exactly(left) => {
                *left -= 1;
                true
            }
        }
    }
}

/// Reads ascending actors with their runs. `rest` reads the data that follows each actor's runs.
fn read_actors<A: ActorBytes>(
    from: &mut Reader<'_>,
    mut actors: Actors,
    mut rest: impl FnMut(&mut Reader<'_>, &A, &IntervalSet) -> Result<(), DecodeError>,
) -> Result<CausalContext<A>, DecodeError> {
    let mut context = CausalContext::new();
    let mut last: Option<A> = None;
    while actors.next(from) {
        let start = from.next;
        let actor = A::read(from)?;
        if last.as_ref().is_some_and(|last| *last >= actor) {
            return Err(DecodeError { offset: start, reason: Reason::NotCanonical });
        }
        let set = read_runs(from)?;
        rest(from, &actor, &set)?;
        context.push(actor.clone(), set);
        last = Some(actor);
    }
    Ok(context)
}

impl<A: ActorBytes> CausalContext<A> {
    /// Returns the canonical encoding. Equal contexts have equal bytes.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(64);
        out.push(VERSION << 4 | CONTEXT);
        self.write_entries(&mut out);
        out
    }

    /// Decodes a context. Allocation is proportional to the input size, whatever lengths the input declares.
    ///
    /// # Errors
    /// [`DecodeError`] for anything but the canonical bytes of a context.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut from = Reader::new(bytes);
        from.header(CONTEXT)?;
        Self::read_entries(&mut from, Actors::UntilTheEnd)
    }

    pub(crate) fn write_entries(&self, out: &mut Vec<u8>) {
        for (actor, set) in self.iter() {
            actor.write(out);
            write_runs(set, out);
        }
    }

    pub(crate) fn read_entries(from: &mut Reader<'_>, actors: Actors) -> Result<Self, DecodeError> {
        read_actors(from, actors, |_, _, _| Ok(()))
    }
}

/// A vector is encoded as the equivalent [`CausalContext`].
impl<A: ActorBytes> VersionVector<A> {
    /// Returns the canonical encoding. Equal vectors have equal bytes.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        CausalContext::from(self).to_bytes()
    }

    /// Decodes a version vector.
    ///
    /// # Errors
    /// [`DecodeError`] for anything but the canonical bytes of a history without gaps.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let context = CausalContext::from_bytes(bytes)?;
        Self::try_from(&context).map_err(|_| DecodeError { offset: 0, reason: Reason::HasGaps })
    }
}

fn write_live<'a, V: ValueBytes + 'a>(
    max: u64,
    newest_first: impl ExactSizeIterator<Item = (u64, &'a V)>,
    out: &mut Vec<u8>,
) {
    put_varint(newest_first.len() as u64, out);
    let mut next = max;
    for (counter, value) in newest_first {
        put_varint(next - counter, out);
        let bytes = value.bytes();
        put_varint(bytes.len() as u64, out);
        out.extend_from_slice(&bytes);
        next = counter - 1;
    }
}

fn read_live<A: Actor, V: ValueBytes>(
    from: &mut Reader<'_>,
    actor: &A,
    seen: &IntervalSet,
    live: &mut Vec<(Dot<A>, V)>,
) -> Result<(), DecodeError> {
    let mut next = seen.max();
    for _ in 0..from.varint()? {
        let skipped = from.varint()?;
        let counter = next.checked_sub(skipped).filter(|counter| seen.contains(*counter));
        let counter = counter.ok_or(from.refuse(Reason::NotSeen))?;
        let value = V::from_bytes(from.counted()?).map_err(|reason| from.refuse(reason))?;
        live.push((Dot { actor: actor.clone(), counter }, value));
        next = counter - 1;
    }
    Ok(())
}

/// All representations of a set share this encoding.
impl<A: ActorBytes, V: ValueBytes> Siblings<A, V> {
    /// Returns the canonical encoding. Equal states have equal bytes, so the result can be hashed or used as an `ETag`.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(64);
        out.push(VERSION << 4 | SET);
        let mut live: Vec<_> = Vec::new();
        let mut all = self.live().iter().peekable();
        for (actor, set) in self.context().iter() {
            actor.write(&mut out);
            write_runs(set, &mut out);
            live.clear();
            while let Some((dot, value)) = all.next_if(|(dot, _)| dot.actor == *actor) {
                live.push((dot.counter, value));
            }
            write_live(set.max(), live.iter().rev().copied(), &mut out);
        }
        out
    }

    /// Decodes a set. Allocation is proportional to the input size, whatever lengths the input declares.
    ///
    /// # Errors
    /// [`DecodeError`] for anything but the canonical bytes of a set.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut from = Reader::new(bytes);
        from.header(SET)?;
        let mut live = Vec::new();
        let context = read_actors(&mut from, Actors::UntilTheEnd, |from, actor, seen| {
            let start = live.len();
            read_live(from, actor, seen, &mut live)?;
            live[start..].reverse();
            Ok(())
        })?;
        Ok(Self::from_parts(DotFun::from_ascending(live), context))
    }
}

/// A set is encoded as the equivalent [`Siblings`].
impl<A: ActorBytes, V: ValueBytes + Clone> DvvSet<A, V> {
    /// Returns the canonical encoding. Equal states have equal bytes.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.to_siblings().to_bytes()
    }

    /// Decodes a set without gaps.
    ///
    /// # Errors
    /// [`DecodeError`] for anything but the canonical bytes of a set without gaps.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let siblings = Siblings::from_bytes(bytes)?;
        Self::try_from(&siblings).map_err(|_| DecodeError { offset: 0, reason: Reason::HasGaps })
    }
}

/// A set is encoded as the equivalent [`Siblings`].
impl<A: ActorBytes, V: ValueBytes + Clone> Versions<A, V> {
    /// Returns the canonical encoding. Equal states have equal bytes.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        self.to_siblings().to_bytes()
    }

    /// Decodes a set.
    ///
    /// # Errors
    /// [`DecodeError`] for anything but the canonical bytes of a set.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        Siblings::from_bytes(bytes).map(Self::from)
    }
}

#[cfg(test)]
mod tests {
    use super::{DecodeError, Reader, Reason};
    use crate::{CausalContext, Dot, Siblings};
    use alloc::vec::Vec;
    use quickcheck::quickcheck;

    fn refused(offset: usize, reason: Reason) -> DecodeError {
        DecodeError { offset, reason }
    }

    #[test]
    fn context_with_one_gap_and_many_dots_encodes_in_at_most_sixteen_bytes() {
        let context: CausalContext<u64> = (1..=100_001).filter(|n| *n != 2).map(|n| Dot::new(1, n)).collect();
        assert!(context.to_bytes().len() <= 16, "{:?}", context.to_bytes());
    }

    #[test]
    fn overlong_overflowing_or_truncated_varint_is_refused() {
        assert_eq!(Reader::new(&[0x80, 0x00]).varint(), Err(refused(0, Reason::NotCanonical)));
        assert_eq!(Reader::new(&[0xff; 11]).varint(), Err(refused(0, Reason::Overflow)));
        assert_eq!(Reader::new(&[0x80]).varint(), Err(refused(0, Reason::Truncated)));
    }

    #[test]
    fn decode_errors_give_the_offset_and_the_reason() {
        let context = CausalContext::<u8>::from_bytes;
        assert_eq!(context(&[]), Err(refused(0, Reason::Truncated)));
        assert_eq!(context(&[0x21]), Err(refused(0, Reason::UnknownVersion(0x21))));
        assert_eq!(context(&[0x12, 0]), Err(refused(0, Reason::OtherKind(0x12))));
        assert_eq!(context(&[0x11, 7, 1, 7, 1]), Err(refused(3, Reason::NotCanonical)));
        assert_eq!(context(&[0x11, 7, 1, 9]), Err(refused(4, Reason::Truncated)));
        assert_eq!(context(&[0x11, 7, 0, 0xff, 0xff]), Err(refused(3, Reason::Truncated)));
        let set = Siblings::<u8, Vec<u8>>::from_bytes;
        assert_eq!(set(&[0x12, 7, 1, 1, 1, 0]), Err(refused(4, Reason::NotSeen)));
    }

    quickcheck! {
        fn contexts_round_trip(dots: Vec<(u64, u16)>) -> bool {
            let context: CausalContext<u64> = dots.into_iter().map(|(a, n)| Dot::new(a, u64::from(n % 50) + 1)).collect();
            CausalContext::from_bytes(&context.to_bytes()) == Ok(context)
        }

        fn decodable_input_re_encodes_to_the_same_bytes(input: Vec<u8>, set: bool) -> bool {
            let headed: Vec<u8> = [0x11 + u8::from(set)].into_iter().chain(input).collect();
            let again = match set {
                true => Siblings::<[u8; 1], Vec<u8>>::from_bytes(&headed).map(|set| set.to_bytes()),
                false => CausalContext::<[u8; 1]>::from_bytes(&headed).map(|context| context.to_bytes()),
            };
            again.is_err() || again == Ok(headed)
        }
    }
}
