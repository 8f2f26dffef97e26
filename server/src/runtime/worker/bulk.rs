//! The queue of low-priority peer messages: partition transfers and repairs.

use std::collections::VecDeque;

use replica::Message;

use crate::node::mailbox::FromPeer;

/// Above this many staged bytes, only one bootstrap or repair message is processed per piece written. Other writes, and
/// reads of the same partitions, queue behind them: catching up on 120 MB unthrottled delays reads by 0.6 s.
const BULK_STAGED_BYTES: usize = 1024 * 1024;

/// Low-priority messages in arrival order, processed when the worker is idle or a turn ends.
#[derive(Default)]
pub(super) struct Bulk {
    /// Messages that bootstrap or repair local replicas.
    fills: VecDeque<FromPeer>,
    /// Requests for large amounts of data.
    asks: VecDeque<FromPeer>,
    /// Whether the disk has made progress since the last fill.
    pub(super) is_disk_on: bool,
    /// Whether the last message was a fill.
    has_filled: bool,
}

impl Bulk {
    pub(super) fn push(&mut self, sent: FromPeer) {
        if sent.messages.iter().any(Message::is_bulk) { &mut self.fills } else { &mut self.asks }.push_back(sent);
    }

    fn may_fill(&self, staged_bytes: usize) -> bool {
        !self.fills.is_empty() && (self.is_disk_on || staged_bytes <= BULK_STAGED_BYTES)
    }

    pub(super) fn has_any(&self, staged_bytes: usize) -> bool {
        !self.asks.is_empty() || self.may_fill(staged_bytes)
    }

    /// Alternates between the two queues, as far as the disk allows.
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
