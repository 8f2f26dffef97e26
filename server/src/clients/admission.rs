//! How many commands of clients are under way at one worker. Beyond some, connections wait for their turn before more is
//! read of them: what has begun has to end in its time, and what a client has yet to hand over has not.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::sync::Notify;

/// How many commands may be under way: enough to keep the disk and other nodes busy, and few enough to be answered long
/// before `--timeout-ms`.
const COMMANDS: usize = 1_024;

/// How many of them one connection may have while others wait.
const SHARE: usize = 64;

/// How many bytes the values may have that commands under way have read, and cannot answer yet: how large one is, is
/// known once it is looked at.
pub const HELD_BYTES: usize = 64 * 1024 * 1024;

/// A worker ticks so often,
const TICK: Duration = Duration::from_millis(replica::TICK_MS);

/// and is behind if it does so much later.
const LATE: Duration = Duration::from_millis(10);

/// The commands under way.
#[derive(Debug, Default)]
pub struct Admission {
    under_way: Cell<usize>,
    bytes: Cell<usize>,
    waiting: Cell<usize>,
    room: Notify,
    /// How long commands have taken of late that asked replicas.
    usual: Cell<Duration>,
    /// When the worker has last done something at the time that it was due for.
    on_time: Cell<Option<Instant>>,
}

impl Admission {
    /// A command has asked replicas, and had their answers after so long.
    pub fn note(&self, took: Duration) {
        self.usual.set((self.usual.get() * 15 + took) / 16);
    }

    /// The worker ticks, so long after it should have.
    pub fn tick(&self, now: Instant, late: Duration) {
        if late < LATE {
            self.on_time.set(Some(now));
        }
    }

    /// Could it be that things have waited here? There is much to do, or the process was stopped.
    #[must_use]
    pub fn is_late(&self, now: Instant) -> bool {
        let was_on_time = |on_time| now.saturating_duration_since(on_time) <= TICK + LATE;
        self.waiting.get() > 0 || !self.on_time.get().is_some_and(was_on_time)
    }

    /// How long a command that begins now is going to take, if it asks replicas.
    #[must_use]
    pub fn expected(&self) -> Duration {
        self.usual.get()
    }

    /// May another command begin, of a connection that has so many under way?
    #[must_use]
    pub fn has_room(&self, own: usize) -> bool {
        self.bytes.get() < HELD_BYTES && self.under_way.get() < COMMANDS && (own < SHARE || self.waiting.get() == 0)
    }

    /// What is read and cannot be answered yet has so many bytes now.
    pub fn holds(&self, bytes: usize) {
        if self.bytes.replace(bytes) >= HELD_BYTES {
            self.let_in();
        }
    }

    /// One begins; it is under way until this is dropped.
    #[must_use]
    pub fn enter(self: &Rc<Self>) -> Turn {
        self.under_way.set(self.under_way.get() + 1);
        Turn(Rc::clone(self))
    }

    /// Waits until there may be room. Whoever goes on lets the next one follow: it may have nothing to begin.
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

/// The turn of one command.
#[derive(Debug)]
pub struct Turn(Rc<Admission>);

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.under_way.set(self.0.under_way.get() - 1);
        self.0.let_in();
    }
}

impl Turn {
    /// Whose turn it is among.
    #[must_use]
    pub fn crowd(&self) -> &Admission {
        &self.0
    }
}

/// One more waits, until this is dropped.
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
    fn while_large_values_wait_nothing_begins() {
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
    fn who_comes_when_it_is_full_goes_on_when_another_has_ended() {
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
