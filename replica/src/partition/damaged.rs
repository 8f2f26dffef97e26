//! Records that cannot be read, where others may have what they held: they count as lost, never as removed.
//!
//! What was in such a cell is taken as it is from a replica that has all this one has. From one that has less, only
//! what is new can be taken: whether the rest was removed here, nobody can tell any more. Verification finds what is
//! missing then.

use std::ops::ControlFlow;

use crdt::reading;

use crate::context::Context;
use crate::error::StoreError;
use crate::model::place::{self, CellId, CellKind};
use crate::pack::key;
use crate::partition::cells::size_of;
use crate::partition::{OpenCell, OpenKey, Partition};
use crate::record::{self, KeyRecord};
use crate::store::Txn;

/// What the records of a key's cells say, read one by one.
pub(super) struct Recount {
    /// What the record of the key should say of them.
    pub(super) record: KeyRecord,
    /// How many bytes they take.
    pub(super) bytes: u64,
    /// The paths of those that cannot be read, and what is wrong with them.
    pub(super) broken: Vec<(Vec<u8>, StoreError)>,
}

impl Partition {
    /// As [`open`](Self::open); a record that does not decode counts as lost, where others may have what it held.
    pub(crate) fn open_lossy(&self, txn: &Txn<'_>, key: &[u8]) -> Result<OpenKey, StoreError> {
        match self.opened(txn, key)? {
            Err(_) if !self.is_alone() => {
                let (key, record) = (key.to_vec(), self.recount(txn, key)?.record);
                // The count of keys may be one too high then, and never too low: where it is 0 nobody looks for any.
                Ok(OpenKey { key, record, stored: true, was_present: false, digest: 0, grown: 0, is_lost: true })
            }
            opened => opened,
        }
    }

    /// As [`load_cell`](Self::load_cell); a record that does not decode counts as lost, where others may have what it
    /// held.
    pub(crate) fn load_lossy(&self, txn: &Txn<'_>, open: &OpenKey, id: CellId) -> Result<OpenCell, StoreError> {
        let loaded = self.load_cell(txn, open, id.clone());
        if loaded.is_ok() || id.kind == CellKind::Value || self.is_alone() {
            return loaded;
        }
        let path = record::cell(self.id, &open.key, &id);
        match txn.get(&path)? {
            Some(record) if key::unpack_cell(&record, &self.names).is_err() => {
                let bytes = size_of(&path, &record);
                Ok(OpenCell { stored: true, bytes, is_lost: true, ..OpenCell::absent(id) })
            }
            _ => loaded,
        }
    }

    /// Can a cell that is lost here be taken as it is from a replica with this clock?
    pub(super) fn is_restored_by(&self, cell: &OpenCell, clock: &Context) -> bool {
        cell.is_lost && clock.covers(&self.meta.clock)
    }

    /// Another replica has the same sums under the same clock: so there was nothing in the records that cannot be read here
    /// but what has been removed since, or need not be kept, and nobody would write them anew.
    pub(crate) fn drop_unreadable(&mut self, txn: &mut Txn<'_>) -> Result<(), StoreError> {
        for path in std::mem::take(&mut self.unreadable) {
            let key = record::key_in(&path)?.to_vec();
            let Some(stored) = txn.get(&path)? else { continue };
            if record::changed_key(&path).is_some() {
                let is_lost = key::unpack(&stored, &self.names).is_err();
                if is_lost && self.recount(txn, &key)?.record.cells == 0 {
                    txn.remove(path);
                }
            } else if key::unpack_cell(&stored, &self.names).is_err()
                && let Ok(mut open) = self.open(txn, &key)
            {
                open.grown -= size_of(&path, &stored);
                open.record.cells = open.record.cells.saturating_sub(1);
                txn.remove(path);
                self.close(txn, open);
            }
        }
        Ok(())
    }

    /// Reads all cells of a key that have records of their own. O(cells).
    pub(super) fn recount(&self, txn: &Txn<'_>, key: &[u8]) -> Result<Recount, StoreError> {
        let (mut actual, mut bytes, mut broken) = (KeyRecord::default(), 0, Vec::new());
        let prefix = record::cells(self.id, key);
        txn.scan(&prefix, &prefix, &mut |path, record| {
            bytes += (path.len() + record.len()) as u64;
            actual.cells += 1;
            match record::cell_in(path).and_then(|id| Ok((id, key::unpack_cell(record, &self.names)?))) {
                Ok((id, cell)) => {
                    if let Some(count) = actual.counts.of_mut(id.kind) {
                        *count += u64::from(reading::is_present(&cell.live));
                    }
                    actual.has_deadline |= id.kind == CellKind::Deadline;
                    actual.digest ^= place::of_cell(&id, &cell.live);
                }
                Err(why) => broken.push((path.to_vec(), why)),
            }
            ControlFlow::Continue(())
        })?;
        Ok(Recount { record: actual, bytes, broken })
    }
}
