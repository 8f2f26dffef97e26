//! The open fjall database, which the engine, its snapshots and its merging thread share.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Weak;
use std::sync::atomic::{AtomicBool, Ordering};

use fjall::config::{CompressionPolicy, PartitioningPolicy};
use fjall::{AbstractTree as _, CompressionType, Database, Keyspace, KeyspaceCreateOptions};
use parking_lot::{Mutex, MutexGuard, RwLock};

use crate::base::os::file_limit::{self, retry_while_exhausted};
use crate::storage::engine::fjall::{LARGE_BYTES, journals_in, merge, open_error};
use crate::storage::engine::{Edits, EngineError};
use crate::storage::space::retry_while_full;

/// The number of tables whose files stay open: the least that fjall takes, and its default.
const MIN_OPEN_TABLES: usize = 10;
const MAX_OPEN_TABLES: usize = 900;

pub(super) struct Tree {
    pub(super) database: Database,
    pub(super) records: Keyspace,
    pub(super) cache_bytes: u64,
    /// The oldest first.
    snapshots: Mutex<Vec<Weak<fjall::Snapshot>>>,
}

impl Tree {
    pub(super) fn open(path: &Path, cache_bytes: u64) -> Result<Self, EngineError> {
        // Without a journal, fjall would restart its sequence numbers, and new records would lose to old ones.
        if path.join("version").exists() && journals_in(path)?.is_empty() {
            File::create(path.join("0.jnl"))?;
        }
        let open_tables = file_limit::for_others(MAX_OPEN_TABLES).max(MIN_OPEN_TABLES);
        // fjall's own thread would merge tables that do not fit the disk, and end for good.
        let builder = Database::builder(path)
            .max_cached_files(Some(open_tables))
            .worker_threads_unchecked(0)
            .cache_size(cache_bytes);
        let database = builder.open().map_err(open_error)?;
        // A keyspace remembers its options, so one of an earlier release compresses only its deeper levels.
        // Filters and indexes that are not pinned in memory are split, so that each part fits a shard of the cache.
        let options = || {
            KeyspaceCreateOptions::default()
                .compaction_strategy(merge::leveled())
                .data_block_compression_policy(CompressionPolicy::all(CompressionType::Lz4))
                .filter_block_partitioning_policy(PartitioningPolicy::new([false, true]))
                .index_block_partitioning_policy(PartitioningPolicy::new([false, false, true]))
        };
        let records = database.keyspace("records", options).map_err(open_error)?;
        Ok(Self { database, records, cache_bytes, snapshots: Mutex::default() })
    }

    /// Writes sorted edits as a table, and returns whether they had a large value.
    pub(super) fn ingest(&self, edits: &mut Edits<'_>) -> fjall::Result<bool> {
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

    pub(super) fn open_snapshots(&self) -> MutexGuard<'_, Vec<Weak<fjall::Snapshot>>> {
        let mut all = self.snapshots.lock();
        all.retain(|snapshot| snapshot.strong_count() > 0);
        all
    }

    /// Returns the least sequence number at which a present or later snapshot reads.
    pub(super) fn oldest_read(&self) -> u64 {
        self.open_snapshots()
            .iter()
            .find_map(Weak::upgrade)
            .map_or_else(|| self.database.snapshot().seqno(), |oldest| oldest.seqno())
    }

    /// Deletes those that no snapshot needs, which fjall would keep for longer. A running scan keeps its own tables.
    pub(super) fn delete_replaced_tables(&self) -> fjall::Result<()> {
        let oldest_read = self.oldest_read();
        Ok(self.records.tree.get_version_history_lock().maintenance(self.records.path(), oldest_read)?)
    }
}

/// A tree that can be opened anew.
pub(super) struct SharedTree {
    pub(super) folder: PathBuf,
    /// `None` if reopening failed.
    tree: RwLock<Option<Tree>>,
    /// Held while tables are rewritten. Reopening would wait for that, and all readers with it.
    pub(super) compacting: Mutex<()>,
    /// Whether a failed write has left a file, which reopening deletes.
    pub(super) has_orphans: AtomicBool,
    /// Whether a merge is overdue, and none fits the disk.
    pub(super) needs_room: AtomicBool,
}

impl SharedTree {
    pub(super) fn open(folder: &Path, cache_bytes: u64) -> Result<Self, EngineError> {
        Ok(Self {
            folder: folder.to_owned(),
            tree: RwLock::new(Some(Tree::open(folder, cache_bytes)?)),
            compacting: Mutex::new(()),
            has_orphans: AtomicBool::new(false),
            needs_room: AtomicBool::new(false),
        })
    }

    pub(super) fn with<T>(&self, work: impl FnOnce(&Tree) -> Result<T, EngineError>) -> Result<T, EngineError> {
        match &*self.tree.read() {
            Some(tree) => work(tree),
            None => Err(EngineError::Failed("the records could not be opened again".to_owned())),
        }
    }

    /// As [`Self::with`], for work that creates tables.
    pub(super) fn write<T>(&self, work: impl FnOnce(&Tree) -> Result<T, EngineError>) -> Result<T, EngineError> {
        self.with(work).inspect_err(|_| self.has_orphans.store(true, Ordering::Relaxed))
    }

    pub(super) fn lock_compaction(&self) -> MutexGuard<'_, ()> {
        self.compacting.lock()
    }

    pub(super) fn cache_bytes(&self) -> Result<u64, EngineError> {
        self.with(|tree| Ok(tree.cache_bytes))
    }

    /// Closes the tree, changes its files and opens it again. Returns false, and does nothing, if it has a snapshot.
    pub(super) fn reopen(
        &self,
        _no_compaction: &MutexGuard<'_, ()>,
        cache_bytes: u64,
        change_files: &dyn Fn() -> std::io::Result<()>,
    ) -> Result<bool, EngineError> {
        let mut tree = self.tree.write();
        if tree.as_ref().is_some_and(|tree| !tree.open_snapshots().is_empty()) {
            return Ok(false);
        }
        drop(tree.take());
        let changed = change_files();
        let open = || retry_while_exhausted(|| Tree::open(&self.folder, cache_bytes));
        *tree = Some(retry_while_full(&self.folder, open)?);
        self.has_orphans.store(false, Ordering::Relaxed);
        changed?;
        Ok(true)
    }
}
