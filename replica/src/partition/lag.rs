//! Keeps a replica's clock of a few seconds ago, to measure how far others lag.
//!
//! Replicas report only durable clocks, once per round, so even a current replica's report is up to two seconds old.
//! Compared with the present clock, a busy cluster would always seem to lag.

use crate::context::Context;

/// After this long, an event that is missing from a reachable replica's report counts as lag.
const DUE_MS: u64 = 3_000;

/// Two earlier clocks, of which the older is due.
#[derive(Clone, Debug, Default)]
pub(super) struct LagSamples {
    due: Context,
    next: Context,
    next_since_ms: u64,
}

impl LagSamples {
    /// Treats every event of this clock as due at once.
    pub(super) fn all_of(clock: &Context) -> Self {
        Self { due: clock.clone(), next: clock.clone(), next_since_ms: 0 }
    }

    /// Samples the current clock.
    pub(super) fn note(&mut self, clock: &Context, now_ms: u64) {
        if now_ms >= self.next_since_ms + DUE_MS {
            (self.due, self.next_since_ms) = (std::mem::replace(&mut self.next, clock.clone()), now_ms);
        }
    }

    /// Returns the part of the clock that other replicas should have reported by now.
    pub(super) fn due_of(&self, clock: &Context) -> Context {
        self.due.intersection(clock)
    }
}
