//! The records of one [node](super::node), back to back in one allocation.
//!
//! The cells of a key have long paths that differ only at their ends. So a record can take the start of its path, its *stem*, from
//! an earlier record that has its whole path, its *base*. Its value can be a [diff](super::value) against that of the base. A removed
//! record stays in the buffer until the node is packed, so bases stay valid.
//!
//! ```text
//! record = stem_len:8 suffix_len:8 value_len:9 stem_at:14 shares_value:1 (bits)  suffix  value
//! ```

use std::cmp::Ordering;
use std::ops::Range;

use smallvec::SmallVec;

use crate::record::common_len;
use crate::store::tree::value::{Scratch, Value, copy_short};

pub(super) const HEADER_BYTES: usize = 5;
const VALUE_LEN_BITS: u32 = 9;
const MAX_STEM_AT: usize = (1 << (23 - VALUE_LEN_BITS)) - 1;
/// In the last byte of a header.
const SHARES_VALUE: u8 = 0x80;
/// A larger record has an allocation of its own, which copies of the node share.
pub(super) const MAX_INLINE_BYTES: usize = if cfg!(test) { 64 } else { 1 << VALUE_LEN_BITS };
/// A shorter stem is not worth the second cache line that a comparison reads. Paths of different keys seldom share as much.
const MIN_STEM_BYTES: usize = if cfg!(test) { 4 } else { 8 };

/// A cell of at most this size, with its path, shares its stem for certain.
pub(crate) const MAX_SHARING_BYTES: usize = u8::MAX as usize;

/// Estimates the bytes that a small cell shares with its base, given the length of its key's path.
///
/// Each leaf needs a base of its own. Diffs do not count, since an overwritten value has none.
#[inline]
pub(crate) fn shared_bytes(key_path_len: usize) -> usize {
    if key_path_len <= MAX_SHARING_BYTES { key_path_len - key_path_len / 16 } else { 0 }
}

/// A path in one piece.
pub(in crate::store) type PathBuf = SmallVec<[u8; 96]>;

/// The path of a record.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) struct Path<'b> {
    stem: &'b [u8],
    suffix: &'b [u8],
}

impl<'b> Path<'b> {
    #[inline]
    pub(super) fn whole(path: &'b [u8]) -> Self {
        Self { stem: &[], suffix: path }
    }

    #[inline]
    pub(in crate::store) fn len(self) -> usize {
        self.stem.len() + self.suffix.len()
    }

    #[inline]
    pub(in crate::store) fn starts_with(self, prefix: &[u8]) -> bool {
        self.len() >= prefix.len() && self.prefix(prefix.len()).compare(prefix).is_eq()
    }

    #[inline]
    pub(in crate::store) fn compare(self, other: &[u8]) -> Ordering {
        if self.stem.is_empty() {
            return self.suffix.cmp(other);
        }
        let (start, rest) = other.split_at(self.stem.len().min(other.len()));
        self.stem.cmp(start).then_with(|| compare_short(self.suffix, rest))
    }

    #[inline]
    pub(super) fn prefix(self, len: usize) -> Self {
        match len.checked_sub(self.stem.len()) {
            Some(rest) => Self { stem: self.stem, suffix: &self.suffix[..rest] },
            None => Self::whole(&self.stem[..len]),
        }
    }

    /// Returns the four bytes from an offset on, padded with zeros.
    #[inline]
    pub(super) fn head_at(self, offset: usize) -> u32 {
        let stem = self.stem.get(offset..).unwrap_or_default();
        let suffix = &self.suffix[offset.saturating_sub(self.stem.len())..];
        let padded = |bytes: &[u8]| match *bytes {
            [a, b, c, d, ..] => u32::from_be_bytes([a, b, c, d]),
            [a, b, c] => u32::from_be_bytes([a, b, c, 0]),
            [a, b] => u32::from_be_bytes([a, b, 0, 0]),
            [a] => u32::from_be_bytes([a, 0, 0, 0]),
            [] => 0,
        };
        padded(stem) | padded(suffix).unbounded_shr(8 * stem.len().min(4) as u32)
    }

    pub(in crate::store) fn to_buf(self) -> PathBuf {
        let mut path = PathBuf::from_slice(self.stem);
        path.extend_from_slice(self.suffix);
        path
    }
}

/// Compares many paths with one, and each stem only once.
pub(super) struct Comparer<'p> {
    path: &'p [u8],
    /// The last stem that was compared, and the length of its common prefix with `path`.
    stem: &'p [u8],
    common: usize,
}

impl<'p> Comparer<'p> {
    #[inline]
    pub(super) fn new(path: &'p [u8]) -> Self {
        Self { path, stem: &[], common: 0 }
    }

    /// Returns the order of another path against this one.
    #[inline(always)]
    pub(super) fn order_of(&mut self, Path { stem, suffix }: Path<'p>) -> Ordering {
        if stem.is_empty() {
            return suffix.cmp(self.path);
        }
        if stem.as_ptr() != self.stem.as_ptr() {
            self.common = common_len(stem, self.path);
            self.stem = stem;
        }
        // Stems of one base differ in length by a few bytes.
        while let Some(own) = stem.get(self.common) {
            match Some(own).cmp(&self.path.get(self.common)) {
                Ordering::Equal => self.common += 1,
                order => return order,
            }
        }
        compare_short(suffix, &self.path[stem.len()..])
    }
}

/// Compares bytes that usually differ at once.
#[inline(always)]
fn compare_short(one: &[u8], other: &[u8]) -> Ordering {
    one.first().cmp(&other.first()).then_with(|| one.cmp(other))
}

/// Puts one record after another into one piece, and copies each stem only once.
pub(in crate::store) struct Joiner<'b> {
    stem: &'b [u8],
    path: [u8; u8::MAX as usize],
    value: Scratch,
}

impl<'b> Joiner<'b> {
    #[inline]
    pub(in crate::store) fn new() -> Self {
        Self { stem: &[], path: [0; _], value: Scratch::new() }
    }

    #[inline(always)]
    pub(in crate::store) fn join(&mut self, Path { stem, suffix }: Path<'b>, value: Value<'b>) -> (&[u8], &[u8]) {
        if stem.is_empty() {
            return (suffix, value.stored);
        }
        if stem.as_ptr() != self.stem.as_ptr() || stem.len() > self.stem.len() {
            copy_short(stem, &mut self.path);
        }
        self.stem = stem;
        copy_short(suffix, &mut self.path[stem.len()..]);
        (&self.path[..stem.len() + suffix.len()], value.read(&mut self.value))
    }
}

/// Whether a new record may have a diff for its value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Diffing {
    Allowed,
    /// It has been overwritten, and may well be again. A whole value can be replaced in place.
    Off,
}

/// The first bytes of the path of the record at an offset.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Stem {
    at: usize,
    pub(super) len: usize,
}

struct Header {
    stem: Stem,
    suffix_len: usize,
    value_len: usize,
    /// With a stem: the value is a diff. Without: it is the base of one, and must not change.
    shares_value: bool,
}

/// Rounds a size up to one of four in each doubling. Allocators do that anyway, so this room to grow is free.
#[inline]
pub(super) fn size_class(bytes: usize) -> usize {
    bytes.next_multiple_of((bytes.next_power_of_two() / 8).max(16))
}

#[derive(Clone, Debug, Default)]
pub(super) struct Buffer(pub(super) Vec<u8>);

impl Buffer {
    #[inline]
    pub(super) fn can_hold(path: &[u8], value: &[u8]) -> bool {
        path.len() + value.len() <= MAX_INLINE_BYTES && path.len() <= u8::MAX.into()
    }

    #[inline(always)]
    fn header(&self, at: usize) -> Header {
        let [stem_len, suffix_len, low, middle, high] = *self.0[at..].first_chunk().expect("a record has its header");
        let rest = u32::from_le_bytes([low, middle, high & !SHARES_VALUE, 0]) as usize;
        let stem = Stem { at: rest >> VALUE_LEN_BITS, len: stem_len.into() };
        Header {
            stem,
            suffix_len: suffix_len.into(),
            value_len: rest % (1 << VALUE_LEN_BITS),
            shares_value: high & SHARES_VALUE != 0,
        }
    }

    #[inline(always)]
    pub(super) fn path(&self, at: usize) -> Path<'_> {
        let Header { stem, suffix_len, .. } = self.header(at);
        Path { stem: &self.0[stem.at + HEADER_BYTES..][..stem.len], suffix: &self.0[at + HEADER_BYTES..][..suffix_len] }
    }

    /// Returns the position of a record's value, with which the record ends.
    #[inline(always)]
    pub(super) fn value_range(&self, at: usize) -> Range<usize> {
        let Header { suffix_len, value_len, .. } = self.header(at);
        let start = at + HEADER_BYTES + suffix_len;
        start..start + value_len
    }

    #[inline(always)]
    pub(super) fn value(&self, at: usize) -> Value<'_> {
        let Header { stem, shares_value, .. } = self.header(at);
        let base = if shares_value && stem.len > 0 { &self.0[self.value_range(stem.at)] } else { &[] };
        Value { stored: &self.0[self.value_range(at)], base }
    }

    /// Replaces the value of a record in place, and returns whether that was possible.
    #[inline]
    pub(super) fn overwrite(&mut self, at: usize, value: &[u8]) -> bool {
        let range = self.value_range(at);
        let fits = range.len() == value.len() && !self.header(at).shares_value;
        if fits {
            self.0[range].copy_from_slice(value);
        }
        fits
    }

    /// Returns the stem that a path can share with the record at an offset.
    #[inline]
    pub(super) fn stem_beside(&self, neighbour: usize, path: &[u8]) -> Option<Stem> {
        let Header { stem, .. } = self.header(neighbour);
        let at = if stem.len == 0 { neighbour } else { stem.at };
        let len = common_len(self.path(at).suffix, path);
        (len >= MIN_STEM_BYTES && at <= MAX_STEM_AT).then_some(Stem { at, len })
    }

    /// Appends a record, and returns its offset.
    #[inline]
    pub(super) fn push(&mut self, stem: Stem, path: &[u8], value: &[u8], diffing: Diffing) -> u16 {
        debug_assert!(Self::can_hold(path, value) && !path.is_empty(), "the lengths fit the header");
        let at = u16::try_from(self.0.len()).expect("a node splits or is packed long before");
        let suffix = &path[stem.len..];
        let mut scratch = Scratch::new();
        let may_diff = stem.len > 0 && diffing == Diffing::Allowed;
        let diff = if may_diff { scratch.diff(&self.0[self.value_range(stem.at)], value) } else { None };
        let mut shares_value = 0;
        if diff.is_some() {
            shares_value = SHARES_VALUE;
            self.0[stem.at + HEADER_BYTES - 1] |= SHARES_VALUE;
        }
        let value = diff.unwrap_or(value);
        let [low, middle, high, ..] = (stem.at << VALUE_LEN_BITS | value.len()).to_le_bytes();
        self.0.extend_from_slice(&[stem.len as u8, suffix.len() as u8, low, middle, high | shares_value]);
        self.0.extend_from_slice(suffix);
        self.0.extend_from_slice(value);
        at
    }

    /// Moves the records to an allocation with at least so much spare room.
    pub(super) fn resize(&mut self, spare_bytes: usize) {
        // `realloc` would keep a larger block.
        let mut bytes = Vec::with_capacity(size_class(self.0.len() + spare_bytes));
        bytes.extend_from_slice(&self.0);
        self.0 = bytes;
    }
}

/// Copies records into a new buffer, in the order of their paths.
pub(super) struct Packer<'b> {
    pub(super) buffer: Buffer,
    joiner: Joiner<'b>,
    last: Option<u16>,
    /// The size of the records without any sharing.
    pub(super) whole_bytes: usize,
}

impl<'b> Packer<'b> {
    pub(super) fn new(capacity_bytes: usize) -> Self {
        Self { buffer: Buffer(Vec::with_capacity(capacity_bytes)), joiner: Joiner::new(), last: None, whole_bytes: 0 }
    }

    /// Returns the record's new offset.
    #[inline]
    pub(super) fn copy(&mut self, from: &'b Buffer, at: usize) -> u16 {
        let (path, value) = self.joiner.join(from.path(at), from.value(at));
        let diffing = if from.header(at).shares_value { Diffing::Allowed } else { Diffing::Off };
        self.whole_bytes += HEADER_BYTES + path.len() + value.len();
        let stem = self.last.and_then(|last| self.buffer.stem_beside(last.into(), path)).unwrap_or_default();
        *self.last.insert(self.buffer.push(stem, path, value, diffing))
    }
}
