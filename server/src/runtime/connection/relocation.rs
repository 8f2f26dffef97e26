//! Moves a busy connection to an [active worker](crate::node::active_workers), between two commands.
//!
//! The task that accepted it stays behind with its permit, and unregisters the client when the connection ends.

use std::any::Any;
use std::io;
use std::sync::Arc;

use tokio::sync::oneshot;

use crate::clients::pubsub::Messages;
use crate::net::arrival::{Connected, Detached};
use crate::node::Node;
use crate::node::mailbox::ToWorker;
use crate::request::session::{PortableSession, Session};
use crate::runtime::connection::Connection;
use crate::runtime::worker::WorkerRef;

/// A connection looks for a better worker after this many reads. A move costs as much as a few commands.
const READS_PER_CHECK: u32 = 32;

/// The reason that a worker has stopped serving a connection.
pub(super) enum Left {
    Closed,
    /// It belongs on this worker.
    For(usize, PortableSession),
}

/// A connection on its way to another worker.
struct Relocated {
    socket: Detached,
    session: PortableSession,
    messages: Messages,
    /// Dropped when the connection ends.
    on_end: oneshot::Sender<()>,
}

impl Connection {
    /// Returns the worker that this connection should move to now, and its session.
    #[inline]
    pub(super) fn relocation(&mut self) -> Option<Left> {
        if self.reads < READS_PER_CHECK || !self.input.is_empty() || self.outbox.in_flight() > 0 {
            return None;
        }
        self.reads = 0;
        let worker = self.node.active_workers.worker_for(self.session.id);
        let is_at_rest = self.can_start() && self.outbox.ready_bytes() == 0 && !self.direct.awaits_flush();
        let is_ending = self.is_draining || self.is_at_eof;
        // A worker that runs a long command would hold the connection up.
        if worker == self.worker.index() || !is_at_rest || is_ending || self.node.activity.is_late(worker) {
            return None;
        }
        Some(Left::For(worker, self.session.to_portable()?))
    }
}

/// Serves a connection on this worker and on any later ones, until it closes.
pub(super) async fn serve_anywhere(
    stream: impl Connected,
    session: Session,
    messages: Messages,
    worker: WorkerRef,
    node: Arc<Node>,
) {
    let (on_end, ended) = oneshot::channel();
    serve_here(stream, session, messages, on_end, worker, node).await;
    let _ = ended.await;
}

/// Goes on with a connection that another worker has sent.
pub(super) async fn adopt(relocated: Box<dyn Any + Send>, worker: WorkerRef, node: Arc<Node>) -> io::Result<()> {
    let Ok(relocated) = relocated.downcast::<Relocated>() else { return Err(io::Error::other("it is no connection")) };
    let Relocated { socket, session, messages, on_end } = *relocated;
    let session = session.into_session();
    match socket {
        Detached::Tcp(socket) => {
            serve_here(tokio::net::TcpStream::from_std(socket)?, session, messages, on_end, worker, node).await;
        }
        Detached::Unix(socket) => {
            serve_here(tokio::net::UnixStream::from_std(socket)?, session, messages, on_end, worker, node).await;
        }
    }
    Ok(())
}

async fn serve_here<S: Connected>(
    mut stream: S,
    session: Session,
    mut messages: Messages,
    on_end: oneshot::Sender<()>,
    worker: WorkerRef,
    node: Arc<Node>,
) {
    let client = Arc::clone(&session.client);
    let left = tokio::select! {
        left = Connection::new(worker, Arc::clone(&node), session).run(&mut stream, &mut messages) => left,
        () = client.kill.notified() => Ok(Left::Closed),
    };
    let moved = left.and_then(|left| {
        if let Left::For(worker, session) = left {
            let relocated = Relocated { socket: stream.detach()?, session, messages, on_end };
            node.send_to_worker(worker, ToWorker::Adopt(Box::new(relocated)));
        }
        Ok(())
    });
    if let Err(why) = moved {
        tracing::debug!("connection {} ended: {why}", client.id);
    }
}
