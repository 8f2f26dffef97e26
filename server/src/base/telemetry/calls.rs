//! The counters of `INFO commandstats`.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// More than the number of commands and subcommands.
const MAX_COMMANDS: usize = 1_024;

/// The counters of one command.
#[derive(Debug, Default)]
struct Counters {
    calls: AtomicU64,
    total_nanos: AtomicU64,
    /// Calls that were refused before they began, and those that replied with an error.
    rejected: AtomicU64,
    failed: AtomicU64,
}

/// The counters of each command, by its number.
#[derive(Debug)]
pub(crate) struct Calls(Box<[Counters]>);

impl Default for Calls {
    fn default() -> Self {
        Self((0..MAX_COMMANDS).map(|_| Counters::default()).collect())
    }
}

impl Calls {
    /// Counts a call, if the command has a number.
    #[inline]
    pub(crate) fn record(&self, command: Option<u16>, took: Duration, has_failed: bool) {
        let Some(counters) = command.and_then(|number| self.0.get(usize::from(number))) else { return };
        counters.calls.fetch_add(1, Relaxed);
        counters.total_nanos.fetch_add(took.as_nanos() as u64, Relaxed);
        if has_failed {
            counters.failed.fetch_add(1, Relaxed);
        }
    }

    /// Counts a call that was refused before it began.
    pub(crate) fn reject(&self, command: u16) {
        if let Some(counters) = self.0.get(usize::from(command)) {
            counters.rejected.fetch_add(1, Relaxed);
        }
    }

    pub(crate) fn count(&self, command: u16) -> u64 {
        self.0.get(usize::from(command)).map_or(0, |counters| counters.calls.load(Relaxed))
    }

    /// Returns the number of a command's calls that have not failed.
    pub(crate) fn successes(&self, command: u16) -> u64 {
        let failed = self.0.get(usize::from(command)).map_or(0, |counters| counters.failed.load(Relaxed));
        self.count(command).saturating_sub(failed)
    }

    /// Formats a command's counters as Redis does, unless it was never called.
    pub(crate) fn describe(&self, command: u16) -> Option<String> {
        let Counters { calls, total_nanos: nanos, rejected, failed } = self.0.get(usize::from(command))?;
        let [calls, nanos, rejected, failed] = [calls, nanos, rejected, failed].map(|counter| counter.load(Relaxed));
        let usec = nanos / 1_000;
        let each = nanos as f64 / 1_000.0 / calls.max(1) as f64;
        (calls + rejected > 0).then(|| {
            format!("calls={calls},usec={usec},usec_per_call={each:.2},rejected_calls={rejected},failed_calls={failed}")
        })
    }

    pub(crate) fn reset(&self) {
        let all = self.0.iter().flat_map(|it| [&it.calls, &it.total_nanos, &it.rejected, &it.failed]);
        all.for_each(|counter| counter.store(0, Relaxed));
    }
}
