//! Failure detection. It is advisory: it selects stand-ins and never changes ownership.
//!
//! [`Cluster`](crate::Cluster) judges the *link* to a node by what arrives on it: a node that is heard is alive,
//! whatever others report. A [`Detector`] judges the *process*, and also asks other nodes. A node that no member can
//! reach is given up sooner than one that only this link has lost. Poor local [`Health`] extends both timeouts.
//!
//! Dynamo takes a node for failed when it does not answer a request, and asks no other node. Here a partition should keep one
//! coordinator, so the nodes compare what they hear, and give a peer up in steps:
//!
//! | the peer is | when | and then |
//! |---|---|---|
//! | *slow* | it has delayed a read beyond the usual p95, and sent nothing since | reads ask it last (`core/coordinate/hedge.rs`) |
//! | *overdue* | no answer to a ping for 150 ms | writes for it wait, and the other peers ping it too (`cluster/pings.rs`) |
//! | *silent* | none for 500 ms, and those peers agree | reads and retryable writes go to the next owner |
//! | *unreachable* | its connection has closed, or nothing has arrived for 1.5 s, or for 2.5 s while others hear it | all requests go to the next owner, and a stand-in takes its writes (`cluster/liveness.rs`) |
//! | *stepped aside* | it has declared that it is leaving, or that its disk is slow or full | the next owner coordinates (`layout/conditions.rs`) |
//!
//! Two words group these. A peer is *passed over* if it is silent or has stepped aside, and coordinates only if no other owner can.
//! It is *impaired* if it is silent or has stepped aside for its disk, and a sloppy quorum does not wait for it.
//!
//! The cluster publishes its verdicts as a [`View`](crate::View), in which an unreachable peer is not `alive`. The core gets that as an
//! event (`core/view.rs`), and then retries or recounts the requests in flight (`core/coordinate/pending.rs`).

mod health;
mod swim;

use std::fmt::Debug;

use crate::id::{Incarnation, NodeId};

pub(crate) use health::Health;
pub use swim::Swim;

/// An encoded failure detector message and its recipient.
pub type Word = (NodeId, Vec<u8>);

/// A failure detector's assessment of a node's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opinion {
    /// It responds to at least one node.
    Alive,
    /// It has failed recent probes, or is unknown.
    Doubtful,
    /// It has been declared dead.
    Down,
}

/// A failure detector. It is a state machine: each call passes the time in, and messages come out as bytes.
pub trait Detector: Debug + Send {
    /// Sets the nodes to watch, with their incarnations. The list may include this node.
    fn watch(&mut self, nodes: &mut dyn Iterator<Item = (NodeId, Incarnation)>, now_ms: u64, out: &mut Vec<Word>);

    /// Handles a message from another node's detector.
    fn hear(&mut self, message: &[u8], now_ms: u64, out: &mut Vec<Word>);

    /// Advances time. Timeouts are scaled by `stretch_percent`, from 100 to [`MAX_STRETCH_PERCENT`].
    fn tick(&mut self, now_ms: u64, stretch_percent: u64, out: &mut Vec<Word>);

    /// Returns the current assessment of a node.
    fn opinion(&self, node: NodeId) -> Opinion;
}

/// The maximum scale of failure detection timeouts on a node that stalls, in percent.
pub const MAX_STRETCH_PERCENT: u64 = 300;

/// The interval between heartbeats.
pub const HEARTBEAT_MS: u64 = 250;
