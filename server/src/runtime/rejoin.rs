//! Checks that a restarting member's seeds belong to its cluster, before it links to the members that it remembers.
//!
//! A copy of a volume has its original's identity. Without this check it would join the original cluster, whatever its seeds say.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use replica::{NodeId, View};
use tokio::time::timeout;

use crate::error::Error;
use crate::net::address::Place;
use crate::node::Node;
use crate::os::files;
use crate::peer::handshake::OTHER_CLUSTER;
use crate::peer::lane::Lane;
use crate::runtime::dial::dial;
use crate::runtime::discover::resolve;

/// The file with the address and the seeds under which the node last was a member. The member list cannot tell, because a start
/// that is refused has already stored its own address there.
const SEEDS_FILE: &str = "seeds";
/// The start waits this long for an address that may be unused by now.
const ANSWER_TIME: Duration = Duration::from_secs(1);

const REMEDY: &str = "to open a copy as a cluster of its own, add --fork-cluster NAME, or use --alone in place of --join; to join \
    another cluster, start with an empty directory; to rejoin the old one, name one of its members";

/// What answers at an address.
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

pub(crate) async fn occupant(address: SocketAddr, node: &Node) -> Occupant {
    match timeout(ANSWER_TIME, dial(address, node, Lane::Bulk)).await {
        Ok(Ok(peer)) if peer.is_member => Occupant::Member(peer.node, peer.peer_address),
        Ok(Ok(_) | Err(Error::JoinsItself(_))) => Occupant::NonMember,
        Ok(Err(Error::IdInUse(..))) => Occupant::Objector,
        Ok(Err(Error::Refused(_, why))) if why.starts_with(OTHER_CLUSTER) => Occupant::OtherCluster,
        _ => Occupant::Unknown,
    }
}

/// Fails if the seeds lead away from the node's cluster.
pub(crate) async fn check_seeds(node: &Node) -> Result<(), Error> {
    let view = node.view();
    let address = node.peer_address().to_string();
    let seeds = node.options.seeds().map(Place::to_string).collect::<Vec<_>>().join(",");
    let path = node.options.data.join(SEEDS_FILE);
    // The directory of an earlier release has no such file.
    let remembered = std::fs::read_to_string(&path).unwrap_or_default();
    // At its old address, the old cluster would call it anyway.
    let is_all_new =
        remembered.split_once(' ').is_some_and(|(was_at, had_seeds)| was_at != address && had_seeds != seeds);

    let is_rejoining = !seeds.is_empty() && view.members.current().count() > 1 && node.options.fork_cluster.is_none();
    if is_rejoining && !is_confirmed(node, &view).await? && is_all_new {
        return avoid_old_members(node, &view, &seeds).await;
    }
    let current = format!("{address} {seeds}");
    if !node.options.is_in_memory() && remembered != current {
        // The disk may be full. The next start then checks against the earlier seeds.
        let _ = files::replace_durably(&path, current.as_bytes());
    }
    Ok(())
}

/// Returns whether a seed is a member of this cluster. Fails if none is, and one is of another cluster or a copy of a member.
async fn is_confirmed(node: &Node, view: &View) -> Result<bool, Error> {
    let resolved = join_all(node.options.seeds().map(resolve)).await.into_iter().flatten().flatten();
    let addresses: Vec<SocketAddr> = resolved.filter(|address| *address != node.peer_address()).collect();
    if view.members.nodes.values().any(|member| addresses.contains(&member.peer_address)) {
        return Ok(true);
    }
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

async fn check_seed(address: SocketAddr, node: &Node, view: &View) -> Result<bool, String> {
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

/// Handles a node with a new address and new seeds, none of which is a member. It may be a copy, or the first of a cluster that moves.
async fn avoid_old_members(node: &Node, view: &View, seeds: &str) -> Result<(), Error> {
    let others = view.members.current().filter(|(other, _)| **other != node.id);
    let addresses: Vec<SocketAddr> = others.map(|(_, member)| member.peer_address).collect();
    let occupants = join_all(addresses.iter().map(|address| occupant(*address, node))).await;
    if let Some(at) = occupants.iter().position(|it| matches!(it, Occupant::Member(..) | Occupant::Objector)) {
        return Err(refusal(&format!("none of {seeds} is in that cluster, which runs at {}", addresses[at]), view));
    }
    tracing::warn!(
        "this node has a new address, and its new seeds do not answer: it waits for those, and does not dial the members that it remembers"
    );
    node.peers.avoid(addresses);
    Ok(())
}

fn refusal(why: &str, view: &View) -> Error {
    let why = format!("this directory belongs to cluster {}, but {why}: {REMEDY}", view.members.cluster);
    Error::Setting("--join".to_owned(), why)
}
