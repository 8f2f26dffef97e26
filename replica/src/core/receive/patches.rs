//! Keeps the deltas with [patches](crate::Patch) that cannot be applied yet.
//!
//! A copy may lack the value that a patch changes, or have replaced it concurrently. It then pulls the result, and acknowledges the delta
//! once it has that. Such deltas are never stored, because they might never apply.

use crate::core::local::turn_state::TurnState;
use crate::core::receive::{Receiver, ReceiverState};
use crate::core::replicate::deltas::Ack;
use crate::id::{NodeId, PartitionId};
use crate::message::Change;
use crate::residual::Residual;

/// The most deltas that wait in a partition. The oldest is then refused.
const MAX_DEFERRED: usize = 1_024;

/// A delta that waits.
#[derive(Debug)]
pub(super) struct DeferredPatch {
    pub(in crate::core) from: NodeId,
    pub(in crate::core) ack: Ack,
    pub(in crate::core) dependencies: Option<Residual>,
    pub(in crate::core) changes: Vec<Change>,
    pub(in crate::core) arrived_ms: u64,
}

impl ReceiverState {
    /// Returns the dots of the deltas that wait.
    #[cfg(feature = "world")]
    pub(in crate::core) fn deferred_dots(&self) -> crate::vector_clock::Context {
        let deltas = self.deferred_patches.values().flatten();
        deltas.flat_map(|delta| &delta.changes).map(|change| change.dot).collect()
    }
}

impl Receiver<'_> {
    /// Returns whether a delta's dependencies are met, and this copy has each value that it patches.
    pub(super) fn can_patch(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        dependencies: Option<&Residual>,
        changes: &[Change],
    ) -> bool {
        let can_patch = self.local.transact_or_warn(turn, partition, |copy, txn| {
            let must_hold = dependencies
                .zip(changes.first())
                .is_some_and(|(dependencies, first)| copy.must_hold(dependencies, &first.dot));
            Ok(!must_hold && copy.has_patched_values(txn, changes))
        });
        can_patch == Some(true)
    }

    pub(super) fn defer_patch(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, deferred: DeferredPatch) {
        if !self.local.is_replica(partition) {
            return self.refuse_delta(turn, partition, deferred.ack);
        }
        let from = deferred.from;
        let queue = self.state.deferred_patches.entry(partition).or_default();
        queue.push_back(deferred);
        let is_full = queue.len() > MAX_DEFERRED;
        if let Some(oldest) = queue.pop_front_if(|_| is_full) {
            self.refuse_delta(turn, partition, oldest.ack);
        }
        if self.local.partitions.get(partition).is_some_and(|copy| copy.can_pull()) {
            self.local.pull(turn, partition, from);
        }
    }

    /// Applies or acknowledges the deferred deltas in order, as far as it can. Those that nobody waits for any more are left to anti-entropy.
    pub(in crate::core) fn resume_patches(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        let Some(mut queue) = self.state.deferred_patches.remove(&partition) else { return };
        while !self.local.jobs.is_busy(partition)
            && let Some(next) = queue.pop_front()
        {
            if self.can_patch(turn, partition, next.dependencies.as_ref(), &next.changes) {
                self.accept_delta(turn, partition, next.from, next.ack, next.dependencies, next.changes);
            } else if turn.now.mono_ms < next.arrived_ms.saturating_add(self.local.settings.timeout_ms) {
                queue.push_front(next);
                break;
            }
        }
        if !queue.is_empty() {
            self.state.deferred_patches.insert(partition, queue);
        }
    }
}
