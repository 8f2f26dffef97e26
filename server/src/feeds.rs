//! Change feeds: the keys of a bucket that have changed since a cursor.
//!
//! Imports: `pipeline` and earlier rooms, `http`, `types`, `moves`.

pub(crate) mod calls;
pub(crate) mod commands;
mod cursor;
pub(crate) mod definitions;
pub(crate) mod http;
pub(crate) mod reader;
mod routes;
mod short_cursor;
pub(crate) mod task;
mod watches;
pub(crate) mod watching;

use std::collections::HashMap;
use std::sync::atomic::AtomicU64;

use tokio::sync::watch;

use crate::feeds::definitions::Feeds;
use crate::feeds::routes::Routers;
use crate::feeds::short_cursor::BaseName;
use crate::feeds::watches::FeedWatches;
use crate::pipeline::Host;

#[derive(Debug, Default)]
pub(crate) struct State {
    /// Receivers are also woken by a change of the members.
    pub(crate) known: watch::Sender<Feeds>,
    pub(crate) watches: FeedWatches,
    routers: Routers,
    /// The pages that this node's readers have asked partitions for.
    pub(crate) reads: AtomicU64,
    /// The last base of cursors that this node has stored, by the prefix of its feed.
    latest_bases: tokio::sync::Mutex<HashMap<Vec<u8>, BaseName>>,
}

pub(crate) fn state(node: &Host) -> &State {
    node.room_state()
}
