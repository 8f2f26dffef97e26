//! Checks that a restarting member's seeds belong to its cluster, before it links to the members that it remembers.
//!
//! A copy of a volume has its original's identity. Without this check it would join the original cluster, whatever its seeds say.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use replica::{NodeId, View};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::base::error::Error;
use crate::base::net::address::Place;
use crate::base::os::files;
use crate::cluster::ClusterState;
use crate::cluster::dial::dial;
use crate::cluster::discover::resolve;
use crate::cluster::peer::handshake::OTHER_CLUSTER;
use crate::cluster::peer::lane::Lane;

/// The file with the [`LastStart`].
const SEEDS_FILE: &str = "seeds";
/// The start waits this long for an address that may be unused by now.
const ANSWER_TIME: Duration = Duration::from_secs(1);

const REMEDY: &str = "to open a copy as a cluster of its own, add --fork-cluster NAME, or use --alone in place of --join; to join \
    another cluster, start with an empty directory; to rejoin the old one, name one of its members in --join";

/// The kind of node that answers at an address.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Occupant {
    /// A member of this cluster, and the address that it advertises.
    Member(NodeId, Option<SocketAddr>),
    /// A node of this cluster that objects to this one.
    Objector,
    /// This node, or one that has no cluster yet.
    NonMember,
    OtherCluster,
    Unknown,
}

pub(crate) async fn occupant(address: SocketAddr, node: &ClusterState) -> Occupant {
    match timeout(ANSWER_TIME, dial(address, node, Lane::Bulk)).await {
        Ok(Ok(peer)) if peer.is_member => Occupant::Member(peer.node, peer.peer_address),
        Ok(Ok(_) | Err(Error::JoinsItself(_))) => Occupant::NonMember,
        Ok(Err(Error::IdInUse(..))) => Occupant::Objector,
        Ok(Err(Error::Refused(_, why))) if why.starts_with(OTHER_CLUSTER) => Occupant::OtherCluster,
        _ => Occupant::Unknown,
    }
}

/// The last start that was not refused. The member list cannot tell, because a refused start has stored its own address there too.
#[derive(PartialEq, Serialize, Deserialize)]
struct LastStart {
    address: SocketAddr,
    seeds: String,
    /// The members that the node has not dialled, because they may be the originals of a copy.
    avoided: Vec<SocketAddr>,
    /// The host name that it has advertised.
    #[serde(default)]
    name: Option<String>,
}

/// Fails if the seeds lead away from the node's cluster, or if it has moved and has none. `moved_from` is its address in the stored
/// member list, if that differs.
pub(crate) async fn check_seeds(node: &ClusterState, moved_from: Option<SocketAddr>) -> Result<(), Error> {
    let view = node.view();
    let seeds = node.options.seeds().map(Place::to_string).collect::<Vec<_>>().join(",");
    let address = node.peer_address();
    let name = node.options.advertised_name(address.port()).map(|name| name.to_string());
    let mut start = LastStart { address, seeds, avoided: Vec::new(), name };
    let path = node.options.data.join(SEEDS_FILE);
    // The directory of an earlier release has no such file.
    let last: Option<LastStart> = std::fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());

    let is_member = view.members.current().count() > 1 && node.options.fork_cluster.is_none();
    if is_member && node.options.join.is_some() {
        start.avoided = addresses_to_avoid(node, &view, &start, last.as_ref()).await?;
    } else if is_member {
        let last_address = last.as_ref().map(|last| last.address).or(moved_from).unwrap_or(address);
        // Where a name leads is the operator's choice.
        let has_same_name = start.name.is_some() && last.as_ref().is_some_and(|last| last.name == start.name);
        if last_address != address && !has_same_name {
            if last.is_none() {
                // The member list has the new address by now, so it would not stop the next start.
                save(&LastStart { address: last_address, name: None, ..start }, &path);
            }
            return Err(refusal(&format!("its node ran at {last_address}, and this one has no seeds"), &view));
        }
    }
    if !start.avoided.is_empty() {
        tracing::warn!(
            "this node has got a new address and new seeds, so it may be a copy: it does not dial the members at {:?} unless they call it, or --join names them",
            start.avoided
        );
        node.peers.avoid(start.avoided.clone());
    }
    if !node.options.is_in_memory() && last.as_ref() != Some(&start) {
        save(&start, &path);
    }
    Ok(())
}

fn save(start: &LastStart, path: &Path) {
    // The disk may be full. The next start then checks against the earlier seeds.
    let _ = files::replace_durably(path, &serde_json::to_vec(start).unwrap_or_default());
}

async fn addresses_to_avoid(
    node: &ClusterState,
    view: &View,
    start: &LastStart,
    last: Option<&LastStart>,
) -> Result<Vec<SocketAddr>, Error> {
    let resolved = join_all(node.options.seeds().map(resolve)).await.into_iter().flatten().flatten();
    let seeds: Vec<SocketAddr> = resolved.filter(|address| *address != start.address).collect();
    let others = view.members.current().filter(|(other, _)| **other != node.id);
    let mut members: Vec<SocketAddr> = others.map(|(_, member)| member.peer_address).collect();

    let names_a_member = view.members.nodes.values().any(|member| seeds.contains(&member.peer_address));
    let leads_to_a_member = names_a_member || has_moved_member(&seeds, node, view).await?;
    let Some(last) = last else { return Ok(Vec::new()) };
    if !names_a_member && last.seeds != start.seeds {
        if last.address != start.address {
            // A member at a new address may be another copy. If it is not, it tells the others to call this node.
            if !leads_to_a_member {
                check_old_members_are_gone(&members, &start.seeds, node, view).await?;
            }
            return Ok(members);
        }
        if !leads_to_a_member {
            let cluster = view.members.cluster;
            tracing::warn!(
                "none of the new seeds is a member: this node rejoins cluster {cluster}, which calls it at its old address; {REMEDY}"
            );
        }
    }
    members.retain(|address| last.avoided.contains(address) && !seeds.contains(address));
    Ok(members)
}

/// Returns whether a member of this cluster answers at one of these addresses. Fails if none does, and one has another cluster or
/// a copy of a running member.
async fn has_moved_member(addresses: &[SocketAddr], node: &ClusterState, view: &View) -> Result<bool, Error> {
    let mut objection = None;
    let verdicts = join_all(addresses.iter().map(|address| check_seed(*address, node, view))).await;
    for verdict in verdicts {
        match verdict {
            Ok(true) => return Ok(true),
            Ok(false) => {}
            Err(why) => objection = Some(why),
        }
    }
    objection.map_or(Ok(false), |why| Err(refusal(&why, view)))
}

async fn check_seed(address: SocketAddr, node: &ClusterState, view: &View) -> Result<bool, String> {
    let (member, advertised) = match occupant(address, node).await {
        Occupant::Member(member, advertised) => (member, advertised),
        Occupant::OtherCluster => return Err(format!("{address} is in another cluster")),
        Occupant::Objector | Occupant::NonMember | Occupant::Unknown => return Ok(false),
    };
    let Some(known) = view.members.nodes.get(&member) else { return Ok(true) };
    // One process may answer at two addresses, but it advertises only one.
    if advertised != Some(known.peer_address)
        && let Occupant::Member(other, other_advertised) = occupant(known.peer_address, node).await
        && other == member
        && other_advertised != advertised
    {
        return Err(format!("{address} is a copy of {}, which runs at {}", known.name, known.peer_address));
    }
    Ok(true)
}

/// Without a member among its seeds, a node is either a copy, or the first of a cluster that moves as a whole.
async fn check_old_members_are_gone(
    members: &[SocketAddr],
    seeds: &str,
    node: &ClusterState,
    view: &View,
) -> Result<(), Error> {
    let occupants = join_all(members.iter().map(|address| occupant(*address, node))).await;
    match occupants.iter().position(|it| matches!(it, Occupant::Member(..) | Occupant::Objector)) {
        Some(at) => Err(refusal(&format!("none of {seeds} is in that cluster, which runs at {}", members[at]), view)),
        None => Ok(()),
    }
}

fn refusal(why: &str, view: &View) -> Error {
    let why = format!("this directory belongs to cluster {}, but {why}: {REMEDY}", view.members.cluster);
    Error::Setting("--join".to_owned(), why)
}
