//! The batch number: one record that every write to an engine overwrites.
//!
//! ```text
//! 'N' "/batch" -> version:1 store:8 number:8 place:8 synced:8 crc:4      big-endian; crc as of every record
//! ```
//! The engine holds every batch of the log up to `number`. `place` is a lower bound for the write's sequence number in
//! fjall, which no checksum of fjall covers. `store` is a random id chosen when the records are created.

use std::fmt;
use std::ops::Bound::Included;
use std::ops::ControlFlow;

use crate::storage::engine::{Engine, EngineError, envelope};

/// The record's key.
pub(super) const NOTE: &[u8] = b"N/batch";
const VERSION: u8 = 1;

/// The metadata that a batch stores about itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Note {
    /// The id of its store.
    pub(super) store: u64,
    /// The batch number.
    pub(super) number: u64,
    /// A lower bound for its sequence number.
    pub(super) place: u64,
    /// The last batch that was synced before this was written.
    pub(super) synced: u64,
}

impl Note {
    /// The record's value, without its checksum.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];
        for number in [self.store, self.number, self.place, self.synced] {
            out.extend_from_slice(&number.to_be_bytes());
        }
        out
    }

    /// Reads the note of an engine without checks. It scans, because a lookup needs the tables in order of age.
    ///
    /// # Errors
    /// [`EngineError::Damaged`] if it is unreadable.
    pub(super) fn read(raw: &dyn Engine) -> Result<Option<Self>, EngineError> {
        let mut note = None;
        raw.scan((Included(NOTE), Included(NOTE)), &mut |_, record| {
            note = Some(Self::unseal(record));
            ControlFlow::Break(())
        })?;
        let unreadable = || EngineError::Damaged("the number of the last batch cannot be read".to_owned());
        note.map(|note| note.ok_or_else(unreadable)).transpose()
    }

    /// Decodes a stored record. Returns `None` if it is not a valid note.
    pub(super) fn unseal(record: &[u8]) -> Option<Self> {
        let (version, numbers) = envelope::unseal(NOTE, record)?.split_first()?;
        let (numbers, rest) = numbers.as_chunks::<8>();
        let [store, number, place, synced] = numbers else { return None };
        let [store, number, place, synced] = [store, number, place, synced].map(|bytes| u64::from_be_bytes(*bytes));
        (*version == VERSION && rest.is_empty()).then_some(Self { store, number, place, synced })
    }
}

/// A range of missing batch numbers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Missing {
    first: u64,
    last: u64,
}

impl Missing {
    /// The batches after `there`, up to and including `last`.
    pub(super) fn between(there: u64, last: u64) -> Self {
        Self { first: there + 1, last }
    }
}

impl fmt::Display for Missing {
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
    use super::{NOTE, Note};
    use crate::storage::engine::envelope;

    #[test]
    fn batch_info_round_trips_and_wrong_lengths_are_rejected() {
        let note = Note { store: 7, number: 1 << 40, place: 3, synced: 2 };
        let mut record = Vec::new();
        envelope::seal(NOTE, &note.encode(), &mut record);
        assert_eq!(Note::unseal(&record), Some(note));
        let mut longer = Vec::new();
        envelope::seal(NOTE, &[note.encode(), vec![0]].concat(), &mut longer);
        assert_eq!(Note::unseal(&longer), None);
        assert_eq!(Note::unseal(&[]), None);
    }
}
