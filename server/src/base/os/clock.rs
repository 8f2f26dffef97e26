//! The wall clock. The monotonic one is Tokio's, which a simulator can stop and advance.

use std::cell::Cell;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::Instant;

/// Returns the time since the Unix epoch.
#[must_use]
pub(crate) fn wall() -> Duration {
    match SIMULATION_START.get() {
        Some(start) => SIMULATED_EPOCH + start.elapsed(),
        None => SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(),
    }
}

/// Returns the milliseconds since the Unix epoch, by this machine's clock.
#[must_use]
pub(crate) fn wall_ms() -> u64 {
    wall().as_millis() as u64
}

/// The wall clock at the start of a simulation.
const SIMULATED_EPOCH: Duration = Duration::from_secs(1_800_000_000);

thread_local! {
    static SIMULATION_START: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Makes this thread's wall clock and timers follow Tokio's clock from now on.
pub fn simulate_time() {
    SIMULATION_START.set(Some(Instant::now()));
}

/// Returns the start of this thread's simulation, if it has one.
pub(super) fn simulation_start() -> Option<Instant> {
    SIMULATION_START.get()
}
