//! The progress of a node's scrub: each worker's position in its records, and whether the files are being verified.

use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use replica::PARTITIONS;

/// The position of a worker that has finished.
const RESTS: u16 = u16::MAX;

#[derive(Debug)]
pub(crate) struct Scrubs {
    /// The partition that each worker is scrubbing. Partitions are assigned to workers round-robin.
    workers: Vec<AtomicU16>,
    reads_files: Mutex<bool>,
    has_begun: Condvar,
}

impl Scrubs {
    pub(crate) fn new(workers: usize) -> Self {
        let workers = (0..workers).map(|_| AtomicU16::new(0)).collect();
        Self { workers, reads_files: Mutex::new(false), has_begun: Condvar::new() }
    }

    pub(crate) fn reads_files(&self) -> MutexGuard<'_, bool> {
        self.reads_files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until the file scrub is due: after `longest`, or earlier on request.
    pub(crate) fn rest(&self, longest: Duration) {
        let woken = self.has_begun.wait_timeout_while(self.reads_files(), longest, |reads| !*reads);
        *woken.unwrap_or_else(PoisonError::into_inner).0 = true;
    }

    /// Records the partition that a worker is scrubbing, or that it is idle.
    pub(crate) fn note(&self, worker: usize, at: Option<u16>) {
        if let Some(scrub) = self.workers.get(worker) {
            scrub.store(at.unwrap_or(RESTS), Ordering::Relaxed);
        }
    }

    /// Starts the file scrub, and resets the progress of idle workers.
    pub(crate) fn begin(&self) {
        *self.reads_files() = true;
        self.has_begun.notify_one();
        for scrub in &self.workers {
            // A worker that is already scrubbing continues.
            let _ = scrub.compare_exchange(RESTS, 0, Ordering::Relaxed, Ordering::Relaxed);
        }
    }

    /// Returns the number of partitions scrubbed, or `None` if no scrub is running.
    pub(crate) fn partitions_read(&self) -> Option<u64> {
        let at: Vec<u16> = self.workers.iter().map(|scrub| scrub.load(Ordering::Relaxed)).collect();
        if at.iter().all(|at| *at == RESTS) && !*self.reads_files() {
            return None;
        }
        let workers = at.len();
        let is_read = |partition: &u16| at.get(usize::from(*partition) % workers).is_some_and(|at| partition < at);
        Some((0..PARTITIONS).filter(is_read).count() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::Scrubs;

    #[test]
    fn scrub_progress_sums_the_partitions_of_all_workers() {
        let scrubs = Scrubs::new(2);
        assert_eq!(scrubs.partitions_read(), Some(0), "a node begins with a scrub");
        scrubs.note(0, Some(100));
        scrubs.note(1, Some(7));
        assert_eq!(scrubs.partitions_read(), Some(50 + 3));
        scrubs.note(1, None);
        assert_eq!(scrubs.partitions_read(), Some(50 + 512));
        scrubs.note(0, None);
        assert_eq!(scrubs.partitions_read(), None);
        scrubs.begin();
        assert_eq!(scrubs.partitions_read(), Some(0));
        (0..2).for_each(|worker| scrubs.note(worker, None));
        assert_eq!(scrubs.partitions_read(), Some(1_024), "the files are still being read");
    }
}
