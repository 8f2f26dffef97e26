//! `DOT.STATUS`: a readable summary of this node and its cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use replica::{Answer, NodeId, Operation, PARTITIONS, PartitionId, View};

use crate::admin::dot::anti_entropy::{BEHIND_EVENTS, Lag, lags};
use crate::admin::settings::change::impossible_quorum;
use crate::admin::settings::differences::setting_differences;
use crate::base::config::zones;
use crate::base::resp::Reply;
use crate::cluster::conditions::disk_problems;
use crate::cluster::ready::Readiness;
use crate::cluster::redundancy::Shortage;
use crate::conflicts;
use crate::conflicts::counts::conflict_keys;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::requests::{per_partition, per_partition_r1};
use crate::pipeline::session::Session;
use crate::pipeline::spec::{Command, IN_TURN, NO_KEYS, on_connection};
use crate::pipeline::step::Step;
use crate::pipeline::values::{named, text};

pub(crate) static COMMANDS: &[Command] = &[on_connection(
    "DOT.STATUS",
    1,
    &["readonly", "admin", IN_TURN],
    NO_KEYS,
    "dot",
    "Returns this node's health, members, layout, partitions, replication lag, merges and disk state.",
    status,
)];

fn number(number: u64) -> Reply {
    Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX))
}

/// Replies even if peers are unreachable. Key counts that depend on them are then nil.
fn status(_: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let mut requests = per_partition(session, node, &Operation::Entropy);
    let partitions = requests.len();
    requests.extend(per_partition_r1(session, node, &Operation::Count));
    Step::ask_all(requests, move |answers, node| {
        let (entropy, counts) = answers.split_at(partitions);
        let count = |answer: &Answer| if let Answer::Count(count, _) = answer { Some(*count) } else { None };
        describe(node, &counts.iter().map(count).collect::<Vec<_>>(), &lags(entropy))
    })
}

/// Sums the key counts of partitions, or returns nil if any is missing.
fn total_keys(counts: impl Iterator<Item = Option<u64>>) -> Reply {
    counts.sum::<Option<u64>>().map_or(Reply::Null, number)
}

/// Formats a count with its singular or plural phrase.
fn plural(count: usize, one: &str, several: &str) -> String {
    if count == 1 { one.to_owned() } else { format!("{count} {several}") }
}

/// Counts of this node's partitions by state, and of all partitions without a reachable majority.
#[derive(Default)]
struct Partitions {
    serving: usize,
    bootstrapping: usize,
    handing_off: usize,
    without_majority: usize,
}

impl Partitions {
    fn of(node: NodeId, view: &View) -> Self {
        let mut all = Self::default();
        for replicas in PartitionId::all().map(|partition| view.replicas(partition)) {
            let alive = replicas.serving.iter().filter(|owner| view.alive.contains(owner)).count();
            all.serving += usize::from(replicas.serving.contains(&node));
            all.bootstrapping += usize::from(replicas.filling.contains(&node));
            all.handing_off += usize::from(replicas.former.contains(&node));
            all.without_majority += usize::from(alive < usize::from(replicas.majority()));
        }
        all
    }
}

fn describe(node: &Host, counts: &[Option<u64>], lags: &BTreeMap<NodeId, Lag>) -> Reply {
    let view = node.view();
    let own = Partitions::of(node.id, &view);
    let silent = view.members.current().filter(|(id, _)| !view.alive.contains(id)).count();
    let others = lags.iter().filter(|(id, lag)| lag.missing_there >= BEHIND_EVENTS && view.alive.contains(id)).count();
    let behind = others + usize::from(lags.values().any(|lag| lag.missing_here >= BEHIND_EVENTS));
    let partitions = named([
        ("serving", Reply::count(own.serving)),
        ("filling", Reply::count(own.bootstrapping)),
        ("giving-away", Reply::count(own.handing_off)),
        ("without-majority", Reply::count(own.without_majority)),
        ("progress", node.membership.bootstrap.describe().map_or(Reply::Null, text)),
    ]);
    named([
        ("node", text(view.name(node.id))),
        ("health", text(health(node, &own, (silent, behind)))),
        ("version", text(env!("CARGO_PKG_VERSION"))),
        ("incarnation", Reply::Integer(node.incarnation().0.into())),
        ("uptime-seconds", number(node.started.elapsed().as_secs())),
        ("clients", Reply::count(node.clients.count())),
        ("commands", number(node.stats.commands())),
        ("merges", number(conflicts::state(node).merges.load(Ordering::Relaxed))),
        ("keys", total_keys(counts.iter().copied())),
        ("layout", layout(&view)),
        ("partitions", partitions),
        ("members", members(&view, counts, lags)),
        ("disk", disk(node)),
        ("scrub", scrub(node)),
        ("tasks", tasks(node)),
        ("zone", text(view.zone(node.id))),
        ("locality", text(zones::name_of(node.config.locality()))),
        ("zone-sent-bytes", number(node.peers.counters.zone_bytes())),
        ("zones", describe_zones(node, &view)),
        ("ready", Reply::Integer(Readiness::of(node).is_ready.into())),
        ("conflict-keys", number(conflict_keys(node))),
        ("differing-settings", Reply::array(setting_differences(node).iter().map(ToString::to_string))),
    ])
}

/// Describes the most severe problem in one sentence.
fn health(node: &Host, own: &Partitions, (silent, behind): (usize, usize)) -> String {
    let losses = node.losses();
    let absent = plural(silent, "one member does not answer", "members do not answer");
    match () {
        () if node.drain.has_begun() => "ending: shutting down after the commands in flight".to_owned(),
        () if own.without_majority > 0 && !Readiness::of(node).serves_its_zone => {
            format!("bad: {} partitions have too few reachable owners for a quorum", own.without_majority)
        }
        () if !losses.is_empty() => {
            format!("bad: data was lost, which DOT.LOSS ACK acknowledges: {}", losses.join("; "))
        }
        () if let Some(why) = impossible_quorum(node, node.view().members.replicas()) => format!("bad: {why}"),
        () if node.disk.has_met_damage() => {
            "bad: this node has damaged records: it repairs them at its next start".to_owned()
        }
        () if node.disk.space.refuses_data.load(Ordering::Relaxed) => {
            let problems = disk_problems(&node.view()).unwrap_or_else(|| "the disk is full".to_owned());
            format!("bad: {problems}, and writes that add data are refused")
        }
        () if node.is_busy() => {
            "bad: the disk backlog is over its limit (backlog-bytes), and writes are refused".to_owned()
        }
        () if let Some(problems) = disk_problems(&node.view()) => {
            if silent > 0 {
                format!("fair: {problems}, and {absent}")
            } else {
                format!("fair: {problems}")
            }
        }
        () if own.without_majority > 0 => {
            format!(
                "fair: {absent}: this zone serves its local requests, and those that need a majority of all owners fail"
            )
        }
        () if let Some(problem) = node.clock_problem() => format!("fair: {problem}"),
        () if silent > 0 => {
            format!("fair: {absent}, but a majority of every partition's owners does")
        }
        () if own.bootstrapping > 0 => {
            format!("fair: {} bootstrapping", plural(own.bootstrapping, "one partition is", "partitions are"))
        }
        () if let Some(shortage) = Shortage::of(&node.view()) => format!("fair: {shortage}"),
        () if behind > 0 => {
            format!("fair: {} catching up on missed writes", plural(behind, "one member is", "members are"))
        }
        () => "good".to_owned(),
    }
}

/// Describes the progress of the scrub.
fn scrub(node: &Host) -> Reply {
    let read = node.storage.scrubs.partitions_scrubbed();
    named([
        ("under-way", Reply::Integer(read.is_some().into())),
        ("partitions-read", number(read.unwrap_or(PARTITIONS.into()))),
        ("partitions", number(PARTITIONS.into())),
        ("keys-read", number(node.memory.keys().saturating_sub(node.storage.scrubs.keys_left()))),
        ("keys", number(node.memory.keys())),
    ])
}

/// The background tasks.
fn tasks(node: &Host) -> Reply {
    let described = node.tasks.all().into_iter().map(|(name, task)| {
        named([
            ("task", text(name)),
            ("state", text(if task.is_running { "running" } else { "waiting" })),
            ("rounds", number(task.rounds)),
            ("idle-ms", task.finished_at.map_or(Reply::Null, |at| number(at.elapsed().as_millis() as u64))),
            ("error", task.error.map_or(Reply::Null, text)),
        ])
    });
    Reply::Array(described.collect())
}

fn describe_zones(node: &Host, view: &View) -> Reply {
    let described = node.membership.zone_lags.all(view).into_iter().map(|(zone, lag)| {
        let nodes = || view.members.current().map(|(id, _)| *id).filter(|id| view.zone(*id) == zone);
        named([
            ("zone", text(zone)),
            ("nodes", Reply::Array(nodes().map(|id| text(view.name(id))).collect())),
            ("reachable", Reply::count(nodes().filter(|id| view.alive.contains(id)).count())),
            ("lag-seconds", Reply::Double(lag.ms as f64 / 1_000.0)),
            ("lag-bytes", number(lag.bytes)),
        ])
    });
    Reply::Array(described.collect())
}

fn layout(view: &View) -> Reply {
    let placement = match view.members.layouts.iter().count() {
        _ if view.members.layouts.are_automatic() => "automatic",
        1 => "committed",
        _ => "several at once",
    };
    named([
        ("placement", text(placement)),
        ("version", number(view.members.version())),
        ("replicas", Reply::Integer(view.members.replicas().into())),
    ])
}

fn members(view: &View, counts: &[Option<u64>], lags: &BTreeMap<NodeId, Lag>) -> Reply {
    let described = view.members.current().map(|(id, member)| {
        let lag = lags.get(id).copied().unwrap_or_default();
        let owned = PartitionId::all().zip(counts).filter(|(it, _)| view.replicas(*it).serving.contains(id));
        named([
            ("node", text(view.name(*id))),
            ("alive", Reply::Integer(view.alive.contains(id).into())),
            ("client-address", text(member.client_address.to_string())),
            ("serving", Reply::count(Partitions::of(*id, view).serving)),
            ("keys", total_keys(owned.map(|(_, count)| *count))),
            ("missing-there", number(lag.missing_there)),
            ("missing-here", number(lag.missing_here)),
        ])
    });
    Reply::Array(described.collect())
}

fn disk(node: &Host) -> Reply {
    let options = &node.options;
    named([
        ("engine", text(options.engine().name())),
        ("durability", text(options.durability_name())),
        ("directory", text(crate::admin::settings::commands::directory(node))),
        ("free-bytes", node.free_disk_bytes().map_or(Reply::Null, number)),
        ("syncs", number(node.disk.syncs.count())),
        ("is-behind", Reply::Integer(node.is_busy().into())),
        ("has-met-damage", Reply::Integer(node.disk.has_met_damage().into())),
        ("losses", Reply::count(node.losses().len())),
    ])
}
