//! Failure detection. It is advisory: it selects stand-ins and never changes ownership.
//!
//! [`Cluster`](crate::Cluster) judges the *link* to a node by what arrives on it: a node that is heard is alive,
//! whatever others report. A [`Detector`] judges the *process*, and also asks other nodes. A node that no member can
//! reach is given up sooner than one that only this link has lost. Poor local [`Health`] extends both timeouts.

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
