//! Binds a node's listening sockets.

use std::fs::Permissions;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

use socket2::{Domain, SockAddr, Socket, Type};

use crate::config::ServeOptions;
use crate::error::Error;

/// The distance of the peer port from the client port.
const PEER_PORT_OFFSET: u16 = 10_000;
/// The listen backlog of each socket. The system has its own limit.
pub(super) const LISTEN_BACKLOG: i32 = 1_024;

/// Binds a port without listening, so that clients try other nodes instead of waiting while the records are opened. A
/// port that is being served fails here; of two nodes that start at once, one fails when it starts to listen.
pub(super) fn bind(address: SocketAddr) -> Result<TcpListener, Error> {
    bind_with(address, false)
}

/// As [`bind`], but an IPv6 address does not take the port of the IPv4 addresses too.
pub(super) fn bind_only(address: SocketAddr) -> Result<TcpListener, Error> {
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
pub(super) fn listen(options: &ServeOptions) -> Result<(TcpListener, TcpListener), Error> {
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
pub(super) fn bind_unix(path: &Path, mode: Option<u32>) -> Result<UnixListener, Error> {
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
