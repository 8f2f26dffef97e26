//! Shows and resolves siblings.
//!
//! Imports: `pipeline` and earlier rooms, `pubsub`, `http`, `types`, `moves`, `documents`.

pub(crate) mod causal;
pub(crate) mod conflict;
mod copies;
pub(crate) mod counts;
pub(crate) mod describe;
pub(crate) mod description;
mod explain;
pub(crate) mod find;
pub(crate) mod http;
pub(crate) mod json;
pub(crate) mod kv;
pub(crate) mod merge_report;
pub(crate) mod modes;
pub(crate) mod show;
pub(crate) mod task;
pub(crate) mod token;

use std::sync::atomic::AtomicU64;

use crate::conflicts::counts::ConflictCounts;
use crate::conflicts::token::Seals;
use crate::pipeline::Host;

#[derive(Default)]
pub(crate) struct State {
    pub(crate) counts: ConflictCounts,
    /// The number of merges at this node that changed something.
    pub(crate) merges: AtomicU64,
    /// The keys that seal context tokens.
    pub(crate) seals: Seals,
}

pub(crate) fn state(node: &Host) -> &State {
    node.room_state()
}
