//! Loads keys and cells for modification and stores them again, keeping counts, digests and rank indexes up to date.

use crate::error::StoreError;
use crate::id::Dot;
use crate::model::feed;
use crate::model::namespace::Namespace;
use crate::model::place::{self, CellId, CellKind};
use crate::pack::key;
use crate::partition::Partition;
use crate::partition::expiry::hide::{Ttls, field_due_ms};
use crate::partition::indexes::conflicts::{is_candidate, may_have_siblings};
use crate::partition::indexes::ranks::SortKey;
use crate::partition::records::cursor::{CellCursor, Listed, RecordCursor};
use crate::partition::records::large_value::LargeValue;
use crate::partition::records::open::{Digest, Growth, OpenCell, OpenKey, count_if_large, size_of};
use crate::record::{self, CellState};
use crate::store::{Hint, Txn};
use crate::vector_clock::Context;
use crate::wal::splice::MIN_SPLICED_BYTES;

/// A key that has changed. Each pair has the state before and after.
pub(in crate::partition) struct KeyChange<'k> {
    /// The key and its hash.
    pub(in crate::partition) key: (&'k [u8], u64),
    pub(in crate::partition) path: &'k [u8],
    pub(in crate::partition) has_ttl: bool,
    /// Whether it has several types, or a document.
    pub(in crate::partition) may_conflict: bool,
    pub(in crate::partition) is_present: (bool, bool),
    pub(in crate::partition) digests: (u64, u64),
    pub(in crate::partition) growth: Growth,
}

impl Partition {
    pub(crate) fn open(&self, txn: &Txn<'_>, key: &[u8]) -> Result<OpenKey, StoreError> {
        self.try_open(txn, key)?
    }

    /// As [`Partition::open`], with a [stub](crate::partition::records::large_value) for a large value.
    pub(in crate::partition) fn open_with_stub(&self, txn: &Txn<'_>, key: &[u8]) -> Result<OpenKey, StoreError> {
        let mut open = OpenKey::absent(key);
        self.load_key(txn, &mut open, Digest::Wanted)??;
        Ok(open)
    }

    /// Returns whether a key is readable and has more than this many cells.
    pub(in crate::partition) fn has_more_cells(&self, txn: &Txn<'_>, key: &[u8], cells: u64) -> bool {
        self.open_with_stub(txn, key).is_ok_and(|open| open.record.cell_count > cells)
    }

    /// Opens a key. The inner error means that its record does not decode.
    pub(in crate::partition) fn try_open(
        &self,
        txn: &Txn<'_>,
        key: &[u8],
    ) -> Result<Result<OpenKey, StoreError>, StoreError> {
        let mut open = OpenKey::absent(key);
        Ok(self.load_key(txn, &mut open, Digest::Wanted)?.map(|()| {
            open.restore_value();
            open
        }))
    }

    /// Reads the record of an absent key into it, with a stub for a large value. The inner error means that the record does not decode.
    pub(in crate::partition) fn load_key(
        &self,
        txn: &Txn<'_>,
        open: &mut OpenKey,
        digest: Digest,
    ) -> Result<Result<(), StoreError>, StoreError> {
        let path = record::hashed_key_record(self.id, open.hashed());
        let mut decoded = Ok(());
        txn.read(&path, |stored| {
            let Some(stored) = stored else { return };
            if stored.len() > MIN_SPLICED_BYTES
                && let Some(large) = LargeValue::find(txn, &path, &self.actors)
            {
                decoded = self.decode_key(open, &path, &large.short_record(), digest);
                open.size_delta_bytes = -size_of(&path, stored);
                open.large_value = Some(Box::new(large));
            } else {
                decoded = self.decode_key(open, &path, stored, digest);
            }
        })?;
        open.path = path;
        Ok(decoded)
    }

    fn decode_key(&self, open: &mut OpenKey, path: &[u8], stored: &[u8], digest: Digest) -> Result<(), StoreError> {
        key::unpack_into(&mut open.record, stored, &self.actors)?;
        // The expiry of a key is cached by its digest.
        if digest == Digest::Wanted || open.record.has_ttl {
            open.record.add_value_digest();
        }
        open.is_stored = true;
        open.size_delta_bytes = -size_of(path, stored);
        open.old_cell_count = open.record.cell_count;
        open.was_present = open.record.is_present();
        open.old_digest = open.record.digest;
        Ok(())
    }

    /// Opens a key whose record has been read.
    pub(in crate::partition) fn open_record(&self, path: Vec<u8>, stored: &[u8]) -> Result<OpenKey, StoreError> {
        let mut open = OpenKey::absent(record::key_in(&path)?);
        self.decode_key(&mut open, &path, stored, Digest::Wanted).map(|()| OpenKey { path, ..open })
    }

    pub(crate) fn close(&mut self, txn: &mut Txn<'_>, mut open: OpenKey) {
        self.save(txn, &mut open);
    }

    /// As [`Partition::close`], without moving the key. It must not be used afterwards.
    pub(in crate::partition) fn save(&mut self, txn: &mut Txn<'_>, open: &mut OpenKey) {
        open.record.residual = self.residual_to_keep(&open.record.residual);
        if !open.record.residual.is_empty() {
            self.index_residual(txn, &open.key, None, &open.record.residual);
        }
        let path = std::mem::take(&mut open.path);
        let path = if path.is_empty() { record::hashed_key_record(self.id, open.hashed()) } else { path };
        let mut record = (!open.record.is_empty()).then(|| key::pack(&open.record, &mut self.actors));
        let mut spliced = None;
        if let Some(short) = &record
            && let Some(large) = open.large_value.take_if(|large| open.record.value.live.get(&large.dot).is_some())
        {
            if let Some(stub) = key::only_value(short, &self.actors) {
                spliced = Some(large.into_splices(short, &stub));
            } else {
                large.restore(&mut open.record.value.live);
                record = Some(key::pack(&open.record, &mut self.actors));
            }
        }
        let record_len = spliced.as_ref().map(|(_, len)| *len).or(record.as_ref().map(Vec::len));
        let grown = open.size_delta_bytes + record_len.map_or(0, |len| (path.len() + len) as i64);
        let mut growth = Growth::new(&path, grown, open.large_cells_delta, open.old_cell_count, open.record.cell_count);
        if open.key == feed::RETRACTIONS {
            self.has_new_retractions = record.is_some();
            growth = Growth::default();
        }
        self.count_change(
            txn,
            &KeyChange {
                key: open.hashed(),
                path: &path,
                has_ttl: open.record.has_ttl,
                may_conflict: is_candidate(&open.record),
                is_present: (open.was_present, open.record.is_present()),
                digests: (open.old_digest, open.record.digest),
                growth,
            },
        );
        match (record, spliced) {
            (_, Some((splices, _))) => txn.splice(&path, &splices),
            (Some(record), None) => txn.put(&path, &record),
            (None, None) if open.is_stored => txn.remove(&path),
            (None, None) => {}
        }
    }

    /// Updates the counts and checksums, before the record of a changed key is stored.
    #[inline]
    pub(in crate::partition) fn count_change(&mut self, txn: &mut Txn<'_>, change: &KeyChange<'_>) {
        let KeyChange { key: (key, hash), is_present: (was_present, is_present), .. } = *change;
        let namespace = Namespace::split(key).0;
        if was_present != is_present {
            self.meta.count_key(namespace, is_present);
            txn.log_counts(self.id, self.meta.live_keys, &self.meta.keys_by_namespace.0);
        }
        if change.may_conflict {
            self.caches.conflicts.get_mut().add(key);
        }
        if key == feed::HISTORY {
            self.history.may_exist = true;
            self.history.grown_bytes += change.growth.bytes;
        }
        self.caches.expired_keys.get_mut().note_change(change.key, change.has_ttl);
        self.checksums.update_key(change.path, (hash, namespace), change.digests, change.is_present, change.growth);
        self.is_dirty = true;
    }

    /// Loads a cell that has its own record, with the size of that record.
    pub(in crate::partition) fn stored_cell(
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
        if id.kind == CellKind::Deadline && !open.record.has_ttl {
            return Ok(None);
        }
        let path = record::hashed_cell(self.id, open.hashed(), id);
        let mut decoded = Ok(None);
        let mut decode = |record: Option<&[u8]>| {
            decoded = record.map(|it| Ok((key::unpack_cell(it, &self.actors)?, size_of(&path, it)))).transpose();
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
    pub(in crate::partition) fn take_value(open: &mut OpenKey) -> OpenCell {
        let state = std::mem::take(&mut open.record.value);
        let old_digest = open.record.value_digest;
        let was_present = crdt::reading::is_present(&state.live);
        OpenCell {
            state,
            is_stored: true,
            was_present,
            old_digest,
            is_damaged: open.is_damaged,
            ..OpenCell::absent(CellId::value())
        }
    }

    /// Loads a cell that a [`CellCursor`] has listed.
    pub(in crate::partition) fn load_listed(
        &self,
        txn: &Txn<'_>,
        open: &OpenKey,
        (id, record): Listed,
    ) -> Result<OpenCell, StoreError> {
        let stored = match id.kind {
            CellKind::Value => Some((open.record.value.clone(), 0)),
            _ => self.decode_cell(txn, open, &id, record)?,
        };
        let is_stored = stored.is_some();
        let (state, old_bytes) = stored.unwrap_or_default();
        let was_present = crdt::reading::is_present(&state.live);
        let old_digest =
            if id.kind == CellKind::Value { open.record.value_digest } else { place::cell_digest(&id, &state.live) };
        let expiry_ms = match id.kind {
            CellKind::Deadline => Ttls::of(&state.live).due_ms(),
            CellKind::Field => field_due_ms(&state.live),
            _ => None,
        };
        let is_indexed = self.caches.rank_indexes.borrow().has(&open.key, id.kind);
        let old_sort_key = if is_indexed { SortKey::of(id.kind, &state.live) } else { SortKey::Unknown };
        let is_damaged = id.kind == CellKind::Value && open.is_damaged;
        Ok(OpenCell {
            id,
            state,
            is_stored,
            was_present,
            old_digest,
            old_bytes,
            old_expiry_ms: expiry_ms,
            old_sort_key,
            is_damaged,
        })
    }

    pub(crate) fn store_cell(&mut self, txn: &mut Txn<'_>, open: &mut OpenKey, mut cell: OpenCell) {
        cell.state.residual = self.residual_to_keep(&cell.state.residual);
        if !cell.state.residual.is_empty() {
            self.index_residual(txn, &open.key, Some(&cell.id), &cell.state.residual);
        }
        self.review_resets(txn, &open.key, &cell);
        self.checksums.cell_summary.add(open.key_hash, &cell.state.live, &self.meta.clock);
        if may_have_siblings(cell.id.kind, &cell.state.live) {
            self.caches.conflicts.get_mut().add(&open.key);
        }
        for term in cell.state.live.iter().filter_map(|(dot, entry)| crdt::rules::Label::term(dot, entry)) {
            self.latest_term = self.latest_term.max(term);
        }
        let digest = place::cell_digest(&cell.id, &cell.state.live);
        open.record.digest ^= cell.old_digest ^ digest;
        if cell.id.kind == CellKind::Value {
            open.record.value = cell.state;
            open.record.value_digest = digest;
            return;
        }
        let present = crdt::reading::is_present(&cell.state.live);
        if let Some(count) = open.record.live_cells_by_kind.of_mut(cell.id.kind) {
            *count = (*count + u64::from(present)).saturating_sub(u64::from(cell.was_present));
        }
        let keep = !cell.state.is_empty();
        if self.caches.rank_indexes.get_mut().may_have(&open.key) {
            let sort_key = SortKey::of(cell.id.kind, &cell.state.live);
            self.caches.rank_indexes.get_mut().update(
                &open.key,
                cell.id.kind,
                &cell.id.name,
                cell.old_sort_key,
                sort_key,
            );
        }
        if cell.id.kind == CellKind::Deadline {
            open.record.has_ttl = keep;
            self.reindex_ttl(txn, &open.key, cell.old_expiry_ms, Ttls::of(&cell.state.live).due_ms());
        }
        if cell.id.kind == CellKind::Field {
            self.reindex_field_ttl(txn, (&open.key, &cell.id.name), cell.old_expiry_ms, field_due_ms(&cell.state.live));
        }
        open.record.cell_count = (open.record.cell_count + u64::from(keep)).saturating_sub(u64::from(cell.is_stored));
        let path = record::hashed_cell(self.id, open.hashed(), &cell.id);
        if cell.id.kind == CellKind::Note && feed::is_feed(&open.key) {
            self.reindex_feed_entry(txn, (&open.key, &cell.id.name), &path, &cell.state);
        } else if cell.id.kind == CellKind::Note && keep && open.key == feed::CANCELLATIONS {
            self.cancellations.get_or_insert_default().new_names.push(cell.id.name.clone());
        }
        open.size_delta_bytes -= cell.old_bytes;
        open.large_cells_delta -= count_if_large(cell.old_bytes);
        match (keep, cell.is_stored) {
            (true, _) => {
                let record = key::pack_cell(&cell.state, &mut self.actors);
                open.size_delta_bytes += size_of(&path, &record);
                open.large_cells_delta += count_if_large(size_of(&path, &record));
                if !cell.is_stored {
                    let others = open.record.cell_count.saturating_sub(1 + u64::from(open.record.has_ttl));
                    txn.pack(&path, &record, Hint::default(), others);
                }
                txn.put(&path, &record);
            }
            (false, true) => txn.remove(&path),
            (false, false) => {}
        }
    }

    /// Gives each member and field of a key a record of its own. Returns whether any was in a block.
    pub(in crate::partition) fn unpack(&self, txn: &mut Txn<'_>, key: &[u8]) -> Result<bool, StoreError> {
        let mut had_block = false;
        for kind in CellKind::COLLECTIONS {
            had_block |= txn.unpack(&record::cell(self.id, key, &CellId { kind, name: Vec::new() }))?;
        }
        Ok(had_block)
    }

    /// The ids of all stored cells of a key, the value's first if it has anything.
    pub(crate) fn cell_ids(&self, txn: &Txn<'_>, open: &OpenKey) -> Result<Vec<CellId>, StoreError> {
        let mut cells = CellCursor::new(self.id, open);
        let mut ids = Vec::new();
        while let Some((id, _)) = cells.next(txn)? {
            ids.push(id);
        }
        Ok(ids)
    }

    /// The keys that have any record, in the partition's order.
    pub(in crate::partition) fn keys(&self, txn: &Txn<'_>) -> Result<Vec<Vec<u8>>, StoreError> {
        let mut records = RecordCursor::new(record::keys(self.id));
        let mut keys = Vec::new();
        while let Some((path, _)) = records.next(txn)? {
            keys.push(record::key_in(&path)?.to_vec());
        }
        Ok(keys)
    }

    /// A cell's logical context in parts, for [`causal::EventSet::contains`].
    pub(in crate::partition) fn context_of<'a>(&'a self, open: &'a OpenKey, cell: &'a OpenCell) -> [&'a Context; 6] {
        let (start_clock, start_residual) = match &self.waiting.floor {
            Some(floor) if floor.has_passed(self.id, &open.key, &cell.id) => (&floor.clock, &floor.residual),
            _ => (&self.empty_context, &self.empty_context),
        };
        [
            &self.meta.clock,
            &self.meta.residual,
            &open.record.residual,
            &cell.state.residual,
            start_clock,
            start_residual,
        ]
    }

    pub(in crate::partition) fn has_seen(&self, open: &OpenKey, cell: &OpenCell, dot: &Dot) -> bool {
        self.context_of(open, cell).iter().any(|context| context.contains(dot))
    }
}
