//! Admission control. Above the in-flight limit the worker stops reading from sockets, so that admitted commands can
//! meet their timeouts.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

/// The in-flight limit: enough to keep the disk and peers busy, and few enough to finish well within `--timeout-ms`.
const MAX_IN_FLIGHT: usize = 1_024;

/// The in-flight limit of one connection while others wait.
const MAX_PER_CONNECTION: usize = 64;

/// The limit on bytes that in-flight commands have read but cannot return yet. A value's size is known only once it is
/// read.
pub(crate) const HELD_BYTES: usize = 64 * 1024 * 1024;

/// The worker's tick period.
const TICK: Duration = Duration::from_millis(replica::TICK_MS);

/// A worker that ticks this much late is behind.
const MAX_TICK_DELAY: Duration = Duration::from_millis(10);

/// The commands in flight at one worker.
#[derive(Debug, Default)]
pub(crate) struct Admission {
    in_flight: Cell<usize>,
    /// The number of drains that have begun, and the commands in flight that are older than the last.
    drains: Cell<u32>,
    undrained: Cell<usize>,
    held_bytes: Cell<usize>,
    waiters: Cell<usize>,
    room_freed: Notify,
    /// The moving average latency of commands that query replicas.
    mean_latency: Cell<Duration>,
    /// The time of the worker's last punctual tick.
    last_punctual_at: Cell<Option<Instant>>,
}

impl Admission {
    /// Records the latency of a command that queried replicas.
    pub(crate) fn note(&self, took: Duration) {
        self.mean_latency.set((self.mean_latency.get() * 15 + took) / 16);
    }

    /// Records a worker tick and how late it was.
    pub(crate) fn tick(&self, now: Instant, late: Duration) {
        if late < MAX_TICK_DELAY {
            self.last_punctual_at.set(Some(now));
        }
    }

    /// Returns whether input may have waited, because the worker is overloaded or the process was stopped.
    #[must_use]
    pub(crate) fn is_late(&self, now: Instant) -> bool {
        let was_on_time = |on_time| now.saturating_duration_since(on_time) <= TICK + MAX_TICK_DELAY;
        self.waiters.get() > 0 || !self.last_punctual_at.get().is_some_and(was_on_time)
    }

    /// Returns the expected latency of a command that queries replicas.
    #[must_use]
    pub(crate) fn expected(&self) -> Duration {
        self.mean_latency.get()
    }

    /// Returns whether a connection with `own` commands in flight may start another.
    #[must_use]
    pub(crate) fn has_room(&self, own: usize) -> bool {
        self.held_bytes.get() < HELD_BYTES
            && self.in_flight.get() < MAX_IN_FLIGHT
            && (own < MAX_PER_CONNECTION || self.waiters.get() == 0)
    }

    /// Sets the number of bytes that pending reads hold.
    pub(crate) fn holds(&self, bytes: usize) {
        if self.held_bytes.replace(bytes) >= HELD_BYTES {
            self.wake_next();
        }
    }

    /// Admits a command. It is in flight until the [`Turn`] is dropped.
    #[must_use]
    pub(crate) fn enter(self: &Rc<Self>) -> Turn {
        self.enter_many(1)
    }

    /// Admits commands that end together.
    #[inline]
    pub(crate) fn enter_many(self: &Rc<Self>, commands: usize) -> Turn {
        self.in_flight.set(self.in_flight.get() + commands);
        Turn { admission: Rc::clone(self), drains: self.drains.get(), commands: commands as u32 }
    }

    /// Makes [`Admission::is_drained`] refer to the commands that are in flight now.
    pub(crate) fn begin_drain(&self) {
        self.drains.set(self.drains.get().wrapping_add(1));
        self.undrained.set(self.in_flight.get());
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.undrained.get() == 0
    }

    /// Waits until there may be room. Each waiter wakes the next, because it may have no command to start.
    pub(crate) async fn room(&self) {
        {
            self.waiters.set(self.waiters.get() + 1);
            let _waiter = WaiterGuard(&self.waiters);
            self.room_freed.notified().await;
        }
        self.wake_next();
    }

    fn wake_next(&self) {
        if self.waiters.get() > 0 && self.has_room(0) {
            self.room_freed.notify_one();
        }
    }
}

/// The admission of a command or a batch, released on drop.
#[derive(Debug)]
pub(crate) struct Turn {
    admission: Rc<Admission>,
    /// The number of drains that had begun before it.
    drains: u32,
    commands: u32,
}

impl Drop for Turn {
    fn drop(&mut self) {
        let admission = &self.admission;
        let commands = self.commands as usize;
        admission.in_flight.set(admission.in_flight.get() - commands);
        if self.drains != admission.drains.get() {
            admission.undrained.set(admission.undrained.get() - commands);
        }
        admission.wake_next();
    }
}

impl Turn {
    /// Returns the admission control that issued this turn.
    #[must_use]
    pub(crate) fn crowd(&self) -> &Admission {
        &self.admission
    }
}

/// Counts one waiting connection until dropped.
struct WaiterGuard<'c>(&'c Cell<usize>);

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn no_command_is_admitted_while_pending_reads_hold_the_byte_limit() {
        let admission = Admission::default();
        admission.holds(HELD_BYTES);
        assert!(!admission.has_room(0));
        tokio::join!(admission.room(), admission.room(), async {
            tokio::task::yield_now().await;
            admission.holds(HELD_BYTES - 1);
        });
        assert!(admission.has_room(0));
    }

    #[tokio::test]
    async fn waiters_at_the_in_flight_limit_resume_when_a_command_ends() {
        let admission = Rc::new(Admission::default());
        let mut turns: Vec<Turn> = std::iter::from_fn(|| admission.has_room(0).then(|| admission.enter())).collect();
        assert_eq!(turns.len(), MAX_IN_FLIGHT);
        // The first waiter starts nothing.
        tokio::join!(admission.room(), admission.room(), async {
            tokio::task::yield_now().await;
            turns.pop();
        });
    }
}
