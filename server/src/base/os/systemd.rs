//! Notifies systemd (`Type=notify`) that the node is ready or is stopping.
//!
//! The socket's name is in `NOTIFY_SOCKET`. Without it, nothing is sent.

use std::os::unix::net::UnixDatagram;

use replica::LAST_WORDS_MS;

/// Reports that the node accepts connections.
pub(crate) fn ready() {
    notify("READY=1");
}

/// Reports that the node is shutting down, and extends systemd's timeout to cover the drain.
pub(crate) fn stopping(drain_ms: u64) {
    // Allow a second for the disk, beyond the time that the node waits for clients and forwarded requests.
    notify(&format!("STOPPING=1\nEXTEND_TIMEOUT_USEC={}", (drain_ms + LAST_WORDS_MS / 2 + 1_000) * 1_000));
}

fn notify(state: &str) {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET") else { return };
    let sent = UnixDatagram::unbound().and_then(|socket| match name.to_str().and_then(|name| name.strip_prefix('@')) {
        Some(name) => in_namespace(&socket, name, state.as_bytes()),
        None => socket.send_to(state.as_bytes(), &name),
    });
    if let Err(why) = sent {
        tracing::warn!("cannot send {state} to NOTIFY_SOCKET: {why}");
    }
}

/// Names that begin with `@` are in Linux' abstract namespace.
#[cfg(target_os = "linux")]
fn in_namespace(socket: &UnixDatagram, name: &str, state: &[u8]) -> std::io::Result<usize> {
    use std::os::linux::net::SocketAddrExt as _;
    socket.send_to_addr(state, &std::os::unix::net::SocketAddr::from_abstract_name(name)?)
}

#[cfg(not(target_os = "linux"))]
fn in_namespace(_: &UnixDatagram, _: &str, _: &[u8]) -> std::io::Result<usize> {
    Err(std::io::ErrorKind::Unsupported.into())
}
