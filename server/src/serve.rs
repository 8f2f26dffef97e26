//! Assembles a node from its rooms, and gives it threads and sockets: start-up, background tasks and shutdown.
//!
//! Imports: `tools` and earlier rooms.

mod accept;
mod calls;
mod connection;
mod embed;
pub(crate) mod embedded;
mod http;
mod membership;
mod network;
pub mod node;
mod observer;
mod redis_data;
mod reload;
mod relocation;
mod rooms;
mod shutdown;
mod sockets;
pub(crate) mod start;
pub(crate) mod table;
mod tasks;
