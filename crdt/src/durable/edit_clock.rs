//! [`EditClock`], which orders the edits of the documents of one client.
#![cfg_attr(not(feature = "hub"), expect(unreachable_pub, reason = "only `hub` exports it"))]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::kernel::replica::MAX_AHEAD_MS;

/// The time of the latest edit of some devices. Those that [share](crate::hub::Device::share_clock) one give their edits ascending
/// times, also within a millisecond. Clones refer to the same clock.
#[derive(Clone, Debug, Default)]
pub struct EditClock(Arc<AtomicU64>);

impl EditClock {
    /// Returns the time of the latest edit, or 0.
    #[must_use]
    pub fn latest_ms(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Returns the time for an edit at `wall_ms`, of a document whose previous edit was at `previous_ms`.
    pub(crate) fn tick(&self, wall_ms: u64, previous_ms: u64) -> u64 {
        let latest_ms = self.latest_ms();
        // A wall clock that was once far ahead must not carry all later edits along.
        let follows_another =
            (previous_ms.saturating_add(1)..wall_ms.saturating_add(MAX_AHEAD_MS)).contains(&latest_ms);
        let at_ms = if follows_another { wall_ms.max(latest_ms + 1) } else { wall_ms };
        self.0.store(at_ms.max(previous_ms), Ordering::Relaxed);
        at_ms
    }
}
