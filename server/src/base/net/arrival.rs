//! Measures how long a request waited in the kernel's socket buffer, because the worker was busy or the process was
//! stopped.

use std::any::Any;
use std::io;
use std::time::Duration;

use tokio::io::DuplexStream;
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::server::TlsStream;

use crate::base::net::tls::Duplex;

/// A client's connection, encrypted or not.
pub(crate) trait Connected: Duplex {
    /// Returns the underlying TCP socket, if it has one.
    fn socket(&self) -> Option<&TcpStream>;

    /// Whether it can move to the runtime of another thread.
    const CAN_DETACH: bool = true;

    fn detach(self) -> io::Result<Detached>;
}

/// A connection between two runtimes.
pub(crate) enum Detached {
    Tcp(std::net::TcpStream),
    Unix(std::os::unix::net::UnixStream),
}

impl Connected for TcpStream {
    fn socket(&self) -> Option<&TcpStream> {
        Some(self)
    }

    fn detach(self) -> io::Result<Detached> {
        self.into_std().map(Detached::Tcp)
    }
}

impl Connected for TlsStream<TcpStream> {
    fn socket(&self) -> Option<&TcpStream> {
        Some(self.get_ref().0)
    }

    const CAN_DETACH: bool = false;

    fn detach(self) -> io::Result<Detached> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

impl Connected for UnixStream {
    fn socket(&self) -> Option<&TcpStream> {
        None
    }

    fn detach(self) -> io::Result<Detached> {
        self.into_std().map(Detached::Unix)
    }
}

impl Connected for DuplexStream {
    fn socket(&self) -> Option<&TcpStream> {
        None
    }

    const CAN_DETACH: bool = false;

    fn detach(self) -> io::Result<Detached> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// A client's connection that was just accepted.
pub(crate) enum Accepted {
    /// With the acceptor of its TLS handshake, if it has one.
    Tcp(TcpStream, Option<tokio_rustls::TlsAcceptor>),
    Unix(UnixStream),
    /// From inside the process.
    Own(UnixStream),
    /// From a simulator.
    Simulated(DuplexStream),
    /// From another worker, with its state.
    Relocated(Box<dyn Any + Send>),
}

/// Turns on kernel receive timestamps. They have no measurable cost, and cannot be obtained afterwards.
#[cfg(target_os = "linux")]
pub(crate) fn enable_timestamps(socket: &TcpStream) {
    let _ = nix::sys::socket::setsockopt(socket, nix::sys::socket::sockopt::ReceiveTimestampns, &true);
}

/// Returns how long the unread data, or its last part, has waited, by the wall clock. One system call.
#[cfg(target_os = "linux")]
pub(crate) fn time_in_buffer(socket: &TcpStream) -> Duration {
    use std::io::IoSliceMut;
    use std::os::fd::AsRawFd as _;
    use std::time::SystemTime;

    use nix::cmsg_space;
    use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg};
    use nix::sys::time::TimeSpec;

    let mut first = [0];
    let mut space = cmsg_space!(TimeSpec);
    let mut into = [IoSliceMut::new(&mut first)];
    let flags = MsgFlags::MSG_PEEK | MsgFlags::MSG_DONTWAIT;
    let peeked = recvmsg::<()>(socket.as_raw_fd(), &mut into, Some(&mut space), flags);
    let arrived_at = peeked.ok().and_then(|peeked| {
        peeked.cmsgs().ok()?.find_map(|message| match message {
            ControlMessageOwned::ScmTimestampns(at) => Some(SystemTime::UNIX_EPOCH + Duration::from(at)),
            _ => None,
        })
    });
    arrived_at.and_then(|at| at.elapsed().ok()).unwrap_or_default()
}

/// Other systems do not timestamp TCP data.
#[cfg(not(target_os = "linux"))]
pub(crate) fn enable_timestamps(_: &TcpStream) {}

/// Returns zero: the wait is unknown.
#[cfg(not(target_os = "linux"))]
pub(crate) fn time_in_buffer(_: &TcpStream) -> Duration {
    Duration::ZERO
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::time::Duration;

    use tokio::net::{TcpListener, TcpStream};

    use super::{enable_timestamps, time_in_buffer};

    #[tokio::test]
    async fn kernel_timestamp_gives_the_wait_of_unread_data_without_consuming_it() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (server, _) = listener.accept().await.unwrap();
        enable_timestamps(&server);
        assert_eq!(time_in_buffer(&server), Duration::ZERO, "there is nothing");
        let mut client = client.into_std().unwrap();
        let mut sent = 0;
        // The kernel starts timestamping shortly after it is enabled.
        while time_in_buffer(&server) < Duration::from_millis(50) {
            sent += client.write(b"GET k").unwrap();
            std::thread::sleep(Duration::from_millis(50));
        }
        let mut server = server.into_std().unwrap();
        let mut read = vec![0; 2 * sent];
        assert_eq!(server.read(&mut read).unwrap(), sent, "it is still there");
    }
}
