//! The byte format of fjall 3's journals.
//!
//! ```text
//! journal = batch .. zeros          files <id>.jnl, the greatest id is written to; numbers little-endian
//! batch   = 1 items:4 seqno:8  item ..  3 xxh3(items):8 "FJL" 3
//! item    = 2 type:1 compression:1 keyspace:8 key_len:2 value_len:4 stored_len:4 key stored
//! ```

use std::ops::Range;

use xxhash_rust::xxh3::Xxh3;

use crate::storage::engine::batch_number::{BATCH_KEY, BatchInfo};

pub(super) const START: u8 = 1;
pub(super) const ITEM: u8 = 2;
pub(super) const END: u8 = 3;
pub(super) const TRAILER: &[u8] = b"FJL\x03";
/// The position of the sequence number in a batch. The items follow it.
pub(super) const SEQNO: Range<usize> = 5..13;

/// An intact batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Batch {
    pub(super) seqno: u64,
    pub(super) info: BatchInfo,
    pub(super) end: usize,
}

/// Takes bytes from the front.
pub(super) struct Reader<'b> {
    pub(super) bytes: &'b [u8],
    pub(super) at: usize,
}

impl<'b> Reader<'b> {
    pub(super) fn take(&mut self, len: usize) -> Option<&'b [u8]> {
        let end = self.at.checked_add(len)?;
        let taken = self.bytes.get(self.at..end)?;
        self.at = end;
        Some(taken)
    }

    /// A little-endian number of so many bytes.
    pub(super) fn number(&mut self, len: usize) -> Option<u64> {
        Some(self.take(len)?.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    pub(super) fn len(&mut self, bytes: usize) -> Option<usize> {
        usize::try_from(self.number(bytes)?).ok()
    }

    pub(super) fn expect_tag(&mut self, tag: u8) -> Option<()> {
        (self.number(1)? == u64::from(tag)).then_some(())
    }
}

/// Parses the batch at `at`, if it is intact and belongs to this store.
pub(super) fn batch_at(bytes: &[u8], at: usize, store_id: u64) -> Option<Batch> {
    let mut reader = Reader { bytes, at };
    reader.expect_tag(START)?;
    let items = reader.number(4)?;
    let seqno = reader.number(8)?;
    let mut hasher = Xxh3::new();
    let mut info = None;
    for _ in 0..items {
        let from = reader.at;
        reader.expect_tag(ITEM)?;
        reader.take(2 + 8)?;
        let (key, _, stored) = (reader.len(2)?, reader.len(4)?, reader.len(4)?);
        let (key, stored) = (reader.take(key)?, reader.take(stored)?);
        if key == BATCH_KEY {
            info = BatchInfo::unseal(stored);
        }
        hasher.update(&bytes[from..reader.at]);
    }
    reader.expect_tag(END)?;
    let checksum = reader.number(8)?;
    let is_intact = checksum == hasher.digest() && reader.take(TRAILER.len())? == TRAILER;
    // 0: the store id was lost with the high-water file.
    let info = info.filter(|info| is_intact && (info.store_id == store_id || store_id == 0))?;
    Some(Batch { seqno, info, end: reader.at })
}
