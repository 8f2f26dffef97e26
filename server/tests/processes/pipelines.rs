//! Pipelines keep their order in a cluster, whichever of their commands take the fast path, and on whichever workers.
//! On a single node, their commands share syncs.

use std::collections::HashMap;

use fastrand::Rng;

use crate::support::{Client, Http, Process, three_nodes_with, until_synced};

/// Sends random commands on a client's own keys, and compares each reply with a model.
fn check_pipelines(client: &mut Client, seed: u64) {
    let (mut rng, mut model) = (Rng::with_seed(seed), HashMap::<String, i64>::new());
    for _ in 0..30 {
        let mut step = |_| {
            let key = format!("{seed}:{}", rng.u8(..12));
            let (number, old) = (rng.i64(..1_000).rem_euclid(1_000), model.get(&key).copied());
            let text = |value: Option<i64>| value.map_or_else(|| "(nil)".to_owned(), |value| value.to_string());
            let sum = Some(old.unwrap_or(0) + 1);
            let (command, reply, new) = match rng.u8(..10) {
                0 | 1 => (format!("SET {key} {number}"), "OK".to_owned(), Some(number)),
                2 => (format!("DOT.WITH STRICT SET {key} {number}"), "OK".to_owned(), Some(number)),
                3 => (format!("INCR {key}"), text(sum), sum),
                4 => (format!("GETSET {key} {number}"), text(old), Some(number)),
                5 => (format!("DEL {key}"), text(Some(old.is_some().into())), None),
                6 => (format!("DOT.WITH R 3 GET {key}"), text(old), old),
                _ => (format!("GET {key}"), text(old), old),
            };
            match new {
                Some(value) => model.insert(key, value),
                None => model.remove(&key),
            };
            (command, reply)
        };
        let (commands, expected): (Vec<_>, Vec<_>) = (0..40).map(&mut step).unzip();
        let replies = client.run_pipeline(&Vec::from_iter(commands.iter().map(String::as_str)));
        assert_eq!(replies, expected, "{commands:?}");
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn pipelines_keep_their_order_on_nodes_with_different_numbers_of_workers() {
    let data = tempfile::tempdir().unwrap();
    let serve = |workers: &str, more: &[&str]| {
        Process::serve(
            &data.path().join(workers),
            &[&["--workers", workers, "--durability", "interval"], more].concat(),
        )
    };
    let first = serve("1", &[]);
    let [second, third] = ["2", "3"].map(|workers| serve(workers, &["--join", &first.peer_address()]));
    let nodes = [&first, &second, &third];
    for node in nodes {
        node.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("serving\n1024").count() == 3);
    }
    until_synced(&nodes);
    std::thread::scope(|scope| {
        for (seed, node) in nodes.into_iter().cycle().take(6).enumerate() {
            let mut client = node.client();
            scope.spawn(move || check_pipelines(&mut client, seed as u64));
        }
    });
    let mut client = third.client();
    assert_eq!(client.run_pipeline(&["SET last 1", "WAIT 2 0"]), ["OK", "2"]);
    nodes.iter().for_each(|node| assert!(!node.log().contains("ERROR"), "{}", node.log()));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn pipelined_cross_slot_calls_on_the_general_route_share_syncs() {
    let data = tempfile::tempdir().unwrap();
    let node = Process::serve(
        data.path(),
        &[&crate::device_sync::HTTP[..], &["--workers", "1", "--durability", "always"]].concat(),
    );
    let mut client = node.client();
    assert_eq!(client.run("DOT.WITH W 1"), "OK");
    assert_eq!(client.run_pipeline(&["MSET a 1 b 2"; 300]), ["OK"; 300]);
    let metrics = Http::of(&node).get("/metrics");
    let syncs =
        metrics.text().lines().find_map(|line| line.strip_prefix("dotted_sync_duration_seconds_count ")).unwrap();
    assert!(syncs.parse::<u32>().unwrap() < 300, "{syncs} syncs");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn pipelined_reads_of_a_busy_key_never_go_back() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes_with(data.path(), &["--spread-keys", "--durability", "interval", "--timeout-ms", "20000"]);
    until_synced(&nodes.each_ref());
    nodes[0].client().run("DOT.WITH W 3 INCR n");
    // Reads that are suddenly slow are hedged.
    nodes[0].client().run("DOT.FAULT DELAY 15");
    std::thread::scope(|scope| {
        let readers = nodes.each_ref().map(|node| {
            let mut client = node.client();
            scope.spawn(move || {
                for read in ["DOT.WITH STRICT MONOTONIC GET n", "GET n", "MGET n", "GETRANGE n 0 -1"].repeat(5) {
                    let replies = client.run_pipeline(&[read; 20]);
                    assert!(replies.iter().map(|reply| reply.parse::<u64>().expect(reply)).is_sorted(), "{replies:?}");
                }
            })
        });
        let mut writers = nodes.each_ref().map(Process::client);
        while !readers.iter().all(|reader| reader.is_finished()) {
            writers.iter_mut().for_each(|writer| _ = writer.run("DOT.WITH W 1 INCR n"));
        }
    });
}

/// No other node answers, so a command that waits for an earlier one's reply would keep the last from starting.
#[test]
#[ignore = "long: needs an optimized server"]
fn pipelined_commands_start_without_waiting_for_replies_and_a_message_follows_its_write() {
    let data = tempfile::tempdir().unwrap();
    let nodes = three_nodes_with(data.path(), &["--spread-keys", "--durability", "interval"]);
    until_synced(&nodes.each_ref());
    let [mut client, mut observer, mut subscriber] = [(); 3].map(|()| nodes[0].client());
    subscriber.run("SUBSCRIBE news");
    assert_eq!(client.run("CONFIG SET cross-slot-transactions 1 notify-keyspace-events Ex"), "OK");
    let pipeline = "HGETALL {a}h; HSET {a}h f v; PUBLISH news written; HSCAN {a}h 0; XRANGE {a}s - +; XADD {a}s * f v; DOT.GET {a}k; \
        MSET {a}k 1 b 2; MGET {a}k b; RENAME {a}k {a}l; SINTER {a}x {a}y; SUNIONSTORE {a}z {a}x; MULTI; DEL {a}l {a}z; EXEC; \
        MULTI; PUBLISH news whole; SET g 1; EXEC; MULTI; SET h 1; PUBLISH news split; SET i 1; EXEC; \
        COPY c d; SINTER e f; CLIENT SETNAME last";
    let commands: Vec<Vec<&str>> = pipeline.split("; ").map(|line| line.split(' ').collect()).collect();
    nodes[1..].iter().for_each(|node| node.signal("STOP"));
    client.send(&commands.iter().flat_map(|words| crate::support::request(words)).collect::<Vec<u8>>());
    observer.until("CLIENT LIST", |list| list.contains("name=last"));
    observer.run("PUBLISH news started");
    nodes[1..].iter().for_each(|node| node.signal("CONT"));
    let replies = Vec::from_iter(commands.iter().map(|_| client.receive()));
    assert!(replies.iter().all(|reply| !reply.is_error()));
    assert_eq!([replies[18].text(), replies[23].text()], ["1\nOK", "OK\n1\nOK"]);
    assert_eq!([(); 4].map(|()| subscriber.receive().items()[2].text()), ["started", "written", "whole", "split"]);
}
