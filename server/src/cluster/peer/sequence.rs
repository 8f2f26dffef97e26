//! Frame numbering. Each checksum is mixed with the frame's position, so a replayed frame, a gap, or a frame of another
//! connection fails its checksum and closes the connection.
//!
//! This is not authentication: an attacker who can read and write the connection can still forge frames. Only TLS
//! prevents that.

use std::time::Duration;

use replica::NodeId;
use tokio::time::Instant;

use crate::cluster::peer::transit::Transit;

/// The position in a connection. Writer and reader count alike.
#[derive(Debug)]
pub(crate) struct Sequence {
    /// A per-connection value chosen by the accepting end.
    salt: u64,
    position: u64,
    /// The send time of the last frame, from which a short header counts.
    pub(super) last_sent_ms: u32,
    /// The node that writes the frames, which its compact bundles do not name.
    pub(crate) sender: Option<NodeId>,
    pub(crate) transit: Transit,
    /// The time without a byte after which a read fails.
    pub(crate) silence_limit: Option<Duration>,
}

impl Sequence {
    pub(crate) fn new(salt: u64) -> Self {
        let transit = Transit::new(Instant::now());
        Self { salt, position: 0, last_sent_ms: 0, sender: None, transit, silence_limit: None }
    }

    /// Returns the value to mix into the next frame's checksum.
    pub(super) fn next_mask(&mut self) -> u32 {
        let input = u128::from(self.position) << 64 | u128::from(self.salt);
        self.position += 1;
        crc32fast::hash(&input.to_le_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::Sequence;

    #[test]
    fn checksum_masks_differ_across_positions_and_connections() {
        let first_of = |salt| {
            let mut sequence = Sequence::new(salt);
            (0..1_000).map(|_| sequence.next_mask()).collect::<Vec<_>>()
        };
        let mut all = [first_of(1), first_of(2)].concat();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), 2_000);
    }
}
