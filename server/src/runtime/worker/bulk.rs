//! The queue of low-priority peer messages: partition transfers and repairs.

use std::collections::VecDeque;

use crate::node::mailbox::FromPeer;

/// While more is to be handed to the disk, one message that fills a replica is looked at for each piece that is written:
/// what others write, and read of the same partitions, stands behind it there. The story: beside 120 MB that a node had missed, reads
/// that asked it took 0.6 s.
const BULK_STAGED_BYTES: usize = 1024 * 1024;

/// What can wait, in the order in which it came: looked at when nothing else waits, or a turn is over.
#[derive(Default)]
pub(super) struct Bulk {
    /// What fills or repairs replicas here.
    fills: VecDeque<FromPeer>,
    /// What asks for much.
    asks: VecDeque<FromPeer>,
    /// Has the disk got on since something filled a replica?
    pub(super) is_disk_on: bool,
    /// Did something fill a replica last?
    has_filled: bool,
}

impl Bulk {
    pub(super) fn push(&mut self, sent: FromPeer) {
        if sent.message.is_bulk() { &mut self.fills } else { &mut self.asks }.push_back(sent);
    }

    fn may_fill(&self, staged_bytes: usize) -> bool {
        !self.fills.is_empty() && (self.is_disk_on || staged_bytes <= BULK_STAGED_BYTES)
    }

    pub(super) fn has_any(&self, staged_bytes: usize) -> bool {
        !self.asks.is_empty() || self.may_fill(staged_bytes)
    }

    /// One of each in turn, as far as the disk lets it.
    pub(super) fn next(&mut self, staged_bytes: usize) -> Option<FromPeer> {
        let may_fill = self.may_fill(staged_bytes);
        self.has_filled = may_fill && (!self.has_filled || self.asks.is_empty());
        if !self.has_filled {
            return self.asks.pop_front();
        }
        self.is_disk_on = false;
        self.fills.pop_front()
    }
}
