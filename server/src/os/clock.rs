//! The wall clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The same, exactly.
#[must_use]
pub fn wall() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Milliseconds since 1970, as this machine believes.
#[must_use]
pub fn wall_ms() -> u64 {
    wall().as_millis() as u64
}
