//! [fjall](https://docs.rs/fjall): a log-structured merge tree. Each write is ingested as a table, so its memtable and
//! journal stay empty.
//!
//! fjall verifies a table block's checksum at every read. It does not verify its manifests ([`Manifest`]), nor the
//! journals of a [`legacy`] store, so [`check`] does that before opening.

pub(super) mod legacy;
mod manifest;
mod merge;
mod prune;
pub(super) mod rescue;
mod tree;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use fjall::{AbstractTree as _, Keyspace, Readable as _};
use rustix::io::Errno;

use crate::base::cold;
use crate::base::os::file_limit::retry_while_exhausted;
use crate::storage::engine::fjall::manifest::Manifest;
use crate::storage::engine::fjall::merge::Merger;
use crate::storage::engine::fjall::tree::SharedTree;
use crate::storage::engine::high_water::Entry;
use crate::storage::engine::snapshot::{ReadOnly, Reads};
use crate::storage::engine::{
    Direction, Edits, Engine, EngineError, KeyRange, Sync, VisitRecord, is_system_error, missing_records,
};
use crate::storage::generation::Edit;
use crate::storage::space::{Volume, retry_while_full};

/// The size of the tables that a full compaction writes.
const TABLE_BYTES: u64 = 64_000_000;
/// A write leaves this much of the disk for the manifest and the log.
const WRITE_MARGIN_BYTES: u64 = 1 << 20;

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
    merger: Merger,
    tree: Arc<SharedTree>,
    has_large: AtomicBool,
    cache_limit_bytes: AtomicU64,
}

impl Fjall {
    pub(super) fn open(path: &Path) -> Result<Self, EngineError> {
        prune::remove_draft(path)?;
        let has_large = path.join(LARGE_MARKER).exists();
        let tree = Arc::new(SharedTree::open(path, cache_bytes(has_large, u64::MAX))?);
        let merger = Merger::start(Arc::clone(&tree))?;
        Ok(Self { merger, tree, has_large: has_large.into(), cache_limit_bytes: u64::MAX.into() })
    }

    /// Writes sorted edits as a table, if that fits. Returns whether they had a large value.
    fn ingest(&self, edits: &[Edit<'_>]) -> Result<bool, EngineError> {
        let bytes: usize = edits.iter().map(|(key, value)| key.len() + value.map_or(0, <[u8]>::len)).sum();
        // A table that is cut short would take the last space from the log.
        if !merge::catch_up(&self.tree)? || Volume::of(&self.tree.folder).free < bytes as u64 + WRITE_MARGIN_BYTES {
            return Err(std::io::Error::from(Errno::NOSPC).into());
        }
        self.tree.write(|tree| tree.ingest(&mut edits.iter().copied()).map_err(engine_error))
    }

    /// Returns whether all records have the sequence number 0. The manifest holds that of an ingested table.
    fn lacks_sequence_numbers(&self) -> bool {
        self.tree.with(|tree| Ok(tree.records.tree.get_highest_persisted_seqno())) == Ok(Some(0))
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
    tree: Arc<SharedTree>,
    instant: Arc<fjall::Snapshot>,
}

impl Snapshot {
    fn records(&self) -> Keyspace {
        self.tree.with(|tree| Ok(tree.records.clone())).expect("a tree with a snapshot stays open")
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
        self.tree.with(|tree| {
            let mut open = tree.open_snapshots();
            let instant = Arc::new(tree.database.snapshot());
            open.push(Arc::downgrade(&instant));
            Ok(Box::new(ReadOnly(Snapshot { tree: Arc::clone(&self.tree), instant })) as Box<dyn Engine>)
        })
    }

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        let found = self.tree.with(|tree| tree.records.get(key).map_err(engine_error))?;
        Ok(found.map(|value| value.to_vec()))
    }

    fn scan(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        self.tree.with(|tree| visit_all(tree.records.range::<&[u8], _>(range), visit))
    }

    fn scan_back(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        self.tree.with(|tree| visit_all(tree.records.range::<&[u8], _>(range).rev(), visit))
    }

    /// The edits must be in key order. They are always synced.
    fn write(&self, edits: &mut Edits<'_>, _: Sync) -> Result<(), EngineError> {
        let edits: Vec<_> = edits.collect();
        let folder = &self.tree.folder;
        let has_large = retry_while_full(folder, || retry_while_exhausted(|| self.ingest(&edits)))?;
        if has_large && !self.has_large.swap(true, Ordering::Relaxed) {
            retry_while_full(folder, || retry_while_exhausted(|| File::create(folder.join(LARGE_MARKER))))?;
        }
        let wanted =
            cache_bytes(self.has_large.load(Ordering::Relaxed), self.cache_limit_bytes.load(Ordering::Relaxed));
        if self.tree.cache_bytes()? != wanted
            && let Some(no_compaction) = self.tree.compacting.try_lock()
        {
            self.tree.reopen(&no_compaction, wanted, &|| Ok(()))?;
        }
        self.tree.with(|tree| {
            self.merger.wake_if_due(tree);
            Ok(())
        })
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
        // Otherwise the tables of an ended snapshot would stay until the next write.
        self.tree
            .with(|tree| tree.delete_replaced_tables().map(|()| tree.records.disk_space()).map_err(engine_error))
            .ok()
    }

    fn compact(&self) -> Result<(), EngineError> {
        let _compacting = self.tree.lock_compaction();
        self.tree.write(|tree| {
            let compacted = tree.records.tree.major_compact(TABLE_BYTES, tree.oldest_read());
            compacted.map_err(Into::into).and_then(|()| tree.delete_replaced_tables()).map_err(engine_error)
        })
    }

    fn reclaim(&self, may_continue: &dyn Fn() -> bool) -> Result<bool, EngineError> {
        prune::prune_all(&self.tree, may_continue)
    }

    fn needs_room(&self) -> bool {
        self.tree.needs_room.load(Ordering::Relaxed)
    }

    fn next_place(&self) -> u64 {
        self.tree.with(|tree| Ok(tree.database.seqno())).unwrap_or_default()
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
        let compaction = engine.tree.lock_compaction();
        assert_eq!(cache_bytes_after(&engine, &vec![0; LARGE_BYTES + 1]), CACHE_BYTES);
        drop(compaction);
        assert!(cache_bytes_after(&engine, b"small") > CACHE_BYTES);
    }

    fn cache_bytes_after(engine: &Fjall, value: &[u8]) -> u64 {
        put(engine, b"K", value);
        engine.tree.cache_bytes().unwrap()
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
