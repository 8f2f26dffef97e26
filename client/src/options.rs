//! The nodes that a client connects to, and its credentials.

use std::sync::Arc;
use std::{fmt, io};

use tokio::io::DuplexStream;
use tokio::runtime::Handle;
use tokio_tungstenite::tungstenite::http::Uri;

use crate::token::Blocking;
use crate::transport::{TokenSource, Transport};

type Connect = dyn Fn() -> DuplexStream + Send + Sync;

/// The settings of a [`Client`](crate::Client).
#[derive(Clone)]
pub struct Options {
    pub(crate) nodes: Vec<String>,
    pub(crate) token: Option<Arc<dyn TokenSource>>,
    /// Whether that is a function, which needs no runtime of the app.
    pub(crate) token_blocks: bool,
    pub(crate) transport: Option<Arc<dyn Transport>>,
    /// The runtime of the app, on which those two run.
    pub(crate) runtime: Option<Handle>,
    pub(crate) tls: Option<Arc<rustls::ClientConfig>>,
    pub(crate) is_online: bool,
    pub(crate) in_process: Option<Arc<Connect>>,
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Options").field("nodes", &self.nodes).finish_non_exhaustive()
    }
}

impl Options {
    /// Creates the options for these nodes, such as `ws://127.0.0.1:8001/sync`. They are tried in order.
    pub fn new(nodes: impl IntoIterator<Item: Into<String>>) -> Self {
        let nodes = nodes.into_iter().map(Into::into).collect();
        Self {
            nodes,
            token: None,
            token_blocks: false,
            transport: None,
            runtime: None,
            tls: None,
            is_online: true,
            in_process: None,
        }
    }

    /// Creates the options for a node in this process. `connect` returns a stream whose other end it serves.
    #[doc(hidden)]
    pub fn in_process(connect: impl Fn() -> DuplexStream + Send + Sync + 'static) -> Self {
        Self { in_process: Some(Arc::new(connect)), ..Self::new(["ws://embedded"]) }
    }

    /// Sets the source of tokens. It is called before each connection, and again while a document is forbidden. It may block.
    #[must_use]
    pub fn token(
        self,
        fetch: impl Fn() -> Result<String, Box<dyn std::error::Error + Send + Sync>> + Send + Sync + 'static,
    ) -> Self {
        Self { token_blocks: true, ..self.token_source(Blocking(Arc::new(fetch))) }
    }

    /// Like [`Self::token`], for a source that is async.
    #[must_use]
    pub fn token_source(self, source: impl TokenSource) -> Self {
        Self { token: Some(Arc::new(source)), token_blocks: false, ..self }
    }

    /// Sets the way to reach the nodes, in place of TCP.
    #[must_use]
    pub fn transport(self, transport: impl Transport) -> Self {
        Self { transport: Some(Arc::new(transport)), ..self }
    }

    /// Sets the TLS configuration for `wss://`, in place of the system's certificate authorities.
    #[must_use]
    pub fn tls(self, config: Arc<rustls::ClientConfig>) -> Self {
        Self { tls: Some(config), ..self }
    }

    /// Makes the client wait for [`set_online`](crate::Client::set_online) before it connects.
    #[must_use]
    pub fn offline(self) -> Self {
        Self { is_online: false, ..self }
    }

    pub(crate) fn check(&self) -> io::Result<()> {
        let is_valid =
            |node: &&String| node.parse().is_ok_and(|uri: Uri| matches!(uri.scheme_str(), Some("ws" | "wss")));
        let why = match self.nodes.iter().find(|node| !is_valid(node)) {
            Some(node) => format!("{node:?} is not a URL such as ws://127.0.0.1:8001/sync"),
            None if self.nodes.is_empty() => "the options name no node".to_owned(),
            None => return Ok(()),
        };
        Err(io::Error::new(io::ErrorKind::InvalidInput, why))
    }
}
