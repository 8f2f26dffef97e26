//! The byte format of the write-ahead log.
//!
//! ```text
//! segment = batch .. zeros                 file <number of its first batch>-<store id>.log
//! batch   = record .. commit
//! record  = kind:1 key_len:4 value_len:4 key value checksum:4       numbers little-endian
//! kind    = 1 put, 2 remove, 3 remove all keys with this prefix, 4 commit
//! commit  = a record whose value is number:8 synced:8               synced: the last batch synced before it
//! ```
//! Each record has its own checksum, so one flipped bit costs one record. The checksum is XXH3, seeded with the store,
//! the segment and the record's offset, so neither a moved record nor a client's value can pass for one.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::storage::engine::unreadable::used_bytes;
use crate::storage::generation::{Edit, Generation, Origin};

const PUT: u8 = 1;
const REMOVE: u8 = 2;
const REMOVE_PREFIX: u8 = 3;
const COMMIT: u8 = 4;
const HEADER_BYTES: usize = 9;
const CHECKSUM_BYTES: usize = 4;
const LONG_RECORD_BYTES: usize = 1024 * 1024;

/// A logged change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change<'a> {
    Edit(Edit<'a>),
    RemovePrefix(&'a [u8]),
}

impl Change<'_> {
    pub(crate) fn apply(self, generation: &mut Generation) {
        match self {
            Change::Edit(edit) => generation.put(edit, Origin::Edited),
            Change::RemovePrefix(prefix) => generation.remove_prefix(prefix),
        }
    }
}

/// Encoded changes whose checksums are not filled in yet. Workers encode them, and the disk thread seals them.
#[derive(Debug, Default)]
pub(crate) struct Frame(Vec<u8>);

impl Frame {
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        Self(Vec::with_capacity(bytes))
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn push(&mut self, change: Change<'_>) {
        match change {
            Change::Edit((key, Some(value))) => self.push_record(PUT, key, value),
            Change::Edit((key, None)) => self.push_record(REMOVE, key, &[]),
            Change::RemovePrefix(prefix) => self.push_record(REMOVE_PREFIX, prefix, &[]),
        }
    }

    pub(super) fn commit(&mut self, number: u64, synced: u64) {
        self.push_record(COMMIT, &[], [number.to_le_bytes(), synced.to_le_bytes()].as_flattened());
    }

    fn push_record(&mut self, kind: u8, key: &[u8], value: &[u8]) {
        let [a, b, c, d] = (key.len() as u32).to_le_bytes();
        let [e, f, g, h] = (value.len() as u32).to_le_bytes();
        self.0.reserve(HEADER_BYTES + key.len() + value.len() + CHECKSUM_BYTES);
        self.0.extend_from_slice(&[kind, a, b, c, d, e, f, g, h]);
        self.0.extend_from_slice(key);
        self.0.extend_from_slice(value);
        self.0.extend_from_slice(&[0; CHECKSUM_BYTES]);
    }

    /// Applies its changes in order.
    pub(crate) fn apply(&self, generation: &mut Generation) {
        let mut at = 0;
        while let Some((item, end)) = parse(&self.0, at) {
            if let Item::Change(change) = item {
                change.apply(generation);
            }
            at = end;
        }
    }

    /// Fills in the checksums for a position in a segment, and returns the bytes to write there.
    pub(super) fn seal(&mut self, seed: u64, offset: u64) -> &[u8] {
        let mut at = 0;
        while let Some((_, end)) = parse(&self.0, at) {
            let (record, stored) = self.0[at..end].split_at_mut(end - at - CHECKSUM_BYTES);
            stored.copy_from_slice(&checksum(record, seed.wrapping_add(offset), at));
            at = end;
        }
        debug_assert_eq!(at, self.0.len(), "a frame holds only whole records");
        &self.0
    }
}

fn checksum(record: &[u8], seed: u64, at: usize) -> [u8; CHECKSUM_BYTES] {
    (xxh3_64_with_seed(record, seed.wrapping_add(at as u64)) as u32).to_le_bytes()
}

/// A part of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Item<'a> {
    Change(Change<'a>),
    Commit {
        number: u64,
        synced: u64,
    },
    /// Bytes that are no intact record, and the key that they seem to have had.
    Unreadable(&'a [u8]),
}

/// Returns the kind of the record at `at`, the lengths of its key and value, and the bytes after those.
fn parse_header(bytes: &[u8], at: usize) -> Option<(u8, usize, usize, &[u8])> {
    let (&[kind, a, b, c, d, e, f, g, h], rest) = bytes.get(at..)?.split_first_chunk::<HEADER_BYTES>()?;
    Some((kind, u32::from_le_bytes([a, b, c, d]) as usize, u32::from_le_bytes([e, f, g, h]) as usize, rest))
}

/// Returns the record at `at` and its end, without verifying it.
fn parse(bytes: &[u8], at: usize) -> Option<(Item<'_>, usize)> {
    let (kind, key_len, value_len, rest) = parse_header(bytes, at)?;
    let (key, rest) = rest.split_at_checked(key_len)?;
    let (value, rest) = rest.split_at_checked(value_len)?;
    let item = match (kind, value.as_chunks()) {
        (PUT, _) => Item::Change(Change::Edit((key, Some(value)))),
        (REMOVE, ([], [])) => Item::Change(Change::Edit((key, None))),
        (REMOVE_PREFIX, ([], [])) => Item::Change(Change::RemovePrefix(key)),
        (COMMIT, ([number, synced], [])) => {
            Item::Commit { number: u64::from_le_bytes(*number), synced: u64::from_le_bytes(*synced) }
        }
        _ => return None,
    };
    Some((item, bytes.len() - rest.get(CHECKSUM_BYTES..)?.len()))
}

/// Iterates over the items of a segment, each with its end. It resumes after damage at the next intact record.
pub(super) fn items(bytes: &[u8], seed: u64) -> impl Iterator<Item = (Item<'_>, usize)> {
    let intact = move |at: usize| {
        let (item, end) = parse(bytes, at)?;
        let (record, stored) = bytes[at..end].split_last_chunk()?;
        (*stored == checksum(record, seed, at)).then_some((item, end))
    };
    let mut at = 0;
    let used = used_bytes(bytes);
    std::iter::from_fn(move || {
        let (item, end) = (at < used).then(|| intact(at))?.unwrap_or_else(|| {
            // Searching a long value costs a checksum for every likely header in it, so try its stated length first.
            let stated = parse(bytes, at).map(|(_, end)| end).filter(|end| end - at > LONG_RECORD_BYTES);
            let stated = stated.filter(|end| intact(*end).is_some());
            let end = stated.or_else(|| (at + 1..used).find(|from| intact(*from).is_some())).unwrap_or(used);
            let key = parse_header(bytes, at).and_then(|(_, key_len, _, rest)| rest.get(..key_len.min(end - at)));
            (Item::Unreadable(key.unwrap_or_default()), end)
        });
        at = end;
        Some((item, end))
    })
}

#[cfg(test)]
mod tests {
    use quickcheck::quickcheck;

    use super::*;

    const CHANGES: [Change<'_>; 3] =
        [Change::Edit((b"Kkey", Some(b"value"))), Change::RemovePrefix(b"C"), Change::Edit((b"Kgone", None))];

    fn sealed(seed: u64) -> Vec<u8> {
        let mut frame = Frame::default();
        CHANGES.into_iter().for_each(|change| frame.push(change));
        frame.commit(7, 5);
        frame.seal(seed, 0).to_vec()
    }

    #[test]
    fn batch_keeps_its_released_encoding_and_round_trips() {
        let bytes = sealed(1);
        assert_eq!(&bytes[..22], b"\x01\x04\0\0\0\x05\0\0\0Kkeyvalue\n\xdcd\xee");
        let expected = CHANGES.into_iter().map(Item::Change).chain([Item::Commit { number: 7, synced: 5 }]);
        let padded = [bytes, vec![0; 100]].concat();
        assert_eq!(items(&padded, 1).map(|(item, _)| item).collect::<Vec<_>>(), expected.collect::<Vec<_>>());
    }

    #[test]
    fn flipped_bit_loses_exactly_one_record() {
        let bytes = sealed(1);
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let intact: Vec<bool> = items(&flipped, 1).map(|(item, _)| !matches!(item, Item::Unreadable(_))).collect();
            assert_eq!((intact.len(), intact.iter().filter(|it| **it).count()), (4, 3), "bit {bit}");
        }
    }

    #[test]
    fn checksum_rejects_a_record_at_another_offset_or_segment() {
        let is_unreadable = |bytes: &[u8]| items(bytes, 1).all(|(item, _)| matches!(item, Item::Unreadable(_)));
        assert!(is_unreadable(&sealed(2)) && is_unreadable(&[vec![9], sealed(1)].concat()));
    }

    quickcheck! {
        fn random_bytes_never_parse_as_a_record(bytes: Vec<u8>, seed: u64) -> bool {
            let small: Vec<u8> = bytes.iter().map(|byte| byte.saturating_sub(250)).collect();
            [bytes, small].iter().all(|bytes| items(bytes, seed).all(|(item, _)| matches!(item, Item::Unreadable(_))))
        }
    }
}
