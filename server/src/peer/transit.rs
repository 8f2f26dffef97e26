//! Measures how long frames are delayed, without synchronized clocks.
//!
//! Both ends count milliseconds from the start of the connection, and each frame carries its send time. The difference
//! between the two counts is constant except for the transit time. Any excess over the minimum of the last seconds is a
//! delay, caused by the network or by a stall of this process. (A stall of the whole machine stops its clock too, and
//! does not show.)

use std::time::{Duration, Instant};

use replica::{LAST_WORDS_MS, SILENCE_MS};

/// The minimum is taken over one to two such windows. A delay that lasts longer becomes the baseline: a slow network,
/// or a sender whose clock stopped.
const WINDOW: Duration = Duration::from_secs(3);

/// The delay of a frame in transit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HeldUp {
    /// The length of the delay.
    pub(crate) time: Duration,
    /// Whether the sender may have given up on this node meanwhile, and told its client so.
    pub(crate) is_given_up: bool,
}

/// The reading end's timing state.
#[derive(Debug)]
pub(crate) struct Transit {
    began: Instant,
    window_began: Instant,
    /// In the window before this one, and in this one.
    least_ms: [Option<i32>; 2],
    /// The delay of the last frame, and the longest among the frames delayed with it.
    held_up_ms: u64,
    longest_ms: u64,
}

impl Transit {
    pub(super) fn new(began: Instant) -> Self {
        Self { began, window_began: began, least_ms: [None; 2], held_up_ms: 0, longest_ms: 0 }
    }

    /// Returns the milliseconds since the connection began. Wraps after 49 days.
    pub(super) fn count_ms(&self, now: Instant) -> u32 {
        now.duration_since(self.began).as_millis() as u32
    }

    /// Records a frame that was sent at `sent_ms`.
    pub(super) fn note(&mut self, now: Instant, sent_ms: u32) {
        if now.duration_since(self.window_began) >= WINDOW {
            // Keep the last window however old it is: it is the baseline that reveals a stall.
            (self.window_began, self.least_ms) = (now, [self.least_ms[1], None]);
        }
        let difference_ms = self.count_ms(now).wrapping_sub(sent_ms) as i32;
        self.least_ms[1] = Some(self.least_ms[1].map_or(difference_ms, |least_ms| least_ms.min(difference_ms)));
        let least_ms = self.least_ms.into_iter().flatten().min().unwrap_or(difference_ms);
        self.held_up_ms = u64::from(difference_ms.abs_diff(least_ms));
        self.longest_ms = if self.held_up_ms < LAST_WORDS_MS { 0 } else { self.longest_ms.max(self.held_up_ms) };
    }

    /// Returns the delay of the last frame.
    pub(crate) fn held_up(&self) -> HeldUp {
        HeldUp { time: Duration::from_millis(self.held_up_ms), is_given_up: self.longest_ms >= SILENCE_MS }
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use replica::LAST_WORDS_MS;

    use super::{HeldUp, Transit};

    /// Reads frames at certain times that were sent at others; says what has become of each.
    fn read(transit: &mut Transit, frames: &[(u64, u32)]) -> Vec<(u64, bool)> {
        let began = transit.began;
        let read = frames.iter().map(|(read_ms, sent_ms)| {
            transit.note(began + Duration::from_millis(*read_ms), *sent_ms);
            let HeldUp { time, is_given_up } = transit.held_up();
            (time.as_millis() as u64, is_given_up)
        });
        read.collect()
    }

    #[test]
    fn delay_is_measured_against_the_baseline_despite_a_clock_offset() {
        // The clock of the sender began three seconds earlier, or it has taken so long to listen.
        let mut transit = Transit::new(Instant::now());
        assert_eq!(
            read(&mut transit, &[(10, 3_005), (260, 3_259), (510, 3_500)]),
            [(0, false), (0, false), (9, false)]
        );
        // It stands still for four seconds.
        let held_up = read(&mut transit, &[(4_700, 3_700), (4_700, 7_000), (4_701, 7_400), (4_950, 7_949)]);
        assert_eq!(held_up, [(3_999, true), (699, true), (300, false), (0, false)]);
        // A short halt is no reason to give anybody up.
        assert_eq!(read(&mut transit, &[(6_000, 8_000)]), [(999, false)]);
    }

    /// Messages from before a long pause must still count as late.
    #[test]
    fn stall_longer_than_the_baseline_window_is_still_detected() {
        for halt_ms in [2_000, 20_000, 31_000, 60_000] {
            let mut transit = Transit::new(Instant::now());
            read(&mut transit, &[(0, 0), (250, 250), (500, 500), (750, 750)]);
            let end_ms = 1_000 + halt_ms;
            let held_up =
                read(&mut transit, &[(end_ms, 1_000), (end_ms, end_ms as u32 - 600), (end_ms + 9, end_ms as u32)]);
            assert_eq!(held_up, [(halt_ms, true), (600, true), (9, false)]);
        }
    }

    #[test]
    fn clock_drift_and_wraparound_do_not_count_as_delay() {
        let mut transit = Transit::new(Instant::now());
        // A second in three hours.
        let frames: Vec<(u64, u32)> = (0..50_000).map(|n| (n * 250, (n * 250 + n * 250 / 10_000) as u32)).collect();
        assert!(read(&mut transit, &frames).iter().all(|(held_up_ms, _)| *held_up_ms < 5));
        let mut transit = Transit::new(Instant::now());
        let round = [(1_000, u32::MAX - 10), (1_500, 489), (1_500 + LAST_WORDS_MS, 489)];
        assert_eq!(read(&mut transit, &round), [(0, false), (0, false), (LAST_WORDS_MS, false)]);
    }
}
