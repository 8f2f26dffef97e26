//! The losses that a node reports: those of its own disk, and the members that were replaced or removed while they were silent.
//!
//! A member that exits closes its connections. One that only falls silent may be cut off, and go on acknowledging writes that no other
//! node has. Nobody can tell afterwards, so its removal counts as a loss on every node until an operator acknowledges it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use replica::{Cluster, NodeId};

use crate::node::Node;

/// The name under which each node declares the members that have fallen silent for it.
const SILENT: &[u8] = b"node:silent";
/// The name of the silent members whose removal is acknowledged.
const ACKNOWLEDGED: &[u8] = b"acknowledged-losses";
/// An exit is known within this time.
const SILENCE_TIME: Duration = Duration::from_secs(1);

/// This node's last contact with a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Contact {
    Reachable(Instant),
    Exited,
}

#[derive(Debug, Default)]
pub(crate) struct Contacts(Mutex<BTreeMap<NodeId, Contact>>);

impl Contacts {
    /// Returns whether a member has been unreachable for a while, without an exit.
    pub(crate) fn is_silent(&self, member: NodeId) -> bool {
        matches!(self.0.lock().get(&member), Some(Contact::Reachable(at)) if at.elapsed() > SILENCE_TIME)
    }

    /// Records that a member has closed its connection, and no longer listens.
    pub(crate) fn note_exit(&self, member: NodeId) {
        self.0.lock().insert(member, Contact::Exited);
    }
}

fn decode(ids: &[u8]) -> BTreeSet<NodeId> {
    postcard::from_bytes(ids).unwrap_or_default()
}

fn encode(ids: &BTreeSet<NodeId>) -> Option<Vec<u8>> {
    if ids.is_empty() { None } else { postcard::to_allocvec(ids).ok() }
}

fn acknowledged(cluster: &Cluster) -> BTreeSet<NodeId> {
    cluster.decisions().of(ACKNOWLEDGED).flat_map(decode).collect()
}

/// Returns the former members that were silent for a current one.
fn lost_members(cluster: &Cluster) -> BTreeSet<NodeId> {
    let members = &cluster.view().members;
    let current: BTreeSet<NodeId> = members.current().map(|(node, _)| *node).collect();
    let witnesses = cluster.decisions().declared(SILENT).filter(|(witness, _)| current.contains(witness));
    let mut lost: BTreeSet<NodeId> = witnesses.flat_map(|(_, silent)| decode(silent)).collect();
    lost.retain(|node| members.nodes.contains_key(node) && !current.contains(node));
    lost
}

impl Node {
    /// Declares the members that have fallen silent, so that this is still known after a restart.
    pub(crate) fn declare_silent_members(self: &Arc<Self>) {
        let (declared, acknowledged) = self.cluster(|cluster| {
            let own = cluster.decisions().declared(SILENT).filter(|(node, _)| *node == self.id);
            (own.flat_map(|(_, silent)| decode(silent)).collect::<BTreeSet<NodeId>>(), acknowledged(cluster))
        });
        let view = self.view();
        let mut contacts = self.membership.contacts.0.lock();
        for member in view.alive.iter().filter(|member| **member != self.id) {
            contacts.insert(*member, Contact::Reachable(Instant::now()));
        }
        let mut silent = declared.clone();
        for (member, contact) in contacts.iter() {
            match contact {
                Contact::Reachable(at) if at.elapsed() > SILENCE_TIME => silent.insert(*member),
                Contact::Reachable(_) | Contact::Exited => silent.remove(member),
            };
        }
        drop(contacts);
        silent.retain(|member| !acknowledged.contains(member));
        if silent != declared {
            // If the metadata is full, the next heartbeat tries again.
            self.with_cluster(|cluster, _, out| _ = cluster.declare(SILENT, encode(&silent).as_deref(), out));
        }
    }

    /// Describes each loss that is not acknowledged.
    pub(crate) fn losses(&self) -> Vec<String> {
        let mut losses = self.storage.losses.all();
        self.cluster(|cluster| {
            for member in lost_members(cluster).difference(&acknowledged(cluster)) {
                losses.push(format!(
                    "{} was replaced or removed after it had fallen silent: if it was only cut off, the writes that it took meanwhile are lost",
                    cluster.view().members.nodes[member].name
                ));
            }
        });
        losses
    }

    /// Acknowledges all losses, and returns their number. Those of members are acknowledged for the whole cluster.
    pub(crate) fn acknowledge_losses(self: &Arc<Self>) -> Result<usize, String> {
        let count = self.losses().len();
        self.storage.losses.acknowledge().map_err(|why| why.to_string())?;
        let (lost, before) = self.cluster(|cluster| (lost_members(cluster), acknowledged(cluster)));
        if !lost.is_subset(&before) {
            let entry = (ACKNOWLEDGED.to_vec(), encode(&(&lost | &before)));
            self.decide_all(|_| Ok(vec![entry])).map_err(|why: replica::Undecided| why.to_string())?;
        }
        Ok(count)
    }
}
