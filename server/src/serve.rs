//! The life cycle of a node: start-up, recovery, background tasks and shutdown.

mod embed;
pub(crate) mod embedded;
mod eviction;
mod membership;
pub(crate) mod network;
pub mod recovery;
mod redis_data;
mod reload;
mod shutdown;
mod sockets;
mod start;
mod tasks;
