//! Replication, on the receiving side: applies the deltas and pages of other replicas, and answers their reads.
//!
//! Most [`deltas`] arrive in [`bundles`]. A delta or one of the [`pages`] of anti-entropy is applied only after its causes, and is
//! [`waiting`] until then. Each may complete a request that this node coordinates, so this part stands above the coordinator.

pub(super) mod bundles;
mod deltas;
mod fetch;
mod pages;
mod patches;
mod survey;
mod waiting;

use std::collections::{BTreeMap, VecDeque};

use crate::core::anti_entropy::{AntiEntropy, AntiEntropyState};
use crate::core::coordinate::{Coordinator, CoordinatorState};
use crate::core::local::Local;
use crate::core::local::turn_state::TurnState;
use crate::core::ownership::Ownership;
use crate::core::receive::patches::DeferredPatch;
use crate::core::receive::waiting::WaitingPieces;
use crate::core::replicate::Replication;
use crate::id::PartitionId;

#[derive(Debug, Default)]
pub(super) struct ReceiverState {
    /// The deltas and pages that wait for earlier writes.
    waiting: WaitingPieces,
    deferred_patches: BTreeMap<PartitionId, VecDeque<DeferredPatch>>,
}

/// The state of the receiving side, with the parts that it calls.
pub(super) struct Receiver<'c> {
    state: &'c mut ReceiverState,
    coordinator: &'c mut CoordinatorState,
    anti_entropy: &'c mut AntiEntropyState,
    ownership: &'c mut Ownership,
    replication: &'c mut Replication,
    local: &'c mut Local,
}

impl<'c> Receiver<'c> {
    #[inline(always)]
    pub(super) fn new(
        state: &'c mut ReceiverState,
        coordinator: &'c mut CoordinatorState,
        anti_entropy: &'c mut AntiEntropyState,
        ownership: &'c mut Ownership,
        replication: &'c mut Replication,
        local: &'c mut Local,
    ) -> Self {
        Self { state, coordinator, anti_entropy, ownership, replication, local }
    }
}

impl Receiver<'_> {
    #[inline(always)]
    fn coordinator(&mut self) -> Coordinator<'_> {
        Coordinator::new(self.coordinator, self.anti_entropy, self.ownership, self.replication, self.local)
    }

    fn anti_entropy(&mut self) -> AntiEntropy<'_> {
        AntiEntropy::new(self.anti_entropy, self.ownership, self.replication, self.local)
    }

    /// Resumes what waits for a change of the partition's copy, or for a peer's message about it.
    #[inline]
    pub(super) fn resume_waiters(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        if !self.state.deferred_patches.is_empty() {
            self.resume_patches(turn, partition);
        }
        self.coordinator().resume_requests(turn, partition);
    }
}
