//! Keeps a replica's clock of a few seconds ago, to measure how far others lag.
//!
//! Replicas report only durable clocks, once per round, so even a current replica's report is up to two seconds old.
//! Compared with the present clock, a busy cluster would always seem to lag.

use crate::vector_clock::Context;

/// After this long, an event that is missing from a reachable replica's report counts as lag.
const OVERDUE_AFTER_MS: u64 = 3_000;

/// Two earlier clocks. Events in the older one are overdue.
#[derive(Clone, Debug, Default)]
pub(in crate::partition) struct LagSamples {
    /// The sample before `newer_clock`. A reachable replica that lacks any of its dots is lagging.
    older_clock: Context,
    /// The partition's clock at `sampled_at_ms`.
    newer_clock: Context,
    sampled_at_ms: u64,
}

impl LagSamples {
    /// Treats every event of this clock as overdue.
    pub(in crate::partition) fn all_overdue(clock: &Context) -> Self {
        Self { older_clock: clock.clone(), newer_clock: clock.clone(), sampled_at_ms: 0 }
    }

    /// Samples the current clock.
    pub(in crate::partition) fn sample(&mut self, clock: &Context, now_ms: u64) {
        if now_ms >= self.sampled_at_ms + OVERDUE_AFTER_MS {
            self.older_clock = std::mem::replace(&mut self.newer_clock, clock.clone());
            self.sampled_at_ms = now_ms;
        }
    }

    /// Returns the part of the clock that other replicas should have reported by now.
    pub(in crate::partition) fn overdue_in(&self, clock: &Context) -> Context {
        self.older_clock.intersection(clock)
    }
}
