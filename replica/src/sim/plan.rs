//! The configuration of a run, and its result.

use std::collections::BTreeMap;

use crate::DEFAULT_REPLICAS;
use crate::sim::{Fault, Scene};

/// The configuration of a simulation run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The length of the phase with client requests and faults, in virtual milliseconds.
    pub troubled_ms: u64,
    /// The time that the cluster then has to converge. Some nodes send only 150 bytes per response, so clients that
    /// write more than a few dozen cells need a minute.
    pub calm_ms: u64,
    /// The initial number of nodes.
    pub nodes: usize,
    /// Whether another node joins during the run.
    pub join: bool,
    /// Whether nodes commit layouts [automatically](crate::Cluster::with_automatic_layouts).
    pub automatic: bool,
    /// Whether operators commit layouts, sometimes concurrently.
    pub layouts: bool,
    /// Whether a node's disk is sometimes copied, and the copy started beside the original.
    pub copies: bool,
    /// Whether nodes are upgraded and downgraded during the run. None may be sent what its release does not know.
    pub upgrades: bool,
    /// Whether size limits are divided by 1,024, so that clients come near them.
    pub limits: bool,
    /// Whether a record is lost from a disk after the cluster has converged.
    pub rot: bool,
    /// Whether forwarded writes are retried so that they take effect [once](crate::RetryPolicy::Once).
    pub once: bool,
    /// The number of zones. With several, messages between them take up to 150 ms longer, and most requests have
    /// [`Locality::Zone`](crate::Locality::Zone).
    pub zones: usize,
    /// The number of replicas.
    pub replicas: u8,
    /// A fault scenario to repeat. Random faults are rarer then.
    pub scene: Option<Scene>,
    /// A safeguard to disable.
    pub sabotage: Option<Sabotage>,
}

impl Plan {
    /// Returns whether the partition's owners may change.
    pub(super) fn has_moves(&self) -> bool {
        self.join || self.layouts || (self.automatic && self.zones > 1) || self.scene == Some(Scene::Bridge)
    }
}

impl Default for Plan {
    fn default() -> Self {
        Self {
            troubled_ms: 12_000,
            calm_ms: 15_000,
            nodes: 3,
            join: false,
            automatic: false,
            layouts: false,
            copies: false,
            upgrades: false,
            limits: false,
            rot: false,
            once: false,
            zones: 1,
            replicas: DEFAULT_REPLICAS,
            scene: None,
            sabotage: None,
        }
    }
}

/// A deliberately injected bug, to test that the oracle detects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sabotage {
    /// A restarted node mints under its old incarnation.
    SameIncarnation,
    /// After a crash the clock is newer than the cells.
    ClockWithoutCells,
    /// Deltas do not carry what their author had seen.
    DeltaWithoutPast,
    /// Writes are acknowledged before they are flushed.
    AnswerUnflushed,
    /// Nodes claim to hold what others hold.
    LyingClocks,
}

/// The result of a simulation run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The violated invariant, if any.
    pub violation: Option<String>,
    /// The number of acknowledged events.
    pub acknowledged: u64,
    /// The number of stand-ins in the receipts of writes.
    pub stood_in: u64,
    /// The number of messages delivered.
    pub delivered: u64,
    /// The number of majority reads that were checked against earlier majority writes.
    pub compared: u64,
    /// The number of [jobs](crate::Job) whose results were committed.
    pub jobs: u64,
    /// The number of injected faults of each kind.
    pub faults: BTreeMap<Fault, u64>,
    /// A hash of all events, messages, batches and answers, in order.
    pub trace: u64,
}
