//! Tells the Sentinel clients at this node of each change of the master, once.

use std::collections::{BTreeMap, BTreeSet};

use replica::NodeId;

use crate::admin::sentinel::master_names;
use crate::admin::sentinel::roles::{Entrance, master_in};
use crate::cluster::peer::news::Topic;
use crate::pipeline::Host;
use crate::{admin, pubsub};

const CHANNEL: &[u8] = b"+switch-master";
/// The number of master names that are remembered, and their greatest length.
const MAX_NAMES: usize = 32;
const MAX_NAME_BYTES: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Announcements {
    /// The master names that clients have asked for.
    names: BTreeSet<String>,
    /// The master that clients were last told of.
    master: Option<NodeId>,
}

impl Announcements {
    pub(super) fn note_name(&mut self, name: &str) {
        let is_word = name.len() <= MAX_NAME_BYTES && !name.contains(char::is_whitespace);
        if is_word && self.names.len() < MAX_NAMES {
            self.names.insert(name.to_owned());
        }
    }
}

/// Publishes `+switch-master` if the master has changed.
pub(crate) fn announce_failover(node: &Host) {
    let view = node.view();
    // Some clients listen to all sentinels. A node that is cut off must not draw them away from the majority.
    let is_minority = view.alive.len() * 2 < view.members.current().count();
    if is_minority || node.drain.has_begun() {
        return;
    }
    let new = master_in(&view, node);
    let mut announcements = admin::state(node).sentinel.announcements.lock();
    let Some(old) = announcements.master.replace(new).filter(|old| *old != new) else { return };
    let mut names = announcements.names.clone();
    drop(announcements);

    names.extend(master_names(node).map(str::to_owned));
    let channels = &pubsub::state(node).channels;
    let mut subscribers = BTreeMap::<Entrance, BTreeSet<u64>>::new();
    for client in channels.subscriber_ids(CHANNEL).into_iter().filter_map(|id| node.clients.find(id)) {
        subscribers.entry(Entrance::of(&client, node)).or_default().insert(client.id);
    }
    for (entrance, ids) in subscribers {
        let address_of = |member| entrance.address_of(member, &view, node);
        let Some(new) = address_of(new).or_else(|| address_of(node.id)) else { continue };
        // Clients use only the new address.
        let old = address_of(old).unwrap_or(new);
        for name in &names {
            let message = format!("{name} {} {} {} {}", old.ip(), old.port(), new.ip(), new.port());
            channels.publish_to(Topic::Channel, CHANNEL, message.as_bytes(), |id| ids.contains(&id));
        }
    }
}
