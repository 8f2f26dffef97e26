//! Sizes a connection's input buffer, and reports the memory that it holds.

use crate::pipeline::connection::Pipeline;

/// The smallest and largest read size. It adapts, so that thousands of quiet clients use little memory.
pub(super) const MIN_READ_BYTES: usize = 1024;

const MAX_READ_BYTES: usize = 64 * 1024;

/// A client's buffer size is reported each time it changes by this much.
const REPORT_STEP_BYTES: usize = 16 * 1024;

impl Pipeline {
    /// Adapts the read size to the client's traffic.
    pub(super) fn adapt_read_size(&mut self, bytes: usize, room: usize) {
        self.batching.has_more_input = bytes == room;
        if bytes == room {
            self.read_bytes = (self.read_bytes * 4).min(MAX_READ_BYTES);
        } else if bytes < self.read_bytes / 8 {
            self.read_bytes = (self.read_bytes / 2).max(MIN_READ_BYTES);
            self.input.shrink_to(self.read_bytes);
        }
    }

    /// Drops the executed input, and makes room for the next read.
    pub(super) fn prepare_input(&mut self) {
        self.input.drain(..self.consumed);
        self.buffer_position += self.consumed as u64;
        self.consumed = 0;
        if self.input.is_empty() && self.input.capacity() > 2 * MAX_READ_BYTES {
            // Free a large buffer.
            self.input = Vec::new();
        }
        self.input.reserve(self.read_bytes);
    }

    /// Reports the buffer size, including the write in progress, if it has changed enough.
    pub(super) fn report_buffers(&mut self, out_bytes: usize) {
        let replies = self.outbox.ready_bytes() + self.outbox.out_of_order_bytes.get() + out_bytes;
        let bytes = self.input.capacity() + self.scanner.held_bytes() + self.session.held_bytes() + replies;
        if bytes.abs_diff(self.reported_bytes) >= REPORT_STEP_BYTES {
            self.reported_bytes = bytes;
            let queued = self.transaction_bytes();
            let room = self.input.capacity() - self.input.len();
            self.session.client.note_buffers([self.input.len(), room, queued, replies]);
            let limit_bytes = self.node.config.clients_limit_bytes();
            if self.node.clients.note_buffered(&self.session.client, bytes as u64, limit_bytes) {
                self.node.stats.count_evicted_client();
            }
        }
    }

    /// Returns the size of the commands queued since `MULTI`.
    #[inline]
    pub(super) fn transaction_bytes(&self) -> usize {
        match &self.session.transaction {
            Some(transaction) => transaction.bytes,
            None => 0,
        }
    }
}
