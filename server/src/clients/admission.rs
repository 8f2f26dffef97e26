//! Admission control. Above the in-flight limit the worker stops reading from sockets, so that admitted commands can
//! meet their timeouts.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::sync::Notify;

/// The in-flight limit: enough to keep the disk and peers busy, and few enough to finish well within `--timeout-ms`.
const COMMANDS: usize = 1_024;

/// The in-flight limit of one connection while others wait.
const SHARE: usize = 64;

/// The limit on bytes that in-flight commands have read but cannot return yet. A value's size is known only once it is
/// read.
pub const HELD_BYTES: usize = 64 * 1024 * 1024;

/// The worker's tick period.
const TICK: Duration = Duration::from_millis(replica::TICK_MS);

/// A worker that ticks this much late is behind.
const LATE: Duration = Duration::from_millis(10);

/// The commands in flight at one worker.
#[derive(Debug, Default)]
pub struct Admission {
    under_way: Cell<usize>,
    bytes: Cell<usize>,
    waiting: Cell<usize>,
    room: Notify,
    /// The moving average latency of commands that query replicas.
    usual: Cell<Duration>,
    /// The time of the worker's last punctual tick.
    on_time: Cell<Option<Instant>>,
}

impl Admission {
    /// Records the latency of a command that queried replicas.
    pub fn note(&self, took: Duration) {
        self.usual.set((self.usual.get() * 15 + took) / 16);
    }

    /// Records a worker tick and how late it was.
    pub fn tick(&self, now: Instant, late: Duration) {
        if late < LATE {
            self.on_time.set(Some(now));
        }
    }

    /// Returns whether input may have waited, because the worker is overloaded or the process was stopped.
    #[must_use]
    pub fn is_late(&self, now: Instant) -> bool {
        let was_on_time = |on_time| now.saturating_duration_since(on_time) <= TICK + LATE;
        self.waiting.get() > 0 || !self.on_time.get().is_some_and(was_on_time)
    }

    /// Returns the expected latency of a command that queries replicas.
    #[must_use]
    pub fn expected(&self) -> Duration {
        self.usual.get()
    }

    /// Returns whether a connection with `own` commands in flight may start another.
    #[must_use]
    pub fn has_room(&self, own: usize) -> bool {
        self.bytes.get() < HELD_BYTES && self.under_way.get() < COMMANDS && (own < SHARE || self.waiting.get() == 0)
    }

    /// Sets the number of bytes that pending reads hold.
    pub fn holds(&self, bytes: usize) {
        if self.bytes.replace(bytes) >= HELD_BYTES {
            self.let_in();
        }
    }

    /// Admits a command. It is in flight until the [`Turn`] is dropped.
    #[must_use]
    pub fn enter(self: &Rc<Self>) -> Turn {
        self.under_way.set(self.under_way.get() + 1);
        Turn(Rc::clone(self))
    }

    /// Waits until there may be room. Each waiter wakes the next, because it may have no command to start.
    pub async fn room(&self) {
        {
            let _waits = Waits::new(&self.waiting);
            self.room.notified().await;
        }
        self.let_in();
    }

    fn let_in(&self) {
        if self.waiting.get() > 0 && self.has_room(0) {
            self.room.notify_one();
        }
    }
}

/// The admission of one command, released on drop.
#[derive(Debug)]
pub struct Turn(Rc<Admission>);

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.under_way.set(self.0.under_way.get() - 1);
        self.0.let_in();
    }
}

impl Turn {
    /// Returns the admission control that issued this turn.
    #[must_use]
    pub fn crowd(&self) -> &Admission {
        &self.0
    }
}

/// Counts one waiting connection until dropped.
struct Waits<'c>(&'c Cell<usize>);

impl<'c> Waits<'c> {
    fn new(waiting: &'c Cell<usize>) -> Self {
        waiting.set(waiting.get() + 1);
        Self(waiting)
    }
}

impl Drop for Waits<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_command_is_admitted_while_pending_reads_hold_the_byte_limit() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let crowd = Admission::default();
        crowd.holds(HELD_BYTES);
        assert!(!crowd.has_room(0));
        runtime.block_on(async {
            tokio::join!(crowd.room(), crowd.room(), async {
                tokio::task::yield_now().await;
                crowd.holds(HELD_BYTES - 1);
            });
        });
        assert!(crowd.has_room(0));
    }

    #[test]
    fn waiters_at_the_in_flight_limit_resume_when_a_command_ends() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let crowd = Rc::new(Admission::default());
        let mut turns: Vec<Turn> = std::iter::from_fn(|| crowd.has_room(0).then(|| crowd.enter())).collect();
        assert_eq!(turns.len(), COMMANDS);
        // The first of the two begins nothing.
        runtime.block_on(async {
            tokio::join!(crowd.room(), crowd.room(), async {
                tokio::task::yield_now().await;
                turns.pop();
            });
        });
    }
}
