//! The `CLUSTER` command, which tells cluster-aware clients where to send each key.
//!
//! Every node accepts every key, so clients are never redirected.

use std::fmt::Write as _;
use std::sync::Arc;

use replica::{Member, NodeId, Operation, PartitionId, View};

use crate::admin::sentinel::roles::Entrance;
use crate::base::resp::{Reply, parse_integer};
use crate::cluster::slots::rules::{ONLY_SLOT, keyslot};
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::error::refusal;
use crate::pipeline::requests::partition_request;
use crate::pipeline::session::Session;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::{Command, NO_KEYS, OnConnection, READ_FAST, on_connection, subcommands};
use crate::pipeline::step::Step;

const GROUP: &str = "cluster";

/// Builds the row of a command that cluster clients send to set up a connection.
const fn routing(name: &'static str, summary: &'static str, run: OnConnection) -> Command {
    on_connection(name, 1, READ_FAST, NO_KEYS, GROUP, summary, run).categories(&["connection", "fast"])
}

pub(crate) static COMMANDS: &[Command] = &[
    on_connection(
        "CLUSTER",
        -2,
        &["readonly"],
        NO_KEYS,
        GROUP,
        "Describes the nodes and the slots that they coordinate. It needs announce-cluster 1.",
        cluster,
    )
    .with(Flags::DESCRIBES_NODE)
    .subcommands(subcommands::CLUSTER),
    routing("READONLY", "Sets this connection's read quorum to one replica.", readonly),
    routing("READWRITE", "Restores this connection's default read quorum.", readwrite),
    routing("ASKING", "Does nothing: any node accepts any key.", asking),
];

/// An inclusive range of slots, and its coordinator.
///
/// The other owners are not reported. Clients give each node one role: they would treat a node that coordinates some
/// slots and replicates others as a replica, and send it no scripts.
struct SlotRange {
    first: u16,
    last: u16,
    coordinator: NodeId,
}

/// Names the coordinators of this node's zone if any of the client's requests may be local. They forward the others.
fn slot_ranges(node: &Host, session: &Session, view: &View) -> Vec<SlotRange> {
    let of_buckets = || node.buckets.all().iter().filter_map(|bucket| bucket.quorums.locality).max();
    let locality =
        session.quorums.locality.unwrap_or_else(|| node.config.locality().max(of_buckets().unwrap_or_default()));
    let per_partition = replica::SLOTS / replica::PARTITIONS;
    let mut ranges: Vec<SlotRange> = Vec::new();
    for partition in PartitionId::all() {
        // Clients compute slots from key names, even if the cluster has one slot.
        let holder = if node.slots.are_one() { node.slots.partition_of(b"") } else { partition };
        // If no owner is reachable, name one anyway: the request itself will report the failure.
        let owners = &view.replicas(holder).serving;
        let Some(coordinator) = view.coordinator_for(holder, locality).or(owners.first().copied()) else { continue };
        let first = partition.number() * per_partition;
        let last = first + per_partition - 1;
        match ranges.last_mut() {
            Some(before) if before.coordinator == coordinator && before.last + 1 == first => before.last = last,
            _ => ranges.push(SlotRange { first, last, coordinator }),
        }
    }
    ranges
}

/// Returns the mode that `INFO` and `HELLO` report.
pub(super) fn mode(session: &Session, node: &Host) -> &'static str {
    match node.config.announce_cluster.get() {
        _ if Entrance::of(&session.client, node).is_sentinel() => "sentinel",
        0 => "standalone",
        _ => "cluster",
    }
}

/// Forty hexadecimal digits, as clients expect.
pub(crate) fn id_of(node: NodeId) -> String {
    format!("{:032x}00000000", node.0.as_u128())
}

/// Returns a node's client host. An empty one tells clients to use the host through which they reached this node.
fn host(member: &Member) -> String {
    let ip = member.client_address.ip();
    if ip.is_unspecified() { String::new() } else { ip.to_string() }
}

fn cluster(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    // Some clients go into cluster mode at any other answer, and then refuse commands on several keys and other databases.
    if node.config.announce_cluster.get() == 0 {
        return Reply::error(
            "ERR This instance has cluster support disabled: connect without cluster mode, or run DOT.CONFIG SET announce-cluster 1",
        )
        .into();
    }
    let view = node.view();
    let sub = arguments.keyword(1);
    let slot_of = |at: usize| parse_integer(arguments.get(at)).and_then(|slot| u16::try_from(slot).ok());
    let reply = match (sub.as_str(), arguments.len()) {
        ("SLOTS", 2) => slots(&slot_ranges(node, session, &view), &view),
        ("SHARDS", 2) => shards(&slot_ranges(node, session, &view), &view),
        ("NODES", 2) => Reply::Verbatim(nodes(node, &slot_ranges(node, session, &view), &view)),
        ("INFO", 2) => Reply::Verbatim(info(&view)),
        ("REPLICAS" | "SLAVES" | "COUNT-FAILURE-REPORTS", 3) => {
            let is_known = view.members.current().any(|(id, _)| arguments.get(2) == id_of(*id).as_bytes());
            match is_known {
                // Every node is a master, and detects failures by itself.
                true if sub == "COUNT-FAILURE-REPORTS" => Reply::Integer(0),
                true => Reply::Array(Vec::new()),
                false => Reply::error(format!("ERR Unknown node {}", arguments.text(2))),
            }
        }
        ("MYID", 2) => Reply::bulk(id_of(node.id)),
        ("KEYSLOT", 3) => Reply::Integer(redis_protocol::redis_keyslot(arguments.get(2)).into()),
        ("COUNTKEYSINSLOT", 3) | ("GETKEYSINSLOT", 4) => match slot_of(2).filter(|slot| *slot < replica::SLOTS) {
            Some(slot) => return keys_in_slot(slot, arguments, session, node),
            None => Reply::error("ERR Invalid slot"),
        },
        ("RESET" | "MEET" | "ADDSLOTS" | "DELSLOTS" | "SETSLOT" | "FORGET" | "REPLICATE" | "FAILOVER", _) => {
            Reply::error(
                "ERR this subcommand is not supported: assign owners with DOT.LAYOUT, and add nodes with --join",
            )
        }
        _ => subcommands::unknown(arguments),
    };
    reply.into()
}

fn slots(ranges: &[SlotRange], view: &View) -> Reply {
    let described = ranges.iter().map(|range| {
        let id = range.coordinator;
        let member = view.members.nodes.get(&range.coordinator);
        let node = member.map(|member| {
            Reply::Array(vec![
                Reply::bulk(host(member)),
                Reply::Integer(member.client_address.port().into()),
                Reply::bulk(id_of(id)),
                Reply::Array(Vec::new()),
            ])
        });
        let bounds = [Reply::Integer(range.first.into()), Reply::Integer(range.last.into())];
        Reply::Array(bounds.into_iter().chain(node).collect())
    });
    Reply::Array(described.collect())
}

/// Reports one shard per node, with all the slots that it coordinates.
fn shards(ranges: &[SlotRange], view: &View) -> Reply {
    let described = view.members.current().map(|(id, member)| {
        let own = ranges.iter().filter(|range| range.coordinator == *id);
        let slots = own.flat_map(|range| [Reply::Integer(range.first.into()), Reply::Integer(range.last.into())]);
        let health = if view.alive.contains(id) { "online" } else { "failed" };
        let fields = [
            ("id", Reply::bulk(id_of(*id))),
            ("port", Reply::Integer(member.client_address.port().into())),
            ("ip", Reply::bulk(host(member))),
            ("endpoint", Reply::bulk(host(member))),
            ("role", Reply::bulk("master")),
            ("replication-offset", Reply::Integer(0)),
            ("health", Reply::bulk(health)),
        ];
        let node = Reply::map(fields.map(|(name, value)| (Reply::bulk(name), value)));
        Reply::map([
            (Reply::bulk("slots"), Reply::Array(slots.collect())),
            (Reply::bulk("nodes"), Reply::Array(vec![node])),
        ])
    });
    Reply::Array(described.collect())
}

fn nodes(node: &Host, ranges: &[SlotRange], view: &View) -> String {
    let mut text = String::new();
    for (id, member) in view.members.current() {
        let myself = if *id == node.id { "myself," } else { "" };
        let (failed, link) = if view.alive.contains(id) { ("", "connected") } else { (",fail", "disconnected") };
        // Writing into a string does not fail.
        let _ = write!(
            text,
            "{} {}:{}@{} {myself}master{failed} - 0 0 {} {link}",
            id_of(*id),
            host(member),
            member.client_address.port(),
            member.peer_address.port(),
            member.incarnation.0
        );
        for range in ranges.iter().filter(|range| range.coordinator == *id) {
            let _ = write!(text, " {}-{}", range.first, range.last);
        }
        text.push('\n');
    }
    text
}

fn info(view: &View) -> String {
    let served = PartitionId::all().filter(|partition| view.coordinator(*partition).is_some()).count();
    let slots = served * usize::from(replica::SLOTS / replica::PARTITIONS);
    let state = if slots == usize::from(replica::SLOTS) { "ok" } else { "fail" };
    let members = view.members.current().count();
    format!(
        "cluster_enabled:1\r\ncluster_state:{state}\r\ncluster_slots_assigned:{}\r\ncluster_slots_ok:{slots}\r\n\
         cluster_slots_pfail:0\r\ncluster_slots_fail:{}\r\ncluster_known_nodes:{members}\r\ncluster_size:{members}\r\n\
         cluster_current_epoch:{}\r\ncluster_my_epoch:0\r\n",
        replica::SLOTS,
        usize::from(replica::SLOTS) - slots,
        view.members.version()
    )
}

/// Lists or counts the keys of one slot, by filtering those of its partition.
fn keys_in_slot(slot: u16, arguments: &Arguments<'_>, session: &Session, node: &Host) -> Step {
    let limit = match arguments.len() {
        3 => None,
        _ => match parse_integer(arguments.get(3)).and_then(|limit| usize::try_from(limit).ok()) {
            Some(limit) => Some(limit),
            None => return Reply::error("ERR Invalid number of keys").into(),
        },
    };
    let all = Operation::Scan { from: replica::KeyHash(0), count_keys: u32::MAX, conflicts_only: false };
    let partition = PartitionId::of_slot(if node.slots.are_one_in(session.database) { ONLY_SLOT } else { slot });
    let scan = replica::Request { partition, ..partition_request(session, node, all) };
    let database = session.database;
    Step::ask_one(scan, move |answer, node| match answer {
        replica::Answer::Page(keys, ..) => {
            let own = keys.iter().map(|(key, _)| replica::Namespace::split(&key.0)).filter(|(of, _)| *of == database);
            // Clients compute slots from key names, even if the database has one slot.
            let slot_of = |key: &[u8]| match node.slots.are_one_in(database) {
                true => keyslot(key),
                false => node.slots.slot_in(database, key),
            };
            let own = own.map(|(_, key)| key.to_vec()).filter(|key| slot_of(key) == slot);
            match limit {
                None => Reply::count(own.count()).into(),
                Some(limit) => Reply::array(own.take(limit)).into(),
            }
        }
        other => refusal(&other, node).into(),
    })
}

fn readonly(_: &Arguments<'_>, session: &mut Session, _: &Arc<Host>) -> Step {
    session.quorums.r = Some(1);
    Reply::ok().into()
}

fn readwrite(_: &Arguments<'_>, session: &mut Session, _: &Arc<Host>) -> Step {
    session.quorums.r = None;
    Reply::ok().into()
}

fn asking(_: &Arguments<'_>, _: &mut Session, _: &Arc<Host>) -> Step {
    Reply::ok().into()
}
