//! The reads and writes of a call that moves keys between partitions. They see entries as they are stored, expired or not.

use crate::error::StoreError;
use crate::model::feed;
use crate::model::place::{CellId, CellKind};
use crate::operation::{ByteString, Failure, Observed, Write};
use crate::partition::Partition;
use crate::partition::calls::keys::Keys;
use crate::partition::records::cursor::RecordCursor;
use crate::partition::records::open::OpenKey;
use crate::partition::slot_moves::moved_cells::Cargo;
use crate::partition::slot_moves::retraction::{Retraction, prefix_of};
use crate::partition::write::pending::{PendingWrite, Put};
use crate::record::{self, CellState};
use crate::store::Txn;
use crate::vector_clock::Context;

#[doc(hidden)]
impl Keys<'_, '_> {
    /// Returns the number of the call's [term](crate::Procedures::needs_term).
    #[must_use]
    pub fn term(&self) -> Option<u64> {
        self.pending_write.env.term.map(u64::from)
    }

    /// Makes the next call begin a term after this one, unless it is in that.
    pub fn end_terms_before(&mut self, term: u64) {
        let latest = &mut self.partitions.current_mut().latest_term;
        *latest = term.max(*latest);
    }

    /// Looks at the `count` stored keys that follow a name. Returns those that pass a test and have anything to export, and the last
    /// one that it has looked at, if more may follow.
    pub fn exportable_keys(
        &self,
        after: Option<&[u8]>,
        count: usize,
        test: &dyn Fn(&[u8]) -> bool,
    ) -> Result<(Vec<ByteString>, Option<ByteString>), StoreError> {
        let partition = self.partitions.current();
        let start = after.map(|name| record::hashed_key_record(partition.id, OpenKey::absent(name).hashed()));
        let mut records = RecordCursor::after(record::keys(partition.id), start);
        let mut names = Vec::new();
        let mut remaining = count;
        while let Some((path, stored)) = records.next(self.txn)? {
            let name = record::key_in(&path)?;
            if !feed::is_hidden(name)
                && test(name)
                && self.has_exportable_entries(&partition.open_record(path.clone(), &stored)?)?
            {
                names.push(name.into());
            }
            // A long key or value counts as several.
            remaining = remaining.saturating_sub(1 + (path.len() + stored.len()) / 1_024);
            if remaining == 0 {
                return Ok((names, Some(name.into())));
            }
        }
        Ok((names, None))
    }

    fn open_stored(&self, key: &[u8]) -> Result<OpenKey, StoreError> {
        let key = self.locate(key)?;
        self.partitions.current().open(self.txn, &key)
    }

    fn has_exportable_entries(&self, open: &OpenKey) -> Result<bool, StoreError> {
        Ok(open.was_present || !self.partitions.current().export(self.txn, open, None, 0)?.cells.is_empty())
    }

    /// Returns whether a key has anything to export.
    pub fn is_exportable(&self, key: &[u8]) -> Result<bool, StoreError> {
        Ok(self.has_exportable_entries(&self.open_stored(key)?)? || !self.retractions_of(key, 0)?.is_empty())
    }

    /// Returns the entries of a cell.
    pub fn stored_cell(&self, key: &[u8], id: &CellId) -> Result<CellState, StoreError> {
        let open = self.open_stored(key)?;
        Ok(self.partitions.current().load_cell(self.txn, &open, id.clone())?.state)
    }

    /// Returns whether a key has several types, whatever its TTL.
    pub fn has_type_conflict(&self, key: &[u8]) -> Result<bool, StoreError> {
        let record = self.open_stored(key)?.record;
        Ok(record.live_cells_by_kind.kinds(crdt::reading::is_present(&record.value.live)) > 1)
    }

    /// Returns the page of a key that follows a cell. It ends at the first cell that takes it to `max_bytes`.
    pub fn export(&self, key: &[u8], after: Option<&CellId>, max_bytes: usize) -> Result<Cargo, StoreError> {
        let open = self.open_stored(key)?;
        self.partitions.current().export(self.txn, &open, after, max_bytes)
    }

    /// Adds the entries of a page to a key, as concurrent writes. Returns their dots.
    pub fn import(&mut self, key: &[u8], page: &Cargo) -> Result<Context, Failure> {
        self.change_stored(key, |partition, txn, open, own| partition.import(txn, open, page, own))
    }

    /// Removes the entries with these dots, which an import has added to a cell.
    pub fn undo_import(&mut self, key: &[u8], id: &CellId, dots: &Context) -> Result<(), Failure> {
        self.change_stored(key, |partition, txn, open, own| partition.undo_import(txn, open, id, dots, own)).map(drop)
    }

    /// Returns the retractions of a key, up to the first that takes them to `max_bytes`.
    pub fn retractions_of(&self, key: &[u8], max_bytes: usize) -> Result<Vec<Retraction>, StoreError> {
        let prefix = prefix_of(key);
        self.partitions.current().retractions(self.txn, &prefix, &prefix, max_bytes)
    }

    /// As [`Keys::retractions_of`], for those of any key that follow a [name](Retraction::name).
    pub fn retractions_after(&self, name: &[u8], max_bytes: usize) -> Result<Vec<Retraction>, StoreError> {
        self.partitions.current().retractions(self.txn, b"", &[name, &[0]].concat(), max_bytes)
    }

    /// Removes the moved copies of a retraction's entries. A second time changes nothing.
    pub fn retract(&mut self, retraction: &Retraction) -> Result<(), Failure> {
        self.change_stored(&retraction.key.0, |partition, txn, open, own| partition.retract(txn, open, retraction, own))
            .map(drop)
    }

    /// Joins the TTLs and values of a retraction's node with those that have left this partition and come back without it.
    pub fn rejoin_ttls(&mut self, retraction: &Retraction) -> Result<(), Failure> {
        self.change_stored(&retraction.key.0, |partition, txn, open, own| {
            partition.rejoin_ttls(txn, open, retraction, own)
        })
        .map(drop)
    }

    /// Announces a write to a note that names a stream's entries by their dots. See [`Retraction::known_entries`].
    pub fn refer_to_entries(&mut self, key: &[u8], note: &[u8]) -> Result<(), StoreError> {
        let stored = self.locate(key)?;
        let partition = self.partitions.current();
        if partition.removed.cut_off_at.is_some() {
            // Once in a netsplit is enough.
            let cell = self.stored_cell(key, &CellId { kind: CellKind::Note, name: note.to_vec() })?;
            if cell.live.dots().any(|dot| partition.is_private(dot)) {
                return Ok(());
            }
        }
        self.partitions.current_mut().record_reference(&stored, CellKind::Note, note);
        Ok(())
    }

    /// Stores a retraction.
    pub fn put_retraction(&mut self, retraction: &Retraction) -> Result<(), Failure> {
        self.write_hidden(Retraction::HIDDEN_KEY, &retraction.to_write())
    }

    /// Removes the retractions with these names.
    pub fn remove_retractions(&mut self, names: Vec<ByteString>) -> Result<(), Failure> {
        self.write_hidden(Retraction::HIDDEN_KEY, &Write::Remove(CellKind::Note, names))
    }

    /// Makes one sibling of a hash field expire at a time.
    pub fn expire_sibling(&mut self, key: &[u8], field: &[u8], dot: crate::id::Dot, at_ms: u64) -> Result<(), Failure> {
        let expire = |partition: &mut Partition, txn: &mut Txn<'_>, open: &mut OpenKey, own: &mut PendingWrite| {
            partition.set_ttl_of_values(
                txn,
                open,
                partition.load_cell(txn, open, CellId::field(field))?,
                (&[dot], at_ms),
                own,
            );
            Ok(())
        };
        self.change_stored(key, expire).map(drop)
    }

    /// Replaces a note with one that has this timestamp.
    pub fn put_note(&mut self, key: &[u8], id: &CellId, value: &[u8], at: crdt::Hlc) -> Result<(), Failure> {
        let put = |partition: &mut Partition, txn: &mut Txn<'_>, open: &mut OpenKey, own: &mut PendingWrite| {
            let now = std::mem::replace(&mut own.env.timestamp, at);
            partition.put(txn, open, partition.load_cell(txn, open, id.clone())?, &Put::Value(value), own);
            own.env.timestamp = now;
            Ok(())
        };
        self.change_stored(key, put).map(drop)
    }

    /// Applies [`Cargo::removals`]. What is left of the key is exactly what the export has not seen.
    pub fn remove_exported(&mut self, key: &[u8], removals: &[(CellId, Observed)]) -> Result<(), Failure> {
        let remove = |partition: &mut Partition, txn: &mut Txn<'_>, open: &mut OpenKey, own: &mut PendingWrite| {
            for (id, observed) in removals {
                let cell = partition.load_cell(txn, open, id.clone())?;
                let reset = partition.content(&cell, &observed.context, &Put::Nothing, &observed.seen);
                partition.change(txn, open, cell, reset, observed.context.clone(), own);
            }
            Ok(())
        };
        self.change_stored(key, remove).map(drop)
    }

    /// Changes a key without the upkeep of its TTLs. Returns the dots of the events.
    fn change_stored(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&mut Partition, &mut Txn<'_>, &mut OpenKey, &mut PendingWrite) -> Result<(), StoreError>,
    ) -> Result<Context, Failure> {
        let mut own = self.begin_write()?;
        let mut open = self.open_stored(key)?;
        let partition = self.partitions.current_mut();
        let minted = partition.minted();
        change(partition, self.txn, &mut open, &mut own)?;
        // These are no client's removals, and must not follow the key.
        partition.removed.forget_after(minted);
        partition.note_copies();
        partition.close(self.txn, open);
        let dots = own.changes.iter().map(|change| change.dot).collect();
        self.end_write(own).map(|()| dots)
    }
}
