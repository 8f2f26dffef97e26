//! Periodic work that wakes its thread as seldom as possible.
//!
//! All periods count from one instant, so the work that is due together shares a wake-up. And Tokio wakes a thread twice for most
//! timers, once to move them to a finer wheel. So frequent work uses a timer of the kernel where there is one.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, sleep_until};

use crate::base::os::clock::simulation_start;

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns the first multiple of a period after an instant.
pub(crate) fn next_multiple(period: Duration, after: Instant) -> Instant {
    let late_ns = after.saturating_duration_since(simulation_start().unwrap_or(*ORIGIN)).as_nanos() % period.as_nanos();
    after + period - Duration::from_nanos(late_ns as u64)
}

/// Returns an interval of Tokio that ticks at the next multiple of its period, and at each later one that it has not missed.
pub(crate) fn aligned_interval(period: Duration) -> Interval {
    let now = tokio::time::Instant::now();
    let mut ticks = interval_at(next_multiple(period, now), period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

/// Ticks at once, and then at each multiple of a period that it has not missed. Its runtime must drive I/O.
pub(crate) struct Ticks {
    period: Duration,
    due_at: Instant,
    timer: Timer,
}

impl Ticks {
    pub(crate) fn every(period: Duration) -> Self {
        Self { period, due_at: Instant::now(), timer: Timer::new() }
    }

    /// Waits for the next tick, and returns when it was due. It may be cancelled.
    pub(crate) async fn tick(&mut self) -> Instant {
        self.timer.sleep_until(self.due_at).await;
        std::mem::replace(&mut self.due_at, next_multiple(self.period, Instant::now()))
    }
}

/// A timer that wakes its thread once. Its runtime must drive I/O.
pub(crate) struct Timer {
    /// `None` if the process has no file descriptor left, or time is simulated.
    #[cfg(target_os = "linux")]
    kernel: Option<kernel::Timer>,
}

impl Timer {
    pub(crate) fn new() -> Self {
        Self {
            #[cfg(target_os = "linux")]
            kernel: if simulation_start().is_some() { None } else { kernel::Timer::new().ok() },
        }
    }

    /// Waits until an instant. It may be cancelled.
    pub(crate) async fn sleep_until(&mut self, at: Instant) {
        #[cfg(target_os = "linux")]
        if let Some(timer) = &mut self.kernel
            && timer.sleep_until(at).await.is_ok()
        {
            return;
        }
        sleep_until(at).await;
    }
}

#[cfg(target_os = "linux")]
mod kernel {
    use std::io;
    use std::os::fd::OwnedFd;

    use rustix::time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
    };
    use tokio::io::Interest;
    use tokio::io::unix::AsyncFd;
    use tokio::time::Instant;

    pub(crate) struct Timer {
        file: AsyncFd<OwnedFd>,
        armed_for: Option<Instant>,
    }

    impl Timer {
        #[expect(deprecated, reason = "its successor is unsafe, and an `OwnedFd` stays open as that requires")]
        pub(crate) fn new() -> io::Result<Self> {
            let file = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
            Ok(Self { file: AsyncFd::with_interest(file, Interest::READABLE)?, armed_for: None })
        }

        pub(crate) async fn sleep_until(&mut self, at: Instant) -> io::Result<()> {
            loop {
                let left = at.saturating_duration_since(Instant::now());
                if left.is_zero() {
                    return Ok(());
                }
                if self.armed_for != Some(at) {
                    let it_value = Timespec::try_from(left).map_err(io::Error::other)?;
                    let once = Itimerspec { it_interval: Timespec::default(), it_value };
                    timerfd_settime(self.file.get_ref(), TimerfdTimerFlags::empty(), &once)?;
                    self.armed_for = Some(at);
                }
                // Arming the timer resets it, so it need not be read.
                self.file.readable().await?.clear_ready();
                self.armed_for = None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn multiples_of_a_period_are_among_those_of_its_divisors() {
        let now = *ORIGIN + Duration::from_millis(1_234);
        let due_ms = |period_ms| (next_multiple(Duration::from_millis(period_ms), now) - *ORIGIN).as_millis();
        assert_eq!([100, 250, 1_000, 1_234].map(due_ms), [1_300, 1_250, 2_000, 2_468]);
    }

    #[tokio::test]
    async fn timer_that_was_cancelled_or_has_fired_never_ends_a_later_wait_early() {
        let mut timer = Timer::new();
        let soon = Instant::now() + Duration::from_millis(2);
        tokio::select! {
            biased;
            () = timer.sleep_until(soon) => {}
            () = std::future::ready(()) => {}
        }
        sleep_until(soon).await;
        for _ in 0..3 {
            let at = Instant::now() + Duration::from_millis(10);
            timer.sleep_until(at).await;
            assert!(Instant::now() >= at);
        }
    }
}
