//! The order of a connection's frames, which their sums are mixed with: one that was recorded and is sent again, one
//! that was left out, and one of another connection have a wrong sum, and end the connection.
//!
//! Who can read a connection and write into it can make frames of his own all the same: only certificates keep him out.

use std::time::Instant;

use replica::Capabilities;

use crate::peer::transit::Transit;

/// Where a connection stands; the end that writes and the one that reads count alike.
#[derive(Debug)]
pub(crate) struct Sequence {
    /// Of this connection only, chosen by the end that listens; nothing if the other end does not number frames.
    salt: Option<u64>,
    next: u64,
    is_watched: bool,
    /// How long frames are on their way, if they say when they were sent.
    transit: Option<Transit>,
}

impl Sequence {
    /// Of a connection to a node that can do this.
    pub(crate) fn new(salt: u64, theirs: Capabilities) -> Self {
        let salt = theirs.has(Capabilities::NUMBERED_FRAMES).then_some(salt);
        let transit = theirs.has(Capabilities::TIMED).then(|| Transit::new(Instant::now()));
        Self { salt, next: 0, is_watched: theirs.has(Capabilities::WATCHED), transit }
    }

    /// Of a greeting, which comes before all that.
    pub(super) fn of_greeting() -> Self {
        Self::new(0, Capabilities::default())
    }

    /// Do both ends say that they are there, and have the heads of frames sums of their own?
    pub(crate) fn is_watched(&self) -> bool {
        self.is_watched
    }

    /// How long frames are on their way, if they say when they were sent.
    pub(crate) fn transit(&mut self) -> Option<&mut Transit> {
        self.transit.as_mut()
    }

    /// What the sum of the next frame is mixed with.
    pub(super) fn next(&mut self) -> u32 {
        let Some(salt) = self.salt else { return 0 };
        let place = u128::from(self.next) << 64 | u128::from(salt);
        self.next += 1;
        crc32fast::hash(&place.to_le_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::Sequence;
    use replica::Capabilities;

    #[test]
    fn no_two_places_and_no_two_connections_are_alike() {
        let first_of = |salt| {
            let mut sequence = Sequence::new(salt, Capabilities::OURS);
            (0..1_000).map(|_| sequence.next()).collect::<Vec<_>>()
        };
        let mut all = [first_of(1), first_of(2)].concat();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), 2_000);
    }

    #[test]
    fn frames_of_a_node_that_does_not_number_them_have_plain_sums() {
        let mut sequence = Sequence::new(7, Capabilities::default());
        assert_eq!([sequence.next(), sequence.next()], [0, 0]);
    }
}
