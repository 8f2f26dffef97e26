//! Lanes: two connections in each direction between two nodes, so that bulk traffic never delays requests. One carries
//! requests, answers and gossip; the other carries bootstrap, repair and large messages.
//!
//! A lane's queue is bounded in frames and bytes. A frame that has waited too long is dropped: its caller has given up,
//! and anti-entropy repairs lost updates. The receiver limits the bytes in flight ([`credit`](super::credit)).

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout_at};

use crate::peer::counters::Counters;
use crate::peer::credit::{FRAME_COSTS_BYTES, UnderWay, charge};
use crate::peer::frame::{BEAT, PeerFrame, append};
use crate::peer::sequence::Sequence;
use crate::peer::{HEARTBEAT_TIME, MISSED_HEARTBEATS};
use replica::{Capabilities, TICK_MS};

/// The limit on frames queued for a slow peer.
const QUEUE_FRAMES: usize = 65_536;
/// The limit on queued bytes.
const QUEUE_BYTES: usize = 128 * 1024 * 1024;
/// Larger replica messages always take the bulk lane.
pub(super) const BULK_BYTES: usize = 64 * 1024;
/// The size at which the write buffer is flushed.
const WRITE_BYTES: usize = 256 * 1024;

/// The kind of traffic that a peer connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lane {
    /// Requests, answers and gossip.
    Requests,
    /// Bootstrap, repair and large messages.
    Bulk,
}

impl Lane {
    /// Both lanes.
    pub const ALL: [Self; 2] = [Self::Requests, Self::Bulk];

    /// Returns the lane for a frame of this size.
    #[must_use]
    pub fn of(frame: &PeerFrame, bytes: usize) -> Self {
        match frame {
            PeerFrame::Core(message) if message.is_bulk() => Self::Bulk,
            PeerFrame::Core(_) if bytes > BULK_BYTES => Self::Bulk,
            _ => Self::Requests,
        }
    }

    /// Returns the longest time that a frame may wait.
    fn patience(self) -> Duration {
        match self {
            Self::Requests => Duration::from_secs(5),
            Self::Bulk => Duration::from_secs(30),
        }
    }
}

/// An encoded frame.
#[derive(Default)]
pub(super) struct Outgoing {
    pub(super) bytes: Vec<u8>,
    /// The number of messages for workers in it.
    pub(super) messages: usize,
    /// The shortest timeout of the requests among them.
    pub(super) timeout_ms: Option<u64>,
    pub(super) is_gossip: bool,
}

/// A frame that waits to be sent.
struct Waiting {
    /// The earliest time to send it.
    due: Instant,
    /// The latest time to send it.
    until: Instant,
    /// The number of its messages for workers, which may be behind.
    messages: usize,
    bytes: Vec<u8>,
}

impl Waiting {
    /// Returns its size in the queue.
    fn size(&self) -> usize {
        self.bytes.len() + FRAME_COSTS_BYTES
    }

    /// Returns the credit that it costs.
    fn charge(&self) -> usize {
        charge(self.bytes.len(), self.messages)
    }
}

/// The sending end of a lane's queue.
pub(crate) struct LaneSender {
    lane: Lane,
    queue: Sender<Waiting>,
    queued_bytes: Arc<AtomicUsize>,
    /// Whether the lane is connected. If not, frames are dropped at once.
    is_up: Arc<AtomicBool>,
    /// The capabilities that both ends share, while connected.
    capabilities: Arc<AtomicU64>,
}

impl LaneSender {
    /// Returns the capabilities that both ends share.
    pub(super) fn capabilities(&self) -> Capabilities {
        Capabilities(self.capabilities.load(Ordering::Relaxed))
    }

    /// Queues a frame to be sent after `delay`, and returns whether there was room. Without a connection it is dropped
    /// at once.
    pub(super) fn send(&self, frame: Outgoing, delay: Duration) -> bool {
        let Outgoing { bytes, messages, timeout_ms, is_gossip } = frame;
        let len = bytes.len() + FRAME_COSTS_BYTES;
        if !self.is_up.load(Ordering::Relaxed) {
            return true;
        }
        // Gossip is exempt from the byte limit: a silent node is considered down.
        if !is_gossip && self.queued_bytes.load(Ordering::Relaxed) + len > QUEUE_BYTES {
            return false;
        }
        self.queued_bytes.fetch_add(len, Ordering::Relaxed);
        let due = Instant::now() + delay;
        // The caller waits a little longer than its stated timeout, to allow for the round trip.
        let asked_for = timeout_ms.map(|ms| (ms / 4).max(2 * TICK_MS));
        let patience = asked_for.map_or(self.lane.patience(), |ms| self.lane.patience().min(Duration::from_millis(ms)));
        let is_in = self.queue.try_send(Waiting { due, until: due + patience, messages, bytes }).is_ok();
        if !is_in {
            self.queued_bytes.fetch_sub(len, Ordering::Relaxed);
        }
        is_in
    }

    /// Returns the queued bytes, including per-frame overhead.
    pub(super) fn queued_bytes(&self) -> usize {
        self.queued_bytes.load(Ordering::Relaxed)
    }
}

/// The receiving end of a lane's queue.
pub(crate) struct LaneQueue {
    pub(crate) lane: Lane,
    queue: Receiver<Waiting>,
    queued_bytes: Arc<AtomicUsize>,
    is_up: Arc<AtomicBool>,
    capabilities: Arc<AtomicU64>,
}

/// A lane that is not connected yet.
pub(crate) fn lane(lane: Lane) -> (LaneSender, LaneQueue) {
    let (sender, queue) = channel(QUEUE_FRAMES);
    let (queued_bytes, is_up) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
    let capabilities = Arc::new(AtomicU64::new(0));
    let sender = LaneSender {
        lane,
        queue: sender,
        queued_bytes: Arc::clone(&queued_bytes),
        is_up: Arc::clone(&is_up),
        capabilities: Arc::clone(&capabilities),
    };
    (sender, LaneQueue { lane, queue, queued_bytes, is_up, capabilities })
}

impl LaneQueue {
    /// Marks the lane as connected to a node with these capabilities, or as down. Drops the queued frames, which are
    /// stale.
    pub(crate) fn set_up(&mut self, other: Option<Capabilities>) {
        let capabilities = other.map_or(Capabilities::default(), |other| Capabilities::OURS.common(other));
        self.capabilities.store(capabilities.0, Ordering::Relaxed);
        while let Ok(frame) = self.queue.try_recv() {
            self.queued_bytes.fetch_sub(frame.size(), Ordering::Relaxed);
        }
        self.is_up.store(other.is_some(), Ordering::Relaxed);
    }

    /// Returns whether the sending end was dropped.
    pub(crate) fn is_closed(&self) -> bool {
        self.queue.is_closed()
    }

    /// Writes queued frames in batches, as far as credit allows, until the queue or the connection closes.
    pub(crate) async fn pump(
        &mut self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
        sequence: Sequence,
        counters: &Counters,
    ) -> std::io::Result<()> {
        let (mut waiting, queued_bytes) = (PendingFrames::default(), Arc::clone(&self.queued_bytes));
        let pumped = self.pump_from(&mut waiting, &mut stream, sequence, counters).await;
        queued_bytes.fetch_sub(waiting.bytes(), Ordering::Relaxed);
        pumped
    }

    async fn pump_from(
        &mut self,
        waiting: &mut PendingFrames,
        stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
        mut sequence: Sequence,
        counters: &Counters,
    ) -> std::io::Result<()> {
        let (mut turn, mut out, mut word) = (Vec::new(), Vec::new(), [0; 64]);
        let mut under_way = UnderWay::new(self.lane, sequence.is_watched());
        let (mut beats, mut silent_beats) = (interval_at(Instant::now() + HEARTBEAT_TIME, HEARTBEAT_TIME), 0);
        beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                // Read first: only then is it known whether the peer is silent.
                biased;
                read = stream.read(&mut word) => match read? {
                    0 => return Err(std::io::ErrorKind::ConnectionReset.into()),
                    read => {
                        silent_beats = 0;
                        under_way.hear(&word[..read])?;
                    }
                },
                _ = beats.tick(), if sequence.is_watched() => {
                    silent_beats += 1;
                    if silent_beats > MISSED_HEARTBEATS {
                        return Err(std::io::ErrorKind::TimedOut.into());
                    }
                    append(&mut out, BEAT, &mut sequence);
                }
                taken = self.queue.recv_many(&mut turn, 256) => {
                    if taken == 0 {
                        return Ok(());
                    }
                    waiting.add(turn.drain(..));
                }
            }
            while let Some(frame) = waiting.next(&under_way) {
                // Whatever becomes of it, it is out of the queue.
                self.queued_bytes.fetch_sub(frame.size(), Ordering::Relaxed);
                let now = Instant::now();
                if frame.due > now {
                    // An injected delay. Heartbeats keep the connection alive meanwhile.
                    loop {
                        stream.write_all(&std::mem::take(&mut out)).await?;
                        stream.flush().await?;
                        if timeout_at(frame.due, beats.tick()).await.is_err() {
                            break;
                        }
                        if sequence.is_watched() {
                            append(&mut out, BEAT, &mut sequence);
                        }
                    }
                } else if now > frame.until {
                    counters.dropped_late();
                    continue;
                }
                if frame.messages > 0 {
                    under_way.sent(frame.charge());
                }
                append(&mut out, &frame.bytes, &mut sequence);
                if out.len() > WRITE_BYTES {
                    stream.write_all(&out).await?;
                    out.clear();
                }
            }
            stream.write_all(&out).await?;
            stream.flush().await?;
            out.clear();
        }
    }
}

/// Dequeued frames: those that wait for credit, and those that need none.
#[derive(Default)]
struct PendingFrames {
    for_workers: VecDeque<Waiting>,
    others: VecDeque<Waiting>,
}

impl PendingFrames {
    fn add(&mut self, frames: impl Iterator<Item = Waiting>) {
        for frame in frames {
            if frame.messages > 0 { &mut self.for_workers } else { &mut self.others }.push_back(frame);
        }
    }

    /// Returns the next frame that may be sent or has timed out, in arrival order as far as credit allows.
    fn next(&mut self, under_way: &UnderWay) -> Option<Waiting> {
        let may_go = |frame: &&Waiting| under_way.has_room(frame.charge()) || frame.until < Instant::now();
        let for_worker = self.for_workers.front().filter(may_go).map(|frame| frame.due);
        match (for_worker, self.others.front().map(|frame| frame.due)) {
            (Some(due), Some(other)) if other < due => self.others.pop_front(),
            (Some(_), _) => self.for_workers.pop_front(),
            (None, _) => self.others.pop_front(),
        }
    }

    fn bytes(&self) -> usize {
        self.for_workers.iter().chain(&self.others).map(Waiting::size).sum()
    }
}
