//! The network thread: peer links, liveness, joining, and the client listeners.
//!
//! It executes no command, so a node answers its peers however long a command takes.

use std::io::Write as _;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::UnixListener;
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock, mpsc};
use std::time::Duration;

use replica::NodeId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::runtime::Builder;
use tokio::sync::Semaphore;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::LocalSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::access::Load;
use crate::admin::settings::change::impossible_quorum;
use crate::admin::users::apply_own_users;
use crate::backup;
use crate::base::drain::Stage;
use crate::base::error::Error;
use crate::base::net::tls::Duplex;
use crate::base::os::file_limit;
use crate::cluster::mailbox::ToWorker;
use crate::cluster::ready::{CONTACT_POLL_TIME, wait_for_contact, wait_for_decisions};
use crate::cluster::seeds::{self, Found};
use crate::cluster::{dial, discover, listen, rejoin};
use crate::pipeline::Host;
use crate::pipeline::worker::shards::AbortOnPanic;
use crate::serve::{membership, tasks};

/// The error for a remote client when no password is set.
const DENIED: &[u8] = b"-DENIED this node has no password, so it accepts local connections only: \
    start it with --requirepass, or with --unprotected\r\n";
/// The error for a client above `maxclients`.
const FULL: &[u8] = b"-ERR max number of clients reached\r\n";
/// How many refused connections are kept open until they have read the error, and for how long. Closing a socket with
/// unread input resets it, which discards the error.
static LINGERING: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(file_limit::for_others(64)));
const LINGER_TIME: Duration = Duration::from_secs(1);

/// A listener for clients.
enum Listener {
    /// With whether it takes TLS.
    Tcp(tokio::net::TcpListener, bool),
    Unix(tokio::net::UnixListener),
}

/// The sockets and addresses that the network thread takes over.
pub(crate) struct Network {
    /// The listeners for clients, each with whether it takes TLS.
    pub(crate) clients: Vec<(TcpListener, bool)>,
    pub(crate) unix: Option<UnixListener>,
    pub(crate) peers: TcpListener,
    pub(crate) link_requests: UnboundedReceiver<(NodeId, SocketAddr)>,
    /// The previous incarnation's advertised address, if it differs.
    pub(crate) moved_from: Option<SocketAddr>,
}

/// Starts the thread, and returns once the node has found its cluster.
pub(crate) fn start_thread(node: &Arc<Host>, network: Network) -> Result<(), Error> {
    let runtime = Builder::new_current_thread().enable_all().build().map_err(Error::Thread)?;
    let (started, start) = mpsc::channel();
    let own = Arc::clone(node);
    let body = move || {
        let _abort_on_panic = AbortOnPanic;
        // The tasks that are left at the end are dropped within the runtime.
        let _runtime = runtime.enter();
        LocalSet::new().block_on(&runtime, async {
            let result = start_tasks(&own, network).await;
            let has_started = result.is_ok();
            // The receiver waits for this.
            let _ = started.send(result);
            if has_started {
                // As a task of its own, the stop is not polled for each frame.
                let _ = tokio::task::spawn_local(own.threads.stopped()).await;
            }
        });
    };
    node.threads.spawn(std::thread::Builder::new().name("network".to_owned()), body)?;
    start.recv().unwrap_or(Ok(()))
}

async fn start_tasks(node: &Arc<Host>, network: Network) -> Result<(), Error> {
    let Network { clients, unix, peers, link_requests, moved_from } = network;
    let tcp = |(listener, uses_tls)| tokio::net::TcpListener::from_std(listener).map(|it| Listener::Tcp(it, uses_tls));
    let unix = unix.map(|listener| tokio::net::UnixListener::from_std(listener).map(Listener::Unix));
    let listeners: Vec<Listener> =
        clients.into_iter().map(tcp).chain(unix).collect::<Result<_, _>>().map_err(Error::Thread)?;
    let peers = tokio::net::TcpListener::from_std(peers).map_err(Error::Thread)?;
    tokio::task::spawn_local(listen::accept(peers, node.handle()));
    // The others would admit it by the members' key, and it would serve their keys to anybody.
    if node.acl.has_lost_its_password() && node.view().members.current().count() > 1 {
        let why = "this member had a password at its last start: give it again, or remove it on purpose with an ACL file that has \
            `user default on nopass ~* &* +@all`";
        return Err(Error::Setting("--requirepass".to_owned(), why.to_owned()));
    }
    // No link opens before this, because a link makes the node a member at its new address.
    rejoin::check_seeds(node, moved_from).await?;
    tokio::task::spawn_local(dial::keep_links(link_requests, node.handle()));
    tasks::start_on_network(node);
    tokio::task::spawn_local(discover::find_silent_members(node.handle(), moved_from));
    if node.options.join.is_some() {
        join(node).await?;
    }
    let node = Arc::clone(node);
    tokio::task::spawn_local(async move {
        wait_for_contact(&node).await;
        wait_for_decisions(&node).await;
        apply_users_of_flags(&node).await;
        if let Some(why) = impossible_quorum(&node, node.view().members.replicas()) {
            tracing::error!("{why}");
        }
        while backup::state(&node).is_loading.load(Ordering::Relaxed) {
            tokio::time::sleep(CONTACT_POLL_TIME).await;
        }
        let files = file_limit::for_clients();
        let wanted = node.config.max_clients.get();
        if files < wanted {
            tracing::warn!(
                "accepting at most {files} clients, not {wanted} (maxclients): allow more open files (ulimit -n, LimitNOFILE=)"
            );
        }
        node.membership.has_started.send_replace(true);
        for port in listeners {
            tokio::task::spawn_local(accept_until_drained(port, Arc::clone(&node)));
        }
    });
    Ok(())
}

/// Applies a new `--requirepass` or ACL file before any client is served.
async fn apply_users_of_flags(node: &Arc<Host>) {
    if let Err(why) = apply_own_users(node, Load::Changes) {
        tracing::error!("cannot apply the new --requirepass or ACL file: {why}");
        std::process::exit(1);
    }
    node.exchange_metadata().await;
    let hidden = node.acl.with_hidden_passwords();
    if !hidden.is_empty() {
        tracing::warn!(
            "--requirepass or the ACL file is outdated: commands have changed or removed the users {hidden:?}"
        );
    }
}

/// Finds a node at one of the `--join` addresses. An existing member does not need it: other members may return first, or the
/// address may now be its own.
async fn join(node: &Arc<Host>) -> Result<(), Error> {
    let peers_alive = async {
        while node.is_yet_to_join() || node.view().alive.len() < 2 {
            tokio::time::sleep(CONTACT_POLL_TIME).await;
        }
    };
    let may_start_alone = node.config.ready_alone.get() > 0 && node.view().members.nodes.len() > 1;
    tokio::select! {
        found = seeds::find(node) => match found {
            Ok(found) => {
                if let Some(node_file) = node.storage.node_file.as_ref().filter(|_| node.membership.join.is_first) {
                    let forgotten = node_file.forget_one_slot();
                    forgotten.map_err(|why| Error::Directory(node.options.data.clone(), why))?;
                }
                match found {
                    Found::Member(other, address) => node.peers.connect(other, address, node.now_ms()),
                    Found::NoCluster => membership::found_cluster(node)?,
                    Found::OwnCluster => {}
                }
            }
            Err(why) if !matches!(why, Error::IdInUse(..)) && node.view().members.nodes.len() > 1 => {
                tracing::warn!("{why}: starting with the members that this node already knows");
            }
            Err(why) => return Err(why),
        },
        () = peers_alive => {}
        () = tokio::time::sleep(Duration::from_millis(replica::SILENCE_MS)), if may_start_alone => {}
    }
    Ok(())
}

/// Accepts clients until shutdown, then closes the port.
async fn accept_until_drained(port: Listener, node: Arc<Host>) {
    let _guard = node.drain.listener_guard(); // longer than the listener
    tokio::select! {
        () = accept(&port, Arc::clone(&node)) => {}
        () = node.drain.reached(Stage::Closing) => {}
    }
    if let (Listener::Unix(_), Some(path)) = (&port, &node.options.unixsocket) {
        // The next start replaces a file that is left.
        let _ = std::fs::remove_file(path);
    }
    drop(port);
}

/// Sends an error to a refused client, best effort, and closes the connection.
async fn refuse_client(stream: TcpStream, tls: Option<TlsAcceptor>, why: &[u8]) {
    let Ok(_permit) = LINGERING.try_acquire() else {
        let _ = stream.into_std().and_then(|mut stream| stream.write(why));
        return;
    };
    let send = async {
        match tls {
            Some(tls) => send_and_close(tls.accept(stream).await?, why).await,
            None => send_and_close(stream, why).await,
        }
    };
    let _ = timeout(LINGER_TIME, send).await;
}

async fn send_and_close(mut stream: impl Duplex, why: &[u8]) -> std::io::Result<()> {
    stream.write_all(why).await?;
    stream.shutdown().await?;
    while stream.read(&mut [0; 1024]).await? > 0 {}
    Ok(())
}

/// Assigns connections to the workers round-robin.
async fn accept(port: &Listener, node: Arc<Host>) {
    let files = file_limit::for_clients();
    let acquire = |from: &dyn std::fmt::Display| {
        let permit = node.clients.try_permit(node.config.max_clients.get().min(files));
        if permit.is_none() {
            tracing::warn!("a client at {from} was refused: too many clients are connected (maxclients)");
            node.stats.count_refused_client();
        }
        permit
    };
    let refuse = |stream, tls, why| {
        tokio::task::spawn_local(refuse_client(stream, tls, why));
        Ok(None)
    };
    for worker in (0..node.workers()).cycle() {
        // A stream is converted so that it can move to the runtime of the worker that serves it.
        let accepted = match port {
            Listener::Tcp(listener, uses_tls) => listener.accept().await.and_then(|(stream, from)| {
                let tls = uses_tls.then(|| node.certificates.for_clients()).flatten();
                if node.is_closed_to(from.ip()) {
                    tracing::warn!(
                        "a client at {from} was refused: no password is set, and --unprotected was not given"
                    );
                    return refuse(stream, tls, DENIED);
                }
                let Some(permit) = acquire(&from) else { return refuse(stream, tls, FULL) };
                Ok(Some(ToWorker::Accept(stream.into_std()?, tls, permit)))
            }),
            Listener::Unix(listener) => listener.accept().await.and_then(|(stream, _)| {
                let mut stream = stream.into_std()?;
                match acquire(&"the Unix socket") {
                    Some(permit) => Ok(Some(ToWorker::AcceptUnix(stream, permit))),
                    None => stream.write(FULL).map(|_| None),
                }
            }),
        };
        match accepted {
            Ok(message) => message.into_iter().for_each(|message| node.send_to_worker(worker, message)),
            Err(why) => {
                tracing::warn!("a connection could not be accepted: {why}");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}
