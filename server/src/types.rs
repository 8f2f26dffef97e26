//! The types of Redis: their commands, their stored forms, and their dumps.
//!
//! Imports: `pipeline` and earlier rooms, `pubsub`.

pub(crate) mod bits;
pub(crate) mod blocking;
pub(crate) mod cells;
mod collection;
mod comparisons;
pub(crate) mod copies;
mod cursors;
pub(crate) mod document;
pub(crate) mod dump;
pub(crate) mod expiry;
pub(crate) mod field_expiry;
pub(crate) mod geo;
pub(crate) mod hashes;
pub(crate) mod hyperloglog;
pub(crate) mod key_pages;
pub(crate) mod keys;
pub(crate) mod lcs;
pub(crate) mod lists;
mod operands;
pub(crate) mod rdb;
pub(crate) mod renames;
mod scan;
pub(crate) mod sets;
mod sizes;
pub(crate) mod sketch;
pub(crate) mod sorted;
pub(crate) mod sorting;
pub(crate) mod stream;
pub(crate) mod streams;
pub(crate) mod strings;

use std::sync::atomic::AtomicBool;

use replica::{Incarnation, NodeId};

use crate::pipeline::Host;
use crate::types::cursors::Cursors;
use crate::types::document::Documents;
use crate::types::stream::LastGiven;
use crate::types::stream::progress::SearchCache;

pub(crate) struct State {
    pub(crate) cursors: Cursors,
    /// The last stream entry id that this node has issued.
    last_given: LastGiven,
    /// Consumer groups that are known to have no late entries.
    pub(crate) searches: SearchCache,
    /// Decoded JSON documents.
    pub(crate) documents: Documents,
    /// Set when this node coordinates a step of a rename between slots, which leaves records to clean up.
    has_renamed: AtomicBool,
}

impl State {
    pub(crate) fn new(node: NodeId, incarnation: Incarnation) -> Self {
        Self {
            cursors: Cursors::new(node, incarnation),
            last_given: LastGiven::default(),
            searches: SearchCache::default(),
            documents: Documents::default(),
            has_renamed: AtomicBool::new(false),
        }
    }
}

pub(crate) fn state(node: &Host) -> &State {
    node.room_state()
}
