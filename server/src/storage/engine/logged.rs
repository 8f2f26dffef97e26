//! An engine behind a write-ahead log. The engine holds a checkpoint, and the log every change since.
//!
//! There are two ways to write. [`Engine::write`] logs a batch and keeps it readable here. A worker keeps its own changes
//! readable: it only [appends](Logged::append) them, and later hands its dirty records over for a
//! [checkpoint](Logged::checkpoint).
//!
//! Workers checkpoint independently, so the engine may be ahead of the number that it records. That is harmless, because
//! the log is synced before each checkpoint, and replaying a change sets a record to a value regardless of the engine's.

mod layers;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use replica::Replay;
use replica::wal::Change;

use crate::storage::engine::checked::Checked;
use crate::storage::engine::checkpoint::{CHUNK_BYTES, Sorted, write_all_but_last};
use crate::storage::engine::high_water::Ledger;
use crate::storage::engine::log::format::Frame;
use crate::storage::engine::log::{Log, Pin, delete_before};
use crate::storage::engine::logged::layers::{Layers, Recent};
use crate::storage::engine::long_keys::LongKeys;
use crate::storage::engine::snapshot::{ReadOnly, Reads};
use crate::storage::engine::store::EngineStore;
use crate::storage::engine::{Edits, Engine, EngineError, KeyRange, Pace, Sync, VisitRecord};
use crate::storage::generation::{Direction, Generation};

/// The size of the log at which a checkpoint is due. A start reads this much.
pub(crate) const MAX_LOG_BYTES: u64 = 128 * 1024 * 1024;

/// The size of the log, and the totals of the checkpoints since the start.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogStats {
    pub(crate) bytes: u64,
    /// The last batch since the start.
    pub(crate) last_batch: u64,
    pub(crate) checkpoints: u64,
    pub(crate) checkpoint_time: Duration,
}

/// The records of a data directory.
pub(crate) struct Logged {
    folder: PathBuf,
    checked: Arc<Checked>,
    /// `checked`, for keys of any length.
    tables: Arc<dyn Engine>,
    log: Mutex<Log>,
    /// The changes that were replayed or came through [`Engine::write`].
    recent: RwLock<Recent>,
    /// Held during a checkpoint. It is true from its start until it has succeeded.
    is_checkpoint_unfinished: Mutex<bool>,
    /// A copy that can be read while the log waits for the disk.
    stats: Mutex<LogStats>,
    expects_blocks: AtomicBool,
}

impl Logged {
    /// Replays the log above an engine.
    ///
    /// # Errors
    /// [`EngineError::Damaged`] if a batch that the ledger or the engine knows of is missing.
    pub(super) fn open(checked: Checked, ledger: Arc<Ledger>, folder: &Path) -> Result<Self, EngineError> {
        let info = checked.batch_info();
        let checked = Arc::new(checked);
        let required = ledger.entry().last_required().max(info.synced);
        let (log, changes) = Log::open(folder, ledger, info.number, required)?;
        let this = Self {
            folder: folder.to_owned(),
            tables: LongKeys::wrap(Arc::clone(&checked) as Arc<dyn Engine>),
            checked,
            stats: Mutex::new(LogStats { bytes: log.bytes(), ..LogStats::default() }),
            log: Mutex::new(log),
            recent: RwLock::new(Recent { latest: Arc::new(changes.records), frozen: Arc::default() }),
            is_checkpoint_unfinished: Mutex::new(false),
            expects_blocks: AtomicBool::new(false),
        };
        // This comes last, because it reads the clocks through the replayed changes.
        this.finish_replay(changes.replay)?;
        Ok(this)
    }

    /// Adds the clocks that the events of a replayed log have advanced. All its other changes must be readable.
    ///
    /// # Errors
    /// As [`Engine::get`].
    pub(super) fn finish_replay(&self, replay: Replay) -> Result<(), EngineError> {
        let clocks = match replay.finish(&EngineStore::new(self as &dyn Engine)) {
            Ok(clocks) => clocks,
            Err(why) if self.has_met_damage() => return Err(EngineError::Damaged(why.0)),
            Err(why) => return Err(EngineError::Failed(why.0)),
        };
        let mut recent = self.recent_mut();
        for (key, clock) in &clocks {
            Arc::make_mut(&mut recent.latest).put((key, Some(clock)));
        }
        Ok(())
    }

    /// Returns the engine, whose keys have a limited length.
    pub(super) fn checked(&self) -> &Checked {
        &self.checked
    }

    fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock()
    }

    fn recent(&self) -> RwLockReadGuard<'_, Recent> {
        self.recent.read()
    }

    fn recent_mut(&self) -> RwLockWriteGuard<'_, Recent> {
        self.recent.write()
    }

    fn engine_error(&self, error: std::io::Error) -> EngineError {
        self.checked.classify_error(error.into())
    }

    /// Returns the size of the log.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.log().bytes()
    }

    pub(crate) fn stats(&self) -> LogStats {
        *self.lock_stats()
    }

    fn lock_stats(&self) -> MutexGuard<'_, LogStats> {
        self.stats.lock()
    }

    /// Counts a finished checkpoint.
    pub(crate) fn count_checkpoint(&self, took: Duration) {
        let mut stats = self.lock_stats();
        stats.checkpoints += 1;
        stats.checkpoint_time += took;
    }

    /// Makes release 0.6.0 refuse the directory from the next frame on. A worker calls it before it writes blocks of cells.
    pub(crate) fn expect_blocks(&self) {
        self.expects_blocks.store(true, Ordering::Relaxed);
    }

    /// Keeps the batches from the next one on in the log.
    pub(crate) fn pin(&self) -> Pin {
        self.log().pin()
    }

    /// Returns whether the engine may lack a writer's changes of the batches up to this one. It never waits, since the log or a
    /// checkpoint may be waiting for room.
    pub(crate) fn is_checkpoint_pending(&self, batch: u64) -> bool {
        let is_released = self.log.try_lock().is_some_and(|mut log| log.last_unpinned() >= batch);
        !is_released || self.is_checkpoint_unfinished.is_locked()
    }

    /// Logs frames and `edits` as one batch. Only `edits` become readable here. The frames' authors must hold pins.
    ///
    /// # Errors
    /// As [`Engine::write`].
    pub(crate) fn append(&self, mut frames: Vec<Frame>, edits: &mut Edits<'_>, sync: Sync) -> Result<(), EngineError> {
        let has_frames = !frames.is_empty();
        let edits: Vec<_> = edits.collect();
        if !edits.is_empty() {
            let mut frame = Frame::default();
            for (key, value) in &edits {
                frame.push(Change::edit(key, *value));
            }
            frames.push(frame);
        }
        let mut log = self.log();
        // The ledger is marked first, so that a release that cannot replay a worker's frames never opens a log with any.
        if has_frames {
            log.note_frames(self.expects_blocks.load(Ordering::Relaxed)).map_err(|error| self.engine_error(error))?;
        }
        log.append(frames, sync).map_err(|error| self.engine_error(error))?;
        {
            let mut stats = self.lock_stats();
            stats.bytes = log.bytes();
            stats.last_batch = log.last_batch();
        }
        // The log stays locked, so that no checkpoint covers the batch before its edits are among the recent changes.
        if !edits.is_empty() {
            let mut recent = self.recent_mut();
            let latest = Arc::make_mut(&mut recent.latest);
            for edit in edits {
                latest.put(edit);
            }
        }
        Ok(())
    }

    /// Writes the recent changes and then a worker's to the engine, and deletes the segments that are no longer
    /// needed. `pin` is that of the first batch that the worker's changes cover.
    ///
    /// # Errors
    /// As [`Engine::write`].
    pub(crate) fn checkpoint(&self, changes: Sorted<'_>, pin: Option<Pin>) -> Result<(), EngineError> {
        let mut is_unfinished = self.is_checkpoint_unfinished.lock();
        // A failed checkpoint has dropped its pin, so another would cover changes that only the log holds.
        if *is_unfinished {
            return Err(EngineError::Failed("an earlier checkpoint failed".to_owned()));
        }
        *is_unfinished = true;

        // The pin goes only under this lock, or another checkpoint could cover the changes without writing them. It
        // goes before the unpinned number is read, so that this one does cover it.
        drop(pin);
        let (covered, recent) = self.begin_checkpoint()?;

        // The recent changes come first: those that were replayed are older than the worker's.
        let mut last = write_all_but_last(Sorted::of_generation(&recent), self.tables.as_ref())?;
        if !changes.is_empty() {
            // The worker's changes begin with the purge of their removed prefixes, which must find these records.
            if !last.is_empty() {
                self.tables.write(&mut last.drain(..), Sync::Disk)?;
            }
            last = write_all_but_last(changes, self.tables.as_ref())?;
        }

        // The number is stored atomically with the next write. With any but the last, a crash would leave it claiming
        // changes that the engine lacks.
        self.checked.set_checkpointed(covered);
        self.tables.write(&mut last.into_iter(), Sync::Disk)?;
        *is_unfinished = false;

        // Readers need the frozen changes until the engine has them. Kept longer, they would hide the worker's.
        self.recent_mut().frozen = Arc::default();
        // Segments go only once the number is on disk, or a replay would need them. The log forgets them first,
        // because the scrub takes a listed segment without a file for damage.
        let first = {
            let mut log = self.log();
            let first = log.release(covered);
            self.lock_stats().bytes = log.bytes();
            first
        };
        delete_before(&self.folder, first).map_err(|error| self.engine_error(error))
    }

    /// Freezes the recent changes, and returns them with the number of the last batch that the checkpoint covers.
    fn begin_checkpoint(&self) -> Result<(u64, Arc<Generation>), EngineError> {
        // The lock spans all steps: a batch in between could be covered without being synced or frozen.
        let mut log = self.log();
        // This syncs the log, so that the engine gets no change that a power loss could take from the log. It also ends
        // the segment, so that it can be deleted.
        log.start_segment().map_err(|error| self.engine_error(error))?;
        // Later changes go into a new generation, which the end of the checkpoint does not clear.
        let frozen = self.recent_mut().freeze();
        // A pinned batch has changes that only the log and a worker's memory hold.
        Ok((log.last_unpinned(), frozen))
    }

    fn layers(&self) -> Layers {
        Layers { recent: self.recent().clone(), tables: Arc::clone(&self.tables) }
    }
}

impl Engine for Logged {
    fn snapshot(&self) -> Result<Box<dyn Engine>, EngineError> {
        // Under the lock, so that no checkpoint ends in between.
        let recent = self.recent();
        let layers = Layers { recent: recent.clone(), tables: self.tables.snapshot()?.into() };
        Ok(Box::new(ReadOnly(layers)))
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        let recent = self.recent();
        if let Some(known) = recent.get(key) {
            return Ok(known.map(<[u8]>::to_vec));
        }
        // The engine may wait for the disk, which must not hold up writers.
        drop(recent);
        self.tables.get(key)
    }

    fn scan(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        self.layers().walk(range, Direction::Ascending, visit)
    }

    fn scan_back(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        self.layers().walk(range, Direction::Descending, visit)
    }

    fn write(&self, edits: &mut Edits<'_>, sync: Sync) -> Result<(), EngineError> {
        self.append(Vec::new(), edits, sync)?;
        // This lock is released before the log is locked, because `append` takes them in the other order.
        let recent_bytes = self.recent_mut().latest.bytes();
        let is_due = recent_bytes > CHUNK_BYTES || self.log_bytes() > MAX_LOG_BYTES;
        if is_due { self.flush() } else { Ok(()) }
    }

    fn sync(&self) -> Result<(), EngineError> {
        self.log().sync().map_err(|error| self.engine_error(error))
    }

    fn wants_syncs(&self) -> bool {
        false
    }

    fn scrub(&self, pace: &mut Pace<'_>) -> Result<(), EngineError> {
        let segments = self.log().segments();
        for segment in segments {
            match segment.verify(&self.folder) {
                Ok(bytes) => pace(bytes),
                // A checkpoint has deleted it meanwhile.
                Err(_) if self.log().segments().iter().all(|kept| kept.first != segment.first) => {}
                Err(error) => return Err(self.checked.flag_damage(error)),
            }
        }
        self.tables.scrub(pace)
    }

    fn limit_cache(&self, bytes: u64) {
        self.tables.limit_cache(bytes);
    }

    fn table_bytes(&self) -> Option<u64> {
        self.tables.table_bytes()
    }

    fn compact(&self) -> Result<(), EngineError> {
        self.flush()?;
        self.tables.compact()
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.checkpoint(Sorted::default(), None)
    }

    fn reclaim(&self, may_continue: &dyn Fn() -> bool) -> Result<bool, EngineError> {
        self.checked.reclaim(may_continue)
    }

    fn needs_room(&self) -> bool {
        self.checked.needs_room()
    }

    fn has_met_damage(&self) -> bool {
        self.tables.has_met_damage()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::config::storage::EngineKind;
    use crate::storage::engine::open_on_disk;

    #[test]
    fn no_checkpoint_covers_the_changes_of_one_that_failed() {
        let folder = tempfile::tempdir().unwrap();
        let records = open_on_disk(EngineKind::Fjall, folder.path()).unwrap();
        let edit = (b"K".as_slice(), Some(b"acknowledged".as_slice()));
        let pin = records.pin();
        let mut frame = Frame::default();
        frame.push(Change::edit(edit.0, edit.1));
        records.append(vec![frame], &mut std::iter::empty(), Sync::Disk).unwrap();
        let mut generation = Generation::default();
        generation.put(edit);

        let [tables, away] = ["keyspaces", "away"].map(|name| records.folder.join(name));
        std::fs::rename(&tables, &away).unwrap();
        assert!(records.checkpoint(Sorted::of_generation(&generation), Some(pin)).is_err());
        std::fs::rename(&away, &tables).unwrap();
        assert!(records.flush().is_err());
        drop(records);
        let records = open_on_disk(EngineKind::Fjall, folder.path()).unwrap();
        assert_eq!(records.get(edit.0).unwrap().as_deref(), edit.1);
    }
}
