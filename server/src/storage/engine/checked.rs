//! An engine wrapper that checksums every record, and notes in every write which batches the engine holds.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::storage::engine::batch_number::{BATCH_KEY, BatchInfo};
use crate::storage::engine::high_water::{Entry, Ledger};
use crate::storage::engine::{
    EVERYTHING, Edits, Engine, EngineError, KeyRange, Pace, Sync, VisitRecord, envelope, probe_disk_full,
};

pub(super) struct Checked {
    raw: Box<dyn Engine>,
    ledger: Arc<Ledger>,
    folder: PathBuf,
    /// The info for the next write, locked while that is written.
    next_info: Mutex<BatchInfo>,
}

impl Checked {
    /// Puts an engine behind checks. If damage was found in its last use, it verifies every record.
    ///
    /// # Errors
    /// [`EngineError::Damaged`] if its info or such a record is unreadable, or the info is that of another store.
    pub(super) fn open(raw: Box<dyn Engine>, ledger: Arc<Ledger>, folder: &Path) -> Result<Self, EngineError> {
        let Entry { store_id, is_suspect, .. } = ledger.entry();
        let info = BatchInfo::read(raw.as_ref())?.unwrap_or(BatchInfo { store_id, ..BatchInfo::default() });
        if info.store_id != store_id {
            return Err(EngineError::Damaged("the ledger belongs to other records".to_owned()));
        }
        let engine = Self { raw, ledger, folder: folder.to_owned(), next_info: Mutex::new(info) };
        if is_suspect {
            let folder = folder.display();
            tracing::warn!("a damaged record was found when {folder} was last in use: verifying all records");
            engine.read_all()?;
        }
        Ok(engine)
    }

    fn lock_info(&self) -> MutexGuard<'_, BatchInfo> {
        self.next_info.lock()
    }

    pub(super) fn batch_info(&self) -> BatchInfo {
        *self.lock_info()
    }

    /// Declares that with the next write the engine holds every batch up to this one.
    pub(super) fn set_checkpointed(&self, number: u64) {
        let before = std::mem::replace(&mut self.lock_info().number, number);
        assert!(before <= number, "the checkpoint's number only rises");
    }

    /// Reads every record, both by scan and by lookup, because only lookups read an engine's filters. Call it only
    /// while opening: with a concurrent writer, a lookup inside a scan could deadlock.
    fn read_all(&self) -> Result<(), EngineError> {
        let mut read = Ok(());
        self.scan(EVERYTHING, &mut |key, _| {
            read = self.get(key).map(drop);
            if read.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        read?;
        Ok(self.ledger.update(|entry| entry.is_suspect = false)?)
    }

    /// If the error is damage, marks the store so that the next open reads everything.
    pub(super) fn flag_damage(&self, error: EngineError) -> EngineError {
        if matches!(error, EngineError::Damaged(_)) && !self.ledger.entry().is_suspect {
            tracing::error!("{error}; neighbouring records may be damaged too: restart the node to repair them");
            // If the mark cannot be written, the damage will be found again.
            let _ = self.ledger.update(|entry| entry.is_suspect = true);
        }
        error
    }

    /// Reports a full disk as such, which engines do not always do.
    pub(super) fn classify_error(&self, error: EngineError) -> EngineError {
        let error = match error {
            EngineError::Failed(why) => probe_disk_full(&self.folder).unwrap_or(EngineError::Failed(why)),
            other => other,
        };
        match error {
            EngineError::Full(why) => EngineError::Full(format!("{} ({why})", self.folder.display())),
            other => other,
        }
    }

    fn checksum_error(&self, key: &[u8]) -> EngineError {
        self.flag_damage(EngineError::Damaged(format!("the record {} does not match its checksum", key.escape_ascii())))
    }

    fn visit(
        &self,
        visit: &mut VisitRecord<'_>,
        scan: impl FnOnce(&mut VisitRecord<'_>) -> Result<(), EngineError>,
    ) -> Result<(), EngineError> {
        let mut damaged = None;
        let scanned = scan(&mut |key, record| match envelope::unseal(key, record) {
            Some(_) if key == BATCH_KEY => ControlFlow::Continue(()),
            Some(value) => visit(key, value),
            None => {
                damaged = Some(self.checksum_error(key));
                ControlFlow::Break(())
            }
        });
        scanned.map_err(|error| self.flag_damage(error))?;
        damaged.map_or(Ok(()), Err)
    }
}

impl Engine for Checked {
    fn snapshot(&self) -> Result<Box<dyn Engine>, EngineError> {
        Ok(Box::new(Self {
            raw: self.raw.snapshot()?,
            ledger: Arc::clone(&self.ledger),
            folder: self.folder.clone(),
            next_info: Mutex::default(),
        }))
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        let Some(mut record) = self.raw.get(key).map_err(|error| self.flag_damage(error))? else { return Ok(None) };
        let len = envelope::unseal(key, &record).ok_or_else(|| self.checksum_error(key))?.len();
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
        let next = self.lock_info();
        let mut batch = Batch::default();
        edits.filter(|(key, _)| *key != BATCH_KEY).for_each(|(key, edit)| batch.push(key, edit));
        let info = BatchInfo { min_seqno: self.raw.next_place(), synced: self.ledger.entry().synced, ..*next }.encode();
        batch.push(BATCH_KEY, Some(&info));
        batch.edits.sort_by_key(|(key, _)| *key);
        self.raw.write(&mut batch.edits(), sync).map_err(|error| self.flag_damage(self.classify_error(error)))
    }

    fn sync(&self) -> Result<(), EngineError> {
        self.raw.sync().map_err(|error| self.classify_error(error))
    }

    fn wants_syncs(&self) -> bool {
        self.raw.wants_syncs()
    }

    fn scrub(&self, pace: &mut Pace<'_>) -> Result<(), EngineError> {
        self.raw.scrub(pace).map_err(|error| self.flag_damage(error))
    }

    fn limit_cache(&self, bytes: u64) {
        self.raw.limit_cache(bytes);
    }

    fn table_bytes(&self) -> Option<u64> {
        self.raw.table_bytes()
    }

    fn compact(&self) -> Result<(), EngineError> {
        self.raw.compact().map_err(|error| self.flag_damage(self.classify_error(error)))
    }

    fn reclaim(&self, may_continue: &dyn Fn() -> bool) -> Result<bool, EngineError> {
        self.raw.reclaim(may_continue).map_err(|error| self.flag_damage(error))
    }

    fn needs_room(&self) -> bool {
        self.raw.needs_room()
    }

    fn has_met_damage(&self) -> bool {
        self.ledger.is_suspect()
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
