//! Discovery: finds members again that have restarted at other addresses.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use replica::{Cluster, Undecided};
use tokio::net::lookup_host;
use tokio::time::{sleep, timeout};

use crate::base::cold;
use crate::base::config::ServeOptions;
use crate::base::error::Error;
use crate::base::net::address::{Place, is_local_ip};
use crate::cluster::dial::dial;
use crate::cluster::peer::lane::Lane;
use crate::cluster::{ClusterState, Handle};

/// The pause between two searches for silent members.
const SEARCH_TIME: Duration = Duration::from_secs(1);
/// How long a search waits for the resolver.
const RESOLVE_TIME: Duration = Duration::from_secs(5);
/// The name under which nodes declare their advertised host names in the cluster metadata.
const HOST: &[u8] = b"node:host";

/// Declares a starting node's zone and host name. A founder also sets the number of replicas in each zone, and so does a
/// member of a cluster that has none.
pub(crate) fn declare_node(
    cluster: &mut Cluster,
    options: &ServeOptions,
    peer_address: SocketAddr,
    is_founder: bool,
) -> Result<(), Error> {
    // `Cluster::start` publishes the result.
    let out = &mut Vec::new();
    let refused = |flag: &'static str| move |why: Undecided| Error::Setting(flag.to_owned(), why.to_string());
    if let Some(zone) = &options.zone {
        cluster.set_zone(zone, out).map_err(refused("--zone"))?;
    }
    match (options.replicas_per_zone, cluster.replicas_per_zone()) {
        (Some(given), Some(decided)) if given == decided => {}
        (Some(given), Some(decided)) if !is_founder => {
            tracing::warn!("--replicas-per-zone {given} has no effect: the cluster has {decided} in each zone");
        }
        (Some(given), _) if is_founder || !cluster.view().members.are_yet_to_join() => {
            cluster.set_replicas_per_zone(given, out).map_err(refused("--replicas-per-zone"))?;
        }
        _ => {}
    }
    let name = options.advertised_name(peer_address.port()).map(|address| address.to_string());
    cluster.declare(HOST, name.as_ref().map(String::as_bytes), out).map_err(refused("--advertise"))
}

pub(crate) async fn resolve(address: &Place) -> Result<Vec<SocketAddr>, Error> {
    let found = timeout(RESOLVE_TIME, lookup_host((address.host(), address.port().unwrap_or(0)))).await;
    let found = found.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()));
    found.map(Iterator::collect).map_err(|why| Error::Unresolved(address.to_string(), why))
}

/// While any member is silent, dials the seeds and the names of the silent members, as they resolve now.
///
/// A node that has moved also dials its old address: two nodes that swapped addresses list each other at their own.
pub(crate) async fn find_silent_members(node: Handle, moved_from: Option<SocketAddr>) {
    let mut moved_from = moved_from.filter(|before| !before.ip().is_unspecified() && !node.peers.avoids_any());
    // The addresses at which this node has met itself.
    let mut own = BTreeSet::new();
    loop {
        let view = node.view();
        let (alive, silent): (Vec<_>, Vec<_>) = view.members.current().partition(|(id, _)| view.alive.contains(id));
        if silent.is_empty() {
            moved_from = None;
            own.clear();
        } else if !node.is_yet_to_join() {
            refresh_own_address(&node).await;
            let mut hosts: Vec<Place> = node.options.seeds().cloned().collect();
            // A copy must not look for the originals of its members.
            let is_wanted = |(_, member): &&(_, &replica::Member)| {
                !member.peer_address.ip().is_unspecified() && !node.peers.avoids(member.peer_address)
            };
            let wanted: Vec<_> = silent.iter().filter(is_wanted).map(|(id, _)| **id).collect();
            node.cluster(|cluster| {
                let names = cluster.decisions().declared(HOST).filter(|(id, _)| wanted.contains(id));
                hosts.extend(names.filter_map(|(_, name)| std::str::from_utf8(name).ok()?.parse().ok()));
            });
            let resolved = join_all(hosts.iter().map(resolve)).await.into_iter().flatten().flatten();
            let mut addresses: BTreeSet<SocketAddr> = cold::collect(resolved.chain(moved_from));
            addresses.retain(|it| !own.contains(it) && alive.iter().all(|(_, member)| member.peer_address != *it));
            let probes = addresses.into_iter().map(|address| probe(&node, address));
            own.extend(join_all(probes).await.into_iter().flatten());
        }
        sleep(SEARCH_TIME).await;
    }
}

/// Links to the member at an address, if it is a silent one. Returns the address if this node is there itself.
async fn probe(node: &ClusterState, address: SocketAddr) -> Option<SocketAddr> {
    match dial(address, node, Lane::Bulk).await {
        Ok(peer) if peer.is_member && !node.view().alive.contains(&peer.node) => {
            let address = peer.peer_address.unwrap_or(address);
            node.peers.stop_avoiding(address);
            node.peers.connect(peer.node, address, node.now_ms());
        }
        Err(Error::JoinsItself(_)) => return Some(address),
        _ => {}
    }
    None
}

/// Advertises another address of this machine if the node's name has moved to it. At the start, a resolver's cache may
/// still have had the previous one.
async fn refresh_own_address(node: &ClusterState) {
    let before = node.peer_address();
    let Some(name) = node.options.advertised_name(before.port()) else { return };
    let addresses = resolve(&name).await.unwrap_or_default();
    let local = addresses.iter().find(|address| is_local_ip(address.ip()));
    let Some(&current) = local.filter(|_| !addresses.contains(&before) && !is_local_ip(before.ip())) else { return };
    tracing::info!("{name} now resolves to {current}: advertising that in place of {before}");
    // Each connection has announced the old address in its handshake.
    node.peers.links.write().clear();
    node.with_cluster(|cluster, now_ms, out| {
        let mut client = cluster.view().members.nodes.get(&node.id).map_or(current, |own| own.client_address);
        client.set_ip(if client.ip() == before.ip() { current.ip() } else { client.ip() });
        cluster.set_addresses(current, client, now_ms, out);
    });
}
