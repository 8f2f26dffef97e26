//! The value of a record in a [buffer](super::buffer), which may be stored as a *diff* against the value of a neighbour.
//!
//! The cells of a key usually have the same actor, and nearly the same counter and time. In a small cell those are most of the value.
//!
//! ```text
//! diff = mask  the bytes that differ       bit n of the mask: byte n is that of the base
//! ```

/// Only so many first bytes can be taken from the base.
const WINDOW_BYTES: usize = u32::BITS as usize;
/// A longer value saves too little to be worth a copy at each read.
const MAX_DIFFED_BYTES: usize = 80;
const MIN_SAVED_BYTES: usize = 4;

/// Room for a diff, or for the value that it stands for.
pub(in crate::store) struct Scratch([u8; MAX_DIFFED_BYTES]);

#[derive(Clone, Copy, Debug, Default)]
pub(in crate::store) struct Value<'b> {
    pub(super) stored: &'b [u8],
    /// It is empty unless `stored` is a diff.
    pub(super) base: &'b [u8],
}

#[inline]
fn mask_bytes(base: &[u8]) -> usize {
    if base.len() <= WINDOW_BYTES / 2 { 2 } else { 4 }
}

/// Copies a few bytes without a call of `memcpy`, which would cost more than the rest of reading a small record.
#[inline(always)]
pub(in crate::store) fn copy_short(from: &[u8], to: &mut [u8]) {
    #[inline(always)]
    fn both_ends<const N: usize>(from: &[u8], to: &mut [u8]) {
        let last = from.len() - N;
        to[..N].copy_from_slice(&from[..N]);
        to[last..last + N].copy_from_slice(&from[last..]);
    }
    let to = &mut to[..from.len()];
    match from.len() {
        0 => {}
        1 => to[0] = from[0],
        2..4 => both_ends::<2>(from, to),
        4..8 => both_ends::<4>(from, to),
        8..16 => both_ends::<8>(from, to),
        16..=32 => both_ends::<16>(from, to),
        _ => to.copy_from_slice(from),
    }
}

/// Returns the number of bytes that a mask covers, and the positions of those among them that differ.
#[inline(always)]
fn gaps(mask: u32) -> (usize, impl Iterator<Item = usize>) {
    let mut left = !mask & u32::MAX.unbounded_shr(mask.leading_zeros());
    let positions = std::iter::from_fn(move || {
        let lowest = (left != 0).then(|| left.trailing_zeros() as usize)?;
        left &= left - 1;
        Some(lowest)
    });
    (WINDOW_BYTES - mask.leading_zeros() as usize, positions)
}

/// Returns a mask of the equal bytes at the start of two values.
#[inline]
fn equal_bytes(one: &[u8], other: &[u8]) -> u32 {
    const LOW_BITS: u64 = u64::from_ne_bytes([0x7f; 8]);
    /// Multiplying by it gathers the lowest bit of each byte in the highest byte.
    const GATHER: u64 = 0x0102_0408_1020_4080;
    let Some(last) = one.len().min(other.len()).min(WINDOW_BYTES).checked_sub(8) else { return 0 };
    let mut mask = 0;
    for at in [0, last.min(8), last.min(16), last] {
        let word = |bytes: &[u8]| bytes[at..].first_chunk().map_or(0, |word| u64::from_le_bytes(*word));
        let difference = word(one) ^ word(other);
        let zeros = !(((difference & LOW_BITS) + LOW_BITS) | difference | LOW_BITS) >> 7;
        mask |= ((zeros.wrapping_mul(GATHER) >> 56) as u32) << at;
    }
    mask
}

impl Scratch {
    #[inline]
    pub(in crate::store) fn new() -> Self {
        Self([0; _])
    }

    /// Returns the diff of a value, if that is worth it.
    #[inline]
    pub(super) fn diff(&mut self, base: &[u8], value: &[u8]) -> Option<&[u8]> {
        if value.len() > MAX_DIFFED_BYTES {
            return None;
        }
        let equal = equal_bytes(base, value);
        // A single equal byte is mostly chance, and would make each read step through the bytes before it.
        let mask = equal & (equal << 1 | equal >> 1);
        let mut len = mask_bytes(base);
        if (mask.count_ones() as usize) < len + MIN_SAVED_BYTES {
            return None;
        }
        self.0[..4].copy_from_slice(&mask.to_le_bytes());
        let (covered, positions) = gaps(mask);
        for position in positions {
            self.0[len] = value[position];
            len += 1;
        }
        copy_short(&value[covered..], &mut self.0[len..]);
        Some(&self.0[..len + value.len() - covered])
    }
}

impl<'b> Value<'b> {
    #[inline]
    pub(in crate::store) fn whole(stored: &'b [u8]) -> Self {
        Self { stored, base: &[] }
    }

    /// Returns the mask of a diff, and the bytes that differ.
    #[inline(always)]
    fn parts(self) -> (u32, &'b [u8]) {
        match (self.stored, mask_bytes(self.base)) {
            ([a, b, c, d, own @ ..], 4) => (u32::from_le_bytes([*a, *b, *c, *d]), own),
            (stored, _) => (u32::from_le_bytes([stored[0], stored[1], 0, 0]), &stored[2..]),
        }
    }

    #[inline]
    pub(in crate::store) fn len(self) -> usize {
        if self.base.is_empty() {
            return self.stored.len();
        }
        let (mask, own) = self.parts();
        mask.count_ones() as usize + own.len()
    }

    #[inline(always)]
    pub(in crate::store) fn read<'s>(self, scratch: &'s mut Scratch) -> &'s [u8]
    where
        'b: 's,
    {
        if self.base.is_empty() { self.stored } else { self.expand(scratch) }
    }

    #[inline]
    fn expand(self, Scratch(value): &mut Scratch) -> &[u8] {
        let (mask, mut own) = self.parts();
        let (covered, positions) = gaps(mask);
        copy_short(&self.base[..covered], value);
        for position in positions {
            value[position] = own[0];
            own = &own[1..];
        }
        copy_short(own, &mut value[covered..]);
        &value[..covered + own.len()]
    }

    /// Passes a start of it to `test`, of at least one byte unless it is empty.
    #[inline]
    pub(in crate::store) fn starts_with(self, test: impl FnOnce(&[u8]) -> bool) -> bool {
        if self.base.is_empty() {
            return test(self.stored);
        }
        let (mask, own) = self.parts();
        test(if mask & 1 == 0 { own } else { self.base })
    }

    pub(in crate::store) fn to_cow(self) -> std::borrow::Cow<'b, [u8]> {
        if self.base.is_empty() { self.stored.into() } else { self.expand(&mut Scratch::new()).to_vec().into() }
    }
}

#[test]
fn diff_is_shorter_and_gives_the_value_back() {
    let mut random = fastrand::Rng::with_seed(1);
    let mut diffs = 0;
    for _ in 0..20_000 {
        let mut bytes =
            || -> Vec<u8> { (0..random.u8(..90)).map(|_| [0, 0, 0, 0, 0, 1, 0x80, 0xff][random.usize(..8)]).collect() };
        let (base, value) = (bytes(), bytes());
        if let Some(stored) = Scratch::new().diff(&base, &value) {
            let diff = Value { stored, base: &base };
            assert_eq!((diff.len(), &*diff.to_cow()), (value.len(), &value[..]));
            assert!(stored.len() + MIN_SAVED_BYTES <= value.len());
            diffs += 1;
        }
    }
    assert!(diffs > 2_000, "{diffs}");
}
