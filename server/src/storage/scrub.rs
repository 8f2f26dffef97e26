//! The progress of a node's scrub: each worker's position in its records, and whether the files are being verified.
//!
//! The scrub reads the engine even where the table has the records, and writes a lost one again from there. It skips
//! fjall's table lists, redb's header and `ledger`. Records that share a page with a damaged one are repaired only at
//! the next start.

use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use replica::PARTITIONS;

/// The position of a worker that has finished.
const IDLE: u16 = u16::MAX;

#[derive(Debug)]
pub(crate) struct Scrubs {
    /// The partition that each worker is scrubbing. Partitions are assigned to workers round-robin.
    positions: Vec<AtomicU16>,
    /// By worker. One partition may have all keys, so they measure the progress better.
    keys_left: Vec<AtomicU64>,
    is_scrubbing_files: Mutex<bool>,
    wakeup: Condvar,
}

impl Scrubs {
    pub(crate) fn new(workers: usize) -> Self {
        let positions = (0..workers).map(|_| AtomicU16::new(0)).collect();
        let keys_left = (0..workers).map(|_| AtomicU64::new(0)).collect();
        Self { positions, keys_left, is_scrubbing_files: Mutex::new(false), wakeup: Condvar::new() }
    }

    pub(crate) fn is_scrubbing_files(&self) -> MutexGuard<'_, bool> {
        self.is_scrubbing_files.lock()
    }

    /// Waits until the file scrub is due: after `timeout`, or earlier on request.
    pub(crate) fn wait_until_due(&self, timeout: Duration) {
        let mut is_due = self.is_scrubbing_files();
        self.wakeup.wait_while_for(&mut is_due, |is_due| !*is_due, timeout);
        *is_due = true;
    }

    /// Records the partition that a worker is scrubbing, or that it is idle.
    pub(crate) fn set_position(&self, worker: usize, at: Option<u16>) {
        if let Some(scrub) = self.positions.get(worker) {
            scrub.store(at.unwrap_or(IDLE), Ordering::Relaxed);
        }
    }

    pub(crate) fn set_keys_left(&self, worker: usize, keys: u64) {
        self.keys_left[worker].store(keys, Ordering::Relaxed);
    }

    pub(crate) fn keys_left(&self) -> u64 {
        self.keys_left.iter().map(|keys| keys.load(Ordering::Relaxed)).sum()
    }

    /// Starts the file scrub, and resets the progress of idle workers.
    pub(crate) fn start(&self) {
        *self.is_scrubbing_files() = true;
        self.wakeup.notify_one();
        for scrub in &self.positions {
            // A worker that is already scrubbing continues.
            let _ = scrub.compare_exchange(IDLE, 0, Ordering::Relaxed, Ordering::Relaxed);
        }
    }

    /// Returns the number of partitions scrubbed, or `None` if no scrub is running.
    pub(crate) fn partitions_scrubbed(&self) -> Option<u64> {
        let at: Vec<u16> = self.positions.iter().map(|scrub| scrub.load(Ordering::Relaxed)).collect();
        if at.iter().all(|at| *at == IDLE) && !*self.is_scrubbing_files() {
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
        assert_eq!(scrubs.partitions_scrubbed(), Some(0), "a node begins with a scrub");
        scrubs.set_position(0, Some(100));
        scrubs.set_position(1, Some(7));
        assert_eq!(scrubs.partitions_scrubbed(), Some(50 + 3));
        scrubs.set_position(1, None);
        assert_eq!(scrubs.partitions_scrubbed(), Some(50 + 512));
        scrubs.set_position(0, None);
        assert_eq!(scrubs.partitions_scrubbed(), None);
        scrubs.start();
        assert_eq!(scrubs.partitions_scrubbed(), Some(0));
        (0..2).for_each(|worker| scrubs.set_position(worker, None));
        assert_eq!(scrubs.partitions_scrubbed(), Some(1_024), "the files are still being read");
    }
}
