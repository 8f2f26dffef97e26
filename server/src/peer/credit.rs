//! Credit-based flow control: limits the bytes sent on a lane that the receiver has not processed yet.
//!
//! ```text
//! sender --frames for workers--> receiver --inbox--> worker: processed, and the disk has room
//!        <------ bytes:u64 LE, total processed on this connection ------'
//! ```
//! Frames that a slow node cannot take wait at the sender, which drops them when they time out. The receiver never
//! stops reading: gossip costs no credit, so a node that is behind stays in contact. The receiver also reports
//! periodically when nothing has changed, as a heartbeat. An impossible report closes the connection. (Earlier releases
//! report a `u32` increment, and only once it is large.)

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::peer::HEARTBEAT_TIME;
use crate::peer::frame::invalid;
use crate::peer::lane::Lane;

/// The receiver reports each time it has processed this fraction of the credit.
const REPORT_PARTS: usize = 8;
/// The overhead of a frame: an allocation or two, and a slot in a worker's inbox.
pub(super) const FRAME_COSTS_BYTES: usize = 256;

/// Returns the size at which a frame is charged. Each further message has the overhead of a frame once it is decoded.
pub(crate) fn charge(bytes: usize, messages: usize) -> usize {
    bytes + messages.saturating_sub(1) * FRAME_COSTS_BYTES
}

impl Lane {
    /// The limit on bytes in flight. One frame of any size may always follow a small amount.
    pub(super) fn credit_bytes(self) -> usize {
        match self {
            Self::Requests => 8 * 1024 * 1024,
            Self::Bulk => 32 * 1024 * 1024,
        }
    }

    /// Less than one part may never be reported, so it counts as nothing.
    fn has_room(self, under_way_bytes: usize, more_bytes: usize) -> bool {
        under_way_bytes < self.part_bytes() || under_way_bytes + more_bytes <= self.credit_bytes()
    }

    fn part_bytes(self) -> usize {
        self.credit_bytes() / REPORT_PARTS
    }
}

/// The receiver's side of a lane.
#[derive(Debug)]
pub(crate) struct Credit {
    lane: Lane,
    owed_bytes: AtomicUsize,
    dealt_with_bytes: AtomicUsize,
    is_due: Notify,
    /// Whether the sender has gone quiet, and expects no heartbeats.
    is_quiet: AtomicBool,
}

/// The credit held by a received frame. Dropping it marks the frame as processed.
#[derive(Debug)]
pub struct CreditGuard {
    credit: Arc<Credit>,
    bytes: usize,
}

impl Credit {
    pub(crate) fn new(lane: Lane) -> Arc<Self> {
        let (owed_bytes, dealt_with_bytes) = (AtomicUsize::new(0), AtomicUsize::new(0));
        Arc::new(Self { lane, owed_bytes, dealt_with_bytes, is_due: Notify::new(), is_quiet: AtomicBool::new(false) })
    }

    /// Records whether the sender has gone quiet, and returns whether that is a change.
    pub(crate) fn set_quiet(&self, is_quiet: bool) -> bool {
        let has_changed = self.is_quiet.load(Ordering::Relaxed) != is_quiet;
        if has_changed {
            self.is_quiet.store(is_quiet, Ordering::Relaxed);
            self.is_due.notify_one();
        }
        has_changed
    }

    /// Charges a received frame. Returns `None` if it exceeds the credit.
    pub(crate) fn owe(self: &Arc<Self>, bytes: usize) -> Option<CreditGuard> {
        let bytes = bytes + FRAME_COSTS_BYTES;
        let before = self.owed_bytes.fetch_add(bytes, Ordering::AcqRel);
        let owed = CreditGuard { credit: Arc::clone(self), bytes };
        self.lane.has_room(before, bytes).then_some(owed)
    }

    /// Reports the processed bytes to the sender until the connection closes.
    pub(crate) async fn tell(&self, mut stream: impl AsyncWrite + Unpin, is_watched: bool) {
        let mut in_all_bytes = 0_u64;
        loop {
            if is_watched && !self.is_quiet.load(Ordering::Relaxed) {
                let _ = timeout(HEARTBEAT_TIME, self.is_due.notified()).await;
            } else {
                self.is_due.notified().await;
            }
            let more_bytes = self.dealt_with_bytes.swap(0, Ordering::AcqRel);
            in_all_bytes += more_bytes as u64;
            let told = async {
                if is_watched {
                    stream.write_all(&in_all_bytes.to_le_bytes()).await?;
                } else {
                    stream.write_all(&u32::try_from(more_bytes).unwrap_or(u32::MAX).to_le_bytes()).await?;
                }
                stream.flush().await
            };
            if told.await.is_err() {
                return;
            }
        }
    }
}

impl Drop for CreditGuard {
    fn drop(&mut self) {
        self.credit.owed_bytes.fetch_sub(self.bytes, Ordering::AcqRel);
        let before = self.credit.dealt_with_bytes.fetch_add(self.bytes, Ordering::AcqRel);
        let part = self.credit.lane.part_bytes();
        if before < part && before + self.bytes >= part {
            self.credit.is_due.notify_one();
        }
    }
}

/// The sender's side.
#[derive(Debug)]
pub(super) struct UnderWay {
    lane: Lane,
    is_watched: bool,
    sent_bytes: u64,
    dealt_with_bytes: u64,
    /// The partly read next report.
    word: Vec<u8>,
}

impl UnderWay {
    pub(super) fn new(lane: Lane, is_watched: bool) -> Self {
        Self { lane, is_watched, sent_bytes: 0, dealt_with_bytes: 0, word: Vec::new() }
    }

    /// Returns whether a frame of this size may be sent.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.lane.has_room((self.sent_bytes - self.dealt_with_bytes) as usize, bytes + FRAME_COSTS_BYTES)
    }

    pub(super) fn sent(&mut self, bytes: usize) {
        self.sent_bytes += (bytes + FRAME_COSTS_BYTES) as u64;
    }

    /// Handles bytes from the receiver.
    ///
    /// # Errors
    /// [`InvalidData`](std::io::ErrorKind::InvalidData) if a report is lower than the last, or higher than what was
    /// sent.
    pub(super) fn hear(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.word.extend_from_slice(bytes);
        while let Some(told_bytes) = self.next_word() {
            if !(self.dealt_with_bytes..=self.sent_bytes).contains(&told_bytes) {
                return Err(invalid(format!(
                    "invalid credit report: {told_bytes} bytes processed, after {} of {} sent",
                    self.dealt_with_bytes, self.sent_bytes
                )));
            }
            self.dealt_with_bytes = told_bytes;
        }
        Ok(())
    }

    /// Parses the next report as a total of processed bytes.
    fn next_word(&mut self) -> Option<u64> {
        if self.is_watched {
            let word = *self.word.first_chunk()?;
            self.word.drain(..word.len());
            return Some(u64::from_le_bytes(word));
        }
        let word = *self.word.first_chunk()?;
        self.word.drain(..word.len());
        let more_bytes = u32::from_le_bytes(word);
        // Less than one part is never reported.
        let is_said = more_bytes as usize >= self.lane.part_bytes();
        Some(if is_said { self.dealt_with_bytes + u64::from(more_bytes) } else { u64::MAX })
    }
}

#[cfg(test)]
mod tests {
    use super::{Credit, FRAME_COSTS_BYTES, UnderWay};
    use crate::peer::lane::Lane;

    #[tokio::test(flavor = "current_thread")]
    async fn processed_frame_returns_credit_to_the_sender() {
        let (lane, limit) = (Lane::Requests, Lane::Requests.credit_bytes());
        let (credit, mut under_way) = (Credit::new(lane), UnderWay::new(lane, true));
        assert!(under_way.has_room(10 * limit), "one always may");
        let part = limit / 8 - FRAME_COSTS_BYTES;
        let mut frames: Vec<_> = (0..8).map(|_| credit.owe(part).expect("there is room")).collect();
        frames.iter().for_each(|_| under_way.sent(part));
        assert!(!under_way.has_room(1) && credit.owe(1).is_none());
        let (here, mut there) = tokio::io::duplex(64);
        let telling = credit.tell(here, true);
        drop(frames.pop());
        let mut word = [0; 8];
        tokio::select! {
            () = telling => panic!("it goes on as long as somebody listens"),
            read = tokio::io::AsyncReadExt::read_exact(&mut there, &mut word) => drop(read.expect("it is told")),
        }
        under_way.hear(&word[..7]).expect("it is no word yet");
        assert!(!under_way.has_room(1));
        under_way.hear(&word[7..]).expect("it is what was told");
        assert!(under_way.has_room(part) && !under_way.has_room(2 * part));
        assert!(credit.owe(part).is_some() && credit.owe(2 * part).is_none());
    }

    /// Corrupt credit messages must be detected, or the lost credit stalls the connection for good.
    #[test]
    fn impossible_credit_report_is_refused() {
        let lane = Lane::Requests;
        let part = lane.part_bytes();
        for (word, is_said) in [(part, true), (2 * part, true), (part - 1, false), (2 * part + 1, false), (0, false)] {
            let mut under_way = UnderWay::new(lane, false);
            under_way.sent(2 * part - FRAME_COSTS_BYTES);
            assert_eq!(under_way.hear(&(word as u32).to_le_bytes()).is_ok(), is_said, "{word}");
        }
        let mut under_way = UnderWay::new(lane, true);
        under_way.sent(1_000 - FRAME_COSTS_BYTES);
        for (word, is_said) in [(0, true), (500, true), (500, true), (499, false), (1_001, false), (1_000, true)] {
            assert_eq!(under_way.hear(&u64::to_le_bytes(word)).is_ok(), is_said, "{word}");
        }
    }

    /// A small frame's credit must come back too, or a large frame behind it waits for ever.
    #[test]
    fn frame_larger_than_the_credit_can_follow_a_small_unreported_one() {
        let (credit, mut under_way) = (Credit::new(Lane::Bulk), UnderWay::new(Lane::Bulk, true));
        drop(credit.owe(50));
        under_way.sent(50);
        let large = 2 * Lane::Bulk.credit_bytes();
        assert!(under_way.has_room(large) && credit.owe(large).is_some());
    }
}
