//! The collections of the Rust client.
#![expect(clippy::unwrap_used, reason = "a test fails where it unwraps")]

use std::path::Path;

use client::{Client, Collection, CollectionEvent, DeviceError, Options, ProblemKind, Status, json};

use crate::device_sync::{HTTP, TIMEOUT, until, url};
use crate::quotas::metric;
use crate::support::{Process, dotted, in_memory, stdout_of, three_nodes_with};

fn with_feed(retention: &str, flags: &[&str]) -> Process {
    let node = in_memory(&[&HTTP[..], flags].concat());
    assert_eq!(node.client().run(&format!("DOT.BUCKET SET n: FEED {retention}")), "OK");
    node
}

fn open(directory: &Path, options: Options, prefix: &str) -> (Client, Collection) {
    let client = Client::open(directory, options).unwrap();
    let collection = client.collection(prefix).unwrap();
    (client, collection)
}

fn pulls(node: &Process) -> u64 {
    let stats = node.client().run("INFO commandstats");
    stats.split("dot.pull:calls=").nth(1).map_or(0, |rest| rest.split(',').next().unwrap().parse().unwrap())
}

#[test]
fn new_device_gets_every_document_and_a_reconnection_only_those_that_changed() {
    let (data, node) = (tempfile::tempdir().unwrap(), with_feed("1h", &[]));
    let mut redis = node.client();
    (0..30).for_each(|n| _ = redis.run(&format!("JSON.SET n:{{a}}{n} $ {n}")));
    redis.run_all("SET n:{a}text 1; JSON.SET n:{b}0 $ 0");
    let (client, notes) = open(data.path(), Options::new([url(&node)]), "n:{a}");
    notes.wait_synced(TIMEOUT).unwrap();
    assert_eq!((notes.keys().len(), notes.get("n:{a}7").unwrap(), pulls(&node) <= 60), (30, Some(json!(7)), true));
    let events = notes.subscribe();
    redis.run_all("JSON.SET n:{a}live $ 1; DEL n:{a}0");
    until(|| notes.keys().contains(&"n:{a}live".to_owned()) && notes.keys().len() == 30);
    notes.wait_synced(TIMEOUT).unwrap();
    let events: Vec<_> = events.try_iter().collect();
    assert!(events.contains(&CollectionEvent::Removed("n:{a}0".into())), "{events:?}");
    assert!(events.contains(&CollectionEvent::Changed("n:{a}live".into())), "{events:?}");
    drop((client, notes));

    redis.run_all("JSON.SET n:{a}1 $ 100; DEL n:{a}2; JSON.SET n:{a}2 $ 200; SET n:{a}3 text");
    let (client, notes) = open(data.path(), Options::new([url(&node)]).offline(), "n:{a}");
    assert_eq!(
        (notes.keys().len(), notes.get("n:{a}1").unwrap(), notes.status()),
        (30, Some(json!(1)), Status::Offline)
    );
    let before = pulls(&node);
    client.set_online(true);
    notes.wait_synced(TIMEOUT).unwrap();
    let values = ["1", "2", "3"].map(|name| notes.get(&format!("n:{{a}}{name}")).unwrap());
    assert_eq!(values, [Some(json!(100)), Some(json!(200)), None]);
    assert!(pulls(&node) - before < 15);
}

#[test]
fn documents_are_created_and_deleted_offline_and_a_deletion_spares_a_later_document() {
    let (data, node) = (tempfile::tempdir().unwrap(), with_feed("1h", &[]));
    let mut redis = node.client();
    redis.run_all("JSON.SET n:old $ 1; JSON.SET n:again $ 1");
    let (client, notes) = open(data.path(), Options::new([url(&node)]), "n:");
    notes.wait_synced(TIMEOUT).unwrap();
    drop((client, notes));
    let (client, notes) = open(data.path(), Options::new([url(&node)]).offline(), "n:");
    let [kept, brief] = [1, 2].map(|n| notes.create(|note| note.key("n").set(n)).unwrap());
    [&brief, "n:old", "n:again"].iter().for_each(|key| notes.delete(key).unwrap());
    assert_eq!((notes.keys(), notes.delete("other").is_err()), (vec![kept.clone()], true));
    assert_eq!(client.document("n:old").unwrap().edit(|note| note.set(2)), Err(DeviceError::Deleted));
    assert_eq!(client.unsent().unwrap().len(), 4);
    drop((client, notes));
    redis.run_all("DEL n:again; JSON.SET n:again $ 2");
    let (client, notes) = open(data.path(), Options::new([url(&node)]), "n:");
    notes.wait_synced(TIMEOUT).unwrap();
    assert_eq!(redis.run_all(&format!("DBSIZE; JSON.GET {kept}; JSON.GET n:again")), r#"2; {"n":1}; 2"#);
    assert_eq!((notes.keys().len(), notes.get("n:again").unwrap()), (2, Some(json!(2))));
    assert!(client.unsent().unwrap().is_empty());
}

#[test]
#[ignore = "long: needs an optimized server"]
fn created_document_wins_against_the_initial_values_of_another_device() {
    let data = tempfile::tempdir().unwrap();
    let node = with_feed("1h", &[]);
    let (_laptop, notes) = open(&data.path().join("laptop"), Options::new([url(&node)]), "n:");
    let (phone, _) = open(&data.path().join("phone"), Options::new([url(&node)]).offline(), "n:");
    // Among initial values a hash would choose the winner, so one document is not enough.
    let mut opened = Vec::new();
    for number in 0..12 {
        let key = notes.create(|note| note.set(json!({"title": number, "lines": [number]}))).unwrap();
        let note = phone.document(&key).unwrap();
        note.initialize(|note| note.set(json!({"title": "Untitled", "lines": []}))).unwrap();
        note.edit(|note| note.key("read").set(true)).unwrap();
        opened.push(note);
    }
    notes.wait_synced(TIMEOUT).unwrap();
    phone.set_online(true);
    for (number, note) in opened.iter().enumerate() {
        note.wait_synced(TIMEOUT).unwrap();
        assert_eq!(note.value(), json!({"title": number, "lines": [number], "read": true}));
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn device_that_was_away_for_longer_than_the_retention_finds_what_was_deleted() {
    let (data, node) = (tempfile::tempdir().unwrap(), with_feed("1s", &[]));
    let mut redis = node.client();
    redis.run_all("JSON.SET n:{a}1 $ 1; JSON.SET n:{a}2 $ 2");
    open(data.path(), Options::new([url(&node)]), "n:{a}").1.wait_synced(TIMEOUT).unwrap();
    let cursor = redis.call_frame(&["DOT.CHANGES", "n:{a}", "$"]).items()[0].text();
    redis.run("DEL n:{a}1");
    redis.until(&format!("DOT.CHANGES n:{{a}} {cursor}"), |reply| reply.contains("RESET"));
    let (_client, notes) = open(data.path(), Options::new([url(&node)]), "n:{a}");
    notes.wait_synced(TIMEOUT).unwrap();
    assert_eq!(notes.keys(), ["n:{a}2"]);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn token_limits_a_collection_and_a_wider_one_gets_the_rest() {
    let data = tempfile::tempdir().unwrap();
    let keys = data.path().join("keys").to_str().unwrap().to_owned();
    std::fs::write(&keys, "s".repeat(32)).unwrap();
    let node = with_feed("1h", &["--sync-keys", &keys]);
    node.client().run_all("JSON.SET n:a1 $ 1; JSON.SET n:b1 $ 1; JSON.SET n:c1 $ 1");
    let open_with = |flags: &[&str], prefix| {
        let token = stdout_of(&dotted(&[&["token", "--sync-keys", &keys], flags].concat())).trim().to_owned();
        open(&data.path().join("device"), Options::new([url(&node)]).token(move || Ok(token.clone())), prefix)
    };
    for (flags, expected) in [
        (&["--read", "n:a", "--write", "n:b"][..], &["n:a1", "n:b1"][..]),
        (&["--read", "n:"], &["n:a1", "n:b1", "n:c1"]),
        (&["--read", "n:c"], &["n:c1"]),
    ] {
        let (_client, notes) = open_with(flags, "n:");
        notes.wait_synced(TIMEOUT).unwrap();
        assert_eq!(notes.keys(), expected);
    }
    let fails = |notes: &Collection, kind| matches!(notes.status(), Status::Failed(problem) if problem.kind == kind);
    let (client, notes) = open_with(&["--read", "n:c", "--read", "x:"], "n:");
    let (forbidden, without_feed) = (client.collection("n:a").unwrap(), client.collection("x:").unwrap());
    until(|| fails(&forbidden, ProblemKind::Forbidden) && fails(&without_feed, ProblemKind::Invalid));
    notes.delete("n:c1").unwrap();
    let document = client.document("n:c1").unwrap();
    crate::device_sync::until_failed(&document, ProblemKind::Forbidden);
    assert_eq!(node.client().run("DBSIZE"), "3");
    document.reset().unwrap();
    until(|| notes.keys() == ["n:c1"]);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn idle_collections_without_a_hash_tag_read_nothing_for_the_edits_of_others_and_fit_a_small_quota() {
    const USERS: usize = 20;
    // The positions of a collection that is reading count for 256 KB.
    let node = with_feed("1h", &["--max-document-bytes", "100000", "--sync-user-buffer-bytes", "1000000"]);
    let (data, mut redis) = (tempfile::tempdir().unwrap(), node.client());
    let client = Client::open(data.path(), Options::new([url(&node)])).unwrap();
    let follow = |user| {
        let notes = client.collection(&format!("n:{user}:")).unwrap();
        notes.wait_synced(TIMEOUT).unwrap();
        notes
    };
    let all: Vec<Collection> = (0..USERS).map(follow).collect();
    let before = metric(&node, "feed_reads_total");
    for n in 0..10 {
        redis.run(&format!("JSON.SET n:7:{n} $ {n}"));
        until(|| all[7].keys().len() == n + 1);
    }
    let reads = metric(&node, "feed_reads_total") - before;
    assert!((10..=10 * USERS as u64 / 3).contains(&reads), "{reads} reads");
    assert!(all.iter().enumerate().all(|(user, notes)| notes.keys().is_empty() == (user != 7)));

    redis.run_all("FLUSHALL; JSON.SET n:3:after $ 1");
    until(|| all[7].keys().is_empty() && all[3].keys() == ["n:3:after"]);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn collections_without_a_hash_tag_miss_nothing_while_they_come_and_go_and_a_node_is_down() {
    let data = tempfile::tempdir().unwrap();
    let [a, b, mut c] = three_nodes_with(data.path(), &HTTP);
    let mut redis = b.client();
    redis.run("DOT.BUCKET SET n: FEED 1h");
    // One prefix includes the other.
    let devices = [("wide", "n:a"), ("narrow", "n:a:")];
    let devices = devices.map(|(name, prefix)| open(&data.path().join(name), Options::new([url(&a)]), prefix));
    let mut expected = std::collections::BTreeSet::new();
    for round in 0..8 {
        let is_away = round % 2 == 1;
        devices[1].0.set_online(!is_away);
        if round == 4 {
            c.kill();
        }
        for n in 0..10 {
            redis.until(&format!("JSON.SET n:other:{round}:{n} $ 0"), |reply| reply == "OK");
            redis.until(&format!("JSON.SET n:a:{round}:{n} $ {n}"), |reply| reply == "OK");
            expected.insert(format!("n:a:{round}:{n}"));
        }
        redis.until(&format!("DEL {}", expected.pop_first().unwrap()), |reply| reply.parse::<u8>().is_ok());
        devices[1].0.set_online(true);
        until(|| devices.iter().all(|(_, notes)| notes.keys().iter().eq(&expected)));
    }
}
