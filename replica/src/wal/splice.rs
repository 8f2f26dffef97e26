//! Edits of a part of a large record, or of a block of cells.

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

/// Smaller records are always written whole.
pub(crate) const MIN_SPLICED_BYTES: usize = 1_024;
/// So are smaller blocks.
pub(crate) const MIN_SPLICED_BLOCK_BYTES: usize = 64;
/// A record's length has 32 bits.
const MAX_RECORD_BYTES: usize = u32::MAX as usize;

/// Replaces `removed` bytes at an offset with zeros, and then `bytes`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Splice {
    pub(crate) at: usize,
    pub(crate) removed: usize,
    pub(crate) zeros: usize,
    #[serde(with = "serde_bytes")]
    pub(crate) bytes: Vec<u8>,
}

impl Splice {
    /// Applies it to the record that begins at `start`. Returns the splice that undoes it, or `None` if it is out of range.
    pub(crate) fn apply(&self, buffer: &mut Vec<u8>, start: usize) -> Option<Self> {
        let from = start.checked_add(self.at)?;
        let old_end = from.checked_add(self.removed)?;
        let old = buffer.get(from..old_end)?.to_vec();
        let inserted = self.zeros.checked_add(self.bytes.len()).filter(|len| *len <= MAX_RECORD_BYTES)?;
        if inserted != self.removed {
            let old_len = buffer.len();
            let new_len = old_len - self.removed + inserted;
            if new_len > buffer.capacity() {
                buffer.reserve_exact(new_len - old_len + old_len / 16);
            }
            buffer.resize(old_len.max(new_len), 0);
            buffer.copy_within(old_end..old_len, from + inserted);
            buffer.truncate(new_len);
        }
        let (zeros, bytes) = buffer[from..from + inserted].split_at_mut(self.zeros);
        zeros.fill(0);
        bytes.copy_from_slice(&self.bytes);
        Some(Self { at: self.at, removed: inserted, zeros: 0, bytes: old })
    }
}

/// The splices of one write, in order.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Splices {
    /// The start of the record that they are for. It has the record's dot and digest, so it tells whether a damaged log has lost a write.
    #[serde(with = "serde_bytes")]
    pub(crate) old_head: Vec<u8>,
    pub(crate) all: Vec<Splice>,
}

/// The number of bytes at each end of a block that its edits have left alone.
///
/// ```text
/// splice = checksum:4 head:2 tail:2  the bytes between them       little-endian; the checksum is of the block before
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Unchanged {
    pub(crate) head: usize,
    pub(crate) tail: usize,
}

impl Unchanged {
    const BYTES: usize = 8;

    /// Returns the splice from one block to the other, if that is worth it.
    #[inline]
    pub(crate) fn splice(self, old: &[u8], new: &[u8]) -> Option<SmallVec<[u8; 128]>> {
        (old.len() >= MIN_SPLICED_BLOCK_BYTES && self.head + self.tail > Self::BYTES).then(|| {
            let mut splice = SmallVec::from_slice(&(xxh3_64(old) as u32).to_le_bytes());
            splice.extend_from_slice([self.head, self.tail].map(|len| (len as u16).to_le_bytes()).as_flattened());
            splice.extend_from_slice(&new[self.head..new.len() - self.tail]);
            splice
        })
    }

    /// Applies a splice. Returns `None` if it is for another block, because a damaged log has lost a write.
    pub(crate) fn apply(splice: &[u8], block: &mut Vec<u8>) -> Option<()> {
        let (&[checksum @ .., a, b, c, d], between) = splice.split_first_chunk::<{ Self::BYTES }>()?;
        let [head, tail] = [[a, b], [c, d]].map(|len| usize::from(u16::from_le_bytes(len)));
        let is_for_block = u32::from_le_bytes(checksum) == xxh3_64(block) as u32 && head + tail <= block.len();
        is_for_block.then(|| drop(block.splice(head..block.len() - tail, between.iter().copied())))
    }
}
