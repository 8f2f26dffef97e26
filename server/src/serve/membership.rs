//! Restores a node's membership at its start, from its flags and from what it has stored.

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::Arc;

use replica::{Actor, Cluster, ClusterId, Decisions, Incarnation, Member, Members, NodeId, PartitionSet};
use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_64;

use crate::base::config::{Placement, ServeOptions};
use crate::base::error::Error;
use crate::cluster::discover;
use crate::cluster::membership::{Join, REDIS_SKETCHES};
use crate::cluster::slots::default_slot::{self, Policy};
use crate::cluster::slots::{legacy, protocol};
use crate::conflicts::token;
use crate::moves;
use crate::pipeline::Host;
use crate::pubsub::notify;
use crate::serve::sockets::Addresses;
use crate::storage::disk;
use crate::storage::identity::Identity;
use crate::storage::node_file::NodeFile;
use crate::storage::recovery::Opened;

/// The membership that a node starts with.
pub(super) struct Restored {
    pub(crate) cluster: Cluster,
    pub(crate) has_one_slot: bool,
    /// The previous incarnation's advertised address, if it differs.
    pub(crate) moved_from: Option<SocketAddr>,
}

fn knows_no_peer(members: Option<&Members>) -> bool {
    members.is_none_or(|members| members.nodes.len() < 2)
}

fn had_one_slot(opened: &Opened) -> bool {
    opened.node_file.as_ref().is_some_and(NodeFile::has_one_slot)
}

pub(crate) fn has_keys(options: &ServeOptions, opened: &Opened) -> Result<bool, Error> {
    disk::has_keys(opened.records.as_ref()).map_err(|why| Error::of_records(&options.data, why))
}

fn kept_slot_rules(opened: &Opened) -> Option<Vec<u8>> {
    opened.node_file.as_ref().and_then(NodeFile::slot_rules)
}

fn seed_addresses(options: &ServeOptions) -> Vec<SocketAddr> {
    let resolved = options.seeds().filter_map(|seed| (seed.host(), seed.port().unwrap_or(0)).to_socket_addrs().ok());
    resolved.flatten().collect()
}

/// Returns whether a single node that is one of its own seeds keeps its cluster, so that the other seeds join that.
fn keeps_own_cluster(options: &ServeOptions, has_keys: bool, peer_address: SocketAddr) -> bool {
    let addresses = seed_addresses(options);
    if !addresses.contains(&peer_address) || options.bring_keys {
        return false;
    }
    let has_other_seeds = addresses.len().max(options.seeds().count()) > 1;
    if has_other_seeds { has_keys } else { options.has_one_seed_name() }
}

/// Returns whether the node joins a cluster for the first time, and with what.
pub(super) fn join_of(options: &ServeOptions, opened: &Opened, peer_address: SocketAddr) -> Result<Join, Error> {
    let brings_keys = options.join.is_some() && has_keys(options, opened)?;
    let mut is_first = options.join.is_some() && knows_no_peer(opened.members.as_ref());
    if is_first && opened.members.is_some() {
        is_first = !keeps_own_cluster(options, brings_keys, peer_address);
    }
    // It still has the dots of its cluster, so its deletions would apply there, also if they have left it no key.
    if is_first && !options.bring_keys && opened.node_file.as_ref().is_some_and(NodeFile::has_run_alone) {
        let why = "this directory of a member has run with --alone: join with an empty one, or add --bring-keys to merge what it has written and deleted since";
        return Err(Error::Setting("--join".to_owned(), why.to_owned()));
    }
    Ok(Join {
        is_first,
        brought_keys_in_one_slot: (is_first && brings_keys).then_some(had_one_slot(opened)),
        had_slot_rules: legacy::one_slot_buckets(&opened.decisions).next().is_some()
            || kept_slot_rules(opened).is_some(),
    })
}

/// Creates the membership state machine. `name` is that of `--name`.
pub(crate) fn restore(
    options: &ServeOptions,
    has_application: bool,
    opened: &Opened,
    join: &Join,
    name: Option<String>,
    addresses: Addresses,
) -> Result<Restored, Error> {
    let Identity { node, incarnation } = opened.identity;
    let in_directory = |why| Error::Directory(options.data.clone(), why);
    let mut members = opened.members.clone();
    if options.alone {
        if !knows_no_peer(members.as_ref())
            && let Some(node_file) = &opened.node_file
        {
            node_file.note_run_alone().map_err(in_directory)?;
        }
        members = members.map(|stored| stored.alone(node, ClusterId(Some(Uuid::new_v4()))));
    }
    if let Some(name) = &options.fork_cluster {
        // An empty node would join whatever its seeds lead to.
        let why =
            format!("{} is no copy of a member of a cluster; for a single node, use --alone", options.data.display());
        let stored = members.filter(|stored| !knows_no_peer(Some(stored)));
        members = Some(forked(stored.ok_or(Error::Setting("--fork-cluster".to_owned(), why))?, node, name));
    }
    if let Some(node_file) = opened.node_file.as_ref().filter(|_| members != opened.members) {
        // Written before the records: at the next start, the newer of the two lists wins.
        node_file.change(|metadata| metadata.members.clone_from(&members)).map_err(in_directory)?;
    }
    let before = members.as_ref().and_then(|members| members.nodes.get(&node));
    let member = own_entry(before, join, name, addresses, incarnation);
    let joins = join.is_first || before.is_none();
    let moved_from = before.map(|own| own.peer_address).filter(|address| *address != addresses.advertised_peer);

    // A joining node discards the layouts and the metadata that it had while alone.
    let members =
        members.map(|stored| if join.is_first { Members::new(stored.replicas, stored.nodes) } else { stored });
    let mut decisions = if join.is_first { Decisions::default() } else { opened.decisions.clone() };
    let has_one_slot = had_one_slot(opened) && !join.is_first;
    if let Some(kept) = kept_slot_rules(opened).filter(|_| !join.is_first) {
        protocol::restore_rules(&kept, &mut decisions, Actor { node, incarnation });
    }
    let is_founder = options.join.is_none() && knows_no_peer(members.as_ref());
    if is_founder {
        // Only at the first start: the flag moves no keys.
        let is_one_slot = has_one_slot || options.one_slot && members.is_none() && decisions.is_empty();
        let is_empty = members.is_none() && !has_keys(options, opened)?;
        decide_as_founder(&mut decisions, Actor { node, incarnation }, is_one_slot, is_empty);
        if !is_one_slot {
            choose_slot_policy(&mut decisions, Actor { node, incarnation }, options, is_empty && !has_application);
        }
    }

    let cluster = Cluster::new(node, member, members, options.replicas).with_decisions(decisions);
    let cluster = configured(cluster, options, addresses.advertised_peer, is_founder)?;
    let joined_in = opened.node_file.as_ref().map(|node_file| node_file.joined_in(joins, moved_from.is_some()));
    let cluster = cluster.joined_in(joined_in.transpose().map_err(in_directory)?.unwrap_or(Incarnation(0)));
    // A fork's old address is that of its original.
    let moved_from = moved_from.filter(|_| options.fork_cluster.is_none());
    Ok(Restored { cluster, has_one_slot, moved_from })
}

/// Returns the member list of the fork with this name. All copies derive the same cluster id, and no other cluster accepts that.
fn forked(mut members: Members, node: NodeId, name: &str) -> Members {
    let Some((origin, _)) = members.cluster.0.map(|id| id.as_u64_pair()) else { return members };
    let cluster = ClusterId(Some(Uuid::from_u64_pair(origin, xxh3_64(name.as_bytes()))));
    if members.cluster == cluster {
        return members;
    }
    tracing::warn!("this copy leaves cluster {} for good, as part of the fork {name:?}", members.cluster);
    members.cluster = cluster;
    // Neither this node nor a tool may go to the originals. Each other copy announces its own addresses.
    let nowhere = SocketAddr::from(([0, 0, 0, 0], 0));
    for (_, member) in members.nodes.iter_mut().filter(|(other, _)| **other != node) {
        member.peer_address = nowhere;
        member.client_address = nowhere;
    }
    members
}

fn decide_as_founder(decisions: &mut Decisions, founder: Actor, is_one_slot: bool, is_empty: bool) {
    if is_one_slot {
        legacy::enable_one_slot(decisions, founder);
    }
    if is_empty && decisions.of(REDIS_SKETCHES).next().is_none() {
        // The metadata is still too small to overflow.
        let _ = decisions.decide(founder, REDIS_SKETCHES, Some(b"1"));
    }
    token::ensure_secret(decisions, founder);
}

/// Records a founder's choice between the default slot and spread keys. `may_gather` is false for a store that is not new, and
/// for an application, whose procedures choose the partitions of their keys.
fn choose_slot_policy(decisions: &mut Decisions, founder: Actor, options: &ServeOptions, may_gather: bool) {
    let is_gathered = protocol::State::of(decisions).committed.is_some_and(|it| it.rules.gather_all_automatically());
    let policy = match Policy::of(decisions) {
        _ if options.spread_keys && !is_gathered => Policy::Spread,
        Policy::Unset if may_gather => Policy::Default,
        chosen => chosen,
    };
    if policy != Policy::of(decisions) {
        // If the metadata is full, it has no policy that this would replace.
        let _ = decisions.decide(founder, default_slot::NAME, policy.value());
    }
}

/// Applies the node's flags to its membership state machine.
fn configured(
    cluster: Cluster,
    options: &ServeOptions,
    peer_address: SocketAddr,
    is_founder: bool,
) -> Result<Cluster, Error> {
    let mut cluster = cluster.with_automatic_layouts();
    discover::declare_node(&mut cluster, options, peer_address, is_founder)?;
    notify::declare_flags(&mut cluster, options.notify_keyspace_events);
    Ok(if options.placement == Placement::Planned { cluster.with_planned_placement() } else { cluster })
}

/// Makes an empty node that has yet to join the first member of a new cluster, as if it had started without seeds.
pub(super) fn found_cluster(node: &Arc<Host>) -> Result<(), Error> {
    assert!(node.is_yet_to_join(), "a member founds no cluster");
    let options = &node.options;
    let own = node.view().members.nodes[&node.id].clone();
    let own = Member { filled: PartitionSet::all(), version: own.version + 1, ..own };
    let mut decisions = node.cluster(|cluster| cluster.decisions().clone());
    let founder = Actor { node: node.id, incarnation: node.incarnation() };
    decide_as_founder(&mut decisions, founder, options.one_slot, true);
    if !options.one_slot {
        choose_slot_policy(&mut decisions, founder, options, !moves::state(node).strays.has_application);
    }
    let founded = Cluster::new(node.id, own, None, options.replicas).with_decisions(decisions);
    let founded = configured(founded, options, node.peer_address(), true)?;
    node.with_cluster(|cluster, _, out| {
        *cluster = founded;
        cluster.start(out);
    });
    node.save_decisions();
    node.save_members();
    tracing::info!("none of the seeds has a cluster: founded one");
    Ok(())
}

/// Returns this incarnation's entry in the member list, given the previous one.
fn own_entry(
    before: Option<&Member>,
    join: &Join,
    name: Option<String>,
    addresses: Addresses,
    incarnation: Incarnation,
) -> Member {
    let previous_name = before.filter(|own| own.name != own.peer_address.to_string()).map(|own| own.name.clone());
    let name = name.or(previous_name).unwrap_or_else(|| addresses.advertised_peer.to_string());
    let (filled, lost) = match before {
        _ if join.is_first => (PartitionSet::none(), PartitionSet::none()),
        Some(own) => (own.filled.clone(), own.lost.clone()),
        None => (PartitionSet::all(), PartitionSet::none()),
    };
    let starting = Member::starting(name, addresses.advertised_peer, addresses.advertised_client, incarnation, filled);
    Member { version: before.map_or(1, |own| own.version + 1), lost, ..starting }
}
