//! Readiness: a starting node accepts clients once it has heard from its peers and has the cluster metadata, and a load
//! balancer should send it some while it reaches the owners that its requests need.

use std::sync::atomic::Ordering;
use std::time::Duration;

use replica::{Locality, PartitionId, Replicas};

use crate::base::config::Setting;
use crate::cluster::ClusterState;
use crate::cluster::quorums::ALL_CONDITIONAL;

/// How often a starting node checks for contact with its peers.
pub(crate) const CONTACT_POLL_TIME: Duration = Duration::from_millis(5);

/// How long a joined node waits for the cluster metadata, and how often it logs that it is waiting.
const METADATA_WAIT_MS: u64 = 10_000;

/// How long a starting node waits for the first heartbeat of a member that it is connected to.
const CONNECTING_WAIT_MS: u64 = 5_000;

/// The conditions under which a node should be sent clients.
pub(crate) struct Readiness {
    /// Whether it can serve requests with its default settings, for every partition.
    pub(crate) is_ready: bool,
    /// The partitions that it is bootstrapping.
    pub(crate) bootstrapping: usize,
    /// The partitions without a reachable majority of owners.
    pub(crate) without_majority: usize,
    /// Whether it reaches none of the other members.
    pub(crate) is_isolated: bool,
    /// Whether its requests are local, and it can serve them without the other zones.
    pub(crate) serves_its_zone: bool,
}

impl Readiness {
    pub(crate) fn of(node: &ClusterState) -> Self {
        let view = node.view();
        let locality = node.config.locality();
        let bootstrapping = PartitionId::all().filter(|it| view.replicas(*it).filling.contains(&node.id)).count();
        let without_majority = PartitionId::all().filter(|it| !view.has_majority(*it, Locality::Cluster)).count();
        let is_served = |partition| {
            let replicas = view.replicas_for(partition, locality);
            replicas.serving.iter().filter(|it| view.alive.contains(it)).count() >= owners_needed(node, replicas)
        };
        let is_isolated = view.alive.len() < 2 && view.members.current().nth(1).is_some();
        // The other members may have moved, or this release may be unable to talk to them.
        let was_always_isolated = is_isolated && !node.membership.has_met_member.load(Ordering::Relaxed);
        let is_ready = (!was_always_isolated || node.config.ready_alone.get() > 0)
            && node.has_started()
            && !node.storage.losses.awaits_operator()
            && !node.pause.is_stopped()
            && !view.has_stepped_aside(node.id)
            && PartitionId::all().all(is_served);
        let serves_its_zone = is_ready && locality == Locality::Zone && view.has_zones();
        Self { is_ready, bootstrapping, without_majority, is_isolated, serves_its_zone }
    }
}

/// Returns the number of reachable owners that requests with the node's default settings need.
fn owners_needed(node: &ClusterState, replicas: &Replicas) -> usize {
    let config = &node.config;
    let majority = usize::from(replicas.majority());
    let strict = |quorum: &Setting| match quorum.get() as usize {
        _ if config.strict_quorum.get() == 0 => 1,
        0 => majority,
        owners => owners.min(replicas.owners().into()).max(1),
    };
    let conditional = if config.conditional_quorum.get() == ALL_CONDITIONAL { majority } else { 1 };
    strict(&config.read_quorum).max(strict(&config.write_quorum)).max(conditional)
}

/// Delays clients until all members are heard from, or for `SILENCE_MS`. A new process has no contact yet, so its
/// requests would fail although all nodes are up.
pub(crate) async fn wait_for_contact(node: &ClusterState) {
    let is_in_contact = || {
        let view = node.view();
        let knows_others = node.options.join.is_none() || view.members.current().count() > 1;
        knows_others && view.members.current().all(|(other, _)| view.alive.contains(other))
    };
    // Loading the data may have taken longer than the wait.
    let began_ms = node.now_ms();
    let may_wait = || {
        // A member that has completed a handshake is running, and coordinates this node's keys.
        let is_connecting = !node.peers.connected().is_subset(&node.view().alive);
        node.now_ms() < began_ms + if is_connecting { CONNECTING_WAIT_MS } else { replica::SILENCE_MS }
    };
    // Writes to a node that a peer objects to would be lost.
    while node.peers.is_objected_to() || (!is_in_contact() && may_wait()) {
        tokio::time::sleep(CONTACT_POLL_TIME).await;
    }
}

/// Waits for the cluster metadata after a join, because it includes the slot mode. A cluster created by a release
/// without metadata has none, and what nodes declare of themselves does not count.
pub(crate) async fn wait_for_decisions(node: &ClusterState) {
    // A user may have been removed, or a setting changed, while this node was down.
    node.exchange_metadata().await;
    let (began, mut logged_ms) = (node.now_ms(), node.now_ms());
    while node.options.join.is_some()
        && !node.slots.are_one()
        && node.cluster(|cluster| cluster.decisions().iter().all(|(name, _)| name.starts_with(b"node:")))
        && (node.view().members.current().count() < 2 || node.now_ms() < began + METADATA_WAIT_MS)
    {
        tokio::time::sleep(CONTACT_POLL_TIME).await;
        if node.now_ms() >= logged_ms + METADATA_WAIT_MS && node.view().members.current().count() < 2 {
            logged_ms = node.now_ms();
            tracing::warn!(
                "clients wait: this node has not yet heard from the cluster that it is joining; a single node may be gathering its keys, or the members may be unreachable at their advertised addresses (--peer-advertise)"
            );
        }
    }
    if node.options.spread_keys && node.slots.are_one() {
        tracing::warn!(
            "--spread-keys is ignored: the keys of this cluster are in one slot; DOT.SLOTS SPREAD ALL moves them"
        );
    }
    if node.options.one_slot && !node.slots.are_one() {
        tracing::warn!(
            "--one-slot is ignored: only the first node of a cluster can set it, at its first start; DOT.SLOTS GATHER ALL moves existing keys"
        );
    }
}
