//! Loads keys and cells for modification and stores them again, keeping counts, digests and rank indexes up to date.

use crate::context::Context;
use crate::digest::hash_of;
use crate::error::StoreError;
use crate::id::Dot;
use crate::model::namespace::Namespace;
use crate::model::place::{self, CellId, CellKind};
use crate::pack::key;
use crate::partition::Partition;
use crate::partition::cursor::{Cells, Listed, Records};
use crate::partition::expiry::Ttls;
use crate::partition::field_expiry::field_due_ms;
use crate::partition::rank_index::Stand;
use crate::partition::verify::Growth;
use crate::record::{self, CellState, KeyRecord};
use crate::store::Txn;

/// A key being changed: its record, and what it was like before.
pub(crate) struct OpenKey {
    pub(super) key: Vec<u8>,
    hash: u64,
    /// The path of its record; empty until that is read.
    path: Vec<u8>,
    pub(super) record: KeyRecord,
    pub(super) stored: bool,
    pub(super) was_present: bool,
    /// Its digest when it was opened.
    pub(super) digest: u64,
    /// The growth in bytes since it was opened, including its cells.
    pub(super) grown: i64,
    /// The number of its cell records when it was opened.
    cells: u64,
    /// Whether its record was unreadable, so that its value is unknown.
    pub(super) is_lost: bool,
}

impl OpenKey {
    /// Creates a key that is not stored.
    pub(super) fn absent(key: &[u8]) -> Self {
        let (hash, key, path, record) = (hash_of(key), key.to_vec(), Vec::new(), KeyRecord::default());
        Self {
            key,
            hash,
            path,
            record,
            stored: false,
            was_present: false,
            digest: 0,
            grown: 0,
            cells: 0,
            is_lost: false,
        }
    }

    /// Creates a key whose record is unreadable, from what its cells say.
    pub(super) fn lost(key: &[u8], record: KeyRecord) -> Self {
        // The key count may end up one too high, but never too low: at 0, scans are skipped.
        Self { cells: record.cells, record, stored: true, is_lost: true, ..Self::absent(key) }
    }

    fn hashed(&self) -> (&[u8], u64) {
        (&self.key, self.hash)
    }
}

/// Whether the digest of a key is needed. A read that goes to no other node saves it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Digest {
    Wanted,
    Unused,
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
    /// When it was due to be swept, if it is the TTL cell or a field.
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

    /// Returns whether a key is readable and has more than this many cells.
    pub(super) fn is_larger(&self, txn: &Txn<'_>, key: &[u8], cells: u64) -> bool {
        self.open(txn, key).is_ok_and(|open| open.record.cells > cells)
    }

    /// Opens a key. The inner error means that its record does not decode.
    pub(super) fn opened(&self, txn: &Txn<'_>, key: &[u8]) -> Result<Result<OpenKey, StoreError>, StoreError> {
        let mut open = OpenKey::absent(key);
        Ok(self.fill(txn, &mut open, Digest::Wanted)?.map(|()| open))
    }

    /// Reads the record of an absent key into it. The inner error means that the record does not decode.
    pub(super) fn fill(
        &self,
        txn: &Txn<'_>,
        open: &mut OpenKey,
        digest: Digest,
    ) -> Result<Result<(), StoreError>, StoreError> {
        let (path, mut filled) = (record::hashed_key_record(self.id, open.hashed()), Ok(()));
        txn.read(&path, &mut |stored| filled = stored.map_or(Ok(()), |it| self.fill_from(open, &path, it, digest)))?;
        open.path = path;
        Ok(filled)
    }

    fn fill_from(&self, open: &mut OpenKey, path: &[u8], stored: &[u8], digest: Digest) -> Result<(), StoreError> {
        key::unpack_into(&mut open.record, stored, &self.names)?;
        // The expiry of a key is cached by its digest.
        if digest == Digest::Wanted || open.record.has_deadline {
            open.record.add_value_digest();
        }
        (open.stored, open.grown, open.cells) = (true, -size_of(path, stored), open.record.cells);
        (open.was_present, open.digest) = (open.record.is_present(), open.record.digest);
        Ok(())
    }

    /// Opens a key whose record has been read.
    pub(super) fn open_record(&self, path: Vec<u8>, stored: &[u8]) -> Result<OpenKey, StoreError> {
        let mut open = OpenKey::absent(record::key_in(&path)?);
        self.fill_from(&mut open, &path, stored, Digest::Wanted).map(|()| OpenKey { path, ..open })
    }

    pub(crate) fn close(&mut self, txn: &mut Txn<'_>, mut open: OpenKey) {
        self.save(txn, &mut open);
    }

    /// As [`Partition::close`], without moving the key. It must not be used afterwards.
    pub(super) fn save(&mut self, txn: &mut Txn<'_>, open: &mut OpenKey) {
        open.record.residual = self.to_remember(&open.record.residual);
        let present = (open.was_present, open.record.is_present());
        if !open.record.residual.is_empty() {
            self.note_residual(txn, &open.key, None, &open.record.residual);
        }
        match present {
            (false, true) => self.meta.live_keys += 1,
            (true, false) => self.meta.live_keys = self.meta.live_keys.saturating_sub(1),
            _ => {}
        }
        let namespace = Namespace::split(&open.key).0;
        self.meta.namespaced.note(namespace, present);
        self.census.get_mut().note_change(open);
        let path = std::mem::take(&mut open.path);
        let path = if path.is_empty() { record::hashed_key_record(self.id, open.hashed()) } else { path };
        let record = (!open.record.is_nothing()).then(|| key::pack(&open.record, &mut self.names));
        let grown = open.grown + record.as_ref().map_or(0, |record| size_of(&path, record));
        let grown = Growth { bytes: grown, cells: open.record.cells as i64 - open.cells as i64 };
        self.sums.replace(&path, (open.hash, namespace), (open.digest, open.record.digest), present, grown);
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
        let (path, mut decoded) = (record::hashed_cell(self.id, open.hashed(), id), Ok(None));
        let mut decode = |record: Option<&[u8]>| {
            decoded = record.map(|it| Ok((key::unpack_cell(it, &self.names)?, size_of(&path, it)))).transpose();
        };
        match record {
            Some(record) => decode(Some(&record)),
            None => txn.read(&path, &mut decode)?,
        }
        decoded
    }

    pub(crate) fn load_cell(&self, txn: &Txn<'_>, open: &OpenKey, id: CellId) -> Result<OpenCell, StoreError> {
        self.load_listed(txn, open, (id, None))
    }

    /// Moves the cell of a string out of its key, which saves a copy of the value. The caller must store it again.
    pub(super) fn take_value(open: &mut OpenKey) -> OpenCell {
        let (state, digest) = (std::mem::take(&mut open.record.value), open.record.value_digest);
        let was_present = crdt::reading::is_present(&state.live);
        OpenCell {
            state,
            stored: true,
            was_present,
            digest,
            is_lost: open.is_lost,
            ..OpenCell::absent(CellId::value())
        }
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
        let was_present = crdt::reading::is_present(&state.live);
        let digest =
            if id.kind == CellKind::Value { open.record.value_digest } else { place::of_cell(&id, &state.live) };
        let deadline_ms = match id.kind {
            CellKind::Deadline => Ttls::of(&state.live).due_ms(),
            CellKind::Field => field_due_ms(&state.live),
            _ => None,
        };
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
        self.sums.summary.note(&open.key, &cell.state.live, &self.meta.clock);
        let digest = place::of_cell(&cell.id, &cell.state.live);
        open.record.digest ^= cell.digest ^ digest;
        if cell.id.kind == CellKind::Value {
            (open.record.value, open.record.value_digest) = (cell.state, digest);
            return;
        }
        let present = crdt::reading::is_present(&cell.state.live);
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
        if cell.id.kind == CellKind::Field {
            self.note_field_expiry(txn, (&open.key, &cell.id.name), cell.deadline_ms, field_due_ms(&cell.state.live));
        }
        open.record.cells = (open.record.cells + u64::from(keep)).saturating_sub(u64::from(cell.stored));
        let path = record::hashed_cell(self.id, open.hashed(), &cell.id);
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
