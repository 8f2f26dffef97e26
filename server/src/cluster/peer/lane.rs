//! Lanes: two connections in each direction between two nodes, so that bulk traffic never delays requests. One carries
//! requests, answers and gossip; the other carries bootstrap, repair and large messages.
//!
//! A lane's queue is bounded in frames and bytes. A frame that has waited too long is dropped: its caller has given up,
//! and anti-entropy repairs lost updates. The receiver limits the bytes in flight ([`credit`](super::credit)).

use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use replica::{Capabilities, NodeId, TICK_MS};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::{Instant, sleep_until};

use crate::base::os::ticks::aligned_interval;
use crate::cluster::peer::batch::{PendingFrames, QueuedFrame};
use crate::cluster::peer::counters::Counters;
use crate::cluster::peer::credit::{FRAME_OVERHEAD_BYTES, SendWindow};
use crate::cluster::peer::frame::{HEAD_BYTES, HEARTBEAT, PeerFrame, Received, append, compressed, decode, encode};
use crate::cluster::peer::sequence::Sequence;
use crate::cluster::peer::wire::{LentWire, Wire};
use crate::cluster::peer::{HEARTBEAT_TIME, MISSED_HEARTBEATS};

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
    fn max_wait(self) -> Duration {
        match self {
            Self::Requests => Duration::from_secs(5),
            Self::Bulk => Duration::from_secs(30),
        }
    }
}

/// An encoded frame.
#[derive(Default)]
pub(crate) struct Outgoing {
    pub(crate) bytes: Vec<u8>,
    /// The number of messages for workers in it.
    pub(crate) messages: usize,
    /// The shortest timeout of the requests among them.
    pub(crate) timeout_ms: Option<u64>,
    pub(super) is_gossip: bool,
    /// Whether it has only deltas that no node waits for.
    pub(super) is_asynchronous: bool,
}

/// The shared state of a lane's queue.
#[derive(Default)]
struct State {
    queued_bytes: AtomicUsize,
    /// Whether the lane is connected. If not, frames are dropped at once.
    is_up: AtomicBool,
    /// The peer's capabilities, while connected.
    capabilities: AtomicU64,
    /// Whether a worker has sent the peer a message since the last round of pings.
    is_in_use: AtomicBool,
    /// Whether the peer is in another zone.
    is_remote: AtomicBool,
    /// Whether the connection needs no heartbeats while it is idle.
    may_be_quiet: AtomicBool,
    /// The time for which the peer was busy since the deadlines were last moved.
    busy_ms: AtomicU64,
    /// Whether the connection has gone quiet. The lane's task must then send the next frame, and resume the heartbeats.
    is_quiet: AtomicBool,
    wire: LentWire,
}

impl State {
    /// Stops counting bytes that have left the queue, whether sent or dropped.
    fn release(&self, bytes: usize) {
        let queued_bytes = self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        debug_assert!(queued_bytes >= bytes, "a frame is counted before it is queued, and released once");
    }
}

/// What has become of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sent {
    Written,
    /// It is queued, or dropped for lack of a connection.
    Queued,
    NoRoom,
}

/// The sending end of a lane's queue.
pub(crate) struct LaneSender {
    lane: Lane,
    queue: Sender<QueuedFrame>,
    state: Arc<State>,
}

impl LaneSender {
    pub(crate) fn capabilities(&self) -> Capabilities {
        Capabilities(self.state.capabilities.load(Ordering::Relaxed))
    }

    pub(super) fn is_up(&self) -> bool {
        self.state.is_up.load(Ordering::Relaxed)
    }

    pub(crate) fn take_use(&self) -> bool {
        self.state.is_in_use.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn allow_busy_time(&self, busy_ms: u64) {
        self.state.busy_ms.fetch_add(busy_ms, Ordering::Relaxed);
    }

    pub(crate) fn classify(&self, is_remote: bool, may_be_quiet: bool) {
        self.state.is_remote.store(is_remote, Ordering::Relaxed);
        self.state.may_be_quiet.store(may_be_quiet, Ordering::Relaxed);
    }

    pub(crate) fn is_remote(&self) -> bool {
        self.state.is_remote.load(Ordering::Relaxed)
    }

    /// Writes a frame of a worker's turn at once, if the connection is idle. Otherwise as [`LaneSender::queue`].
    pub(super) fn write_or_queue(&self, frame: Outgoing, delay: Duration) -> Sent {
        // Frames to another zone wait for each other, to be compressed together.
        let is_due = delay.is_zero() && !self.is_remote() && self.lane == Lane::Requests;
        let is_next = || self.queued_bytes() == 0 && !self.state.is_quiet.load(Ordering::Relaxed);
        if is_due && self.state.wire.try_write(&frame.bytes, frame.messages, is_next) {
            self.state.is_in_use.store(true, Ordering::Relaxed);
            return Sent::Written;
        }
        self.queue(frame, delay)
    }

    /// Queues a frame to be sent after `delay`. Without a connection it is dropped at once.
    pub(crate) fn queue(&self, frame: Outgoing, delay: Duration) -> Sent {
        let Outgoing { bytes, messages, timeout_ms, is_gossip, is_asynchronous } = frame;
        let can_linger = is_asynchronous && self.is_remote();
        let len = bytes.len() + FRAME_OVERHEAD_BYTES;
        if !self.is_up() {
            return Sent::Queued;
        }
        if messages > 0 {
            self.state.is_in_use.store(true, Ordering::Relaxed);
        }
        // Gossip is exempt from the byte limit: a silent node is considered down.
        if !is_gossip && self.state.queued_bytes.load(Ordering::Relaxed) + len > QUEUE_BYTES {
            return Sent::NoRoom;
        }
        self.state.queued_bytes.fetch_add(len, Ordering::Relaxed);
        let due = Instant::now() + delay;
        // The caller waits a little longer than its stated timeout, to allow for the round trip.
        let requested = timeout_ms.map_or(Duration::MAX, |ms| Duration::from_millis((ms / 4).max(2 * TICK_MS)));
        let deadline = due + requested.min(self.lane.max_wait());
        if self.queue.try_send(QueuedFrame { due, deadline, messages, can_linger, bytes }).is_err() {
            self.state.release(len);
            return Sent::NoRoom;
        }
        Sent::Queued
    }

    /// Returns the queued bytes, including per-frame overhead.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.state.queued_bytes.load(Ordering::Relaxed)
    }
}

/// The receiving end of a lane's queue.
pub(crate) struct LaneQueue {
    pub(crate) lane: Lane,
    queue: Receiver<QueuedFrame>,
    pending: PendingFrames,
    state: Arc<State>,
}

/// The reason that a lane's task has woken.
enum PumpEvent {
    /// It has read the receiver's reports.
    Read(std::io::Result<usize>),
    Heartbeat,
    /// There may be something to write.
    Work,
    /// The sending end of the queue was dropped.
    Closed,
}

/// A lane that is not connected yet.
pub(crate) fn lane(lane: Lane) -> (LaneSender, LaneQueue) {
    let (sender, queue) = channel(QUEUE_FRAMES);
    let state = Arc::<State>::default();
    let queue = LaneQueue { lane, queue, pending: PendingFrames::default(), state: Arc::clone(&state) };
    (LaneSender { lane, queue: sender, state }, queue)
}

impl LaneQueue {
    /// Marks the lane as connected to a node with these capabilities, or as down. Drops the queued frames, which are
    /// stale.
    pub(crate) fn set_connected(&mut self, other: Option<Capabilities>) {
        self.state.capabilities.store(other.unwrap_or_default().0, Ordering::Relaxed);
        self.state.release(std::mem::take(&mut self.pending).bytes());
        while let Ok(frame) = self.queue.try_recv() {
            self.state.release(frame.size());
        }
        self.state.is_up.store(other.is_some(), Ordering::Relaxed);
    }

    /// Takes and decodes the next frame, for a simulator.
    pub(crate) fn take_frame(&mut self, sender: NodeId) -> Option<Received> {
        let frame = self.queue.try_recv().ok()?;
        self.state.release(frame.size());
        Some(decode(&frame.bytes[HEAD_BYTES..], Some(sender)).expect("this node has encoded it"))
    }

    /// Returns whether the sending end was dropped.
    pub(crate) fn is_closed(&self) -> bool {
        self.queue.is_closed()
    }

    /// Writes queued frames in batches, as far as credit allows, until the queue or the connection closes. The caller
    /// then drops the rest with [`LaneQueue::set_connected`]. `socket` is a second handle of an unencrypted stream.
    pub(crate) async fn pump(
        &mut self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
        socket: Option<TcpStream>,
        sequence: Sequence,
        counters: &Counters,
    ) -> std::io::Result<()> {
        let state = Arc::clone(&self.state);
        let mut wire = Wire::new(sequence, SendWindow::new(self.lane), socket);
        let mut turn = Vec::new();
        let mut reports = [0; 64];
        let mut beats = aligned_interval(HEARTBEAT_TIME);
        let mut silent_beats = 0;
        let mut ready_at = None;
        let mut idle_beats = 0;
        let mut is_quiet = false;
        loop {
            state.is_quiet.store(is_quiet, Ordering::Relaxed);
            state.wire.lend(wire);
            let event = tokio::select! {
                // Read first: only then is it known whether the peer is silent.
                biased;
                read = stream.read(&mut reports) => PumpEvent::Read(read),
                _ = beats.tick(), if !is_quiet => PumpEvent::Heartbeat,
                () = async { sleep_until(ready_at.unwrap_or_else(Instant::now)).await }, if ready_at.is_some() => {
                    PumpEvent::Work
                }
                taken = self.queue.recv_many(&mut turn, 256) => {
                    if taken == 0 { PumpEvent::Closed } else { PumpEvent::Work }
                }
                () = state.wire.needs_task.notified() => PumpEvent::Work,
            };
            wire = state.wire.take_back()?;
            let Wire { sequence, window, out, has_sent, .. } = &mut *wire;

            match event {
                PumpEvent::Read(read) => match read? {
                    0 => return Err(std::io::ErrorKind::ConnectionReset.into()),
                    read => {
                        silent_beats = 0;
                        window.receive(&reports[..read])?;
                    }
                },
                PumpEvent::Heartbeat => {
                    silent_beats += 1;
                    idle_beats = if std::mem::take(has_sent) { 1 } else { idle_beats + 1 };
                    if silent_beats > MISSED_HEARTBEATS {
                        return Err(std::io::ErrorKind::TimedOut.into());
                    }
                    // Only after the peer has been heard, so that a lost frame still ends the connection.
                    let is_idle = idle_beats > 2 && silent_beats == 1;
                    is_quiet = is_idle && state.may_be_quiet.load(Ordering::Relaxed);
                    let frame = if is_quiet { encode(&PeerFrame::Quiet) } else { HEARTBEAT.to_vec() };
                    append(out, &frame, sequence);
                }
                PumpEvent::Work => {}
                PumpEvent::Closed => return Ok(()),
            }

            // The frames that are added next have not waited for that time.
            if state.busy_ms.load(Ordering::Relaxed) > 0 {
                self.pending.postpone(Duration::from_millis(state.busy_ms.swap(0, Ordering::Relaxed)));
            }
            self.pending.add(turn.drain(..));
            ready_at = loop {
                let bytes = match self.next_frame(window, counters) {
                    Ok(bytes) => bytes,
                    Err(ready_at) => break ready_at,
                };
                *has_sent = true;
                is_quiet = false;
                append(out, &bytes, sequence);
                if out.len() > WRITE_BYTES {
                    stream.write_all(out).await?;
                    out.clear();
                }
            };
            stream.write_all(out).await?;
            stream.flush().await?;
            out.clear();
        }
    }

    /// Takes the next frame to write, and charges it to the window. Frames that have waited too long are dropped.
    ///
    /// # Errors
    /// The time at which one will be ready, if that depends on time alone.
    fn next_frame(&mut self, window: &mut SendWindow, counters: &Counters) -> Result<Vec<u8>, Option<Instant>> {
        loop {
            let now = Instant::now();
            let mut frame = self.pending.next(window, now)?;
            self.state.release(frame.size());
            if now > frame.deadline {
                counters.dropped_late.add(1);
                continue;
            }
            let compresses = self.state.is_remote.load(Ordering::Relaxed);
            if compresses {
                self.state.release(self.pending.merge_into(&mut frame, window, now));
            }
            if frame.messages > 0 {
                debug_assert!(window.has_room(frame.charge()), "a frame for workers is sent only within the credit");
                window.note_sent(frame.charge());
            }
            if compresses {
                frame.bytes = compressed(frame.bytes);
                counters.zone_bytes.add(frame.bytes.len() as u64);
            }
            return Ok(frame.bytes);
        }
    }
}
