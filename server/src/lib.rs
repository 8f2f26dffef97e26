//! The Redis-speaking shell around [`replica`]: sockets, disk, threads - and no opinion about merging.
//!
//! ```text
//! connection --command--> worker (one core each) --batch--> disk (group commit)
//!     ^                       |   ^                           |
//!     |---- reply in order ---|   |---- flushed --------------|
//!                             |--messages--> peer links <--> other nodes
//! ```
//! [`http`] makes commands of HTTP's requests.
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
