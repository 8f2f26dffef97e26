//! The losses that a node reports: those of its own disk, and the members that were replaced or removed while they were silent.
//!
//! A member that exits closes its connections. One that only falls silent may be cut off, and go on acknowledging writes that no other
//! node has. Nobody can tell afterwards, so unless another member has seen it exit, its removal counts as a loss on every node until an
//! operator acknowledges it.
//!
//! If all that saw the exit have been down since, the member may have run again in their absence. That is how every outage of a whole
//! cluster looks, so it is only a *possible* loss: it is reported in the same places, and leaves the health as it is.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use replica::{Actor, Cluster, Incarnation, NodeId, View};
use tokio::time::Instant;

use crate::cluster::ClusterState;

/// The name under which each node declares the members that have fallen silent for it.
const SILENT: &[u8] = b"node:silent";
/// The name under which each node declares the incarnations that it has seen exit.
const EXITED: &[u8] = b"node:exited";
/// Like [`EXITED`], for the exits that it saw before its last start.
const EXITED_EARLIER: &[u8] = b"node:exited-earlier";
/// The name of the silent members whose removal is acknowledged.
const ACKNOWLEDGED: &[u8] = b"acknowledged-losses";
/// An exit is known within this time.
const SILENCE_TIME: Duration = Duration::from_secs(1);

/// This node's last contact with a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Contact {
    Reachable(Instant),
    Exited(Incarnation),
}

#[derive(Debug, Default)]
pub(crate) struct Contacts(Mutex<BTreeMap<NodeId, Contact>>);

impl Contacts {
    /// Returns whether a member has been unreachable for a while, without an exit.
    pub(crate) fn is_silent(&self, member: NodeId) -> bool {
        matches!(self.0.lock().get(&member), Some(Contact::Reachable(at)) if at.elapsed() > SILENCE_TIME)
    }

    /// Records that a member has closed its connection, and no longer listens.
    pub(crate) fn note_exit(&self, member: NodeId, view: &View) {
        if let Some(entry) = view.members.nodes.get(&member) {
            self.0.lock().insert(member, Contact::Exited(entry.incarnation));
        }
    }
}

fn decode(ids: &[u8]) -> BTreeSet<NodeId> {
    postcard::from_bytes(ids).unwrap_or_default()
}

fn encode(ids: &BTreeSet<NodeId>) -> Option<Vec<u8>> {
    if ids.is_empty() { None } else { postcard::to_vec(ids).ok() }
}

fn acknowledged(cluster: &Cluster) -> BTreeSet<NodeId> {
    cluster.decisions().of(ACKNOWLEDGED).flat_map(decode).collect()
}

fn decode_exits(actors: &[u8]) -> Vec<Actor> {
    postcard::from_bytes(actors).unwrap_or_default()
}

fn encode_exits(actors: &[Actor]) -> Option<Vec<u8>> {
    if actors.is_empty() { None } else { postcard::to_vec(actors).ok() }
}

/// Returns the former members whose last incarnation some node declares under this name.
fn exited_members(name: &[u8], cluster: &Cluster) -> BTreeSet<NodeId> {
    let members = &cluster.view().members;
    let is_last = |actor: &Actor| members.nodes.get(&actor.node).is_some_and(|it| it.incarnation == actor.incarnation);
    let exits = cluster.decisions().of(name).flat_map(decode_exits).filter(is_last);
    exits.map(|actor| actor.node).filter(|node| members.current().all(|(member, _)| member != node)).collect()
}

/// Returns the former members that were silent for a current one.
fn lost_members(cluster: &Cluster) -> BTreeSet<NodeId> {
    let members = &cluster.view().members;
    let current: BTreeSet<NodeId> = members.current().map(|(node, _)| *node).collect();
    let witnesses = cluster.decisions().declared(SILENT).filter(|(witness, _)| current.contains(witness));
    let mut lost: BTreeSet<NodeId> = witnesses.flat_map(|(_, silent)| decode(silent)).collect();
    lost.retain(|node| members.nodes.contains_key(node) && !current.contains(node));
    &lost - &exited_members(EXITED, cluster)
}

impl ClusterState {
    /// Declares the members that have fallen silent or have exited.
    pub(crate) fn declare_absent_members(&self) {
        let view = self.view();
        let mut contacts = self.membership.contacts.0.lock();
        for (member, _) in view.members.current().filter(|(member, _)| **member != self.id) {
            if view.alive.contains(member) || !contacts.contains_key(member) {
                contacts.insert(*member, Contact::Reachable(Instant::now()));
            }
        }
        let known = contacts.clone();
        drop(contacts);

        let changes = self.cluster(|cluster| {
            let own = |name| cluster.decisions().declared(name).find(|(node, _)| *node == self.id).map(|(_, it)| it);
            let mut silent = own(SILENT).map(decode).unwrap_or_default();
            let mut exited = own(EXITED).map(decode_exits).unwrap_or_default();
            let mut earlier = own(EXITED_EARLIER).map(decode_exits).unwrap_or_default();
            // A member that exited before this node's start may have run again since.
            earlier.extend(exited.extract_if(.., |actor| known.contains_key(&actor.node)));
            for (&node, contact) in &known {
                silent.remove(&node);
                match *contact {
                    Contact::Reachable(at) if at.elapsed() > SILENCE_TIME => _ = silent.insert(node),
                    Contact::Reachable(_) => {}
                    Contact::Exited(incarnation) => exited.push(Actor { node, incarnation }),
                }
            }
            let settled = &acknowledged(cluster) | &exited_members(EXITED, cluster);
            let is_last =
                |actor: &Actor| view.members.nodes.get(&actor.node).map(|it| it.incarnation) == Some(actor.incarnation);
            earlier.retain(|actor| is_last(actor) && !exited.contains(actor));
            let values = [
                (SILENT, encode(&(&silent - &settled))),
                (EXITED_EARLIER, encode_exits(&earlier)),
                (EXITED, encode_exits(&exited)),
            ];
            Vec::from_iter(values.into_iter().filter(|(name, value)| own(name) != value.as_deref()))
        });
        for (name, value) in changes {
            // If the metadata is full, the next heartbeat tries again.
            self.with_cluster(|cluster, _, out| _ = cluster.declare(name, value.as_deref(), out));
        }
    }

    /// Describes each loss that is not acknowledged, without the possible ones.
    pub(crate) fn losses(&self) -> Vec<String> {
        let mut losses = self.storage.losses.all();
        self.cluster(|cluster| {
            let silent = &lost_members(cluster) - &exited_members(EXITED_EARLIER, cluster);
            for member in silent.difference(&acknowledged(cluster)) {
                losses.push(format!(
                    "{} was replaced or removed, and no node had seen it exit: the writes that it may have taken alone are lost",
                    cluster.view().members.nodes[member].name
                ));
            }
        });
        losses
    }

    /// Describes each possible loss that is not acknowledged.
    pub(crate) fn possible_losses(&self) -> Vec<String> {
        self.cluster(|cluster| {
            let unwatched = &lost_members(cluster) & &exited_members(EXITED_EARLIER, cluster);
            let describe = |member| {
                format!(
                    "{} was replaced or removed after an outage: if it ran while the others were down, the writes that it took then are lost",
                    cluster.view().members.nodes[member].name
                )
            };
            unwatched.difference(&acknowledged(cluster)).map(describe).collect()
        })
    }

    /// Describes all that an operator has yet to acknowledge.
    pub(crate) fn unacknowledged_losses(&self) -> Vec<String> {
        [self.losses(), self.possible_losses()].concat()
    }

    /// Acknowledges all losses, and returns their number. Those of members are acknowledged for the whole cluster.
    pub(crate) fn acknowledge_losses(&self) -> Result<usize, String> {
        let count = self.unacknowledged_losses().len();
        self.storage.losses.acknowledge().map_err(|why| why.to_string())?;
        let (lost, before) = self.cluster(|cluster| (lost_members(cluster), acknowledged(cluster)));
        if !lost.is_subset(&before) {
            let entry = (ACKNOWLEDGED.to_vec(), encode(&(&lost | &before)));
            self.decide_all(|_| Ok(vec![entry])).map_err(|why: replica::Undecided| why.to_string())?;
        }
        Ok(count)
    }
}
