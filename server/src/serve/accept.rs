//! The start and end of a connection: socket options, the TLS handshake, and the client's registration with the node.

use std::net::SocketAddr;
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::access::User;
use crate::base::net::arrival::{self, Accepted, Connected};
use crate::base::net::tls::TLS_TIMEOUT;
use crate::pipeline::Host;
use crate::pipeline::clients::inbox::Messages;
use crate::pipeline::session::Session;
use crate::pipeline::worker::WorkerRef;
use crate::pubsub;
use crate::pubsub::subscriptions::share_subscriptions;
use crate::serve::relocation;

/// The TCP keepalive time, as in Redis.
const KEEPALIVE_TIME: Duration = Duration::from_secs(300);

/// Serves a new connection of any kind until it closes.
pub(crate) async fn accept_any(client: Accepted, worker: WorkerRef, node: Arc<Host>) {
    match client {
        Accepted::Tcp(stream, tls) => accept(stream, tls, worker, node).await,
        Accepted::Unix(stream) => {
            let path = node.options.unixsocket.as_deref().unwrap_or(Path::new("")).display().to_string();
            let address = format!("{}:0", path.replace(|it: char| it.is_whitespace() || it.is_control(), "_"));
            serve(stream, address.clone(), address, worker, node).await;
        }
        Accepted::Simulated(stream) => serve(stream, "simulated:0".to_owned(), String::new(), worker, node).await,
        Accepted::Relocated(connection) => {
            if let Err(why) = relocation::adopt(connection, worker, node).await {
                tracing::warn!("a connection could not move to another worker: {why}");
            }
        }
        Accepted::Own(stream) => {
            let (mut session, messages) = Session::new(&node, "rdb-file:0".to_owned(), String::new());
            session.user = User::internal();
            session.is_authenticated = true;
            session.client.set_login(None);
            session.touches_keys = false;
            session.is_for_rdb_file = true;
            session.client.spare(true);
            serve_session(stream, session, messages, worker, node).await;
        }
    }
}

/// Serves a new connection until it closes, over TLS if an acceptor is given.
pub(crate) async fn accept(stream: TcpStream, tls: Option<TlsAcceptor>, worker: WorkerRef, node: Arc<Host>) {
    let peer = address_text(stream.peer_addr());
    let local = address_text(stream.local_addr());
    // These options are best effort: without them a connection is slower, or a dead client is noticed later.
    let _ = stream.set_nodelay(true);
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_TIME).with_interval(KEEPALIVE_TIME / 3);
    let _ = SockRef::from(&stream).set_tcp_keepalive(&keepalive);
    arrival::enable_timestamps(&stream);
    let Some(tls) = tls else { return serve(stream, peer, local, worker, node).await };
    match timeout(TLS_TIMEOUT, tls.accept(stream)).await {
        Ok(Ok(stream)) => serve(stream, peer, local, worker, node).await,
        Ok(Err(why)) => tracing::info!("TLS handshake with a client at {peer} failed: {why}"),
        Err(_) => tracing::info!("TLS handshake with a client at {peer} timed out"),
    }
}

fn address_text(address: std::io::Result<SocketAddr>) -> String {
    match address {
        Ok(address) => address.to_string(),
        Err(_) => "?".to_owned(),
    }
}

async fn serve(stream: impl Connected, peer: String, local: String, worker: WorkerRef, node: Arc<Host>) {
    let (session, messages) = Session::new(&node, peer, local);
    serve_session(stream, session, messages, worker, node).await;
}

/// Registers a client with the node for as long as its connection runs.
async fn serve_session(
    stream: impl Connected,
    session: Session,
    messages: Messages,
    worker: WorkerRef,
    node: Arc<Host>,
) {
    let id = session.id;
    let client = Arc::clone(&session.client);
    client.note_socket(stream.socket().map(TcpStream::as_raw_fd));
    node.clients.enter(&client);
    relocation::serve_anywhere(stream, session, messages, worker, Arc::clone(&node)).await;
    node.clients.leave(id);
    pubsub::state(&node).channels.forget(id);
    share_subscriptions(&node);
    pubsub::state(&node).monitors.forget(id);
    pubsub::state(&node).tracking.leave(id);
}
