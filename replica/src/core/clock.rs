//! The hybrid logical clock: dates writes, and follows the clocks of other nodes.

use causal::{FarFuture, Hlc, HybridClock};

use crate::core::{Action, Core, Now, Step};
use crate::id::NodeId;
use crate::partition::Moment;

/// Clock readings further ahead than this are not followed.
pub(super) const MAX_DRIFT_MS: u64 = 60_000;

/// How often it is said that there are such ones.
const SAY_AGAIN_MS: u64 = 60_000;

impl Core {
    /// When something is written now.
    pub(super) fn moment(&mut self, now: Now) -> Moment {
        if self.hlc.last().millis() > now.wall_ms + MAX_DRIFT_MS {
            // The clock was set back. What is written now is not to be dated ahead until that time has come.
            self.hlc = HybridClock::new(MAX_DRIFT_MS);
        }
        Moment {
            at: self.hlc.tick(now.wall_ms),
            wall_ms: now.wall_ms,
            is_blind: false,
            labels_ttls: self.settings.labels_ttls,
            sweep: None,
        }
    }

    /// Clock readings of others are followed, so that what is written next is later than what was seen; one that is
    /// too far ahead is not. (Of what somebody passes on it says nothing of his clock.)
    pub(super) fn follow(&mut self, at: Hlc, wall_ms: u64) {
        let _too_far_ahead = self.hlc.observe(at, wall_ms);
    }

    /// The same, of what a node has written just now.
    pub(super) fn follow_writer(&mut self, step: &mut Step<'_>, writer: NodeId, at: Hlc) {
        let Err(FarFuture { ahead_ms, .. }) = self.hlc.observe(at, step.now.wall_ms) else { return };
        if self.clock_said_ms.is_none_or(|said_ms| step.now.mono_ms >= said_ms + SAY_AGAIN_MS) {
            self.clock_said_ms = Some(step.now.mono_ms);
            step.out.push(Action::ClockAhead(writer, ahead_ms));
        }
    }
}
