//! Measures how long frames are delayed, without synchronized clocks.
//!
//! Both ends count milliseconds from the start of the connection, and each frame carries its send time. The difference
//! between the two counts is constant except for the transit time. Any excess over the minimum of the last seconds is a
//! delay, caused by the network or by a stall of this process. (A stall of the whole machine stops its clock too, and
//! does not show.)

use std::time::Duration;

use replica::{LAST_WORDS_MS, SILENCE_MS};
use tokio::time::Instant;

/// The minimum is taken over one to two such windows. A delay that lasts longer becomes the baseline: a slow network,
/// or a sender whose clock stopped.
const WINDOW: Duration = Duration::from_secs(3);

/// The delay of a frame in transit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TransitDelay {
    /// The length of the delay.
    pub(crate) time: Duration,
    /// Whether the sender may have given up on this node meanwhile, and told its client so.
    pub(crate) may_have_timed_out: bool,
}

/// The reading end's timing state.
#[derive(Debug)]
pub(crate) struct Transit {
    started_at: Instant,
    window_started_at: Instant,
    /// In the window before this one, and in this one.
    min_offset_ms: [Option<i32>; 2],
    /// The delay of the last frame, and the longest among the frames delayed with it.
    delay_ms: u64,
    max_delay_ms: u64,
}

impl Transit {
    pub(crate) fn new(started_at: Instant) -> Self {
        Self { started_at, window_started_at: started_at, min_offset_ms: [None; 2], delay_ms: 0, max_delay_ms: 0 }
    }

    /// Returns the milliseconds since the connection began. Wraps after 49 days.
    pub(super) fn elapsed_ms(&self, now: Instant) -> u32 {
        now.duration_since(self.started_at).as_millis() as u32
    }

    /// Records a frame that was sent at `sent_ms`.
    pub(crate) fn note(&mut self, now: Instant, sent_ms: u32) {
        if now.duration_since(self.window_started_at) >= WINDOW {
            // Keep the last window however old it is: it is the baseline that reveals a stall.
            self.min_offset_ms = [self.min_offset_ms[1], None];
            self.window_started_at = now;
        }
        let offset_ms = self.elapsed_ms(now).wrapping_sub(sent_ms) as i32;
        self.min_offset_ms[1] = Some(self.min_offset_ms[1].map_or(offset_ms, |least_ms| least_ms.min(offset_ms)));
        let min_ms = self.min_offset_ms.into_iter().flatten().min().unwrap_or(offset_ms);
        self.delay_ms = u64::from(offset_ms.abs_diff(min_ms));
        self.max_delay_ms = if self.delay_ms < LAST_WORDS_MS { 0 } else { self.max_delay_ms.max(self.delay_ms) };
    }

    /// Returns the delay of the last frame.
    pub(crate) fn delay(&self) -> TransitDelay {
        TransitDelay { time: Duration::from_millis(self.delay_ms), may_have_timed_out: self.max_delay_ms >= SILENCE_MS }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use replica::LAST_WORDS_MS;

    use super::{Instant, Transit, TransitDelay};

    /// Feeds frames as (read time, send time), and returns each delay and timeout flag.
    fn read(transit: &mut Transit, frames: &[(u64, u32)]) -> Vec<(u64, bool)> {
        let started_at = transit.started_at;
        let read = frames.iter().map(|(read_ms, sent_ms)| {
            transit.note(started_at + Duration::from_millis(*read_ms), *sent_ms);
            let TransitDelay { time, may_have_timed_out } = transit.delay();
            (time.as_millis() as u64, may_have_timed_out)
        });
        read.collect()
    }

    #[test]
    fn delay_is_measured_against_the_baseline_despite_a_clock_offset() {
        // The sender's clock started three seconds earlier, or listening began that late.
        let mut transit = Transit::new(Instant::now());
        let delays = read(&mut transit, &[(10, 3_005), (260, 3_259), (510, 3_500)]);
        assert_eq!(delays, [(0, false), (0, false), (9, false)]);
        // A stall of four seconds.
        let delays = read(&mut transit, &[(4_700, 3_700), (4_700, 7_000), (4_701, 7_400), (4_950, 7_949)]);
        assert_eq!(delays, [(3_999, true), (699, true), (300, false), (0, false)]);
        // A short stall does not time the sender out.
        assert_eq!(read(&mut transit, &[(6_000, 8_000)]), [(999, false)]);
    }

    /// Messages from before a long pause must still count as late.
    #[test]
    fn stall_longer_than_the_baseline_window_is_still_detected() {
        for stall_ms in [2_000, 20_000, 31_000, 60_000] {
            let mut transit = Transit::new(Instant::now());
            read(&mut transit, &[(0, 0), (250, 250), (500, 500), (750, 750)]);
            let end_ms = 1_000 + stall_ms;
            let delays =
                read(&mut transit, &[(end_ms, 1_000), (end_ms, end_ms as u32 - 600), (end_ms + 9, end_ms as u32)]);
            assert_eq!(delays, [(stall_ms, true), (600, true), (9, false)]);
        }
    }

    #[test]
    fn clock_drift_and_wraparound_do_not_count_as_delay() {
        let mut transit = Transit::new(Instant::now());
        // A second in three hours.
        let frames: Vec<(u64, u32)> = (0..50_000).map(|n| (n * 250, (n * 250 + n * 250 / 10_000) as u32)).collect();
        assert!(read(&mut transit, &frames).iter().all(|(delay_ms, _)| *delay_ms < 5));
        let mut transit = Transit::new(Instant::now());
        let wrapping = [(1_000, u32::MAX - 10), (1_500, 489), (1_500 + LAST_WORDS_MS, 489)];
        assert_eq!(read(&mut transit, &wrapping), [(0, false), (0, false), (LAST_WORDS_MS, false)]);
    }
}
