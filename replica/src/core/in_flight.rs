//! What was sent to others and may still be on its way. Who is slow, or has a slow network, asks again for what has not
//! come yet; were it sent each time, he would be slower still.

use std::collections::BTreeMap;

use crate::context::Context;
use crate::core::ANSWER_MS;
use crate::id::{NodeId, PartitionId};
use crate::message::Cursor;

/// A range of a stream that has not come by then was lost: many may be on the way before it.
const RANGE_MS: u64 = 6_000;

/// What somebody lacks of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Asked {
    /// All that is not in this clock.
    Missing(Context),
    /// The range of a stream that begins here.
    Range(Option<Cursor>),
}

/// The last answers, and when they were sent: of each node and partition one.
#[derive(Debug, Default)]
pub(super) struct InFlight(BTreeMap<(NodeId, PartitionId), (Asked, u64)>);

impl InFlight {
    /// Is the answer to this question on its way? Who asks another one has got it, or does not want it any more.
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

    /// An answer is sent.
    pub(super) fn note(&mut self, to: NodeId, partition: PartitionId, asked: Asked, now_ms: u64) {
        self.0.insert((to, partition), (asked, now_ms));
    }

    /// What was sent to others is lost.
    pub(super) fn keep(&mut self, is_there: impl Fn(&NodeId) -> bool) {
        self.0.retain(|(node, _), _| is_there(node));
    }
}
