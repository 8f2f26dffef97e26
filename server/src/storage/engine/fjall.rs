//! [fjall](https://docs.rs/fjall): a log-structured merge tree. Each write is ingested as a table, so its memtable and
//! journal stay empty.
//!
//! fjall verifies a table block's checksum at every read. It does not verify its manifests ([`Manifest`]), nor the
//! journals of a [`legacy`] store, so [`check`] does that before opening.

pub(super) mod legacy;
mod manifest;
pub(super) mod rescue;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::sync::{MutexGuard, Weak};
use std::time::Duration;

use fjall::Readable as _;
use fjall::compaction::Leveled;
use fjall::config::PartitioningPolicy;
use fjall::{AbstractTree as _, Database, Keyspace, KeyspaceCreateOptions};

use crate::cold;
use crate::os::file_limit::{self, retry_while_exhausted};
use crate::storage::engine::Direction;
use crate::storage::engine::fjall::manifest::Manifest;
use crate::storage::engine::high_water::Entry;
use crate::storage::engine::snapshot::{ReadOnly, Reads};
use crate::storage::engine::{
    Edits, Engine, EngineError, KeyRange, Sync, VisitRecord, is_system_error, missing_records,
};

/// A compaction begins with this many uncompacted writes. A large checkpoint takes several.
const L0_TABLES: u8 = 8;
/// With this many uncompacted writes, the next waits for a compaction. A lookup may have to try each of them.
const MAX_L0_RUNS: usize = 16;
/// The size of the tables that a full compaction writes.
const TABLE_BYTES: u64 = 64_000_000;
/// The number of tables whose files stay open: the least that fjall takes, and its default.
const MIN_OPEN_TABLES: usize = 10;
const MAX_OPEN_TABLES: usize = 900;

/// The key prefix of the groups of a [`legacy`] store. Scans skip them.
const GROUPS: &[u8] = b"G";

/// The size from which a value is large. The file `LARGE_MARKER` shows that one exists.
const LARGE_BYTES: usize = 512 * 1024;
const LARGE_MARKER: &str = "large";
/// The block cache size: this, or `LARGE_SHARD_BYTES` per shard if there are large values. A block larger than a shard
/// is never cached, and every lookup of an absent record reads the block where it would be. Beside a 4 MB value, each
/// such lookup would read 4 MB. So the tree is reopened after the first large value.
const CACHE_BYTES: u64 = 32 * 1024 * 1024;
const LARGE_SHARD_BYTES: u64 = 34 * 1024 * 1024;

/// A limit leaves at least this, for the filters and indexes of the tables.
const MIN_CACHE_BYTES: u64 = 16 * 1024 * 1024;

/// Returns the cache size. fjall's cache has four shards per processor, and at most 256.
fn cache_bytes(has_large: bool, limit_bytes: u64) -> u64 {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let shards = (processors * 4).next_power_of_two().min(256) as u64;
    let wanted = if has_large { shards * LARGE_SHARD_BYTES } else { CACHE_BYTES };
    wanted.min(limit_bytes.max(MIN_CACHE_BYTES))
}

pub(super) struct Fjall {
    /// `None` if reopening failed.
    tree: Arc<RwLock<Option<Tree>>>,
    folder: PathBuf,
    has_large: AtomicBool,
    cache_limit_bytes: AtomicU64,
    /// Held during a full compaction. Reopening would wait for that, and all readers with it.
    compacting: Mutex<()>,
}

struct Tree {
    database: Database,
    records: Keyspace,
    cache_bytes: u64,
    /// The oldest first.
    snapshots: Mutex<Vec<Weak<fjall::Snapshot>>>,
}

impl Tree {
    fn open(path: &Path, cache_bytes: u64) -> Result<Self, EngineError> {
        // Without a journal, fjall would restart its sequence numbers, and new records would lose to old ones.
        if path.join("version").exists() && journals_in(path)?.is_empty() {
            File::create(path.join("0.jnl"))?;
        }
        let open_tables = file_limit::for_others(MAX_OPEN_TABLES).max(MIN_OPEN_TABLES);
        let builder =
            Database::builder(path).max_cached_files(Some(open_tables)).worker_threads(1).cache_size(cache_bytes);
        let database = builder.open().map_err(open_error)?;
        // Filters and indexes that are not pinned in memory are split, so that each part fits a shard of the cache.
        let options = || {
            KeyspaceCreateOptions::default()
                .compaction_strategy(Arc::new(Leveled::default().with_l0_threshold(L0_TABLES)))
                .filter_block_partitioning_policy(PartitioningPolicy::new([false, true]))
                .index_block_partitioning_policy(PartitioningPolicy::new([false, false, true]))
        };
        let records = database.keyspace("records", options).map_err(open_error)?;
        Ok(Self { database, records, cache_bytes, snapshots: Mutex::default() })
    }

    /// Writes sorted edits as a table, and returns whether they had a large value.
    fn ingest(&self, edits: &mut Edits<'_>) -> fjall::Result<bool> {
        while self.records.tree.l0_run_count() >= MAX_L0_RUNS {
            // It does nothing while fjall's own thread compacts the same tables.
            self.records.tree.compact(Arc::new(Leveled::default()), self.oldest_read())?;
            std::thread::sleep(Duration::from_millis(1));
        }
        let mut table = self.records.start_ingestion()?;
        let mut has_large = false;
        for (key, edit) in edits {
            has_large |= edit.is_some_and(|value| value.len() > LARGE_BYTES);
            match edit {
                Some(value) => table.write(key, value)?,
                None => table.write_tombstone(key)?,
            }
        }
        table.finish()?;
        self.delete_replaced_tables().map(|()| has_large)
    }

    fn open_snapshots(&self) -> MutexGuard<'_, Vec<Weak<fjall::Snapshot>>> {
        let mut all = self.snapshots.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|snapshot| snapshot.strong_count() > 0);
        all
    }

    /// Returns the least sequence number at which a present or later snapshot reads.
    fn oldest_read(&self) -> u64 {
        self.open_snapshots()
            .iter()
            .find_map(Weak::upgrade)
            .map_or_else(|| self.database.snapshot().seqno(), |oldest| oldest.seqno())
    }

    /// Deletes those that no snapshot needs, which fjall would keep for longer. A running scan keeps its own tables.
    fn delete_replaced_tables(&self) -> fjall::Result<()> {
        let oldest_read = self.oldest_read();
        Ok(self.records.tree.get_version_history_lock().maintenance(self.records.path(), oldest_read)?)
    }
}

impl Fjall {
    pub(super) fn open(path: &Path) -> Result<Self, EngineError> {
        let has_large = path.join(LARGE_MARKER).exists();
        let tree = Arc::new(RwLock::new(Some(Tree::open(path, cache_bytes(has_large, u64::MAX))?)));
        let has_large = AtomicBool::new(has_large);
        Ok(Self {
            tree,
            folder: path.to_owned(),
            has_large,
            cache_limit_bytes: u64::MAX.into(),
            compacting: Mutex::new(()),
        })
    }

    fn on_tree<T>(&self, work: impl FnOnce(&Tree) -> Result<T, EngineError>) -> Result<T, EngineError> {
        match &*self.tree.read().unwrap_or_else(PoisonError::into_inner) {
            Some(tree) => work(tree),
            None => Err(EngineError::Failed("the records could not be opened again".to_owned())),
        }
    }

    /// Opens the tree anew, with another size of its cache, unless it has a snapshot.
    fn reopen(&self, cache_bytes: u64) -> Result<(), EngineError> {
        let mut tree = self.tree.write().unwrap_or_else(PoisonError::into_inner);
        if tree.as_ref().is_some_and(|tree| !tree.open_snapshots().is_empty()) {
            return Ok(());
        }
        // Close the old tree first.
        drop(tree.take());
        *tree = Some(retry_while_exhausted(|| Tree::open(&self.folder, cache_bytes))?);
        Ok(())
    }

    /// Returns whether all records have the sequence number 0. The manifest holds that of an ingested table.
    fn lacks_sequence_numbers(&self) -> bool {
        self.on_tree(|tree| Ok(tree.records.tree.get_highest_persisted_seqno())) == Ok(Some(0))
    }
}

/// Classifies a failure to open as damage, unless it is the system's.
fn open_error(error: fjall::Error) -> EngineError {
    let is_system_error = match &error {
        fjall::Error::Io(why) | fjall::Error::Storage(fjall::LsmError::Io(why)) => is_system_error(why),
        fjall::Error::Locked => true,
        _ => false,
    };
    match engine_error(error) {
        error if is_system_error => error,
        EngineError::Failed(why) => EngineError::Damaged(why),
        other => other,
    }
}

fn engine_error(error: fjall::Error) -> EngineError {
    match error {
        fjall::Error::Io(why) | fjall::Error::Storage(fjall::LsmError::Io(why)) => EngineError::from(why),
        fjall::Error::Poisoned => EngineError::Failed("an earlier write of fjall failed".to_owned()),
        fjall::Error::Locked => EngineError::Failed("another process has the records open".to_owned()),
        why => EngineError::Damaged(format!("fjall says: {why:?}")),
    }
}

/// Verifies what fjall does not, before fjall changes anything. Then empties the journals, or truncates their torn last
/// write if the store has no log yet.
///
/// # Errors
/// [`EngineError::Damaged`] says what is missing.
pub(super) fn check(path: &Path, entry: &Entry) -> Result<(), EngineError> {
    if !path.join("version").exists() {
        // No record was ever written.
        return if entry.written == 0 { Ok(()) } else { Err(missing_records()) };
    }
    for keyspace in std::fs::read_dir(path.join("keyspaces"))? {
        Manifest { keyspace: keyspace?.path() }.check(entry)?;
    }
    if entry.has_log { remove_journals(path) } else { legacy::check_journals(path, entry) }
}

/// The journals below a folder, in order, with their numbers.
fn journals_in(records: &Path) -> Result<Vec<(u64, PathBuf)>, EngineError> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(records)? {
        let path = entry?.path();
        if path.extension().is_some_and(|ending| ending == "jnl") {
            let invalid = || EngineError::Damaged(format!("{} is not a valid journal name", path.display()));
            let id = path.file_stem().and_then(|id| id.to_str()?.parse::<u64>().ok()).ok_or_else(invalid)?;
            found.push((id, path));
        }
    }
    cold::sort(&mut found);
    Ok(found)
}

fn remove_journals(records: &Path) -> Result<(), EngineError> {
    journals_in(records)?.into_iter().try_for_each(|(_, journal)| Ok(std::fs::remove_file(journal)?))
}

fn is_group(key: &[u8]) -> bool {
    key.len() == 9 && key.starts_with(GROUPS)
}

fn visit_all(items: impl Iterator<Item = fjall::Guard>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
    for item in items {
        let (key, value) = item.into_inner().map_err(engine_error)?;
        if !is_group(&key) && visit(&key, &value).is_break() {
            break;
        }
    }
    Ok(())
}

struct Snapshot {
    tree: Arc<RwLock<Option<Tree>>>,
    instant: Arc<fjall::Snapshot>,
}

impl Snapshot {
    fn records(&self) -> Keyspace {
        let tree = self.tree.read().unwrap_or_else(PoisonError::into_inner);
        tree.as_ref().expect("a tree with a snapshot stays open").records.clone()
    }
}

impl Reads for Snapshot {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        Ok(self.instant.get(&self.records(), key).map_err(engine_error)?.map(|value| value.to_vec()))
    }

    fn walk(&self, range: KeyRange<'_>, direction: Direction, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        visit_all(direction.arrange(self.instant.range::<&[u8], _>(&self.records(), range)), visit)
    }
}

impl Engine for Fjall {
    fn snapshot(&self) -> Result<Box<dyn Engine>, EngineError> {
        self.on_tree(|tree| {
            let mut open = tree.open_snapshots();
            let instant = Arc::new(tree.database.snapshot());
            open.push(Arc::downgrade(&instant));
            Ok(Box::new(ReadOnly(Snapshot { tree: Arc::clone(&self.tree), instant })) as Box<dyn Engine>)
        })
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        let found = self.on_tree(|tree| tree.records.get(key).map_err(engine_error))?;
        Ok(found.map(|value| value.to_vec()))
    }

    fn scan(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        self.on_tree(|tree| visit_all(tree.records.range::<&[u8], _>(range), visit))
    }

    fn scan_back(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        self.on_tree(|tree| visit_all(tree.records.range::<&[u8], _>(range).rev(), visit))
    }

    /// The edits must be in key order. They are always synced.
    fn write(&self, edits: &mut Edits<'_>, _: Sync) -> Result<(), EngineError> {
        let edits: Vec<_> = edits.collect();
        let ingest = |tree: &Tree| tree.ingest(&mut edits.iter().copied()).map_err(engine_error);
        let has_large = retry_while_exhausted(|| self.on_tree(ingest))?;
        if has_large && !self.has_large.swap(true, Ordering::Relaxed) {
            retry_while_exhausted(|| File::create(self.folder.join(LARGE_MARKER)))?;
        }
        let wanted =
            cache_bytes(self.has_large.load(Ordering::Relaxed), self.cache_limit_bytes.load(Ordering::Relaxed));
        if self.on_tree(|tree| Ok(tree.cache_bytes != wanted))?
            && let Ok(_no_compaction) = self.compacting.try_lock()
        {
            self.reopen(wanted)?;
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), EngineError> {
        Ok(())
    }

    fn wants_syncs(&self) -> bool {
        false
    }

    fn limit_cache(&self, bytes: u64) {
        self.cache_limit_bytes.store(bytes, Ordering::Relaxed);
    }

    fn table_bytes(&self) -> Option<u64> {
        // Otherwise the last background compaction's input would stay until the next write.
        self.on_tree(|tree| tree.delete_replaced_tables().map(|()| tree.records.disk_space()).map_err(engine_error))
            .ok()
    }

    fn compact(&self) -> Result<(), EngineError> {
        let _compacting = self.compacting.lock().unwrap_or_else(PoisonError::into_inner);
        self.on_tree(|tree| {
            let compacted = tree.records.tree.major_compact(TABLE_BYTES, tree.oldest_read());
            compacted.map_err(Into::into).and_then(|()| tree.delete_replaced_tables()).map_err(engine_error)
        })
    }

    fn next_place(&self) -> u64 {
        self.on_tree(|tree| Ok(tree.database.seqno())).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(engine: &Fjall, key: &[u8], value: &[u8]) {
        engine.write(&mut std::iter::once((key, Some(value))), Sync::Disk).unwrap();
    }

    /// The first large value reopens the tree between two writes.
    #[test]
    fn records_survive_the_reopen_after_the_first_large_value() {
        let folder = tempfile::tempdir().unwrap();
        let values = [vec![1; 10], vec![2; LARGE_BYTES + 1], vec![3; 10], vec![4; LARGE_BYTES + 1]];
        let assert_readable = |engine: &Fjall| {
            assert!(values.iter().zip(b'K'..).all(|(value, key)| engine.get(&[key]).unwrap().as_ref() == Some(value)));
        };
        let engine = Fjall::open(folder.path()).unwrap();
        values.iter().zip(b'K'..).for_each(|(value, key)| put(&engine, &[key], value));
        assert_readable(&engine);
        drop(engine);
        assert_readable(&Fjall::open(folder.path()).unwrap());
    }

    #[test]
    fn the_first_large_value_does_not_wait_for_a_compaction() {
        let folder = tempfile::tempdir().unwrap();
        let engine = Fjall::open(folder.path()).unwrap();
        let compaction = engine.compacting.lock().unwrap();
        assert_eq!(cache_bytes_after(&engine, &vec![0; LARGE_BYTES + 1]), CACHE_BYTES);
        drop(compaction);
        assert!(cache_bytes_after(&engine, b"small") > CACHE_BYTES);
    }

    fn cache_bytes_after(engine: &Fjall, value: &[u8]) -> u64 {
        put(engine, b"K", value);
        engine.on_tree(|tree| Ok(tree.cache_bytes)).unwrap()
    }

    #[test]
    fn a_limit_of_the_cache_also_holds_with_large_values() {
        let folder = tempfile::tempdir().unwrap();
        let engine = Fjall::open(folder.path()).unwrap();
        engine.limit_cache(1);
        assert_eq!(cache_bytes_after(&engine, &vec![0; LARGE_BYTES + 1]), MIN_CACHE_BYTES);
    }

    #[test]
    fn a_record_written_after_the_journals_are_removed_replaces_an_older_one() {
        let folder = tempfile::tempdir().unwrap();
        for value in 0..3_u8 {
            check(folder.path(), &Entry { has_log: true, ..Entry::default() }).unwrap();
            let engine = Fjall::open(folder.path()).unwrap();
            (value..3).for_each(|_| put(&engine, b"K", &[value]));
            engine.compact().unwrap();
            assert_eq!(engine.get(b"K").unwrap(), Some(vec![value]));
        }
    }
}
