//! Injected network faults, for demonstrations and tests: netsplits, delay and loss. The frames that set faults are
//! exempt from them.

use std::collections::BTreeSet;

use replica::NodeId;
use serde::{Deserialize, Serialize};

/// The faults in force, the same on every node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Faults {
    /// These nodes are separated from all others.
    pub cut: BTreeSet<NodeId>,
    /// The delay added to every message between nodes.
    pub delay_ms: u32,
    /// The percentage of messages between nodes that are dropped.
    pub drop_percent: u8,
}

impl Faults {
    /// Returns whether two nodes are on different sides of the netsplit.
    #[must_use]
    pub(crate) fn separate(&self, one: NodeId, other: NodeId) -> bool {
        self.cut.contains(&one) != self.cut.contains(&other)
    }
}
