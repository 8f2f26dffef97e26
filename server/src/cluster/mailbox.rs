//! The messages that other threads send to a worker, and the mapping of partitions to workers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use replica::{
    Answer, Brief, ByteString, Context, Event, Failure, Incarnation, LargeWrites, Message, NodeId, PartitionId,
    Request, RequestId, Reservation,
};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_rustls::TlsAcceptor;

use crate::base::budget::Budget;
use crate::base::net::permit::ConnectionPermit;
use crate::cluster::ClusterState;
use crate::cluster::peer::CreditGuard;
use crate::cluster::peer::reader::Loan;
use crate::cluster::peer::transit::TransitDelay;
use crate::storage::disk::Progress;

impl ClusterState {
    /// Sends a request to the replicas, as a client's command does. Works from any thread and runtime.
    pub(crate) fn ask(&self, request: Request) -> impl Future<Output = Answer> + Send + use<> {
        let (waits, answer) = oneshot::channel();
        let worker = worker_of(request.partition, self.workers());
        self.send_to_worker(worker, ToWorker::AskFromOutside { request, waits });
        // A worker exits only with the process.
        async move { answer.await.unwrap_or(Answer::Failed(Failure::NotAnOwner)) }
    }
}

/// A message to a worker from another thread. The senders bound the queue: each connection limits its requests in
/// flight, and each peer link its queue.
pub(crate) enum ToWorker {
    /// An event for the replica core.
    Event(Event),
    /// A message from another node.
    Peer(FromPeer),
    /// Progress of the disk thread.
    Disk(Progress),
    /// A request of another worker's connection.
    Ask {
        /// The request.
        request: Request,
        /// The worker that waits.
        worker: usize,
        /// The id that the answer must carry.
        id: RequestId,
        /// The client id.
        client: Option<u64>,
    },
    /// A request from a thread that is not a worker.
    AskFromOutside {
        /// The request.
        request: Request,
        /// Receives the answer.
        waits: oneshot::Sender<Answer>,
    },
    /// The answer to a request that this worker forwarded.
    Answered {
        /// The request's id.
        id: RequestId,
        /// The answer.
        answer: Answer,
        /// The memory reserved for the answer until it is received.
        weight: Reservation,
    },
    /// A new connection, with its TLS acceptor, if any, and its permit.
    Accept(std::net::TcpStream, Option<TlsAcceptor>, ConnectionPermit),
    /// Mint under another incarnation.
    Reincarnate(Incarnation),
    /// The node is shutting down: stop, submit all writes to the disk and checkpoint them, then signal.
    HandOver(oneshot::Sender<()>),
    /// The node is about to stop: leave coordination to the next owners, and signal once the last deltas are sent.
    StopCoordinating(oneshot::Sender<()>),
    /// Reports when no other node needs this worker any more.
    AwaitSuccessors(oneshot::Sender<()>),
    /// One of many requests of a command that runs outside a worker's turn.
    AskWithin {
        /// The request.
        request: Request,
        /// Receives the answer.
        waits: oneshot::Sender<Answer>,
        /// The command's memory budget, which the answer is charged against.
        budget: Arc<Budget>,
    },
    /// A new connection on the Unix socket, with its permit.
    AcceptUnix(std::os::unix::net::UnixStream, ConnectionPermit),
    /// Evict these keys in turn until the node has room, and report how many were removed.
    Evict(Vec<(PartitionId, Vec<u8>)>, oneshot::Sender<usize>),
    /// A cross-slot job has ended: handle the requests that waited for these partitions.
    Release(Vec<PartitionId>),
    /// Requests of another worker's connections that may end with a brief. Their ids name that worker.
    Submit(Vec<(RequestId, Box<Request>)>),
    /// The results of such requests.
    Briefs(Vec<(RequestId, Brief)>),
    /// A connection from inside the process, which needs no password.
    AcceptOwn(std::os::unix::net::UnixStream),
    /// A connection of a simulator.
    AcceptSimulated(tokio::io::DuplexStream),
    /// Wait until the commands in flight have ended and their writes are queued for the disk. Then report the clocks of
    /// the partitions that have events here although this node does not serve them.
    Drain(oneshot::Sender<Vec<(PartitionId, Context)>>),
    /// Give the rooms the news of the core before the next tick, and then signal.
    TellRooms(oneshot::Sender<()>),
    /// Write the entries of the feeds with these prefixes from now on.
    Feeds(Vec<Vec<u8>>),
    /// Another node has been busy for this many more milliseconds.
    PeerBusy(NodeId, u64),
    /// Describe this node's copy of the key with this stored name.
    Describe(Vec<u8>, CopyReceiver),
    /// A connection of another worker, with its state.
    Adopt(Box<dyn std::any::Any + Send>),
    /// Read a peer's connection, in place of the network thread.
    Read(Loan),
}

/// Gets the encoded description of a copy, or `None` if its partition cannot be read now.
pub(super) type CopyReceiver = Box<dyn FnOnce(Option<ByteString>) + Send>;

/// The messages of one frame from another node.
pub(crate) struct FromPeer {
    pub(crate) from: NodeId,
    pub(crate) messages: Vec<Message>,
    /// Returns flow-control credit once all workers have processed the frame.
    pub(crate) credit_guard: Arc<CreditGuard>,
    pub(crate) arrival: FrameArrival,
}

/// The arrival of a frame.
#[derive(Clone, Copy)]
pub(crate) struct FrameArrival {
    pub(crate) at: Instant,
    pub(crate) delay: TransitDelay,
    /// This node's busy time until then.
    pub(crate) busy_ms: u64,
}

impl FrameArrival {
    /// Returns the time since the frame was sent.
    pub(crate) fn age(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.at) + self.delay.time
    }

    /// Returns the part of that time which counts against the timeouts of its requests.
    pub(crate) fn waited_ms(&self, now: Instant, node: &ClusterState) -> u64 {
        let allowed_ms = node.activity.busy_ms() - self.busy_ms;
        let queued_ms = now.saturating_duration_since(self.at).as_millis() as u64;
        queued_ms.saturating_sub(allowed_ms) + self.delay.time.as_millis() as u64
    }
}

/// Returns the index of the worker that serves a partition.
#[must_use]
pub(crate) fn worker_of(partition: PartitionId, workers: usize) -> usize {
    usize::from(partition.number()) % workers
}

/// The means to reach a worker.
pub(crate) struct WorkerHandle {
    pub(crate) inbox: UnboundedSender<ToWorker>,
    /// Whether its disk backlog is over the limit.
    pub(crate) is_busy: AtomicBool,
    pub(crate) large_writes: replica::LargeWrites,
}

impl ClusterState {
    /// Returns the number of workers.
    #[must_use]
    pub(crate) fn workers(&self) -> usize {
        self.workers.len()
    }

    /// Sends a worker a message.
    pub(crate) fn send_to_worker(&self, worker: usize, message: ToWorker) {
        if let Some(worker) = self.workers.get(worker) {
            // A worker ends only after the shutdown.
            let _ = worker.inbox.send(message);
        }
    }

    /// Sends an event to the replica core of every worker.
    pub(crate) fn send_to_workers(&self, event: &Event) {
        (0..self.workers()).for_each(|worker| self.send_to_worker(worker, ToWorker::Event(event.clone())));
    }

    /// Records whether a worker's disk backlog is over the limit.
    pub(crate) fn set_busy(&self, worker: usize, is_busy: bool) {
        if let Some(worker) = self.workers.get(worker) {
            worker.is_busy.store(is_busy, Ordering::Relaxed);
        }
    }

    /// Returns whether any worker's disk backlog is over the limit.
    #[must_use]
    pub(crate) fn is_busy(&self) -> bool {
        self.workers.iter().any(|worker| worker.is_busy.load(Ordering::Relaxed))
    }
}

impl ClusterState {
    #[inline]
    pub(crate) fn large_writes(&self, worker: usize) -> &LargeWrites {
        &self.workers[worker].large_writes
    }
}
