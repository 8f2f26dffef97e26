//! Worker threads and the sockets that they serve: clients and other nodes.

pub(crate) mod batch;
pub mod connection;
pub(crate) mod dial;
pub(crate) mod discover;
pub(crate) mod listen;
pub mod outbox;
pub(crate) mod rejoin;
pub(crate) mod seeds;
mod throttle;
pub mod worker;
