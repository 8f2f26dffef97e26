//! The calls with which a shell stores a core's changes, limits its memory and runs its jobs.

use crate::core::local::turn_state::TurnState;
use crate::core::{Action, Core, Event, Intake, Job, JobOutcome, JobResult, Now, TableUsage};
use crate::error::StoreError;
use crate::id::PartitionId;
use crate::partition::{Evictable, Evicted};
use crate::store::{BatchSeq, Store};
use crate::wal::Changes;

impl Core {
    /// Sets which writes of other nodes the core stores. Refusing the requests of clients is up to the shell.
    pub fn set_intake(&mut self, intake: Intake) {
        self.local.set_intake(intake);
    }

    /// Takes the next job that an event has started. Call it after the event's actions.
    #[inline]
    pub fn take_job(&mut self) -> Option<Job> {
        self.local.take_job()
    }

    /// Ends the reservation of a partition by a [`CrossJob`](crate::CrossJob). Returns the events that waited for it,
    /// which the shell must handle next, in order.
    #[must_use]
    pub fn release_partition(&mut self, now: Now, partition: PartitionId) -> Vec<Event> {
        self.local.release_partition(now, partition)
    }

    /// Sets the approximate limit on the size of the deltas that wait for earlier writes. The default is 256 MiB.
    pub fn set_waiting_limit(&mut self, bytes: u64) {
        self.receiver.set_waiting_limit(bytes);
    }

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
        self.local.use_wal(store)
    }

    /// Limits the memory of the table, which then keeps records that were read. Without a log it keeps nothing.
    pub fn set_table_limit(&mut self, limit_bytes: usize) {
        self.local.set_table_limit(limit_bytes);
    }

    /// Returns the memory of the table.
    #[must_use]
    #[inline]
    pub fn table_usage(&self) -> TableUsage {
        self.local.table_usage()
    }

    /// Returns the changes that were logged since the last call, for a shell that tells its clients of them.
    #[inline]
    pub fn take_changes(&mut self) -> Changes<'_> {
        self.local.take_changes()
    }

    /// Returns the number of the last batch, and the length of the log that the shell has not taken.
    #[must_use]
    #[inline]
    pub fn pending_wal(&self) -> (BatchSeq, usize) {
        self.local.pending_wal()
    }

    /// Takes the records of the log up to the [last batch](Core::pending_wal), which the shell must store atomically.
    /// Later ones go into `buffer`, which must be empty.
    #[inline]
    pub fn take_wal(&mut self, buffer: Vec<u8>) -> Vec<u8> {
        self.local.take_wal(buffer)
    }

    /// Begins a checkpoint, which covers the log so far.
    ///
    /// # Panics
    /// Without a log, or before the last one has [ended](Core::end_checkpoint).
    pub fn begin_checkpoint(&mut self) {
        self.local.begin_checkpoint();
    }

    /// Adds partitions to the checkpoint, up to about `max_bytes`. One that belongs to a job waits. Returns all changes
    /// once the checkpoint is complete, as [records](crate::wal) of which each replaces earlier ones. The shell must sync
    /// the log up to now before it stores them, which need not be atomic.
    ///
    /// # Panics
    /// If no checkpoint has begun.
    pub fn continue_checkpoint(&mut self, max_bytes: usize) -> Option<Vec<u8>> {
        self.local.continue_checkpoint(max_bytes)
    }

    /// Records that the store has the checkpoint, so that its records may be evicted.
    ///
    /// # Panics
    /// If no checkpoint is complete.
    pub fn end_checkpoint(&mut self) {
        self.local.end_checkpoint();
    }

    /// Returns whether, since the last call, a transfer or a term has begun to wait for a flush. A shell that
    /// flushes only from time to time should then flush at once.
    #[inline]
    pub fn take_flush_request(&mut self) -> bool {
        self.local.take_flush_request()
    }

    /// Returns the last batch that the shell must store now. Nothing waits for later ones, so they may share the flush of the next.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn last_urgent_batch(&self) -> BatchSeq {
        self.local.last_urgent_batch()
    }

    /// Makes the [log](Core::use_wal) record only the changed parts of large records. The shell must then pass it through one
    /// [`Replay`](crate::Replay), from no later than the beginning of the last checkpoint that it has stored.
    ///
    /// # Panics
    /// If it has no log.
    pub fn log_splices(&mut self) {
        self.local.log_splices();
    }

    /// Returns whether a partition belongs to a job, so that its requests wait.
    #[must_use]
    pub fn has_job(&self, partition: PartitionId) -> bool {
        self.local.jobs.is_busy(partition)
    }

    /// Ends a job, and appends the resulting actions to `out`.
    pub fn finish_job(&mut self, now: Now, result: JobResult, store: &dyn Store, out: &mut Vec<Action>) -> JobOutcome {
        let partition = result.partition();
        let is_committed = self.local.is_reservation_valid(partition);
        let mut waiting = self.local.release_partition(now, partition);
        if !self.local.has_partition(partition) {
            return JobOutcome { is_committed, waiting };
        }
        let mut turn = TurnState::new(now, store, out);
        turn.may_start_jobs = false;
        let continuation = self.local.take_result(&mut turn, result, is_committed);
        continuation(self, &mut turn, is_committed);
        self.end_turn(&mut turn);
        // The requests that were in pipelines before the job may become jobs themselves, so they need an event of their own.
        self.coordinator.wake_requests(partition);
        if self.coordinator.has_woken_requests() {
            waiting.insert(0, Event::Due);
        }
        JobOutcome { is_committed, waiting }
    }

    /// As [`Core::evict_from`] any key. Returns whether it removed a key that clients could see.
    pub fn evict(&mut self, now: Now, key: (PartitionId, &[u8]), store: &dyn Store, out: &mut Vec<Action>) -> bool {
        self.evict_from(Evictable::AnyKey, now, key, store, out) == Evicted::Key
    }

    /// Removes what this replica holds of a key, whichever node coordinates it, and sends the removal to the other
    /// replicas. It needs no other node. A concurrent write survives, and a counter that goes on elsewhere survives whole.
    pub fn evict_from(
        &mut self,
        which: Evictable,
        now: Now,
        (partition, key): (PartitionId, &[u8]),
        store: &dyn Store,
        out: &mut Vec<Action>,
    ) -> Evicted {
        let mut turn = TurnState::new(now, store, out);
        let Some(evicted) = self.upkeep().evict_key(&mut turn, which, partition, key) else { return Evicted::Nothing };
        self.end_turn(&mut turn);
        evicted
    }
}
