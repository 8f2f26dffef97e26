//! What a node's first worker drives beside its core: the links to other nodes, and the doors for clients.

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

/// What a client of another machine is told where it may not be.
const DENIED: &[u8] = b"-DENIED this node asks for no password and so takes connections of its own machine only: \
    start it with --requirepass, or with --unprotected\r\n";
/// What a client is told that is one too many.
const FULL: &[u8] = b"-ERR max number of clients reached\r\n";
/// How many of those are listened to until they have read it, and for how long: a connection that ends while something it
/// has sent is unread takes back what it was told.
const LINGERING: usize = 64;
const LINGER_TIME: Duration = Duration::from_secs(1);

/// What the first worker's thread drives beside its core.
pub(crate) struct Network {
    pub(crate) clients: TcpListener,
    /// The listener for clients that come by TLS.
    pub(crate) secret: Option<TcpListener>,
    pub(crate) peers: TcpListener,
    pub(crate) wanted: UnboundedReceiver<(NodeId, SocketAddr)>,
    pub(crate) peer_address: SocketAddr,
    /// Where others reached it in its last run, if that was elsewhere.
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
                Err(why) => tracing::error!("no client can come by TLS: {why}"),
            }
        }
        accept_until_drained(clients, false, node).await;
    });
    Ok(())
}

/// Finds somebody at the place of `--join`. A node that has been a member needs nobody there: others may be back before
/// that one, or the place be its own by now.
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
                tracing::warn!("{why}: the node starts with those that it knows");
            }
            Err(why) => return Err(why),
        },
        () = hears_others => {}
    }
    Ok(())
}

/// Takes clients until the node ends; then the port is closed.
async fn accept_until_drained(listener: tokio::net::TcpListener, by_tls: bool, node: Arc<Node>) {
    let _door = Drain::door(&node); // longer than the listener
    tokio::select! {
        () = accept(listener, by_tls, Arc::clone(&node)) => {}
        () = node.drain.reached(Stage::Closing) => {}
    }
}

/// Says why to whoever may not come in, and lets go of him. Whether it gets there or not, the connection ends.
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

/// Deals connections out to the workers in turn.
async fn accept(listener: tokio::net::TcpListener, by_tls: bool, node: Arc<Node>) {
    let (mut next, lingering) = (0, Arc::new(Semaphore::new(LINGERING)));
    let (files, wanted) = (file_limit::for_clients(), node.config.max_clients.get());
    if files < wanted && !by_tls {
        tracing::warn!(
            "{files} clients are taken, not {wanted} (maxclients): allow more open files (ulimit -n, LimitNOFILE=)"
        );
    }
    loop {
        match listener.accept().await {
            Ok((stream, from)) if node.is_closed_to(from.ip()) => {
                tracing::warn!(
                    "a client at {from} was refused: no password is asked for, and --unprotected was not given"
                );
                drop(tokio::task::spawn_local(turn_away(stream, DENIED, Arc::clone(&lingering))));
            }
            Ok((stream, from)) => match node.clients.seat(node.config.max_clients.get().min(files)) {
                Some(seat) => match stream.into_std() {
                    // A connection belongs to the runtime of the worker that serves it, not of the one that accepted it.
                    Ok(stream) => {
                        let tls = by_tls.then(|| node.certificates.for_clients()).flatten();
                        node.tell(next, ToWorker::Accept(stream, tls, seat));
                    }
                    Err(why) => tracing::warn!("a connection could not be handed over: {why}"),
                },
                None => {
                    tracing::warn!("a client at {from} was refused: as many are connected as may be (maxclients)");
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
