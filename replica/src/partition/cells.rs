//! Loads keys and cells for modification and stores them again, keeping counts, digests and rank indexes up to date.

use crate::context::Context;
use crate::error::StoreError;
use crate::id::Dot;
use crate::model::place::{self, CellId, CellKind};
use crate::pack::key;
use crate::partition::Partition;
use crate::partition::cursor::{Cells, Listed, Records};
use crate::partition::expiry::Ttls;
use crate::partition::rank_index::Stand;
use crate::record::{self, CellState, KeyRecord};
use crate::store::Txn;

/// A key being changed: its record, and what it was like before.
pub(crate) struct OpenKey {
    pub(super) key: Vec<u8>,
    pub(super) record: KeyRecord,
    pub(super) stored: bool,
    pub(super) was_present: bool,
    /// Its digest when it was opened.
    pub(super) digest: u64,
    /// The growth in bytes since it was opened, including its cells.
    pub(super) grown: i64,
    /// Whether its record was unreadable, so that its value is unknown.
    pub(super) is_lost: bool,
}

/// A cell being changed.
pub(crate) struct OpenCell {
    pub(super) id: CellId,
    pub(crate) state: CellState,
    pub(super) stored: bool,
    pub(super) was_present: bool,
    pub(super) digest: u64,
    /// The size of its record when it was loaded.
    pub(super) bytes: i64,
    /// When the key was due to be swept, if it is the TTL cell.
    pub(super) deadline_ms: Option<u64>,
    /// Its previous position, if the key has a rank index.
    pub(super) stood: Stand,
    /// Whether its record was unreadable, so that its contents are unknown.
    pub(super) is_lost: bool,
}

impl OpenCell {
    /// Creates a cell that is not stored.
    pub(super) fn absent(id: CellId) -> Self {
        let state = CellState::default();
        let (digest, bytes, deadline_ms, stood) = (0, 0, None, Stand::Unknown);
        Self { id, state, stored: false, was_present: false, digest, bytes, deadline_ms, stood, is_lost: false }
    }
}

/// Returns the size of a record with its path.
pub(super) fn size_of(path: &[u8], record: &[u8]) -> i64 {
    i64::try_from(path.len() + record.len()).unwrap_or(i64::MAX)
}

impl Partition {
    pub(crate) fn open(&self, txn: &Txn<'_>, key: &[u8]) -> Result<OpenKey, StoreError> {
        self.opened(txn, key)?
    }

    /// Opens a key. The inner error means that its record does not decode.
    pub(super) fn opened(&self, txn: &Txn<'_>, key: &[u8]) -> Result<Result<OpenKey, StoreError>, StoreError> {
        let path = record::key_record(self.id, key);
        Ok(self.open_record(key, &path, txn.get(&path)?.as_deref()))
    }

    /// Opens a key whose record has been read.
    pub(super) fn open_record(&self, key: &[u8], path: &[u8], stored: Option<&[u8]>) -> Result<OpenKey, StoreError> {
        let bytes = stored.map_or(0, |record| size_of(path, record));
        let record = stored.map(|bytes| key::unpack(bytes, &self.names)).transpose()?;
        let (stored, record) = (record.is_some(), record.unwrap_or_default());
        let (was_present, digest) = (record.is_present(), record.digest);
        Ok(OpenKey { key: key.to_vec(), was_present, digest, record, stored, grown: -bytes, is_lost: false })
    }

    pub(crate) fn close(&mut self, txn: &mut Txn<'_>, mut open: OpenKey) {
        open.record.residual = self.to_remember(&open.record.residual);
        if !open.record.residual.is_empty() {
            self.note_residual(txn, &open.key, None, &open.record.residual);
        }
        match (open.was_present, open.record.is_present()) {
            (false, true) => self.meta.live_keys += 1,
            (true, false) => self.meta.live_keys = self.meta.live_keys.saturating_sub(1),
            _ => {}
        }
        self.census.get_mut().note_change(&open);
        let path = record::key_record(self.id, &open.key);
        let present = (open.was_present, open.record.is_present());
        let record = (!open.record.is_nothing()).then(|| key::pack(&open.record, &mut self.names));
        let grown = open.grown + record.as_ref().map_or(0, |record| size_of(&path, record));
        self.sums.replace(&path, &open.key, (open.digest, open.record.digest), present, grown);
        match record {
            Some(record) => txn.put(path, record),
            None if open.stored => txn.remove(path),
            None => {}
        }
        self.dirty = true;
    }

    /// Loads a cell that has its own record, with the size of that record.
    pub(super) fn stored_cell(
        &self,
        txn: &Txn<'_>,
        open: &OpenKey,
        id: &CellId,
    ) -> Result<Option<(CellState, i64)>, StoreError> {
        self.decode_cell(txn, open, id, None)
    }

    /// As [`Partition::stored_cell`], without a lookup if the record is given.
    fn decode_cell(
        &self,
        txn: &Txn<'_>,
        open: &OpenKey,
        id: &CellId,
        record: Option<Vec<u8>>,
    ) -> Result<Option<(CellState, i64)>, StoreError> {
        if id.kind == CellKind::Deadline && !open.record.has_deadline {
            return Ok(None);
        }
        let path = record::cell(self.id, &open.key, id);
        let Some(record) = record.map_or_else(|| txn.get(&path), |record| Ok(Some(record)))? else { return Ok(None) };
        Ok(Some((key::unpack_cell(&record, &self.names)?, size_of(&path, &record))))
    }

    pub(crate) fn load_cell(&self, txn: &Txn<'_>, open: &OpenKey, id: CellId) -> Result<OpenCell, StoreError> {
        self.load_listed(txn, open, (id, None))
    }

    /// Loads a cell that a [`Cells`] cursor has listed.
    pub(super) fn load_listed(
        &self,
        txn: &Txn<'_>,
        open: &OpenKey,
        (id, record): Listed,
    ) -> Result<OpenCell, StoreError> {
        let stored = match id.kind {
            CellKind::Value => Some((open.record.value.clone(), 0)),
            _ => self.decode_cell(txn, open, &id, record)?,
        };
        let (stored, (state, bytes)) = (stored.is_some(), stored.unwrap_or_default());
        let (was_present, digest) = (crdt::reading::is_present(&state.live), place::of_cell(&id, &state.live));
        let deadline_ms = if id.kind == CellKind::Deadline { Ttls::of(&state.live).due_ms() } else { None };
        let is_ordered = self.orders.borrow().has(&open.key, id.kind);
        let stood = if is_ordered { Stand::of(id.kind, &state.live) } else { Stand::Unknown };
        let is_lost = id.kind == CellKind::Value && open.is_lost;
        Ok(OpenCell { id, state, stored, was_present, digest, bytes, deadline_ms, stood, is_lost })
    }

    pub(crate) fn store_cell(&mut self, txn: &mut Txn<'_>, open: &mut OpenKey, mut cell: OpenCell) {
        cell.state.residual = self.to_remember(&cell.state.residual);
        if !cell.state.residual.is_empty() {
            self.note_residual(txn, &open.key, Some(&cell.id), &cell.state.residual);
        }
        let present = crdt::reading::is_present(&cell.state.live);
        open.record.digest ^= cell.digest ^ place::of_cell(&cell.id, &cell.state.live);
        if cell.id.kind == CellKind::Value {
            open.record.value = cell.state;
            return;
        }
        if let Some(count) = open.record.counts.of_mut(cell.id.kind) {
            *count = (*count + u64::from(present)).saturating_sub(u64::from(cell.was_present));
        }
        let keep = !cell.state.is_nothing();
        if present && cell.id.kind.has_ends() {
            self.ends.get_mut().add(&open.key, cell.id.kind, &cell.id.name);
        }
        if self.orders.get_mut().may_have(&open.key) {
            let stands = Stand::of(cell.id.kind, &cell.state.live);
            self.orders.get_mut().moved(&open.key, cell.id.kind, &cell.id.name, cell.stood, stands);
        }
        if cell.id.kind == CellKind::Deadline {
            open.record.has_deadline = keep;
            self.note_expiry(txn, &open.key, cell.deadline_ms, Ttls::of(&cell.state.live).due_ms());
        }
        open.record.cells = (open.record.cells + u64::from(keep)).saturating_sub(u64::from(cell.stored));
        let path = record::cell(self.id, &open.key, &cell.id);
        open.grown -= cell.bytes;
        match (keep, cell.stored) {
            (true, _) => {
                let record = key::pack_cell(&cell.state, &mut self.names);
                open.grown += size_of(&path, &record);
                txn.put(path, record);
            }
            (false, true) => txn.remove(path),
            (false, false) => {}
        }
    }

    /// The ids of all stored cells of a key, the value's first if it has anything.
    pub(crate) fn cell_ids(&self, txn: &Txn<'_>, open: &OpenKey) -> Result<Vec<CellId>, StoreError> {
        let (mut cells, mut ids) = (Cells::new(self.id, open), Vec::new());
        while let Some((id, _)) = cells.next(txn)? {
            ids.push(id);
        }
        Ok(ids)
    }

    /// The keys that have any record, in the partition's order.
    pub(super) fn keys(&self, txn: &Txn<'_>) -> Result<Vec<Vec<u8>>, StoreError> {
        let (mut records, mut keys) = (Records::new(record::keys(self.id)), Vec::new());
        while let Some((path, _)) = records.next(txn)? {
            keys.push(record::key_in(&path)?.to_vec());
        }
        Ok(keys)
    }

    /// A cell's logical context in parts: ask it with [`causal::EventSet::contains`].
    pub(super) fn context_of<'a>(&'a self, open: &'a OpenKey, cell: &'a OpenCell) -> [&'a Context; 6] {
        let (floor, floor_residual) = match &self.inbound {
            Some(inbound) if inbound.has_passed(self.id, &open.key, &cell.id) => {
                (&inbound.floor, &inbound.floor_residual)
            }
            _ => (&self.nothing, &self.nothing),
        };
        [&self.meta.clock, &self.meta.residual, &open.record.residual, &cell.state.residual, floor, floor_residual]
    }

    pub(super) fn has_seen(&self, open: &OpenKey, cell: &OpenCell, dot: &Dot) -> bool {
        self.context_of(open, cell).iter().any(|context| context.contains(dot))
    }
}
