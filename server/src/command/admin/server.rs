//! Server commands: `INFO`, `CONFIG`, `COMMAND`, `SLOWLOG`, `SHUTDOWN` and others.

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use replica::{Operation, PARTITIONS, PartitionId};

use crate::clients::pubsub::Topic;
use crate::command::data::keys::counted;
use crate::command::requests::everywhere_nearby;
use crate::command::spec::categories::{self, find_either};
use crate::command::spec::flags::Flags;
use crate::command::spec::registry::{all, find};
use crate::command::spec::subcommands;
use crate::command::spec::subcommands::Subcommand;
use crate::command::spec::{ALL, ANYWHERE, Command, IN_TURN, KeySpec, NO_KEYS, REDIS_VERSION, on_connection};
use crate::glob;
use crate::node::Node;
use crate::node::budget::Budget;
use crate::os::memory::memory;
use crate::peer::Versions;
use crate::request::arguments::Arguments;
use crate::request::session::Session;
use crate::request::step::Step;
use crate::resp::{Reply, parse_integer};
use crate::storage::disk::Durability;

const GROUP: &str = "server";

/// The setting that selects keyspace notifications.
const NOTIFY: &str = "notify-keyspace-events";

pub(crate) static COMMANDS: &[Command] = &[
    on_connection(
        "INFO",
        -1,
        &["loading", "stale", IN_TURN],
        NO_KEYS,
        GROUP,
        "Returns this node's state and statistics as text.",
        info,
    )
    .categories(&["dangerous", "slow"]),
    on_connection(
        "CONFIG",
        -2,
        &["admin", "noscript"],
        NO_KEYS,
        GROUP,
        "Reads and changes this node's settings: GET pattern ..; SET name value ..; RESETSTAT; REWRITE.",
        config,
    )
    .subcommands(subcommands::CONFIG),
    on_connection(
        "COMMAND",
        -1,
        &["loading", "stale"],
        NO_KEYS,
        "server",
        "Describes the commands: COUNT, LIST, INFO, DOCS, GETKEYS.",
        command,
    )
    .categories(&["connection", "slow"])
    .subcommands(subcommands::COMMAND),
    on_connection(
        "TIME",
        1,
        &["loading", "stale", "fast", ANYWHERE],
        NO_KEYS,
        GROUP,
        "Returns the Unix time in seconds and microseconds.",
        time,
    ),
    on_connection("ROLE", 1, &["loading", "stale", "fast"], NO_KEYS, GROUP, "Returns master, on every node.", role)
        .categories(&["admin", "dangerous", "fast"]),
    on_connection(
        "LASTSAVE",
        1,
        &["loading", "stale", "fast"],
        NO_KEYS,
        GROUP,
        "Returns the current time: writes need no snapshot.",
        lastsave,
    )
    .categories(&["admin", "dangerous", "fast"]),
    on_connection("SAVE", 1, &["admin"], NO_KEYS, GROUP, "Does nothing: writes need no snapshot.", save),
    on_connection("BGSAVE", -1, &["admin"], NO_KEYS, GROUP, "Does nothing: writes need no snapshot.", bgsave),
    on_connection(
        "BGREWRITEAOF",
        1,
        &["admin"],
        NO_KEYS,
        GROUP,
        "Does nothing: the storage engine compacts automatically.",
        bgrewriteaof,
    ),
    on_connection(
        "SLOWLOG",
        -2,
        &["admin"],
        NO_KEYS,
        GROUP,
        "Reads or clears the log of slow commands: GET, LEN, RESET.",
        slowlog,
    )
    .subcommands(subcommands::SLOWLOG),
    on_connection(
        "LATENCY",
        -2,
        &["admin"],
        NO_KEYS,
        GROUP,
        "Returns latencies by command group: HISTOGRAM [group ..]. LATEST and HISTORY are always empty.",
        latency,
    )
    .subcommands(subcommands::LATENCY),
    on_connection(
        "MODULE",
        -2,
        &["admin", "noscript"],
        NO_KEYS,
        GROUP,
        "Returns an empty LIST: modules are not supported.",
        module,
    )
    .subcommands(subcommands::MODULE),
    on_connection("SHUTDOWN", -1, &["admin", "noscript"], NO_KEYS, GROUP, "Shuts this node down.", shutdown),
];

fn time(_: &Arguments<'_>, _: &mut Session, _: &Arc<Node>) -> Step {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Reply::array([now.as_secs().to_string(), now.subsec_micros().to_string()]).into()
}

fn role(_: &Arguments<'_>, _: &mut Session, _: &Arc<Node>) -> Step {
    Reply::Array(vec![Reply::bulk("master"), Reply::Integer(0), Reply::Array(Vec::new())]).into()
}

fn lastsave(_: &Arguments<'_>, _: &mut Session, _: &Arc<Node>) -> Step {
    Reply::Integer((crate::os::clock::wall_ms() / 1_000) as i64).into()
}

fn save(_: &Arguments<'_>, _: &mut Session, _: &Arc<Node>) -> Step {
    Reply::ok().into()
}

fn bgsave(_: &Arguments<'_>, _: &mut Session, _: &Arc<Node>) -> Step {
    Reply::status("Background saving started").into()
}

fn bgrewriteaof(_: &Arguments<'_>, _: &mut Session, _: &Arc<Node>) -> Step {
    Reply::status("Background append only file rewriting started").into()
}

fn slowlog(arguments: &Arguments<'_>, _: &mut Session, node: &Arc<Node>) -> Step {
    let count = match (arguments.len(), parse_integer(arguments.get(2))) {
        (2, _) => Some(10),
        (3, Some(-1)) => Some(usize::MAX),
        (3, Some(count)) => usize::try_from(count).ok(),
        _ => None,
    };
    let reply = match (arguments.word(1).as_str(), count) {
        ("GET", Some(count)) => Reply::Array(node.slow_log.latest(count)),
        ("GET", None) => Reply::error("ERR count should be greater than or equal to -1"),
        ("LEN" | "RESET", _) if arguments.len() > 2 => {
            Reply::wrong_number_of_arguments(&format!("slowlog|{}", arguments.text(1).to_ascii_lowercase()))
        }
        ("LEN", _) => Reply::count(node.slow_log.len()),
        ("RESET", _) => {
            node.slow_log.clear();
            Reply::ok()
        }
        _ => Reply::error(format!("ERR unknown subcommand '{}'. Try SLOWLOG HELP.", arguments.text(1))),
    };
    reply.into()
}

fn latency(arguments: &Arguments<'_>, _: &mut Session, node: &Arc<Node>) -> Step {
    let reply = match arguments.word(1).as_str() {
        "HISTOGRAM" => histograms(arguments, node),
        "LATEST" | "HISTORY" => Reply::Array(Vec::new()),
        "RESET" => Reply::Integer(0),
        "DOCTOR" => Reply::Verbatim("No latency events are recorded; SLOWLOG GET lists slow commands.".to_owned()),
        _ => Reply::error(format!("ERR unknown subcommand '{}'. Try LATENCY HELP.", arguments.text(1))),
    };
    reply.into()
}

/// Returns histograms in Redis' format, but per command group (`COMMAND DOCS` has each command's group).
fn histograms(arguments: &Arguments<'_>, node: &Node) -> Reply {
    let is_wanted =
        |family: &str| arguments.len() == 2 || arguments.skip(2).any(|it| it.eq_ignore_ascii_case(family.as_bytes()));
    let integer = |number: u64| Reply::Integer(i64::try_from(number).unwrap_or(i64::MAX));
    let all = node.latencies.histograms().into_iter().filter(|(family, ..)| is_wanted(family));
    Reply::Map(
        all.map(|(family, calls, within)| {
            let within = within.into_iter().map(|(micros, count)| (integer(micros), integer(count))).collect();
            let of =
                [(Reply::copied(b"calls"), integer(calls)), (Reply::copied(b"histogram_usec"), Reply::Map(within))];
            (Reply::copied(family.as_bytes()), Reply::map(of))
        })
        .collect(),
    )
}

fn module(arguments: &Arguments<'_>, _: &mut Session, _: &Arc<Node>) -> Step {
    match (arguments.word(1).as_str(), arguments.len()) {
        ("LIST", 2) => Reply::Array(Vec::new()).into(),
        ("LOAD" | "LOADEX" | "UNLOAD", _) => Reply::error("ERR this server has no modules").into(),
        _ => Reply::error(format!("ERR unknown subcommand '{}'. Try MODULE HELP.", arguments.text(1))).into(),
    }
}

/// Saves no snapshot: acknowledged writes are already as durable as the durability mode promises.
fn shutdown(arguments: &Arguments<'_>, _: &mut Session, node: &Arc<Node>) -> Step {
    let words: Vec<String> = (1..arguments.len()).map(|at| arguments.word(at)).collect();
    let says = |word: &str| words.iter().any(|said| said == word);
    let are_known = words.iter().all(|word| ["NOSAVE", "SAVE", "NOW", "FORCE", "ABORT"].contains(&word.as_str()));
    if !are_known || (says("SAVE") && says("NOSAVE")) || (says("ABORT") && words.len() > 1) {
        return Reply::syntax_error().into();
    }
    if says("ABORT") {
        return Reply::error("ERR No shutdown in progress.").into();
    }
    node.stop.notify_one();
    // No reply, as in Redis: clients treat any reply as a failure.
    Step::Replies(Vec::new())
}

fn info(arguments: &Arguments<'_>, session: &mut Session, node: &Arc<Node>) -> Step {
    let wanted: Vec<String> =
        arguments.skip(1).map(|name| String::from_utf8_lossy(name).to_ascii_lowercase()).collect();
    // Counting keys asks every partition, so do it only on request.
    let counts = is_wanted("Keyspace", &wanted);
    let asked = if counts { everywhere_nearby(session, node, &Operation::Count) } else { Vec::new() };
    Step::ask_all(asked, move |answers, node| Reply::Verbatim(describe(node, counted(&answers), &wanted)))
}

fn is_wanted(section: &str, wanted: &[String]) -> bool {
    let is_it = |name: &String| name.eq_ignore_ascii_case(section);
    wanted.is_empty()
        || wanted.iter().any(|name| matches!(name.as_str(), "all" | "everything" | "default") || is_it(name))
}

fn describe(node: &Node, keys: u64, wanted: &[String]) -> String {
    let view = node.view();
    let serving = PartitionId::all().filter(|p| view.replicas(*p).serving.contains(&node.id)).count();
    let filling = PartitionId::all().filter(|p| view.replicas(*p).filling.contains(&node.id)).count();
    let alive: Vec<String> = view.alive.iter().map(|other| view.name(*other)).collect();
    let (now_s, uptime_s) = (crate::os::clock::wall_ms() / 1_000, node.started.elapsed().as_secs());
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
    section(
        "Server",
        &[
            ("redis_version", REDIS_VERSION.to_owned()),
            ("dotted_version", env!("CARGO_PKG_VERSION").to_owned()),
            ("redis_mode", "standalone".to_owned()),
            ("os", std::env::consts::OS.to_owned()),
            ("arch_bits", usize::BITS.to_string()),
            ("process_id", std::process::id().to_string()),
            ("run_id", node.id.to_string()),
            ("tcp_port", node.options.listen.port().to_string()),
            ("uptime_in_seconds", uptime_s.to_string()),
            ("uptime_in_days", (uptime_s / 86_400).to_string()),
        ],
    );
    section(
        "Clients",
        &[
            ("connected_clients", node.clients.count().to_string()),
            ("blocked_clients", node.waiting_clients.count().to_string()),
            ("tracking_clients", node.tracking.count().to_string()),
            ("maxclients", node.config.max_clients.get().to_string()),
        ],
    );
    let ((used, peak), (hits, misses), (taken, given)) = (memory(), node.stats.reads(), node.stats.bytes());
    let errors = node.stats.errors();
    section(
        "Memory",
        &[
            ("used_memory", used.to_string()),
            ("used_memory_human", in_words(used)),
            ("used_memory_rss", used.to_string()),
            ("used_memory_rss_human", in_words(used)),
            ("used_memory_peak", peak.to_string()),
            ("used_memory_peak_human", in_words(peak)),
            ("maxmemory", "0".to_owned()),
            ("maxmemory_human", "0B".to_owned()),
            ("maxmemory_policy", "noeviction".to_owned()),
            ("mem_clients_normal", node.clients.buffered_bytes().to_string()),
            ("mem_fragmentation_ratio", "1.00".to_owned()),
        ],
    );
    section(
        "Persistence",
        &[
            ("loading", "0".to_owned()),
            ("rdb_changes_since_last_save", "0".to_owned()),
            ("rdb_bgsave_in_progress", "0".to_owned()),
            ("rdb_last_save_time", now_s.to_string()),
            ("rdb_last_bgsave_status", "ok".to_owned()),
            ("aof_enabled", u8::from(!node.options.is_in_memory()).to_string()),
            ("aof_rewrite_in_progress", "0".to_owned()),
            ("aof_last_write_status", "ok".to_owned()),
            ("durability", durability(node).to_owned()),
            ("damage_met", u8::from(node.disk.has_met_damage()).to_string()),
        ],
    );
    section(
        "Stats",
        &[
            ("total_connections_received", (node.next_client.load(Ordering::Relaxed) - 1).to_string()),
            ("total_commands_processed", node.stats.commands().to_string()),
            ("instantaneous_ops_per_sec", node.stats.commands_per_second().to_string()),
            ("total_net_input_bytes", taken.to_string()),
            ("total_net_output_bytes", given.to_string()),
            ("total_error_replies", errors.values().sum::<u64>().to_string()),
            ("rejected_connections", node.stats.refused_clients().to_string()),
            ("expired_keys", node.stats.ended_keys().to_string()),
            ("evicted_keys", "0".to_owned()),
            ("evicted_clients", node.stats.evicted_clients().to_string()),
            ("keyspace_hits", hits.to_string()),
            ("keyspace_misses", misses.to_string()),
            ("pubsub_channels", node.pubsub.channels(Topic::Channel).len().to_string()),
            ("pubsub_patterns", node.pubsub.patterns().to_string()),
            ("tracking_total_keys", node.tracking.keys().to_string()),
        ],
    );
    section("Replication", &[("role", "master".to_owned()), ("connected_slaves", "0".to_owned())]);
    let [user, system] = cpu_times();
    section("CPU", &[("used_cpu_sys", format!("{system:.2}")), ("used_cpu_user", format!("{user:.2}"))]);
    let kinds: Vec<String> = errors.keys().map(|code| format!("errorstat_{code}")).collect();
    let counts = errors.values().map(|count| format!("count={count}"));
    section("Errorstats", &kinds.iter().map(String::as_str).zip(counts).collect::<Vec<_>>());
    section("Cluster", &[("cluster_enabled", node.config.announce_cluster.to_string())]);
    section(
        "Dotted",
        &[
            ("node", view.name(node.id)),
            ("node_id", node.id.to_string()),
            (
                "peer_address",
                view.members.nodes.get(&node.id).map_or(String::new(), |own| own.peer_address.to_string()),
            ),
            ("http_address", node.http_address.map_or(String::new(), |address| address.to_string())),
            ("tls_address", node.tls_address.map_or(String::new(), |address| address.to_string())),
            ("https_address", node.https_address.map_or(String::new(), |address| address.to_string())),
            ("incarnation", node.incarnation().0.to_string()),
            ("layout_version", view.members.version().to_string()),
            ("replicas", view.members.replicas.to_string()),
            ("one_slot", u8::from(node.slots.are_one()).to_string()),
            ("members", view.members.current().count().to_string()),
            ("alive", alive.join(",")),
            ("partitions", PARTITIONS.to_string()),
            ("partitions_serving", serving.to_string()),
            ("partitions_filling", filling.to_string()),
            ("workers", node.workers().to_string()),
            ("cluster", view.members.cluster.to_string()),
            ("peer_protocol", Versions::OURS.newest.to_string()),
            ("peer_queue_bytes", node.peers.queued_bytes().to_string()),
            ("standing_bytes", node.peers.counters.standing_bytes().to_string()),
        ],
    );
    let counted = node.peers.counters.all().map(|(name, _, value)| (name, value.to_string()));
    section("Peers", &counted);
    let there = (keys > 0).then(|| ("db0", format!("keys={keys},expires=0,avg_ttl=0")));
    section("Keyspace", there.as_slice());
    text
}

/// Formats a size as Redis does: `1.50M`.
fn in_words(bytes: u64) -> String {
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

pub(crate) fn durability(node: &Node) -> &'static str {
    match (node.options.is_in_memory(), node.options.durability) {
        (true, _) => "in-memory",
        (false, Durability::Always) => "always",
        (false, Durability::Interval) => "interval",
        (false, Durability::None) => "none",
    }
}

fn config(arguments: &Arguments<'_>, _: &mut Session, node: &Arc<Node>) -> Step {
    if arguments.is(1, "GET") && arguments.len() > 2 {
        return config_get(arguments, node).into();
    }
    if arguments.is(1, "SET") && arguments.len() > 3 && arguments.len().is_multiple_of(2) {
        return config_set(arguments, node).into();
    }
    if (arguments.is(1, "RESETSTAT") || arguments.is(1, "REWRITE")) && arguments.len() == 2 {
        // `REWRITE` always fails: changed settings do not outlive the process.
        return if arguments.is(1, "RESETSTAT") {
            node.stats.reset();
            Reply::ok().into()
        } else if node.options.config.is_some() {
            Reply::error("ERR the server never rewrites its configuration file: edit it by hand").into()
        } else {
            Reply::error("ERR The server is running without a config file").into()
        };
    }
    if arguments.is(1, "GET") || arguments.is(1, "SET") {
        return Reply::wrong_number_of_arguments(&format!("config|{}", arguments.text(1).to_ascii_lowercase())).into();
    }
    Reply::error(format!("ERR unknown subcommand '{}'. Try CONFIG HELP.", arguments.text(1))).into()
}

fn config_get(arguments: &Arguments<'_>, node: &Node) -> Reply {
    let yes = |yes: bool| if yes { "yes" } else { "no" }.to_owned();
    let fsync = match node.options.durability {
        Durability::Always => "always",
        Durability::Interval => "everysec",
        Durability::None => "no",
    };
    let mut values = vec![
        ("appendfsync", fsync.to_owned()),
        ("appendonly", yes(!node.options.is_in_memory())),
        ("bind", node.options.listen.ip().to_string()),
        ("cluster-enabled", yes(node.config.announce_cluster.get() > 0)),
        ("databases", "1".to_owned()),
        ("dir", directory(node)),
        ("durability", durability(node).to_owned()),
        ("maxmemory", "0".to_owned()),
        ("maxmemory-policy", "noeviction".to_owned()),
        (NOTIFY, node.notifications.flags().to_string()),
        ("port", node.options.listen.port().to_string()),
        ("save", String::new()),
        ("timeout", "0".to_owned()),
    ];
    values.extend(node.config.all().map(|setting| (setting.name, setting.to_string())));
    // Add the startup options that cannot be changed.
    for setting in node.options.in_force.iter().filter(|setting| !setting.is_secret) {
        if !values.iter().any(|(known, _)| *known == setting.name) {
            values.push((&setting.name, setting.value.clone().unwrap_or_default()));
        }
    }
    let wanted =
        |name: &str| arguments.skip(2).any(|pattern| glob::matches(&pattern.to_ascii_lowercase(), name.as_bytes()));
    Reply::map(
        values
            .into_iter()
            .filter(|(name, _)| wanted(name))
            .map(|(name, value)| (Reply::copied(name.as_bytes()), Reply::bulk(value))),
    )
}

/// Returns the absolute path of the data directory, or an empty string for an in-memory node.
pub(crate) fn directory(node: &Node) -> String {
    let path = std::path::absolute(&node.options.data).unwrap_or_else(|_| node.options.data.clone());
    if node.options.is_in_memory() { String::new() } else { path.display().to_string() }
}

/// Applies all of the given settings, or none.
fn config_set(arguments: &Arguments<'_>, node: &Node) -> Reply {
    let (mut numbers, mut events) = (Vec::new(), None);
    for at in (2..arguments.len()).step_by(2) {
        let name = arguments.text(at).to_ascii_lowercase();
        let failed =
            |why| Reply::error(format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}"));
        if name == NOTIFY {
            match arguments.text(at + 1).parse() {
                Ok(flags) => events = Some(flags),
                Err(why) => return failed(why),
            }
            continue;
        }
        let Some(setting) = node.config.all().find(|setting| setting.name == name) else {
            return Reply::error(format!("ERR Unknown option or number of arguments for CONFIG SET - '{name}'"));
        };
        match setting.parse(&arguments.text(at + 1)) {
            Ok(value) => numbers.push((setting, value)),
            Err(why) => return failed(why),
        }
    }
    numbers.into_iter().for_each(|(setting, value)| setting.set(value));
    events.into_iter().for_each(|flags| node.notifications.ask_for(flags));
    Reply::ok()
}

pub(crate) fn command(arguments: &Arguments<'_>, _: &mut Session, node: &Arc<Node>) -> Step {
    let named = || arguments.skip(2).map(find_either);
    let sub = arguments.text(1).to_ascii_uppercase();
    let reply = match sub.as_str() {
        "" => Reply::Array(shown().map(|command| entry(command, None)).collect()),
        "COUNT" => Reply::count(shown().count()),
        "LIST" => match listed(arguments) {
            Ok(names) => Reply::array(names),
            Err(refused) => refused,
        },
        "INFO" if arguments.len() == 2 => Reply::Array(shown().map(|command| entry(command, None)).collect()),
        "INFO" => {
            let known = |(command, sub): (&Command, _)| entry(command, sub);
            let entries = named().map(|named| named.map_or(Reply::Null, known));
            Budget::of(node).collect(entries, Reply::size_bytes).map_or_else(|refused| refused, Reply::Array)
        }
        "DOCS" if arguments.len() == 2 => Reply::Map(shown().map(|command| documentation(command, None)).collect()),
        "DOCS" => {
            let entries = named().flatten().map(|(command, sub)| documentation(command, sub));
            Budget::of(node).collect(entries, |(_, docs)| docs.size_bytes()).map_or_else(|refused| refused, Reply::Map)
        }
        "GETKEYS" if arguments.len() < 4 => Reply::wrong_number_of_arguments("command|getkeys"),
        "GETKEYS" => return keys_of(&arguments.after(2)).into(),
        _ => Reply::error(format!("ERR unknown subcommand '{}'. Try COMMAND HELP.", arguments.text(1))),
    };
    reply.into()
}

/// `COMMAND LIST [FILTERBY MODULE name | ACLCAT category | PATTERN pattern]`
fn listed(arguments: &Arguments<'_>) -> Result<Vec<String>, Reply> {
    let is_wanted: Box<dyn Fn(&Command) -> bool> = match arguments.len() {
        2 => Box::new(|_| true),
        5 if arguments.is(2, "FILTERBY") => {
            let (by, what) = (arguments.word(3), arguments.text(4).to_ascii_lowercase());
            match by.as_str() {
                // There are no modules.
                "MODULE" => Box::new(|_| false),
                "ACLCAT" => Box::new(move |command| {
                    categories::shown(command, None).into_iter().any(|of| of.trim_start_matches('@') == what)
                }),
                "PATTERN" => Box::new(move |command| {
                    glob::matches(what.as_bytes(), command.name.to_ascii_lowercase().as_bytes())
                }),
                _ => return Err(Reply::syntax_error()),
            }
        }
        _ => return Err(Reply::syntax_error()),
    };
    Ok(shown().filter(|command| is_wanted(command)).map(|command| command.name.to_ascii_lowercase()).collect())
}

/// Iterates over the commands that are not internal.
fn shown() -> impl Iterator<Item = &'static Command> {
    all().filter(|command| !command.has(Flags::HIDDEN))
}

/// Internal flags, which `COMMAND` does not report.
const OWN_FLAGS: &[&str] = &["pubsub-mode", "no-queue", "no-auth", "hidden", IN_TURN, ANYWHERE, ALL];

/// The flag that tells clients to find the keys with `COMMAND GETKEYS`.
const MOVABLE: &str = "movablekeys";

/// `command` or `command|subcommand`.
fn name_of(command: &Command, sub: Option<&Subcommand>) -> String {
    let behind = sub.map_or_else(String::new, |sub| format!("|{}", sub.name));
    format!("{}{behind}", command.name).to_ascii_lowercase()
}

fn entry(command: &Command, sub: Option<&Subcommand>) -> Reply {
    let own = (command.arity, command.flags, command.keys);
    let (arity, flags, keys) = sub.map_or(own, |sub| (sub.arity, sub.flags, sub.keys));
    let (first, last, step) = keys.fixed();
    // Without this flag, cluster clients look for the first key at a fixed position.
    let moves = (sub.is_none() && !flags.contains(&MOVABLE) && command.has_movable_keys()).then_some(&MOVABLE);
    let flags = flags.iter().filter(|flag| !OWN_FLAGS.contains(flag)).chain(moves);
    let within = if sub.is_none() { command.subcommands } else { &[] };
    let categories = categories::shown(command, sub).into_iter().map(|name| Reply::Simple(name.into()));
    Reply::Array(vec![
        Reply::bulk(name_of(command, sub)),
        Reply::Integer(arity),
        Reply::Set(flags.map(|flag| Reply::status(flag)).collect()),
        Reply::Integer(first),
        Reply::Integer(last),
        Reply::Integer(step),
        Reply::Set(categories.collect()),
        Reply::Array(Vec::new()),
        Reply::Array(Vec::new()),
        Reply::Array(within.iter().map(|sub| entry(command, Some(sub))).collect()),
    ])
}

fn documentation(command: &Command, sub: Option<&Subcommand>) -> (Reply, Reply) {
    let pairs = [("summary", command.summary), ("since", "0.1.0"), ("group", command.group)];
    let mut pairs: Vec<(Reply, Reply)> = pairs
        .into_iter()
        .map(|(key, value)| (Reply::copied(key.as_bytes()), Reply::copied(value.as_bytes())))
        .collect();
    if sub.is_none() && !command.subcommands.is_empty() {
        let within = command.subcommands.iter().map(|sub| documentation(command, Some(sub)));
        pairs.push((Reply::copied(b"subcommands"), Reply::Map(within.collect())));
    }
    (Reply::bulk(name_of(command, sub)), Reply::Map(pairs))
}

fn keys_of(arguments: &Arguments<'_>) -> Reply {
    let Some(command) = find(arguments.get(0)) else {
        return Reply::error("ERR Invalid command specified");
    };
    if !command.takes(arguments.len()) {
        return Reply::error("ERR Invalid number of arguments specified for command");
    }
    match command.keys_in(arguments) {
        Ok(keys) if keys.is_empty() && command.keys != KeySpec::Scripted => {
            Reply::error("ERR The command has no key arguments")
        }
        Ok(keys) => Reply::Array(keys.into_iter().map(Reply::copied).collect()),
        Err(refused) => refused,
    }
}
