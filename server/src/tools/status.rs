//! `dotted status`: shows the state of a cluster in the view of one node.

use std::collections::BTreeSet;

use clap::Args;
use redis_protocol::resp2::types::OwnedFrame;

use crate::admin::dot::anti_entropy::BEHIND_EVENTS;
use crate::base::error::Error;
use crate::tools::client::{Client, ServerOptions, argv_of, field, info_field, items, number, text};
use crate::tools::cluster::{is_alive, nodes, total, unreachable_nodes};
use crate::tools::layout::node_cells;
use crate::tools::slots;
use crate::tools::table::{Table, print};

pub(super) const SETTINGS_ADVICE: &str = "use DOT.CONFIG SET, or give all nodes the same flags";

/// The flags of `dotted status`.
#[derive(Args, Clone, Debug)]
pub(crate) struct StatusOptions {
    /// Check only that this node responds. Use it for liveness probes, which should not fail because another node is
    /// down, or because this one is paused or has as many clients as it takes. It needs no password.
    #[arg(long)]
    alive: bool,
    /// Check only that this node should be sent clients, as /ready does. Use it for readiness probes. It needs no password.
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
/// records, a member is unreachable or far behind, or a partition is bootstrapping or has too few copies.
pub(crate) fn status(options: &StatusOptions) -> Result<(), Error> {
    if options.alive {
        return check_alive(&options.server);
    }
    if options.ready {
        return check_ready(&options.server);
    }
    let mut client = options.server.connect()?;
    if options.acknowledge_loss {
        losses_of(&mut client)?.iter().for_each(|loss| print(format_args!("acknowledged: {loss}\n")));
        client.call_line("DOT.LOSS ACK")?;
    }
    let answers = client.pipeline(&["INFO", "DOT.LAYOUT SHOW", "DOT.ENTROPY"].map(argv_of))?;
    let [info, layout, entropy] = &answers[..] else { unreachable!("every command has a reply") };
    let report = Report { info: text(info), layout, entropy };
    report.print();
    for finding in slots::findings(&mut client, layout) {
        print(format_args!("{}\n", finding.text));
    }
    let faults = report.faults(&mut client)?;
    if faults.is_empty() { Ok(()) } else { Err(Error::NotWell(faults.join("; "))) }
}

/// The replies of the queried node.
struct Report<'r> {
    info: String,
    layout: &'r OwnedFrame,
    entropy: &'r OwnedFrame,
}

impl Report<'_> {
    fn info(&self, name: &str) -> &str {
        info_field(&self.info, name).unwrap_or_default()
    }

    /// Returns the number of events that a member is behind the queried node, and ahead of it.
    fn lag(&self, member: &str) -> [String; 2] {
        let peer = items(self.entropy).iter().find(|peer| field(peer, "node") == member);
        ["missing-there", "missing-here"].map(|name| peer.map(|peer| field(peer, name)).unwrap_or_default())
    }

    fn print(&self) {
        let [own, version, uptime, clients] =
            ["node", "dotted_version", "uptime_in_seconds", "connected_clients"].map(|name| self.info(name));
        let keys = self.info("db0").split([',', '=']).nth(1).unwrap_or("0");
        let megabytes = self.info("used_memory").parse().unwrap_or(0_u64) >> 20;
        let placement = field(self.layout, "placement");
        let heading =
            ["", "NODE", "ALIVE", "ZONE", "CAPACITY", "SERVING", "BOOTSTRAPPING", "HANDING OFF", "BEHIND", "AHEAD"];
        let mut table = Table::new(heading);
        for node in nodes(self.layout) {
            let [name, alive, zone, capacity, serving, bootstrapping, handing_off] = node_cells(node);
            let [behind, ahead] = self.lag(&name);
            let mark = if name == own { "*" } else { "" }.to_owned();
            table.row([mark, name, alive, zone, capacity, serving, bootstrapping, handing_off, behind, ahead]);
        }
        table.sort_by_column(1);
        print(format_args!(
            "node {own}, dotted {version}, up {uptime} s, clients: {clients}, memory: {megabytes} MiB; the cluster has \
             {keys} keys, placement {placement}\n{table}BEHIND and AHEAD count events relative to this node (*), as of \
             each member's last report. Some lag is normal while clients write.\n"
        ));
        if let Ok(keys @ 1..) = self.info("conflict_keys").parse::<u64>() {
            print(format_args!("keys with conflicts: {keys}; `dotted conflicts` shows and resolves them\n"));
        }
        if !self.info("differing_settings").is_empty() {
            print(format_args!("settings differ: {}; {SETTINGS_ADVICE}\n", self.info("differing_settings")));
        }
    }

    /// Returns the reasons why the cluster is unhealthy.
    fn faults(&self, client: &mut Client) -> Result<Vec<String>, Error> {
        let own = self.info("node");
        let mut faults = Vec::new();
        let silent = unreachable_nodes(self.layout);
        if !silent.is_empty() {
            let all = nodes(self.layout).len();
            faults.push(format!("{} of {all} members are unreachable: {}", silent.len(), silent.join(", ")));
        }
        for problem in ["disk_problems", "impossible_quorum"].map(|name| self.info(name)) {
            if !problem.is_empty() {
                faults.push(problem.to_owned());
            }
        }
        if self.info("damage_met") == "1" {
            faults.push(format!("{own} found damaged records: restart it to repair them"));
        }
        if self.info("unacknowledged_losses").parse().is_ok_and(|losses: u64| losses > 0) {
            let losses = losses_of(client)?.join("; ");
            faults.push(format!("{own} has lost data (dotted status --acknowledge-loss clears this): {losses}"));
        }
        let bootstrapping = total(self.layout, "filling");
        if bootstrapping > 0 {
            let fault = format!("{bootstrapping} partition replicas are bootstrapping");
            let progress = self.info("bootstrap_progress");
            faults.push(if progress.is_empty() { fault } else { format!("{fault} ({progress})") });
        }
        // An unreachable or bootstrapping member already explains it.
        if silent.is_empty() && bootstrapping == 0 && !self.info("too_few_copies").is_empty() {
            faults.push(format!(
                "{}: add a node or give one a share (dotted join), or keep fewer (dotted layout stage --replicas)",
                self.info("too_few_copies")
            ));
        }
        let mut behind = BTreeSet::<String>::new();
        for node in nodes(self.layout) {
            let name = field(node, "node");
            let is_far = |lag: String| lag.parse().is_ok_and(|events: u64| events >= BEHIND_EVENTS);
            let [is_behind, is_ahead] = self.lag(&name).map(is_far);
            behind.extend((is_behind && is_alive(node)).then_some(name));
            behind.extend(is_ahead.then(|| own.to_owned()));
        }
        if !behind.is_empty() {
            faults.push(format!("{}: far behind on replication", Vec::from_iter(behind).join(", ")));
        }
        Ok(faults)
    }
}

/// Returns the descriptions of a node's unacknowledged losses.
pub(super) fn losses_of(client: &mut Client) -> Result<Vec<String>, Error> {
    Ok(items(&client.call_line("DOT.LOSS LIST")?).iter().map(text).collect())
}

fn check_ready(server: &ServerOptions) -> Result<(), Error> {
    if is_ready(server)? {
        print(format_args!("the node at {} is ready\n", server.node));
        return Ok(());
    }
    let health = match server.connect().and_then(|mut client| client.call_line("DOT.STATUS")) {
        Ok(status) => field(&status, "health"),
        Err(why) => return Err(Error::NotWell(format!("not ready, and the reason is unknown: {why}"))),
    };
    Err(Error::NotWell(format!("not ready: {}", health.split_once(": ").map_or(&*health, |it| it.1))))
}

/// A container keeps the password with which it was started, so a probe does not log in. The command is answered during a pause too.
fn is_ready(server: &ServerOptions) -> Result<bool, Error> {
    let mut address = server.address()?.without_login();
    address.database = None;
    Ok(number(&Client::connect(&address)?.call_line("DOT.READY")?) == 1)
}

fn check_alive(server: &ServerOptions) -> Result<(), Error> {
    match is_ready(server) {
        // A node that refuses a client is alive too.
        Err(Error::Answer { .. }) => {}
        answer => drop(answer?),
    }
    print(format_args!("the node at {} is alive\n", server.node));
    Ok(())
}
