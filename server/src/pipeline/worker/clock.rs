//! The time that a worker gives its core. One monotonic reading yields both clocks.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use replica::Now;
use tokio::time::Instant;

use crate::cluster::peer::clock::Clock;

pub(crate) struct WorkerClock {
    clock: Arc<Clock>,
    /// The zero of the core's monotonic clock.
    pub(crate) started_at: Instant,
    /// When the wall clock was last read, and its reading.
    wall: Cell<(Instant, Duration)>,
    /// The last result of [`Self::now_at`], and the instants at which the wall clock gives the same millisecond.
    last_now: Cell<Option<(Now, Instant, Instant)>>,
}

impl WorkerClock {
    pub(crate) fn new(clock: Arc<Clock>) -> Self {
        Self {
            started_at: Instant::now(),
            wall: Cell::new((Instant::now(), clock.now())),
            last_now: Cell::new(None),
            clock,
        }
    }

    /// Reads the wall clock again, which may have been set.
    pub(crate) fn refresh(&self) {
        self.wall.set((Instant::now(), self.clock.now()));
        self.last_now.set(None);
    }

    #[inline]
    pub(crate) fn now_at(&self, at: Instant) -> Now {
        if let Some((last, from, until)) = self.last_now.get()
            && (from..until).contains(&at)
        {
            return last;
        }
        let (read_at, wall) = self.wall.get();
        let wall = wall + at.saturating_duration_since(read_at);
        let mono = at.saturating_duration_since(self.started_at);
        let ms = |time: Duration| time.as_secs() * 1_000 + u64::from(time.subsec_millis());
        let now = Now { mono_ms: ms(mono), wall_ms: ms(wall) };
        let rest_of_ms = Duration::from_nanos((1_000_000 - wall.subsec_nanos() % 1_000_000).into());
        self.last_now.set(Some((now, at, at + rest_of_ms)));
        now
    }
}
