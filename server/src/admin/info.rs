//! `INFO`: this node's state and statistics as text.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use replica::{Answer, Failure, KeyCount, Namespace, Operation, PARTITIONS, PartitionId, Request};

use crate::admin::reflection::name_of;
use crate::admin::settings::change::impossible_quorum;
use crate::admin::settings::differences::setting_differences;
use crate::backup::saves::commands::write_commands;
use crate::base::os::memory::resident_bytes;
use crate::base::resp::Reply;
use crate::cluster::conditions::disk_problems;
use crate::cluster::peer::Versions;
use crate::cluster::peer::news::Topic;
use crate::cluster::redundancy::Shortage;
use crate::conflicts::counts::conflict_keys;
use crate::pipeline::Host;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::requests::partition_request;
use crate::pipeline::session::Session;
use crate::pipeline::spec::flags::Flags;
use crate::pipeline::spec::registry::all;
use crate::pipeline::spec::{Command, IN_TURN, NO_KEYS, REDIS_VERSION, on_connection};
use crate::pipeline::step::Step;
use crate::{admin, backup, documents, pubsub};

pub(crate) static COMMANDS: &[Command] = &[on_connection(
    "INFO",
    -1,
    &["loading", "stale", IN_TURN],
    NO_KEYS,
    "server",
    "Returns this node's state and statistics as text.",
    info,
)
.takes("[section ..]")
.with(Flags::DESCRIBES_NODE)
.categories(&["dangerous", "slow"])];

fn info(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Host>) -> Step {
    let wanted: Vec<String> =
        arguments.skip(1).map(|name| String::from_utf8_lossy(name).to_ascii_lowercase()).collect();
    let (known, mut unknown) = match session.direct.as_deref() {
        _ if !is_wanted("Keyspace", &wanted) => Default::default(),
        // The counts must include the connection's earlier writes.
        Some(direct) if session.has_connection() && direct.is_first.get() => direct.known_census(),
        _ => (Default::default(), PartitionId::all().collect()),
    };
    unknown.retain(|partition| partition.number() < node.slots.partitions());
    let mut template = partition_request(session, node, Operation::Census { with_ttls: true });
    template.quorum.nodes = Some(1);
    let requests = unknown.into_iter().map(|partition| Request { partition, ..template.clone() }).collect();
    // Every node takes writes, and StackExchange.Redis sends none unless the role here is master. But ioredis leaves a node
    // whose role here is not the one for which it has asked a sentinel. It accepts none.
    let mode = super::cluster::mode(session, node);
    let role = if session.client.has_library("ioredis") || mode == "sentinel" { None } else { Some("master") };
    Step::ask_all(requests, move |answers, node| {
        Reply::Verbatim(describe(node, &databases(known, &answers), &wanted, mode, role))
    })
}

/// Adds the censuses of partitions to the known counts. A script in a cluster reaches only one, and gets no counts.
fn databases(mut sum: [KeyCount; Namespace::COUNT], answers: &[Answer]) -> BTreeMap<Namespace, KeyCount> {
    if !answers.contains(&Answer::Failed(Failure::NotOfOneKey)) {
        for (database, count) in answers.iter().flat_map(Answer::census) {
            sum[database.index()] += count;
        }
    }
    Namespace::all().zip(sum).filter(|(_, count)| count.keys > 0).collect()
}

fn is_wanted(section: &str, wanted: &[String]) -> bool {
    let is_section = |name: &String| name.eq_ignore_ascii_case(section);
    let is_default = section != "Commandstats" && (wanted.is_empty() || wanted.iter().any(|name| name == "default"));
    is_default || wanted.iter().any(|name| matches!(name.as_str(), "all" | "everything") || is_section(name))
}

fn describe(
    node: &Host,
    databases: &BTreeMap<Namespace, KeyCount>,
    wanted: &[String],
    mode: &str,
    role: Option<&str>,
) -> String {
    let mut text = String::new();
    let mut section = |name: &str, lines: &[(&str, String)]| {
        if !is_wanted(name, wanted) {
            return;
        }
        // Writing into a string does not fail.
        let _ = write!(text, "# {name}\r\n");
        for (key, value) in lines {
            let _ = write!(text, "{key}:{value}\r\n");
        }
        text.push_str("\r\n");
    };
    let if_wanted =
        |name: &str, lines: fn(&Host) -> Lines| if is_wanted(name, wanted) { lines(node) } else { Lines::new() };
    section("Server", &server(node, mode));
    section("Clients", &clients(node));
    section("Memory", &if_wanted("Memory", memory));
    section("Persistence", &if_wanted("Persistence", persistence));
    let errors = node.stats.errors();
    section("Stats", &stats(node, &errors));
    let mut replication = Lines::from_iter(role.map(|role| ("role", role.to_owned())));
    replication.push(("connected_slaves", "0".to_owned()));
    section("Replication", &replication);
    let [user, system] = cpu_times();
    section("CPU", &[("used_cpu_sys", format!("{system:.2}")), ("used_cpu_user", format!("{user:.2}"))]);
    let calls = all().filter(|_| is_wanted("Commandstats", wanted)).flat_map(|command| {
        let line = move |(sub, number)| {
            node.stats.calls.describe(number).map(|it| (format!("cmdstat_{}", name_of(command, sub)), it))
        };
        command.stats_indexes().filter_map(line)
    });
    section("Commandstats", &borrowed(&calls.collect::<Vec<_>>()));
    let errors = errors.iter().map(|(code, count)| (format!("errorstat_{code}"), format!("count={count}")));
    section("Errorstats", &borrowed(&errors.collect::<Vec<_>>()));
    section("Cluster", &[("cluster_enabled", node.config.announce_cluster.to_string())]);
    section("Dotted", &if_wanted("Dotted", dotted));
    let counted = node.peers.counters.all().map(|(name, _, value)| (name, value.to_string()));
    section("Peers", &counted);
    let keys = databases.iter().map(|(database, KeyCount { keys, expiring, ttl_ms, .. })| {
        let avg_ttl = ttl_ms / u128::from(*expiring).max(1);
        (format!("db{database}"), format!("keys={keys},expires={expiring},avg_ttl={avg_ttl}"))
    });
    section("Keyspace", &borrowed(&keys.collect::<Vec<_>>()));
    text
}

/// The names and values of a section.
type Lines = Vec<(&'static str, String)>;

fn server(node: &Host, mode: &str) -> Lines {
    let uptime_s = node.started.elapsed().as_secs();
    vec![
        ("redis_version", REDIS_VERSION.to_owned()),
        ("dotted_version", env!("CARGO_PKG_VERSION").to_owned()),
        ("dotted_commit", env!("BUILD_COMMIT").to_owned()),
        ("redis_mode", mode.to_owned()),
        ("os", std::env::consts::OS.to_owned()),
        ("arch_bits", usize::BITS.to_string()),
        ("process_id", std::process::id().to_string()),
        ("run_id", node.id.to_string()),
        ("tcp_port", node.options.listen.port().to_string()),
        ("server_time_usec", node.clock.now().as_micros().to_string()),
        ("uptime_in_seconds", uptime_s.to_string()),
        ("uptime_in_days", (uptime_s / 86_400).to_string()),
    ]
}

fn clients(node: &Host) -> Lines {
    vec![
        ("connected_clients", node.clients.count().to_string()),
        ("blocked_clients", node.waiting_clients.count().to_string()),
        ("tracking_clients", pubsub::state(node).tracking.count().to_string()),
        ("maxclients", node.config.max_clients.get().to_string()),
    ]
}

fn memory(node: &Host) -> Lines {
    let used = node.memory.used_bytes();
    let max_memory = node.config.max_memory.get();
    let (resident, peak) = resident_bytes();
    vec![
        ("used_memory", used.to_string()),
        ("used_memory_human", human_size(used)),
        ("used_memory_rss", resident.to_string()),
        ("used_memory_rss_human", human_size(resident)),
        ("used_memory_peak", peak.to_string()),
        ("used_memory_peak_human", human_size(peak)),
        ("used_memory_dataset", node.memory.dataset_bytes().to_string()),
        ("maxmemory", max_memory.to_string()),
        ("maxmemory_human", human_size(max_memory)),
        ("maxmemory_policy", node.config.eviction().name()),
        ("used_disk", node.memory.stored_bytes().to_string()),
        ("maxdisk", node.config.max_disk.get().to_string()),
        ("mem_clients_normal", node.clients.buffered_bytes().to_string()),
        ("mem_fragmentation_ratio", format!("{:.2}", resident as f64 / used as f64)),
    ]
}

fn persistence(node: &Host) -> Lines {
    let saves = backup::state(node).snapshots.borrow().clone();
    vec![
        ("loading", "0".to_owned()),
        ("rdb_changes_since_last_save", write_commands(node).abs_diff(saves.writes).to_string()),
        ("rdb_bgsave_in_progress", u8::from(saves.is_running).to_string()),
        ("rdb_last_save_time", saves.saved_at_s.to_string()),
        ("rdb_last_bgsave_status", if saves.error.is_some() { "err" } else { "ok" }.to_owned()),
        ("rdb_last_save_losses", saves.losses.join("; ")),
        ("rdb_saves", saves.ended.to_string()),
        ("aof_enabled", u8::from(!node.options.is_in_memory()).to_string()),
        ("aof_rewrite_in_progress", "0".to_owned()),
        ("aof_last_write_status", "ok".to_owned()),
        ("durability", node.options.durability_name().to_owned()),
        ("damage_met", u8::from(node.disk.has_met_damage()).to_string()),
        ("impossible_quorum", impossible_quorum(node, node.view().members.replicas()).unwrap_or_default()),
        ("unacknowledged_losses", node.losses().len().to_string()),
        ("possible_losses", node.possible_losses().join("; ")),
    ]
}

fn stats(node: &Host, errors: &BTreeMap<String, u64>) -> Lines {
    let (hits, misses) = node.stats.reads();
    let (read, sent) = node.stats.bytes();
    vec![
        ("total_connections_received", (node.next_client.load(Ordering::Relaxed) - 1).to_string()),
        ("total_commands_processed", node.stats.commands().to_string()),
        ("instantaneous_ops_per_sec", node.stats.commands_per_second().to_string()),
        ("total_net_input_bytes", read.to_string()),
        ("total_net_output_bytes", sent.to_string()),
        ("total_error_replies", errors.values().sum::<u64>().to_string()),
        ("rejected_connections", node.stats.refused_clients().to_string()),
        ("expired_keys", node.stats.ended_keys().to_string()),
        ("evicted_keys", node.stats.evicted_keys().to_string()),
        ("evicted_clients", node.stats.evicted_clients().to_string()),
        ("keyspace_hits", hits.to_string()),
        ("keyspace_misses", misses.to_string()),
        ("pubsub_channels", pubsub::state(node).channels.channels(Topic::Channel).len().to_string()),
        ("pubsub_patterns", pubsub::state(node).channels.patterns().to_string()),
        ("tracking_total_keys", pubsub::state(node).tracking.keys().to_string()),
    ]
}

fn dotted(node: &Host) -> Lines {
    let view = node.view();
    let serving = PartitionId::all().filter(|p| view.replicas(*p).serving.contains(&node.id)).count();
    let bootstrapping = PartitionId::all().filter(|p| view.replicas(*p).filling.contains(&node.id)).count();
    let alive: Vec<String> = view.alive.iter().map(|other| view.name(*other)).collect();
    let own = view.members.nodes.get(&node.id);
    let differences: Vec<String> = setting_differences(node).iter().map(ToString::to_string).collect();
    vec![
        ("node", view.name(node.id)),
        ("node_id", node.id.to_string()),
        ("peer_address", own.map_or(String::new(), |own| own.peer_address.to_string())),
        ("http_address", admin::state(node).http_address.map_or(String::new(), |address| address.to_string())),
        ("tls_address", admin::state(node).tls_address.map_or(String::new(), |address| address.to_string())),
        ("sync_address", documents::state(node).address.map_or(String::new(), |address| address.to_string())),
        ("https_address", admin::state(node).https_address.map_or(String::new(), |address| address.to_string())),
        ("incarnation", node.incarnation().0.to_string()),
        ("layout_version", view.members.version().to_string()),
        ("replicas", view.members.replicas.to_string()),
        ("one_slot", u8::from(node.slots.are_one()).to_string()),
        ("open_snapshots", backup::state(node).frozen.count().to_string()),
        ("gathered", node.slots.describe_gathered()),
        ("slot_policy", node.slots.policy().name().to_owned()),
        ("slot_move_in_progress", u8::from(node.is_moving_keys()).to_string()),
        ("cross_slot_prefixes", node.cross_slot_prefixes().join(",")),
        ("split_transactions", node.splits.count().to_string()),
        ("split_transaction_keys", node.split_transaction_keys()),
        ("members", view.members.current().count().to_string()),
        ("alive", alive.join(",")),
        ("bootstrap_progress", node.membership.bootstrap.describe().unwrap_or_default()),
        ("conflict_keys", conflict_keys(node).to_string()),
        ("disk_problems", disk_problems(&view).unwrap_or_default()),
        ("too_few_copies", Shortage::of(&view).map(|shortage| shortage.to_string()).unwrap_or_default()),
        ("differing_settings", differences.join("; ")),
        ("partitions", PARTITIONS.to_string()),
        ("partitions_serving", serving.to_string()),
        ("partitions_filling", bootstrapping.to_string()),
        ("workers", node.workers().to_string()),
        ("cluster", view.members.cluster.to_string()),
        ("peer_protocol", Versions::OURS.newest.to_string()),
        ("peer_queue_bytes", node.peers.queued_bytes().to_string()),
        ("standing_bytes", node.peers.counters.standing_bytes().to_string()),
        ("waiting_bytes", node.peers.counters.waiting_bytes().to_string()),
    ]
}

fn borrowed(lines: &[(String, String)]) -> Vec<(&str, String)> {
    lines.iter().map(|(name, value)| (name.as_str(), value.clone())).collect()
}

/// Formats a size as Redis does: `1.50M`.
fn human_size(bytes: u64) -> String {
    let units = [(1 << 30, "G"), (1 << 20, "M"), (1 << 10, "K")];
    match units.into_iter().find(|(size, _)| bytes >= *size) {
        Some((size, unit)) => format!("{:.2}{unit}", bytes as f64 / size as f64),
        None => format!("{bytes}B"),
    }
}

/// Returns the process's user and system CPU time in seconds, or 0 if the system does not report it.
fn cpu_times() -> [f64; 2] {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // Skip the process name, which is in parentheses and may contain any character.
    let mut fields = stat.rsplit(") ").next().unwrap_or_default().split(' ').skip(11);
    // Linux reports these in hundredths of a second.
    [(); 2].map(|()| fields.next().and_then(|ticks| ticks.parse::<f64>().ok()).unwrap_or(0.0) / 100.0)
}
