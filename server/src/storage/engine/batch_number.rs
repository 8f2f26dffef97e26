//! The batch number: one record that every write to an engine overwrites.
//!
//! ```text
//! 'N' "/batch" -> version:1 store_id:8 number:8 min_seqno:8 synced:8 crc:4  big-endian; crc as of every record
//! ```
//! The engine holds every batch of the log up to `number`. `min_seqno` is a lower bound for its sequence number in
//! fjall, which no checksum of fjall covers. `store_id` is chosen at random when the records are created.

use std::fmt;
use std::ops::Bound::Included;
use std::ops::ControlFlow;

use crate::storage::engine::{Engine, EngineError, envelope};

/// The record's key.
pub(super) const BATCH_KEY: &[u8] = b"N/batch";
const VERSION: u8 = 1;

/// The metadata that a batch stores about itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct BatchInfo {
    /// The id of its store.
    pub(super) store_id: u64,
    /// The batch number.
    pub(super) number: u64,
    /// A lower bound for its sequence number.
    pub(super) min_seqno: u64,
    /// The last batch that was synced before this was written.
    pub(super) synced: u64,
}

impl BatchInfo {
    /// The record's value, without its checksum.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        for number in [self.store_id, self.number, self.min_seqno, self.synced] {
            out.extend_from_slice(&number.to_be_bytes());
        }
        out
    }

    /// Reads it from an unchecked engine. It scans, because a lookup needs the tables in order of age.
    ///
    /// # Errors
    /// [`EngineError::Damaged`] if it is unreadable.
    pub(super) fn read(raw: &dyn Engine) -> Result<Option<Self>, EngineError> {
        let mut info = None;
        raw.scan((Included(BATCH_KEY), Included(BATCH_KEY)), &mut |_, record| {
            info = Some(Self::unseal(record));
            ControlFlow::Break(())
        })?;
        let unreadable = || EngineError::Damaged("the number of the last batch cannot be read".to_owned());
        info.map(|info| info.ok_or_else(unreadable)).transpose()
    }

    /// Decodes a stored record. Returns `None` if it is invalid.
    pub(super) fn unseal(record: &[u8]) -> Option<Self> {
        let (version, numbers) = envelope::unseal(BATCH_KEY, record)?.split_first()?;
        let (numbers, rest) = numbers.as_chunks::<8>();
        let [store_id, number, min_seqno, synced] = numbers else { return None };
        let [store_id, number, min_seqno, synced] =
            [store_id, number, min_seqno, synced].map(|bytes| u64::from_be_bytes(*bytes));
        (*version == VERSION && rest.is_empty()).then_some(Self { store_id, number, min_seqno, synced })
    }
}

/// A range of missing batch numbers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MissingBatches {
    first: u64,
    last: u64,
}

impl MissingBatches {
    /// The batches after `after`, up to and including `last`.
    pub(super) fn between(after: u64, last: u64) -> Self {
        Self { first: after + 1, last }
    }
}

impl fmt::Display for MissingBatches {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first == self.last {
            write!(f, "batch {}", self.first)
        } else {
            write!(f, "batches {} to {}", self.first, self.last)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{BATCH_KEY, BatchInfo};
    use crate::storage::engine::envelope;

    #[test]
    fn batch_info_round_trips_and_wrong_lengths_are_rejected() {
        let info = BatchInfo { store_id: 7, number: 1 << 40, min_seqno: 3, synced: 2 };
        let mut record = Vec::new();
        envelope::seal(BATCH_KEY, &info.encode(), &mut record);
        assert_eq!(BatchInfo::unseal(&record), Some(info));
        let mut longer = Vec::new();
        envelope::seal(BATCH_KEY, &[info.encode(), vec![0]].concat(), &mut longer);
        assert_eq!(BatchInfo::unseal(&longer), None);
        assert_eq!(BatchInfo::unseal(&[]), None);
    }
}
