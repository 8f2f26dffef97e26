//! The scheduler's state of a thread, which shows whether it computes or is blocked, and its CPU time.

use std::path::PathBuf;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

/// Lets other threads look at a thread.
#[derive(Debug)]
pub(crate) struct ThreadProbe {
    /// `None` on a system without `/proc`.
    status_file: Option<PathBuf>,
}

impl ThreadProbe {
    pub(crate) fn of_this_thread() -> Self {
        let directory = std::fs::canonicalize("/proc/thread-self").ok();
        Self { status_file: directory.map(|directory| directory.join("status")) }
    }

    /// Returns a number that identifies the wait in which the thread is. `None` if it can run, or its state is unknown.
    pub(crate) fn current_wait(&self) -> Option<u64> {
        let status = std::fs::read_to_string(self.status_file.as_ref()?).ok()?;
        let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        if field("State:")?.starts_with('R') {
            return None;
        }
        field("voluntary_ctxt_switches:")?.parse().ok()
    }
}

/// Measures the CPU time of the thread that has created it.
#[derive(Debug)]
pub(crate) struct CpuMeter {
    cpu_time: Duration,
    at: Instant,
}

impl CpuMeter {
    pub(crate) fn of_this_thread() -> Self {
        Self { cpu_time: clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default(), at: Instant::now() }
    }

    /// Returns the CPU time and the real time since the last call.
    pub(crate) fn lap(&mut self) -> (Duration, Duration) {
        let last = std::mem::replace(self, Self::of_this_thread());
        (self.cpu_time.saturating_sub(last.cpu_time), self.at - last.at)
    }
}
