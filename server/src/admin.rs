//! The commands and routes that describe or change a node and its cluster: users, settings, layout and statistics.
//!
//! Imports: `eviction` and earlier rooms.

pub(crate) mod cluster;
pub(crate) mod connection;
pub(crate) mod dot;
pub(crate) mod http;
pub(crate) mod info;
pub(crate) mod latency;
mod metrics;
pub(crate) mod reflection;
pub(crate) mod sentinel;
pub(crate) mod server;
pub(crate) mod settings;
pub(crate) mod users;
pub(crate) mod wait;

use std::net::SocketAddr;

use crate::admin::settings::Settings;
use crate::pipeline::Host;

#[derive(Default)]
pub(crate) struct State {
    settings: Settings,
    sentinel: sentinel::State,
    pub(crate) http_address: Option<SocketAddr>,
    /// The address for TLS clients.
    pub(crate) tls_address: Option<SocketAddr>,
    pub(crate) https_address: Option<SocketAddr>,
    sentinel_address: Option<SocketAddr>,
}

impl State {
    pub(crate) fn new(
        http_address: Option<SocketAddr>,
        tls_address: Option<SocketAddr>,
        https_address: Option<SocketAddr>,
        sentinel_address: Option<SocketAddr>,
    ) -> Self {
        Self { http_address, tls_address, https_address, sentinel_address, ..Self::default() }
    }
}

pub(crate) fn state(node: &Host) -> &State {
    node.room_state()
}
