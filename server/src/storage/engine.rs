//! Storage engines: ordered maps of byte strings with atomic batches. The engine is chosen when the data directory is
//! created; the in-memory engine needs no directory.
//!
//! The test suite holds every engine to three guarantees. A batch is stored whole or not at all. A write with
//! [`Sync::Disk`] survives a power loss. Damage is reported as [`EngineError::Damaged`], never as a wrong value or a
//! missing record.
//!
//! No disk engine keeps the last guarantee by itself. Batches go to a write-ahead log (`log`), and the engine holds
//! checkpoints of them (`logged`). Every record has a checksum (`envelope`), every batch a number, and a file holds the
//! highest number (`high_water`), so the next open detects a lost tail. It also checks what each engine does not: fjall's
//! manifests, and every page of redb.

mod batch_number;
mod checked;
pub(crate) mod checkpoint;
mod envelope;
#[cfg(test)]
pub(crate) mod fake;
mod fjall;
mod high_water;
pub(crate) mod log;
pub(crate) mod logged;
mod long_keys;
mod memory;
mod redb;
mod repair;
mod salvage;
mod snapshot;
pub(crate) mod store;
mod unreadable;

use std::fmt;
use std::ops::{Bound, ControlFlow};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use replica::StoreError;

use crate::base::config::storage::EngineKind;
use crate::base::error::Error;
use crate::storage::engine::checked::Checked;
use crate::storage::engine::high_water::{Entry, Ledger};
use crate::storage::engine::logged::Logged;
use crate::storage::generation::{Direction, Span};

pub use repair::mend;
pub(crate) use repair::{Mended, Wanted};
pub(crate) use salvage::Loss;

/// The engines that store records on disk.
const ON_DISK: [EngineKind; 2] = [EngineKind::Fjall, EngineKind::Redb];

impl EngineKind {
    /// Returns its name in flags and messages.
    pub(crate) fn name(self) -> &'static str {
        match self {
            EngineKind::Fjall => "fjall",
            EngineKind::Redb => "redb",
            EngineKind::Memory => "memory",
        }
    }

    /// Returns its folder in the data directory, if it has one.
    fn path(self, directory: &Path) -> Option<PathBuf> {
        match self {
            EngineKind::Fjall => Some(directory.join("records")),
            EngineKind::Redb => Some(directory.join("records.redb")),
            EngineKind::Memory => None,
        }
    }

    fn has_records(self, directory: &Path) -> bool {
        self.path(directory).is_some_and(|path| path.exists())
    }
}

/// The error of a storage operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EngineError {
    /// The data on disk differs from what was written.
    Damaged(String),
    /// There is no space left.
    Full(String),
    /// Any other failure.
    Failed(String),
}

/// Returns whether an error is unrelated to the file's contents, such as a denied permission or too many open files.
fn is_system_error(why: &std::io::Error) -> bool {
    use std::io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
    !matches!(why.kind(), InvalidData | NotFound | UnexpectedEof) && !unreadable::is_unreadable(why)
}

impl fmt::Display for EngineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            EngineError::Damaged(why) => write!(f, "the records are damaged: {why}"),
            EngineError::Full(why) => write!(f, "there is no space left for the records in {why}"),
            EngineError::Failed(why) => f.write_str(why),
        }
    }
}

impl std::error::Error for EngineError {}

impl From<EngineError> for StoreError {
    fn from(error: EngineError) -> Self {
        StoreError(error.to_string())
    }
}

impl From<std::io::Error> for EngineError {
    fn from(error: std::io::Error) -> Self {
        use std::io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull, UnexpectedEof};
        match error.kind() {
            StorageFull | QuotaExceeded | FileTooLarge => EngineError::Full(error.to_string()),
            UnexpectedEof => EngineError::Damaged(error.to_string()),
            _ if unreadable::is_unreadable(&error) => EngineError::Damaged(error.to_string()),
            _ => EngineError::Failed(error.to_string()),
        }
    }
}

/// The durability of a written batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sync {
    /// Sync before returning.
    Disk,
    /// Do not sync; a later [`Engine::sync`] does.
    Later,
}

/// A callback that visits records in order.
pub(crate) type VisitRecord<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// Records to put, or to remove where there is no value; each key once.
pub(crate) type Edits<'a> = dyn Iterator<Item = (&'a [u8], Option<&'a [u8]>)> + 'a;

/// A callback given the bytes read since its last call. It may sleep to slow the reader down.
pub(crate) type Pace<'a> = dyn FnMut(usize) + 'a;

/// A range of keys.
pub type KeyRange<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// Every key.
pub const EVERYTHING: KeyRange<'_> = (Bound::Unbounded, Bound::Unbounded);

/// Returns whether this thread is catching panics while it salvages damaged records. Any other panic aborts the
/// process: see `main`.
#[must_use]
pub(crate) fn bears_panic() -> bool {
    redb::is_catching_panics()
}

/// An ordered map of byte strings.
pub trait Engine: Send + std::marker::Sync {
    /// Returns the record under `key`.
    ///
    /// # Errors
    /// If it cannot be read; never `None` for a record that should be there.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError>;

    /// Visits the records of a range in ascending order, until `visit` breaks. It reads nothing beyond the range, where
    /// there may be any number of tombstones. It sees all earlier writes, and any subset of concurrent ones. `visit`
    /// must not call the engine.
    ///
    /// # Errors
    /// As [`Engine::get`].
    fn scan(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError>;

    /// Like [`Engine::scan`], in descending order.
    ///
    /// # Errors
    /// As [`Engine::get`].
    fn scan_back(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError>;

    /// Writes a batch atomically. It is visible when this returns.
    ///
    /// # Errors
    /// If it could not be written. The state on disk is then unknown.
    fn write(&self, edits: &mut Edits<'_>, sync: Sync) -> Result<(), EngineError>;

    /// Syncs everything written so far to disk.
    ///
    /// # Errors
    /// As [`Engine::write`].
    fn sync(&self) -> Result<(), EngineError>;

    /// Returns whether it needs periodic syncs in every mode, because unsynced writes are lost with the process.
    fn wants_syncs(&self) -> bool;

    /// Returns a lower bound, which only grows, for the next batch's sequence number; 0 if the engine has none.
    fn next_place(&self) -> u64 {
        0
    }

    /// Returns the number of records, if the engine counts them.
    fn count(&self) -> Option<u64> {
        None
    }

    /// Verifies the parts of its files that the next open needs, but that lookups skip because they are also in memory.
    /// Writes may continue meanwhile, including while `pace` sleeps.
    ///
    /// # Errors
    /// [`EngineError::Damaged`] if it is not what was written.
    fn scrub(&self, _pace: &mut Pace<'_>) -> Result<(), EngineError> {
        Ok(())
    }

    /// Limits the engine's own cache, if it can. That may take effect only with the next write.
    fn limit_cache(&self, _bytes: u64) {}

    /// Returns the size of the files that [`Engine::compact`] rewrites, or `None` if the engine has no such files.
    fn table_bytes(&self) -> Option<u64> {
        None
    }

    /// Rewrites the tables without removed and replaced records. Reads and writes continue meanwhile.
    ///
    /// # Errors
    /// If a table cannot be read or written. No record changes.
    fn compact(&self) -> Result<(), EngineError> {
        Ok(())
    }

    /// Gives the space of removed and replaced records back on a disk that has no room for [`Engine::compact`]. Reads may wait
    /// meanwhile. Returns false if an open snapshot or `may_continue` has cut it short.
    ///
    /// # Errors
    /// As [`Engine::compact`].
    fn reclaim(&self, _may_continue: &dyn Fn() -> bool) -> Result<bool, EngineError> {
        Ok(true)
    }

    /// Returns whether the engine should get no more data until there is room for its own upkeep. It never waits.
    fn needs_room(&self) -> bool {
        false
    }

    /// Checkpoints the batches that were written, so that the next open need not replay them.
    ///
    /// # Errors
    /// As [`Engine::write`].
    fn flush(&self) -> Result<(), EngineError> {
        Ok(())
    }

    /// Returns the records as they are now. Writes go on, and the space of what they replace is freed when it is dropped.
    ///
    /// # Errors
    /// If the engine has no snapshots.
    fn snapshot(&self) -> Result<Box<dyn Engine>, EngineError> {
        Err(EngineError::Failed("this engine has no snapshots".to_owned()))
    }

    /// Returns whether damage was found, which the next open repairs.
    fn has_met_damage(&self) -> bool {
        false
    }
}

/// Opens or creates the records in `directory`. The in-memory engine always starts empty.
///
/// # Errors
/// [`Error::DamagedData`] if the records are unreadable or incomplete; [`Error::OtherEngine`] or
/// [`Error::OtherVersion`] if another engine or release created them.
pub fn open(kind: EngineKind, directory: &Path) -> Result<Arc<dyn Engine>, Error> {
    Ok(match kind {
        EngineKind::Memory => Arc::new(memory::Memory::default()),
        _ => open_on_disk(kind, directory)?,
    })
}

/// As [`open`], for an engine that has files.
pub(crate) fn open_on_disk(kind: EngineKind, directory: &Path) -> Result<Arc<Logged>, Error> {
    let path = kind.path(directory).unwrap_or_default();
    if let Some(other) = ON_DISK.into_iter().find(|other| *other != kind && other.has_records(directory)) {
        return Err(Error::OtherEngine { path: directory.to_owned(), engine: other.name() });
    }
    repair::finish_interrupted(&path)?;
    // An empty folder holds no records.
    if std::fs::remove_dir(&path).is_ok() || !path.exists() {
        create(kind, directory, &path)?;
    }
    let ledger = Ledger::open(&path)?;
    open_logged(kind, &path, ledger).map(Arc::new).map_err(|error| Error::of_records(&path, error))
}

/// Creates empty records under a temporary name and renames them, so that a crash leaves no partial store.
fn create(kind: EngineKind, directory: &Path, path: &Path) -> Result<(), Error> {
    let draft = with_suffix(path, ".new");
    let io_failed = |why| Error::Directory(path.to_owned(), why);
    unreadable::remove_folder(&draft).map_err(io_failed)?;
    let ledger = Ledger::create(&draft)?;
    open_logged(kind, &draft, ledger).map_err(|error| Error::of_records(path, error))?;
    std::fs::rename(&draft, path).and_then(|()| std::fs::File::open(directory)?.sync_all()).map_err(io_failed)
}

/// Returns whether any records exist, in whatever state.
pub(crate) fn exists(kind: EngineKind, directory: &Path) -> bool {
    let is_repaired = kind.path(directory).is_some_and(|path| with_suffix(&path, ".mended").exists());
    is_repaired || ON_DISK.into_iter().any(|kind| kind.has_records(directory))
}

/// An empty marker file beside records that are being bootstrapped after damage.
const BOOTSTRAP_MARKER: &str = "refilled";

/// Returns whether these records are being bootstrapped, after damaged ones were set aside. What they lack is not lost
/// elsewhere.
pub(crate) fn is_bootstrapping(kind: EngineKind, directory: &Path) -> bool {
    kind.path(directory).is_some_and(|path| path.join(BOOTSTRAP_MARKER).exists())
}

/// Records that the bootstrap is complete.
///
/// # Errors
/// [`Error::Directory`] if that cannot be written.
pub(crate) fn finish_bootstrap(kind: EngineKind, directory: &Path) -> Result<(), Error> {
    let Some(path) = kind.path(directory).map(|path| path.join(BOOTSTRAP_MARKER)) else { return Ok(()) };
    match std::fs::remove_file(&path) {
        Err(why) if why.kind() != std::io::ErrorKind::NotFound => Err(Error::Directory(path, why)),
        _ => Ok(()),
    }
}

fn open_logged(kind: EngineKind, path: &Path, ledger: Ledger) -> Result<Logged, EngineError> {
    let ledger = Arc::new(ledger);
    if !ledger.entry().has_log {
        fjall::legacy::migrate(kind, path, &ledger)?;
    }
    let engine = Checked::open(open_raw(kind, path, &ledger.entry())?, Arc::clone(&ledger), path)?;
    Logged::open(engine, ledger, path)
}

/// Verifies an engine's own files, and opens it.
fn open_raw(kind: EngineKind, path: &Path, entry: &Entry) -> Result<Box<dyn Engine>, EngineError> {
    if kind == EngineKind::Fjall {
        fjall::check(path, entry)?;
        Ok(Box::new(fjall::Fjall::open(path)?))
    } else if entry.written > 0 && !redb::file(path).exists() {
        Err(missing_records())
    } else {
        Ok(Box::new(redb::Redb::open(path)?))
    }
}

/// Scans a span of an engine's keys.
pub(crate) fn scan_span(
    engine: &dyn Engine,
    (from, end): Span<'_>,
    direction: Direction,
    visit: &mut VisitRecord<'_>,
) -> Result<(), EngineError> {
    if end.is_some_and(|end| end <= from) {
        return Ok(());
    }
    let from = if from.is_empty() { Bound::Unbounded } else { Bound::Included(from) };
    let range = (from, end.map_or(Bound::Unbounded, Bound::Excluded));
    if direction == Direction::Ascending { engine.scan(range, visit) } else { engine.scan_back(range, visit) }
}

fn missing_records() -> EngineError {
    EngineError::Damaged("the records are gone".to_owned())
}

/// Probes whether the disk is full, because engines do not always report the cause of a failure.
fn probe_disk_full(path: &Path) -> Option<EngineError> {
    let probe = path.join("space");
    let written = std::fs::write(&probe, vec![0x5a; 256 * 1024]);
    // The file is only a probe.
    let _ = std::fs::remove_file(&probe);
    written.err().map(EngineError::from).filter(|error| matches!(error, EngineError::Full(_)))
}

/// Returns the path of the records with this suffix added.
fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(suffix);
    path.with_file_name(name)
}

impl Error {
    /// Converts an engine's error about the records at `path`.
    pub(crate) fn of_records(path: &Path, error: EngineError) -> Self {
        let path = path.to_owned();
        match error {
            EngineError::Damaged(why) => Error::DamagedData { path, why },
            EngineError::Full(why) => Error::Full { path, why },
            EngineError::Failed(why) => Error::Records { path, why },
        }
    }
}
