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

// Each module is a *room*, and says in its first lines which others it may import. `docs/internals/architecture.md` lists them,
// and follows a command from its socket to its coordinator.

mod access;
mod admin;
mod backup;
mod base;
mod cli;
mod cluster;
mod conflicts;
mod documents;
mod eviction;
mod feeds;
mod history;
mod http;
#[doc(hidden)]
pub mod internals;
mod moves;
mod pipeline;
mod pubsub;
mod scripts;
mod serve;
mod storage;
mod tools;
mod types;

#[doc(inline)]
pub use {
    base::config::{self, ServeOptions},
    base::error::Error,
    base::os::signals::Signals,
    serve::embedded::{Builder, Embedded},
    serve::node::{self, Node, Running},
};
