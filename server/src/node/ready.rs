//! Readiness: a starting node accepts clients once it has heard from its peers and has the cluster metadata.

use std::time::Duration;

use crate::node::Node;

/// How often a node that starts looks whether it hears the others.
pub(crate) const CONTACT_TIME: Duration = Duration::from_millis(5);

/// For how long a node that has joined waits at most to hear what was decided; and how often it says that it waits.
const DECISIONS_MS: u64 = 10_000;

/// A node that has just started has heard nobody: what it was asked for would fail though everybody is there. Clients
/// wait for the others to be heard, if they are, before the first command is taken.
pub(crate) async fn wait_for_contact(node: &Node) {
    let is_in_contact = || {
        let view = node.view();
        let knows_others = node.options.join.is_none() || view.members.current().count() > 1;
        knows_others && view.members.current().all(|(other, _)| view.alive.contains(other))
    };
    // What one is told that must not go on would be lost.
    while node.peers.is_objected_to() || (!is_in_contact() && node.now_ms() < replica::SILENCE_MS) {
        tokio::time::sleep(CONTACT_TIME).await;
    }
}

/// A node that has just joined does not know what the cluster has decided, where keys are among it. (In one that was begun
/// by a release that decided nothing, there is nothing to know.)
pub(crate) async fn wait_for_decisions(node: &Node) {
    let (began, mut said_ms) = (node.now_ms(), node.now_ms());
    while node.options.join.is_some()
        && !node.slots.are_one()
        && node.cluster(|cluster| cluster.decisions().is_empty())
        && (node.view().members.current().count() < 2 || node.now_ms() < began + DECISIONS_MS)
    {
        tokio::time::sleep(CONTACT_TIME).await;
        if node.now_ms() >= said_ms + DECISIONS_MS && node.view().members.current().count() < 2 {
            said_ms = node.now_ms();
            tracing::warn!(
                "clients wait: this node has not heard of the others of the cluster yet that it is to join; it may not reach them where they say that they listen (--peer-advertise)"
            );
        }
    }
    if node.options.one_slot && !node.slots.are_one() {
        tracing::warn!(
            "--one-slot is nothing here: it is decided by the first node of a cluster, before there are keys"
        );
    }
}
