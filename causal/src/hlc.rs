//! Hybrid logical clocks (Kulkarni, Demirbas, Madappa, Avva, Leone 2014), which stay near wall time and never go back.
//!
//! Causality tracking does not depend on them. They order concurrent events, for example to pick the first sibling or a
//! register's last writer. That order is consistent with causality as long as every message is [observed].
//!
//! [observed]: HybridClock::observe

use core::fmt;

/// A hybrid logical clock reading: milliseconds since 1970 in the upper 48 bits, a count in the lower 16.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Hlc(pub u64);

impl Hlc {
    /// Returns the reading that follows `self` at wall time `wall_ms`. Saturates at the end of the range.
    #[must_use]
    pub fn next(self, wall_ms: u64) -> Self {
        Self((wall_ms.min(u64::MAX >> 16) << 16).max(self.0.saturating_add(1)))
    }

    /// The milliseconds part.
    #[must_use]
    pub fn millis(self) -> u64 {
        self.0 >> 16
    }

    /// The count within the millisecond.
    #[must_use]
    pub fn count(self) -> u16 {
        (self.0 & 0xffff) as u16
    }
}

impl fmt::Display for Hlc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.millis(), self.count())
    }
}

/// A node's hybrid logical clock. The caller supplies the wall time.
///
/// ```
/// use causal::HybridClock;
/// let (mut here, mut there) = (HybridClock::new(500), HybridClock::new(500));
/// let sent = there.tick(1_000);                          // its wall clock is ahead
/// here.observe(sent, 900)?;
/// assert!(here.tick(901) > sent);                        // later, although our wall clock is behind
/// assert!(here.observe(there.tick(9_000), 902).is_err());
/// # Ok::<(), causal::FarFuture>(())
/// ```
#[derive(Clone, Debug)]
pub struct HybridClock {
    last: Hlc,
    max_ahead_ms: u64,
}

impl HybridClock {
    /// Creates a clock that rejects readings more than `max_ahead_ms` ahead of the wall clock, so that one faulty clock
    /// cannot advance all others.
    #[must_use]
    pub fn new(max_ahead_ms: u64) -> Self {
        Self { last: Hlc(0), max_ahead_ms }
    }

    /// Creates a clock whose readings are greater than the stored reading `last`.
    #[must_use]
    pub fn resume(last: Hlc, max_ahead_ms: u64) -> Self {
        Self { last, max_ahead_ms }
    }

    /// Returns the greatest reading issued or observed.
    #[must_use]
    pub fn last(&self) -> Hlc {
        self.last
    }

    /// Returns a reading for a local event, greater than all readings issued or observed so far.
    pub fn tick(&mut self, wall_ms: u64) -> Hlc {
        self.last = self.last.next(wall_ms);
        self.last
    }

    /// Records a reading received in a message.
    ///
    /// # Errors
    /// [`FarFuture`] if the reading is too far ahead; the clock is unchanged.
    pub fn observe(&mut self, reading: Hlc, wall_ms: u64) -> Result<(), FarFuture> {
        let ahead_ms = reading.millis().saturating_sub(wall_ms);
        if ahead_ms > self.max_ahead_ms {
            return Err(FarFuture { ahead_ms, max_ahead_ms: self.max_ahead_ms });
        }
        self.last = self.last.max(reading);
        Ok(())
    }
}

/// The error for a reading that is too far ahead of the wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FarFuture {
    /// The reading's lead over the wall clock, in milliseconds.
    pub ahead_ms: u64,
    /// The greatest accepted lead, in milliseconds.
    pub max_ahead_ms: u64,
}

impl fmt::Display for FarFuture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { ahead_ms, max_ahead_ms } = self;
        write!(f, "a clock reading is {ahead_ms} ms ahead of the wall clock, at most {max_ahead_ms} ms are accepted")
    }
}

impl core::error::Error for FarFuture {}

#[cfg(test)]
mod tests {
    use super::{Hlc, HybridClock};
    use alloc::vec::Vec;
    use quickcheck::quickcheck;

    quickcheck! {
        fn timestamps_increase_exceed_observed_ones_and_stay_near_wall_time(steps: Vec<(u16, Option<u16>)>) -> bool {
            let (mut clock, mut latest_ms) = (HybridClock::new(1_000), 0);
            steps.into_iter().all(|(wall, remote)| {
                let (before, wall) = (clock.last(), u64::from(wall));
                let observed = remote.map(|remote| Hlc(u64::from(remote) << 16));
                let accepted = observed.filter(|reading| clock.observe(*reading, wall).is_ok());
                let reading = clock.tick(wall);
                latest_ms = latest_ms.max(wall).max(accepted.map_or(0, Hlc::millis));
                let near = accepted.is_none_or(|o| o.millis() <= wall + 1_000);
                near && reading > before && accepted.is_none_or(|o| reading > o) && reading.millis() == latest_ms
            })
        }
    }

    #[test]
    fn logical_counter_overflow_carries_into_the_milliseconds() {
        assert_eq!(Hlc(7 << 16 | 0xffff).next(7), Hlc(8 << 16));
    }

    #[test]
    fn maximum_timestamp_saturates_instead_of_wrapping() {
        assert_eq!(Hlc(u64::MAX).next(1), Hlc(u64::MAX));
        assert_eq!(Hlc(0).next(u64::MAX).millis(), u64::MAX >> 16);
    }
}
