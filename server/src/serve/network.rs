//! The network tasks on a node's first worker: peer links, joining, and the client listeners.

use std::io::Write as _;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use replica::NodeId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::timeout;

use crate::error::Error;
use crate::net::address::Place;
use crate::node::Node;
use crate::node::drain::{Drain, Stage};
use crate::node::mailbox::ToWorker;
use crate::node::ready::{CONTACT_TIME, wait_for_contact, wait_for_decisions};
use crate::os::file_limit;
use crate::runtime::{dial, listen};
use crate::serve::tasks;

/// The error for a remote client when no password is set.
const DENIED: &[u8] = b"-DENIED this node has no password, so it accepts local connections only: \
    start it with --requirepass, or with --unprotected\r\n";
/// The error for a client above `maxclients`.
const FULL: &[u8] = b"-ERR max number of clients reached\r\n";
/// How many refused connections are kept open until they have read the error, and for how long. Closing a socket with
/// unread input resets it, which discards the error.
const MAX_LINGERING: usize = 64;
const LINGER_TIME: Duration = Duration::from_secs(1);

/// The sockets and addresses that the first worker takes over.
pub(crate) struct Network {
    pub(crate) clients: TcpListener,
    /// The listener for TLS clients.
    pub(crate) secret: Option<TcpListener>,
    pub(crate) peers: TcpListener,
    pub(crate) wanted: UnboundedReceiver<(NodeId, SocketAddr)>,
    pub(crate) peer_address: SocketAddr,
    /// The previous incarnation's advertised address, if it differs.
    pub(crate) moved_from: Option<SocketAddr>,
}

pub(crate) async fn start_network(node: &Arc<Node>, network: Network) -> Result<(), Error> {
    let Network { clients, secret, peers, wanted, peer_address, moved_from } = network;
    let clients = tokio::net::TcpListener::from_std(clients).map_err(Error::Thread)?;
    let peers = tokio::net::TcpListener::from_std(peers).map_err(Error::Thread)?;
    tokio::task::spawn_local(listen::accept(peers, Arc::clone(node)));
    tokio::task::spawn_local(dial::keep_links(wanted, Arc::clone(node), peer_address));
    tasks::start_on_worker(node);
    if let Some(place) = &node.options.join {
        join(place, node, peer_address).await?;
    }
    if let Some(before) = moved_from.filter(|before| !before.ip().is_unspecified()) {
        tokio::task::spawn_local(dial::look_for_successor(before, Arc::clone(node), peer_address));
    }
    let node = Arc::clone(node);
    tokio::task::spawn_local(async move {
        wait_for_contact(&node).await;
        wait_for_decisions(&node).await;
        if let Some(listener) = secret {
            match tokio::net::TcpListener::from_std(listener) {
                Ok(listener) => {
                    let accepts = accept_until_drained(listener, true, Arc::clone(&node));
                    drop(tokio::task::spawn_local(accepts));
                }
                Err(why) => tracing::error!("cannot accept TLS clients: {why}"),
            }
        }
        accept_until_drained(clients, false, node).await;
    });
    Ok(())
}

/// Finds the node at the `--join` address. An existing member does not need it: other members may return first, or the
/// address may now be its own.
async fn join(place: &Place, node: &Node, own: SocketAddr) -> Result<(), Error> {
    let hears_others = async {
        while node.is_yet_to_join() || node.view().alive.len() < 2 {
            tokio::time::sleep(CONTACT_TIME).await;
        }
    };
    tokio::select! {
        found = dial::find(place, node, own) => match found {
            Ok((other, address)) => {
                if let Some(node_file) = node.node_file.as_ref().filter(|_| node.joins_afresh) {
                    let forgotten = node_file.forget_one_slot();
                    forgotten.map_err(|why| Error::Directory(node.options.data.clone(), why))?;
                }
                node.peers.connect(other, address, node.now_ms());
            }
            Err(why) if !matches!(why, Error::IdInUse(..)) && node.view().members.nodes.len() > 1 => {
                tracing::warn!("{why}: starting with the members that this node already knows");
            }
            Err(why) => return Err(why),
        },
        () = hears_others => {}
    }
    Ok(())
}

/// Accepts clients until shutdown, then closes the port.
async fn accept_until_drained(listener: tokio::net::TcpListener, by_tls: bool, node: Arc<Node>) {
    let _door = Drain::door(&node); // longer than the listener
    tokio::select! {
        () = accept(listener, by_tls, Arc::clone(&node)) => {}
        () = node.drain.reached(Stage::Closing) => {}
    }
}

/// Sends an error to a refused client, best effort, and closes the connection.
async fn turn_away(mut stream: TcpStream, why: &[u8], lingering: Arc<Semaphore>) {
    let Ok(_one_of_few) = lingering.try_acquire() else {
        let _ = stream.into_std().and_then(|mut stream| stream.write(why));
        return;
    };
    let said = async {
        stream.write_all(why).await?;
        stream.shutdown().await?;
        while stream.read(&mut [0; 1024]).await? > 0 {}
        Ok::<_, std::io::Error>(())
    };
    let _ = timeout(LINGER_TIME, said).await;
}

/// Assigns connections to the workers round-robin.
async fn accept(listener: tokio::net::TcpListener, by_tls: bool, node: Arc<Node>) {
    let (mut next, lingering) = (0, Arc::new(Semaphore::new(MAX_LINGERING)));
    let (files, wanted) = (file_limit::for_clients(), node.config.max_clients.get());
    if files < wanted && !by_tls {
        tracing::warn!(
            "accepting at most {files} clients, not {wanted} (maxclients): allow more open files (ulimit -n, LimitNOFILE=)"
        );
    }
    loop {
        match listener.accept().await {
            Ok((stream, from)) if node.is_closed_to(from.ip()) => {
                tracing::warn!("a client at {from} was refused: no password is set, and --unprotected was not given");
                drop(tokio::task::spawn_local(turn_away(stream, DENIED, Arc::clone(&lingering))));
            }
            Ok((stream, from)) => match node.clients.seat(node.config.max_clients.get().min(files)) {
                Some(seat) => match stream.into_std() {
                    // Convert it so that it can move to the runtime of the worker that serves it.
                    Ok(stream) => {
                        let tls = by_tls.then(|| node.certificates.for_clients()).flatten();
                        node.tell(next, ToWorker::Accept(stream, tls, seat));
                    }
                    Err(why) => tracing::warn!("cannot hand a connection to a worker: {why}"),
                },
                None => {
                    tracing::warn!("a client at {from} was refused: too many clients are connected (maxclients)");
                    node.stats.refuse_client();
                    drop(tokio::task::spawn_local(turn_away(stream, FULL, Arc::clone(&lingering))));
                }
            },
            Err(why) => {
                tracing::warn!("a connection could not be accepted: {why}");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        next = (next + 1) % node.workers();
    }
}
