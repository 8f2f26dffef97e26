//! The value of a HyperLogLog key, and the hash function that it counts by.
//!
//! ```text
//! "HYLLdot1" | postcard of Hll                           started here: XXH3
//! "HYLL" | encoding:1 | 0:3 | cached count:8 | registers  as Redis stores it: MurmurHash64A
//! "HYLLdot2" | postcard of Hll                           one of Redis after a write here: MurmurHash64A
//! ```
//! Both have 16,384 registers and the same estimator. A sketch keeps its hash function, so an element that Redis has
//! counted is not counted again.

use crdt::{Hll, Lattice as _};

const XXH3_MAGIC: &[u8] = b"HYLLdot1";
const MURMUR_MAGIC: &[u8] = b"HYLLdot2";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Hash {
    #[default]
    Xxh3,
    Murmur,
}

/// A HyperLogLog with its hash function.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Sketch {
    hll: Hll,
    hash: Hash,
}

impl Sketch {
    pub(super) fn parse(value: &[u8]) -> Option<Self> {
        let decoded = |magic, hash| Some(Self { hll: postcard::from_bytes(value.strip_prefix(magic)?).ok()?, hash });
        let of_redis = || from_redis(value).map(|hll| Self { hll, hash: Hash::Murmur });
        decoded(XXH3_MAGIC, Hash::Xxh3).or_else(|| decoded(MURMUR_MAGIC, Hash::Murmur)).or_else(of_redis)
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let magic = if self.hash == Hash::Xxh3 { XXH3_MAGIC } else { MURMUR_MAGIC };
        // Writing into memory does not fail for such types.
        [magic, &postcard::to_allocvec(&self.hll).unwrap_or_default()].concat()
    }

    /// Adds an element; says whether that changed a register.
    pub(super) fn add(&mut self, element: &[u8]) -> bool {
        match self.hash {
            Hash::Xxh3 => self.hll.add(element).is_some(),
            Hash::Murmur => self.hll.add_hash(murmur(element)).is_some(),
        }
    }

    /// Returns whether a union with `other` would count a shared element only once.
    pub(super) fn can_join(&self, other: &Self) -> bool {
        self.hash == other.hash || [self, other].iter().any(|it| it.hll == Hll::default())
    }

    pub(super) fn join(&mut self, other: &Self) {
        if self.hll == Hll::default() {
            self.hash = other.hash;
        }
        self.hll.join(&other.hll);
    }

    pub(super) fn estimate(&self) -> u64 {
        self.hll.estimate()
    }
}

/// Returns whether the value is a HyperLogLog in Redis' format.
pub(crate) fn is_redis_sketch(value: &[u8]) -> bool {
    from_redis(value).is_some()
}

fn from_redis(value: &[u8]) -> Option<Hll> {
    match value.strip_prefix(b"HYLL")?.split_at_checked(12)? {
        // Dense: six bits a register, least significant bit first.
        ([0, ..], registers) if registers.len() == 12_288 => {
            let four = |[low, middle, high]: &[u8; 3]| {
                let bits = u32::from_le_bytes([*low, *middle, *high, 0]);
                [0, 6, 12, 18].map(|shift| (bits >> shift & 63) as u8)
            };
            Hll::from_registers(registers.as_chunks().0.iter().flat_map(four))
        }
        // Sparse: runs of equal registers.
        ([1, ..], mut rest) => {
            let runs = std::iter::from_fn(|| {
                let (rank, count, after) = match rest {
                    [] => return None,
                    [short @ 0..0x40, after @ ..] => (0, usize::from(*short), after),
                    [high @ 0x40..0x80, low, after @ ..] => {
                        (0, usize::from(u16::from_be_bytes([high & 0x3f, *low])), after)
                    }
                    [value @ 0x80..=0xff, after @ ..] => ((value >> 2 & 31) + 1, usize::from(value & 3), after),
                    // Cut off within a run: no register holds this.
                    [_, after @ ..] => (u8::MAX, 0, after),
                };
                rest = after;
                Some(std::iter::repeat_n(rank, count + 1))
            });
            Hll::from_registers(runs.flatten())
        }
        _ => None,
    }
}

/// Austin Appleby's MurmurHash64A, with the seed that Redis uses.
fn murmur(bytes: &[u8]) -> u64 {
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    let fold = |word: u64| word ^ (word >> 47);
    let (words, tail) = bytes.as_chunks();
    let mut hash = 0xadc8_3b19 ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    for word in words {
        hash = (hash ^ fold(u64::from_le_bytes(*word).wrapping_mul(FACTOR)).wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
    }
    if !tail.is_empty() {
        hash = (hash ^ tail.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte))).wrapping_mul(FACTOR);
    }
    fold(fold(hash).wrapping_mul(FACTOR))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sparse_redis_sketch_parses_only_if_its_runs_cover_every_register() {
        let with =
            |runs: &[u8]| Sketch::parse(&[b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\0", runs].concat()).map(|it| it.estimate());
        assert_eq!(with(&[0x7f, 0xff]), Some(0));
        assert_eq!(with(&[0x81, 0x7f, 0xfd]), Some(2));
        for wrong in [&[][..], &[0x7f], &[0x7f, 0xfe], &[0x7f, 0xff, 0], &[0x7f, 0xfe, 0x40], &[0x7f, 0xff, 0x80]] {
            assert_eq!(with(wrong), None, "{wrong:?}");
        }
        assert_eq!(Sketch::parse(b"HYLLAND"), None);
    }

    quickcheck::quickcheck! {
        fn arbitrary_sketch_bytes_are_rejected_or_round_trip(encoding: bool, body: Vec<u8>) -> bool {
            let value = [&b"HYLL"[..], &[encoding.into()], &body].concat();
            Sketch::parse(&value).is_none_or(|sketch| Sketch::parse(&sketch.to_bytes()) == Some(sketch))
        }
    }
}
