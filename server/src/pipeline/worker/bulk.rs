//! The queue of low-priority peer messages: partition transfers and repairs.

use std::collections::VecDeque;

use replica::Message;

use crate::cluster::mailbox::FromPeer;

/// Above this many staged bytes, only one bootstrap or repair message is processed per piece written. Other writes, and
/// reads of the same partitions, queue behind them: catching up on 120 MB unthrottled delays reads by 0.6 s.
const BULK_STAGED_BYTES: usize = 1024 * 1024;

/// Low-priority messages in arrival order, processed when the worker is idle or a turn ends.
#[derive(Default)]
pub(super) struct BulkQueue {
    /// Messages that bootstrap or repair local replicas.
    repairs: VecDeque<FromPeer>,
    /// Requests for large amounts of data.
    requests: VecDeque<FromPeer>,
    /// Whether the disk has progressed since the last repair.
    pub(super) has_disk_progress: bool,
    /// Whether a repair was taken last.
    last_was_repair: bool,
}

impl BulkQueue {
    pub(crate) fn push(&mut self, frame: FromPeer) {
        if frame.messages.iter().any(Message::is_bulk) { &mut self.repairs } else { &mut self.requests }
            .push_back(frame);
    }

    fn can_repair(&self, staged_bytes: usize) -> bool {
        !self.repairs.is_empty() && (self.has_disk_progress || staged_bytes <= BULK_STAGED_BYTES)
    }

    pub(crate) fn has_any(&self, staged_bytes: usize) -> bool {
        !self.requests.is_empty() || self.can_repair(staged_bytes)
    }

    /// Alternates between the two queues, as far as the disk allows.
    pub(crate) fn next(&mut self, staged_bytes: usize) -> Option<FromPeer> {
        let can_repair = self.can_repair(staged_bytes);
        self.last_was_repair = can_repair && (!self.last_was_repair || self.requests.is_empty());
        if !self.last_was_repair {
            return self.requests.pop_front();
        }
        self.has_disk_progress = false;
        self.repairs.pop_front()
    }
}
