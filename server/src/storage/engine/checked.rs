//! An engine wrapper that checksums every record, and notes in every write which batches the engine holds.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::storage::engine::batch_number::{NOTE, Note};
use crate::storage::engine::high_water::HighWater;
use crate::storage::engine::{
    EVERYTHING, Edits, Engine, EngineError, KeyRange, Pace, Sync, VisitRecord, envelope, is_full,
};

pub(super) struct Checked {
    raw: Box<dyn Engine>,
    ledger: Arc<HighWater>,
    folder: PathBuf,
    /// The note for the next write, locked while that is written.
    note: Mutex<Note>,
}

impl Checked {
    /// Puts an engine behind checks.
    ///
    /// # Errors
    /// [`EngineError::Damaged`] if its note is unreadable, or that of another store.
    pub(super) fn open(raw: Box<dyn Engine>, ledger: Arc<HighWater>, folder: &Path) -> Result<Self, EngineError> {
        let store = ledger.entry().store;
        let note = Note::read(raw.as_ref())?.unwrap_or(Note { store, ..Note::default() });
        if note.store != store {
            return Err(EngineError::Damaged("the ledger belongs to other records".to_owned()));
        }
        Ok(Self { raw, ledger, folder: folder.to_owned(), note: Mutex::new(note) })
    }

    fn next_note(&self) -> MutexGuard<'_, Note> {
        self.note.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn note(&self) -> Note {
        *self.next_note()
    }

    /// Declares that with the next write the engine holds every batch up to this one.
    pub(super) fn cover(&self, number: u64) {
        self.next_note().number = number;
    }

    /// Reads every record, both by scan and by lookup, because only lookups read an engine's filters. Call it only
    /// while opening: with a concurrent writer, a lookup inside a scan could deadlock.
    ///
    /// # Errors
    /// [`EngineError::Damaged`] if one cannot be read.
    pub(super) fn read_all(&self) -> Result<(), EngineError> {
        let mut read = Ok(());
        self.scan(EVERYTHING, &mut |key, _| {
            read = self.get(key).map(drop);
            if read.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        read?;
        Ok(self.ledger.change(|entry| entry.is_suspect = false)?)
    }

    /// If the error is damage, marks the store so that the next open reads everything.
    pub(super) fn noted(&self, error: EngineError) -> EngineError {
        if matches!(error, EngineError::Damaged(_)) && !self.ledger.entry().is_suspect {
            tracing::error!("{error}; neighbouring records may be damaged too: restart the node to repair them");
            // If the mark cannot be written, the damage will be found again.
            let _ = self.ledger.change(|entry| entry.is_suspect = true);
        }
        error
    }

    /// Reports a full disk as such, which engines do not always do.
    pub(super) fn explained(&self, error: EngineError) -> EngineError {
        let error = match error {
            EngineError::Failed(why) => is_full(&self.folder).unwrap_or(EngineError::Failed(why)),
            other => other,
        };
        match error {
            EngineError::Full(why) => EngineError::Full(format!("{} ({why})", self.folder.display())),
            other => other,
        }
    }

    fn damaged(&self, key: &[u8]) -> EngineError {
        self.noted(EngineError::Damaged(format!("the record {} does not match its checksum", key.escape_ascii())))
    }

    fn visit(
        &self,
        visit: &mut VisitRecord<'_>,
        scan: impl FnOnce(&mut VisitRecord<'_>) -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        let mut damaged = None;
        let scanned = scan(&mut |key, record| match envelope::unseal(key, record) {
            Some(_) if key == NOTE => ControlFlow::Continue(()),
            Some(value) => visit(key, value),
            None => {
                damaged = Some(self.damaged(key));
                ControlFlow::Break(())
            }
        });
        scanned.map_err(|error| self.noted(error))?;
        damaged.map_or(Ok(()), Err)
    }
}

impl Engine for Checked {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        let Some(mut record) = self.raw.get(key).map_err(|error| self.noted(error))? else { return Ok(None) };
        let len = envelope::unseal(key, &record).ok_or_else(|| self.damaged(key))?.len();
        record.truncate(len);
        Ok(Some(record))
    }

    fn scan(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        self.visit(visit, |visit| self.raw.scan(range, visit))
    }

    fn scan_back(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        self.visit(visit, |visit| self.raw.scan_back(range, visit))
    }

    fn write(&self, edits: &mut Edits<'_>, sync: Sync) -> Result<(), EngineError> {
        let next = self.next_note();
        let mut batch = Batch::default();
        edits.filter(|(key, _)| *key != NOTE).for_each(|(key, edit)| batch.push(key, edit));
        let note = Note { place: self.raw.next_place(), synced: self.ledger.entry().synced, ..*next }.encode();
        batch.push(NOTE, Some(&note));
        batch.edits.sort_by_key(|(key, _)| *key);
        self.raw.write(&mut batch.edits(), sync).map_err(|error| self.noted(self.explained(error)))
    }

    fn sync(&self) -> Result<(), EngineError> {
        self.raw.sync().map_err(|error| self.explained(error))
    }

    fn wants_syncs(&self) -> bool {
        self.raw.wants_syncs()
    }

    fn scrub(&self, pace: &mut Pace<'_>) -> Result<(), EngineError> {
        self.raw.scrub(pace).map_err(|error| self.noted(error))
    }

    fn table_bytes(&self) -> Option<u64> {
        self.raw.table_bytes()
    }

    fn compact(&self) -> Result<(), EngineError> {
        self.raw.compact().map_err(|error| self.noted(self.explained(error)))
    }

    fn has_met_damage(&self) -> bool {
        self.ledger.entry().is_suspect
    }
}

/// Edits whose checksummed records share one buffer.
#[derive(Default)]
struct Batch<'k> {
    records: Vec<u8>,
    edits: Vec<(&'k [u8], Option<std::ops::Range<usize>>)>,
}

impl<'k> Batch<'k> {
    fn push(&mut self, key: &'k [u8], edit: Option<&[u8]>) {
        let record = edit.map(|value| {
            let from = self.records.len();
            envelope::seal(key, value, &mut self.records);
            from..self.records.len()
        });
        self.edits.push((key, record));
    }

    fn edits(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.edits.iter().map(|(key, record)| (*key, record.clone().map(|at| &self.records[at])))
    }
}
