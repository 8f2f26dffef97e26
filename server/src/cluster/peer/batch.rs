//! The frames that wait to be written to a lane. On a link to another zone, deltas wait briefly and share a frame.
//!
//! Writes with the locality `cluster` go to each owner directly and at once, because their quorum waits for them.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::cluster::peer::credit::{FRAME_OVERHEAD_BYTES, SendWindow, charge};
use crate::cluster::peer::frame::{HEAD_BYTES, TURN, TURN_MESSAGES, end};

/// The longest time that a delta for another zone waits for more.
const LINGER_TIME: Duration = Duration::from_millis(5);
/// The size up to which frames are merged.
const BATCH_BYTES: usize = 64 * 1024;

/// A frame that waits to be sent.
pub(super) struct QueuedFrame {
    /// The earliest time to send it.
    pub(crate) due: Instant,
    /// The latest time to send it.
    pub(crate) deadline: Instant,
    /// The number of its messages for workers, which may be behind.
    pub(crate) messages: usize,
    /// Whether it may wait for a batch.
    pub(super) can_linger: bool,
    pub(crate) bytes: Vec<u8>,
}

impl QueuedFrame {
    /// Returns its size in the queue.
    pub(crate) fn size(&self) -> usize {
        self.bytes.len() + FRAME_OVERHEAD_BYTES
    }

    /// Returns the credit that it costs.
    pub(crate) fn charge(&self) -> usize {
        charge(self.bytes.len(), self.messages)
    }

    /// Returns its encoded messages, if they can be appended to those of another frame.
    fn turn_payload(&self) -> Option<&[u8]> {
        self.bytes.get(HEAD_BYTES..)?.strip_prefix(&[TURN])
    }
}

/// Dequeued frames: those that wait for credit, and those that need none.
#[derive(Default)]
pub(super) struct PendingFrames {
    for_workers: VecDeque<QueuedFrame>,
    others: VecDeque<QueuedFrame>,
}

impl PendingFrames {
    pub(crate) fn add(&mut self, frames: impl Iterator<Item = QueuedFrame>) {
        for frame in frames {
            if frame.messages > 0 { &mut self.for_workers } else { &mut self.others }.push_back(frame);
        }
    }

    /// Moves the deadlines of the frames that wait for credit.
    pub(super) fn postpone(&mut self, time: Duration) {
        for frame in &mut self.for_workers {
            frame.deadline += time;
        }
    }

    /// Takes the next frame that may be sent or has timed out, in arrival order as far as credit allows.
    ///
    /// # Errors
    /// The time at which one will be ready, if that depends on time alone.
    pub(crate) fn next(&mut self, window: &SendWindow, now: Instant) -> Result<QueuedFrame, Option<Instant>> {
        let is_due = |frame: &&QueuedFrame| window.has_room(frame.charge()) || frame.deadline < now;
        let for_worker = self.for_workers.front().filter(is_due).map(|frame| self.ready_at(frame));
        let other = self.others.front().map(|frame| frame.due);
        let (ready_at, queue) = match for_worker {
            Some(ready_at) if other.is_none_or(|other| ready_at <= other) => (for_worker, &mut self.for_workers),
            _ => (other, &mut self.others),
        };
        queue.pop_front_if(|_| ready_at.is_some_and(|at| at <= now)).ok_or(ready_at)
    }

    /// A frame lingers only until one that does not is due behind it.
    fn ready_at(&self, first: &QueuedFrame) -> Instant {
        let last = first.due + LINGER_TIME;
        let urgent = self.for_workers.iter().take_while(|frame| frame.due < last).find(|frame| !frame.can_linger);
        urgent.map_or(last, |urgent| urgent.due.max(first.due))
    }

    /// Appends the messages of the following frames that are due. Returns their size in the queue.
    pub(super) fn merge_into(&mut self, frame: &mut QueuedFrame, window: &SendWindow, now: Instant) -> usize {
        let mut merged_bytes = 0;
        while let Some(next) = self.for_workers.front().filter(|next| (next.due..=next.deadline).contains(&now))
            && let Some(more) = frame.turn_payload().and(next.turn_payload())
            && let (bytes, messages) = (frame.bytes.len() + more.len(), frame.messages + next.messages)
            && bytes <= BATCH_BYTES
            && messages <= TURN_MESSAGES
            && window.has_room(charge(bytes, messages))
        {
            frame.bytes.extend_from_slice(more);
            frame.messages = messages;
            merged_bytes += next.size();
            self.for_workers.pop_front();
        }
        if merged_bytes > 0 {
            frame.bytes = end(std::mem::take(&mut frame.bytes));
        }
        merged_bytes
    }

    pub(crate) fn bytes(&self) -> usize {
        self.for_workers.iter().chain(&self.others).map(QueuedFrame::size).sum()
    }
}

#[cfg(test)]
mod tests {
    use replica::{AckLevel, Capabilities, Message, PartitionId, Ticket};
    use tokio::io::AsyncWriteExt as _;
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::cluster::peer::frame::{PeerFrame, Received, begin, read};
    use crate::cluster::peer::lane::{Lane, LaneSender, Sent, lane};
    use crate::cluster::peer::sequence::Sequence;
    use crate::cluster::peer::{Counters, turn};

    /// The receiving end of a lane, which sends heartbeats and returns no credit.
    struct Peer(tokio::io::ReadHalf<tokio::io::DuplexStream>, Sequence);

    impl Peer {
        async fn next(&mut self) -> (Received, usize) {
            read(&mut self.0, &mut self.1, || usize::MAX).await.unwrap()
        }

        async fn messages(&mut self) -> (usize, usize) {
            let (Received::Messages(messages), bytes) = self.next().await else { panic!("no messages") };
            (messages.len(), bytes)
        }
    }

    async fn on_link(is_remote: bool, may_be_quiet: bool, test: impl AsyncFnOnce(&LaneSender, &mut Peer, &Counters)) {
        let (sender, mut queue) = lane(Lane::Requests);
        let (near, far) = tokio::io::duplex(1 << 20);
        let counters = Counters::default();
        let sequence = || Sequence::new(1);
        let (far, mut back) = tokio::io::split(far);
        queue.set_connected(Some(Capabilities::OURS));
        sender.classify(is_remote, may_be_quiet);
        let beats = async {
            while back.write_all(&[0; 8]).await.is_ok() {
                sleep(Duration::from_secs(1)).await;
            }
        };
        let mut far = Peer(far, sequence());
        tokio::select! {
            ended = queue.pump(near, None, sequence(), &counters) => panic!("{ended:?}"),
            () = beats => panic!("the lane closed"),
            () = test(&sender, &mut far, &counters) => {}
        }
    }

    /// Sends a delta in a frame of its own, and returns whether there was room.
    fn send(sender: &LaneSender, ticket: Ticket) -> bool {
        let delta = Message::Delta(ticket, PartitionId::of_slot(0), AckLevel::Memory, Vec::new());
        let mut fits = false;
        turn::pack([&delta].into_iter(), |_, frame| fits = sender.queue(frame, Duration::ZERO) == Sent::Queued);
        fits
    }

    #[tokio::test(start_paused = true)]
    async fn cross_zone_deltas_share_a_compressed_frame_and_a_request_flushes_it() {
        on_link(true, false, async |sender, far, counters| {
            let began = Instant::now();
            (0..100).for_each(|_| assert!(send(sender, Ticket::NOBODY)));
            let (messages, bytes) = far.messages().await;
            assert!(messages == 100 && began.elapsed() == LINGER_TIME);
            assert!(counters.zone_bytes() * 5 < bytes as u64, "{} of {bytes}", counters.zone_bytes());
            assert!(send(sender, Ticket::NOBODY) && send(sender, Ticket(1)));
            assert!(far.messages().await.0 == 2 && began.elapsed() == LINGER_TIME);
        })
        .await;
        on_link(false, false, async |sender, far, _| {
            assert!(send(sender, Ticket::NOBODY) && send(sender, Ticket::NOBODY));
            assert_eq!(far.messages().await.0, 1);
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    #[ignore = "long: many steps"]
    async fn queue_to_a_zone_that_returns_no_credit_is_bounded() {
        on_link(true, false, async |sender, _, _| {
            for _ in 0..20_000 {
                if !(0..256).all(|_| send(sender, Ticket::NOBODY)) {
                    return assert!(sender.queued_bytes() <= 128 << 20);
                }
                tokio::task::yield_now().await;
            }
            panic!("{} bytes are queued", sender.queued_bytes());
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn idle_lane_to_a_non_neighbour_sends_no_heartbeats_until_used() {
        on_link(false, true, async |sender, far, _| {
            assert!(matches!(far.next().await.0, Received::Other(PeerFrame::Quiet)));
            assert!(timeout(Duration::from_secs(60), tokio::io::AsyncReadExt::read_u8(&mut far.0)).await.is_err());
            assert!(send(sender, Ticket(1)) && far.messages().await.0 == 1);
            assert!(matches!(far.next().await.0, Received::Other(PeerFrame::Quiet)));
        })
        .await;
    }

    #[tokio::test]
    async fn damaged_or_oversized_compressed_frame_is_refused() {
        let large = lz4_flex::block::compress_prepend_size(&vec![0; 2 << 20]);
        for (block, why) in [(&large[..], "over the limit"), (&[9, 0, 0, 0, 0xff], "decompress"), (&[], "decompress")] {
            let frame = end([&begin(&PeerFrame::Compressed, 0), block].concat());
            let mut sent = Vec::new();
            crate::cluster::peer::frame::append(&mut sent, &frame, &mut Sequence::new(1));
            let refused = read(&mut &sent[..], &mut Sequence::new(1), || usize::MAX).await.err().unwrap();
            assert!(refused.to_string().contains(why), "{refused}");
        }
    }
}
