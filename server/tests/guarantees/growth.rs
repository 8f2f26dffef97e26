//! Runs every command on a key, and on one a hundred times as large. Its costs must grow no faster than `growth/rows.txt` says.

mod ageing;
mod expiry_pace;
mod meter;
mod nodes;

use std::collections::BTreeSet;

use meter::Costs;
use nodes::Nodes;
use server::internals::resp::Reply;
use server::internals::{self, KeySpec};

const SMALL: usize = 20;
const LARGE: usize = 100 * SMALL;
/// The bytes of a string for each cell of a collection.
const STRING_BYTES: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Setting {
    OneNode,
    /// The key has a TTL, and another client writes to it between any two messages.
    BusyCluster,
    AfterRestart,
}

struct Row {
    fixture: &'static str,
    command: &'static str,
    is_linear: bool,
    exceptions: Vec<&'static str>,
}

/// The reasons why a command may be linear although it is not in Redis, with the setting in which each applies, or `None` for all.
const EXCEPTIONS: [(&str, Option<Setting>); 6] = [
    ("send", Some(Setting::BusyCluster)),
    ("index", Some(Setting::AfterRestart)),
    ("load", Some(Setting::AfterRestart)),
    ("copy", None),
    ("free", None),
    ("count", None),
];

fn rows() -> Vec<Row> {
    let mut rows = Vec::new();
    let mut section = Vec::new();
    for line in include_str!("growth/rows.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(head) = line.strip_prefix("== ") {
            section = head.split(' ').collect();
            continue;
        }
        let (head, commands) = line.split_once(": ").unwrap();
        let exceptions: Vec<_> = head.split(' ').skip(1).chain(section[1..].iter().copied()).collect();
        for command in commands.split(" | ") {
            rows.push(Row {
                fixture: section[0],
                command,
                is_linear: head.starts_with('m'),
                exceptions: exceptions.clone(),
            });
        }
    }
    rows
}

impl Row {
    fn name(&self) -> &'static str {
        self.command.rsplit("; ").next().unwrap().split(' ').next().unwrap()
    }

    fn may_be_linear(&self, setting: Setting) -> bool {
        let applies = |name: &&str| {
            EXCEPTIONS.iter().find(|(known, _)| known == name).unwrap().1.is_none_or(|only| only == setting)
        };
        self.is_linear || self.exceptions.iter().any(applies)
    }
}

/// Returns the commands that fill `k`, the one that returns its size, and another client's write to it.
fn fixture(name: &str, size: usize) -> (Vec<String>, &'static str, &'static str) {
    let all = |item: &dyn Fn(usize) -> String| (1..=size).map(item).collect::<Vec<_>>().join(" ");
    let (fill, probe, write) = match name {
        "string" => (format!("SETRANGE k {} x", size * STRING_BYTES), "STRLEN k", "SETBIT k 99 1"),
        "set" => (format!("SADD k {}", all(&|n| format!("m{n}"))), "SCARD k", "SADD k other"),
        "hash" => (format!("HSET k {}", all(&|n| format!("m{n} {n}"))), "HLEN k", "HSET k other 1"),
        "expiring" => {
            (format!("HSETEX k EX 900 FIELDS {size} {}", all(&|n| format!("m{n} {n}"))), "HLEN k", "HSET k other 1")
        }
        "zset" => (format!("ZADD k {}", all(&|n| format!("{n} m{n}"))), "ZCARD k", "ZINCRBY k 1 other"),
        "names" => (format!("ZADD k {}", all(&|n| format!("0 m{n:04}"))), "ZCARD k", "ZADD k 0 other"),
        "places" => (
            format!("GEOADD k {}", all(&|n| format!("{} {} m{n}", n % 100, n / 100))),
            "ZCARD k",
            "GEOADD k -9 -9 other",
        ),
        "list" => (format!("RPUSH k {}", all(&|n| n.to_string())), "LLEN k", "LSET k -1 0"),
        "sketch" => (
            format!(
                "PFADD k {} {}",
                all(&|n| format!("m{n}")),
                Vec::from_iter((0..3_000).map(|n| n.to_string())).join(" ")
            ),
            "PFCOUNT k",
            "PFADD k other",
        ),
        "stream" => {
            let adds: String = (1..=size).map(|n| format!("XADD k {n}-1 f v; ")).collect();
            (
                format!("{adds}XGROUP CREATE k g 0; XREADGROUP GROUP g c COUNT {} STREAMS k >", size / 2),
                "XLEN k",
                "XADD k * f v",
            )
        }
        "json" => {
            let members = all(&|n| format!("\"m{n}\":{n},")).replace(' ', "");
            let small = r#""n":1,"f":true,"s":"text","a":[1,2,3,4,5,6,7,8],"o":{"p":1}"#;
            (format!("JSON.SET k $ {{{members}{small}}}"), "JSON.OBJLEN k", "JSON.SET k $.other 1")
        }
        _ => panic!("no fixture {name}"),
    };
    (fill.split("; ").map(str::to_owned).collect(), probe, write)
}

fn add_shared_data(nodes: &mut Nodes) {
    nodes.run("SADD few m1 m2 m3");
    nodes.run("FUNCTION LOAD REPLACE #!lua\u{a0}name=l\nredis.register_function{function_name='f',callback=function(k)return(redis.call('LLEN',k[1]))end,flags={'no-writes'}}");
}

/// Returns the costs of the rows of one fixture.
fn measure(rows: &[Row], size: usize, setting: Setting) -> Vec<Costs> {
    let mut nodes = Nodes::new(if setting == Setting::BusyCluster { 3 } else { 1 });
    let (fill, probe, write) = fixture(rows[0].fixture, size);
    add_shared_data(&mut nodes);
    let mut measure_once = |row: &Row, through: usize| {
        nodes.run("DEL d");
        if !matches!(nodes.run(probe), Reply::Integer(left) if left as usize + 4 >= size) {
            nodes.run("DEL k");
            fill.iter().for_each(|command| drop(nodes.run(command)));
        }
        if setting == Setting::BusyCluster {
            nodes.run("EXPIRE k 900");
        }
        let (before, command) = row.command.rsplit_once("; ").unwrap_or(("PING", row.command));
        before.split("; ").for_each(|command| drop(nodes.run(command)));
        if row.fixture == "expiring" {
            nodes.run("HSETEX k PX 1 FIELDS 1 gone v");
            nodes.advance_wall_clock(2);
        }
        if command.starts_with("DOT.PU") {
            nodes.sync_device();
        }
        if setting == Setting::AfterRestart {
            nodes.restart();
        }
        let command = &command.replace("<middle>", &(size / 2).to_string());
        nodes.measure(through, command, (setting == Setting::BusyCluster).then_some(write))
    };
    let measure_row = |row: &Row| match setting {
        _ if row.may_be_linear(setting) => measure_once(row, usize::from(setting == Setting::BusyCluster)),
        Setting::AfterRestart => measure_once(row, 0),
        // The lesser of two runs leaves out what is amortized, such as building an index.
        Setting::OneNode => measure_once(row, 0).min(measure_once(row, 0)),
        // One run may build the index on its node, and the next may fill the key anew.
        Setting::BusyCluster => [0, 2]
            .map(|through| {
                let runs = if row.exceptions.contains(&"index") { 3 } else { 2 };
                (0..runs).map(|_| measure_once(row, through)).reduce(Costs::min).unwrap()
            })
            .into_iter()
            .reduce(Costs::max)
            .unwrap(),
    };
    rows.iter().map(measure_row).collect()
}

fn check(setting: Setting) {
    let mut faults = Vec::new();
    for rows in rows().chunk_by(|one, next| one.fixture == next.fixture) {
        let [small, large] = [SMALL, LARGE].map(|size| measure(rows, size, setting));
        for ((row, small), large) in rows.iter().zip(small).zip(large) {
            // Three is the room for a logarithm.
            let factor = if row.may_be_linear(setting) { 300 } else { 3 };
            faults.extend(
                large
                    .excess_over(small, factor)
                    .map(|excess| format!("{} on a {}: {excess}", row.command, row.fixture)),
            );
        }
    }
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

#[test]
fn costs_on_one_node_grow_as_in_redis() {
    check(Setting::OneNode);
}

#[test]
#[ignore = "long: needs an optimized build"]
fn costs_in_a_cluster_grow_as_in_redis_while_another_client_writes() {
    check(Setting::BusyCluster);
}

#[test]
#[ignore = "long: needs an optimized build"]
fn costs_after_a_restart_grow_as_in_redis() {
    check(Setting::AfterRestart);
}

#[test]
fn every_command_with_a_key_has_a_row() {
    let Reply::Array(names) = Nodes::new(1).run("COMMAND LIST") else { panic!("no list of commands") };
    let with_rows: BTreeSet<_> = rows().iter().map(Row::name).collect();
    let commands: Vec<_> = names
        .iter()
        .filter_map(|name| if let Reply::Bulk(name) = name { internals::find(name) } else { None })
        .collect();
    assert!(commands.len() > 250, "{}", commands.len());
    let has_key = |command: &&&internals::Command| command.keys != KeySpec::Fixed(0, 0, 0) && command.group != "pubsub";
    let lacking: Vec<_> =
        commands.iter().filter(has_key).map(|command| command.name).filter(|name| !with_rows.contains(name)).collect();
    assert!(lacking.is_empty(), "{lacking:?}");
}

#[test]
fn manual_names_each_exception_with_its_commands() {
    let manual = include_str!("../../../docs/reference/data-types.md");
    for (name, setting) in EXCEPTIONS {
        let line = manual.lines().find(|line| line.starts_with(&format!("| {name} |"))).unwrap();
        for row in rows().iter().filter(|row| setting.is_none() && row.exceptions.contains(&name)) {
            assert!(line.contains(&format!("`{}", row.name())), "{} is missing in: {line}", row.name());
        }
    }
}
