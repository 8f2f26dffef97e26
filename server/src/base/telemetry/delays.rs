//! The latest delays of each cause: the events of `LATENCY`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use crate::base::os::clock::wall;

/// The samples that each cause keeps, as in Redis.
const MAX_SAMPLES: usize = 160;

/// The cause of a delay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    Checkpoint,
    Command,
    LargeKey,
    QuorumWait,
    WalSync,
    WorkerWait,
}

impl Cause {
    pub(crate) const ALL: [Self; 6] =
        [Self::Checkpoint, Self::Command, Self::LargeKey, Self::QuorumWait, Self::WalSync, Self::WorkerWait];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Checkpoint => "checkpoint",
            Self::Command => "command",
            Self::LargeKey => "large-key",
            Self::QuorumWait => "quorum-wait",
            Self::WalSync => "wal-sync",
            Self::WorkerWait => "worker-wait",
        }
    }

    pub(crate) fn advice(self) -> &'static str {
        match self {
            Self::Checkpoint => {
                "Changed records were written to the storage engine. Commands go on meanwhile, but share the disk with it."
            }
            Self::Command => "A command or script executed for this long, and others waited. SLOWLOG GET names it.",
            Self::LargeKey => "A command read or built a large value, or visited many keys. SLOWLOG GET names it.",
            Self::QuorumWait => {
                "A command waited for its coordinator or for other owners. Look at LATENCY and SLOWLOG on each node, and at \
                 dotted status."
            }
            Self::WalSync => {
                "The disk took this long to sync the write-ahead log. With --durability always, writes wait for that."
            }
            Self::WorkerWait => "A command waited at this node, behind another command or for the disk.",
        }
    }
}

/// The longest delay within one second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sample {
    pub(crate) at_s: u64,
    pub(crate) ms: u64,
}

/// The delays of one cause.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    /// The oldest is first.
    pub(crate) samples: VecDeque<Sample>,
    pub(crate) max_ms: u64,
}

impl History {
    fn add(&mut self, sample: Sample) {
        self.max_ms = self.max_ms.max(sample.ms);
        match self.samples.back_mut() {
            Some(last) if last.at_s == sample.at_s => last.ms = last.ms.max(sample.ms),
            _ => self.samples.push_back(sample),
        }
        if self.samples.len() > MAX_SAMPLES {
            self.samples.pop_front();
        }
    }
}

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Delays {
    /// A copy of `latency-monitor-threshold`, for the threads of the disk.
    threshold_ms: AtomicU64,
    histories: Mutex<BTreeMap<Cause, History>>,
    /// The number of delays of each cause. `LATENCY RESET` leaves them, because they are metrics.
    counts: [AtomicU64; Cause::ALL.len()],
}

impl Delays {
    pub(crate) fn set_threshold_ms(&self, ms: u64) {
        self.threshold_ms.store(ms, Ordering::Relaxed);
    }

    /// Returns whether a delay is long enough to be recorded.
    #[inline]
    pub(crate) fn is_long(&self, took: Duration) -> bool {
        let threshold_ms = self.threshold_ms.load(Ordering::Relaxed);
        threshold_ms > 0 && took >= Duration::from_millis(threshold_ms)
    }

    pub(crate) fn note(&self, cause: Cause, took: Duration) {
        if self.is_long(took) {
            self.counts[cause as usize].fetch_add(1, Ordering::Relaxed);
            self.histories()
                .entry(cause)
                .or_default()
                .add(Sample { at_s: wall().as_secs(), ms: took.as_millis() as u64 });
        }
    }

    pub(crate) fn histories(&self) -> MutexGuard<'_, BTreeMap<Cause, History>> {
        self.histories.lock()
    }

    pub(crate) fn count(&self, cause: Cause) -> u64 {
        self.counts[cause as usize].load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_keeps_the_longest_delay_of_each_of_the_latest_seconds() {
        let mut history = History::default();
        for (at_s, ms) in [(0, 900), (1, 5), (1, 7), (1, 6)] {
            history.add(Sample { at_s, ms });
        }
        assert_eq!(history.samples, [Sample { at_s: 0, ms: 900 }, Sample { at_s: 1, ms: 7 }]);
        (2..1_000).for_each(|at_s| history.add(Sample { at_s, ms: 1 }));
        assert_eq!((history.samples.len(), history.max_ms), (MAX_SAMPLES, 900));
    }
}
