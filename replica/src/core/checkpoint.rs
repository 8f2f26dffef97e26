//! How changes reach the store: in a batch after each turn, or through a write-ahead log and checkpoints.
//!
//! With a log, a checkpoint takes the dirty records of one partition after another, between turns. It is *fuzzy*: it has
//! every change from before its start, and some later ones. That is safe if the shell syncs the log before it writes
//! the checkpoint, and replays the log from the checkpoint's start after a crash.

use std::ops::ControlFlow;

use crate::core::{Action, Core, TurnState};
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
    pub(super) uses_wal: bool,
    /// Without a log: the partitions that the turn has changed, and the edits that a job has made.
    changed_partitions: Vec<PartitionId>,
    pub(super) job_edits: Edits,
    /// The length of the log at the last [`Core::take_changes`].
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
    /// Returns whether a checkpoint has yet to take some partitions.
    pub(super) fn is_collecting(&self) -> bool {
        self.checkpoint.as_ref().is_some_and(|checkpoint| !checkpoint.remaining.is_empty())
    }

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
pub(super) fn take_edits(partition: &mut Partition, table: &mut Table, edits: &mut Edits) {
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

impl Core {
    /// Makes the core keep its changes in its table, and describe them in a [write-ahead log](crate::wal) instead of
    /// [`Action::Write`]. Call it before the first event. The shell must then:
    ///
    /// - [take the log](Core::take_wal) and store it before it performs the actions of those turns, or as far as its
    ///   durability promises, and send [`Event::Flushed`](crate::Event::Flushed) once it is on disk;
    /// - [make checkpoints](Core::begin_checkpoint), which are the only changes of its [`Store`];
    /// - [replay](crate::Replay) the log into the store before it creates the next core.
    ///
    /// # Errors
    /// [`StoreError`] if the store fails.
    pub fn use_wal(&mut self, store: &dyn Store) -> Result<(), StoreError> {
        assert_eq!(self.last_batch, BatchSeq::default(), "nothing is written yet");
        self.output.uses_wal = true;
        // Above an empty store the table has every record, so a lookup of an absent one need not read the store.
        if !has_data(store)? {
            self.table.get_mut().assume_empty_store();
        }
        Ok(())
    }

    /// Limits the memory of the table, which then keeps records that were read. Without a log it keeps nothing.
    pub fn set_table_limit(&mut self, limit_bytes: usize) {
        self.table.get_mut().set_limit(if self.output.uses_wal { limit_bytes } else { 0 });
    }

    /// Returns the memory of the table.
    #[must_use]
    pub fn table_usage(&self) -> TableUsage {
        let table = self.table.borrow();
        TableUsage {
            bytes: table.bytes(),
            dirty_bytes: table.dirty_bytes(),
            has_removed_prefix: table.has_removed_prefix(),
        }
    }

    /// Returns the changes that were logged since the last call, for a shell that tells its clients of them.
    #[inline]
    pub fn take_changes(&mut self) -> Changes<'_> {
        let wal = &self.table.get_mut().wal;
        let start = self.output.shown_wal_bytes;
        self.output.shown_wal_bytes = wal.len();
        Changes::new(&wal[start..])
    }

    /// Returns the number of the last batch, and the length of the log that the shell has not taken.
    #[must_use]
    #[inline]
    pub fn pending_wal(&self) -> (BatchSeq, usize) {
        (self.last_batch, self.table.borrow().wal.len())
    }

    /// Takes the records of the log up to the [last batch](Core::pending_wal), which the shell must store atomically.
    /// Later ones go into `buffer`, which must be empty.
    pub fn take_wal(&mut self, buffer: Vec<u8>) -> Vec<u8> {
        self.output.shown_wal_bytes = 0;
        self.table.get_mut().take_wal(buffer)
    }

    /// Begins a checkpoint, which covers the log so far.
    ///
    /// # Panics
    /// Without a log, or before the last one has [ended](Core::end_checkpoint).
    pub fn begin_checkpoint(&mut self) {
        assert!(self.output.uses_wal && self.output.checkpoint.is_none(), "there is one checkpoint at a time");
        let table = self.table.get_mut();
        table.begin_checkpoint();
        // The size is an estimate, and writes go on while the checkpoint is collected.
        let changes = Vec::with_capacity(table.dirty_bytes() + table.dirty_bytes() / 4);
        let remaining = self.partitions.iter().map(|partition| partition.id).collect();
        self.output.checkpoint = Some(Checkpoint { remaining, changes });
    }

    /// Adds partitions to the checkpoint, up to about `max_bytes`. One that belongs to a job waits. Returns all changes
    /// once the checkpoint is complete, as [records](crate::wal) of which each replaces earlier ones. The shell must sync
    /// the log up to now before it stores them, which need not be atomic.
    ///
    /// # Panics
    /// If no checkpoint has begun.
    pub fn continue_checkpoint(&mut self, max_bytes: usize) -> Option<Vec<u8>> {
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

    /// Records that the store has the checkpoint, so that its records may be evicted.
    ///
    /// # Panics
    /// If no checkpoint is complete.
    pub fn end_checkpoint(&mut self) {
        let checkpoint = self.output.checkpoint.take();
        assert!(checkpoint.is_some_and(|checkpoint| checkpoint.remaining.is_empty()), "the checkpoint is complete");
        self.table.get_mut().end_checkpoint();
    }

    /// Returns the table for a job on these partitions. A checkpoint under way takes them first, so that a series of jobs
    /// cannot hold it up.
    pub(super) fn fork_table(&mut self, ids: &[PartitionId]) -> Table {
        let table = self.table.get_mut();
        if let Some(Checkpoint { remaining, changes }) = &mut self.output.checkpoint {
            for id in remaining.extract_if(.., |id| ids.contains(id)) {
                let partition = self.partitions.get_mut(id).expect("a checkpoint lists the core's partitions");
                partition.take_changes(table, &mut |change| change.write(changes));
            }
        }
        // Without a log, the job's store has the turn's batch.
        if self.output.uses_wal { table.fork(ids) } else { Table::new(ids.iter().copied()) }
    }

    /// Returns the edits of the turn, for a core without a log.
    pub(super) fn take_batch(&mut self) -> Batch {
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

    /// Ends a turn. Its batch precedes its other actions, so that the shell has applied the edits before any client or
    /// peer can learn of them.
    #[inline]
    pub(super) fn end_turn(&mut self, turn: &mut TurnState<'_>) {
        if !self.attempts.is_empty() {
            self.attempts.end(&mut turn.out[turn.first_action_index..]);
        }
        if self.output.uses_wal {
            self.table.get_mut().evict();
        } else if turn.has_batch {
            turn.out.insert(turn.first_action_index, Action::Write(self.take_batch()));
        }
    }
}
