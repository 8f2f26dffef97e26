//! The app's own ways to get tokens and to reach nodes, and the runtime on which they run.

use std::io;

use async_trait::async_trait;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle;
use tokio::task::{JoinError, JoinSet};

/// Supplies the tokens of a client. See [`Options::token_source`](crate::Options::token_source).
#[async_trait]
pub trait TokenSource: Send + Sync + 'static {
    /// Returns a current token. It has 15 seconds.
    async fn token(&self) -> Result<String, Box<dyn std::error::Error + Send + Sync>>;
}

/// Opens the connections of a client, for example through a proxy. See [`Options::transport`](crate::Options::transport).
#[async_trait]
pub trait Transport: Send + Sync + 'static {
    /// Returns a connection to the node with this URL, within 5 seconds. The client speaks WebSocket over it, with TLS for
    /// `wss://`.
    async fn connect(&self, node: &str) -> io::Result<Box<dyn ByteStream>>;
}

/// A connection, such as a `TcpStream`.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// Runs a future of the app on its runtime, or on the current one if it has none. Dropping the result aborts it.
pub(crate) async fn run_on<T: Send + 'static>(
    runtime: Option<&Handle>,
    future: impl Future<Output = T> + Send + 'static,
) -> Result<T, JoinError> {
    let mut task = JoinSet::new();
    task.spawn_on(future, runtime.unwrap_or(&Handle::current()));
    task.join_next().await.expect("the set has a task")
}

/// Runs work that waits for the disk where that holds up no task of the caller's runtime.
pub(crate) async fn unblocked<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await.map_err(JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and will drop this future.
        Err(Err(_)) => std::future::pending().await,
    }
}
