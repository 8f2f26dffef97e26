//! Tracks anti-entropy answers that may still be in flight. A slow peer repeats its request before the answer arrives,
//! and resending each time would slow it down further.

use std::collections::BTreeMap;

use crate::core::ANSWER_TIMEOUT_MS;
use crate::core::anti_entropy::AntiEntropyState;
use crate::id::{NodeId, PartitionId};
use crate::layout::View;
use crate::message::Cursor;
use crate::vector_clock::Context;

/// A stream range is treated as lost after this long. Many others may be queued before it.
const RANGE_TIMEOUT_MS: u64 = 6_000;

/// A peer's request for data of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RepairRequest {
    /// All events that are not in this clock.
    Missing(Context),
    /// The range of a stream that begins here.
    Range(Option<Cursor>),
    /// The held deltas that have any of these events.
    HeldDeltas(Context),
}

/// The last answer to each node for each partition, and when it was sent.
#[derive(Debug, Default)]
pub(super) struct RepairsInFlight(BTreeMap<(NodeId, PartitionId), (RepairRequest, u64)>);

impl RepairsInFlight {
    /// Returns whether the answer to this request is in flight. A different request supersedes the previous one.
    pub(super) fn is_in_flight(
        &mut self,
        to: NodeId,
        partition: PartitionId,
        request: &RepairRequest,
        now_ms: u64,
    ) -> bool {
        let timeout_ms = if matches!(request, RepairRequest::Range(_)) { RANGE_TIMEOUT_MS } else { ANSWER_TIMEOUT_MS };
        let is_pending = self
            .0
            .get(&(to, partition))
            .is_some_and(|(sent, at_ms)| sent == request && now_ms < at_ms.saturating_add(timeout_ms));
        if !is_pending {
            self.0.remove(&(to, partition));
        }
        is_pending
    }

    /// Records that an answer was sent.
    pub(in crate::core) fn record(&mut self, to: NodeId, partition: PartitionId, request: RepairRequest, now_ms: u64) {
        self.0.insert((to, partition), (request, now_ms));
    }
}

impl AntiEntropyState {
    /// Forgets the answers to unreachable nodes, since they are lost.
    pub(in crate::core) fn forget_lost_repairs(&mut self, view: &View) {
        self.repairs_in_flight.0.retain(|(node, _), _| view.alive.contains(node));
    }
}
