//! The table: the records of a core's partitions that are in memory. They are changed in place, and the store is read on
//! a miss only.
//!
//! A changed record is *dirty* until a checkpoint takes it, and stays in memory until the store has that checkpoint. Any
//! other record can be evicted. Records are packed as in the store: a decoded cell takes about three times the memory.
//!
//! The table knows which ranges it has completely, so a scan or a lookup of an absent record there reads no file. A
//! range read therefore steps over the engine's uncompacted deletions only once after a restart or an eviction.

mod edit;
mod evict;
mod held;
mod removals;

use std::collections::BTreeSet;

use smallvec::SmallVec;

use crate::id::{PARTITIONS, PartitionId};
use crate::record::PathStart;
use crate::store::MAX_BLOCK_BYTES;
use crate::store::table::edit::Undo;
use crate::store::table::evict::Hand;
use crate::store::tree::Tree;
use crate::wal::{Change, Events};

pub(super) use edit::{Logging, Mark};
pub(super) use removals::Removals;

/// The first byte of the paths of each stored table, the busiest first.
const TABLES: [u8; 14] = *b"KCELXRTHPDAFMN";
/// The tables that only partitions use, and that are read after the start.
pub(crate) const DATA_TABLES: &[u8] = TABLES.split_at(10).0;

/// Reads may take the table this far beyond its limit, until the next eviction.
const SLACK_DIVISOR: usize = 8;
const MIN_SLACK_BYTES: usize = 64 * 1024;

/// The index in [`TABLES`] of each first byte.
const INDEX_OF_TABLE: [u8; 256] = {
    let mut indexes = [u8::MAX; 256];
    let mut index = 0;
    while index < TABLES.len() {
        indexes[TABLES[index] as usize] = index as u8;
        index += 1;
    }
    indexes
};

/// The records of one stored table of one partition.
#[derive(Clone, Debug, Default)]
pub(super) struct Records {
    pub(super) tree: Tree,
    /// The removals that the store does not have yet: those since the last checkpoint began, and those in it.
    removals: Option<Box<[Removals; 2]>>,
}

impl Records {
    fn bytes(&self) -> usize {
        self.tree.bytes() + self.removals.as_ref().map_or(0, |both| both.iter().map(Removals::bytes).sum())
    }

    /// Returns the removals that hide records of the store.
    pub(super) fn removals(&self) -> &[Removals] {
        self.removals.as_deref().map_or(&[], |both| both)
    }
}

#[derive(Clone, Debug, Default)]
#[repr(C)]
struct PartitionRecords {
    /// About the size of the dirty records and removals.
    dirty_bytes: usize,
    tables: [Records; TABLES.len()],
    /// The last checkpoint that took its changes.
    written_in: u32,
}

impl PartitionRecords {
    fn bytes(&self) -> usize {
        self.tables.iter().map(Records::bytes).sum()
    }

    /// Forgets the removals that the store has, once this checkpoint has ended.
    fn forget_stored_removals(&mut self, stored: u32) {
        for records in self.tables.iter_mut().filter(|_| self.written_in <= stored) {
            records.removals.iter_mut().for_each(|both| both[1] = Removals::default());
            records.removals.take_if(|both| both[0].is_empty());
        }
    }
}

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Table {
    /// By partition number; `None` for those of other cores.
    partitions: Vec<Option<Box<PartitionRecords>>>,
    bytes: usize,
    /// With 0, nothing that is read is kept.
    limit_bytes: usize,
    dirty_bytes: usize,
    /// The size of the records in the checkpoint under way.
    written_bytes: usize,
    /// The number of the last checkpoint that the store has.
    stored_checkpoint: u32,
    /// Whether the store has no record of these partitions, so that nothing needs a tombstone.
    is_store_empty: bool,
    /// Whether a prefix was removed since the last checkpoint began.
    has_removed_prefix: bool,
    hand: Hand,
    /// The records for the write-ahead log.
    pub(crate) wal: Vec<u8>,
    /// The length of `wal` when the current transaction began.
    committed_wal_bytes: usize,
    /// Events that the next record of `wal` takes along.
    events: Events,
    /// Records that the transaction keeps rewriting. They are logged once, when it ends.
    deferred_paths: BTreeSet<Vec<u8>>,
    undo: Undo,
    pub(super) held: held::HeldRecord,
    /// See [`Core::log_splices`](crate::Core::log_splices).
    pub(crate) logs_splices: bool,
    /// See [`Settings::block_bytes`](crate::Settings::block_bytes).
    pub(super) block_bytes: usize,
    /// The number of records that transactions have read or edited.
    pub(crate) visited_records: std::cell::Cell<u64>,
}

#[inline]
fn partition_number(path: &[u8]) -> u16 {
    u16::from_be_bytes([path[1], path[2]])
}

impl Table {
    /// Creates a table that knows nothing of these partitions.
    pub(crate) fn new(share: impl IntoIterator<Item = PartitionId>) -> Self {
        let mut partitions = Vec::new();
        for id in share {
            let number = usize::from(id.number());
            partitions.resize(partitions.len().max(number + 1), None);
            partitions[number] = Some(Box::default());
        }
        debug_assert!(partitions.len() <= usize::from(PARTITIONS), "a partition number is in range");
        Self {
            partitions,
            bytes: 0,
            limit_bytes: 0,
            dirty_bytes: 0,
            written_bytes: 0,
            stored_checkpoint: 0,
            is_store_empty: false,
            has_removed_prefix: false,
            hand: Hand::default(),
            wal: Vec::new(),
            committed_wal_bytes: 0,
            events: Events::default(),
            deferred_paths: BTreeSet::new(),
            undo: Undo::default(),
            held: held::HeldRecord::default(),
            logs_splices: false,
            block_bytes: 0,
            visited_records: 0.into(),
        }
    }

    /// Records that the store has nothing in the [`DATA_TABLES`], so that it is never asked.
    pub(crate) fn assume_empty_store(&mut self) {
        let complete = Tree::complete();
        for partition in self.partitions.iter_mut().flatten() {
            partition.tables[..DATA_TABLES.len()].iter_mut().for_each(|records| records.tree = complete.clone());
        }
        self.is_store_empty = true;
        self.recount();
    }

    fn recount(&mut self) {
        self.bytes = self.partitions.iter().flatten().map(|partition| partition.bytes()).sum();
        self.dirty_bytes = self.partitions.iter().flatten().map(|partition| partition.dirty_bytes).sum();
    }

    /// Returns the memory of all records.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns about the size of the next checkpoint.
    pub(crate) fn dirty_bytes(&self) -> usize {
        self.dirty_bytes
    }

    pub(crate) fn has_removed_prefix(&self) -> bool {
        self.has_removed_prefix
    }

    pub(crate) fn limit_bytes(&self) -> usize {
        self.limit_bytes
    }

    /// Touches the memory that lookups of keys and of their first cells will read, given the starts of their paths.
    pub(crate) fn prefetch(&self, starts: impl Iterator<Item = PathStart>) {
        let mut lookups = SmallVec::<[_; 64]>::new();
        for mut start in starts {
            for table in *b"KC" {
                start[0] = table;
                lookups.push((&self.records(&start).tree, start));
            }
        }
        Tree::prefetch(&lookups);
    }

    pub(crate) fn set_block_bytes(&mut self, bytes: usize) {
        self.block_bytes = bytes.min(MAX_BLOCK_BYTES);
    }

    pub(crate) fn set_limit(&mut self, limit_bytes: usize) {
        self.limit_bytes = limit_bytes;
    }

    /// Returns whether a record of this size may be kept after it was read.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        let slack_bytes = (self.limit_bytes / SLACK_DIVISOR).max(MIN_SLACK_BYTES);
        self.limit_bytes > 0 && self.bytes + bytes <= self.limit_bytes.saturating_add(slack_bytes)
    }

    pub(super) fn stored_checkpoint(&self) -> u32 {
        self.stored_checkpoint
    }

    pub(super) fn has_partition_of(&self, path: &[u8]) -> bool {
        self.partitions.get(usize::from(partition_number(path))).is_some_and(Option::is_some)
    }

    /// Returns the records of the table and partition of a path.
    #[inline]
    pub(super) fn records(&self, path: &[u8]) -> &Records {
        let partition = self.partitions[usize::from(partition_number(path))].as_deref();
        &partition.expect("a path is of the core's partitions").tables
            [usize::from(INDEX_OF_TABLE[usize::from(path[0])])]
    }

    /// Changes the tree of a path, in a way that changes no record.
    pub(super) fn change_tree<R>(&mut self, path: &[u8], change: impl FnOnce(&mut Tree) -> R) -> R {
        let tree = &mut locate(&mut self.partitions, path).1.tree;
        let before = tree.bytes();
        let result = change(tree);
        self.bytes = self.bytes + tree.bytes() - before;
        result
    }

    fn partition_mut(&mut self, id: PartitionId) -> &mut PartitionRecords {
        self.partitions[usize::from(id.number())].as_deref_mut().expect("it is one of the core's partitions")
    }

    /// Passes a partition's changes since its last checkpoint to `visit`: for each table the removals, then the records.
    pub(crate) fn take_dirty(&mut self, id: PartitionId, visit: &mut dyn FnMut(Change<'_>)) {
        let checkpoint = self.stored_checkpoint + 1;
        self.is_store_empty = false;
        let partition = self.partition_mut(id);
        debug_assert!(partition.written_in < checkpoint, "a checkpoint takes a partition once");
        partition.written_in = checkpoint;
        let before = partition.bytes();
        for records in &mut partition.tables {
            if let Some([current, written]) = records.removals.as_deref_mut() {
                *written = std::mem::take(current);
                written.visit(visit);
            }
            records.tree.take_dirty(checkpoint, &mut |path, value| visit(Change::edit(path, Some(value))));
        }
        let dirty_bytes = std::mem::take(&mut partition.dirty_bytes);
        self.bytes = partition.bytes() + self.bytes - before;
        self.dirty_bytes -= dirty_bytes;
        self.written_bytes += dirty_bytes;
    }

    /// Records that a checkpoint has begun.
    pub(crate) fn begin_checkpoint(&mut self) {
        self.has_removed_prefix = false;
    }

    /// Records that the store has the checkpoint under way.
    pub(crate) fn end_checkpoint(&mut self) {
        self.stored_checkpoint += 1;
        self.written_bytes = 0;
        let stored = self.stored_checkpoint;
        self.partitions.iter_mut().flatten().for_each(|partition| partition.forget_stored_removals(stored));
        self.recount();
    }

    /// Forgets all of a partition, whose changes the store must have.
    pub(crate) fn forget(&mut self, id: PartitionId) {
        let forgotten = std::mem::take(self.partition_mut(id));
        self.bytes -= forgotten.bytes();
        self.dirty_bytes -= forgotten.dirty_bytes;
        self.written_bytes = 0;
    }

    /// Takes the records for the write-ahead log, and leaves this buffer for the next.
    pub(crate) fn take_wal(&mut self, buffer: Vec<u8>) -> Vec<u8> {
        debug_assert!(buffer.is_empty() && self.committed_wal_bytes == self.wal.len(), "no transaction is under way");
        self.committed_wal_bytes = 0;
        std::mem::replace(&mut self.wal, buffer)
    }

    /// Returns a table with the same settings, which knows nothing of these partitions.
    pub(crate) fn empty_like(&self, ids: &[PartitionId]) -> Self {
        Self { logs_splices: self.logs_splices, block_bytes: self.block_bytes, ..Self::new(ids.iter().copied()) }
    }

    /// Returns a table with a snapshot of these partitions, for a job.
    pub(crate) fn fork(&self, ids: &[PartitionId]) -> Self {
        let mut fork = Self {
            stored_checkpoint: self.stored_checkpoint,
            is_store_empty: self.is_store_empty,
            ..self.empty_like(ids)
        };
        for number in ids.iter().map(|id| usize::from(id.number())) {
            fork.partitions[number].clone_from(&self.partitions[number]);
        }
        fork.recount();
        // Its reads may take the room that is left here.
        fork.limit_bytes = self.limit_bytes.saturating_sub(self.bytes - fork.bytes);
        fork
    }

    /// Replaces partitions with those of a [fork](Table::fork). No checkpoint may have taken them since.
    pub(crate) fn adopt(&mut self, mut fork: Self) {
        for (own, forked) in self.partitions.iter_mut().zip(fork.partitions.drain(..)) {
            if let (Some(own), Some(mut forked)) = (own, forked) {
                assert_eq!(own.written_in, forked.written_in, "a checkpoint waits for a job");
                // The core itself writes the previous owners, also during a job.
                let previous_owners = usize::from(INDEX_OF_TABLE[usize::from(b'F')]);
                forked.tables[previous_owners] = std::mem::take(&mut own.tables[previous_owners]);
                forked.forget_stored_removals(self.stored_checkpoint);
                *own = forked;
            }
        }
        self.has_removed_prefix |= fork.has_removed_prefix;
        self.recount();
        if self.wal.is_empty() {
            self.wal = fork.wal;
        } else {
            self.wal.append(&mut fork.wal);
        }
        self.committed_wal_bytes = self.wal.len();
    }
}

/// Returns the dirty bytes of a path's partition, and the records of its table.
#[inline]
fn locate<'t>(partitions: &'t mut [Option<Box<PartitionRecords>>], path: &[u8]) -> (&'t mut usize, &'t mut Records) {
    let partition = partitions[usize::from(partition_number(path))].as_deref_mut();
    let partition = partition.expect("a path is of the core's partitions");
    (&mut partition.dirty_bytes, &mut partition.tables[usize::from(INDEX_OF_TABLE[usize::from(path[0])])])
}
