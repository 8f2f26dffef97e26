//! The data of each worker, behind a lock.
//!
//! A worker holds its own lock while it handles an event. Only a cross-slot call on a single node takes the locks of other
//! workers, always in ascending order.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use replica::Core;

use crate::storage::disk::core_disk::CoreDisk;

/// One worker's partitions and their records.
pub(crate) struct Shard {
    pub(super) core: Core,
    pub(super) disk: CoreDisk,
}

impl Shard {
    pub(super) fn parts(&mut self) -> (&mut CoreDisk, &mut Core) {
        (&mut self.disk, &mut self.core)
    }
}

/// The shards of all workers.
#[derive(Clone)]
pub(crate) struct Shards(Arc<[OnceLock<Mutex<Shard>>]>);

impl Shards {
    pub(crate) fn new(workers: usize) -> Self {
        Self((0..workers).map(|_| OnceLock::new()).collect())
    }

    /// Adds the shard of a worker that has started.
    pub(super) fn set(&self, worker: usize, shard: Shard) {
        self.0[worker].get_or_init(|| Mutex::new(shard));
    }

    /// Locks a worker's shard, and first waits for that worker to start.
    #[inline]
    pub(super) fn lock(&self, worker: usize) -> MutexGuard<'_, Shard> {
        self.0[worker].wait().lock().unwrap_or_else(PoisonError::into_inner)
    }
}
