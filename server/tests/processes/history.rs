//! The history of keys: what it keeps, who may read it, how it is bounded, and that it outlasts restarts, moves and backups.

mod devices;
mod netsplits;
mod undo;

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::support::{Client, Http, Process, basic, dotted, in_memory, logged_in, stdout_of};

fn run_all(client: &mut Client, commands: &str) {
    for command in commands.split("; ") {
        assert!(!client.call_frame(&Vec::from_iter(command.split(' '))).is_error(), "{command}");
    }
}

fn entries(client: &mut Client, key: &str) -> Vec<Value> {
    let listing: Value =
        serde_json::from_str(&client.run(&format!("DOT.HISTORY {key} COUNT 10000 JSON"))).expect("JSON");
    listing["entries"].as_array().expect("a list").clone()
}

/// Returns the words of the whole values in a key's history.
fn kept_values(client: &mut Client, key: &str) -> Vec<String> {
    let mut words = Vec::new();
    for entry in entries(client, key) {
        let whole = client.call_frame(&["DOT.HISTORY", key, "ENTRY", entry["id"].as_str().expect("an id")]);
        words.extend(
            whole.items().last().expect("values").items().iter().flat_map(|it| &it.items()[2..]).map(|it| it.text()),
        );
    }
    words
}

fn until(what: &str, mut is_done: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !is_done() {
        assert!(Instant::now() < deadline, "{what}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn restore_brings_back_an_unread_value_of_any_type_and_keeps_the_one_that_showed() {
    let node = in_memory(&[]);
    let mut client = node.client();
    for (conflict, write, read, restored, written) in [
        ("DOT.IMPORT k string  milk bread", "SET k eggs", "GET k", "milk", "eggs"),
        ("DOT.IMPORT k hash f milk bread", "HSET k f eggs", "HGET k f", "milk", "eggs"),
        ("DOT.IMPORT k zset m 1 2", "ZADD k 3 m", "ZSCORE k m", "1", "3"),
        ("DOT.IMPORT k list x milk bread", "LSET k 0 eggs", "LRANGE k 0 -1", "milk", "eggs"),
        ("SET k bread; DOT.IMPORT k hash f milk", "SET k eggs", "HGET k f", "milk", "WRONGTYPE"),
        ("JSON.SET k $ [1]; DOT.IMPORT k string  bread", "SET k eggs", "JSON.GET k", "[1]", "WRONGTYPE"),
    ] {
        run_all(&mut client, &format!("FLUSHDB; {conflict}; {write}"));
        assert_eq!(entries(&mut client, "k").len(), 1, "{conflict}");
        assert!(client.run("DOT.HISTORY k").ends_with("to bring one back: DOT.RESTORE k 2"));
        assert_eq!([client.run("DOT.RESTORE k 2"), client.run(read)], ["OK", restored], "{conflict}");
        assert_eq!(client.run("DOT.RESTORE k 2"), "OK");
        assert!(client.run(read).starts_with(written), "{conflict}");
    }
}

#[test]
fn deletion_keeps_no_value_and_a_resolution_no_entry() {
    let node = in_memory(&[]);
    let mut client = node.client();
    run_all(&mut client, "DOT.IMPORT seen string  milk bread; DOT.RESOLVE seen LWW; SET plain a; SET plain b");
    assert_eq!([entries(&mut client, "seen"), entries(&mut client, "plain")], [[] as [Value; 0], []]);
    run_all(&mut client, "DEL seen plain; DOT.IMPORT k string  milk bread; DEL k");
    assert_eq!(entries(&mut client, "k")[0]["cause"], "deleted");
    assert!(!client.run("DOT.HISTORYSCAN 0 NOTES").contains("milk"));
    assert!(client.run("DOT.RESTORE k 2").starts_with("ERR that value was deleted"));
    assert_eq!(client.run_pipeline(&["DBSIZE", "KEYS *", "EXISTS k"]), ["0", "", "0"]);
    assert_eq!([client.run("DOT.FORGET k"), client.run("DOT.FORGET k")], ["1", "0"]);
    for (bad, error) in [
        ("DOT.RESTORE k 2", "ERR no such entry"),
        ("DOT.RESTORE k 1", "ERR number 1"),
        ("DOT.HISTORY k COUNT 0", "ERR COUNT"),
    ] {
        assert!(client.run(bad).starts_with(error), "{bad}");
    }
}

#[test]
fn flush_erases_the_history_of_its_database_only() {
    let node = in_memory(&[]);
    let mut client = node.client();
    let overwrite = "DOT.IMPORT k string  milk bread; SET k eggs";
    run_all(&mut client, &format!("{overwrite}; DEL k; SELECT 1; {overwrite}; FLUSHDB"));
    assert!(entries(&mut client, "k").is_empty());
    run_all(&mut client, "SELECT 0");
    assert_eq!(kept_values(&mut client, "k"), ["milk"]);
    run_all(&mut client, "FLUSHALL");
    assert!(entries(&mut client, "k").is_empty());
}

#[test]
fn history_is_shown_only_to_those_who_may_read_its_key() {
    let node = in_memory(&["--http", "127.0.0.1:0"]);
    let mut admin = node.client();
    run_all(&mut admin, "ACL SETUSER ann on >secret %R~ann:* +@all");
    for key in ["ann:cart", "bob:cart"] {
        run_all(&mut admin, &format!("DOT.IMPORT {key} string  milk bread; SET {key} eggs"));
    }
    let mut ann = logged_in(&node, "ann");
    assert_eq!(kept_values(&mut ann, "ann:cart"), ["milk"]);
    for refused in ["DOT.HISTORY bob:cart", "DOT.RESTORE ann:cart 2", "DOT.FORGET ann:cart", "DOT.UNDO ann:cart 0 1"] {
        assert!(ann.run(refused).starts_with("NOPERM"), "{refused}");
    }
    for scan in ["DOT.HISTORYSCAN 0", "DOT.HISTORYSCAN 0 NOTES"] {
        assert!(ann.run(scan).contains("ann:cart") && !ann.run(scan).contains("bob:cart"));
    }
    let listed = stdout_of(&dotted(&["conflicts", "--node", &node.address]));
    assert!(listed.contains("keys with displaced values in their history: 2"), "{listed}");

    let http = Http::of(&node);
    assert_eq!(http.call("GET", "/history/bob:cart", &[("authorization", &basic("ann"))], b"").status, 403);
    let id = http.get("/history/bob:cart").json()["entries"][0]["id"].as_str().unwrap().to_owned();
    assert_eq!(http.get(&format!("/history/bob:cart?entry={id}")).json()["values"], json!([["string", "", "milk"]]));
    assert_eq!(http.post("/history/bob:cart", &json!({"restore": id})).json()["shown"], "\"milk\"");
    assert_eq!(http.call("DELETE", "/history/bob:cart", &[], b"").status, 204);
    assert_eq!(http.get("/history/bob:cart").json()["entries"], json!([]));
    assert_eq!(http.get("/report").json(), json!({"netsplits": [], "unreachable": []}));
}

#[test]
fn long_values_are_shown_where_they_differ() {
    let node = in_memory(&[]);
    let mut client = node.client();
    let [oslo, rome, bern] =
        ["Oslo", "Rome", "Bern"].map(|city| format!("{}{city}{}", "é".repeat(300), "x".repeat(300)));
    client.call(&["DOT.IMPORT", "k", "string", "", &oslo, &rome]);
    let shown = client.run("DOT.SHOW k");
    assert!(shown.contains("éOslo") && shown.contains("éRome") && shown.len() < 600, "{shown}");
    client.call(&["SET", "k", &bern]);
    let listed = client.run("DOT.HISTORY k");
    assert!(listed.contains("éOslo") && listed.contains("éBern"), "{listed}");
}

#[test]
fn history_outlasts_a_restart_a_move_of_its_key_and_a_backup() {
    let data = tempfile::tempdir().unwrap();
    let mut node = Process::serve(&data.path().join("a"), &[]);
    let writes = "DOT.BUCKET SET price: W 1 HISTORY 1d FEED 1h; SET price:1 old; SET price:1 new; DEL price:1";
    run_all(&mut node.client(), &format!("{writes}; SELECT 2; DOT.IMPORT cart string  milk bread; SET cart eggs"));
    node.kill();
    let node = Process::serve(&data.path().join("a"), &[]);
    let has_all = |node: &Process| {
        let mut client = node.client();
        let prices = kept_values(&mut client, "price:1");
        client.run("SELECT 2");
        prices == ["new", "old"] && kept_values(&mut client, "cart") == ["milk"]
    };
    assert!(has_all(&node));
    run_all(&mut node.client(), "DOT.BUCKET SET price: ONESLOT");
    until("the history follows its key", || has_all(&node));

    let file = data.path().join("backup").display().to_string();
    stdout_of(&dotted(&["backup", &file, "--node", &node.address]));
    let other = in_memory(&[]);
    stdout_of(&dotted(&["restore", &file, "--node", &other.address]));
    assert!(has_all(&other));
    assert_eq!(other.client().run("DOT.BUCKET LIST"), node.client().run("DOT.BUCKET LIST"));
}

#[test]
fn entries_end_with_the_retention_of_their_bucket() {
    let node = in_memory(&[]);
    let mut client = node.client();
    run_all(
        &mut client,
        "DOT.BUCKET SET short: HISTORY 1s; DOT.BUCKET SET long: HISTORY 1d; SET short:k a; SET long:k a",
    );
    until("the entry ends", || entries(&mut client, "short:k").is_empty());
    assert_eq!(entries(&mut client, "long:k").len(), 1);
    run_all(&mut client, "DOT.BUCKET UNSET long: HISTORY");
    until("the entry goes with the option", || entries(&mut client, "long:k").is_empty());
    assert!(!node.log().contains("before their time"));
}

#[test]
fn key_that_is_written_without_pause_loses_only_its_own_past() {
    let node = in_memory(&["--history-max-bytes", "256kb"]);
    let mut client = node.client();
    run_all(
        &mut client,
        "DOT.BUCKET SET k HISTORY 1d; SET kcold a; SET kcold b; DOT.IMPORT cart string  milk bread; SET cart eggs",
    );
    client.pipeline(&vec![vec!["SET", "khot", &"v".repeat(1_000)]; 3_000]);
    until("the history is bounded", || entries(&mut client, "khot").len() < 256);
    assert!(!entries(&mut client, "khot").is_empty());
    assert_eq!([kept_values(&mut client, "kcold"), kept_values(&mut client, "cart")], [["a"], ["milk"]]);
    node.until_logged("entries of history dropped before their time");
    let planned = dotted(&["undo", "--since", "1h", "--node", &node.address]);
    assert!(String::from_utf8_lossy(&planned.stderr).contains("has dropped some writes"));
}

#[test]
fn user_who_may_not_list_keys_gets_no_cursor_with_one() {
    let node = in_memory(&[]);
    run_all(&mut node.client(), "ACL SETUSER ann on >secret ~ann:* +dot.historyscan");
    assert!(logged_in(&node, "ann").run("DOT.HISTORYSCAN 0").starts_with("NOPERM"));
}

#[test]
fn full_node_drops_history_before_it_evicts_a_key_or_refuses_a_write() {
    for policy in ["noeviction", "allkeys-lru"] {
        let node = in_memory(&["--maxmemory", "8mb", "--maxmemory-policy", policy]);
        let mut client = node.client();
        run_all(&mut client, "DOT.BUCKET SET k HISTORY 1d");
        let value = "v".repeat(20_000);
        for number in 0..1_500 {
            assert_eq!(client.call(&["SET", &format!("k{}", number % 100), &value]), "OK", "{policy} {number}");
        }
        assert_eq!([client.run("DBSIZE"), client.info("evicted_keys")], ["100", "0"], "{policy}");
    }
}
