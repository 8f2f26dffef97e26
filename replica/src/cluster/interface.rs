//! The membership machine's messages and actions.

use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::cluster_metadata::Decisions;
use crate::id::{ClusterId, Incarnation, NodeId};
use crate::layout::{Member, Members, View};
use crate::placement::Plan;

/// No entry of a member list is ever changed so often.
pub(super) const LAST_VERSION: u64 = u64::MAX / 2;

/// Between the membership machines of two nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Gossip {
    /// I am there.
    Beat {
        /// Of my list.
        digest: u64,
        /// Have I heard you of late? What you send me is lost otherwise.
        hears_you: bool,
    },
    /// This is my list.
    List(Box<Members>),
    /// For the detector.
    Detector(Vec<u8>),
    /// What this cluster's nodes have decided, as far as I know.
    Decided(ClusterId, Box<Decisions>),
}

impl Gossip {
    /// Could this be so? Whoever was told of a run of his own that comes after all others could begin no other after
    /// it.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        match self {
            Self::List(list) => {
                let is_sound =
                    |member: &Member| member.incarnation < Incarnation::LAST && member.version < LAST_VERSION;
                list.nodes.values().all(is_sound)
            }
            _ => true,
        }
    }
}

/// What the membership machine wants done.
#[derive(Clone, Debug)]
pub enum ClusterAction {
    /// Send this to a node.
    Send(NodeId, Gossip),
    /// This address belongs to a node of the cluster: keep a connection to it.
    Connect(NodeId, SocketAddr),
    /// The picture has changed: hand it to every replica core, and keep the list.
    View(Arc<View>),
    /// Somebody knows a later run of this node than this one: it was restored from a copy. Restart the cores
    /// under this incarnation, once it is on disk.
    Reincarnate(Incarnation),
    /// Something was decided, here or elsewhere: keep it, and live by it.
    Decided(Arc<Decisions>),
    /// This node has [by itself](Cluster::with_automatic_layouts) committed this plan: for the log.
    SharedOut(Box<Plan>),
    /// This node tells that another has taken the place of one that answers here. It was not believed; if the one is
    /// really gone, it will be.
    Doubted {
        /// Who tells it.
        by: NodeId,
        /// Who answers.
        replaced: NodeId,
    },
}
