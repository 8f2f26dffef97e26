//! Binds a node's listening sockets.

use std::fs::Permissions;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use socket2::{Domain, SockAddr, SockRef, Socket, Type};

use crate::base::config::ServeOptions;
use crate::base::error::Error;
use crate::base::net::address::Place;
use crate::base::net::tls::Certificates;
use crate::serve::http::Listener;

/// The distance of the peer port from the client port.
const PEER_PORT_OFFSET: u16 = 10_000;
/// The listen backlog of each socket. The system has its own limit.
const LISTEN_BACKLOG: i32 = 1_024;

/// A node's sockets.
pub(super) struct Sockets {
    /// The listeners for clients, each with whether it takes TLS.
    pub(crate) clients: Vec<(TcpListener, bool)>,
    pub(super) unix: Option<UnixListener>,
    pub(crate) peers: TcpListener,
    pub(super) http: Vec<Listener<TcpListener>>,
    pub(crate) addresses: Addresses,
}

/// The addresses that a node has bound, and those that it tells others.
#[derive(Clone, Copy)]
pub(crate) struct Addresses {
    pub(super) client: SocketAddr,
    pub(crate) tls: Option<SocketAddr>,
    pub(super) http: Option<SocketAddr>,
    pub(super) https: Option<SocketAddr>,
    pub(crate) sync: Option<SocketAddr>,
    pub(super) sentinel: Option<SocketAddr>,
    pub(super) advertised_client: SocketAddr,
    pub(super) advertised_peer: SocketAddr,
}

impl Sockets {
    /// Binds the TCP ports, and loads the certificates for those with TLS.
    pub(super) fn bind(options: &ServeOptions) -> Result<(Self, Certificates), Error> {
        let address = |listener: &TcpListener| listener.local_addr().map_err(|why| Error::Listen(options.listen, why));
        let (plain, peers) = bind_plain_and_peer(options)?;
        let http = options.http.map(bind).transpose()?;
        let certificates = Certificates::new(&options.tls)?;
        let tls = options.tls.tls_listen.map(bind).transpose()?;
        let sync = options.sync.sync_listen.map(bind).transpose()?;
        let https = options.tls.https.map(bind).transpose()?;
        let sentinel = options.sentinel_listen.map(bind).transpose()?;
        let plain_port = options.has_plain_port().then_some((&plain, false));
        let tls_port = tls.as_ref().filter(|_| options.tls_port.is_some()).map(|listener| (listener, true));
        let mut clients = Vec::new();
        for (first, uses_tls) in plain_port.into_iter().chain(tls_port) {
            for host in options.extra_hosts() {
                clients.push((bind_only(SocketAddr::new(host, address(first)?.port()))?, uses_tls));
            }
        }
        let (advertised_client, advertised_peer) = advertised(options, address(&plain)?, address(&peers)?)?;
        let addresses = Addresses {
            client: address(&plain)?,
            tls: tls.as_ref().map(address).transpose()?,
            http: http.as_ref().map(address).transpose()?,
            sync: sync.as_ref().map(address).transpose()?,
            https: https.as_ref().map(address).transpose()?,
            sentinel: sentinel.as_ref().map(address).transpose()?,
            advertised_client,
            advertised_peer,
        };
        clients.extend(options.has_plain_port().then_some((plain, false)));
        clients.extend(sentinel.map(|listener| (listener, tls.is_some())));
        clients.extend(tls.map(|listener| (listener, true)));
        let mut http =
            Vec::from_iter(http.map(|listener| Listener { listener, uses_tls: false, is_for_devices: false }));
        http.extend(https.map(|listener| Listener { listener, uses_tls: true, is_for_devices: false }));
        http.extend(sync.map(|listener| Listener { listener, uses_tls: false, is_for_devices: true }));
        Ok((Self { clients, unix: None, peers, http, addresses }, certificates))
    }

    /// Starts to listen on all sockets. Connections wait in the backlog until the workers run.
    pub(crate) fn listen(&mut self, options: &ServeOptions) -> Result<(), Error> {
        self.unix = options.unixsocket.as_deref().map(|path| bind_unix(path, options.unixsocketperm)).transpose()?;
        let clients = self.clients.iter().map(|(listener, _)| listener);
        for socket in clients.chain([&self.peers]).chain(self.http.iter().map(|http| &http.listener)) {
            let address = socket.local_addr().map_err(|why| Error::Listen(options.listen, why))?;
            SockRef::from(socket).listen(LISTEN_BACKLOG).map_err(|why| Error::Listen(address, why))?;
        }
        Ok(())
    }
}

/// Binds a port without listening, so that clients try other nodes instead of waiting while the records are opened. A
/// port that is being served fails here; of two nodes that start at once, one fails when it starts to listen.
fn bind(address: SocketAddr) -> Result<TcpListener, Error> {
    bind_with(address, false)
}

/// As [`bind`], but an IPv6 address does not take the port of the IPv4 addresses too.
fn bind_only(address: SocketAddr) -> Result<TcpListener, Error> {
    bind_with(address, address.is_ipv6())
}

fn bind_with(address: SocketAddr, is_only_v6: bool) -> Result<TcpListener, Error> {
    let bound = || {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        if is_only_v6 {
            socket.set_only_v6(true)?;
        }
        socket.set_reuse_address(true)?;
        socket.set_nonblocking(true)?;
        socket.bind(&address.into())?;
        Ok(socket.into())
    };
    bound().map_err(|why| Error::Listen(address, why))
}

/// Binds the ports for clients and for other nodes.
fn bind_plain_and_peer(options: &ServeOptions) -> Result<(TcpListener, TcpListener), Error> {
    let clients = if options.extra_hosts().next().is_some() { bind_only } else { bind }(options.listen)?;
    let peer = match (options.peer_listen, options.listen.port()) {
        (Some(address), _) => address,
        (None, 0) => options.listen,
        (None, port) => {
            let port = port.checked_add(PEER_PORT_OFFSET).ok_or(Error::PeerPort(port))?;
            SocketAddr::new(options.listen.ip(), port)
        }
    };
    Ok((clients, bind(peer)?))
}

/// Listens on a Unix socket. It replaces one that no process listens on any more. A `mode` of 0 is none.
fn bind_unix(path: &Path, mode: Option<u32>) -> Result<UnixListener, Error> {
    let bound = || {
        let is_socket = path.symlink_metadata().is_ok_and(|file| file.file_type().is_socket());
        if is_socket && UnixStream::connect(path).is_err_and(|why| why.kind() == ErrorKind::ConnectionRefused) {
            std::fs::remove_file(path)?;
        }
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        socket.set_nonblocking(true)?;
        socket.bind(&SockAddr::unix(path)?)?;
        if let Some(mode) = mode.filter(|mode| *mode > 0) {
            std::fs::set_permissions(path, Permissions::from_mode(mode))?;
        }
        socket.listen(LISTEN_BACKLOG).map(|()| socket.into())
    };
    bound().map_err(|why: std::io::Error| Error::Setting(format!("--unixsocket {}", path.display()), why.to_string()))
}

/// Returns the addresses advertised to clients and to other nodes.
fn advertised(
    options: &ServeOptions,
    clients: SocketAddr,
    peers: SocketAddr,
) -> Result<(SocketAddr, SocketAddr), Error> {
    let resolve = |address: &Place, port: u16| {
        let address = address.or_port(port);
        address.resolve().map_err(|why| Error::Unresolved(address.to_string(), why))
    };
    let for_clients = options.advertise.as_ref().map_or(Ok(clients), |address| resolve(address, clients.port()))?;
    let for_peers = match (&options.peer_advertise, &options.advertise) {
        (Some(address), _) => resolve(address, peers.port())?,
        (None, Some(_)) => SocketAddr::new(for_clients.ip(), peers.port()),
        (None, None) => peers,
    };
    // A wildcard is fine for clients: they use the address that they connected to.
    if options.join.is_some() && for_peers.ip().is_unspecified() {
        return Err(Error::NowhereToReach(for_peers));
    }
    Ok((for_clients, for_peers))
}
