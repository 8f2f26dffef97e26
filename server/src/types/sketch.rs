//! The value of a HyperLogLog key, and the hash functions that it counts by.
//!
//! ```text
//! "HYLL" | encoding:1 | 0:3 | cached count:8 | registers  as Redis stores it: MurmurHash64A
//! "HYLLdot1" | postcard of Hll                           started by an earlier release: XXH3
//! "HYLLdot2" | postcard of Hll                           one of Redis that such a release has written: MurmurHash64A
//! "HYLLdot3" | postcard of two Hll                       MurmurHash64A and XXH3, so that it unites with either kind
//! ```
//! All have 16,384 registers and the same estimator. Registers of different hash functions cannot be joined: an element
//! would count twice.

pub(crate) mod additions;
pub(crate) mod redis_format;

use crdt::{Hll, Lattice as _};

const XXH3_MAGIC: &[u8] = b"HYLLdot1";
const MURMUR_MAGIC: &[u8] = b"HYLLdot2";
const BOTH_MAGIC: &[u8] = b"HYLLdot3";

/// The hash functions of a new sketch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hashes {
    Murmur,
    Xxh3,
    Both,
}

/// The registers of a HyperLogLog for each hash function that it counts by. It has at least one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sketch {
    murmur: Option<Hll>,
    xxh3: Option<Hll>,
}

impl Sketch {
    pub(crate) fn new(hashes: Hashes) -> Self {
        Self {
            murmur: (hashes != Hashes::Xxh3).then(Hll::default),
            xxh3: (hashes != Hashes::Murmur).then(Hll::default),
        }
    }

    pub(crate) fn parse(value: &[u8]) -> Option<Self> {
        let (murmur, xxh3) = match value.split_at_checked(XXH3_MAGIC.len())? {
            (XXH3_MAGIC, rest) => (None, Some(postcard::from_bytes(rest).ok()?)),
            (MURMUR_MAGIC, rest) => (Some(postcard::from_bytes(rest).ok()?), None),
            (BOTH_MAGIC, rest) => postcard::from_bytes(rest).ok().map(|(murmur, xxh3)| (Some(murmur), Some(xxh3)))?,
            _ => (Some(redis_format::decode(value)?), None),
        };
        Some(Self { murmur, xxh3 })
    }

    /// Returns the union of those values that are sketches.
    pub(crate) fn union<'v>(values: impl IntoIterator<Item = &'v [u8]>) -> Self {
        let mut all = Self::new(Hashes::Murmur);
        for one in values.into_iter().filter_map(Self::parse) {
            all.join(&one);
        }
        all
    }

    /// Returns a sketch of these elements, with the hash functions of this one.
    pub(crate) fn of_elements<'e>(&self, elements: impl Iterator<Item = &'e [u8]>) -> Self {
        let mut sketch = Self {
            murmur: self.murmur.as_ref().map(|_| Hll::default()),
            xxh3: self.xxh3.as_ref().map(|_| Hll::default()),
        };
        for element in elements {
            sketch.add(element);
        }
        sketch
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        // Writing into memory does not fail for such types.
        match (&self.murmur, &self.xxh3) {
            (Some(murmur), None) => Ok(redis_format::encode(murmur)),
            (Some(murmur), Some(xxh3)) => postcard::serialize_with_flavor(&(murmur, xxh3), BOTH_MAGIC.to_vec()),
            (None, xxh3) => {
                postcard::serialize_with_flavor(xxh3.as_ref().unwrap_or(&Hll::default()), XXH3_MAGIC.to_vec())
            }
        }
        .unwrap_or_default()
    }

    /// Returns it in Redis' format, if it has Redis' hash function.
    pub(crate) fn to_redis(&self) -> Option<Vec<u8>> {
        self.murmur.as_ref().map(redis_format::encode)
    }

    /// Adds an element. Returns whether that changed a register that it is counted by, and whether it changed any.
    pub(crate) fn add(&mut self, element: &[u8]) -> (bool, bool) {
        let by_murmur = self.murmur.as_mut().map(|hll| hll.add_hash(murmur(element)).is_some());
        let by_xxh3 = self.xxh3.as_mut().is_some_and(|hll| hll.add(element).is_some());
        (by_murmur.unwrap_or(by_xxh3), by_murmur == Some(true) || by_xxh3)
    }

    fn counted(&self) -> Option<&Hll> {
        self.murmur.as_ref().or(self.xxh3.as_ref())
    }

    fn is_empty(&self) -> bool {
        self.counted() == Some(&Hll::default())
    }

    /// Returns whether a union with `other` would count a shared element only once.
    pub(crate) fn can_join(&self, other: &Self) -> bool {
        let share = |one: &Option<Hll>, other: &Option<Hll>| one.is_some() && other.is_some();
        share(&self.murmur, &other.murmur) || share(&self.xxh3, &other.xxh3) || self.is_empty() || other.is_empty()
    }

    /// Keeps the hash functions that both have. Without any, the registers are joined all the same.
    pub(crate) fn join(&mut self, other: &Self) {
        if self.is_empty() {
            return self.clone_from(other);
        }
        if other.is_empty() || !self.can_join(other) {
            let own = self.murmur.iter_mut().chain(&mut self.xxh3);
            return own.zip(other.counted()).for_each(|(own, other)| own.join(other));
        }
        for (own, other) in [(&mut self.murmur, &other.murmur), (&mut self.xxh3, &other.xxh3)] {
            match (own.as_mut(), other) {
                (Some(own), Some(other)) => own.join(other),
                _ => *own = None,
            }
        }
    }

    pub(crate) fn estimate(&self) -> u64 {
        self.counted().map_or(0, Hll::estimate)
    }
}

/// Austin Appleby's MurmurHash64A, with the seed that Redis uses.
pub(crate) fn murmur(bytes: &[u8]) -> u64 {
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

    #[test]
    fn sketch_with_both_hashes_unites_with_either_kind_and_counts_shared_elements_once() {
        let of = |hashes, elements: std::ops::Range<u8>| {
            let mut sketch = Sketch::new(hashes);
            elements.for_each(|element| _ = sketch.add(&[element]));
            Sketch::parse(&sketch.to_bytes()).unwrap()
        };
        for hashes in [Hashes::Murmur, Hashes::Xxh3, Hashes::Both] {
            let mut union = of(Hashes::Both, 0..20);
            assert!(union.can_join(&of(hashes, 10..30)));
            union.join(&of(hashes, 10..30));
            assert_eq!(union, of(hashes, 0..30));
        }
        assert!(!of(Hashes::Murmur, 0..1).can_join(&of(Hashes::Xxh3, 0..1)));
    }

    #[test]
    fn sketch_round_trips_through_both_encodings_of_redis_and_is_changed_in_place_alike() {
        let mut sketch = Sketch::new(Hashes::Murmur);
        let mut encodings = std::collections::BTreeSet::new();
        for element in (0..6_000_u32).map(u32::to_be_bytes) {
            let before = (element[3] < 4).then(|| sketch.to_bytes());
            let (has_changed, _) = sketch.add(&element);
            let Some(mut before) = before else { continue };
            assert_eq!(Sketch::parse(&sketch.to_bytes()).as_ref(), Some(&sketch));
            encodings.insert(before[4]);
            if let Some(patch) = redis_format::patch_of_dense(&before, [murmur(&element)].into_iter()) {
                patch.apply(&mut before);
                assert_eq!((!patch.is_empty(), before), (has_changed, sketch.to_bytes()));
            }
        }
        assert_eq!(encodings.len(), 2);
    }

    quickcheck::quickcheck! {
        fn arbitrary_sketch_bytes_are_rejected_or_round_trip(encoding: bool, body: Vec<u8>) -> bool {
            let value = [&b"HYLL"[..], &[encoding.into()], &body].concat();
            Sketch::parse(&value).is_none_or(|sketch| Sketch::parse(&sketch.to_bytes()) == Some(sketch))
        }
    }
}
