//! Salvages records from a part of a journal that holds no intact batch. Every record has its own checksum
//! ([`envelope`]), so one flipped bit costs one record, however large the batch.
//!
//! Only the batch's checksum covers a removal. A removal is trusted if a damaged record explains the mismatch, or if
//! only the checksum itself is damaged.

use std::borrow::Cow;
use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_64;

use crate::storage::engine::batch_number::{NOTE, Note};
use crate::storage::engine::envelope;
use crate::storage::engine::fjall::groups::{is_group, is_whole_group};
use crate::storage::engine::fjall::journal::format::{END, ITEM, Reader, SEQNO, START, TRAILER};

/// The keyspace of the records. No other is written.
const KEYSPACE: u64 = 1;
const VALUE: u64 = 0;
/// Value encodings: plain or compressed.
const PLAIN: u64 = 0;
const LZ4: u64 = 1;
/// The maximum compression ratio.
const LZ4_MOST: usize = 256;
/// The size of a batch's trailer.
const TAIL_BYTES: usize = 1 + 8 + TRAILER.len();

/// The salvaged items, and the losses.
#[derive(Debug, Default)]
pub(crate) struct Fragments<'b> {
    /// Whole items by key, each as it stands in the journal: of two with one key the later.
    items: BTreeMap<&'b [u8], &'b [u8]>,
    /// The keys of those that are not whole, as far as they can be made out.
    pub(crate) lost: Vec<Vec<u8>>,
    /// The number of bytes outside intact items.
    pub(crate) lost_bytes: usize,
    /// The number of those keys whose removal could not be trusted.
    pub(crate) removals: usize,
}

struct Item<'b> {
    key: &'b [u8],
    what: What<'b>,
    end: usize,
}

enum What<'b> {
    Record(Cow<'b, [u8]>),
    Removal,
    /// Not a valid item.
    Unclear,
}

/// The item that begins there, if it looks like one.
fn item_at(bytes: &[u8], at: usize) -> Option<Item<'_>> {
    let mut reader = Reader { bytes, at };
    reader.tag(ITEM)?;
    let (kind, packing, keyspace) = (reader.number(1)?, reader.number(1)?, reader.number(8)?);
    let (key, len, stored) = (reader.len(2)?, reader.len(4)?, reader.len(4)?);
    let (key, stored) = (reader.take(key)?, reader.take(stored)?);
    // Check the ratio first, so that a damaged length cannot cause a huge allocation.
    let is_possible = len <= stored.len().saturating_mul(LZ4_MOST);
    let unpacked = || lz4_flex::decompress(stored, len).ok().filter(|value| value.len() == len);
    let what = match (kind, packing) {
        _ if keyspace != KEYSPACE || key.is_empty() => What::Unclear,
        (VALUE, PLAIN) if stored.len() == len => What::Record(Cow::Borrowed(stored)),
        (VALUE, LZ4) if is_possible => unpacked().map_or(What::Unclear, |value| What::Record(Cow::Owned(value))),
        (1 | 2, _) if stored.is_empty() && len == 0 => What::Removal,
        _ => What::Unclear,
    };
    Some(Item { key, what, end: reader.at })
}

/// The key of the item that begins there, also if its value is cut off.
fn key_at(bytes: &[u8], at: usize) -> Option<&[u8]> {
    let mut reader = Reader { bytes, at };
    reader.tag(ITEM)?;
    reader.take(2 + 8)?;
    let key_bytes = reader.len(2)?;
    reader.take(4 + 4)?;
    reader.take(key_bytes)
}

/// Returns whether an item or a batch trailer starts at `at`.
fn is_followed(stretch: &[u8], at: usize) -> bool {
    is_tail(stretch, at) || item_at(stretch, at).is_some_and(|item| !matches!(item.what, What::Unclear))
}

/// Returns whether a batch trailer starts at `at`.
fn is_tail(stretch: &[u8], at: usize) -> bool {
    let tail = stretch.get(at..).and_then(|rest| rest.get(..TAIL_BYTES));
    tail.is_some_and(|tail| tail[0] == END && tail.ends_with(TRAILER))
}

fn is_whole(key: &[u8], record: &[u8]) -> bool {
    if is_group(key) { is_whole_group(key, record) } else { envelope::unseal(key, record).is_some() }
}

impl<'b> Fragments<'b> {
    /// Scans bytes that start where a batch should.
    pub(crate) fn of(stretch: &'b [u8]) -> Self {
        let (mut remains, mut removals) = (Self::default(), Vec::new());
        // `is_in_step`: an item certainly starts at `at`.
        let (mut at, mut is_in_step, mut from) = (SEQNO.end, true, SEQNO.end);
        while at < stretch.len() {
            if is_in_step && is_tail(stretch, at) {
                let checksum = stretch[at + 1..].first_chunk().map(|bytes| u64::from_le_bytes(*bytes));
                // A bit of the checksum itself may have flipped.
                let is_whole = checksum.is_some_and(|kept: u64| (kept ^ xxh3_64(&stretch[from..at])).count_ones() <= 1);
                remains.settle(&mut removals, is_whole);
                at += TAIL_BYTES;
                if stretch.get(at) == Some(&START) {
                    at += SEQNO.end;
                }
                from = at;
                continue;
            }
            let item = item_at(stretch, at);
            match &item {
                Some(Item { key, what: What::Record(record), end }) if is_whole(key, record) => {
                    remains.items.insert(key, &stretch[at..*end]);
                    (at, is_in_step) = (*end, true);
                }
                // Nothing else looks like a removal: a keyspace number among so many zeros.
                Some(Item { key, what: What::Removal, end }) => {
                    removals.push((*key, &stretch[at..*end]));
                    (at, is_in_step) = (*end, true);
                }
                _ => {
                    let from = at;
                    at += 1;
                    if let Some(Item { key, end, .. }) = item.filter(|_| is_in_step) {
                        remains.lost.push(key.to_vec());
                        // Skip the value: it is client data, and may look like items.
                        is_in_step = is_followed(stretch, end);
                        at = if is_in_step { end } else { at };
                    } else {
                        remains.lost.extend(key_at(stretch, from).filter(|_| is_in_step).map(<[u8]>::to_vec));
                        is_in_step = false;
                    }
                    remains.lost_bytes += at - from;
                }
            }
        }
        remains.settle(&mut removals, false);
        remains
    }

    /// Accepts or rejects a batch's removals.
    fn settle(&mut self, removals: &mut Vec<(&'b [u8], &'b [u8])>, is_whole: bool) {
        for (key, item) in removals.drain(..) {
            if is_whole || self.lost_bytes > 0 {
                self.items.insert(key, item);
            } else {
                self.lost.push(key.to_vec());
                self.removals += 1;
            }
        }
    }

    /// Returns the batch's note, if it survived.
    pub(crate) fn note(&self) -> Option<Note> {
        let Item { what: What::Record(record), .. } = item_at(self.items.get(NOTE)?, 0)? else { return None };
        Note::unseal(&record)
    }

    /// Returns whether any wanted item survived.
    pub(crate) fn has(&self, is_wanted: impl Fn(&[u8]) -> bool) -> bool {
        self.items.keys().any(|key| is_wanted(key))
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
