//! Throttles partition transfers: full speed while clients are answered in time, and slower while they are not.
//!
//! Once a second, the p99 latency of that second's commands is compared with `stream-latency-ms`. If it is higher, the
//! rate is halved. A transfer starts slowly and doubles its rate each second until clients are delayed; from then on it
//! grows by 1/64 of the maximum. (Slow start, additive increase and multiplicative decrease are those of TCP, RFC 5681;
//! Dynamo, 2007, section 6.5, also uses the 99th percentile.)

use std::time::Duration;

use crate::telemetry::latency::{Counts, Latencies};

/// The initial rate.
const FIRST_BYTES_PER_S: u64 = 4 * 1024 * 1024;
/// The minimum rate, however slow commands are.
const LEAST_BYTES_PER_S: u64 = 256 * 1024;
/// With fewer commands the p99 is noise, so most must be slow, as they are on a stalled node.
const COMMANDS: u64 = 100;
/// No replies may mean that all clients are stalled. After this many seconds it means that the node is idle.
const QUIET_S: u32 = 10;
/// After this many seconds without a transfer, the rate resets.
const REST_S: u32 = 10;

/// The transfer rate, and the state that controls it.
#[derive(Debug)]
pub(crate) struct Throttle {
    bytes_per_s: u64,
    seen: Counts,
    /// Whether commands have been slow since the transfer began.
    was_late: bool,
    /// Seconds since a command was last answered.
    quiet_s: u32,
    /// Seconds since something was last transferred.
    rests_s: u32,
}

impl Throttle {
    /// Creates a throttle at the initial rate.
    pub(crate) fn new(latencies: &Latencies) -> Self {
        Self { bytes_per_s: FIRST_BYTES_PER_S, seen: latencies.counts(), was_late: false, quiet_s: QUIET_S, rests_s: 0 }
    }

    /// Adjusts the rate. Call once a second, with whether anything was transferred.
    pub(crate) fn follow(&mut self, latencies: &Latencies, copied: bool, limit: Duration, most_bytes_per_s: u64) {
        let now = latencies.counts();
        let (all, slow) = now.since(&self.seen, limit);
        self.seen = now;
        self.quiet_s = if all == 0 { self.quiet_s.saturating_add(1) } else { 0 };
        self.rests_s = if copied { 0 } else { self.rests_s.saturating_add(1) };
        if self.rests_s >= REST_S {
            (self.bytes_per_s, self.was_late) = (FIRST_BYTES_PER_S, false);
        }
        let is_late = slow * 100 > all && (all >= COMMANDS || slow * 2 > all);
        let may_all_wait = all == 0 && self.quiet_s < QUIET_S;
        self.was_late = is_late || self.was_late && self.quiet_s < QUIET_S;
        let current = self.bytes_per_s.min(most_bytes_per_s);
        let next = match (is_late, self.was_late) {
            _ if !copied || may_all_wait => current,
            (true, _) => current / 2,
            (false, false) => current.saturating_mul(2),
            (false, true) => current.saturating_add(most_bytes_per_s / 64),
        };
        self.bytes_per_s = next.clamp(LEAST_BYTES_PER_S.min(most_bytes_per_s), most_bytes_per_s);
    }

    /// Bytes per second.
    pub(crate) fn bytes_per_s(&self) -> u64 {
        self.bytes_per_s
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{COMMANDS, FIRST_BYTES_PER_S, LEAST_BYTES_PER_S, QUIET_S, REST_S, Throttle};
    use crate::telemetry::latency::{Family, Latencies};

    const MOST: u64 = 64 * 1024 * 1024;
    const LIMIT: Duration = Duration::from_millis(10);

    fn note(latencies: &Latencies, count: u64, millis: u64) {
        (0..count).for_each(|_| latencies.note(Family::of("string"), Duration::from_millis(millis)));
    }

    #[test]
    fn rate_doubles_from_slow_start_halves_while_p99_is_high_and_then_recovers() {
        let latencies = Latencies::default();
        let mut throttle = Throttle::new(&latencies);
        let mut second = |fast: u64, slow: u64| {
            note(&latencies, fast, 1);
            note(&latencies, slow, 30);
            throttle.follow(&latencies, true, LIMIT, MOST);
            throttle.bytes_per_s()
        };
        assert_eq!([second(0, 0), second(1_000, 0)], [FIRST_BYTES_PER_S * 2, FIRST_BYTES_PER_S * 4]);
        assert_eq!([second(990, 10), second(990, 10)], [MOST / 2, MOST], "just a hundredth");
        assert_eq!([second(989, 11), second(0, 500)], [MOST / 2, MOST / 4]);
        assert_eq!((0..20).map(|_| second(0, 200)).last(), Some(LEAST_BYTES_PER_S), "but it goes on");
        assert_eq!((0..64).map(|_| second(COMMANDS, 0)).last(), Some(MOST));
    }

    #[test]
    fn slow_minority_of_a_small_sample_does_not_lower_the_rate() {
        let latencies = Latencies::default();
        let mut throttle = Throttle::new(&latencies);
        note(&latencies, 50, 1);
        note(&latencies, 49, 100);
        throttle.follow(&latencies, true, LIMIT, MOST);
        assert_eq!(throttle.bytes_per_s(), FIRST_BYTES_PER_S * 2);
    }

    /// A second in which a transfer lets few commands through, or none, must not count as a quiet one.
    #[test]
    fn stalled_node_with_few_or_no_replies_keeps_a_lower_rate_until_idle() {
        let latencies = Latencies::default();
        let mut throttle = Throttle::new(&latencies);
        let mut second = |slow: u64| {
            note(&latencies, slow, 800);
            throttle.follow(&latencies, true, LIMIT, MOST);
            throttle.bytes_per_s()
        };
        assert_eq!(second(5), FIRST_BYTES_PER_S / 2);
        for _ in 1..QUIET_S {
            assert_eq!(second(0), FIRST_BYTES_PER_S / 2);
        }
        assert_eq!(second(0), FIRST_BYTES_PER_S, "nobody is there");
    }

    /// The rate must not grow while nothing is transferred, or the next layout would stall clients.
    #[test]
    fn rate_resets_to_slow_start_after_ten_seconds_without_a_transfer() {
        let latencies = Latencies::default();
        let mut throttle = Throttle::new(&latencies);
        let mut second = |copied| {
            throttle.follow(&latencies, copied, LIMIT, MOST);
            throttle.bytes_per_s()
        };
        assert_eq!([second(true), second(true)], [FIRST_BYTES_PER_S * 2, FIRST_BYTES_PER_S * 4]);
        assert_eq!(second(false), FIRST_BYTES_PER_S * 4, "a slow range may take a second");
        assert_eq!((0..REST_S).map(|_| second(false)).last(), Some(FIRST_BYTES_PER_S));
    }
}
