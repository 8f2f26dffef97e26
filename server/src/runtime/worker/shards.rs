//! The data of each worker, behind a lock.
//!
//! A worker holds its own lock while it handles an event. On a single node it also takes the locks of other workers, to
//! execute commands on their keys. Several locks are always taken in ascending order.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use replica::{BatchSeq, Core};
use tokio::sync::watch;

use crate::storage::disk::core_disk::CoreDisk;

/// One worker's partitions and their records.
pub(crate) struct Shard {
    pub(super) core: Core,
    pub(super) disk: CoreDisk,
    /// The node is shutting down, and its last checkpoint must be complete.
    pub(super) is_stopped: bool,
}

impl Shard {
    pub(super) fn parts(&mut self) -> (&mut CoreDisk, &mut Core) {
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
    pub(super) fn set(&self, worker: usize, shard: Shard) {
        self.0[worker].shard.get_or_init(|| Mutex::new(shard));
    }

    /// Locks a worker's shard, and first waits for that worker to start.
    #[inline]
    pub(super) fn lock(&self, worker: usize) -> MutexGuard<'_, Shard> {
        self.0[worker].shard.wait().lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn note_flushed(&self, worker: usize, batch: BatchSeq) {
        self.0[worker].flushed_batch.send_replace(batch);
    }

    /// Waits until a batch of a worker is on disk.
    pub(super) async fn flushed(&self, worker: usize, batch: BatchSeq) {
        // The sender lives as long as `self`.
        let _ = self.0[worker].flushed_batch.subscribe().wait_for(|flushed| *flushed >= batch).await;
    }
}
