//! How changes reach the store: in a batch after each turn, or through a write-ahead log and checkpoints.
//!
//! With a log, a checkpoint takes the dirty records of one partition after another, between turns. It is *fuzzy*: it has
//! every change from before its start, and some later ones. That is safe if the shell syncs the log before it writes
//! the checkpoint, and replays the log from the checkpoint's start after a crash.

use std::ops::ControlFlow;

use crate::core::local::Local;
use crate::core::local::turn_state::TurnState;
use crate::core::{Action, Settings};
use crate::error::StoreError;
use crate::id::PartitionId;
use crate::partition::Partition;
use crate::store::{Batch, BatchSeq, DATA_TABLES, Edits, Store, Table, add_edit};
use crate::wal::Changes;

/// The memory of a core's table of records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TableUsage {
    /// The memory of all records.
    pub bytes: usize,
    /// About the size of the changes that the next checkpoint takes. They cannot be evicted.
    pub dirty_bytes: usize,
    /// Whether they include the removal of a prefix, whose records the store still has.
    pub has_removed_prefix: bool,
}

/// The state of the changes on their way to the store.
#[derive(Debug, Default)]
pub(super) struct Output {
    pub(in crate::core) uses_wal: bool,
    /// Without a log: the partitions that the turn has changed, and the edits that a job has made.
    changed_partitions: Vec<PartitionId>,
    pub(super) job_edits: Edits,
    /// The length of the log at the last [`Core::take_changes`](crate::Core::take_changes).
    shown_wal_bytes: usize,
    /// The checkpoint under way, until the store has it.
    checkpoint: Option<Checkpoint>,
}

/// The progress of a checkpoint.
#[derive(Debug)]
struct Checkpoint {
    /// The partitions that it has yet to take, the next one last.
    remaining: Vec<PartitionId>,
    /// The changes so far, in the format of the log.
    changes: Vec<u8>,
}

impl Output {
    /// Records the end of a transaction. Returns whether it belongs to the turn's batch.
    #[inline]
    pub(super) fn note_commit(&mut self, partition: PartitionId, is_edited: bool, has_logged: bool) -> bool {
        if self.uses_wal {
            return has_logged;
        }
        if is_edited {
            self.changed_partitions.push(partition);
        }
        is_edited
    }
}

/// Moves the changes of a partition from a table into the edits of a batch.
pub(in crate::core) fn take_edits(partition: &mut Partition, table: &mut Table, edits: &mut Edits) {
    partition.take_changes(table, &mut |change| add_edit(edits, change));
    table.forget(partition.id);
}

/// Returns whether a store has a record in any data table.
fn has_data(store: &dyn Store) -> Result<bool, StoreError> {
    let mut has_record = false;
    for prefix in DATA_TABLES.chunks(1) {
        store.scan(prefix, prefix, &mut |_, _| {
            has_record = true;
            ControlFlow::Break(())
        })?;
    }
    Ok(has_record)
}

impl Local {
    /// See [`Core::use_wal`](crate::Core::use_wal).
    pub(in crate::core) fn use_wal(&mut self, store: &dyn Store) -> Result<(), StoreError> {
        assert_eq!(self.last_batch, BatchSeq::default(), "nothing is written yet");
        self.output.uses_wal = true;
        // Above an empty store the table has every record, so a lookup of an absent one need not read the store.
        if !has_data(store)? {
            self.table.get_mut().assume_empty_store();
        }
        Ok(())
    }

    pub(in crate::core) fn set_settings(&mut self, settings: Settings) {
        self.settings = settings;
        self.table.get_mut().set_block_bytes(settings.block_bytes);
    }

    /// See [`Core::set_table_limit`](crate::Core::set_table_limit).
    pub(in crate::core) fn set_table_limit(&mut self, limit_bytes: usize) {
        self.table.get_mut().set_limit(if self.output.uses_wal { limit_bytes } else { 0 });
    }

    /// See [`Core::table_usage`](crate::Core::table_usage).
    pub(in crate::core) fn table_usage(&self) -> TableUsage {
        let table = self.table.borrow();
        TableUsage {
            bytes: table.bytes(),
            dirty_bytes: table.dirty_bytes(),
            has_removed_prefix: table.has_removed_prefix(),
        }
    }

    /// See [`Core::take_changes`](crate::Core::take_changes).
    #[inline]
    pub(in crate::core) fn take_changes(&mut self) -> Changes<'_> {
        let wal = &self.table.get_mut().wal;
        let start = self.output.shown_wal_bytes;
        self.output.shown_wal_bytes = wal.len();
        Changes::new(&wal[start..])
    }

    /// See [`Core::pending_wal`](crate::Core::pending_wal).
    #[inline]
    pub(in crate::core) fn pending_wal(&self) -> (BatchSeq, usize) {
        (self.last_batch, self.table.borrow().wal.len())
    }

    /// See [`Core::take_wal`](crate::Core::take_wal).
    pub(in crate::core) fn take_wal(&mut self, buffer: Vec<u8>) -> Vec<u8> {
        self.output.shown_wal_bytes = 0;
        self.table.get_mut().take_wal(buffer)
    }

    /// See [`Core::begin_checkpoint`](crate::Core::begin_checkpoint).
    pub(in crate::core) fn begin_checkpoint(&mut self) {
        assert!(self.output.uses_wal && self.output.checkpoint.is_none(), "there is one checkpoint at a time");
        let table = self.table.get_mut();
        table.begin_checkpoint();
        // The size is an estimate, and writes go on while the checkpoint is collected.
        let changes = Vec::with_capacity(table.dirty_bytes() + table.dirty_bytes() / 4);
        let remaining = self.partitions.iter().map(|partition| partition.id).collect();
        self.output.checkpoint = Some(Checkpoint { remaining, changes });
    }

    /// See [`Core::continue_checkpoint`](crate::Core::continue_checkpoint).
    pub(in crate::core) fn continue_checkpoint(&mut self, max_bytes: usize) -> Option<Vec<u8>> {
        let Checkpoint { remaining, changes } = self.output.checkpoint.as_mut().expect("a checkpoint has begun");
        let end = changes.len().saturating_add(max_bytes);
        while changes.len() < end {
            // A job works on its own copy of its partitions, so they wait until it has ended.
            let Some(index) = remaining.iter().rposition(|id| !self.jobs.is_busy(*id)) else { break };
            let id = remaining.remove(index);
            let Some(partition) = self.partitions.get_mut(id) else { break };
            // Making records takes several times as long as writing them, so a long log gets steps of its own.
            if partition.store_some_log_buffers(self.table.get_mut(), max_bytes / 4) {
                remaining.push(id);
                break;
            }
            partition.take_changes(self.table.get_mut(), &mut |change| change.write(changes));
        }
        if remaining.is_empty() { Some(std::mem::take(changes)) } else { None }
    }

    /// See [`Core::end_checkpoint`](crate::Core::end_checkpoint).
    pub(in crate::core) fn end_checkpoint(&mut self) {
        let checkpoint = self.output.checkpoint.take();
        assert!(checkpoint.is_some_and(|checkpoint| checkpoint.remaining.is_empty()), "the checkpoint is complete");
        self.table.get_mut().end_checkpoint();
    }

    /// Returns the table for a job on these partitions. A checkpoint under way takes them first, so that a series of jobs
    /// cannot hold it up.
    pub(in crate::core) fn fork_table(&mut self, ids: &[PartitionId]) -> Table {
        let table = self.table.get_mut();
        if let Some(Checkpoint { remaining, changes }) = &mut self.output.checkpoint {
            for id in remaining.extract_if(.., |id| ids.contains(id)) {
                let partition = self.partitions.get_mut(id).expect("a checkpoint lists the core's partitions");
                partition.take_changes(table, &mut |change| change.write(changes));
            }
        }
        // Without a log, the job's store has the turn's batch.
        if self.output.uses_wal { table.fork(ids) } else { table.empty_like(ids) }
    }

    /// Returns the edits of the turn, for a core without a log.
    pub(in crate::core) fn take_batch(&mut self) -> Batch {
        let mut edits = std::mem::take(&mut self.output.job_edits);
        let table = self.table.get_mut();
        for id in self.output.changed_partitions.drain(..) {
            if let Some(partition) = self.partitions.get_mut(id) {
                take_edits(partition, table, &mut edits);
            }
        }
        // The batch has every change, so the table's log is discarded.
        table.take_wal(Vec::new());
        Batch { seq: self.last_batch, edits }
    }

    /// Ends a turn's batch. It precedes the other actions, so that the shell has applied the edits before any client or
    /// peer can learn of them.
    #[inline]
    pub(in crate::core) fn end_batch(&mut self, turn: &mut TurnState<'_>) {
        if self.output.uses_wal {
            self.table.get_mut().evict();
        } else if turn.has_batch {
            turn.out.insert(turn.first_action_index, Action::Write(self.take_batch()));
        }
    }

    #[inline]
    pub(in crate::core) fn uses_wal(&self) -> bool {
        self.output.uses_wal
    }

    /// Returns whether a checkpoint has yet to take some partitions.
    pub(in crate::core) fn is_collecting_checkpoint(&self) -> bool {
        self.output.checkpoint.as_ref().is_some_and(|checkpoint| !checkpoint.remaining.is_empty())
    }

    /// See [`Core::log_splices`](crate::Core::log_splices).
    pub(in crate::core) fn log_splices(&mut self) {
        assert!(self.output.uses_wal, "a batch has whole records");
        self.table.get_mut().logs_splices = true;
    }
}
