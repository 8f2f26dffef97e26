//! Edits of a part of a large record.

use serde::{Deserialize, Serialize};

/// Smaller records are always written whole.
pub(crate) const MIN_SPLICED_BYTES: usize = 1_024;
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
