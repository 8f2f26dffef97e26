//! The byte format of the write-ahead log.
//!
//! ```text
//! segment = batch .. zeros                 file <number of its first batch>-<store id>.log
//! batch   = record .. commit
//! record  = kind:1 key_len:4 value_len:4 key value checksum:4       a change, as in `replica::wal`, or kind 4: commit
//! commit  = a record whose value is number:8 synced:8               synced: the last batch synced before it
//! ```
//! Each record has its own checksum, so one flipped bit costs one record. The checksum is XXH3, seeded with the store,
//! the segment and the record's offset, so neither a moved record nor a client's value can pass for one.

use replica::wal::{CHECKSUM_BYTES, Change, Changes, HEADER_BYTES, Record};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::storage::engine::unreadable::used_bytes;

const COMMIT: u8 = 4;
const LONG_RECORD_BYTES: usize = 1024 * 1024;

/// Encoded changes whose checksums are not filled in yet. Workers encode them, and the disk thread seals them.
#[derive(Debug, Default)]
pub(crate) struct Frame(pub(crate) Vec<u8>);

impl Frame {
    pub(crate) fn bytes(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn push(&mut self, change: Change<'_>) {
        change.write(&mut self.0);
    }

    pub(super) fn commit(&mut self, number: u64, synced: u64) {
        let value = [number.to_le_bytes(), synced.to_le_bytes()];
        Record { kind: COMMIT, key: &[], value: value.as_flattened() }.write(&mut self.0);
    }

    pub(crate) fn changes(&self) -> Changes<'_> {
        Changes::new(&self.0)
    }

    /// Fills in the checksums for a position in a segment, and returns the bytes to write there.
    pub(super) fn seal(&mut self, seed: u64, offset: u64) -> &[u8] {
        let mut at = 0;
        while let Some((_, len)) = Record::parse(&self.0[at..]) {
            let (record, stored) = self.0[at..at + len].split_at_mut(len - CHECKSUM_BYTES);
            stored.copy_from_slice(&checksum(record, seed.wrapping_add(offset), at));
            at += len;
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

/// Returns the key that the damaged record at the start of these bytes seems to have, up to `max_len`.
fn likely_key(bytes: &[u8], max_len: usize) -> Option<&[u8]> {
    let (&[_, a, b, c, d, ..], rest) = bytes.split_first_chunk::<HEADER_BYTES>()?;
    rest.get(..max_len.min(u32::from_le_bytes([a, b, c, d]) as usize))
}

/// Returns the record at `at` and its end, without verifying it.
fn parse(bytes: &[u8], at: usize) -> Option<(Item<'_>, usize)> {
    let (record, len) = Record::parse(bytes.get(at..)?)?;
    let item = match (record.kind, record.value.as_chunks()) {
        (COMMIT, ([number, synced], [])) => {
            Item::Commit { number: u64::from_le_bytes(*number), synced: u64::from_le_bytes(*synced) }
        }
        _ => Item::Change(record.change()?),
    };
    Some((item, at + len))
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
            (Item::Unreadable(likely_key(&bytes[at..], end - at).unwrap_or_default()), end)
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
        [Change::edit(b"Kkey", Some(b"value")), Change::remove_prefix(b"C"), Change::edit(b"Kgone", None)];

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
