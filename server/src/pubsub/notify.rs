//! Publishes keyspace notifications to the subscribers of this node, or of all nodes.

use std::sync::Arc;

use replica::{Cluster, Decisions, Namespace};

use crate::base::config::notify_flags::{CONCURRENCY, EVERYWHERE, Flags, KEYEVENT, KEYSPACE, NOTIFY};
use crate::cluster::peer::news::Topic;
use crate::cluster::settings::cluster_value;
use crate::pipeline::Host;
use crate::pipeline::clients::notifications::EVENTS;
use crate::pubsub;
use crate::pubsub::subscriptions::publish_everywhere;

/// The names in the cluster metadata of the last `CONFIG SET`, and of the flags with which each node was started.
pub(crate) const CHOSEN: &[u8] = b"notify-keyspace-events";
const AT_START: &[u8] = b"node:notify";
/// The name under which a node declares that a client has turned notifications on at it.
const TURNED_ON: &[u8] = b"node:notify-set";

/// Declares the flags of a starting node. As in Redis, they end a `CONFIG SET` if the node is alone, or if they are new.
pub(crate) fn declare_flags(cluster: &mut Cluster, flags: Flags) {
    let (own, out) = (Some(flags.to_string()).filter(|flags| !flags.is_empty()), &mut Vec::new());
    let (view, decisions) = (cluster.view(), cluster.decisions());
    let before = decisions.declared(AT_START).find(|(node, _)| *node == view.me).map(|(_, flags)| flags);
    let is_new = before != own.as_ref().map(String::as_bytes) || view.members.current().count() < 2;
    // If the metadata is full, only this node has the flags.
    if is_new && decisions.of(CHOSEN).next().is_some() {
        let _ = cluster.decide(CHOSEN, None, out);
    }
    let _ = cluster.declare(TURNED_ON, None, out);
    let _ = cluster.declare(AT_START, own.as_ref().map(String::as_bytes), out);
}

/// Executes `CONFIG SET notify-keyspace-events`.
pub(crate) fn choose_notifications(node: &Arc<Host>, flags: Flags) {
    if !node.config.notifies_locally() {
        // If the metadata is full, only this node has the flags.
        node.with_cluster(|cluster, _, out| {
            let _ = cluster.declare(TURNED_ON, (flags != Flags::default()).then_some(b"1"), out);
            let _ = cluster.decide(CHOSEN, Some(flags.to_string().as_bytes()), out);
        });
    }
    node.notifications.ask_for(flags);
}

/// Applies the cluster's flags: those of the last `CONFIG SET` or `DOT.CONFIG SET`, or else those with which any member was
/// started.
pub(crate) fn apply_notifications(node: &Host, decisions: &Decisions) {
    let view = node.view();
    let is_member = |node| view.members.current().any(|(member, _)| *member == node);
    let turned_on: Vec<_> = decisions.declared(AT_START).chain(decisions.declared(TURNED_ON)).collect();
    let is_turned_on = |member| turned_on.iter().any(|(node, _)| *node == member);
    node.notifications.note_set_everywhere(view.members.current().all(|(member, _)| is_turned_on(*member)));
    let lasting = cluster_value(decisions, NOTIFY);
    let mut chosen: Vec<&[u8]> = decisions.of(CHOSEN).collect();
    let is_lasting = chosen.is_empty() && lasting.is_some();
    if chosen.is_empty() {
        chosen.extend(lasting.as_ref().map(String::as_bytes));
    }
    let at_start = decisions.declared(AT_START).filter(|(node, _)| chosen.is_empty() && is_member(*node));
    let letters: Vec<u8> = at_start.map(|(_, flags)| flags).chain(chosen.iter().copied()).flatten().copied().collect();
    let flags = String::from_utf8_lossy(&letters).parse::<Flags>();
    if let Ok(flags) = flags
        && node.notifications.note_shared(flags)
        && (is_lasting || !node.config.notifies_locally())
    {
        node.notifications.ask_for(flags);
    }
}

/// Publishes an event on the key with this [stored name](Namespace::stored), if its class is enabled.
pub(crate) fn publish_event(event: &str, key: &[u8], node: &Host) {
    let flags = node.notifications.flags();
    let class = EVENTS.iter().find(|(_, names)| names.contains(&event)).map(|(class, _)| *class);
    let Some(class) = class.filter(|class| flags.has(*class)) else { return };
    let is_local = class == CONCURRENCY || (node.config.notifies_locally() && !flags.has(EVERYWHERE));
    if is_local && pubsub::state(node).channels.is_idle() {
        return;
    }
    // A client of Redis Cluster turns events on and subscribes at every node, and expects each event once.
    let may_be_local = node.notifications.is_set_everywhere() && !flags.has(EVERYWHERE);
    let publish = |channel: &[u8], message: &[u8]| {
        if is_local || (may_be_local && pubsub::state(node).channels.receivers(Topic::Channel, channel) > 0) {
            pubsub::state(node).channels.publish(Topic::Channel, channel, message)
        } else {
            publish_everywhere(node, Topic::Channel, channel, message)
        }
    };
    let (database, key) = Namespace::split(key);
    if flags.has(KEYSPACE) {
        publish(&[format!("__keyspace@{database}__:").as_bytes(), key].concat(), event.as_bytes());
    }
    if flags.has(KEYEVENT) {
        publish(format!("__keyevent@{database}__:{event}").as_bytes(), key);
    }
}
