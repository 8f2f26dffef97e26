//! Frame numbering. Each checksum is mixed with the frame's position, so a replayed frame, a gap, or a frame of another
//! connection fails its checksum and closes the connection.
//!
//! This is not authentication: an attacker who can read and write the connection can still forge frames. Only TLS
//! prevents that.

use std::time::{Duration, Instant};

use replica::{Capabilities, NodeId};

use crate::peer::transit::Transit;

/// The position in a connection. Writer and reader count alike.
#[derive(Debug)]
pub(crate) struct Sequence {
    /// A per-connection value chosen by the accepting end; `None` if the peer does not number frames.
    salt: Option<u64>,
    position: u64,
    has_heartbeats: bool,
    has_short_headers: bool,
    /// The send time of the last frame, from which a short header counts.
    pub(super) last_sent_ms: u32,
    /// The node that writes the frames, which its compact bundles do not name.
    pub(crate) sender: Option<NodeId>,
    /// Measures transit times, if frames carry their send time.
    transit: Option<Transit>,
    /// The time without a byte after which a read fails.
    pub(crate) silence_limit: Option<Duration>,
}

impl Sequence {
    /// Creates the sequence of a connection to a node with these capabilities.
    pub(crate) fn new(salt: u64, theirs: Capabilities) -> Self {
        let salt = theirs.has(Capabilities::NUMBERED_FRAMES).then_some(salt);
        let transit = theirs.has(Capabilities::TIMED).then(|| Transit::new(Instant::now()));
        let has_heartbeats = theirs.has(Capabilities::WATCHED);
        let has_short_headers = has_heartbeats && transit.is_some() && theirs.has(Capabilities::COMPACT_FRAMES);
        Self {
            salt,
            position: 0,
            has_heartbeats,
            has_short_headers,
            last_sent_ms: 0,
            sender: None,
            transit,
            silence_limit: None,
        }
    }

    /// Creates the sequence for the handshake, which is not numbered.
    pub(super) fn for_handshake() -> Self {
        Self::new(0, Capabilities::default())
    }

    /// Returns whether both ends send heartbeats and frame headers have their own checksums.
    pub(crate) fn has_heartbeats(&self) -> bool {
        self.has_heartbeats
    }

    /// Returns whether small frames have the short header.
    pub(super) fn has_short_headers(&self) -> bool {
        self.has_short_headers
    }

    /// Returns the transit timer, if frames carry their send time.
    pub(crate) fn transit(&mut self) -> Option<&mut Transit> {
        self.transit.as_mut()
    }

    /// Returns the value to mix into the next frame's checksum.
    pub(super) fn next_mask(&mut self) -> u32 {
        let Some(salt) = self.salt else { return 0 };
        let input = u128::from(self.position) << 64 | u128::from(salt);
        self.position += 1;
        crc32fast::hash(&input.to_le_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::Sequence;
    use replica::Capabilities;

    #[test]
    fn checksum_masks_differ_across_positions_and_connections() {
        let first_of = |salt| {
            let mut sequence = Sequence::new(salt, Capabilities::OURS);
            (0..1_000).map(|_| sequence.next_mask()).collect::<Vec<_>>()
        };
        let mut all = [first_of(1), first_of(2)].concat();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), 2_000);
    }

    #[test]
    fn peer_without_numbered_frames_gets_unmasked_checksums() {
        let mut sequence = Sequence::new(7, Capabilities::default());
        assert_eq!([sequence.next_mask(), sequence.next_mask()], [0, 0]);
    }
}
