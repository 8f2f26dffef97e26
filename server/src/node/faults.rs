//! Applies injected network faults (`DOT.FAULT`) on this node and its peers.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use replica::NodeId;
use tokio::time::{Instant, sleep};

use crate::node::Node;
use crate::peer::PeerFrame;
use crate::peer::fault::Faults;

/// Puts faults in force on every node that can be reached, and waits until they are.
pub async fn set_faults(node: Arc<Node>, faults: Faults) -> usize {
    let ticket = node.peers.next_number();
    node.peers.with_faults_set(|set| set.insert(ticket, 0));
    let asked = node.peers.send_all(&PeerFrame::Faults(ticket, faults.clone()));
    apply_faults(&node, faults);
    let deadline = Instant::now() + Duration::from_secs(1);
    let mut set = 0;
    while set < asked && Instant::now() < deadline {
        sleep(Duration::from_millis(2)).await;
        set = node.peers.with_faults_set(|set| set.get(&ticket).copied().unwrap_or(0));
    }
    node.peers.with_faults_set(|set| set.remove(&ticket));
    set + 1
}

pub(crate) fn apply_faults(node: &Arc<Node>, faults: Faults) {
    let cut: Vec<NodeId> =
        node.view().members.nodes.keys().copied().filter(|other| faults.separate(node.id, *other)).collect();
    *node.peers.faults.write().unwrap_or_else(PoisonError::into_inner) = faults;
    // A cut link is noticed at once, as a closed connection would be.
    node.with_cluster(|cluster, now, out| cut.iter().for_each(|other| cluster.lost(*other, now, out)));
}
