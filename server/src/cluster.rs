//! Members, the links between them, and the placement of keys.
//!
//! Imports: `access` and earlier rooms.

mod bootstrap;
pub(crate) mod buckets;
mod clocks;
pub(crate) mod conditions;
pub(crate) mod dial;
pub(crate) mod discover;
pub(crate) mod faults;
mod holdings;
pub(crate) mod listen;
mod losses;
pub(crate) mod mailbox;
pub(crate) mod membership;
mod metadata_lock;
pub(crate) mod pause;
pub(crate) mod peer;
pub(crate) mod peer_trust;
pub(crate) mod queries;
pub(crate) mod quorums;
pub(crate) mod ready;
pub(crate) mod redundancy;
pub(crate) mod rejoin;
pub(crate) mod seeds;
pub(crate) mod settings;
pub(crate) mod slots;
pub(crate) mod tasks;
mod zones;

use std::ops::Deref;
use std::sync::{Arc, Weak};

use replica::{Cluster, ClusterAction, Decisions, NodeId, View};

use crate::access::Acl;
use crate::cluster::buckets::Buckets;
use crate::cluster::mailbox::WorkerHandle;
use crate::cluster::membership::Membership;
use crate::cluster::pause::Pause;
use crate::cluster::peer::clock::Clock;
use crate::cluster::peer::queries::QueryBody;
use crate::cluster::peer::{PeerFrame, Peers};
use crate::cluster::queries::Queries;
use crate::cluster::slots::Slots;
use crate::cluster::slots::needs::CrossSlotUse;
use crate::cluster::slots::transit::Transit;
use crate::storage::StorageState;

/// A node as a member of its cluster.
pub struct ClusterState {
    pub(crate) storage: StorageState,
    /// Users and permissions.
    pub(crate) acl: Acl,
    pub(crate) membership: Membership,
    pub(crate) clock: Arc<Clock>,
    /// The links to other nodes.
    pub(crate) peers: Peers,
    pub(crate) queries: Queries,
    pub(crate) workers: Vec<WorkerHandle>,
    /// The mapping of keys to slots.
    pub(crate) slots: Slots,
    pub(crate) transit: Transit,
    pub(crate) cross_slot: CrossSlotUse,
    /// Default request options by key prefix.
    pub(crate) buckets: Buckets,
    /// The state of `CLIENT PAUSE`.
    pub(crate) pause: Pause,
    pub(crate) observer: Weak<dyn Observer>,
}

impl Deref for ClusterState {
    type Target = StorageState;

    fn deref(&self) -> &StorageState {
        &self.storage
    }
}

impl ClusterState {
    /// Returns a handle that keeps the node alive.
    pub(crate) fn handle(&self) -> Handle {
        self.observer.upgrade().expect("the observer owns this state")
    }
}

/// An owned reference to a [`ClusterState`], for a task.
pub(crate) type Handle = Arc<dyn Observer>;

/// The later rooms, which follow the cluster's changes. `serve` implements it.
pub(crate) trait Observer: Send + Sync {
    fn cluster_state(&self) -> &ClusterState;

    /// Applies new cluster metadata, under its lock.
    fn on_decisions(&self, decisions: &Decisions);

    /// Lets the node declare what follows from new metadata.
    fn after_decisions(&self, cluster: &mut Cluster, out: &mut Vec<ClusterAction>);

    /// Applies a new view, before the workers get it.
    fn on_view(&self, before: &View, view: &View, decisions: &Decisions);

    /// Called once the workers have a view in which keys may have other coordinators.
    fn on_new_coordinators(&self);

    /// Applies new slot rules. `has_missed` says that this node has not seen their proposal.
    fn on_slot_rules(&self, has_missed: bool);

    /// Handles a frame that is for a later room.
    fn on_frame(self: Arc<Self>, from: NodeId, frame: PeerFrame);

    /// Handles a query that is for a later room, and returns the reply.
    fn on_query(&self, from: NodeId, query: QueryBody) -> Option<QueryBody>;
}

impl Deref for dyn Observer {
    type Target = ClusterState;

    fn deref(&self) -> &ClusterState {
        self.cluster_state()
    }
}
