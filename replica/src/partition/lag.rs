//! What a replica had some seconds ago: the measure of what others lack.
//!
//! Replicas tell their clocks once a round, and only what is on disk. So the last word of one that lacks nothing is up to two
//! seconds old, and is without all that was written since: held against the clock of now, a busy cluster would always seem
//! to be behind.

use crate::context::Context;

/// After so long the word of a replica that answers has an event in it, unless it lacks the event.
const DUE_MS: u64 = 3_000;

/// Two earlier clocks, of which the older is due.
#[derive(Debug, Default)]
pub(super) struct Lately {
    due: Context,
    next: Context,
    next_since_ms: u64,
}

impl Lately {
    /// All of this clock is due at once.
    pub(super) fn all_of(clock: &Context) -> Self {
        Self { due: clock.clone(), next: clock.clone(), next_since_ms: 0 }
    }

    /// This is the clock now.
    pub(super) fn note(&mut self, clock: &Context, now_ms: u64) {
        if now_ms >= self.next_since_ms + DUE_MS {
            (self.due, self.next_since_ms) = (std::mem::replace(&mut self.next, clock.clone()), now_ms);
        }
    }

    /// What of the clock the others should have told of by now.
    pub(super) fn due_of(&self, clock: &Context) -> Context {
        self.due.intersection(clock)
    }
}
