//! Notes on the side effects of writes, for applications that send notifications.

use crate::model::place::CellId;

/// A side effect that a write had on a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteNote {
    /// The key.
    pub key: Vec<u8>,
    /// The side effect.
    pub what: Noted,
}

/// The kinds of note on a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Noted {
    /// The key had expired, and was removed.
    Ended,
    /// The number of siblings in a cell changed.
    Siblings {
        /// The cell.
        cell: CellId,
        /// The number before the write.
        before: usize,
        /// The number after the write.
        after: usize,
    },
    /// The application's own note, to be handled once its whole call has been executed.
    Own(&'static str),
}

/// The notes of a write in progress. None are taken unless writes are watched.
#[derive(Debug, Default)]
pub(in crate::partition) struct Notes(Option<Vec<WriteNote>>);

impl Notes {
    /// Creates an empty list that accepts notes.
    pub(super) fn enabled() -> Self {
        Self(Some(Vec::new()))
    }

    pub(in crate::partition) fn are_enabled(&self) -> bool {
        self.0.is_some()
    }

    pub(in crate::partition) fn add(&mut self, key: &[u8], what: Noted) {
        let Some(notes) = &mut self.0 else { return };
        // A write of several siblings is one change of their number.
        if let Noted::Siblings { cell, after, .. } = &what
            && let Some(WriteNote { key: last, what: Noted::Siblings { cell: same, after: latest, .. } }) =
                notes.last_mut()
            && last == key
            && same == cell
        {
            *latest = *after;
            return;
        }
        notes.push(WriteNote { key: key.to_vec(), what });
    }

    pub(in crate::partition) fn append(&mut self, mut others: Self) {
        if let (Some(notes), Some(others)) = (&mut self.0, &mut others.0) {
            notes.append(others);
        }
    }

    pub(in crate::partition) fn take(&mut self) -> Vec<WriteNote> {
        self.0.as_mut().map(std::mem::take).unwrap_or_default()
    }
}
