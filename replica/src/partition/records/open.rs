//! Keys and cells that are loaded for modification. Each remembers its stored state, so that counts, digests and indexes
//! can be updated by the difference.

use std::collections::BTreeMap;

use crate::digest::hash_of;
use crate::history::{HistoryEntry, Intent, OldCell, Untouched};
use crate::model::place::{CellId, CellKind};
use crate::partition::indexes::ranks::SortKey;
use crate::partition::records::large_value::LargeValue;
use crate::partition::records::overlap::OverlapSearch;
use crate::record::{CellState, KeyRecord};
use crate::store::{MAX_SHARING_BYTES, shared_bytes};

/// A key being changed: its record, and its state when opened.
#[derive(Default)]
pub(crate) struct OpenKey {
    pub(in crate::partition) key: Vec<u8>,
    pub(in crate::partition) key_hash: u64,
    /// The storage key of its record; empty until that is read.
    pub(in crate::partition) path: Vec<u8>,
    pub(in crate::partition) record: KeyRecord,
    /// Set if `record` has a stub in the place of its value.
    pub(in crate::partition) large_value: Option<Box<LargeValue>>,
    pub(in crate::partition) is_stored: bool,
    /// Whether the key existed for clients when it was opened, ignoring expiry.
    pub(in crate::partition) was_present: bool,
    /// Its digest when it was opened.
    pub(in crate::partition) old_digest: u64,
    /// The growth in bytes since it was opened, including its cells.
    pub(in crate::partition) size_delta_bytes: i64,
    /// The growth in the number of its [large](count_if_large) cells.
    pub(in crate::partition) large_cells_delta: i64,
    /// The number of its cell records when it was opened.
    pub(super) old_cell_count: u64,
    /// Whether its record was unreadable, so that its value is unknown.
    pub(in crate::partition) is_damaged: bool,
    /// The purpose of the changes to it.
    pub(in crate::partition) intent: Intent,
    /// What they have touched so far, if the history keeps every write of the key.
    pub(in crate::partition) logged: Option<Box<LoggedWrite>>,
    /// The entries for its history, which are written when it is saved.
    pub(in crate::partition) entries: Vec<HistoryEntry>,
    /// Set while it is joined with the state of a replica that lacks some of this one's events.
    pub(in crate::partition) overlap: Option<Box<OverlapSearch>>,
}

/// The parts of a [`HistoryEntry`] that are collected while a key is changed.
#[derive(Default)]
pub(in crate::partition) struct LoggedWrite {
    pub(in crate::partition) cells: BTreeMap<CellId, OldCell>,
    pub(in crate::partition) is_whole: bool,
    pub(in crate::partition) sets_ttl: bool,
}

impl OpenKey {
    /// Keeps a cell as it was before the write's first event on it, if the write is logged.
    #[inline]
    pub(in crate::partition) fn log(&mut self, cell: &OpenCell) -> Option<&mut OldCell> {
        let logged = self.logged.as_mut().filter(|_| cell.id.kind != CellKind::Deadline)?;
        let old = || OldCell::new(cell.id.clone(), cell.state.live.clone());
        let old = logged.cells.entry(cell.id.clone()).or_insert_with(old);
        old.untouched = Untouched::Nothing;
        Some(old)
    }

    /// Keeps the further changes out of the history, because they displace nothing that a client has written only once.
    pub(in crate::partition) fn stop_history(&mut self) {
        self.intent = Intent::Upkeep;
        self.logged = None;
    }

    /// Creates a key that is not stored.
    pub(in crate::partition) fn absent(key: &[u8]) -> Self {
        Self { key_hash: hash_of(key), key: key.to_vec(), ..Self::default() }
    }

    /// Creates a key whose record is unreadable, from a recount of its cells.
    pub(in crate::partition) fn damaged(key: &[u8], record: KeyRecord) -> Self {
        // The key count may end up one too high, but never too low: at 0, scans are skipped.
        Self { old_cell_count: record.cell_count, record, is_stored: true, is_damaged: true, ..Self::absent(key) }
    }

    /// Puts a large value in the place of its stub. Code that reads the bytes of the value must call this first.
    pub(in crate::partition) fn restore_value(&mut self) {
        if let Some(large) = self.large_value.take() {
            large.restore(&mut self.record.value.live);
        }
    }

    pub(in crate::partition) fn hashed(&self) -> (&[u8], u64) {
        (&self.key, self.key_hash)
    }
}

/// Whether the digest of a key is needed. A purely local read skips computing it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::partition) enum Digest {
    Wanted,
    Unused,
}

/// A cell being changed.
pub(crate) struct OpenCell {
    pub(in crate::partition) id: CellId,
    pub(crate) state: CellState,
    pub(in crate::partition) is_stored: bool,
    /// Whether it held a value or member when it was loaded, ignoring expiry.
    pub(in crate::partition) was_present: bool,
    /// Its digest when it was loaded.
    pub(in crate::partition) old_digest: u64,
    /// The size of its record when it was loaded.
    pub(in crate::partition) old_bytes: i64,
    /// Its time in the expiry index when it was loaded, if it is a key's TTL or a hash field.
    pub(in crate::partition) old_expiry_ms: Option<u64>,
    /// Its position in the key's in-memory sorted index when it was loaded, if there is such an index.
    pub(in crate::partition) old_sort_key: SortKey,
    /// Whether its record was unreadable, so that its contents are unknown.
    pub(in crate::partition) is_damaged: bool,
}

impl OpenCell {
    /// Creates a cell that is not stored.
    pub(in crate::partition) fn absent(id: CellId) -> Self {
        Self {
            id,
            state: CellState::default(),
            is_stored: false,
            was_present: false,
            old_digest: 0,
            old_bytes: 0,
            old_expiry_ms: None,
            old_sort_key: SortKey::Unknown,
            is_damaged: false,
        }
    }
}

/// Returns the size of a record with its path.
pub(in crate::partition) fn size_of(path: &[u8], record: &[u8]) -> i64 {
    i64::try_from(path.len() + record.len()).unwrap_or(i64::MAX)
}

/// Returns 1 for a cell that is too large to share bytes in the table.
#[inline]
pub(in crate::partition) fn count_if_large(size: i64) -> i64 {
    i64::from(size > MAX_SHARING_BYTES as i64)
}

/// The change in the size of a key.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::partition) struct Growth {
    pub(in crate::partition) bytes: i64,
    pub(in crate::partition) cells: i64,
    /// The part of `bytes` that takes no memory in the table.
    pub(in crate::partition) shared_bytes: i64,
}

impl Growth {
    /// Takes the path of the key's record, its growth in bytes and in large cells, and its number of cells before and after.
    #[inline]
    pub(in crate::partition) fn new(path: &[u8], bytes: i64, large_cells: i64, old_cells: u64, new_cells: u64) -> Self {
        let sharing_cells = new_cells.saturating_sub(1) as i64 - old_cells.saturating_sub(1) as i64;
        Self {
            bytes,
            cells: new_cells as i64 - old_cells as i64,
            shared_bytes: (sharing_cells - large_cells) * shared_bytes(path.len()) as i64,
        }
    }
}
