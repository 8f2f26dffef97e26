//! `SENTINEL`: the discovery commands of Redis Sentinel.
//!
//! Every node takes writes, so each answers as a sentinel whose master is that node itself. A client that is given all
//! nodes as its sentinels finds one that is ready, and another when that fails. The others publish `+switch-master` then.

pub(crate) mod failover;

use std::net::SocketAddr;
use std::sync::Arc;

use crate::admin;
use crate::admin::cluster::id_of;
use crate::base::resp::Reply;
use crate::cluster::ready::Readiness;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::session::Session;
use crate::pipeline::spec::{Command, NO_KEYS, on_connection, subcommands};
use crate::pipeline::step::Step;

pub(crate) static COMMANDS: &[Command] = &[on_connection(
    "SENTINEL",
    -2,
    &["noscript"],
    NO_KEYS,
    "connection",
    "Answers as a Redis Sentinel whose master is this node.",
    sentinel,
)
.subcommands(subcommands::SENTINEL)];

fn sentinel(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let view = node.view();
    let reached = session.client.local_address.parse::<SocketAddr>().ok();
    let mut own = view.members.nodes.get(&node.id).map_or(node.options.listen, |own| own.client_address);
    if let Some(reached) = reached {
        if own.ip().is_unspecified() {
            own.set_ip(reached.ip());
        }
        if admin::state(node).tls_address.is_some_and(|tls| tls.port() == reached.port()) {
            own.set_port(reached.port());
        }
    }
    let others = view
        .members
        .current()
        .filter(|(id, it)| **id != node.id && view.alive.contains(id) && !it.client_address.ip().is_unspecified());
    let others: Vec<Reply> =
        others.map(|(id, it)| describe(&id_of(*id), it.client_address, &id_of(*id), "sentinel", [])).collect();
    // A node that is not ready may have old data. Its clients then ask the next sentinel.
    let is_ready = Readiness::of(node).is_ready;
    let master = |name: &str| {
        let counts = [("num-slaves", 0), ("num-other-sentinels", others.len()), ("quorum", 1)];
        describe(name, own, &id_of(node.id), if is_ready { "master" } else { "s_down,o_down,master" }, counts)
    };
    match arguments.len() {
        2 => node
            .options
            .sentinel_master
            .split(',')
            .for_each(|name| admin::state(node).master_names.note(name.trim(), own)),
        _ => admin::state(node).master_names.note(&arguments.text(2), own),
    }
    let reply = match arguments.keyword(1).as_str() {
        "GET-MASTER-ADDR-BY-NAME" if !is_ready => Reply::NullArray,
        "GET-MASTER-ADDR-BY-NAME" => Reply::array([own.ip().to_string(), own.port().to_string()]),
        "MASTERS" => Reply::Array(node.options.sentinel_master.split(',').map(|name| master(name.trim())).collect()),
        "MASTER" => master(&arguments.text(2)),
        "SENTINELS" => Reply::Array(others),
        "MYID" => Reply::bulk(id_of(node.id)),
        "CKQUORUM" => {
            Reply::Simple(format!("OK {} usable Sentinels. Every node takes writes", others.len() + 1).into())
        }
        // `REPLICAS` and `SLAVES`: clients then read from the master.
        _ => Reply::Array(Vec::new()),
    };
    reply.into()
}

fn describe<const N: usize>(
    name: &str,
    address: SocketAddr,
    id: &str,
    flags: &str,
    counts: [(&'static str, usize); N],
) -> Reply {
    let ip = address.ip().to_string();
    let port = address.port().to_string();
    let role = flags.rsplit(',').next().unwrap_or(flags);
    let fields =
        [("name", name), ("ip", &ip), ("port", &port), ("runid", id), ("flags", flags), ("role-reported", role)];
    let counts = counts.map(|(name, count)| (name, count.to_string()));
    let fields = fields.map(|(name, value)| (name, value.to_owned())).into_iter().chain(counts);
    Reply::Map(fields.map(|(name, value)| (Reply::bulk(name), Reply::bulk(value))).collect())
}
