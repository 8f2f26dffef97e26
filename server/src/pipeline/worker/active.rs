//! The number of workers that serve busy connections. It follows the load, because commands are cheaper on few threads.
//!
//! A thread that serves several connections wakes less often, finds its code in the processor's cache, and meets no locked shard.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

/// The share of a core up to which one worker takes the load. The rest keeps queues short.
const FULL_PERCENT: usize = 70;
/// The number falls once it has been too high for this many ticks.
const TICKS_TO_SHRINK: u32 = 20;

#[derive(Debug)]
pub(crate) struct ActiveWorkers {
    /// The first so many workers are active.
    count: AtomicUsize,
    /// For each worker, its share of a core during its last tick.
    cpu_percent: Box<[AtomicUsize]>,
    /// The number of ticks for which fewer would have done, and the most that any of them needed.
    surplus: Mutex<(u32, usize)>,
}

impl ActiveWorkers {
    pub(crate) fn new(workers: usize) -> Self {
        let cpu_percent = (0..workers).map(|_| AtomicUsize::new(0)).collect();
        Self { count: AtomicUsize::new(1), cpu_percent, surplus: Mutex::default() }
    }

    /// Returns the worker that a busy connection belongs on.
    #[inline]
    pub(crate) fn worker_for(&self, client: u64) -> usize {
        (client % self.count.load(Ordering::Relaxed) as u64) as usize
    }

    /// Records the CPU time that a worker has used in a tick of this length. The first worker's tick adjusts the number.
    pub(crate) fn note_tick(&self, worker: usize, cpu_time: Duration, length: Duration) {
        let percent = cpu_time.as_micros() * 100 / length.as_micros().max(1);
        self.cpu_percent[worker].store(percent as usize, Ordering::Relaxed);
        if worker == 0 {
            self.adjust();
        }
    }

    fn adjust(&self) {
        let load: usize = self.cpu_percent.iter().map(|percent| percent.load(Ordering::Relaxed)).sum();
        let needed = load.div_ceil(FULL_PERCENT).clamp(1, self.cpu_percent.len());
        let (ticks, most_needed) = &mut *self.surplus.lock();
        *ticks += 1;
        *most_needed = needed.max(*most_needed);
        if needed >= self.count.load(Ordering::Relaxed) || *ticks == TICKS_TO_SHRINK {
            self.count.store(*most_needed, Ordering::Relaxed);
            (*ticks, *most_needed) = (0, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a tick in which the workers use these shares of a core, and returns the number that are active then.
    fn tick(active: &ActiveWorkers, percents: [u64; 4]) -> usize {
        for (worker, percent) in percents.into_iter().enumerate().rev() {
            active.note_tick(worker, Duration::from_millis(percent), Duration::from_millis(100));
        }
        (0..12).map(|client| active.worker_for(client) + 1).max().unwrap()
    }

    #[test]
    fn number_grows_at_once_with_the_load_and_falls_after_a_while() {
        let active = ActiveWorkers::new(4);
        assert_eq!(tick(&active, [50, 1, 1, 1]), 1);
        assert_eq!(tick(&active, [100, 1, 1, 1]), 2);
        assert_eq!(tick(&active, [100, 100, 1, 1]), 3);
        assert_eq!(tick(&active, [100; 4]), 4);
        assert_eq!(tick(&active, [30; 4]), 4);
        (2..TICKS_TO_SHRINK).for_each(|_| assert_eq!(tick(&active, [0; 4]), 4));
        assert_eq!(tick(&active, [0; 4]), 2, "the busiest of those ticks decides");
    }
}
