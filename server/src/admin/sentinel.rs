//! `SENTINEL` and `ROLE`: the commands by which a client of Redis Sentinel finds a master and its replicas.
//!
//! Every node answers as a sentinel, and all name the same [master](roles). Any node takes any command, so a client that is at
//! another one only pays a hop.
//!
//! Some clients refuse a sentinel that calls itself a master or a replica. They get a port of their own, `--sentinel-listen`.

pub(crate) mod failover;
pub(crate) mod roles;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use replica::NodeId;

use crate::admin;
use crate::admin::cluster::id_of;
use crate::admin::sentinel::failover::Announcements;
use crate::admin::sentinel::roles::{Entrance, Port, Roles};
use crate::base::resp::Reply;
use crate::cluster::ready::Readiness;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::session::Session;
use crate::pipeline::spec::{Command, NO_KEYS, on_connection, subcommands};
use crate::pipeline::step::Step;

#[derive(Default)]
pub(crate) struct State {
    ports: Mutex<BTreeMap<(NodeId, Port), u16>>,
    announcements: Mutex<Announcements>,
}

pub(crate) static COMMANDS: &[Command] = &[
    on_connection(
        "SENTINEL",
        -2,
        &["noscript"],
        NO_KEYS,
        "connection",
        "Answers as a Redis Sentinel whose master is the coordinator.",
        sentinel,
    )
    .subcommands(subcommands::SENTINEL),
    on_connection(
        "ROLE",
        1,
        &["loading", "stale", "fast"],
        NO_KEYS,
        "server",
        "Returns the role that SENTINEL gives this node. It takes writes in either.",
        role,
    )
    .categories(&["admin", "dangerous", "fast"]),
];

fn sentinel(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let roles = Roles::of(Entrance::of(&session.client, node), node);
    if arguments.len() > 2 {
        admin::state(node).sentinel.announcements.lock().note_name(&arguments.text(2));
    }
    // A node that is not ready may be cut off, or have old data. Its clients then ask the next sentinel.
    let is_ready = Readiness::of(node).is_ready;
    let (master_id, master) = roles.master;
    let describe_master = |name: &str| {
        let more = [
            ("num-slaves", roles.replicas.len().to_string()),
            ("num-other-sentinels", roles.other_sentinels.len().to_string()),
            ("quorum", "1".to_owned()),
        ];
        describe(name, master_id, master, if is_ready { "master" } else { "s_down,o_down,master" }, &more)
    };
    let describe_replica = |&(id, address): &(NodeId, SocketAddr)| {
        let more = [
            ("master-link-status", "ok".to_owned()),
            ("master-host", master.ip().to_string()),
            ("master-port", master.port().to_string()),
            ("slave-priority", "100".to_owned()),
        ];
        describe(&address.to_string(), id, address, "slave", &more)
    };
    let reply = match arguments.keyword(1).as_str() {
        "GET-MASTER-ADDR-BY-NAME" if !is_ready => Reply::NullArray,
        "GET-MASTER-ADDR-BY-NAME" => Reply::array([master.ip().to_string(), master.port().to_string()]),
        "MASTERS" => Reply::Array(master_names(node).map(describe_master).collect()),
        "MASTER" => describe_master(&arguments.text(2)),
        "SENTINELS" => {
            let each = |&(id, address): &(NodeId, SocketAddr)| describe(&id_of(id), id, address, "sentinel", &[]);
            Reply::Array(roles.other_sentinels.iter().map(each).collect())
        }
        "MYID" => Reply::bulk(id_of(node.id)),
        "CKQUORUM" => {
            let count = roles.other_sentinels.len() + 1;
            Reply::Simple(format!("OK {count} usable Sentinels. Every node takes writes").into())
        }
        // `REPLICAS` and `SLAVES`.
        _ if !is_ready => Reply::Array(Vec::new()),
        _ => Reply::Array(roles.replicas.iter().map(describe_replica).collect()),
    };
    reply.into()
}

fn master_names(node: &Host) -> impl Iterator<Item = &str> {
    node.options.sentinel_master.split(',').map(str::trim)
}

fn describe(name: &str, id: NodeId, address: SocketAddr, flags: &str, more: &[(&str, String)]) -> Reply {
    let fields = [
        ("name", name.to_owned()),
        ("ip", address.ip().to_string()),
        ("port", address.port().to_string()),
        ("runid", id_of(id)),
        ("flags", flags.to_owned()),
        ("role-reported", flags.rsplit(',').next().unwrap_or(flags).to_owned()),
    ];
    let pair = |(name, value): &(&str, String)| (Reply::copied(name.as_bytes()), Reply::copied(value.as_bytes()));
    Reply::Map(fields.iter().chain(more).map(pair).collect())
}

/// Clients check with it that a sentinel has sent them to the right node.
fn role(_: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let entrance = Entrance::of(&session.client, node);
    if entrance.is_sentinel() {
        let names = Reply::array(master_names(node).map(str::to_owned));
        return Reply::Array(vec![Reply::bulk("sentinel"), names]).into();
    }
    let Roles { master: (master_id, master), replicas, .. } = Roles::of(entrance, node);
    if master_id == node.id {
        let describe =
            |(_, at): &(NodeId, SocketAddr)| Reply::array([at.ip().to_string(), at.port().to_string(), "0".to_owned()]);
        let replicas = Reply::Array(replicas.iter().map(describe).collect());
        return Reply::Array(vec![Reply::bulk("master"), Reply::Integer(0), replicas]).into();
    }
    Reply::Array(vec![
        Reply::bulk("slave"),
        Reply::bulk(master.ip().to_string()),
        Reply::Integer(master.port().into()),
        Reply::bulk("connected"),
        Reply::Integer(0),
    ])
    .into()
}
