//! The messages that other threads send to a worker, and the mapping of partitions to workers.

use std::sync::Arc;
use std::time::Instant;

use replica::{Answer, Event, Failure, Incarnation, Message, NodeId, PartitionId, Request, RequestId, Reservation};
use tokio::sync::oneshot;
use tokio_rustls::TlsAcceptor;

use crate::clients::ConnectionPermit;
use crate::node::Node;
use crate::node::budget::Budget;
use crate::peer::CreditGuard;
use crate::peer::transit::HeldUp;
use crate::storage::disk::Progress;

impl Node {
    /// Asks the replicas, as a client's command does; from any thread and runtime.
    pub fn ask(&self, request: Request) -> impl Future<Output = Answer> + Send + use<> {
        let (waits, answer) = oneshot::channel();
        let worker = worker_of(request.partition, self.workers());
        self.tell(worker, ToWorker::AskFromOutside { request, waits });
        // A worker ends only with the process.
        async move { answer.await.unwrap_or(Answer::Failed(Failure::NotAnOwner)) }
    }
}

/// What reaches a worker from other threads. Bounded by what sends it: each connection has a limited number of
/// requests under way, each peer link a limited queue.
pub enum ToWorker {
    /// For the replica core.
    Event(Event),
    /// From another node.
    Peer(FromPeer),
    /// From the disk thread.
    Disk(Progress),
    /// A request of another worker's connection.
    Ask {
        /// The request.
        request: Request,
        /// The worker that waits.
        worker: usize,
        /// What the answer must name.
        id: RequestId,
        /// The number of the connection.
        client: Option<u64>,
    },
    /// A request of somebody outside the workers.
    AskFromOutside {
        /// The request.
        request: Request,
        /// Who waits.
        waits: oneshot::Sender<Answer>,
    },
    /// The answer to a request this worker has passed on.
    Answered {
        /// Which request.
        id: RequestId,
        /// What came of it.
        answer: Answer,
        /// What it holds until it is taken.
        weight: Reservation,
    },
    /// A new connection, by TLS or not, and its place.
    Accept(std::net::TcpStream, Option<TlsAcceptor>, ConnectionPermit),
    /// Mint under another incarnation.
    Reincarnate(Incarnation),
    /// The node ends: hand everything to the disk, and say so.
    HandOver(oneshot::Sender<()>),
    /// One of many requests of a command that runs outside a worker's turn.
    AskWithin {
        /// The request.
        request: Request,
        /// Receives the answer.
        waits: oneshot::Sender<Answer>,
        /// The command's memory budget, which the answer is charged against.
        budget: Arc<Budget>,
    },
}

/// A message from another node.
pub struct FromPeer {
    pub(crate) from: NodeId,
    pub(crate) message: Box<Message>,
    /// It has to hear when this is dealt with.
    pub(crate) owed: CreditGuard,
    /// Since when it waits here.
    pub(crate) since: Instant,
    pub(crate) held_up: HeldUp,
}

/// The worker that has a partition.
#[must_use]
pub fn worker_of(partition: PartitionId, workers: usize) -> usize {
    usize::from(partition.number()) % workers
}
