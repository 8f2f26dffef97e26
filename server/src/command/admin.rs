//! The Redis commands on connections, channels and the server.

pub(crate) mod acl;
pub(super) mod cluster;
pub(super) mod connection;
pub(super) mod info;
pub(super) mod latency;
pub(super) mod monitor;
pub(super) mod pubsub;
pub(super) mod reflection;
pub(super) mod sentinel;
pub(super) mod server;
pub(super) mod settings;
pub(crate) mod snapshots;
pub(crate) mod tracking;
pub(super) mod wait;
