//! The membership machine's messages and actions.

use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::cluster_metadata::Decisions;
use crate::id::{ClusterId, Incarnation, NodeId};
use crate::layout::conditions::Declared;
use crate::layout::{Member, Members, View};
use crate::placement::Plan;

/// An upper bound that no member entry's version reaches.
pub(super) const MAX_VERSION: u64 = u64::MAX / 2;

/// A message between the membership state machines of two nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Gossip {
    /// A heartbeat.
    Beat {
        /// The digest of the sender's member list and metadata.
        digest: u64,
        /// Whether the sender has heard the receiver recently. If not, the receiver's messages are being lost.
        hears_you: bool,
    },
    /// The sender's member list.
    List(Box<Members>),
    /// A message for the failure detector.
    Detector(Vec<u8>),
    /// The sender's cluster metadata.
    Decided(ClusterId, Box<Decisions>),
    /// The answer to a heartbeat, from a node that sends the receiver none of its own. It needs no answer.
    Echo {
        /// The digest of the sender's member list and metadata.
        digest: u64,
    },
    /// A step in the search for a way around a broken link.
    Probe(Probe),
    /// A test of a link that is in use, or its answer.
    Ping(Ping),
}

/// The content of a [`Gossip::Ping`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ping {
    pub(super) incarnation: Incarnation,
    /// It orders the pings of one process.
    pub(super) number: u64,
    /// The asking node's monotonic time, which the answer repeats.
    pub(super) asked_ms: u64,
    pub(super) is_answer: bool,
    pub(super) declared: Option<Declared>,
    pub(super) overdue: Vec<NodeId>,
    pub(super) silent: Vec<NodeId>,
    /// How often the sender has gone on without the receiver.
    pub(super) bypasses: u64,
}

/// The content of a [`Gossip::Probe`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe(pub(super) ProbeBody);

/// In each, `lacks` lists the members that the first sender cannot reach.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ProbeBody {
    /// Asks the receiver to pass a probe on to these members.
    Ask { lacks: Vec<NodeId> },
    /// Answers that, and tells a new peer that the sender takes part.
    Report { lacks: Vec<NodeId> },
    /// A probe, or its answer, that the sender passes on.
    Passed { from: NodeId, lacks: Vec<NodeId>, is_answer: bool },
    /// An answer that the receiver is to pass on.
    Answer { to: NodeId, lacks: Vec<NodeId> },
}

impl Gossip {
    /// Returns whether incarnations and versions are in range. A node that was told of the greatest possible
    /// incarnation of itself could never start another.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        match self {
            Self::List(list) => {
                let is_sound = |member: &Member| member.incarnation < Incarnation::MAX && member.version < MAX_VERSION;
                list.nodes.values().all(is_sound)
            }
            _ => true,
        }
    }
}

/// An action that the membership state machine requires of its driver.
#[derive(Clone, Debug)]
pub enum ClusterAction {
    /// Send this message to a node.
    Send(NodeId, Gossip),
    /// Keep a connection to this member at this address.
    Connect(NodeId, SocketAddr),
    /// The view has changed. Pass it to every core, and store the member list.
    View(Arc<View>),
    /// A peer knows a later incarnation of this node, which was therefore restored from a copy. Store this new
    /// incarnation, then restart the cores under it.
    Reincarnate(Incarnation),
    /// The cluster metadata has changed, here or elsewhere. Store and apply it.
    Decided(Arc<Decisions>),
    /// This node has [automatically](crate::Cluster::with_automatic_layouts) committed this plan. For logging.
    SharedOut(Box<Plan>),
    /// A peer claimed that a node was replaced which is alive here. The claim is rejected until that node is silent.
    Doubted {
        /// The peer that sent the claim.
        by: NodeId,
        /// The node that is still alive.
        replaced: NodeId,
    },
}
