//! Tells Sentinel clients to leave a node that has become unreachable.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use parking_lot::Mutex;
use replica::{NodeId, View};

use crate::base::cold;
use crate::cluster::peer::news::Topic;
use crate::cluster::ready::Readiness;
use crate::pipeline::Host;
use crate::{admin, pubsub};

const CHANNEL: &[u8] = b"+switch-master";
/// The number of master names that are remembered, and their greatest length.
const MAX_NAMES: usize = 32;
const MAX_NAME_BYTES: usize = 256;

/// The master names that clients have asked for, each with the address that this node has given as its own.
#[derive(Debug, Default)]
pub(crate) struct MasterNames(Mutex<BTreeMap<String, SocketAddr>>);

impl MasterNames {
    pub(crate) fn note(&self, name: &str, own: SocketAddr) {
        let names = &mut *self.0.lock();
        let is_word = name.len() <= MAX_NAME_BYTES && !name.contains(char::is_whitespace);
        if is_word && (names.len() < MAX_NAMES || names.contains_key(name)) {
            names.insert(name.to_owned(), own);
        }
    }
}

/// Names this node as the master in place of another, unless this one may be the one that is cut off.
pub(crate) fn announce_failover(node: &Host, lost: NodeId, view: &View) {
    let address = |node| view.members.nodes.get(&node).map(|member| member.client_address);
    let (Some(old), Some(own)) = (address(lost), address(node.id)) else { return };
    let is_minority = view.alive.len() * 2 < view.members.current().count();
    if node.drain.has_begun() || is_minority || !Readiness::of(node).is_ready {
        return;
    }
    let configured = node.options.sentinel_master.split(',').map(|name| (name.trim().to_owned(), own));
    let mut names: BTreeMap<_, _> = cold::collect(configured.filter(|_| !own.ip().is_unspecified()));
    names.extend(admin::state(node).master_names.0.lock().clone());
    for (name, new) in names {
        let message = format!("{name} {} {} {} {}", old.ip(), old.port(), new.ip(), new.port());
        pubsub::state(node).channels.publish(Topic::Channel, CHANNEL, message.as_bytes());
    }
}
