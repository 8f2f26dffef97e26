//! The data of each worker, behind a lock.
//!
//! A worker holds its own lock while it handles an event. It also takes the locks of other workers, to execute commands on their
//! keys: any on a single node, and reads in a cluster. Several locks are always taken in ascending order.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use replica::wal::Changes;
use replica::{BatchSeq, Confirmation, Core, RoundId};
use smallvec::SmallVec;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use crate::base::telemetry::execution;
use crate::pipeline::Host;
use crate::storage::disk::core_disk::CoreDisk;
use crate::storage::engine::store::PrefixRemovals;

/// Workers often wait for each other briefly, and a report would cost more than that.
const MIN_REPORTED_WAIT: Duration = Duration::from_micros(100);

pub(crate) type ShardGuard<'s> = MutexGuard<'s, Shard>;

/// One worker's partitions and their records.
pub(crate) struct Shard {
    pub(crate) core: Core,
    pub(crate) disk: CoreDisk,
    /// The node is shutting down, and its last checkpoint must be complete.
    pub(crate) is_stopped: bool,
    /// The zero of the core's monotonic clock.
    pub(crate) started_at: Instant,
    /// The connections that wait for the core's confirmations.
    pub(crate) confirmation_waiters: Vec<(RoundId, oneshot::Sender<Confirmation>)>,
}

impl Shard {
    /// Returns the core's monotonic time, for another worker.
    pub(crate) fn mono_ms(&self, at: Instant) -> u64 {
        at.saturating_duration_since(self.started_at).as_millis() as u64
    }

    /// Passes the results of the rounds that have ended to their connections.
    #[inline]
    pub(crate) fn deliver_confirmations(&mut self) {
        while let Some((round, confirmation)) = self.core.take_confirmation() {
            for (_, waiter) in self.confirmation_waiters.extract_if(.., |(awaited, _)| *awaited == round) {
                // The connection may have closed.
                let _ = waiter.send(confirmation.clone());
            }
        }
    }

    /// Tells clients of the latest changes. Returns whether there are any.
    #[inline]
    pub(crate) fn tell_changes(&mut self, worker: usize, node: &Host, writer: Option<u64>) -> bool {
        let changes = self.core.take_changes();
        if changes.is_empty() {
            return false;
        }
        node.tell_changes(&[changes], writer);
        node.memory.note(worker, self.core.usage());
        true
    }

    pub(crate) fn parts(&mut self) -> (&mut CoreDisk, &mut Core) {
        (&mut self.disk, &mut self.core)
    }
}

/// The shards of all workers.
#[derive(Clone)]
pub(crate) struct Shards(Arc<[Slot]>);

#[derive(Default)]
struct Slot {
    shard: OnceLock<Mutex<Shard>>,
    /// Its last batch that is on disk.
    flushed_batch: watch::Sender<BatchSeq>,
}

impl Shards {
    pub(crate) fn new(workers: usize) -> Self {
        Self((0..workers).map(|_| Slot::default()).collect())
    }

    /// Adds the shard of a worker that has started.
    pub(crate) fn set(&self, worker: usize, shard: Shard) {
        self.0[worker].shard.get_or_init(|| Mutex::new(shard));
    }

    /// Locks a worker's shard, and first waits for that worker to start.
    #[inline]
    pub(crate) fn lock(&self, worker: usize) -> ShardGuard<'_> {
        self.0[worker].shard.wait().lock()
    }

    /// As [`Shards::lock`], for a client's command. A wait does not count as its execution.
    #[inline]
    pub(crate) fn lock_for_command(&self, worker: usize) -> ShardGuard<'_> {
        self.0[worker].shard.wait().try_lock().unwrap_or_else(|| self.wait_for_lock(worker))
    }

    #[cold]
    fn wait_for_lock(&self, worker: usize) -> ShardGuard<'_> {
        let began = Instant::now();
        let shard = self.lock(worker);
        let waited = began.elapsed();
        if waited >= MIN_REPORTED_WAIT {
            execution::note(|report| report.lock_wait += waited);
        }
        shard
    }

    /// As [`Shards::lock`], unless the worker has not started, or the lock is not free in time.
    #[inline]
    pub(crate) fn lock_within(&self, worker: usize, time: Duration) -> Option<ShardGuard<'_>> {
        self.0[worker].shard.get()?.try_lock_for(time)
    }

    pub(crate) fn note_flushed(&self, worker: usize, batch: BatchSeq) {
        self.0[worker].flushed_batch.send_replace(batch);
    }

    /// Waits until a batch of a worker is on disk.
    pub(crate) async fn flushed(&self, worker: usize, batch: BatchSeq) {
        // The sender lives as long as `self`.
        let _ = self.0[worker].flushed_batch.subscribe().wait_for(|flushed| *flushed >= batch).await;
    }
}

impl Host {
    /// Returns the prefix removals that batches may use. A tracking client gets an invalidation for each key that another
    /// node's flush removes.
    pub(crate) fn prefix_removals(&self) -> PrefixRemovals {
        if self.rooms.invalidates_by_key() { PrefixRemovals::Cells } else { PrefixRemovals::All }
    }

    /// Wakes the clients that wait for changed keys, and tells the later rooms.
    #[inline]
    fn tell_changes(&self, all: &[Changes<'_>], writer: Option<u64>) {
        for changes in all {
            if self.waiting_clients.count() > 0 {
                self.waiting_clients.wake_keys(changes.keys(), changes.clears());
            }
            if self.absent_watches.has_any() {
                self.absent_watches.note_written(changes.written_keys());
            }
        }
        self.rooms.note_changes(all, writer, self);
    }

    /// Tells clients of the changes of a cross-slot call. The logs of several workers go to the disk at once, atomically.
    pub(crate) fn commit_across(&self, workers: &[usize], locked: &mut [ShardGuard<'_>], writer: Option<u64>) {
        for (worker, shard) in workers.iter().zip(locked.iter()) {
            self.memory.note(*worker, shard.core.usage());
        }
        let changes: SmallVec<[_; 4]> = locked.iter_mut().map(|shard| shard.core.take_changes()).collect();
        self.tell_changes(&changes, writer);
        drop(changes);
        // Batches that the call has only read from may be waiting too, and must not be flushed after its own.
        if locked.len() > 1
            && let Some(piece) = CoreDisk::atomic_piece(locked.iter_mut().map(|shard| shard.parts()))
        {
            self.peers.after_sending(move || piece.submit());
        }
    }
}

/// Aborts the process if a worker panics, as application code may. Otherwise the worker's partitions would go unserved
/// while peers consider the node healthy.
pub(crate) struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!(
                "a worker panicked, so the node aborts; acknowledged writes are as durable as was requested"
            );
            std::process::abort();
        }
    }
}
