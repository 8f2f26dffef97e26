//! A node of a Dotted cluster, to run inside your program. The program `dotted` is the same node behind a command line.
//!
//! | To | Use |
//! |---|---|
//! | start a node, and join a cluster | [`Node::builder`], [`Builder`], and [`ServeOptions`] for every other setting |
//! | read, edit and watch values of your own types | [`Embedded`] |
//! | send requests to the replicas | [`Node::run`] |
//! | run your procedures at a key's coordinator, or over all keys | [`Node::start_with`], [`Node::call`], [`Node::sweep`] |
//! | shut down gracefully | [`Signals`], [`Node::wait_for_end`] |
#![forbid(unsafe_code)]

// connection --command--> worker (one core each) --batch--> disk (group commit)
//     ^                       |   ^                           |
//     |---- reply in order ---|   |---- flushed --------------|
//                             |--messages--> peer links <--> other nodes
//
// The layers, from top to bottom. A module imports only from the lines below its own.
//
// - `compat`: hidden re-exports under earlier module names.
// - `serve`: start-up, recovery, background tasks and shutdown.
// - `runtime`, `http`, `tools`: worker threads and their sockets; the HTTP API; the command-line tools.
// - `command`: the command table and the handlers.
// - `request`: a command's arguments, its session, and its requests to the replicas.
// - `node`: the state that a node's threads share.
// - `peer`: the protocol between nodes.
// - `clients`: connected clients, pub/sub, blocking, tracking and admission control.
// - `acl`, `keyspace`: users and permissions; slots, buckets, context tokens and value encodings.
// - `config`: flags and runtime settings.
// - `storage`: the engines, group commit, and the node's identity on disk.
// - `telemetry`: counters, latency histograms and the slow log.
// - `net`: addresses and TLS.
// - `os`: signals, systemd, files, the clock and logging.
// - `resp`, `error`, `glob`, `cold`: the Redis protocol; the crate's error type; glob patterns; sorting for cold code.
//
// The modules are public for the programs of earlier releases, and hidden because an application needs none of them.

#[doc(hidden)]
pub mod acl;
#[doc(hidden)]
pub mod clients;
mod cold;
#[doc(hidden)]
pub mod command;
#[expect(missing_docs, reason = "each module only re-exports")]
mod compat;
#[doc(hidden)]
pub mod config;
#[doc(hidden)]
pub mod error;
#[doc(hidden)]
pub mod glob;
#[doc(hidden)]
pub mod http;
mod json_bytes;
#[doc(hidden)]
pub mod keyspace;
#[doc(hidden)]
pub mod net;
#[doc(hidden)]
pub mod node;
#[doc(hidden)]
pub mod os;
#[doc(hidden)]
pub mod peer;
#[doc(hidden)]
pub mod request;
#[doc(hidden)]
pub mod resp;
#[doc(hidden)]
pub mod runtime;
#[doc(hidden)]
pub mod serve;
#[doc(hidden)]
pub mod storage;
#[doc(hidden)]
pub mod telemetry;
#[doc(hidden)]
pub mod tools;

#[doc(hidden)]
pub use compat::*;
#[doc(inline)]
pub use {
    config::ServeOptions,
    error::Error,
    node::{Node, Running},
    os::signals::Signals,
    serve::embedded::{Builder, Embedded},
};
