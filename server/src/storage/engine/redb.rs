//! [redb](https://docs.rs/redb): a copy-on-write B+ tree in one file, its pages under checksums.
//!
//! redb verifies those only after a crash, and a damaged page of keys would hide records. So every open checks every
//! page, which reads the whole file.

mod pages;

use std::cell::Cell;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use redb::{
    CompactionError, ConcurrencyMode, Database, DatabaseError, Durability, ReadOnlyDatabase, ReadableDatabase,
    ReadableTableMetadata as _, StorageError, TableDefinition,
};

use crate::storage::engine::batch_number::BATCH_KEY;
use crate::storage::engine::redb::pages::Pages;
use crate::storage::engine::snapshot::{ReadOnly, Reads};
use crate::storage::engine::{Edits, Engine, EngineError, KeyRange, Pace, Sync, VisitRecord, is_system_error};
use crate::storage::generation::Direction::{self, Ascending, Descending};

const RECORDS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("records");
/// The cache size.
const CACHE_BYTES: usize = 64 * 1024 * 1024;
/// How often and how long a compaction waits for readers.
const READER_WAITS: u32 = 10;
const READER_WAIT_TIME: Duration = Duration::from_millis(5);

pub(super) struct Redb<D = Database> {
    /// Only a compaction needs it alone.
    database: RwLock<D>,
    /// Held during a commit, which may wait for room. A compaction behind it would hold up all readers.
    committing: Mutex<()>,
    /// `None` for a damaged file.
    pages: Option<Pages>,
}

/// Returns the path of the database file in its folder.
pub(super) fn file(folder: &Path) -> PathBuf {
    folder.join("data.redb")
}

fn engine_error(error: impl Into<redb::Error>) -> EngineError {
    match error.into() {
        redb::Error::Io(why) => EngineError::from(why),
        redb::Error::Corrupted(why) => EngineError::Damaged(format!("redb says: {why}")),
        why => EngineError::Failed(format!("redb says: {why}")),
    }
}

/// Classifies a failure to open as damage, unless it is the system's or the file is in use.
fn open_error(error: DatabaseError) -> EngineError {
    match error {
        DatabaseError::DatabaseAlreadyOpen => EngineError::Failed("another process has the records open".to_owned()),
        DatabaseError::Storage(StorageError::Io(why)) if why.kind() == std::io::ErrorKind::InvalidData => {
            EngineError::Damaged(format!("redb says: {why}"))
        }
        DatabaseError::Storage(StorageError::Io(why)) if is_system_error(&why) => EngineError::from(why),
        error => match engine_error(error) {
            EngineError::Failed(why) => EngineError::Damaged(why),
            other => other,
        },
    }
}

impl Redb {
    /// Opens the file and verifies every page. If the last commit is broken, redb falls back to the one before; the
    /// batch number reveals that.
    pub(super) fn open(folder: &Path) -> Result<Self, EngineError> {
        std::fs::create_dir_all(folder)?;
        let mut builder = Database::builder();
        builder.set_cache_size(CACHE_BYTES).set_check_integrity_on_open(true);
        let pages = Pages::open(file(folder)).map_err(open_error)?;
        let database = builder.create_with_backend(pages.clone()).map_err(open_error)?;
        let engine = Self::new(database, Some(pages));
        // So that there is a table to read.
        engine.write(&mut std::iter::empty(), Sync::Disk)?;
        Ok(engine)
    }

    fn commit(&self, edits: &mut Edits<'_>, durability: Durability) -> Result<(), EngineError> {
        let _committing = self.committing.lock();
        let mut txn = self.database().begin_write().map_err(engine_error)?;
        txn.set_durability(durability).map_err(engine_error)?;
        {
            let mut records = txn.open_table(RECORDS).map_err(engine_error)?;
            for (key, edit) in edits {
                match edit {
                    Some(value) => drop(records.insert(key, value).map_err(engine_error)?),
                    None => drop(records.remove(key).map_err(engine_error)?),
                }
            }
        }
        txn.commit().map_err(engine_error)
    }
}

/// The records as of a read transaction, which it keeps open.
type Records = redb::ReadOnlyTable<&'static [u8], &'static [u8]>;

impl<D: ReadableDatabase> Redb<D> {
    fn new(database: D, pages: Option<Pages>) -> Self {
        Self { database: RwLock::new(database), committing: Mutex::new(()), pages }
    }

    fn database(&self) -> RwLockReadGuard<'_, D> {
        self.database.read()
    }

    fn records(&self) -> Result<Records, EngineError> {
        self.database().begin_read().map_err(engine_error)?.open_table(RECORDS).map_err(engine_error)
    }
}

impl Reads for Records {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        let found = redb::ReadableTable::get(self, key).map_err(engine_error)?;
        Ok(found.map(|value| value.value().to_vec()))
    }

    fn walk(&self, range: KeyRange<'_>, direction: Direction, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        for item in direction.arrange(redb::ReadableTable::range(self, range).map_err(engine_error)?) {
            let (key, value) = item.map_err(engine_error)?;
            if visit(key.value(), value.value()).is_break() {
                break;
            }
        }
        Ok(())
    }
}

impl Engine for Redb {
    fn snapshot(&self) -> Result<Box<dyn Engine>, EngineError> {
        Ok(Box::new(ReadOnly(self.records()?)))
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        Reads::get(&self.records()?, key)
    }

    fn scan(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        self.records()?.walk(range, Ascending, visit)
    }

    fn scan_back(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        self.records()?.walk(range, Descending, visit)
    }

    /// A commit copies each page that it changes, so a batch takes several on a nearly full disk. The log keeps its changes until
    /// the engine has the batch number, which is therefore written last.
    fn write(&self, edits: &mut Edits<'_>, sync: Sync) -> Result<(), EngineError> {
        let max_edits = self.pages.as_ref().map_or(usize::MAX, Pages::max_edits_per_commit);
        let mut edits: Vec<_> = edits.collect();
        if edits.len() <= max_edits {
            let durability = if sync == Sync::Disk { Durability::Immediate } else { Durability::None };
            return self.commit(&mut edits.into_iter(), durability);
        }
        if let Some(at) = edits.iter().position(|(key, _)| *key == BATCH_KEY) {
            edits[at..].rotate_left(1);
        }
        edits.chunks(max_edits).try_for_each(|part| self.commit(&mut part.iter().copied(), Durability::Immediate))
    }

    fn reclaim(&self, _: &dyn Fn() -> bool) -> Result<bool, EngineError> {
        let Some(_no_commit) = self.committing.try_lock() else { return Ok(false) };
        let mut database = self.database.write();
        // The reads under way end soon, but a snapshot does not.
        for _ in 0..READER_WAITS {
            match database.compact(redb::CompactionMode::Balanced) {
                Ok(_) => return Ok(true),
                Err(CompactionError::TransactionInProgress) => std::thread::sleep(READER_WAIT_TIME),
                Err(why) => return Err(engine_error(why)),
            }
        }
        Ok(false)
    }

    fn sync(&self) -> Result<(), EngineError> {
        self.commit(&mut std::iter::empty(), Durability::Immediate)
    }

    fn scrub(&self, pace: &mut Pace<'_>) -> Result<(), EngineError> {
        self.pages.as_ref().map_or(Ok(()), |pages| pages.scrub(pace))
    }

    /// Until a sync the file grows, and its writes do not survive even a process exit.
    fn wants_syncs(&self) -> bool {
        true
    }
}

/// The offset of the header flags that say whether the file was closed.
const FLAGS_OFFSET: usize = 9;
/// The flags for a file that was not closed, or whose last commit was not synced.
const NEEDS_REPAIR: u8 = 2 | 8;

impl Redb<ReadOnlyDatabase> {
    /// Opens a damaged file for salvage, without verifying pages. Modifies its header.
    pub(super) fn open_unchecked(folder: &Path) -> Result<Self, EngineError> {
        let path = file(folder);
        let header = File::options().read(true).write(true).open(&path)?;
        let mut flags = [0];
        header.read_exact_at(&mut flags, FLAGS_OFFSET as u64)?;
        header.write_all_at(&[flags[0] & !NEEDS_REPAIR], FLAGS_OFFSET as u64)?;
        drop(header);
        let mut builder = Database::builder();
        // In this mode a reader trusts the last commit, and needs nothing else of the file.
        builder.set_cache_size(CACHE_BYTES).set_concurrency_mode(ConcurrencyMode::SingleWriter);
        catching_panics(|| Ok(Self::new(builder.open_read_only(path).map_err(open_error)?, None)))
    }
}

thread_local! {
    static IS_CATCHING: Cell<bool> = const { Cell::new(false) };
}

/// Returns whether this thread is catching panics. Otherwise a panic aborts the process.
pub(super) fn is_catching_panics() -> bool {
    IS_CATCHING.get()
}

/// Turns a panic into an error: redb panics on pages with out-of-range offsets.
fn catching_panics<T>(read: impl FnOnce() -> Result<T, EngineError>) -> Result<T, EngineError> {
    IS_CATCHING.set(true);
    let outcome = catch_unwind(AssertUnwindSafe(read));
    IS_CATCHING.set(false);
    outcome.unwrap_or_else(|_| Err(EngineError::Damaged("redb cannot read a page".to_owned())))
}

/// Suspends that for the caller's visitor, whose panics are real bugs.
fn without_catching<T>(visit: impl FnOnce() -> T) -> T {
    IS_CATCHING.set(false);
    let result = visit();
    IS_CATCHING.set(true);
    result
}

impl Engine for Redb<ReadOnlyDatabase> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        catching_panics(|| Reads::get(&self.records()?, key))
    }

    fn scan(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        catching_panics(|| {
            self.records()?.walk(range, Ascending, &mut |key, record| without_catching(|| visit(key, record)))
        })
    }

    fn scan_back(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        catching_panics(|| {
            self.records()?.walk(range, Descending, &mut |key, record| without_catching(|| visit(key, record)))
        })
    }

    fn write(&self, _: &mut Edits<'_>, _: Sync) -> Result<(), EngineError> {
        self.sync()
    }

    fn sync(&self) -> Result<(), EngineError> {
        Err(EngineError::Failed("a damaged file is read-only".to_owned()))
    }

    fn wants_syncs(&self) -> bool {
        true
    }

    fn count(&self) -> Option<u64> {
        let count = || self.database().begin_read().ok()?.open_table(RECORDS).ok()?.len().ok();
        catching_panics(|| Ok(count())).ok()?
    }
}
