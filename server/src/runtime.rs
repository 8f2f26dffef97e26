//! Worker threads and the sockets that they serve: clients and other nodes.

pub mod connection;
pub(crate) mod dial;
pub mod gather;
pub(crate) mod listen;
mod throttle;
pub mod worker;
