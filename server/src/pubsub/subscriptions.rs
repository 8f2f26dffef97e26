//! Shares this node's subscriptions, and counts those of the nodes that it reaches.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::base::os::ticks::Ticks;
use crate::base::resp::Reply;
use crate::base::tasks::Task;
use crate::cluster::peer::PeerFrame;
use crate::cluster::peer::news::{Interest, InterestNews, Topic};
use crate::pipeline::Host;
use crate::pipeline::clients::interests::Table;
use crate::pipeline::group::effects::hold_message;
use crate::pubsub;

/// The longest wait of a subscriber for the other nodes.
const PONG_TIMEOUT: Duration = Duration::from_millis(250);

pub(crate) fn share_subscriptions(node: &Host) {
    let interest = |(topic, name, clients): (_, _, usize)| (Interest::Subscription(topic, name), clients as u32);
    node.change_interests(|| pubsub::state(node).channels.take_changes().into_iter().map(interest).collect());
}

/// Waits until the nodes of this zone count this node's subscribers.
pub(crate) async fn wait_until_subscriptions_are_shared(node: &Host) {
    let view = node.view();
    let mut peers = node.peers.connected();
    peers.retain(|peer| view.alive.contains(peer) && !view.is_remote(*peer));
    let ping = node.peers.next_id();
    peers.iter().for_each(|peer| node.peers.send(*peer, &PeerFrame::Interests(InterestNews::Ping(ping))));
    let all_answer = async {
        loop {
            let changed = node.interests.changed.notified();
            if peers.iter().all(|peer| node.interests.tables().pongs.get(peer) >= Some(&ping)) {
                return;
            }
            changed.await;
        }
    };
    // Messages reach the subscriber in any case.
    let _ = tokio::time::timeout(PONG_TIMEOUT, all_answer).await;
}

/// Visits the tables whose subscribers this node counts. As in Redis Cluster, a node that notifies locally counts only its own.
fn visit_subscribing_peers(node: &Host, visit: &mut dyn FnMut(&Table)) {
    if !node.is_standalone() && !node.config.notifies_locally() {
        let view = node.view();
        node.interests
            .tables()
            .peers
            .iter()
            .filter(|(peer, _)| view.alive.contains(peer))
            .for_each(|(_, table)| visit(table));
    }
}

/// Returns the number of subscribers of other nodes that receive a message.
pub(super) fn receivers_elsewhere(node: &Host, topic: Topic, channel: &[u8]) -> usize {
    let mut receivers = 0;
    visit_subscribing_peers(node, &mut |table| receivers += table.receivers(topic, channel));
    receivers
}

/// Returns the subscribed names of a topic in the cluster, with their numbers of subscribers.
pub(crate) fn subscriptions(node: &Host, topic: Topic) -> BTreeMap<Vec<u8>, usize> {
    let mut all: BTreeMap<_, _> = pubsub::state(node).channels.channels(topic).into_iter().collect();
    visit_subscribing_peers(node, &mut |table| {
        table.subscriptions(topic).for_each(|(name, clients)| *all.entry(name.clone()).or_default() += clients)
    });
    all
}

pub(crate) async fn announce_interests(task: Task, node: &Arc<Host>) {
    let mut ticks = Ticks::every(Duration::from_millis(500));
    loop {
        ticks.tick().await;
        task.start_round();
        share_subscriptions(node);
        node.announce_interests();
        task.finish_round(None);
    }
}

/// Publishes to the subscribers of all nodes. Returns the number of receivers at this node.
pub(crate) fn publish_everywhere(node: &Host, topic: Topic, channel: &[u8], message: &[u8]) -> usize {
    for other in node.view().alive.iter().filter(|other| **other != node.id) {
        node.peers.send(*other, &PeerFrame::Publish(topic, channel.to_vec(), message.to_vec()));
    }
    pubsub::state(node).channels.publish(topic, channel, message)
}

/// Publishes a client's message: at once, or when the running call commits. Returns the number of subscribers here.
pub(super) fn publish(node: &Host, topic: Topic, channel: &[u8], payload: &[u8]) -> Result<usize, Reply> {
    Ok(match hold_message(node, topic, channel, payload)? {
        true => pubsub::state(node).channels.receivers(topic, channel),
        false => publish_everywhere(node, topic, channel, payload),
    })
}
