//! Reads and writes a connection's socket, sizes its input buffer, and reports the memory that it holds.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Poll, ready};
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::clients::admission::Admission;
use crate::net::arrival::{self, Connected};
use crate::runtime::connection::Connection;

/// The smallest and largest read size. It adapts, so that thousands of quiet clients use little memory.
pub(super) const MIN_READ_BYTES: usize = 1024;
const MAX_READ_BYTES: usize = 64 * 1024;
/// A client's buffer size is reported each time it changes by this much.
const REPORT_STEP_BYTES: usize = 16 * 1024;

/// Reads more input, and returns its size and arrival time.
pub(super) async fn read(
    stream: &mut impl Connected,
    input: &mut Vec<u8>,
    last_arrived_at: Instant,
    admission: &Admission,
) -> std::io::Result<(usize, Instant)> {
    poll_fn(|cx| {
        let now = Instant::now();
        let longest = now.saturating_duration_since(last_arrived_at);
        let mut waited = Duration::ZERO;
        // Asking the kernel costs a system call, so only a worker that is late does it.
        if let Some(socket) = stream.socket()
            && admission.is_late(now)
        {
            waited = arrival::time_in_buffer(socket).min(longest);
        }
        let bytes = ready!(pin!(stream.read_buf(input)).poll(cx))?;
        Poll::Ready(Ok((bytes, now - waited)))
    })
    .await
}

impl Connection {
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

    /// Writes replies. Those that complete meanwhile are counted at once, because the client may never read.
    pub(super) async fn write(&mut self, stream: &mut impl Connected, out: &[u8]) -> std::io::Result<()> {
        let mut writing = pin!(async {
            stream.write_all(out).await?;
            stream.flush().await
        });
        let mut has_event = false;
        loop {
            tokio::select! {
                biased;
                written = &mut writing => {
                    // The main loop must still see an event that was taken here.
                    self.outbox.has_event.set(has_event || self.outbox.has_event.get());
                    return written;
                }
                () = self.outbox.next_event() => {
                    has_event = self.outbox.has_event.replace(false);
                    self.report_buffers(out.len());
                }
            }
        }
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
