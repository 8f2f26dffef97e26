//! `--replace-same-name`: an empty node takes the place of the dead member that had its name.

use std::net::SocketAddr;
use std::time::Duration;

use replica::{NodeId, PartitionSet};

use crate::base::tasks::{Task, every};
use crate::cluster::ClusterState;
use crate::cluster::listen::probe_error;
use crate::cluster::rejoin::{Occupant, occupant};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The member must look dead in this many checks in a row. A member that others hear has a detour by then.
const CHECKS: u32 = 5;

pub(crate) async fn run(task: Task, node: &ClusterState) {
    let is_empty = node.view().members.nodes[&node.id].filled == PartitionSet::none();
    if !is_empty {
        return;
    }
    let mut ticks = every(CHECK_INTERVAL);
    let mut passed_checks = 0;
    // A namesake that has been seen alive has not lost its volume, and may later be down for a restart.
    while node.is_yet_to_join() || has_unreachable_namesake(node) {
        task.start_round();
        passed_checks = if has_dead_namesake(node).await { passed_checks + 1 } else { 0 };
        if passed_checks >= CHECKS {
            replace_namesake(node);
        }
        task.finish_round(None);
        ticks.tick().await;
    }
}

fn has_unreachable_namesake(node: &ClusterState) -> bool {
    let view = node.view();
    let name = &view.members.nodes[&node.id].name;
    view.members.current().any(|(other, member)| !view.alive.contains(other) && member.name == *name)
}

async fn has_dead_namesake(node: &ClusterState) -> bool {
    let Some(namesake) = node.cluster(replica::Cluster::dead_namesake) else { return false };
    is_gone(namesake, node.view().members.nodes[&namesake].peer_address, node).await
}

/// A process that is frozen still accepts connections, and one that is cut off from the others may answer this node.
async fn is_gone(member: NodeId, address: SocketAddr, node: &ClusterState) -> bool {
    match occupant(address, node).await {
        Occupant::Member(other, _) => other != member,
        Occupant::NonMember | Occupant::OtherCluster => true,
        Occupant::Objector => false,
        Occupant::Unknown => probe_error(address).await.is_some(),
    }
}

fn replace_namesake(node: &ClusterState) {
    node.with_cluster(|cluster, now_ms, out| {
        // It may have returned during the last check.
        if let Some(namesake) = cluster.dead_namesake() {
            let name = cluster.view().name(namesake);
            tracing::warn!(target: "audit", "audit: this empty node replaces {name}, which had its name and is gone");
            cluster.replace(namesake, now_ms, out);
        }
    });
}
