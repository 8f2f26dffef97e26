//! `dotted status`: shows the state of a cluster in the view of one node.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use clap::Args;

use crate::command::dot::anti_entropy::BEHIND_EVENTS;
use crate::error::Error;
use crate::tools::client::{Client, ServerOptions, argv, items, named, number, text};
use crate::tools::table::{Table, print};

/// The flags of `dotted status`.
#[derive(Args, Clone, Debug)]
pub struct StatusOptions {
    /// Check only that this node responds. Use it for liveness probes, which should not fail because another node is
    /// down, or because this one is paused or has as many clients as it takes.
    #[arg(long)]
    alive: bool,
    /// Check only that this node should be sent clients, as /ready does. Use it for readiness probes.
    #[arg(long, conflicts_with = "alive")]
    ready: bool,
    /// First acknowledge the data that this node has lost, so that it no longer counts against its health.
    #[arg(long, conflicts_with_all = ["alive", "ready"])]
    acknowledge_loss: bool,
    #[command(flatten)]
    server: ServerOptions,
}

/// Prints the members with their partitions and replication lag, and checks the cluster's health.
///
/// # Errors
/// [`Error::Unreachable`] and [`Error::Answer`]; [`Error::NotWell`] if the queried node has lost data or found damaged
/// records, a member is unreachable or far behind, or a partition is bootstrapping.
pub fn status(options: &StatusOptions) -> Result<(), Error> {
    if options.alive {
        return check_alive(&options.server);
    }
    let mut client = options.server.connect()?;
    if options.acknowledge_loss {
        losses_of(&mut client)?.iter().for_each(|loss| print(format_args!("acknowledged: {loss}\n")));
        client.call(&argv([&b"DOT.LOSS"[..], b"ACK"]))?;
    }
    if options.ready {
        let status = client.call(&argv([&b"DOT.STATUS"[..]]))?;
        if named(&status, "ready").map(number) != Some(1) {
            let health = named(&status, "health").map(text).unwrap_or_default();
            return Err(Error::NotWell(format!("not ready: {}", health.split_once(": ").map_or(&*health, |it| it.1))));
        }
        print(format_args!("the node at {} is ready\n", options.server.node));
        return Ok(());
    }
    let commands = [&[&b"INFO"[..]][..], &[b"DOT.LAYOUT", b"SHOW"], &[b"DOT.ENTROPY"]];
    let answers = client.pipeline(&commands.map(|command| argv(command.iter().copied())))?;
    let [info, layout, entropy] = &answers[..] else { return Ok(()) };
    let info = text(info);
    let of = |name: &str| {
        let line = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        line.unwrap_or_default().trim().to_owned()
    };
    let keys = of("db0").split([',', '=']).nth(1).unwrap_or("0").to_owned();
    let megabytes = of("used_memory").parse().unwrap_or(0_u64) >> 20;
    // Writing into a string does not fail.
    let mut shown = String::new();
    let _ = writeln!(
        shown,
        "node {}, dotted {}, up {} s, clients: {}, memory: {megabytes} MiB; the cluster has {keys} keys, placement {}",
        of("node"),
        of("dotted_version"),
        of("uptime_in_seconds"),
        of("connected_clients"),
        named(layout, "placement").map(text).unwrap_or_default()
    );
    let heading =
        ["", "NODE", "ALIVE", "ZONE", "CAPACITY", "SERVING", "BOOTSTRAPPING", "HANDING OFF", "BEHIND", "AHEAD"];
    let mut table = Table::new(heading);
    let mut silent = Vec::new();
    let mut behind = BTreeSet::new();
    let mut bootstrapping = 0;
    for node in named(layout, "nodes").map_or(&[][..], items) {
        let field = |name: &str| named(node, name).map(text).unwrap_or_default();
        let name = field("node");
        let peer_lag =
            items(entropy).iter().find(|peer| named(peer, "node").map(text).as_deref() == Some(name.as_str()));
        let lag = |which: &str| peer_lag.and_then(|peer| named(peer, which)).map(text).unwrap_or_default();
        let is_far_behind = |which: &str| lag(which).parse().is_ok_and(|events: u64| events >= BEHIND_EVENTS);
        let is_alive = named(node, "alive").is_some_and(|alive| number(alive) == 1);
        if !is_alive {
            silent.push(name.clone());
        } else if is_far_behind("missing-there") {
            behind.insert(name.clone());
        }
        if is_far_behind("missing-here") {
            behind.insert(of("node"));
        }
        bootstrapping += named(node, "filling").map_or(0, number);
        table.row([
            if name == of("node") { "*".to_owned() } else { String::new() },
            name,
            if is_alive { "yes" } else { "NO" }.to_owned(),
            field("zone"),
            Some(field("capacity")).filter(|capacity| capacity != "0").unwrap_or_default(),
            field("serving"),
            field("filling"),
            field("giving-away"),
            lag("missing-there"),
            lag("missing-here"),
        ]);
    }
    table.sort_by_column(1);
    print(format_args!(
        "{shown}{table}BEHIND and AHEAD count events relative to this node (*), as of each member's last report. Some \
         lag is normal while clients write.\n"
    ));
    let mut faults = Vec::new();
    if !silent.is_empty() {
        let count = silent.len();
        let all = table.rows();
        let silent = silent.join(", ");
        faults.push(format!("{count} of {all} members are unreachable: {silent}"));
    }
    if of("damage_met") == "1" {
        faults.push(format!("{} found damaged records: restart it to repair them", of("node")));
    }
    if of("unacknowledged_losses").parse().is_ok_and(|losses: u64| losses > 0) {
        let losses = losses_of(&mut client)?.join("; ");
        faults.push(format!("{} has lost data (dotted status --acknowledge-loss clears this): {losses}", of("node")));
    }
    if bootstrapping > 0 {
        faults.push(format!("{bootstrapping} partition replicas are bootstrapping"));
    }
    if !behind.is_empty() {
        let behind = behind.into_iter().collect::<Vec<_>>().join(", ");
        faults.push(format!("{behind}: far behind on replication"));
    }
    if faults.is_empty() { Ok(()) } else { Err(Error::NotWell(faults.join("; "))) }
}

/// Returns the descriptions of a node's unacknowledged losses.
pub(super) fn losses_of(client: &mut Client) -> Result<Vec<String>, Error> {
    Ok(items(&client.call(&argv([&b"DOT.LOSS"[..], b"LIST"]))?).iter().map(text).collect())
}

fn check_alive(server: &ServerOptions) -> Result<(), Error> {
    // Unlike PING, HELLO is answered during a pause.
    match server.connect().and_then(|mut client| client.call(&argv([&b"HELLO"[..]]))) {
        Err(Error::Answer { why, .. }) if why.starts_with("ERR max number of clients") => {}
        answer => drop(answer?),
    }
    print(format_args!("the node at {} is alive\n", server.node));
    Ok(())
}
