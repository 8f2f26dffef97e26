//! Applies injected network faults (`DOT.FAULT`) on this node and its peers.

use std::time::Duration;

use replica::NodeId;
use tokio::time::{Instant, sleep};

use crate::cluster::peer::PeerFrame;
use crate::cluster::peer::fault::Faults;
use crate::cluster::{ClusterState, Handle};

/// Puts faults in force on every node that can be reached, and waits until they are.
pub(crate) async fn set_faults(node: Handle, faults: Faults) -> usize {
    let ticket = node.peers.next_id();
    node.peers.with_fault_acks(|set| set.insert(ticket, 0));
    let sent = node.peers.send_all(&PeerFrame::Faults(ticket, faults.clone()));
    apply_faults(&node, faults);
    let deadline = Instant::now() + Duration::from_secs(1);
    let mut acks = 0;
    while acks < sent && Instant::now() < deadline {
        sleep(Duration::from_millis(2)).await;
        acks = node.peers.with_fault_acks(|set| set.get(&ticket).copied().unwrap_or(0));
    }
    node.peers.with_fault_acks(|set| set.remove(&ticket));
    acks + 1
}

pub(crate) fn apply_faults(node: &ClusterState, faults: Faults) {
    let separated: Vec<NodeId> =
        node.view().members.nodes.keys().copied().filter(|other| faults.separate(node.id, *other)).collect();
    *node.peers.faults.write() = faults;
    // A netsplit is noticed at once, as a closed connection would be.
    node.with_cluster(|cluster, now, out| separated.iter().for_each(|other| cluster.lost(*other, now, out)));
}
