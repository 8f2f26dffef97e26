//! The scheduler's state of a thread, which shows whether it computes or is blocked.

use std::path::PathBuf;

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
