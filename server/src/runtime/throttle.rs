//! How fast partitions are copied to those that are being filled: as fast as may be while clients are answered in time,
//! and more and more slowly while they are not.
//!
//! Once a second the slowest hundredth of the second's commands is looked at: if it took longer than
//! `stream-latency-ms`, the speed is halved. Copying begins slowly, and doubles its speed each second until somebody has
//! to wait; from then on it grows by a sixty-fourth of the greatest. (Slow start, additive increase and multiplicative
//! decrease are those of TCP, RFC 5681; Dynamo, 2007, section 6.5, takes the 99th percentile as its measure as well.)

use std::time::Duration;

use crate::telemetry::latency::{Counts, Latencies};

/// How fast copying begins.
const FIRST_BYTES_PER_S: u64 = 4 * 1024 * 1024;
/// However slowly clients are answered, copying goes on.
const LEAST_BYTES_PER_S: u64 = 256 * 1024;
/// Of fewer commands a few slow ones say nothing; but a node that is held up answers few, and most of them late.
const COMMANDS: u64 = 100;
/// That no client is answered may mean that all of them wait; after so many seconds it does not.
const QUIET_S: u32 = 10;
/// After so many seconds without copying, it begins anew.
const REST_S: u32 = 10;

/// The speed of copying, and what it follows from.
#[derive(Debug)]
pub(crate) struct Throttle {
    bytes_per_s: u64,
    seen: Counts,
    /// Has anybody been late since copying began?
    was_late: bool,
    /// For how many seconds no command has been answered.
    quiet_s: u32,
    /// For how many seconds nothing has been copied.
    rests_s: u32,
}

impl Throttle {
    /// Nothing is copied so far.
    pub(crate) fn new(latencies: &Latencies) -> Self {
        Self { bytes_per_s: FIRST_BYTES_PER_S, seen: latencies.counts(), was_late: false, quiet_s: QUIET_S, rests_s: 0 }
    }

    /// A second has passed, in which something was copied or not: how fast to go on, at most so fast.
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
    fn copying_begins_slowly_slows_down_while_clients_wait_and_recovers_when_they_do_not() {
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
    fn a_few_slow_commands_of_a_quiet_node_say_nothing() {
        let latencies = Latencies::default();
        let mut throttle = Throttle::new(&latencies);
        note(&latencies, 50, 1);
        note(&latencies, 49, 100);
        throttle.follow(&latencies, true, LIMIT, MOST);
        assert_eq!(throttle.bytes_per_s(), FIRST_BYTES_PER_S * 2);
    }

    /// The story: copying held up a node so much that it answered five commands a second, and went on as fast as it could;
    /// and once it answered none at all, that was taken for a quiet second, and it copied even faster.
    #[test]
    fn a_node_that_is_held_up_copies_more_slowly_though_it_answers_few_or_none() {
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

    /// The story: while nothing was copied the speed grew to the greatest, and the next layout held up all clients for
    /// seconds before the speed had come down.
    #[test]
    fn each_time_copying_begins_it_begins_slowly() {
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
