//! Tells a busy node from a paused or a stuck one.
//!
//! The network thread executes no command, so its rounds show that the process runs. In each round it looks at the workers:
//!
//! | a worker | the node is | and |
//! |---|---|---|
//! | misses its tick, or has a job | busy | requests wait for it, here and on other nodes |
//! | is blocked, or has outrun every limit of a command | stuck | it steps aside, as for a slow disk |

use std::cell::Cell;
use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use replica::TICK_MS;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::base::os::thread::ThreadProbe;

const TICK_TIME: Duration = Duration::from_millis(TICK_MS);
/// A worker is busy if its tick is this late.
const LATE_TIME: Duration = Duration::from_millis(50);
/// A longer gap between two rounds is a pause of the process, after which its peers may have bypassed it.
const PAUSE_TIME: Duration = Duration::from_millis(300);
const _: () =
    assert!(PAUSE_TIME.as_millis() > replica::HEARTBEAT_MS as u128, "an idle node has a round at each heartbeat");
/// A worker is stuck if one wait, such as a read of the disk, takes this long.
const BLOCKED_TIME: Duration = Duration::from_millis(500);

thread_local! {
    /// The index of the worker that runs on this thread.
    static WORKER: Cell<Option<usize>> = const { Cell::new(None) };
}

#[derive(Debug)]
struct WorkerActivity {
    /// Its last tick without a job.
    free_at: Mutex<Instant>,
    /// Changes whenever it begins something new.
    progress: AtomicU64,
    probe: OnceLock<ThreadProbe>,
}

/// The liveness state that the workers and the network thread share.
#[derive(Debug)]
pub(crate) struct Activity {
    workers: Vec<WorkerActivity>,
    busy_ms: AtomicU64,
    awake: Mutex<Range<Instant>>,
    /// Whether a worker has had a command or a message, or has sent one, since the last round.
    is_in_use: AtomicBool,
    /// Notified when the next round may be due sooner than planned.
    pub(crate) schedule_changed: Notify,
}

impl Activity {
    pub(crate) fn new(workers: usize) -> Self {
        let now = Instant::now();
        let worker =
            |_| WorkerActivity { free_at: Mutex::new(now), progress: AtomicU64::new(0), probe: OnceLock::new() };
        Self {
            workers: (0..workers).map(worker).collect(),
            busy_ms: AtomicU64::new(0),
            awake: Mutex::new(now..now),
            is_in_use: AtomicBool::new(false),
            schedule_changed: Notify::new(),
        }
    }

    /// Records work for clients or peers, which needs frequent rounds.
    #[inline]
    pub(crate) fn note_use(&self) {
        if !self.is_in_use() {
            self.is_in_use.store(true, Ordering::Relaxed);
            self.schedule_changed.notify_one();
        }
    }

    #[inline]
    pub(crate) fn is_in_use(&self) -> bool {
        self.is_in_use.load(Ordering::Relaxed)
    }

    /// Returns whether the node was used since the last call.
    pub(crate) fn take_use(&self) -> bool {
        self.is_in_use.swap(false, Ordering::Relaxed)
    }

    /// Makes the calling thread the worker with this index.
    pub(crate) fn register_worker(&self, index: usize) {
        WORKER.set(Some(index));
        self.workers[index].probe.get_or_init(ThreadProbe::of_this_thread);
        self.note_free(index, Instant::now());
    }

    /// Records a tick at which a worker has no job.
    pub(crate) fn note_free(&self, index: usize, now: Instant) {
        *self.workers[index].free_at.lock() = now;
    }

    /// Returns whether a worker has missed its tick, or has a job.
    pub(crate) fn is_late(&self, index: usize) -> bool {
        self.workers[index].free_at.lock().elapsed() > TICK_TIME + LATE_TIME
    }

    /// Records that the calling worker begins a tick, a turn or a command with a time limit of its own.
    pub(crate) fn note_progress(&self) {
        if let Some(worker) = WORKER.get().and_then(|index| self.workers.get(index)) {
            worker.progress.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the time for which the node has been busy since it started.
    #[inline]
    pub(crate) fn busy_ms(&self) -> u64 {
        self.busy_ms.load(Ordering::Relaxed)
    }

    /// Returns whether the node has just resumed, so that its peers' latest messages may be unread.
    pub(crate) fn was_just_paused(&self) -> bool {
        let awake = self.awake();
        awake.end.elapsed() > PAUSE_TIME || awake.start.elapsed() < Duration::from_millis(replica::SILENCE_MS)
    }

    /// Returns the time since the node was last paused or stuck, as far as the network thread has seen.
    pub(crate) fn awake(&self) -> Range<Instant> {
        self.awake.lock().clone()
    }
}

/// The result of a round.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Load {
    Free,
    /// With the milliseconds that no earlier round has counted.
    Busy(u64),
    /// With the index of the worker.
    Stuck(usize),
}

/// The time since which a value has been the same.
#[derive(Debug)]
struct Unchanged<T> {
    value: T,
    since: Instant,
}

impl<T: PartialEq> Unchanged<T> {
    fn observe(&mut self, value: T, now: Instant) -> Duration {
        if value != self.value {
            *self = Self { value, since: now };
        }
        now - self.since
    }
}

#[derive(Debug)]
struct WorkerWatch {
    progress: Unchanged<u64>,
    wait: Unchanged<Option<u64>>,
}

/// The network thread's memory of earlier rounds.
#[derive(Debug)]
pub(crate) struct ActivityWatch {
    workers: Vec<WorkerWatch>,
    last_round_at: Instant,
    /// Time before this is counted already, or was a pause.
    counted_until: Instant,
}

impl ActivityWatch {
    pub(crate) fn new(activity: &Activity, now: Instant) -> Self {
        let watch = |_| WorkerWatch {
            progress: Unchanged { value: 0, since: now },
            wait: Unchanged { value: None, since: now },
        };
        Self { workers: activity.workers.iter().map(watch).collect(), last_round_at: now, counted_until: now }
    }

    /// Looks at the workers. No command keeps one from making progress for `command_limit`.
    pub(crate) fn round(&mut self, activity: &Activity, now: Instant, command_limit: Duration) -> Load {
        // The rounds of an idle node are nearly that far apart, so a worker's tick between two counts as one.
        let mut seen_at = self.last_round_at;
        for worker in &activity.workers {
            let free_at = *worker.free_at.lock();
            if free_at <= self.last_round_at + PAUSE_TIME {
                seen_at = seen_at.max(free_at);
            }
        }
        let was_paused = now.saturating_duration_since(seen_at) > PAUSE_TIME;
        if was_paused {
            // The workers were paused too, so what was seen of them says nothing.
            *self = Self::new(activity, now);
        }
        self.last_round_at = now;

        let mut busy_from = now;
        let mut stuck = None;
        for (index, (worker, watch)) in activity.workers.iter().zip(&mut self.workers).enumerate() {
            let due_at = *worker.free_at.lock() + TICK_TIME;
            let is_late = now > due_at + LATE_TIME;
            if is_late {
                busy_from = busy_from.min(due_at);
            }
            let wait = if is_late { worker.probe.get().and_then(ThreadProbe::current_wait) } else { None };
            let is_blocked = watch.wait.observe(wait, now) >= BLOCKED_TIME && wait.is_some();
            let has_overrun = watch.progress.observe(worker.progress.load(Ordering::Relaxed), now) > command_limit;
            if is_blocked || has_overrun {
                stuck = Some(index);
            }
        }

        let mut awake = activity.awake.lock();
        awake.end = now;
        if was_paused || stuck.is_some() {
            awake.start = now;
        }
        drop(awake);

        if let Some(index) = stuck {
            self.counted_until = now;
            return Load::Stuck(index);
        }
        let busy_ms = (now - busy_from.max(self.counted_until)).as_millis() as u64;
        if busy_ms == 0 {
            return Load::Free;
        }
        self.counted_until = now;
        activity.busy_ms.fetch_add(busy_ms, Ordering::Relaxed);
        Load::Busy(busy_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(20);

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Runs rounds 50 ms apart, and returns their results.
    fn rounds(watch: &mut ActivityWatch, activity: &Activity, count: u64) -> Vec<Load> {
        (0..count).map(|_| watch.round(activity, watch.last_round_at + ms(50), LIMIT)).collect()
    }

    fn started() -> (Activity, ActivityWatch, Instant) {
        let activity = Activity::new(1);
        let start = activity.awake().start;
        let watch = ActivityWatch::new(&activity, start);
        (activity, watch, start)
    }

    #[test]
    fn worker_that_misses_its_ticks_is_busy_from_the_first_one() {
        let (activity, mut watch, start) = started();
        let loads = rounds(&mut watch, &activity, 5);
        assert_eq!(loads, [Load::Free, Load::Free, Load::Free, Load::Busy(100), Load::Busy(50)]);
        activity.note_free(0, start + ms(260));
        assert_eq!(rounds(&mut watch, &activity, 1), [Load::Free]);
        assert_eq!((activity.busy_ms(), activity.awake()), (150, start..start + ms(300)));
    }

    #[test]
    fn pause_of_the_process_is_neither_busy_nor_awake_time() {
        let (activity, mut watch, start) = started();
        let resumed = start + ms(30_000);
        assert_eq!(watch.round(&activity, resumed, LIMIT), Load::Free);
        assert_eq!((activity.busy_ms(), activity.awake()), (0, resumed..resumed));
    }

    #[test]
    fn late_round_is_no_pause_if_a_worker_has_ticked_in_time() {
        for (ticked_ms, was_paused) in [(200, false), (390, true)] {
            let (activity, mut watch, start) = started();
            activity.note_free(0, start + ms(ticked_ms));
            watch.round(&activity, start + ms(400), LIMIT);
            assert_eq!(activity.awake().is_empty(), was_paused);
        }
    }

    #[test]
    fn worker_without_progress_is_stuck_after_the_limit_of_a_command() {
        let (activity, mut watch, _) = started();
        assert!(!rounds(&mut watch, &activity, 399).contains(&Load::Stuck(0)));
        activity.workers[0].progress.fetch_add(1, Ordering::Relaxed);
        assert!(!rounds(&mut watch, &activity, 401).contains(&Load::Stuck(0)), "it has begun another command");
        assert_eq!(rounds(&mut watch, &activity, 1), [Load::Stuck(0)]);
        assert!(activity.awake().is_empty(), "it must claim its partitions again");
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn worker_that_waits_without_end_is_stuck_long_before_that_limit() {
        let (activity, _, _) = started();
        let (release, released) = std::sync::mpsc::channel::<()>();
        std::thread::scope(|scope| {
            let activity = &activity;
            scope.spawn(move || {
                activity.register_worker(0);
                let _ = released.recv();
            });
            // The rounds take no real time, and the thread may have shorter waits before the one without end.
            let is_stuck = (0..1_000).any(|_| {
                std::thread::sleep(ms(10));
                let mut watch = ActivityWatch::new(activity, Instant::now());
                rounds(&mut watch, activity, 100).last() == Some(&Load::Stuck(0))
            });
            drop(release);
            assert!(is_stuck);
        });
    }
}
