//! Credit-based flow control: limits the bytes sent on a lane that the receiver has not processed yet.
//!
//! ```text
//! sender --frames for workers--> receiver --inbox--> worker: processed, and the disk has room
//!        <------ bytes:u64 LE, total processed on this connection ------'
//! ```
//! Frames that a slow node cannot take wait at the sender, which drops them when they time out. The receiver never
//! stops reading: gossip costs no credit, so a node that is behind stays in contact. The receiver also reports
//! periodically when nothing has changed, as a heartbeat. An impossible report closes the connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::sync::Notify;

use crate::base::os::ticks::aligned_interval;
use crate::cluster::peer::HEARTBEAT_TIME;
use crate::cluster::peer::frame::invalid;
use crate::cluster::peer::lane::Lane;

/// The receiver reports each time it has processed this fraction of the credit.
const REPORT_PARTS: usize = 8;
/// The overhead of a frame: an allocation or two, and a slot in a worker's inbox.
pub(super) const FRAME_OVERHEAD_BYTES: usize = 256;

/// Returns the size at which a frame is charged. Each further message has the overhead of a frame once it is decoded.
pub(crate) fn charge(bytes: usize, messages: usize) -> usize {
    bytes + messages.saturating_sub(1) * FRAME_OVERHEAD_BYTES
}

impl Lane {
    /// The limit on bytes in flight. One frame of any size may always follow a small amount.
    fn credit_bytes(self) -> usize {
        match self {
            Self::Requests => 8 * 1024 * 1024,
            Self::Bulk => 32 * 1024 * 1024,
        }
    }

    /// Less than one part may never be reported, so it counts as nothing.
    fn has_room(self, in_flight_bytes: usize, more_bytes: usize) -> bool {
        in_flight_bytes < self.report_bytes() || in_flight_bytes + more_bytes <= self.credit_bytes()
    }

    fn report_bytes(self) -> usize {
        self.credit_bytes() / REPORT_PARTS
    }
}

/// The receiver's side of a lane.
#[derive(Debug)]
pub(crate) struct Credit {
    lane: Lane,
    pending_bytes: AtomicUsize,
    processed_bytes: AtomicUsize,
    report_due: Notify,
    /// Whether the sender has gone quiet, and expects no heartbeats.
    is_quiet: AtomicBool,
}

/// The credit held by a received frame. Dropping it marks the frame as processed.
#[derive(Debug)]
pub(crate) struct CreditGuard {
    credit: Arc<Credit>,
    bytes: usize,
}

impl Credit {
    pub(crate) fn new(lane: Lane) -> Arc<Self> {
        Arc::new(Self {
            lane,
            pending_bytes: AtomicUsize::new(0),
            processed_bytes: AtomicUsize::new(0),
            report_due: Notify::new(),
            is_quiet: AtomicBool::new(false),
        })
    }

    /// Records whether the sender has gone quiet, and returns whether that is a change.
    pub(crate) fn set_quiet(&self, is_quiet: bool) -> bool {
        let has_changed = self.is_quiet.load(Ordering::Relaxed) != is_quiet;
        if has_changed {
            self.is_quiet.store(is_quiet, Ordering::Relaxed);
            self.report_due.notify_one();
        }
        has_changed
    }

    /// Charges a received frame. Returns `None` if it exceeds the credit.
    pub(crate) fn acquire(self: &Arc<Self>, bytes: usize) -> Option<CreditGuard> {
        let bytes = bytes + FRAME_OVERHEAD_BYTES;
        let before = self.pending_bytes.fetch_add(bytes, Ordering::AcqRel);
        let guard = CreditGuard { credit: Arc::clone(self), bytes };
        self.lane.has_room(before, bytes).then_some(guard)
    }

    /// Reports the processed bytes to the sender until the connection closes.
    pub(crate) async fn send_reports(&self, mut stream: impl AsyncWrite + Unpin) {
        let mut total_bytes = 0_u64;
        let mut beats = aligned_interval(HEARTBEAT_TIME);
        loop {
            tokio::select! {
                () = self.report_due.notified() => {}
                _ = beats.tick(), if !self.is_quiet.load(Ordering::Relaxed) => {}
            }
            let more_bytes = self.processed_bytes.swap(0, Ordering::AcqRel);
            total_bytes += more_bytes as u64;
            let write = async {
                stream.write_all(&total_bytes.to_le_bytes()).await?;
                stream.flush().await
            };
            if write.await.is_err() {
                return;
            }
        }
    }
}

impl Drop for CreditGuard {
    fn drop(&mut self) {
        let pending_bytes = self.credit.pending_bytes.fetch_sub(self.bytes, Ordering::AcqRel);
        debug_assert!(pending_bytes >= self.bytes, "only credit that was charged is returned");
        let before = self.credit.processed_bytes.fetch_add(self.bytes, Ordering::AcqRel);
        let part = self.credit.lane.report_bytes();
        if before < part && before + self.bytes >= part {
            self.credit.report_due.notify_one();
        }
    }
}

/// The sender's side.
#[derive(Debug)]
pub(super) struct SendWindow {
    lane: Lane,
    sent_bytes: u64,
    processed_bytes: u64,
    /// The partly read next report.
    partial_report: Vec<u8>,
}

impl SendWindow {
    pub(crate) fn new(lane: Lane) -> Self {
        Self { lane, sent_bytes: 0, processed_bytes: 0, partial_report: Vec::new() }
    }

    /// Returns whether a frame of this size may be sent.
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        self.lane.has_room((self.sent_bytes - self.processed_bytes) as usize, bytes + FRAME_OVERHEAD_BYTES)
    }

    pub(super) fn note_sent(&mut self, bytes: usize) {
        self.sent_bytes += (bytes + FRAME_OVERHEAD_BYTES) as u64;
    }

    /// Handles bytes from the receiver.
    ///
    /// # Errors
    /// [`InvalidData`](std::io::ErrorKind::InvalidData) if a report is lower than the last, or higher than what was
    /// sent.
    pub(crate) fn receive(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.partial_report.extend_from_slice(bytes);
        while let Some(reported_bytes) = self.next_report() {
            if !(self.processed_bytes..=self.sent_bytes).contains(&reported_bytes) {
                return Err(invalid(format!(
                    "invalid credit report: {reported_bytes} bytes processed, after {} of {} sent",
                    self.processed_bytes, self.sent_bytes
                )));
            }
            self.processed_bytes = reported_bytes;
        }
        Ok(())
    }

    /// Parses the next report as a total of processed bytes.
    fn next_report(&mut self) -> Option<u64> {
        let report = *self.partial_report.first_chunk()?;
        self.partial_report.drain(..report.len());
        Some(u64::from_le_bytes(report))
    }
}

#[cfg(test)]
mod tests {
    use super::{Credit, FRAME_OVERHEAD_BYTES, SendWindow};
    use crate::cluster::peer::lane::Lane;

    #[tokio::test(flavor = "current_thread")]
    async fn processed_frame_returns_credit_to_the_sender() {
        let lane = Lane::Requests;
        let limit = Lane::Requests.credit_bytes();
        let credit = Credit::new(lane);
        let mut window = SendWindow::new(lane);
        assert!(window.has_room(10 * limit), "one always may");
        let part = limit / 8 - FRAME_OVERHEAD_BYTES;
        let mut frames: Vec<_> = (0..8).map(|_| credit.acquire(part).expect("there is room")).collect();
        frames.iter().for_each(|_| window.note_sent(part));
        assert!(!window.has_room(1) && credit.acquire(1).is_none());
        let (writer, mut reader) = tokio::io::duplex(64);
        let reporting = credit.send_reports(writer);
        drop(frames.pop());
        let mut report = [0; 8];
        tokio::select! {
            () = reporting => panic!("it goes on as long as somebody listens"),
            read = tokio::io::AsyncReadExt::read_exact(&mut reader, &mut report) => drop(read.expect("it is told")),
        }
        window.receive(&report[..7]).expect("it is no word yet");
        assert!(!window.has_room(1));
        window.receive(&report[7..]).expect("it is what was told");
        assert!(window.has_room(part) && !window.has_room(2 * part));
        assert!(credit.acquire(part).is_some() && credit.acquire(2 * part).is_none());
    }

    /// Corrupt credit messages must be detected, or the lost credit stalls the connection for good.
    #[test]
    fn impossible_credit_report_is_refused() {
        let lane = Lane::Requests;
        let mut window = SendWindow::new(lane);
        window.note_sent(1_000 - FRAME_OVERHEAD_BYTES);
        for (report, is_valid) in [(0, true), (500, true), (500, true), (499, false), (1_001, false), (1_000, true)] {
            assert_eq!(window.receive(&u64::to_le_bytes(report)).is_ok(), is_valid, "{report}");
        }
    }

    /// A small frame's credit must come back too, or a large frame behind it waits for ever.
    #[test]
    fn frame_larger_than_the_credit_can_follow_a_small_unreported_one() {
        let credit = Credit::new(Lane::Bulk);
        let mut window = SendWindow::new(Lane::Bulk);
        drop(credit.acquire(50));
        window.note_sent(50);
        let large = 2 * Lane::Bulk.credit_bytes();
        assert!(window.has_room(large) && credit.acquire(large).is_some());
    }
}
