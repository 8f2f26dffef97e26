//! Runs through the tables of docs/reference/security.md: every entry point has a row, and keeps to its check and its bounds.
#![expect(clippy::unwrap_used, reason = "a test fails where it unwraps")]

use std::collections::{BTreeMap, BTreeSet};

use tokio_tungstenite::tungstenite::Message;

use crate::device_sync::{connect, url};
use crate::support::{Client, Http, Process, Value, basic, dotted, in_memory, logged_in, stdout_of};
use crate::sync_tokens::{SECRET, serve_with_keys, token};

const PAGE: &str = include_str!("../../../docs/reference/security.md");

/// Returns the entry points of the table under a heading, each with its check.
fn table(heading: &str) -> BTreeMap<&'static str, &'static str> {
    let section = PAGE.split_once(&format!("\n### {heading}\n")).unwrap().1.split("\n#").next().unwrap();
    let mut checks = BTreeMap::new();
    for row in section.lines().filter(|line| line.starts_with("| `")) {
        let [_, names, check, bounds, _] = row.split('|').map(str::trim).collect::<Vec<_>>()[..] else {
            panic!("{row}")
        };
        assert!(!check.is_empty() && !bounds.is_empty(), "{row}");
        checks.extend(names.split('`').skip(1).step_by(2).map(|name| (name, check)));
    }
    checks
}

fn variants_of<'s>(source: &'s str, declaration: &str) -> Vec<&'s str> {
    let body = source.split_once(declaration).unwrap().1.split("\n}").next().unwrap();
    let lines = body.lines().map(str::trim).filter(|line| line.starts_with(char::is_uppercase));
    lines.map(|line| line.split(['(', ',', ' ']).next().unwrap()).collect()
}

/// A row of `COMMAND`.
struct Command {
    name: String,
    arity: i64,
    has_keys: bool,
    may_block: bool,
    subcommands: Vec<String>,
}

fn commands(client: &mut Client) -> Vec<Command> {
    let of_row = |row: &Value| {
        let row = row.items();
        Command {
            name: row[0].text().to_uppercase(),
            arity: row[1].text().parse().unwrap(),
            has_keys: row[3].text() != "0" || row[2].text().contains("movablekeys"),
            may_block: row[2].text().contains("blocking") || row[0].text().starts_with("wait"),
            subcommands: row[9]
                .items()
                .iter()
                .map(|sub| sub.items()[0].text().split_once('|').unwrap().1.to_owned())
                .collect(),
        }
    };
    client.call_frame(&["COMMAND"]).items().iter().map(of_row).collect()
}

#[test]
fn every_entry_point_has_a_row() {
    let has_rows = |heading, found: Vec<&str>| {
        assert_eq!(
            table(heading).into_keys().collect::<BTreeSet<_>>(),
            BTreeSet::from_iter(found),
            "{heading} in docs/reference/security.md"
        )
    };
    let help = stdout_of(&dotted(&["serve", "--help"]));
    let flags = help.lines().filter_map(|line| line.trim().strip_suffix(" <HOST:PORT>"));
    has_rows("Listeners", flags.chain(["--unixsocket"]).collect());

    // A unit test holds the description to the router.
    let description: serde_json::Value = serde_json::from_str(include_str!("../../src/http/openapi.json")).unwrap();
    let routes = include_str!("../../src/serve/http.rs").split(".route(\"").skip(1);
    let files = include_str!("../../src/http/page.rs").lines().filter_map(|line| line.trim().strip_prefix("(\""));
    let others = routes.chain(files).map(|rest| rest.split('"').next().unwrap());
    has_rows("Routes", description["paths"].as_object().unwrap().keys().map(String::as_str).chain(others).collect());

    let all = commands(&mut in_memory(&[]).client());
    has_rows("Commands", all.iter().filter(|it| !it.has_keys).map(|it| it.name.as_str()).collect());
    has_rows(
        "Messages of devices",
        [variants_of(include_str!("../../../crdt/src/hub/message.rs"), "enum Up<"), vec!["Follow"]].concat(),
    );
    has_rows("Frames of peers", variants_of(include_str!("../../src/cluster/peer/frame.rs"), "enum PeerFrame "));
}

fn status_of(http: &Http, route: &str, headers: &[(&str, &str)]) -> u16 {
    match route {
        "/command" => {
            http.call("POST", route, &[headers, &[("Content-Type", "application/json")]].concat(), br#"["GET", "k"]"#)
        }
        "/changes" => http.call("GET", "/changes?prefix=k", headers, b""),
        _ => http.call("GET", &route.replace("{key}", "k"), headers, b""),
    }
    .status
}

#[test]
fn every_route_makes_its_check() {
    let data = tempfile::tempdir().unwrap();
    let node = serve_with_keys(data.path(), SECRET, &["--sync-listen", "127.0.0.1:0"]);
    let mut admin = node.client();
    let http = Http::of(&node);
    let devices = Http(admin.info("sync_address"));
    admin.run("ACL SETUSER nobody on >secret");
    for (route, check) in table("Routes") {
        let [forwarded, anonymous, without_rights] = match check {
            "none" => [200; 3],
            "password" => [403, 401, 200],
            "permission" => [403, 401, 403],
            // Without a password, this port must not be the one that a proxy opens to devices.
            "token" => [403, 426, 426],
            other => panic!("no test for the check {other}"),
        };
        admin.run("ACL SETUSER default nopass");
        for header in ["X-Forwarded-For", "Forwarded", "X-Real-IP", "Via", "X-Forwarded-Proto"] {
            assert_eq!(status_of(&http, route, &[(header, "127.0.0.1")]), forwarded, "{route} {header}");
        }
        assert_eq!(
            status_of(&http, route, &[("Via", "proxy"), ("Authorization", &basic("default"))]),
            forwarded,
            "{route}"
        );
        assert_eq!(status_of(&devices, route, &[]) != 404, ["/sync", "/health", "/ready"].contains(&route), "{route}");
        admin.run("ACL SETUSER default >secret");
        assert_eq!(status_of(&http, route, &[]), anonymous, "{route}");
        assert_eq!(status_of(&http, route, &[("Authorization", &basic("nobody"))]), without_rights, "{route}");
    }
}

#[test]
fn every_command_needs_a_password_and_its_permission() {
    let node = in_memory(&["--requirepass", "secret"]);
    let mut admin = logged_in(&node, "default");
    admin.run("ACL SETUSER nobody on >secret ~* &*");
    let checks = table("Commands");
    let mut clients = [(node.client(), "NOAUTH"), (logged_in(&node, "nobody"), "NOPERM")];
    for command in commands(&mut admin).iter().filter(|it| checks.get(it.name.as_str()) != Some(&"none")) {
        let heads = command.subcommands.iter().map(|sub| format!("{} {sub}", command.name));
        let heads = if command.subcommands.is_empty() { vec![command.name.clone()] } else { heads.collect() };
        for head in heads {
            for (client, code) in &mut clients {
                let mut replies = (0..10).map(|count| client.run(&format!("{head}{}", " 1".repeat(count))));
                let reply = replies.find(|reply| !reply.contains("wrong number of arguments")).unwrap();
                assert!(reply.contains(*code), "{head}: {reply}");
            }
        }
    }
}

const NUMBERS: &str = "0 0 1 1 1 2 2 -1 64 0.5 2147483647 -2147483648 4294967295 9223372036854775807 -9223372036854775808 18446744073709551615 1e308 inf -inf nan";
const WORDS: &str = "* - + $ > . $..* (1 [a 0-0 18446744073709551615-18446744073709551615 f g # other:* other:*->f u63 i64 km \"s\" [] NX XX GET SET BY STORE LIMIT COUNT MATCH FIELDS STREAMS GROUP WEIGHTS WITHSCORES WITHVALUES LEFT MIN MAXLEN EX PXAT REPLACE AND NOT BIT RANK IDX DB R";
const TYPES: [&str; 7] = [
    "SET KEY VALUE",
    "HSET KEY f VALUE",
    "RPUSH KEY VALUE 1",
    "SADD KEY VALUE 1",
    "ZADD KEY 1 VALUE 2 f",
    "XADD KEY 1-1 f VALUE; XGROUP CREATE KEY g 0",
    r#"JSON.SET KEY $ ["VALUE",1,{"f":[true]}]"#,
];

fn write_all_types(admin: &mut Client, prefix: &str, value: &str) {
    for (at, write) in TYPES.iter().enumerate() {
        admin.run_all(&format!("DEL KEY; {write}").replace("KEY", &format!("{prefix}:{at}")).replace("VALUE", value));
    }
}

fn edge_arguments(command: &Command, rng: &mut fastrand::Rng) -> Vec<String> {
    let mut words = vec![command.name.clone()];
    words.extend(rng.choice(&command.subcommands).cloned());
    let len = command.arity.unsigned_abs() as usize + if command.arity < 0 { rng.usize(..4) } else { 0 };
    while words.len() < len {
        let kinds = if words.len() == 1 { 0..10 } else { 5..26 };
        words.push(match rng.u8(kinds) {
            0..8 => format!("own:{}", rng.usize(..=TYPES.len())),
            8 => format!("other:{}", rng.usize(..TYPES.len())),
            9..19 => rng.choice(NUMBERS.split(' ').collect::<Vec<_>>()).unwrap().to_owned(),
            _ => rng.choice(WORDS.split(' ').collect::<Vec<_>>()).unwrap().to_owned(),
        });
    }
    words
}

/// Returns the reply, which must come within the client's timeout.
fn reply_to(words: &[String], command: &Command, user: &mut Client, node: &Process) -> String {
    let reply = if command.may_block {
        user.run("MULTI");
        user.call(words);
        user.try_call_frame(&["EXEC"])
    } else if command.has_keys && !command.name.contains("SUBSCRIBE") {
        user.try_call_frame(words)
    } else {
        logged_in(node, "app").try_call_frame(words)
    };
    reply.unwrap_or_else(|why| panic!("{words:?}: {why}\n{}", node.log())).text()
}

#[test]
#[ignore = "long: needs an optimized server, and Linux"]
fn mutated_arguments_of_any_command_end_within_bounds_and_reach_no_foreign_key() {
    let node = in_memory(&["--command-memory-bytes", "8mb", "--max-value-bytes", "1mb"]);
    let mut admin = node.client();
    admin.run("ACL SETUSER app on >secret ~own:* +@all");
    write_all_types(&mut admin, "other", "private");
    let foreign = |admin: &mut Client| {
        Vec::from_iter(
            (0..TYPES.len())
                .map(|at| admin.run_all(&format!("DUMP other:{at}")) + &admin.run(&format!("TTL other:{at}"))),
        )
    };
    let before = foreign(&mut admin);
    let checks = table("Commands");
    for command in commands(&mut admin).iter().filter(|it| checks.get(it.name.as_str()) != Some(&"for operators")) {
        let mut user = logged_in(&node, "app");
        for seed in seeds::range(if command.has_keys { 400 } else { 30 }) {
            if seed % 100 == 0 {
                write_all_types(&mut admin, "own", "1");
            }
            let words = edge_arguments(command, &mut fastrand::Rng::with_seed(seed));
            assert!(!reply_to(&words, command, &mut user, &node).contains("private"), "{words:?}");
        }
        assert_eq!(foreign(&mut admin), before, "{}", command.name);
        assert!(!node.log().contains("panicked") && node.peak_mib() < 400, "{}: {}", command.name, node.log());
    }
    let long = "*".repeat(40_000);
    for search in ["KEYS", "SCAN 0 MATCH", "HSCAN own:1 0 MATCH", "DOT.COUNT MATCH", "PUBSUB CHANNELS"] {
        assert!(admin.run(&format!("{search} {long}")).contains("over the limit"), "{search}");
    }
}

#[test]
fn every_message_of_a_device_makes_its_check() {
    let data = tempfile::tempdir().unwrap();
    let node = serve_with_keys(data.path(), SECRET, &[]);
    let reader = token(&data.path().join("keys"), &["--read-key", "k"]);
    for (name, check) in table("Messages of devices") {
        let message: &[u8] = match name {
            "Open" => b"\0\x02k2\0\0",
            "Follow" => b"\x0b{\"prefix\":\"k2\"}",
            "Close" => continue,
            "Prove" => b"\x020123456789abcdef",
            "Create" => &[3],
            "Changes" => &[4],
            "Patch" => &[5, 0, 0],
            "Digest" => &[6],
            "AskDigest" => &[7],
            "Presence" => &[8],
            "Restart" => &[9],
            "WantRefusals" => &[14],
            "Refill" => &[10, 0, 0],
            "Delete" => &[12],
            other => panic!("no example of {other}"),
        };
        let (handle, refusal) = match check {
            "may read" => (2, "does not allow reading"),
            "has opened" => (2, "is not open"),
            "may write" => (1, "does not allow writing"),
            other => panic!("no test for the check {other}"),
        };
        let mut socket = connect(&url(&node), Some(&reader), None).unwrap();
        socket.send(Message::binary(b"\x01\0\0\x01k\0\0".to_vec())).unwrap();
        socket.send(Message::binary([&[handle, 0], message].concat())).unwrap();
        assert!(
            (0..6).any(|_| String::from_utf8_lossy(&socket.read().unwrap().into_data()).contains(refusal)),
            "{name}"
        );
    }
    assert_eq!(node.client().run("DBSIZE"), "0");
}
