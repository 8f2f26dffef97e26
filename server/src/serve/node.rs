//! A running node.

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::sync::Notify;

use crate::pipeline::Host;

/// A handle to a running node.
pub struct Node {
    pub(crate) host: Arc<Host>,
    /// Notified to shut the node down.
    pub stop: Arc<Notify>,
    /// The HTTP address, if any.
    pub http_address: Option<SocketAddr>,
}

/// A started node. It runs until the process exits.
pub struct Running {
    /// The node.
    pub node: Arc<Node>,
    /// The address at which it accepts clients.
    pub client_address: SocketAddr,
}
