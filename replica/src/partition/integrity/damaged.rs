//! Handles unreadable records that other replicas may have. They count as lost, never as removed.
//!
//! A lost cell is copied as it is from a replica whose clock covers this one's. From any other replica only new dots
//! are taken, because the rest may have been removed here. Verification then finds what is still missing.

use std::ops::ControlFlow;

use crdt::reading;

use crate::error::StoreError;
use crate::id::Cell;
use crate::model::place::{self, CellId, CellKind};
use crate::pack::key;
use crate::partition::Partition;
use crate::partition::records::open::{OpenCell, OpenKey, count_if_large, size_of};
use crate::record::{self, KeyRecord};
use crate::store::{IN_DAMAGED_BLOCK, Txn};
use crate::vector_clock::Context;

/// Totals computed by reading every cell of a key.
#[derive(Default)]
pub(in crate::partition) struct Recount {
    /// A key record whose counts and digest are recomputed from the stored elements.
    pub(in crate::partition) record: KeyRecord,
    /// The total size of the records that were read.
    pub(in crate::partition) bytes: u64,
    pub(in crate::partition) large_cells: i64,
    /// The storage keys of the undecodable records, with their errors.
    pub(super) damaged_cells: Vec<(Vec<u8>, StoreError)>,
}

impl Partition {
    /// As [`open`](Self::open), but an undecodable record counts as lost, unless this is the only node.
    pub(crate) fn open_lossy(&self, txn: &Txn<'_>, key: &[u8]) -> Result<OpenKey, StoreError> {
        match self.try_open(txn, key)? {
            Err(_) if !self.is_alone() => Ok(OpenKey::damaged(key, self.recount(txn, key)?.record)),
            opened => opened,
        }
    }

    /// As [`load_cell`](Self::load_cell), but an undecodable record counts as lost, unless this is the only node.
    pub(crate) fn load_lossy(&self, txn: &Txn<'_>, open: &OpenKey, id: CellId) -> Result<OpenCell, StoreError> {
        let loaded = self.load_cell(txn, open, id.clone());
        if loaded.is_ok() || id.kind == CellKind::Value || self.is_alone() {
            return loaded;
        }
        let path = record::cell(self.id, &open.key, &id);
        match txn.get(&path)? {
            Some(record) if record == IN_DAMAGED_BLOCK => Ok(OpenCell { is_damaged: true, ..OpenCell::absent(id) }),
            Some(record) if key::unpack_cell(&record, &self.actors).is_err() => {
                let old_bytes = size_of(&path, &record);
                Ok(OpenCell { is_stored: true, old_bytes, is_damaged: true, ..OpenCell::absent(id) })
            }
            _ => loaded,
        }
    }

    /// Returns whether a lost cell can be copied as it is from a replica with this clock.
    pub(in crate::partition) fn is_restored_by(&self, cell: &OpenCell, clock: &Context) -> bool {
        cell.is_damaged && clock.covers(&self.meta.clock)
    }

    /// Deletes unreadable records once another replica has the same checksums under the same clock. They then held
    /// nothing that is still needed, and no repair would overwrite them.
    pub(crate) fn drop_damaged(&mut self, txn: &mut Txn<'_>) -> Result<(), StoreError> {
        for path in std::mem::take(&mut self.damage.unreadable_paths) {
            let key = record::key_in(&path)?.to_vec();
            let Some(stored) = txn.get(&path)? else { continue };
            if record::changed_key(&path).is_some() {
                let is_damaged = key::unpack(&stored, &self.actors).is_err();
                if is_damaged && self.recount(txn, &key)?.record.cell_count == 0 {
                    txn.remove(&path);
                }
            } else if key::unpack_cell(&stored, &self.actors).is_err()
                && let Ok(mut open) = self.open(txn, &key)
            {
                open.size_delta_bytes -= size_of(&path, &stored);
                open.large_cells_delta -= count_if_large(size_of(&path, &stored));
                open.record.cell_count = open.record.cell_count.saturating_sub(1);
                txn.remove(&path);
                self.close(txn, open);
            }
        }
        Ok(())
    }

    /// Reads all cells of a key that have records of their own. O(cells).
    pub(super) fn recount(&self, txn: &Txn<'_>, key: &[u8]) -> Result<Recount, StoreError> {
        self.recount_with(txn, key, |_| ())
    }

    /// As [`recount`](Self::recount), showing each cell to `visit`.
    pub(super) fn recount_with(
        &self,
        txn: &Txn<'_>,
        key: &[u8],
        mut visit: impl FnMut(&Cell),
    ) -> Result<Recount, StoreError> {
        let mut actual = KeyRecord::default();
        let mut bytes = 0;
        let mut large_cells = 0;
        let mut damaged_cells = Vec::new();
        let prefix = record::cells(self.id, key);
        txn.scan_stored(&prefix, &prefix, &mut |path, record| {
            bytes += (path.len() + record.len()) as u64;
            large_cells += count_if_large(size_of(path, record));
            actual.cell_count += 1;
            match record::cell_in(path).and_then(|id| Ok((id, key::unpack_cell(record, &self.actors)?))) {
                Ok((id, cell)) => {
                    if let Some(count) = actual.live_cells_by_kind.of_mut(id.kind) {
                        *count += u64::from(reading::is_present(&cell.live));
                    }
                    visit(&cell.live);
                    self.index_scrubbed_cell(key, id.kind, &cell.live);
                    actual.has_ttl |= id.kind == CellKind::Deadline;
                    actual.digest ^= place::cell_digest(&id, &cell.live);
                }
                Err(why) => damaged_cells.push((path.to_vec(), why)),
            }
            ControlFlow::Continue(())
        })?;
        Ok(Recount { record: actual, bytes, large_cells, damaged_cells })
    }
}
