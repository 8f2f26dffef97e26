//! Moves a busy connection to an [active worker](crate::pipeline::worker::active), between two commands.
//!
//! The task that accepted it stays behind with its permit, and unregisters the client when the connection ends.

use std::any::Any;
use std::io;
use std::sync::Arc;

use tokio::sync::oneshot;

use crate::base::net::arrival::{Connected, Detached};
use crate::cluster::mailbox::ToWorker;
use crate::pipeline::Host;
use crate::pipeline::clients::inbox::Messages;
use crate::pipeline::session::{PortableSession, Session};
use crate::pipeline::worker::WorkerRef;
use crate::serve::connection;

/// The reason that a worker has stopped serving a connection.
pub(crate) enum Left {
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

/// Serves a connection on this worker and on any later ones, until it closes.
pub(super) async fn serve_anywhere(
    stream: impl Connected,
    session: Session,
    messages: Messages,
    worker: WorkerRef,
    node: Arc<Host>,
) {
    let (on_end, ended) = oneshot::channel();
    serve_here(stream, session, messages, on_end, worker, node).await;
    let _ = ended.await;
}

/// Goes on with a connection that another worker has sent.
pub(crate) async fn adopt(relocated: Box<dyn Any + Send>, worker: WorkerRef, node: Arc<Host>) -> io::Result<()> {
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
    node: Arc<Host>,
) {
    let client = Arc::clone(&session.client);
    let left = tokio::select! {
        left = connection::run(&mut stream, session, &mut messages, &worker, &node) => left,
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
