//! An undo leaves what a replay of the same commands without the undone ones does.

use std::time::Duration;

use fastrand::Rng;

use super::{entries, run_all};
use crate::support::{Client, Process, dotted, error_of, in_memory, logged_in, stdout_of, three_nodes, until_synced};

/// For each key: the writes whose effect depends on nothing that they find, further ones, and its read.
/// `$` is a number, `%` one of a few names, and `#` grows with each command.
const TYPES: [(&str, &str, &str, &str); 10] = [
    (
        "s",
        "SET s v$; SET s v$ PXAT 9$00000000000; SET s v$ KEEPTTL; DEL s",
        "APPEND s x; PERSIST s; GETDEL s; COPY t s REPLACE; SETRANGE s 2 y",
        "GET s",
    ),
    ("t", "SET t v$; MSETEX 1 t v$ KEEPTTL", "PEXPIREAT t 9$00000000000; PEXPIREAT t 1; SETNX t v", "GET t"),
    ("n", "INCRBY n $; INCRBY n -$; SET n $; DEL n", "INCR n", "GET n"),
    ("e", "SADD e %; SREM e %; SADD e % %; DEL e", "SPOP e; SINTERSTORE e e none", "SORT e ALPHA"),
    (
        "h",
        "HSET h % $; HDEL h %; HINCRBY h % $; HSETEX h KEEPTTL FIELDS 1 % $; HSETEX h PXAT 9$00000000000 FIELDS 1 % $; DEL h",
        "HSETNX h % 1; HPEXPIREAT h 9$00000000000 FIELDS 1 %",
        "HMGET h p q r",
    ),
    (
        "z",
        "ZADD z # %; ZINCRBY z $.5 %; DEL z",
        "ZREM z %; ZPOPMIN z; ZREMRANGEBYRANK z 0 1",
        "ZRANGE z 0 -1 WITHSCORES",
    ),
    (
        "l",
        "RPUSH l v#; LPUSH l v#; DEL l",
        "LPOP l; RPOP l; LTRIM l 1 -1; LSET l 0 x; LINSERT l BEFORE v1 y",
        "LRANGE l 0 -1",
    ),
    ("p", "DEL p", "PFADD p %; SET p v$", "PFCOUNT p"),
    ("x", "XADD x #-0 f v$; DEL x", "XTRIM x MAXLEN 1", "XRANGE x - +"),
    (
        "j",
        "JSON.SET j $ {\"v#\":#}; DEL j",
        "JSON.SET j $.% #; JSON.SET j $.% [#]; JSON.DEL j $.%; JSON.MERGE j $ {\"m\":#}",
        "JSON.GET j",
    ),
];

fn fill(template: &str, number: usize, rng: &mut Rng) -> String {
    let is_json = template.starts_with("JSON");
    let fill = |character| match character {
        '$' if !is_json => rng.u8(1..10).to_string(),
        '%' => ["p", "q", "r"][rng.usize(..3)].to_owned(),
        '#' => number.to_string(),
        other => other.to_string(),
    };
    template.chars().map(fill).collect()
}

fn contents(client: &mut Client) -> Vec<String> {
    let reads = TYPES.iter().flat_map(|(key, .., read)| [(*read).to_owned(), format!("PEXPIRETIME {key}")]);
    let reads = reads.chain(["HPEXPIRETIME h FIELDS 3 p q r".to_owned()]);
    reads.map(|read| format!("{read}: {}", client.run(&read))).collect()
}

fn undo(node: &Process, flags: &str) -> String {
    let flags: Vec<&str> = flags.split(' ').collect();
    stdout_of(&dotted(&[&["undo", "--node", &node.address], &flags[..]].concat()))
}

fn with_users(node: &Process) -> [Client; 3] {
    let mut admin = node.client();
    assert_eq!(admin.call(&["DOT.BUCKET", "SET", "", "HISTORY", "1d"]), "OK");
    run_all(&mut admin, "ACL SETUSER one on >secret ~* +@all; ACL SETUSER two on >secret ~* +@all");
    [admin, logged_in(node, "one"), logged_in(node, "two")]
}

/// The users `one` and `two` are undone in turn, and then the second undo is. `two` makes only the writes that read nothing.
fn check_against_replay(node: &Process, seeds: std::ops::Range<u64>) {
    let replay_node = in_memory(&[]);
    let mut replay = replay_node.client();
    let mut clients = with_users(node);
    for seed in seeds {
        let rng = &mut Rng::with_seed(seed);
        let types = [(); 2].map(|()| TYPES[rng.usize(..TYPES.len())]);
        let mut log = Vec::new();
        for number in 1..=rng.usize(2..25) {
            let (user, (_, blind, reading, _)) = (rng.usize(..3), types[rng.usize(..2)]);
            let templates = Vec::from_iter(if user == 1 && rng.bool() { reading } else { blind }.split("; "));
            let template = if rng.u8(..25) == 0 { "FLUSHDB" } else { templates[rng.usize(..templates.len())] };
            let command = fill(template, number, rng);
            clients[user].run(&command);
            log.push((user, command));
        }
        let mut check = |step: &str, users: &[usize], clients: &mut [Client; 3]| {
            replay.run("FLUSHDB");
            log.iter().filter(|(user, _)| users.contains(user)).for_each(|(_, command)| drop(replay.run(command)));
            assert_eq!(contents(&mut clients[0]), contents(&mut replay), "seed {seed}, {step}: {log:?}");
        };
        let undo_all = |client: &mut Client, options: &str| {
            let each = TYPES.iter().map(|(key, ..)| client.run(&format!("DOT.UNDO {key} 0 9999999999999 {options}")));
            each.map(|count| count.parse::<u64>().expect(&count)).sum::<u64>()
        };
        undo_all(&mut clients[0], "USER one");
        check("without one", &[0, 2], &mut clients);
        assert_eq!(undo_all(&mut clients[0], "USER one"), 0, "seed {seed}");
        undo_all(&mut clients[1], "USER two");
        check("without both", &[0], &mut clients);
        undo_all(&mut clients[0], "USER one UNDOS");
        check("with two again", &[0, 2], &mut clients);
        assert_eq!(undo_all(&mut clients[0], "USER one UNDOS"), 0, "seed {seed}");

        run_all(&mut clients[0], "FLUSHDB");
        TYPES.iter().for_each(|(key, ..)| drop(clients[0].run(&format!("DOT.FORGET {key}"))));
    }
}

#[test]
fn undo_equals_a_replay_without_the_undone_commands() {
    check_against_replay(&in_memory(&[]), seeds::range(200));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn undo_equals_a_replay_through_any_node_of_a_cluster() {
    let data = tempfile::tempdir().unwrap();
    let mut nodes = three_nodes(data.path());
    until_synced(&nodes.each_ref());
    check_against_replay(&nodes[1], seeds::range(40));
    nodes[0].kill();
    check_against_replay(&nodes[2], seeds::range(40));
}

#[test]
fn sketch_comes_back_in_a_cluster() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes(data.path());
    let [mut app, mut deploy, _] = with_users(&nodes[1]);
    for mistake in ["DEL p", "PFADD p z", "SET p text", "FLUSHDB"] {
        run_all(&mut app, "DEL p; DOT.FORGET p; PFADD p x; PFADD p y");
        run_all(&mut deploy, mistake);
        run_all(&mut app, "DOT.UNDO p 0 9999999999999 USER one");
        assert_eq!(app.run("PFCOUNT p"), "2", "{mistake}");
        assert_eq!(app.run_all("PFADD p w; PFCOUNT p"), "1; 3", "{mistake}");
        assert_eq!(app.run_all("DEL p; DOT.RESTORE p 2; PFCOUNT p"), "1; OK; 3", "{mistake}");
    }
}

#[test]
fn later_ttl_of_a_field_stays_and_keeps_no_undone_value() {
    let node = in_memory(&[]);
    let [mut app, mut deploy, _] = with_users(&node);
    run_all(&mut app, "HSET h f good n 1");
    run_all(&mut deploy, "HSET h f bad new 1; HINCRBY h n 5");
    run_all(&mut app, "HPEXPIREAT h 9000000000000 FIELDS 3 f n new");
    assert!(!undo(&node, "--since 10m --user one --yes").contains("written again"));
    assert_eq!(app.run_all("HGET h f; HGET h n; HLEN h"), "good; 1; 2");
    assert_eq!(app.run("HPEXPIRETIME h FIELDS 2 f n"), "9000000000000\n9000000000000");
}

#[test]
fn other_clients_go_on_during_a_flush() {
    const KEYS: usize = 20_000;
    let node = in_memory(&["--workers", "1"]);
    let [mut app, mut deploy, _] = with_users(&node);
    app.pipeline(&Vec::from_iter((0..KEYS).map(|n| vec!["SET".to_owned(), n.to_string(), "v".to_owned()])));
    let flush = std::thread::spawn(move || deploy.run_pipeline(&["FLUSHDB", "SET after 1", "DBSIZE"]));
    let sizes = Vec::from_iter(std::iter::from_fn(|| (!flush.is_finished()).then(|| app.run("DBSIZE"))));
    assert_eq!(flush.join().unwrap(), ["OK", "OK", "1"]);
    assert!(sizes.iter().any(|size| (2..KEYS).contains(&size.parse().unwrap())), "{sizes:?}");
}

#[test]
fn key_that_was_deleted_before_a_flush_comes_back_once_both_are_undone() {
    let node = in_memory(&[]);
    let [mut app, mut one, mut two] = with_users(&node);
    run_all(&mut app, "SET k v");
    run_all(&mut two, "DEL k");
    run_all(&mut one, "FLUSHDB");
    undo(&node, "--since 10m --user one --yes");
    assert_eq!(app.run("EXISTS k"), "0");
    undo(&node, "--since 10m --user two --yes");
    assert_eq!(app.run("GET k"), "v");
}

#[test]
fn flush_is_undone_after_further_writes_and_a_second_run_does_nothing() {
    let node = in_memory(&[]);
    let [mut app, mut deploy, _] = with_users(&node);
    app.pipeline(&Vec::from_iter((0..1_000).map(|n| vec!["SET".to_owned(), format!("price:{n}"), n.to_string()])));
    run_all(
        &mut app,
        "SET visits 10; XADD log 1-0 f a; XADD log 2-0 f b; XGROUP CREATE log g 0; XREADGROUP GROUP g c COUNT 1 STREAMS log >",
    );
    run_all(&mut app, "SELECT 3; SADD tags a; SELECT 0");
    run_all(&mut deploy, "FLUSHALL");
    assert_eq!(app.run("DBSIZE"), "0");
    run_all(&mut app, "SET price:7 later; INCR visits; SET new 1");

    let plan = undo(&node, "--since 10m --user one");
    assert!(plan.contains("plan: 1003 writes to take back in 1003 keys; 1 key was written again since"), "{plan}");
    assert!(plan.contains("nothing was changed") && app.run("DBSIZE") == "3", "{plan}");
    assert!(undo(&node, "--since 10m --user one --matching price:1* --yes").contains("taken back: 111 writes"));
    assert!(undo(&node, "--since 10m --user one --yes").contains("taken back: 892 writes"));
    assert!(undo(&node, "--since 10m --user one --yes").contains("nothing to take back"));
    assert_eq!(app.run_pipeline(&["DBSIZE", "MGET price:7 price:8 visits new"]), ["1003", "later\n8\n11\n1"]);
    assert_eq!(app.run("XREADGROUP GROUP g c STREAMS log >"), "log\n2-0\nf\nb");
    assert_eq!(app.run_pipeline(&["SELECT 3", "SMEMBERS tags"])[1], "a");
    assert!(error_of(&dotted(&["undo", "--since", "10", "--node", &node.address])).contains("expected an age"));
}

#[test]
fn key_comes_back_if_the_ttl_that_has_ended_it_is_undone() {
    let node = in_memory(&[]);
    let [mut app, mut deploy, _] = with_users(&node);
    run_all(&mut app, "HSET kept f v; SET ended v PX 300");
    run_all(&mut deploy, "PEXPIRE kept 1; DEL ended");
    std::thread::sleep(Duration::from_millis(400));
    undo(&node, "--since 1h --user one --yes");
    assert_eq!(app.run_pipeline(&["HGET kept f", "TTL kept", "EXISTS ended"]), ["v", "-1", "0"]);
}

/// Each row has the writes before, the one to undo and the later ones. The short TTLs pass before the undo.
#[test]
fn undo_of_a_write_of_a_ttl_equals_a_replay_after_that_has_passed() {
    let rows = [
        ("SET @ a PX 1500", "PERSIST @", "SET @ c KEEPTTL; PERSIST @"),
        ("SET @ a PX 1500", "PERSIST @", "GETEX @ PERSIST"),
        ("SET @ a PX 1500", "PERSIST @", "SET @ c KEEPTTL"),
        ("SET @ a PX 1500", "DEL @", "GETDEL @; APPEND @ z"),
        ("RPUSH @ a; PEXPIRE @ 1500", "PERSIST @", "LPOP @; RPUSH @ new"),
        ("SET @ a PXAT 9000000000000", "PEXPIRE @ 1500", "SET @ c KEEPTTL"),
        ("SET @ 1 PXAT 9000000000000", "PEXPIRE @ 1500", "INCR @"),
        ("HSET @ f a g b", "HPEXPIRE @ 1500 FIELDS 1 f", "HSETEX @ KEEPTTL FIELDS 1 f c"),
        ("HSET @ f a g b", "HPEXPIRE @ 1500 FIELDS 1 f", "HSET @ g c"),
    ];
    let node = in_memory(&[]);
    let [mut app, mut deploy, _] = with_users(&node);
    for (row, (before, undone, later)) in rows.into_iter().enumerate() {
        let [key, replayed] = [format!("k{row}"), format!("replayed{row}")];
        let on = |key: &str, commands: &str| commands.replace('@', key);
        run_all(&mut app, &on(&key, before));
        run_all(&mut deploy, &on(&key, undone));
        run_all(&mut app, &[on(&key, later), on(&replayed, before), on(&replayed, later)].join("; "));
    }
    std::thread::sleep(Duration::from_millis(1_600));
    undo(&node, "--since 1h --user one --yes");
    for (row, commands) in rows.into_iter().enumerate() {
        let reads = "GET @; LRANGE @ 0 -1; HGET @ f; HTTL @ FIELDS 1 f; PEXPIRETIME @";
        let [undone, replayed] = ["k", "replayed"].map(|key| app.run_all(&reads.replace('@', &format!("{key}{row}"))));
        assert_eq!(undone, replayed, "{commands:?}");
    }
}

#[test]
fn undo_in_a_document_keeps_the_later_edits_of_other_places() {
    let node = in_memory(&[]);
    let [mut app, mut deploy, _] = with_users(&node);
    run_all(&mut app, r#"JSON.SET d $ {"a":1,"b":1,"list":[1,2]}"#);
    run_all(&mut deploy, "JSON.SET d $.a 2; JSON.DEL d $.b; JSON.ARRAPPEND d $.list 3");
    run_all(&mut app, "JSON.SET d $.c 3; JSON.ARRINSERT d $.list 0 0");
    undo(&node, "--since 1h --user one --yes");
    let value = |client: &mut Client| serde_json::from_str::<serde_json::Value>(&client.run("JSON.GET d")).unwrap();
    assert_eq!(value(&mut app), serde_json::json!({"a": 1, "b": 1, "c": 3, "list": [0, 1, 2]}));
    let first_edit = entries(&mut app, "d").into_iter().rfind(|entry| entry["user"] == "one").unwrap();
    assert_eq!(app.call(&["DOT.RESTORE", "d", first_edit["id"].as_str().unwrap()]), "OK");
    assert_eq!(value(&mut app), serde_json::json!({"a": 1, "b": 1, "list": [1, 2]}));
}
