//! Local health (Lifeguard: Dadgar, Phillips, Currey 2018): a node that stalls is slower to suspect others.
//!
//! A late tick shows that this node was not listening. That time does not count as any peer's silence, and timeouts
//! stay longer for a while afterwards.

use crate::failure_detection::{HEARTBEAT_MS, MAX_STRETCH_PERCENT};

/// A tick that is this late counts as a stall.
const STALL_MS: u64 = HEARTBEAT_MS;
/// The increase of timeouts per missed tick, and their decrease per punctual one.
const SCALE_STEP_PERCENT: u64 = 25;

/// Tracks stalls of the local node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Health {
    last_tick_ms: Option<u64>,
    /// The scale of failure detection timeouts: 100, or more after a stall.
    timeout_scale_percent: u64,
}

impl Health {
    pub(crate) fn new() -> Self {
        Self { last_tick_ms: None, timeout_scale_percent: 100 }
    }

    /// Records a tick, and returns the length of the stall before it.
    pub(crate) fn tick(&mut self, now_ms: u64) -> u64 {
        let late_ms = self.current_stall_ms(now_ms);
        self.last_tick_ms = Some(now_ms);
        if late_ms > 0 {
            let missed = late_ms / HEARTBEAT_MS;
            self.timeout_scale_percent =
                (self.timeout_scale_percent + missed * SCALE_STEP_PERCENT).min(MAX_STRETCH_PERCENT);
            return late_ms;
        }
        self.timeout_scale_percent = self.timeout_scale_percent.saturating_sub(SCALE_STEP_PERCENT).max(100);
        0
    }

    /// Returns the length of a stall that no tick has recorded yet, or 0.
    pub(crate) fn current_stall_ms(&self, now_ms: u64) -> u64 {
        let late_ms = self.last_tick_ms.map_or(0, |at_ms| now_ms.saturating_sub(at_ms + HEARTBEAT_MS));
        if late_ms >= STALL_MS { late_ms } else { 0 }
    }

    /// Returns whether this node has stalled recently, so that peers may have missed its heartbeats.
    pub(crate) fn has_stalled(&self, now_ms: u64) -> bool {
        self.timeout_scale_percent > 100 || self.current_stall_ms(now_ms) > 0
    }

    /// The current scale of timeouts, in percent.
    pub(crate) fn timeout_percent(&self) -> u64 {
        debug_assert!(
            (100..=MAX_STRETCH_PERCENT).contains(&self.timeout_scale_percent),
            "the scale stays within its limits"
        );
        self.timeout_scale_percent
    }
}

#[cfg(test)]
mod tests {
    use super::Health;
    use crate::failure_detection::HEARTBEAT_MS;
    use crate::failure_detection::MAX_STRETCH_PERCENT;

    #[test]
    fn local_stall_lengthens_failure_timeouts_until_ticks_are_on_time_again() {
        let mut health = Health::new();
        assert_eq!((health.tick(0), health.tick(HEARTBEAT_MS), health.timeout_percent()), (0, 0, 100));
        assert!(!health.has_stalled(HEARTBEAT_MS * 2) && health.has_stalled(HEARTBEAT_MS * 3));
        assert_eq!((health.tick(HEARTBEAT_MS * 4), health.timeout_percent()), (HEARTBEAT_MS * 2, 150));
        assert_eq!(health.tick(HEARTBEAT_MS * 1_000), HEARTBEAT_MS * 995);
        assert_eq!(health.timeout_percent(), MAX_STRETCH_PERCENT);
        assert!(health.has_stalled(HEARTBEAT_MS * 1_000));
        assert!((1_001..1_020).all(|beat| health.tick(HEARTBEAT_MS * beat) == 0));
        assert!(health.timeout_percent() == 100 && !health.has_stalled(HEARTBEAT_MS * 1_020));
    }
}
