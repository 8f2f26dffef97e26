//! Tracks anti-entropy answers that may still be in flight. A slow peer repeats its request before the answer arrives,
//! and resending each time would slow it down further.

use std::collections::BTreeMap;

use crate::context::Context;
use crate::core::ANSWER_MS;
use crate::id::{NodeId, PartitionId};
use crate::message::Cursor;

/// A stream range is treated as lost after this long. Many others may be queued before it.
const RANGE_MS: u64 = 6_000;

/// A peer's request for data of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Asked {
    /// All events that are not in this clock.
    Missing(Context),
    /// The range of a stream that begins here.
    Range(Option<Cursor>),
}

/// The last answer to each node for each partition, and when it was sent.
#[derive(Debug, Default)]
pub(super) struct InFlight(BTreeMap<(NodeId, PartitionId), (Asked, u64)>);

impl InFlight {
    /// Returns whether the answer to this request is in flight. A different request supersedes the previous one.
    pub(super) fn has(&mut self, to: NodeId, partition: PartitionId, asked: &Asked, now_ms: u64) -> bool {
        let patience_ms = if matches!(asked, Asked::Range(_)) { RANGE_MS } else { ANSWER_MS };
        let is_coming = self
            .0
            .get(&(to, partition))
            .is_some_and(|(sent, at_ms)| sent == asked && now_ms < at_ms.saturating_add(patience_ms));
        if !is_coming {
            self.0.remove(&(to, partition));
        }
        is_coming
    }

    /// Records that an answer was sent.
    pub(super) fn note(&mut self, to: NodeId, partition: PartitionId, asked: Asked, now_ms: u64) {
        self.0.insert((to, partition), (asked, now_ms));
    }

    /// Forgets the answers to all nodes but these, since they are lost.
    pub(super) fn keep(&mut self, is_there: impl Fn(&NodeId) -> bool) {
        self.0.retain(|(node, _), _| is_there(node));
    }
}
