//! What keeps a node's records: an ordered map of byte strings, with atomic batches. One of several engines, chosen
//! when the directory is made; or one that keeps them in memory alone, and has no directory.
//!
//! What an engine promises, and the suite in `tests/engines` holds each to: a batch is there as a whole or not at all;
//! what was written with [`Sync::Disk`] survives the power going; damage is [`EngineError::Damaged`], never another
//! value or an absent record.
//!
//! No engine on disk keeps the last promise alone. So each stands behind `Checked`: every record is under a checksum of
//! its key and value (`envelope`), every batch has a number that is written with it (`note`), and a file beside the
//! engine's own says how far the numbers have come (`ledger`). What was lost at the end of a journal is missed at the
//! next opening by that. What each engine leaves open beyond is looked at when it is opened: of fjall the journals and
//! manifests, of redb every page.

mod batch_number;
mod checked;
mod envelope;
mod fjall;
mod high_water;
mod long_keys;
mod memory;
mod redb;
pub(crate) mod repair;
mod salvage;
mod unreadable;

use std::fmt;
use std::ops::{Bound, ControlFlow};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::ValueEnum;
use replica::StoreError;

use crate::error::Error;
use crate::storage::engine::checked::Checked;
use crate::storage::engine::high_water::HighWater;
use crate::storage::engine::long_keys::LongKeys;

pub use repair::{Complete, Mended, Wanted, mend};
pub use salvage::Loss;

/// Which engine keeps the records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum EngineKind {
    /// A log-structured merge tree: fast writes.
    #[default]
    Fjall,
    /// A copy-on-write B+ tree in one file, read through at every start: `--durability none` syncs every second all the
    /// same.
    Redb,
    /// Memory: what a node holds is gone when it stops.
    Memory,
}

/// Those that keep records on disk.
const ON_DISK: [EngineKind; 2] = [EngineKind::Fjall, EngineKind::Redb];

impl EngineKind {
    /// Where its records are below the data directory, if it has any there.
    fn folder(self) -> Option<&'static str> {
        match self {
            EngineKind::Fjall => Some("records"),
            EngineKind::Redb => Some("records.redb"),
            EngineKind::Memory => None,
        }
    }

    /// As people call it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            EngineKind::Fjall => "fjall",
            EngineKind::Redb => "redb",
            EngineKind::Memory => "memory",
        }
    }

    fn path(self, directory: &Path) -> Option<PathBuf> {
        self.folder().map(|folder| directory.join(folder))
    }

    fn has_records(self, directory: &Path) -> bool {
        self.path(directory).is_some_and(|path| path.exists())
    }
}

/// Why an engine did not do what it was asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EngineError {
    /// What is on disk is not what was written.
    Damaged(String),
    /// There is no space left.
    Full(String),
    /// It failed otherwise.
    Failed(String),
}

/// Does it say nothing of what is in the file: no permission, or too many open files?
fn is_of_the_system(why: &std::io::Error) -> bool {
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

/// What a written batch waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sync {
    /// The disk.
    Disk,
    /// Nothing: [`Engine::sync`] follows sometime.
    Later,
}

/// Called with records in order.
pub type VisitRecord<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// Records to put, or to remove where there is no value; each key once.
pub type Edits<'a> = dyn Iterator<Item = (&'a [u8], Option<&'a [u8]>)> + 'a;

/// Called with how many bytes were read since the last call; it waits, if reading is to be slower.
pub type Pace<'a> = dyn FnMut(usize) + 'a;

/// From one key to another.
pub type KeyRange<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// Every key.
pub const EVERYTHING: KeyRange<'_> = (Bound::Unbounded, Bound::Unbounded);

/// Is a panic in this thread borne just now, as damaged records are read for what is left of them? Any other ends the
/// process: see `main`.
#[must_use]
pub fn bears_panic() -> bool {
    redb::bears_panic()
}

/// An ordered map of byte strings.
pub trait Engine: Send + std::marker::Sync {
    /// The record under `key`.
    ///
    /// # Errors
    /// If it cannot be read; never `None` for a record that should be there.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError>;

    /// Visits the records of a range, ascending, until `visit` breaks. Nothing beyond the range is looked at: there may
    /// be any number of records there that were removed. All that was written before is seen, and of what is written
    /// meanwhile any record or none. `visit` asks the engine nothing.
    ///
    /// # Errors
    /// As [`Engine::get`].
    fn scan(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError>;

    /// The same, descending.
    ///
    /// # Errors
    /// As [`Engine::get`].
    fn scan_back(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError>;

    /// Writes a batch: all of it or nothing. Visible when it returns.
    ///
    /// # Errors
    /// If it could not be written; nobody knows then what is on disk.
    fn write(&self, edits: &mut Edits<'_>, sync: Sync) -> Result<(), EngineError>;

    /// Everything that was written is on disk when this returns.
    ///
    /// # Errors
    /// As [`Engine::write`].
    fn sync(&self) -> Result<(), EngineError>;

    /// Must it be synced every so often even if nobody asks for it, because what is not synced ends with the process?
    fn wants_syncs(&self) -> bool;

    /// The least number its journal can give to the next batch; it only grows. 0 if it has none.
    fn next_place(&self) -> u64 {
        0
    }

    /// How many records it says it has, if it counts them.
    fn count(&self) -> Option<u64> {
        None
    }

    /// Reads from its files what no look at a record reads there while it is open, as it has that in memory too: the next
    /// opening depends on it. Others may write meanwhile, also while `pace` waits.
    ///
    /// # Errors
    /// [`EngineError::Damaged`] if it is not what was written.
    fn scrub(&self, _pace: &mut Pace<'_>) -> Result<(), EngineError> {
        Ok(())
    }

    /// Has it met damage that is mended when it is opened next?
    fn has_met_damage(&self) -> bool {
        false
    }
}

/// Opens, or makes, the records below `directory`; those in memory begin empty, wherever it is.
///
/// # Errors
/// [`Error::DamagedData`] if what is there cannot be read, or is not all that was written; [`Error::OtherEngine`] and
/// [`Error::OtherVersion`] if something else has made it.
pub fn open(kind: EngineKind, directory: &Path) -> Result<Arc<dyn Engine>, Error> {
    let Some(path) = kind.path(directory) else { return Ok(Arc::new(memory::Memory::default())) };
    if let Some(other) = ON_DISK.into_iter().find(|other| *other != kind && other.has_records(directory)) {
        return Err(Error::OtherEngine { path: directory.to_owned(), engine: other.name() });
    }
    repair::finish(&path)?;
    // An empty folder holds no records.
    if std::fs::remove_dir(&path).is_ok() || !path.exists() {
        make(kind, directory, &path)?;
    }
    let ledger = HighWater::open(&path)?;
    let opened = open_checked(kind, &path, ledger);
    opened.map(|engine| LongKeys::over(Arc::new(engine))).map_err(|error| Error::of_records(&path, error))
}

/// Makes empty records. Under their name only when they are whole: a process that is killed meanwhile leaves nothing that
/// looks like records.
fn make(kind: EngineKind, directory: &Path, path: &Path) -> Result<(), Error> {
    let draft = beside(path, ".new");
    let io_failed = |why| Error::Directory(path.to_owned(), why);
    unreadable::remove(&draft).map_err(io_failed)?;
    let ledger = HighWater::create(&draft)?;
    open_raw(kind, &draft)
        .and_then(|engine| Checked::open(engine, ledger, &draft))
        .map_err(|error| Error::of_records(path, error))?;
    std::fs::rename(&draft, path).and_then(|()| std::fs::File::open(directory)?.sync_all()).map_err(io_failed)
}

/// Are there any records? What they are like is another question.
pub(crate) fn is_there(kind: EngineKind, directory: &Path) -> bool {
    let is_mended = kind.path(directory).is_some_and(|path| beside(&path, ".mended").exists());
    is_mended || ON_DISK.into_iter().any(|kind| kind.has_records(directory))
}

/// The name of an empty file beside records that other nodes are filling.
const REFILLED: &str = "refilled";

/// Are other nodes filling these records, after earlier ones were set aside? What is missing there is missing nowhere else.
pub(crate) fn is_refilled(kind: EngineKind, directory: &Path) -> bool {
    kind.path(directory).is_some_and(|path| path.join(REFILLED).exists())
}

/// Notes that others have filled them.
///
/// # Errors
/// [`Error::Directory`] if that cannot be written.
pub(crate) fn set_filled(kind: EngineKind, directory: &Path) -> Result<(), Error> {
    let Some(path) = kind.path(directory).map(|path| path.join(REFILLED)) else { return Ok(()) };
    match std::fs::remove_file(&path) {
        Err(why) if why.kind() != std::io::ErrorKind::NotFound => Err(Error::Directory(path, why)),
        _ => Ok(()),
    }
}

fn open_checked(kind: EngineKind, path: &Path, ledger: HighWater) -> Result<Checked, EngineError> {
    let entry = ledger.entry();
    if kind == EngineKind::Fjall {
        fjall::check(path, &entry)?;
    }
    if kind == EngineKind::Redb && entry.written > 0 && !redb::file(path).exists() {
        return Err(gone());
    }
    let engine = Checked::open(open_raw(kind, path)?, ledger, path)?;
    if entry.is_suspect {
        tracing::warn!(
            "a damaged record was met when the records in {} were last in use: all are read",
            path.display()
        );
        engine.read_all()?;
    }
    Ok(engine)
}

fn gone() -> EngineError {
    EngineError::Damaged("the records are gone".to_owned())
}

/// The engine alone, behind nothing.
fn open_raw(kind: EngineKind, path: &Path) -> Result<Box<dyn Engine>, EngineError> {
    Ok(match kind {
        EngineKind::Fjall => Box::new(fjall::Fjall::open(path)?),
        EngineKind::Redb => Box::new(redb::Redb::open(path)?),
        EngineKind::Memory => Box::new(memory::Memory::default()),
    })
}

/// Is there really no space left below here? Engines do not always say why they failed.
fn is_full(path: &Path) -> Option<EngineError> {
    let probe = path.join("space");
    let written = std::fs::write(&probe, vec![0x5a; 256 * 1024]);
    // It is there only to be tried.
    let _ = std::fs::remove_file(&probe);
    written.err().map(EngineError::from).filter(|error| matches!(error, EngineError::Full(_)))
}

/// The folder beside the records that has this ending.
fn beside(path: &Path, ending: &str) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(ending);
    path.with_file_name(name)
}

impl Error {
    /// What an engine said of the records there.
    pub(crate) fn of_records(path: &Path, error: EngineError) -> Self {
        let path = path.to_owned();
        match error {
            EngineError::Damaged(why) => Error::DamagedData { path, why },
            EngineError::Full(why) => Error::Full { path, why },
            EngineError::Failed(why) => Error::Records { path, why },
        }
    }
}
