//! The parts that all HTTP routes share, such as logins, guards and errors. Each later room brings its own routes.
//!
//! Each request is translated to commands that execute like a Redis client's, so both protocols behave the same. Later rooms add
//! their own routes.
//!
//! Imports: `pipeline` and earlier rooms, `pubsub`.

pub(crate) mod commands;
pub(crate) mod concurrency_limit;
pub(crate) mod guard;
pub(crate) mod headers;
pub(crate) mod json;
pub(crate) mod login;
pub(crate) mod page;
pub(crate) mod problem;
pub(crate) mod query;
pub(crate) mod types;

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::sync::OwnedSemaphorePermit;

use crate::http::commands::Commands;
use crate::http::concurrency_limit::ConcurrencyLimit;
use crate::pipeline::Host;

/// The maximum size of a JSON body, which takes many times more memory once parsed.
pub(crate) const MAX_JSON_BYTES: usize = 4 * 1024 * 1024;
/// The OpenAPI description of all routes.
pub(crate) const OPENAPI: &str = include_str!("http/openapi.json");

/// The state shared by all handlers.
#[derive(Clone)]
pub(crate) struct App {
    pub(crate) node: Arc<Host>,
    pub(crate) commands: Commands,
    pub(crate) limit: ConcurrencyLimit,
}

/// A connection, which counts for its listener until this is dropped.
pub(crate) struct Accepted {
    pub(crate) from: SocketAddr,
    pub(crate) _permit: Option<OwnedSemaphorePermit>,
}

/// The route of devices, which have tokens and limits of their own.
pub(crate) const SYNC_PATH: &str = "/sync";
