//! The life cycle of a node: start-up, recovery, background tasks and shutdown.

mod embed;
pub(crate) mod network;
pub mod recovery;
mod reload;
mod shutdown;
mod start;
mod tasks;
