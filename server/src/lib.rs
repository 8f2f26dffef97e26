//! A Redis-protocol server on top of [`replica`]. It provides the sockets, the disk and the threads; the merge rules
//! are in the crates below it.
//!
//! ```text
//! connection --command--> worker (one core each) --batch--> disk (group commit)
//!     ^                       |   ^                           |
//!     |---- reply in order ---|   |---- flushed --------------|
//!                             |--messages--> peer links <--> other nodes
//! ```
//! # Layers
//!
//! From top to bottom. A module imports only from the lines below its own.
//!
//! - `compat`: hidden re-exports under earlier module names.
//! - [`serve`]: start-up, recovery, background tasks and shutdown.
//! - [`runtime`], [`http`], [`tools`]: worker threads and their sockets; the HTTP API; the command-line tools.
//! - [`command`]: the command table and the handlers.
//! - [`request`]: a command's arguments, its session, and its requests to the replicas.
//! - [`node`]: the state that a node's threads share.
//! - [`peer`]: the protocol between nodes.
//! - [`clients`]: connected clients, pub/sub, blocking, tracking and admission control.
//! - [`acl`], [`keyspace`]: users and permissions; slots, buckets, context tokens and value encodings.
//! - [`config`]: flags and runtime settings.
//! - [`storage`]: the engines, group commit, and the node's identity on disk.
//! - [`telemetry`]: counters, latency histograms and the slow log.
//! - [`net`]: addresses and TLS.
//! - [`os`]: signals, systemd, files, the clock and logging.
//! - [`resp`], [`error`], [`glob`]: the Redis protocol; the crate's error type; glob patterns.
#![forbid(unsafe_code)]

pub mod acl;
pub mod clients;
pub mod command;
#[expect(missing_docs, reason = "each module only re-exports")]
mod compat;
pub mod config;
pub mod error;
pub mod glob;
pub mod http;
pub mod keyspace;
pub mod net;
pub mod node;
pub mod os;
pub mod peer;
pub mod request;
pub mod resp;
pub mod runtime;
pub mod serve;
pub mod storage;
pub mod telemetry;
pub mod tools;

#[doc(hidden)]
pub use compat::*;
