//! The seeds that the randomized tests run. A test names its full count, which is that of the long tier.
//!
//! `DOTTED_SEED_SCALE` multiplies every count, and `DOTTED_SEED` replays one seed.

use std::ops::Range;

/// The scale of the quick tier, whose programs are not optimized.
const DEFAULT_SCALE: f64 = 0.02;

/// Scales a number of runs. The result is at least 1.
///
/// # Panics
/// If `DOTTED_SEED_SCALE` is not a positive number.
#[must_use]
pub fn count(full: u64) -> u64 {
    let scale = match std::env::var("DOTTED_SEED_SCALE") {
        Ok(text) => text.parse().unwrap_or(f64::NAN),
        Err(_) => DEFAULT_SCALE,
    };
    assert!(scale > 0.0 && scale.is_finite(), "DOTTED_SEED_SCALE must be a positive number, such as 0.1 or 10");
    (full as f64 * scale).ceil() as u64
}

/// Returns the seeds to run.
///
/// # Panics
/// If either variable is malformed.
#[must_use]
pub fn range(full: u64) -> Range<u64> {
    let Ok(text) = std::env::var("DOTTED_SEED") else { return 0..count(full) };
    let seed: u64 = text.parse().expect("DOTTED_SEED must be a whole number");
    seed..seed + 1
}

/// Returns whether every test runs at least its full count. Only then must the seeds have met every rare case.
#[must_use]
pub fn are_full() -> bool {
    range(1_000).count() >= 1_000
}
