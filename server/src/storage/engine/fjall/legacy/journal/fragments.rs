//! Salvages records from a part of a journal that holds no intact batch. Every record has its own checksum
//! ([`envelope`]), so one flipped bit costs one record, however large the batch.
//!
//! Only the batch's checksum covers a removal. A removal is trusted if a damaged record explains the mismatch, or if
//! only the checksum itself is damaged.

use std::borrow::Cow;
use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

use crate::storage::engine::batch_number::{BATCH_KEY, BatchInfo};
use crate::storage::engine::envelope;
use crate::storage::engine::fjall::is_group;
use crate::storage::engine::fjall::legacy::groups::is_intact_group;
use crate::storage::engine::fjall::legacy::journal::format::{END, ITEM, Reader, SEQNO, START, TRAILER};

/// The keyspace of the records. No other is written.
const KEYSPACE: u64 = 1;
const VALUE: u64 = 0;
/// Value encodings: plain or compressed.
const PLAIN: u64 = 0;
const LZ4: u64 = 1;
/// The maximum compression ratio.
const LZ4_MAX_RATIO: usize = 256;
/// The size of a batch's trailer.
const TRAILER_BYTES: usize = 1 + 8 + TRAILER.len();

/// The salvaged items, and the losses.
#[derive(Debug, Default)]
pub(crate) struct Fragments<'b> {
    /// Intact items by key, as encoded in the journal. The later of two duplicates wins.
    items: BTreeMap<&'b [u8], &'b [u8]>,
    /// The keys of the damaged items, where they are readable.
    pub(crate) lost_keys: Vec<Vec<u8>>,
    /// The number of bytes outside intact items.
    pub(crate) lost_bytes: usize,
    /// The number of those keys whose removal could not be trusted.
    pub(crate) unverified_removals: usize,
}

struct Item<'b> {
    key: &'b [u8],
    kind: ItemKind<'b>,
    end: usize,
}

enum ItemKind<'b> {
    Record(Cow<'b, [u8]>),
    Removal,
    /// Not a valid item.
    Invalid,
}

/// Parses the item at `at`, if it looks like one.
fn item_at(bytes: &[u8], at: usize) -> Option<Item<'_>> {
    let mut reader = Reader { bytes, at };
    reader.expect_tag(ITEM)?;
    let (value_type, compression, keyspace) = (reader.number(1)?, reader.number(1)?, reader.number(8)?);
    let (key, len, stored) = (reader.len(2)?, reader.len(4)?, reader.len(4)?);
    let (key, stored) = (reader.take(key)?, reader.take(stored)?);
    // Check the ratio first, so that a damaged length cannot cause a huge allocation.
    let is_possible = len <= stored.len().saturating_mul(LZ4_MAX_RATIO);
    let decompress =
        || lz4_flex::block::decompress(stored, len).ok().filter(|value| value.len() == len).map(Cow::Owned);
    let kind = match (value_type, compression) {
        _ if keyspace != KEYSPACE || key.is_empty() => ItemKind::Invalid,
        (VALUE, PLAIN) if stored.len() == len => ItemKind::Record(Cow::Borrowed(stored)),
        (VALUE, LZ4) if is_possible => decompress().map_or(ItemKind::Invalid, ItemKind::Record),
        (1 | 2, _) if stored.is_empty() && len == 0 => ItemKind::Removal,
        _ => ItemKind::Invalid,
    };
    Some(Item { key, kind, end: reader.at })
}

/// Returns the key of the item at `at`, even if its value is cut off.
fn key_at(bytes: &[u8], at: usize) -> Option<&[u8]> {
    let mut reader = Reader { bytes, at };
    reader.expect_tag(ITEM)?;
    reader.take(2 + 8)?;
    let key_bytes = reader.len(2)?;
    reader.take(4 + 4)?;
    reader.take(key_bytes)
}

/// Returns whether an item or a batch trailer starts at `at`.
fn is_boundary(bytes: &[u8], at: usize) -> bool {
    is_trailer(bytes, at) || item_at(bytes, at).is_some_and(|item| !matches!(item.kind, ItemKind::Invalid))
}

/// Returns whether a batch trailer starts at `at`.
fn is_trailer(bytes: &[u8], at: usize) -> bool {
    let tail = bytes.get(at..).and_then(|rest| rest.get(..TRAILER_BYTES));
    tail.is_some_and(|tail| tail[0] == END && tail.ends_with(TRAILER))
}

fn is_intact(key: &[u8], record: &[u8]) -> bool {
    if is_group(key) { is_intact_group(key, record) } else { envelope::unseal(key, record).is_some() }
}

impl<'b> Fragments<'b> {
    /// Scans bytes that start where a batch should.
    pub(crate) fn of(bytes: &'b [u8]) -> Self {
        let mut fragments = Self::default();
        let mut removals = Vec::new();
        let mut at = SEQNO.end;
        // Whether an item certainly starts at `at`.
        let mut is_aligned = true;
        let mut from = SEQNO.end;
        while at < bytes.len() {
            if is_aligned && is_trailer(bytes, at) {
                let checksum = bytes[at + 1..].first_chunk().map(|chunk| u64::from_le_bytes(*chunk));
                // A bit of the checksum itself may have flipped.
                let is_batch_intact =
                    checksum.is_some_and(|stored: u64| (stored ^ xxh3_64(&bytes[from..at])).count_ones() <= 1);
                fragments.resolve_removals(&mut removals, is_batch_intact);
                at += TRAILER_BYTES;
                if bytes.get(at) == Some(&START) {
                    at += SEQNO.end;
                }
                from = at;
                continue;
            }
            let item = item_at(bytes, at);
            match &item {
                Some(Item { key, kind: ItemKind::Record(record), end }) if is_intact(key, record) => {
                    fragments.items.insert(key, &bytes[at..*end]);
                    at = *end;
                    is_aligned = true;
                }
                // Nothing else looks like a removal: a keyspace number among so many zeros.
                Some(Item { key, kind: ItemKind::Removal, end }) => {
                    removals.push((*key, &bytes[at..*end]));
                    at = *end;
                    is_aligned = true;
                }
                _ => {
                    let from = at;
                    at += 1;
                    if let Some(Item { key, end, .. }) = item.filter(|_| is_aligned) {
                        fragments.lost_keys.push(key.to_vec());
                        // Skip the value: it is client data, and may look like items.
                        is_aligned = is_boundary(bytes, end);
                        at = if is_aligned { end } else { at };
                    } else {
                        fragments.lost_keys.extend(key_at(bytes, from).filter(|_| is_aligned).map(<[u8]>::to_vec));
                        is_aligned = false;
                    }
                    fragments.lost_bytes += at - from;
                }
            }
        }
        fragments.resolve_removals(&mut removals, false);
        fragments
    }

    /// Accepts or rejects a batch's removals.
    fn resolve_removals(&mut self, removals: &mut Vec<(&'b [u8], &'b [u8])>, is_batch_intact: bool) {
        for (key, item) in removals.drain(..) {
            if is_batch_intact || self.lost_bytes > 0 {
                self.items.insert(key, item);
            } else {
                self.lost_keys.push(key.to_vec());
                self.unverified_removals += 1;
            }
        }
    }

    /// Returns the batch's info, if it survived.
    pub(crate) fn batch_info(&self) -> Option<BatchInfo> {
        let Item { kind: ItemKind::Record(record), .. } = item_at(self.items.get(BATCH_KEY)?, 0)? else { return None };
        BatchInfo::unseal(&record)
    }

    /// Returns whether any item other than the batch's info survived.
    pub(crate) fn has_records(&self) -> bool {
        self.items.keys().any(|key| *key != BATCH_KEY)
    }

    /// Encodes the surviving items as a batch with this sequence number.
    pub(crate) fn to_batch(&self, seqno: u64) -> Vec<u8> {
        let items: Vec<u8> = self.items.values().copied().flatten().copied().collect();
        let mut batch = vec![START];
        batch.extend((self.items.len() as u32).to_le_bytes());
        batch.extend(seqno.to_le_bytes());
        batch.extend(&items);
        batch.push(END);
        batch.extend(xxh3_64(&items).to_le_bytes());
        batch.extend(TRAILER);
        batch
    }
}
