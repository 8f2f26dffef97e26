//! After a netsplit of real nodes and further traffic, the keys, their history and the report account for every write.

use fastrand::Rng;
use serde_json::{Value, json};

use super::{entries, kept_values, run_all, until};
use crate::support::{Client, Restartable, dotted, logged_in, stdout_of, until_synced};

const SESSIONS: usize = 40;

fn split(cluster: &Restartable) {
    run_all(&mut cluster.nodes[1].client(), "DOT.FAULT CUT a");
    for (node, alive) in cluster.nodes.iter().zip([1, 2, 2]) {
        until("the netsplit is noticed", || node.client().info("alive").split(',').count() == alive);
    }
}

/// Returns the values that a key shows, hides or has in its history.
fn accounted(client: &mut Client, key: &str) -> Vec<String> {
    let live = [format!("DOT.GET {key}"), format!("DOT.GET {key} FIELD f")].map(|read| client.run(&read)).join("\n");
    live.lines().map(str::to_owned).chain(kept_values(client, key)).collect()
}

#[test]
#[ignore = "long: needs an optimized server"]
fn every_acknowledged_write_of_a_netsplit_is_live_read_or_in_history_and_the_report_counts_it() {
    let mut cluster = Restartable::start(&[]);
    let mut clients = cluster.nodes.each_ref().map(|node| node.client());
    let rng = &mut Rng::with_seed(seeds::range(1).start);
    run_all(&mut clients[0], "SET order:id 1000; SADD cart:1 a");
    until_synced(&cluster.nodes.each_ref());
    split(&cluster);
    let key = |number: usize| format!("session:{number}");
    let write = |client: &mut Client, number: usize, value: &str| match number % 2 {
        0 => run_all(client, &format!("SET {} {value}", key(number))),
        _ => run_all(client, &format!("HSET {} f {value}", key(number))),
    };
    for number in 0..SESSIONS {
        let first = rng.usize(..2);
        [first, 1 - first].into_iter().for_each(|side| write(&mut clients[side], number, &format!("side{side}")));
    }
    (0..38).for_each(|_| drop(clients[0].run("INCR order:id")));
    (0..50).for_each(|_| drop(clients[1].run("INCR order:id")));
    run_all(&mut clients[0], "DEL cart:1");
    run_all(&mut clients[1], "SADD cart:1 b");
    assert!(clients[0].run("SETNX lock 1").starts_with("NOQUORUM"));
    run_all(&mut cluster.nodes[1].client(), "DOT.FAULT HEAL");
    until_synced(&cluster.nodes.each_ref());

    // Each session but the first is read and overwritten a few times.
    let mut read = vec![Vec::new(); SESSIONS];
    for number in (1..SESSIONS).chain((0..200).map(|_| rng.usize(1..SESSIONS))) {
        let client = &mut clients[read[number].len() % 3];
        read[number].push(client.run(&format!(
            "{} {}{}",
            ["GET", "HGET"][number % 2],
            key(number),
            ["", " f"][number % 2]
        )));
        write(client, number, "later");
    }
    for (number, read) in read.iter().enumerate() {
        let found = [accounted(&mut clients[number % 3], &key(number)), read.clone()].concat();
        assert!(["side0", "side1"].iter().all(|value| found.iter().any(|it| it == value)), "{number}: {found:?}");
    }

    cluster.nodes[0].until_logged("`dotted report` says");
    let netsplit = |cluster: &Restartable, at: usize| {
        let report: Value = serde_json::from_str(&cluster.nodes[at].client().run("DOT.REPORT JSON")).unwrap();
        let all = report["netsplits"].as_array().unwrap().iter();
        all.rev().find(|it| it["title"].as_str().unwrap().ends_with("a | b c")).cloned().unwrap_or_default()
    };
    let expected = json!([
        ["cart:*", ["1 key deleted on one side and added to on the other"]],
        ["order:*", ["order:id was incremented on both sides: the numbers 1001 to 1038 were given twice"]],
        [
            "session:*",
            ["40 keys in conflict: 1 with siblings still; 39 overwritten since, with the hidden value in history"]
        ],
    ]);
    let patterns = |netsplit: &Value| {
        let all = netsplit["patterns"].as_array().cloned().unwrap_or_default();
        Value::from_iter(all.iter().map(|it| json!([it["pattern"], it["lines"]])))
    };
    // The merges are recorded once a second.
    std::thread::sleep(std::time::Duration::from_secs(3));
    assert_eq!(patterns(&netsplit(&cluster, 1)), expected);
    let sides = netsplit(&cluster, 1)["sides"].clone();
    assert!(sides[0]["writes"].as_u64() >= Some(79) && sides[0]["refused"] == 1, "{sides}");
    assert!(sides[1]["writes"].as_u64() >= Some(91) && sides[1]["refused"] == 0, "{sides}");

    (0..3).for_each(|at| cluster.restart(at));
    assert_eq!(patterns(&netsplit(&cluster, 2)), expected);
    // The restarts are no netsplit.
    assert_eq!(cluster.nodes[0].client().run("DOT.REPORT").matches("netsplit 2").count(), 1);
    assert!(stdout_of(&dotted(&["report", "--node", &cluster.nodes[0].address])).contains("1001 to 1038"));
    run_all(&mut cluster.nodes[0].client(), "ACL SETUSER ann on >secret ~cart:* +@all");
    let report = logged_in(&cluster.nodes[0], "ann").run("DOT.REPORT");
    assert!(report.contains("cart:*") && !report.contains("order:") && !report.contains("session:"), "{report}");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn document_deleted_beside_an_edit_on_the_other_side_is_kept_whole() {
    let cluster = Restartable::start(&[]);
    let mut clients = cluster.nodes.each_ref().map(|node| node.client());
    run_all(&mut clients[0], r#"JSON.SET one $ {"a":1}; JSON.SET other $ {"a":1}; JSON.SET seen $ {"a":1}"#);
    until_synced(&cluster.nodes.each_ref());
    split(&cluster);
    run_all(&mut clients[0], "DEL one seen; JSON.SET other $.b 2");
    run_all(&mut clients[1], "DEL other; JSON.SET one $.b 2");
    run_all(&mut cluster.nodes[1].client(), "DOT.FAULT HEAL");
    for key in ["one", "other"] {
        until(key, || !entries(&mut clients[2], key).is_empty());
        assert!(clients[0].run(&format!("DOT.GET {key}")).contains(r#"{"a":1,"b":2}"#));
        assert_eq!(clients[0].run(&format!("DOT.RESTORE {key} 2")), "OK");
        assert_eq!(clients[1].run(&format!("JSON.GET {key}")), r#"{"a":1,"b":2}"#);
    }
    assert!(entries(&mut clients[2], "seen").is_empty());
}

#[test]
#[ignore = "long: needs an optimized server"]
fn hidden_value_of_a_document_is_kept_whichever_command_displaces_it() {
    let replacing = [
        "JSON.SET k $.a 3",
        r#"JSON.SET k $ {"a":3}"#,
        r#"JSON.MERGE k $ {"a":3}"#,
        "JSON.MSET k $.a 3",
        "SET k 3",
        "RENAME k elsewhere",
        "COPY other k REPLACE",
        r#"EVAL return(redis.call('JSON.SET',KEYS[1],'$.a','3')) 1 k"#,
    ];
    let deleting = ["JSON.DEL k $.a", "JSON.DEL k", "DEL k"];
    let keeping = ["JSON.SET k $.b 3", "DOT.RESOLVE k PICK 1 PATH $.a", r#"JSON.SET k $.a "hidden""#];
    let commands = [&replacing[..], &deleting, &keeping].concat();
    let cluster = Restartable::start(&[]);
    let mut clients = cluster.nodes.each_ref().map(|node| node.client());
    let set_all = |client: &mut Client, rest: &str| {
        (0..commands.len()).for_each(|at| run_all(client, &format!("JSON.SET doc:{at} {rest}")));
    };
    run_all(&mut clients[0], "JSON.SET other $ {}");
    set_all(&mut clients[0], r#"$ {"a":0}"#);
    until_synced(&cluster.nodes.each_ref());
    split(&cluster);
    set_all(&mut clients[0], r#"$.a "hidden""#);
    std::thread::sleep(std::time::Duration::from_millis(10));
    set_all(&mut clients[1], r#"$.a "shown""#);
    run_all(&mut clients[1], "DOT.FAULT HEAL");
    until_synced(&cluster.nodes.each_ref());
    until("the report has the conflicts", || clients[2].run("DOT.REPORT").contains("14 keys in conflict"));

    for (at, command) in commands.iter().enumerate() {
        let (client, key) = (&mut clients[at % 3], format!("doc:{at}"));
        let words = command.split(' ').map(|word| if word == "k" { &key } else { word });
        run_all(client, &Vec::from_iter(words).join(" "));
        let causes: Vec<Value> = entries(client, &key).iter().map(|entry| entry["cause"].clone()).collect();
        let expected = match command {
            _ if replacing.contains(command) => (json!(["replaced"]), json!([r#""hidden""#])),
            _ if deleting.contains(command) => (json!(["deleted"]), json!([])),
            _ => (json!([]), json!([])),
        };
        assert_eq!((json!(causes), json!(kept_values(client, &key))), expected, "{command}");
    }
    assert!(clients[0].run("DOT.HISTORY doc:0").contains(r#"$.a = "hidden""#));
    assert_eq!(clients[1].run_all("DOT.RESTORE doc:0 2; JSON.GET doc:0"), r#"OK; {"a":"hidden"}"#);
    assert_eq!(clients[2].run_all("DOT.RESTORE doc:0 2; JSON.GET doc:0"), r#"OK; {"a":3}"#);
    assert!(clients[0].run("DOT.RESTORE doc:4 2").starts_with("ERR that value has no place"));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn undo_keeps_the_concurrent_writes_of_the_other_side_and_needs_a_majority() {
    let cluster = Restartable::start(&[]);
    run_all(
        &mut cluster.nodes[0].client(),
        "DOT.BUCKET SET k HISTORY 1d; ACL SETUSER deploy on >secret ~* +@all; SET k old; SET kn 10",
    );
    until_synced(&cluster.nodes.each_ref());
    let (mut deploy, mut app) = (logged_in(&cluster.nodes[0], "deploy"), cluster.nodes[1].client());
    split(&cluster);
    run_all(&mut app, "SET k good; INCRBY kn 5");
    run_all(&mut deploy, "SET k bad; INCRBY kn 100");
    assert!(deploy.run("DOT.UNDO k 0 9999999999999 USER deploy").starts_with("NOQUORUM"));
    run_all(&mut cluster.nodes[1].client(), "DOT.FAULT HEAL");
    until_synced(&cluster.nodes.each_ref());
    stdout_of(&dotted(&["undo", "--since", "1h", "--user", "deploy", "--yes", "--node", &cluster.nodes[2].address]));
    assert_eq!(app.run("MGET k kn"), "good\n15");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn sides_that_count_from_different_numbers_have_given_no_reply_twice() {
    let cluster = Restartable::start(&[]);
    let mut sides = [0, 1].map(|at| cluster.nodes[at].client());
    run_all(&mut sides[0], "SET id:{k}same 10; SET id:{k}set 10");
    until_synced(&cluster.nodes.each_ref());
    split(&cluster);
    run_all(&mut sides[1], "SET id:{k}set 1000");
    for side in &mut sides {
        run_all(side, "INCR id:{k}set; INCR id:{k}same");
    }
    run_all(&mut sides[1], "DOT.FAULT HEAL");
    sides[0].until("DOT.REPORT", |report| report.contains("same was incremented on both sides"));
    let report = sides[0].run("DOT.REPORT");
    assert!(!report.contains("set was incremented"), "{report}");
}

/// Each side increments before and after the undone writes of both, which set, remove or increment the number.
#[test]
#[ignore = "long: needs an optimized server"]
fn undo_of_a_set_keeps_every_increment_of_both_sides() {
    // An increment, the writes that are undone, and the read.
    const PLACES: [(&str, [&str; 3], &str); 2] = [
        ("INCRBY @ $", ["SET @ 1000", "DEL @", "INCRBY @ 100"], "GET @"),
        ("HINCRBY @ f $", ["HSET @ f 1000", "HDEL @ f", "HINCRBY @ f 100"], "HGET @ f"),
    ];
    let cluster = Restartable::start(&[]);
    let mut sides = [0, 1].map(|at| cluster.nodes[at].client());
    run_all(&mut sides[0], "DOT.BUCKET SET k HISTORY 1d; ACL SETUSER deploy on >secret ~* +@all");
    let mut keys = Vec::from_iter((0..96).map(|seed| (format!("k{seed}"), PLACES[seed % 2], 10)));
    for (key, (increment, ..), _) in &keys {
        run_all(&mut sides[0], &increment.replace('@', key).replace('$', "10"));
    }
    until_synced(&cluster.nodes.each_ref());
    let mut deploys = [0, 1].map(|at| logged_in(&cluster.nodes[at], "deploy"));
    split(&cluster);
    let rng = &mut Rng::with_seed(1);
    for (key, (increment, undone, _), sum) in &mut keys {
        for _ in 0..rng.usize(2..9) {
            let (writer, amount) = (rng.usize(..4), rng.u32(1..10));
            if let Some(side) = sides.get_mut(writer) {
                run_all(side, &increment.replace('@', key).replace('$', &amount.to_string()));
                *sum += amount;
            } else {
                run_all(&mut deploys[writer - 2], &undone[rng.usize(..3)].replace('@', key));
            }
        }
    }
    run_all(&mut sides[1], "DOT.FAULT HEAL");
    until_synced(&cluster.nodes.each_ref());
    stdout_of(&dotted(&["undo", "--since", "1h", "--user", "deploy", "--yes", "--node", &cluster.nodes[2].address]));
    for (key, (.., read), sum) in &keys {
        assert_eq!(sides[1].run(&read.replace('@', key)), sum.to_string(), "{key}");
    }
}
