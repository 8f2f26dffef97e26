//! Upkeep: the removals that a node makes by itself, of expired keys, of evicted keys, and of history that every replica has.

mod active_expiry;
mod cleanup;
mod conflict_index;
mod eviction;
mod retractions;

use std::collections::BTreeSet;

use crate::core::local::Local;
use crate::core::replicate::Replication;
use crate::id::{NodeId, PartitionId};

#[derive(Debug, Default)]
pub(super) struct UpkeepState {
    next_sweep_ms: u64,
    /// Keys that sweeps have removed since the count was last taken.
    expired_keys: u64,
    /// See [`Core::set_late_nodes`](crate::Core::set_late_nodes).
    late_nodes: Vec<NodeId>,
    /// See [`Core::set_exporting_partitions`](crate::Core::set_exporting_partitions).
    exporting_partitions: BTreeSet<PartitionId>,
    /// The partitions whose sweeps or counters wait until this node's proposal has ended.
    postponed: BTreeSet<PartitionId>,
    /// Whether the shell can move keys between partitions.
    moves_keys: bool,
    /// Whether the partitions' logs together exceeded [`Settings::log_bytes`](crate::Settings::log_bytes) at the last check.
    is_over_log_limit: bool,
}

/// The state of upkeep, with the parts that it calls.
pub(super) struct Upkeep<'c> {
    state: &'c mut UpkeepState,
    replication: &'c mut Replication,
    local: &'c mut Local,
}

impl<'c> Upkeep<'c> {
    #[inline(always)]
    pub(super) fn new(state: &'c mut UpkeepState, replication: &'c mut Replication, local: &'c mut Local) -> Self {
        Self { state, replication, local }
    }
}
