//! [fjall](https://docs.rs/fjall): a log-structured merge tree with a journal.
//!
//! Short-lived records are kept apart ([`HotRecords`]), so that the tree sees only a quarter of the edits of a
//! cluster's writes.
//!
//! fjall verifies a table block's checksum at every read. It does not verify its journals ([`Journals`]) or manifests
//! ([`Manifest`]), so [`check`] does that before opening.

mod hot_records;
mod journal;
mod manifest;
pub(super) mod rescue;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering as AtomicOrdering};
use std::sync::{Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::{Duration, Instant};

use fjall::{AbstractTree as _, Database, Keyspace, KeyspaceCreateOptions, PersistMode};
use replica::merge_scan;

use crate::storage::engine::batch_number::{NOTE, Note};
use crate::storage::engine::fjall::hot_records::{GROUPS, HotRecords, Overdue, Word, is_group, is_recent, oldest_of};
use crate::storage::engine::fjall::journal::Journals;
use crate::storage::engine::fjall::journal::format::BATCH_BYTES;
use crate::storage::engine::fjall::journal::preallocate::{Preallocator, most_bytes};
use crate::storage::engine::fjall::journal::scrub::scrub;
use crate::storage::engine::fjall::manifest::Manifest;
use crate::storage::engine::fjall::rescue::KEYSPACE;
use crate::storage::engine::high_water::Entry;
use crate::storage::engine::{Edits, Engine, EngineError, KeyRange, Pace, Sync, VisitRecord, gone, is_system_error};

/// The memtable size; a flush holds as much again. A third of this makes synced writes a sixth faster, because less is
/// searched. But it writes more tables, which makes three nodes a fifteenth slower, and one node with 1 KiB values a
/// tenth slower.
const MEMORY_BYTES: u64 = 24 * 1024 * 1024;

/// The size from which a value is large. The file `LARGE` records that one was written.
const LARGE_BYTES: usize = 512 * 1024;
const LARGE: &str = "large";
/// The block cache size: this, or `LARGE_SHARE_BYTES` per shard if there are large values. A block larger than a shard
/// is never cached, and every lookup of an absent record reads the block where it would be. Beside a 4 MB value, each
/// such lookup would read 4 MB. So the tree is reopened after the first large value.
const CACHE_BYTES: u64 = 32 * 1024 * 1024;
const LARGE_SHARE_BYTES: u64 = 34 * 1024 * 1024;

/// A flush that takes longer than this has failed.
const FLUSH_TIME: Duration = Duration::from_secs(60);

/// Returns the cache size. fjall's cache has four shards per processor, and at most 256.
fn cache_bytes(has_large: bool) -> u64 {
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    let shares = (processors * 4).next_power_of_two().min(256) as u64;
    if has_large { shares * LARGE_SHARE_BYTES } else { CACHE_BYTES }
}

pub(super) struct Fjall {
    /// `None` if reopening failed.
    tree: RwLock<Option<Tree>>,
    recent: RwLock<HotRecords>,
    ahead: Mutex<Preallocator>,
    folder: PathBuf,
    has_large: AtomicBool,
    /// Whether the tree is yet to be reopened for large values.
    must_reopen: AtomicBool,
    /// Held during a compaction or flush. Reopening would wait for that, and all readers with it.
    compacting: Mutex<()>,
}

struct Tree {
    database: Database,
    records: Keyspace,
}

impl Tree {
    fn open(path: &Path, has_large: bool) -> Result<Self, EngineError> {
        let builder = Database::builder(path).manual_journal_persist(true).worker_threads(1);
        let database = builder.cache_size(cache_bytes(has_large)).open().map_err(opening)?;
        let options = || KeyspaceCreateOptions::default().max_memtable_size(MEMORY_BYTES);
        let records = database.keyspace("records", options).map_err(opening)?;
        Ok(Self { database, records })
    }
}

/// The number of hot records copied at once for a scan.
const PAGE_WORDS: usize = 128;

/// A callback that tolerates or returns the damage found while opening.
pub(super) type OnDamage<'a> = dyn FnMut(EngineError) -> Result<(), EngineError> + 'a;

impl Fjall {
    pub(super) fn open(path: &Path) -> Result<Self, EngineError> {
        Self::open_despite(path, &mut Err)
    }

    /// Opens the store, keeping the readable hot records if `on_damage` tolerates the damage.
    ///
    /// # Errors
    /// As [`Fjall::open`], and those of `on_damage`.
    pub(super) fn open_despite(path: &Path, on_damage: &mut OnDamage<'_>) -> Result<Self, EngineError> {
        let ahead = Mutex::new(Preallocator::before_opening(path)?);
        let has_large = path.join(LARGE).exists();
        let tree = Tree::open(path, has_large)?;
        let recent = RwLock::new(read_recent(&tree.records, on_damage)?);
        let (tree, has_large) = (RwLock::new(Some(tree)), AtomicBool::new(has_large));
        let (must_reopen, compacting) = (AtomicBool::new(false), Mutex::new(()));
        Ok(Self { tree, recent, ahead, folder: path.to_owned(), has_large, must_reopen, compacting })
    }

    fn on_tree<T>(&self, work: impl FnOnce(&Tree) -> Result<T, EngineError>) -> Result<T, EngineError> {
        match &*self.tree.read().unwrap_or_else(PoisonError::into_inner) {
            Some(tree) => work(tree),
            None => Err(EngineError::Failed("the records could not be opened again".to_owned())),
        }
    }

    /// Opens the tree anew, with room for large values in its cache.
    fn reopen(&self) -> Result<(), EngineError> {
        let mut tree = self.tree.write().unwrap_or_else(PoisonError::into_inner);
        let mut ahead = self.ahead.lock().unwrap_or_else(PoisonError::into_inner);
        // The old one has to be gone first.
        drop(tree.take());
        *ahead = Preallocator::before_opening(&self.folder)?;
        *tree = Some(Tree::open(&self.folder, true)?);
        Ok(())
    }

    fn recent(&self) -> RwLockReadGuard<'_, HotRecords> {
        self.recent.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn recent_mut(&self) -> RwLockWriteGuard<'_, HotRecords> {
        self.recent.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads the groups of hot records, from both ends if one is unreadable.
fn read_recent(records: &Keyspace, on_damage: &mut OnDamage<'_>) -> Result<HotRecords, EngineError> {
    let (mut groups, mut is_whole) = (BTreeMap::new(), true);
    for item in records.prefix(GROUPS) {
        match item.into_inner() {
            Ok((key, group)) => drop(groups.insert(key, group)),
            Err(why) => {
                is_whole = false;
                on_damage(failed(why))?;
                break;
            }
        }
    }
    if !is_whole {
        groups.extend(records.prefix(GROUPS).rev().map_while(|item| item.into_inner().ok()));
    }
    let last = groups.last_key_value().map(|(key, group)| (key.as_ref(), group.as_ref()));
    let oldest = oldest_of(last).unwrap_or_default();
    let mut recent = HotRecords::default();
    for (key, group) in groups.into_iter().filter(|(key, _)| **key >= *oldest) {
        recent.read(&key, &group).or_else(&mut *on_damage)?;
    }
    Ok(recent)
}

/// Classifies a failure to open as damage, unless it is the system's.
fn opening(error: fjall::Error) -> EngineError {
    let is_system_error = match &error {
        fjall::Error::Io(why) | fjall::Error::Storage(fjall::LsmError::Io(why)) => is_system_error(why),
        fjall::Error::Locked => true,
        _ => false,
    };
    match failed(error) {
        error if is_system_error => error,
        EngineError::Failed(why) => EngineError::Damaged(why),
        other => other,
    }
}

fn failed(error: fjall::Error) -> EngineError {
    match error {
        fjall::Error::Io(why) | fjall::Error::Storage(fjall::LsmError::Io(why)) => EngineError::from(why),
        fjall::Error::Poisoned => EngineError::Failed("an earlier write of fjall failed".to_owned()),
        fjall::Error::Locked => EngineError::Failed("another process has the records open".to_owned()),
        why => EngineError::Damaged(format!("fjall says: {why:?}")),
    }
}

/// Verifies what fjall does not, before fjall changes anything, and truncates a torn last write.
///
/// # Errors
/// [`EngineError::Damaged`] says what is missing.
pub(super) fn check(path: &Path, entry: &Entry) -> Result<(), EngineError> {
    if !path.join("version").exists() {
        // No record was ever written.
        return if entry.written == 0 { Ok(()) } else { Err(gone()) };
    }
    for keyspace in std::fs::read_dir(path.join("keyspaces"))? {
        Manifest::of(&keyspace?.path()).check(entry)?;
    }
    let journals = Journals::examine(path, entry)?;
    if let Some(why) = journals.damage(entry) {
        return Err(EngineError::Damaged(why));
    }
    journals.cut_torn()?;
    // After a power loss the high-water mark may be a second behind, so check for tables too.
    let is_new =
        entry.written == 0 && Manifest::of(&path.join(KEYSPACE)).tables().is_ok_and(|tables| tables.is_empty());
    if is_new { journals.remove_unused() } else { Ok(()) }
}

fn borrowed((key, value): &Word) -> (&[u8], Option<&[u8]>) {
    (key, value.as_deref())
}

fn visit_all(items: impl Iterator<Item = fjall::Guard>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
    for item in items {
        let (key, value) = item.into_inner().map_err(failed)?;
        if !is_group(&key) && visit(&key, &value).is_break() {
            break;
        }
    }
    Ok(())
}

impl Engine for Fjall {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        if is_recent(key)
            && let Some(word) = self.recent().get(key)
        {
            return Ok(word);
        }
        let found = self.on_tree(|tree| tree.records.get(key).map_err(failed))?;
        Ok(found.map(|value| value.to_vec()))
    }

    fn scan(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        // Scan in pages, so that a caller that stops early does not copy all hot records.
        let (mut from, mut is_over) = (range.0.map(<[u8]>::to_vec), false);
        while !is_over {
            let begin = from.as_ref().map(Vec::as_slice);
            let recent = self.recent().within((begin, range.1), PAGE_WORDS);
            let last = recent.last().filter(|_| recent.len() == PAGE_WORDS).map(|(key, _)| key.clone());
            let end = last.as_deref().map_or(range.1, Bound::Included);
            merge_scan(
                recent.iter().map(borrowed),
                Ordering::Less,
                &mut |key, value| {
                    let flow = visit(key, value);
                    is_over = flow.is_break();
                    flow
                },
                |visit| self.on_tree(|tree| visit_all(tree.records.range::<&[u8], _>((begin, end)), visit)),
            )?;
            match last {
                Some(last) => from = Bound::Excluded(last),
                None => break,
            }
        }
        Ok(())
    }

    fn scan_back(&self, range: KeyRange<'_>, visit: &mut VisitRecord<'_>) -> Result<(), EngineError> {
        let recent = self.recent().within(range, usize::MAX);
        merge_scan(recent.iter().rev().map(borrowed), Ordering::Greater, visit, |visit| {
            self.on_tree(|tree| visit_all(tree.records.range::<&[u8], _>(range).rev(), visit))
        })
    }

    fn write(&self, edits: &mut Edits<'_>, sync: Sync) -> Result<(), EngineError> {
        let has_large = self.on_tree(|tree| self.write_to(tree, edits, sync))?;
        if has_large && !self.has_large.swap(true, AtomicOrdering::Relaxed) {
            File::create(self.folder.join(LARGE))?;
            self.must_reopen.store(true, AtomicOrdering::Relaxed);
        }
        if self.must_reopen.load(AtomicOrdering::Relaxed)
            && let Ok(_no_compaction) = self.compacting.try_lock()
        {
            self.must_reopen.store(false, AtomicOrdering::Relaxed);
            self.reopen()?;
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), EngineError> {
        self.on_tree(|tree| tree.database.persist(PersistMode::SyncData).map_err(failed))
    }

    fn wants_syncs(&self) -> bool {
        false
    }

    fn scrub(&self, pace: &mut Pace<'_>) -> Result<(), EngineError> {
        let in_tables = || self.on_tree(|tree| Ok(tree.records.tree.get_highest_persisted_seqno())).ok().flatten();
        let mut read = || match self.get(NOTE)?.and_then(|record| Note::unseal(&record)) {
            Some(last) => scrub(&self.folder, &last, in_tables, pace),
            None => Ok(()),
        };
        // If the last batch's journal is gone, the first batch found may be half written. Real damage fails again.
        read().or_else(|_| read())
    }

    fn table_bytes(&self) -> Option<u64> {
        self.on_tree(|tree| Ok(tree.records.disk_space())).ok()
    }

    fn compact(&self) -> Result<(), EngineError> {
        let _compacting = self.compacting.lock().unwrap_or_else(PoisonError::into_inner);
        self.on_tree(|tree| tree.records.major_compact().map_err(failed))
    }

    fn flush(&self) -> Result<(), EngineError> {
        let _compacting = self.compacting.lock().unwrap_or_else(PoisonError::into_inner);
        self.on_tree(|tree| {
            tree.records.rotate_memtable().map_err(failed)?;
            // fjall's own wait never ends if the flush fails.
            let began = Instant::now();
            while tree.records.sealed_memtable_count() > 0 {
                if began.elapsed() > FLUSH_TIME {
                    return Err(EngineError::Failed(format!("fjall has not flushed its memtable in {FLUSH_TIME:?}")));
                }
                std::thread::sleep(Duration::from_millis(10));
            }
            Ok(())
        })
    }

    fn next_place(&self) -> u64 {
        self.on_tree(|tree| Ok(tree.database.seqno())).unwrap_or_default()
    }
}

impl Fjall {
    /// Writes a batch and returns whether it had a large value.
    fn write_to(&self, tree: &Tree, edits: &mut Edits<'_>, sync: Sync) -> Result<bool, EngineError> {
        let mode = if sync == Sync::Disk { PersistMode::SyncData } else { PersistMode::Buffer };
        let (mut batch, mut bytes) = (tree.database.batch().durability(Some(mode)), BATCH_BYTES);
        let mut has_large = false;
        let mut put = |key: &[u8], edit: Option<&[u8]>| {
            bytes += most_bytes(key, edit);
            has_large |= edit.is_some_and(|value| value.len() > LARGE_BYTES);
            match edit {
                Some(value) => batch.insert(&tree.records, key, value),
                None => batch.remove(&tree.records, key),
            }
        };
        let mut recent = Vec::new();
        for (key, edit) in edits {
            if is_recent(key) { recent.push((key, edit)) } else { put(key, edit) }
        }
        let mut overdue = Overdue::default();
        if !recent.is_empty() {
            let mut words = self.recent_mut();
            let (key, group) = words.take(&recent);
            put(&key, Some(group));
            overdue = words.overdue();
        }
        overdue.edits.iter().map(borrowed).for_each(|(key, edit)| put(key, edit));
        // Held until the batch is written: of a new journal's batches only the last one is known.
        let mut ahead = self.ahead.lock().unwrap_or_else(PoisonError::into_inner);
        ahead.expect(bytes as u64, sync == Sync::Disk);
        batch.commit().map_err(failed)?;
        drop(ahead);
        // Forget them only after they are in the tree, so that a concurrent reader finds them in one or the other.
        self.recent_mut().forget(&overdue);
        Ok(has_large)
    }
}

#[cfg(test)]
mod tests {
    use crate::storage::engine::{EngineKind, Sync, open};

    use super::{Fjall, check, failed};
    use crate::storage::engine::high_water::Entry;

    /// The first large value has the tree opened anew, between two writes.
    #[test]
    fn what_is_written_before_and_after_the_first_large_value_is_there() {
        let folder = tempfile::tempdir().unwrap();
        let values = [vec![1; 10], vec![2; super::LARGE_BYTES + 1], vec![3; 10], vec![4; super::LARGE_BYTES + 1]];
        let is_there = |engine: &dyn crate::storage::engine::Engine| {
            let mut all = values.iter().zip(b'K'..);
            assert!(all.all(|(value, key)| engine.get(&[key]).unwrap().as_ref() == Some(value)));
        };
        let engine = open(EngineKind::Fjall, folder.path()).unwrap();
        for ((value, key), sync) in values.iter().zip(b'K'..).zip([Sync::Later, Sync::Later, Sync::Disk, Sync::Later]) {
            engine.write(&mut std::iter::once(([key].as_slice(), Some(value.as_slice()))), sync).unwrap();
        }
        is_there(engine.as_ref());
        drop(engine);
        is_there(open(EngineKind::Fjall, folder.path()).unwrap().as_ref());
    }

    #[test]
    fn the_first_large_value_does_not_wait_for_a_compaction() {
        use crate::storage::engine::Engine as _;
        let folder = tempfile::tempdir().unwrap();
        let (engine, large) = (Fjall::open(folder.path()).unwrap(), vec![0; super::LARGE_BYTES + 1]);
        let must_reopen_after = |value: &[u8]| {
            engine.write(&mut std::iter::once((b"K".as_slice(), Some(value))), Sync::Later).unwrap();
            engine.must_reopen.load(super::AtomicOrdering::Relaxed)
        };
        let compaction = engine.compacting.lock().unwrap();
        assert!(must_reopen_after(&large));
        drop(compaction);
        assert!(!must_reopen_after(b"small"));
    }

    /// An empty journal beside tables must stay. With a new one fjall numbers its batches from 0, and the next open
    /// drops them.
    #[test]
    fn what_is_written_beside_an_empty_journal_and_tables_is_there_at_the_next_opening() {
        let folder = tempfile::tempdir().unwrap();
        let records = folder.path().join("records");
        let write = |value: &[u8]| {
            let engine = open(EngineKind::Fjall, folder.path()).unwrap();
            engine.write(&mut std::iter::once((b"K".as_slice(), Some(value))), Sync::Disk).unwrap();
        };
        write(b"1");
        write(b"2");
        let engine = Fjall::open(&records).unwrap();
        engine.on_tree(|tree| tree.records.rotate_memtable_and_wait().map_err(failed)).unwrap();
        drop(engine);
        // As after a journal that was full, and has gone.
        let journal = std::fs::read_dir(&records).unwrap().map(|entry| entry.unwrap().path());
        let journal = journal.into_iter().find(|path| path.extension().is_some_and(|ending| ending == "jnl")).unwrap();
        std::fs::write(&journal, [0; 4096]).unwrap();
        // Whatever the ledger knows.
        check(&records, &Entry::default()).unwrap();
        assert!(journal.exists());
        write(b"3");
        let engine = open(EngineKind::Fjall, folder.path()).unwrap();
        assert_eq!(engine.get(b"K").unwrap().as_deref(), Some(b"3".as_slice()));
    }
}
