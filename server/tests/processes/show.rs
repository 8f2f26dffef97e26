//! `DOT.SHOW`, and the channels of merges.

use serde_json::{Value, json};

use crate::support::{Client, Process, Restartable, in_memory, logged_in, three_nodes, until_synced};

/// Replaces what differs from run to run: each age with `AGE`, and each dot with `DOT`. It also drops the padding.
pub(crate) fn stable(text: &str) -> String {
    let is_dot = |word: &str| {
        let numbers = word.split_once('.').and_then(|(_, numbers)| numbers.split_once(':'));
        numbers
            .is_some_and(|(incarnation, counter)| incarnation.parse::<u32>().is_ok() && counter.parse::<u64>().is_ok())
    };
    let mut lines = Vec::new();
    for line in text.lines() {
        let mut words: Vec<&str> =
            line.split_whitespace().map(|word| if is_dot(word) { "DOT" } else { word }).collect();
        while let Some(at @ 2..) = words.iter().position(|word| ["ago", "ago;"].contains(word)) {
            words.splice(at - 2..=at, ["AGE"]);
        }
        // The id of an entry of the history.
        words.pop_if(|word| {
            word.len() == 13 && word.strip_prefix('h').is_some_and(|it| u64::from_str_radix(it, 16).is_ok())
        });
        lines.push(words.join(" "));
    }
    lines.join("\n")
}

fn show(client: &mut Client, arguments: &str) -> String {
    stable(&client.run(&format!("DOT.SHOW {arguments}")))
}

fn solo() -> Process {
    in_memory(&["--name", "a"])
}

#[test]
fn every_type_is_described_with_its_writer() {
    let node = solo();
    let mut client = node.client();
    client.run_all("SET s milk EX 5000; SET n 10; INCRBY n 6; SADD t x; HSET h f v; ZADD z 1.5 m; RPUSH l e");
    client.run_all("XADD x 1-1 f v; XDEL x 1-1; XADD x 1-2 f v; PFADD p e; HSETEX e EX 5000 FIELDS 1 f v; JSON.SET j $ {\"a\":[1]}");
    for (key, expected) in [
        ("none", "no such key"),
        ("s", "string; expires in 83 min\n\"milk\" via a, AGE DOT"),
        ("n", "counter 16 = 10 set via a, +6 via a"),
        ("t", "set with 1 member\n\"x\" via a, AGE DOT"),
        ("h", "hash with 1 field\nf \"v\" via a, AGE DOT"),
        ("z", "sorted set with 1 member\nm 1.5 via a, AGE DOT"),
        ("l", "list with 1 element\n0 \"e\" via a, AGE DOT"),
        ("x", "stream with 1 entry\n1-2 f v via a, AGE DOT"),
        ("p", "HyperLogLog\nsketch via a, AGE DOT"),
        ("e", "hash with 1 field\nf \"v\" (expires in 83 min) via a, AGE DOT"),
        ("j", "document\n{\"a\":[1]}"),
    ] {
        assert_eq!(show(&mut client, key), expected);
    }
}

#[test]
fn hint_of_each_kind_of_conflict_resolves_it() {
    let node = solo();
    let mut client = node.client();
    client.run_all("DOT.IMPORT h hash f old new; DOT.IMPORT z zset m 1 2; DOT.IMPORT l list e old new");
    client.run_all("DOT.SET s - milk; DOT.SET s - bread; SET both v; DOT.IMPORT both set m");
    let expected = "string with 2 siblings\n1 \"bread\" shown via a, AGE DOT\n2 \"milk\" hidden via a, AGE DOT\n\
        to keep one: DOT.RESOLVE s PICK 1";
    assert_eq!(show(&mut client, "s"), expected);
    assert!(
        show(&mut client, "both").starts_with("key with 2 types\n1 string \"v\" shown via a, AGE DOT\n2 set with 1")
    );
    for key in ["s", "h", "z", "l", "both"] {
        let text = show(&mut client, key);
        let (_, hint) = text.split_once("to keep one: ").unwrap_or_else(|| panic!("{text}"));
        assert!(!client.call_frame(&hint.split(' ').collect::<Vec<_>>()).is_error(), "{hint}");
        assert!(!show(&mut client, key).contains("hidden"), "{key}");
    }
}

#[test]
fn large_or_hostile_key_fits_a_screen_of_printable_text() {
    let node = solo();
    let mut client = node.client();
    let hostile = [&b"\r\n+OK\r\n\x1b[2J\xff\xe2\x80\xae"[..], &[b'x'; 300]].concat();
    let key = |name: &str| [name.as_bytes(), &hostile[..20]].concat();
    let mut commands = vec![vec![
        b"JSON.SET".to_vec(),
        key("json"),
        b"$".to_vec(),
        json!(["\u{9b}\u{202e}".repeat(500)]).to_string().into(),
    ]];
    for number in 0..1_500 {
        let name = [number.to_string().as_bytes(), &hostile].concat();
        for (kind, values) in [("set", 0), ("hash", 1 + number % 7), ("list", 1 + number % 2)] {
            let mut command = vec![b"DOT.IMPORT".to_vec(), key(kind), kind.into(), name.clone()];
            command.extend((0..values).map(|value| [&hostile[..], &[value as u8]].concat()));
            commands.push(command);
        }
        if number < 50 {
            commands.push(vec![b"DOT.SET".to_vec(), key("string"), b"-".to_vec(), name.clone()]);
            commands.push(vec![b"XADD".to_vec(), key("stream"), b"*".to_vec(), name.clone(), name]);
        }
    }
    client.pipeline(&commands);
    for kind in ["json", "set", "hash", "list", "string", "stream"] {
        for options in [vec![], vec![b"OWNERS".to_vec()]] {
            let reply = client.call_frame(&[vec![b"DOT.SHOW".to_vec(), key(kind)], options].concat());
            let lines: Vec<String> = reply.items().iter().map(|line| line.text()).collect();
            assert!((2..=24).contains(&lines.len()), "{lines:#?}");
            for line in &lines {
                assert!(line.chars().count() < 200, "{line}");
                assert!(!line.contains(|it: char| it.is_control() || it == '\u{202e}'), "{line:?}");
            }
        }
    }
    assert_eq!(
        client.call_frame(&[&b"DOT.SHOW"[..], &key("hash")]).items()[0].text(),
        "hash with 1500 fields and 1285 conflicts"
    );
}

#[test]
fn reply_is_status_lines_in_resp2_and_text_in_resp3() {
    let node = solo();
    let mut client = node.client();
    assert_eq!(client.call_frame(&["DOT.SHOW", "k"]).items()[0].kind(), '+');
    assert_eq!(client.transaction(&[vec!["INCR", "k"], vec!["DOT.SHOW", "k"]]), "1\ncounter 1 = +1 via a");
    assert!(
        client.transaction(&[vec!["DOT.SHOW", "k", "OWNERS"]]).contains("cannot be used in a script or a transaction")
    );
    client.call_frame(&["HELLO", "3"]);
    assert_eq!(client.call_frame(&["DOT.SHOW", "k"]).kind(), '=');
    assert_eq!(client.call_frame(&["DOT.SHOW", "k", "OWNERS"]).kind(), '=');
}

fn subscriber(mut client: Client, command: &str) -> Client {
    client.run(command);
    client
}

fn next_payload(subscriber: &mut Client) -> String {
    subscriber.receive().items().last().expect("a message has a payload").text()
}

/// Receives reports until one is of this key.
fn report_of(subscriber: &mut Client, key: &str) -> Value {
    loop {
        let report: Value = serde_json::from_str(&next_payload(subscriber)).expect("a report is JSON");
        if report["key"] == key {
            return report;
        }
    }
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn netsplit_shows_who_lacks_what_and_then_the_merges_to_those_who_may_read_them() {
    let data = tempfile::tempdir().unwrap();
    let [a, b, mut c] = three_nodes(data.path());
    let (mut at_a, mut at_b) = (a.client(), b.client());
    at_a.run_all("SET hits 10; SADD tags old; JSON.SET doc $ {\"title\":0}; JSON.SET calm $ {}");
    until_synced(&[&a, &b, &c]);
    c.kill();
    at_a.until("DOT.SHOW hits OWNERS", |text| text.ends_with("at c: unreachable"));

    // The nodes still reach each other, but nothing arrives for a while.
    at_a.run("DOT.FAULT CUT a");
    at_a.run_all("SET cart milk; INCR hits; SADD tags red; SET both v; JSON.SET doc $.title 1; JSON.SET calm $.a 1; SET secret 1");
    at_b.run_all("SET cart bread; INCRBY hits 5; SREM tags old; SADD both m; JSON.SET doc $.title 2; JSON.SET calm $.b 1; SET secret 2");
    assert_eq!(show(&mut at_a, "cart LOCAL"), "at a: string\n\"milk\" via a, AGE DOT");
    assert_eq!(show(&mut at_b, "cart LOCAL"), "at b: string\n\"bread\" via b, AGE DOT");

    at_b.run("ACL SETUSER app on >secret +@all &* ~cart");
    at_b.run("ACL SETUSER listener on >secret +@pubsub +ping &* ~*");
    let mut lines = subscriber(b.client(), "SUBSCRIBE __merges__");
    let mut own_lines = subscriber(logged_in(&b, "app"), "PSUBSCRIBE __merges__:*");
    let mut no_lines = subscriber(logged_in(&b, "listener"), "SUBSCRIBE __merges__");
    let [mut of_doc, mut of_calm, mut of_both] =
        ["doc", "calm", "both"].map(|key| subscriber(b.client(), &format!("SUBSCRIBE __dot__:merges:{key}")));
    assert!(logged_in(&b, "app").run("DOT.SHOW secret OWNERS").starts_with("NOPERM"));
    assert!(at_b.run("PUBLISH __dot__:merges forged").starts_with("ERR"));
    at_b.run("DOT.FAULT HEAL");

    let mut seen: Vec<String> = (0..7).map(|_| next_payload(&mut lines)).collect();
    seen.sort();
    let cart = "cart, merged from a: string with 2 siblings: \"bread\" shown via b; \"milk\" hidden via a";
    assert_eq!(
        seen[0],
        "both, merged from a: key with 2 types: string \"v\" shown via a; set with 1 member hidden via b"
    );
    assert_eq!(seen[1..3], ["calm, merged from a: document: {\"a\":1,\"b\":1}", cart]);
    assert!(
        seen[3].starts_with("doc, merged from a: document with 1 conflict: $.title has 2 siblings: "),
        "{}",
        seen[3]
    );
    assert!(seen[4].starts_with("hits, merged from a: counter 16 = 10 set via "), "{}", seen[4]);
    assert!(seen[4].ends_with(", +1 via a, +5 via b"), "{}", seen[4]);
    assert_eq!(seen[6], "tags, merged from a: set member \"red\" via a");
    assert_eq!(next_payload(&mut own_lines), cart);
    for restricted in [&mut own_lines, &mut no_lines] {
        assert_eq!(restricted.run("PING"), "pong\n");
    }

    let summary = |report: Value| (report["type"].clone(), report["siblings"].clone(), report["types"].clone());
    assert_eq!(summary(report_of(&mut of_doc, "doc")), (json!("ReJSON-RL"), json!([1, 2]), Value::Null));
    assert_eq!(summary(report_of(&mut of_calm, "calm")), (json!("ReJSON-RL"), json!([1, 1]), Value::Null));
    assert_eq!(summary(report_of(&mut of_both, "both")), (json!("string"), json!([1, 2]), json!(["string", "set"])));
    at_a.until("DOT.SHOW cart OWNERS", |text| text.matches("2 siblings").count() == 2 && !text.contains("lacks"));
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn conflict_of_types_that_plain_replication_brings_is_reported_and_a_replaced_type_is_not() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes(data.path());
    let mut client = nodes[0].client();
    client.run_all("SADD replaced m; SADD both m");
    until_synced(&nodes.each_ref());
    let explained = client.call_frame(&["DOT.EXPLAIN", "both"]);
    let follower = explained.items()[5].items()[1].text();
    let follower = &nodes[usize::from(follower.as_bytes()[0] - b'a')];
    let mut reports = subscriber(follower.client(), "SUBSCRIBE __dot__:merges");
    client.run_all("SET replaced v; DOT.IMPORT both hash f v");
    let report: Value = serde_json::from_str(&next_payload(&mut reports)).unwrap();
    assert_eq!((&report["key"], &report["siblings"]), (&json!("both"), &json!([1, 2])));
}

#[test]
#[ignore = "long: starts a cluster"]
fn write_that_keeps_an_earlier_one_of_its_node_is_no_merge() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes(data.path());
    let subscribers = nodes.each_ref().map(|node| subscriber(node.client(), "PSUBSCRIBE __dot__:merges:user:*"));
    let mut client = nodes[0].client();
    client.run_all("SET user:n 1; INCR user:n; INCRBYFLOAT user:n 0.5; ZADD user:z 1 m; ZINCRBY user:z 1 m");
    client.run_all("HSET user:h f 1; HINCRBY user:h f 1; HEXPIRE user:h 1000 FIELDS 1 f; HINCRBY user:h f 1");
    until_synced(&nodes.each_ref());
    for mut subscriber in subscribers {
        assert_eq!(subscriber.run("PING"), "pong\n");
    }
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn later_increments_of_a_counter_from_before_a_restart_are_no_merges() {
    let mut cluster = Restartable::start(&[]);
    let [coordinator, follower, _] = cluster.by_rank();
    cluster.nodes[coordinator].client().run_all("SET n 1; INCR n");
    cluster.restart(coordinator);
    until_synced(&cluster.nodes.each_ref());
    let mut reports = subscriber(cluster.nodes[follower].client(), "SUBSCRIBE __dot__:merges:n");
    let mut client = cluster.nodes[coordinator].client();
    (3..=30).for_each(|count| assert_eq!(client.run("DOT.WITH W 3 INCR n"), count.to_string()));
    let first = reports.run("PING");
    let replies = std::iter::once(first).chain(std::iter::repeat_with(|| reports.receive_text()));
    // The first of each coordinator is one, and so is any that anti-entropy brings.
    assert!(replies.take_while(|reply| reply != "pong\n").count() < 10);
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn owner_that_a_write_has_not_reached_lacks_it_and_still_has_the_one_before() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes(data.path());
    let mut clients = nodes.each_ref().map(Process::client);
    clients[0].run("DOT.FAULT DELAY 100");
    // Only the coordinator answers before the others have the write. On a slow machine they may have it when they are asked.
    let is_shown = (0..60).any(|round| {
        clients[round % 3].run_all("DOT.WITH W 3 SET k old; DOT.WITH W 1 SET k new");
        let text = show(&mut clients[(round + 1) % 3], "k OWNERS");
        text.contains("lacks DOT\nstill has ") && text.contains(", which another owner has replaced or removed")
    });
    assert!(is_shown);
}

#[test]
fn program_may_publish_to_a_channel_with_the_name_of_the_merges() {
    let node = solo();
    for channel in ["__merges__", "__merges__:k"] {
        let mut listener = subscriber(node.client(), &format!("SUBSCRIBE {channel}"));
        assert_eq!(node.client().run(&format!("PUBLISH {channel} hello")), "1");
        assert_eq!(next_payload(&mut listener), "hello");
    }
}
