//! Pauses all client commands, or only writes: for `CLIENT PAUSE`, or because a peer objects to this node's membership.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

/// The commands that a pause holds back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Paused {
    /// Commands that write.
    Writes,
    /// All commands.
    Everything,
}

/// The pause state of a node.
#[derive(Debug, Default)]
pub(crate) struct Pause {
    is_active: AtomicBool,
    is_stopped: AtomicBool,
    until: Mutex<Option<(Instant, Paused)>>,
    changed: Notify,
}

impl Pause {
    fn with<T>(&self, work: impl FnOnce(&mut Option<(Instant, Paused)>) -> T) -> T {
        work(&mut self.until.lock())
    }

    /// Starts a pause. Overlapping pauses combine to the later end and the stricter mode.
    pub(crate) fn begin(&self, time: Duration, mode: Paused) {
        let Some(end) = Instant::now().checked_add(time) else { return };
        self.with(|until| {
            let (before, old_mode) = until.unwrap_or((end, mode));
            *until = Some((before.max(end), old_mode.max(mode)));
            self.is_active.store(true, Ordering::Relaxed);
        });
    }

    /// Ends the pause.
    pub(crate) fn end(&self) {
        self.with(|until| *until = None);
        self.changed.notify_waiters();
    }

    /// Stops or resumes all commands, regardless of `CLIENT PAUSE`.
    pub(crate) fn stop(&self, stops: bool) {
        if self.is_stopped.swap(stops, Ordering::Relaxed) != stops {
            self.is_active.store(true, Ordering::Relaxed);
            self.changed.notify_waiters();
        }
    }

    /// Returns whether all commands are stopped, regardless of `CLIENT PAUSE`.
    #[must_use]
    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    /// Returns the commands that are paused, if any. Costs one atomic load while there is no pause.
    #[must_use]
    pub(crate) fn holds(&self) -> Option<Paused> {
        if !self.is_active.load(Ordering::Relaxed) {
            return None;
        }
        self.with(|until| {
            *until = until.filter(|(end, _)| *end > Instant::now());
            self.is_active.store(until.is_some() || self.is_stopped(), Ordering::Relaxed);
            if self.is_stopped() { Some(Paused::Everything) } else { until.map(|(_, mode)| mode) }
        })
    }

    /// Waits until the pause ends or changes.
    pub(crate) async fn over(&self) {
        let changed = self.changed.notified();
        match self.with(|until| *until) {
            _ if self.is_stopped() => changed.await,
            Some((end, _)) => tokio::select! {
                () = changed => {}
                () = sleep_until(end) => {}
            },
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Pause, Paused};
    use std::time::Duration;

    #[test]
    fn overlapping_pauses_keep_the_later_end_and_the_stricter_mode() {
        let pause = Pause::default();
        assert_eq!(pause.holds(), None);
        pause.begin(Duration::from_secs(60), Paused::Everything);
        pause.begin(Duration::ZERO, Paused::Writes);
        assert_eq!(pause.holds(), Some(Paused::Everything));
        pause.end();
        assert_eq!(pause.holds(), None);
        pause.begin(Duration::ZERO, Paused::Writes);
        assert_eq!(pause.holds(), None, "it is over at once");
        pause.stop(true);
        pause.end();
        assert_eq!(pause.holds(), Some(Paused::Everything), "no client ends that");
        pause.stop(false);
        assert_eq!(pause.holds(), None);
    }
}
