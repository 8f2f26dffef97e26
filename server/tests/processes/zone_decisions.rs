//! With the locality `zone`, decisions are still made by the owners of all zones.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use crate::exactly_once::repeat;
use crate::support::{Process, Restartable, chained_nodes, until_synced, values_of};

/// Starts two zones of two owners, 30 ms apart. The zone with the casting vote comes first.
fn two_zones(data: &std::path::Path) -> [Process; 4] {
    let mut nodes = chained_nodes(data, ["e1", "e2", "w1", "w2"], |name| {
        vec!["--zone", &name[..1], "--locality", "zone", "--replicas-per-zone", "2", "--zone-delay-ms", "30"]
    });
    until_synced(&nodes.each_ref());
    if values_of(&nodes[0].client().run("DOT.EXPLAIN k"), "node")[0].starts_with('w') {
        nodes.rotate_left(2);
    }
    nodes
}

#[test]
#[ignore = "long: needs an optimized server"]
fn decisions_have_one_order_across_zones_and_keep_their_place_among_local_commands() {
    let data = tempfile::tempdir().unwrap();
    let nodes = two_zones(data.path());
    let mut clients = nodes.each_ref().map(Process::client);
    for round in 0..10 {
        clients.iter_mut().for_each(|client| client.send(format!("SETNX lock{round} v\r\n").as_bytes()));
        let replies = clients.each_mut().map(|client| client.receive_text());
        assert_eq!(replies.iter().filter(|reply| *reply == "1").count(), 1, "{replies:?}");
    }

    for (at, client) in clients.iter_mut().enumerate() {
        let commands = "RPUSH @ a b; LPOP @; LLEN @; DEL @; SET @ 1 NX; INCR @; WATCH @; GET @; MULTI; INCR @; EXEC; GET @; GETDEL @; EXISTS @";
        let commands = commands.replace('@', &format!("k{at}"));
        let expected = "2; a; 1; 1; OK; 2; OK; 2; OK; QUEUED; 3; 3; 3; 0";
        for _ in 0..2 {
            assert_eq!(client.run_all(&commands), expected, "at node {at}");
            assert_eq!(client.run_pipeline(&Vec::from_iter(commands.split("; "))).join("; "), expected, "at node {at}");
        }
    }
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn only_the_zone_with_the_casting_vote_decides_in_a_netsplit_unless_a_bucket_lets_each() {
    let data = tempfile::tempdir().unwrap();
    let nodes = two_zones(data.path());
    let [_, mut first, _, mut second] = nodes.each_ref().map(Process::client);
    assert_eq!(first.run("DOT.BUCKET SET local: EACHSIDE"), "OK");
    assert!(first.run("DOT.BUCKET SET strict: EACHSIDE CONDITIONAL").starts_with("ERR"));
    assert_eq!(first.run("DOT.BUCKET SET local:not: TIMEOUT 3000"), "OK");
    second.until("DOT.BUCKET LIST", |buckets| buckets.contains("EACHSIDE") && buckets.contains("local:not:"));
    assert_eq!(first.run("DOT.FAULT CUT e1 e2"), "OK");
    for node in &nodes {
        node.client().until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 2);
    }

    assert_eq!(first.run_all("SET lock first NX; WATCH lock; GET lock; UNWATCH"), "OK; OK; first; OK");
    for refused in ["SET lock second NX", "SET local:not:lock second NX", "MSETNX local:a 1 b 2"] {
        assert!(second.run(refused).contains("nothing was changed"), "{refused}");
    }
    for client in [&mut first, &mut second] {
        assert_eq!(client.run_all("INCR n; SET local:lock mine NX"), "1; OK");
        let replies = client.run_pipeline(&["RPUSH local:jobs a b", "LPOP local:jobs", "LPOP local:jobs"]);
        assert_eq!(replies, ["2", "a", "b"]);
    }
    nodes.iter().for_each(|node| _ = node.client().run("DOT.FAULT HEAL"));
    until_synced(&nodes.each_ref());
    assert_eq!(second.run_all("SET lock second NX; GET lock; GET n"), "(nil); first; 2");
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn retry_does_not_bring_back_what_another_zone_has_seen_and_removed() {
    let (cluster, links) = Restartable::with_links_in_zones(&["east", "east", "west"], &["--locality", "zone"]);
    let east: Vec<usize> = cluster.by_rank().into_iter().filter(|at| *at < 2).collect();
    let mut writer = cluster.nodes[east[1]].client();
    let mut west = cluster.nodes[2].client();
    assert_eq!(writer.run("HSET h other v"), "1");
    until_synced(&cluster.nodes.each_ref());
    links.silence(&[(east[0], east[1])]);
    writer.send(b"HSET h f v\r\n");
    west.until("HDEL h f", |removed| removed == "1");
    assert_eq!(writer.receive_text(), "1");
    std::thread::sleep(Duration::from_millis(300));
    links.silence(&[]);
    until_synced(&cluster.nodes.each_ref());
    assert_eq!(writer.run("HKEYS h"), "other");
}

#[test]
#[ignore = "long: restarts nodes or waits for timeouts"]
fn local_increments_take_effect_once_when_the_coordinator_of_their_zone_freezes_or_is_killed() {
    let data = tempfile::tempdir().unwrap();
    let names = ["e1", "e2", "e3", "w1", "w2", "w3"];
    let mut nodes = chained_nodes(data.path(), names, |name| {
        vec!["--zone", &name[..1], "--locality", "zone", "--replicas-per-zone", "3", "--zone-delay-ms", "20"]
    });
    until_synced(&nodes.each_ref());
    let explained = nodes[0].client().run("DOT.EXPLAIN k");
    let ranked = values_of(&explained, "node");
    let index_of = |name: &&str| names.iter().position(|it| it == name).unwrap();
    let first_of = |zone: &str| ranked.iter().find(|name| name.starts_with(zone)).map(index_of).unwrap();
    let [frozen, killed] = ["e", "w"].map(first_of);
    let others: Vec<usize> = (0..names.len()).filter(|at| ![frozen, killed].contains(at)).collect();

    let is_over = &AtomicBool::new(false);
    let counts: Vec<(String, usize)> = std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for at in &others {
            for (name, commands) in [("count", &["INCR @"][..]), ("mixed", &["RPUSH @:in x", "LPOP @:in", "INCR @"])] {
                let (client, key) = (nodes[*at].client(), format!("{name}{at}"));
                threads.push(scope.spawn(move || (key.clone(), repeat(client, commands, &key, is_over))));
            }
        }
        std::thread::sleep(Duration::from_millis(500));
        nodes[frozen].signal("STOP");
        std::thread::sleep(Duration::from_secs(3));
        nodes[frozen].signal("CONT");
        std::thread::sleep(Duration::from_secs(3));
        nodes[killed].kill();
        std::thread::sleep(Duration::from_secs(2));
        is_over.store(true, Relaxed);
        threads.into_iter().map(|thread| thread.join().expect("every reply is right")).collect()
    });
    for (key, count) in counts {
        for at in &others {
            nodes[*at].client().until(&format!("GET {key}"), |value| value == count.to_string());
        }
    }
}
