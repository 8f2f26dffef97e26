//! The hybrid logical clock: dates writes, and follows the clocks of other nodes.

use causal::{FarFuture, Hlc, HybridClock};

use crate::core::{Action, Core, Now, TurnState};
use crate::id::NodeId;
use crate::partition::WriteEnv;

/// Clock readings further ahead than this are not followed.
pub(super) const MAX_DRIFT_MS: u64 = 60_000;

/// The shortest interval between two warnings about such readings.
const WARNING_INTERVAL_MS: u64 = 60_000;

impl Core {
    /// Returns the timestamps for a write made now.
    pub(super) fn env(&mut self, now: Now) -> WriteEnv {
        if self.hlc.last().millis() > now.wall_ms + MAX_DRIFT_MS {
            // The wall clock was set back. Reset, so that new writes are not dated in the future.
            self.hlc = HybridClock::new(MAX_DRIFT_MS);
        }
        WriteEnv { timestamp: self.hlc.tick(now.wall_ms), ..self.read_env(now.wall_ms) }
    }

    /// As [`Core::env`], for a call that writes nothing. Its time may be another node's, so it leaves this node's clock as it is.
    pub(super) fn read_env(&self, wall_ms: u64) -> WriteEnv {
        WriteEnv {
            timestamp: self.hlc.last().max(HybridClock::new(MAX_DRIFT_MS).tick(wall_ms)),
            wall_ms,
            is_blind: false,
            allows_per_value_ttls: self.settings.labels_ttls,
            expiry_sweep: None,
            term: None,
        }
    }

    /// Advances the clock past another node's timestamp, unless that is too far ahead. There is no warning, because a
    /// relayed timestamp says nothing about the sender's clock.
    pub(super) fn observe_hlc(&mut self, at: Hlc, wall_ms: u64) {
        let _too_far_ahead = self.hlc.observe(at, wall_ms);
    }

    /// Like [`Self::observe_hlc`], for a new write by `writer`. Warns if its clock is too far ahead.
    pub(super) fn observe_writer_hlc(&mut self, turn: &mut TurnState<'_>, writer: NodeId, at: Hlc) {
        let Err(FarFuture { ahead_ms, .. }) = self.hlc.observe(at, turn.now.wall_ms) else { return };
        if self.skew_warned_at_ms.is_none_or(|warned_ms| turn.now.mono_ms >= warned_ms + WARNING_INTERVAL_MS) {
            self.skew_warned_at_ms = Some(turn.now.mono_ms);
            turn.out.push(Action::ClockAhead(writer, ahead_ms));
        }
    }
}
