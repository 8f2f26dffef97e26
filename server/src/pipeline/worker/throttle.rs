//! Throttles partition transfers: full speed while clients are answered in time, and slower while they are not.
//!
//! Once a second, the p99 latency of that second's commands is compared with `stream-latency-ms`. If it is higher, the
//! rate is halved. A transfer starts slowly and doubles its rate each second until clients are delayed; from then on it
//! grows by 1/64 of the maximum. (Slow start, additive increase and multiplicative decrease are those of TCP, RFC 5681;
//! Dynamo, 2007, section 6.5, also uses the 99th percentile.)
//!
//! A node with few clients still serves those of its peers. It judges by how long their frames have waited.

use std::time::Duration;

use crate::base::telemetry::latency::{Counts, Latencies};

/// The initial rate.
const INITIAL_BYTES_PER_S: u64 = 4 * 1024 * 1024;
/// The minimum rate, however slow commands are.
const MIN_BYTES_PER_S: u64 = 256 * 1024;
/// With fewer commands the p99 is noise, so most must be slow, as they are on a stalled node.
const MIN_SAMPLES: u64 = 100;
/// No replies may mean that all clients are stalled. After this many seconds it means that the node is idle.
const IDLE_AFTER_S: u32 = 10;
/// After this many seconds without a transfer, the rate resets.
const RESET_AFTER_S: u32 = 10;

/// The transfer rate, and the state that controls it.
#[derive(Debug)]
pub(crate) struct Throttle {
    bytes_per_s: u64,
    last_counts: Counts,
    /// Whether commands have been slow since the transfer began.
    was_slow: bool,
    /// Seconds since a command was last answered.
    no_reply_s: u32,
    /// Seconds since something was last transferred.
    no_transfer_s: u32,
    /// The frames with requests of peers in this second, and those that have waited longer than `limit`.
    frames: u64,
    slow_frames: u64,
    limit: Duration,
}

impl Throttle {
    /// Creates a throttle at the initial rate.
    pub(crate) fn new(latencies: &Latencies) -> Self {
        Self {
            bytes_per_s: INITIAL_BYTES_PER_S,
            last_counts: latencies.counts(),
            was_slow: false,
            no_reply_s: IDLE_AFTER_S,
            no_transfer_s: 0,
            frames: 0,
            slow_frames: 0,
            limit: Duration::MAX,
        }
    }

    /// Counts a frame with a peer's requests.
    pub(crate) fn note_frame(&mut self, waited: Duration) {
        self.frames += 1;
        self.slow_frames += u64::from(waited > self.limit);
    }

    /// Adjusts the rate. Call once a second, with whether anything was transferred.
    pub(crate) fn adjust(&mut self, latencies: &Latencies, copied: bool, limit: Duration, max_bytes_per_s: u64) {
        let now = latencies.counts();
        let commands = now.since(&self.last_counts, limit);
        let frames = (std::mem::take(&mut self.frames), std::mem::take(&mut self.slow_frames));
        let (all, slow) = if commands.0 < MIN_SAMPLES && frames.0 >= MIN_SAMPLES { frames } else { commands };
        self.limit = limit;
        self.last_counts = now;
        self.no_reply_s = if all == 0 { self.no_reply_s.saturating_add(1) } else { 0 };
        self.no_transfer_s = if copied { 0 } else { self.no_transfer_s.saturating_add(1) };
        if self.no_transfer_s >= RESET_AFTER_S {
            self.bytes_per_s = INITIAL_BYTES_PER_S;
            self.was_slow = false;
        }
        let is_slow = slow * 100 > all && (all >= MIN_SAMPLES || slow * 2 > all);
        let may_be_stalled = all == 0 && self.no_reply_s < IDLE_AFTER_S;
        self.was_slow = is_slow || self.was_slow && self.no_reply_s < IDLE_AFTER_S;
        let current = self.bytes_per_s.min(max_bytes_per_s);
        let next = match (is_slow, self.was_slow) {
            _ if !copied || may_be_stalled => current,
            (true, _) => current / 2,
            (false, false) => current.saturating_mul(2),
            (false, true) => current.saturating_add(max_bytes_per_s / 64),
        };
        self.bytes_per_s = next.clamp(MIN_BYTES_PER_S.min(max_bytes_per_s), max_bytes_per_s);
    }

    /// Bytes per second.
    pub(crate) fn bytes_per_s(&self) -> u64 {
        self.bytes_per_s
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{IDLE_AFTER_S, INITIAL_BYTES_PER_S, MIN_BYTES_PER_S, MIN_SAMPLES, RESET_AFTER_S, Throttle};
    use crate::base::telemetry::latency::{Family, Latencies};

    const MAX: u64 = 64 * 1024 * 1024;
    const LIMIT: Duration = Duration::from_millis(10);

    /// Returns a new throttle as a function that runs one second and returns the rate. It takes that second's commands
    /// as (count, latency in ms), and whether anything was transferred.
    fn new_throttle() -> impl FnMut(&[(u64, u64)], bool) -> u64 {
        let latencies = Latencies::default();
        let mut throttle = Throttle::new(&latencies);
        move |commands, copied| {
            for &(count, millis) in commands {
                (0..count).for_each(|_| latencies.note(Family::of("string"), Duration::from_millis(millis)));
            }
            throttle.adjust(&latencies, copied, LIMIT, MAX);
            throttle.bytes_per_s()
        }
    }

    #[test]
    fn rate_doubles_from_slow_start_halves_while_p99_is_high_and_then_recovers() {
        let mut throttle = new_throttle();
        let mut second = |fast: u64, slow: u64| throttle(&[(fast, 1), (slow, 30)], true);
        assert_eq!([second(0, 0), second(1_000, 0)], [INITIAL_BYTES_PER_S * 2, INITIAL_BYTES_PER_S * 4]);
        assert_eq!([second(990, 10), second(990, 10)], [MAX / 2, MAX], "just a hundredth");
        assert_eq!([second(989, 11), second(0, 500)], [MAX / 2, MAX / 4]);
        assert_eq!((0..20).map(|_| second(0, 200)).last(), Some(MIN_BYTES_PER_S), "but it goes on");
        assert_eq!((0..64).map(|_| second(MIN_SAMPLES, 0)).last(), Some(MAX));
    }

    #[test]
    fn node_without_clients_slows_down_for_those_of_its_peers() {
        let latencies = Latencies::default();
        let mut throttle = Throttle::new(&latencies);
        for (waited, expected) in [(LIMIT, 2 * INITIAL_BYTES_PER_S), (2 * LIMIT, INITIAL_BYTES_PER_S)] {
            (0..MIN_SAMPLES).for_each(|_| throttle.note_frame(waited));
            throttle.adjust(&latencies, true, LIMIT, MAX);
            assert_eq!(throttle.bytes_per_s(), expected);
        }
    }

    #[test]
    fn slow_minority_of_a_small_sample_does_not_lower_the_rate() {
        let mut throttle = new_throttle();
        assert_eq!(throttle(&[(50, 1), (49, 100)], true), INITIAL_BYTES_PER_S * 2);
    }

    /// A second in which a transfer lets few commands through, or none, must not count as a quiet one.
    #[test]
    fn stalled_node_with_few_or_no_replies_keeps_a_lower_rate_until_idle() {
        let mut throttle = new_throttle();
        let mut second = |slow: u64| throttle(&[(slow, 800)], true);
        assert_eq!(second(5), INITIAL_BYTES_PER_S / 2);
        for _ in 1..IDLE_AFTER_S {
            assert_eq!(second(0), INITIAL_BYTES_PER_S / 2);
        }
        assert_eq!(second(0), INITIAL_BYTES_PER_S, "nobody is there");
    }

    /// The rate must not grow while nothing is transferred, or the next layout would stall clients.
    #[test]
    fn rate_resets_to_slow_start_after_ten_seconds_without_a_transfer() {
        let mut throttle = new_throttle();
        let mut second = |copied| throttle(&[], copied);
        assert_eq!([second(true), second(true)], [INITIAL_BYTES_PER_S * 2, INITIAL_BYTES_PER_S * 4]);
        assert_eq!(second(false), INITIAL_BYTES_PER_S * 4, "a slow range may take a second");
        assert_eq!((0..RESET_AFTER_S).map(|_| second(false)).last(), Some(INITIAL_BYTES_PER_S));
    }
}
