//! Zones: placement, local coordination, sessions across zones, lag, and the demo with regions.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use crate::support::{
    Client, Process, chained_nodes, dotted, error_of, sibling_values, stdout_of, three_free_ports, until_synced,
    values_of,
};

/// Starts a node for each name, in the zone that its first letter names, and waits until all serve their partitions.
fn cluster<const N: usize>(data: &Path, names: [&str; N], flags: &[&str]) -> [Process; N] {
    chained_nodes(data, names, |name| {
        // A seed that does not answer must not keep a node from joining.
        let dead_seed = if name == names[0] { vec![] } else { vec!["--join", "127.0.0.1:1"] };
        [&["--zone", &name[..1], "--locality", "zone"][..], flags, &dead_seed[..]].concat()
    })
}

/// The first letters of the owners in a reply with a receipt.
fn zones_in_receipt(reply: &str) -> String {
    let owners = reply.lines().skip_while(|line| *line != "owners").skip(1).take_while(|line| *line != "stand-ins");
    owners.map(|name| &name[..1]).collect()
}

#[test]
#[ignore = "long: needs an optimized server"]
fn two_zones_keep_two_replicas_each_and_survive_the_loss_of_one_zone() {
    let data = tempfile::tempdir().unwrap();
    let [e1, e2, e3, mut w1, mut w2] =
        cluster(data.path(), ["e1", "e2", "e3", "w1", "w2"], &["--replicas-per-zone", "2", "--spread-keys"]);
    let (mut east, mut west) = ([&e1, &e2, &e3].map(Process::client), w2.client());
    for key in 0..50 {
        let explained = west.run(&format!("DOT.EXPLAIN k{key}"));
        let mut zones: Vec<&str> = values_of(&explained, "node").iter().map(|name| &name[..1]).collect();
        zones.sort_unstable();
        assert_eq!(zones, ["e", "e", "w", "w"], "{explained}");
        assert_eq!(zones_in_receipt(&east[key % 3].run(&format!("DOT.WITH RECEIPT SET k{key} v"))), "ee");
        assert_eq!(east[(key + 1) % 3].run(&format!("SET hot {key}")), "OK");
    }
    assert_eq!(sibling_values(&east[0].run("DOT.GET hot")), ["49"]);
    assert_eq!(east[0].run_all("INCR n; WAIT 3 5000"), "1; 3");
    assert_eq!(west.run("INCR n"), "2");

    let ports = |nodes: &[&Process]| nodes.iter().map(|it| it.address[10..].to_owned()).collect::<BTreeSet<_>>();
    let given = |client: &mut Client| {
        client.run("CONFIG SET announce-cluster 1");
        values_of(&client.run("CLUSTER SLOTS"), "127.0.0.1").into_iter().map(str::to_owned).collect()
    };
    assert_eq!((ports(&[&w1, &w2]), ports(&[&e1, &e2, &e3])), (given(&mut west), given(&mut east[0])));
    assert_eq!(west.run_all("CONFIG SET locality CLUSTER; CONFIG GET locality"), "OK; locality cluster");
    assert_eq!(ports(&[&e1, &e2, &e3, &w1, &w2]), given(&mut west));
    assert_eq!(zones_in_receipt(&west.run("DOT.WITH RECEIPT SET k v")).len(), 3);
    assert_eq!(zones_in_receipt(&west.run("DOT.WITH LOCALITY ZONE RECEIPT SET k v")), "ww");
    assert!(east[0].run("DOT.WITH W 3 SET k v").starts_with("ERR the key has 2 owners in this zone"));

    w1.signal("STOP");
    w2.signal("STOP");
    for n in 0..200 {
        assert_eq!(east[n % 3].run_all(&format!("DOT.WITH TIMEOUT 1000 INCR c{n}; GET c{n}")), "1; 1");
    }
    w1.kill();
    w2.kill();
    east[0].until("DOT.STATUS", |status| {
        values_of(status, "health")[0].starts_with("fair: 2 members do not answer: this zone")
    });
    assert_eq!(east[1].run("DOT.WITH STRICT GET k7"), "v");
    assert!(east[0].run("DOT.WITH LOCALITY CLUSTER STRICT GET k7").starts_with("NOQUORUM"));
    stdout_of(&dotted(&["status", "--ready", "--node", &e1.address]));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn zone_and_cluster_locality_sessions_and_lag_work_with_a_300_ms_round_trip() {
    let data = tempfile::tempdir().unwrap();
    let nodes = cluster(data.path(), ["a", "b", "c"], &["--zone-delay-ms", "150"]);
    let [mut a, mut b, mut c] = nodes.each_ref().map(Process::client);
    assert_eq!(a.run("DOT.BUCKET SET lock: LOCALITY CLUSTER"), "OK");
    for client in [&mut b, &mut c] {
        client.until("DOT.BUCKET GET lock:1", |bucket| bucket.contains("LOCALITY\ncluster"));
    }
    let mut race = |key: &str| {
        let mut clients = [&mut a, &mut b, &mut c];
        clients.iter_mut().for_each(|client| client.send(format!("SETNX {key} v\r\n").as_bytes()));
        clients.map(|client| client.receive_text()).iter().filter(|reply| *reply == "1").count()
    };
    assert_eq!(race("lock:1"), 1);

    // A slow link delays neither local commands nor, for good, a session that moves.
    assert_eq!(c.run("DOT.FAULT DELAY 400"), "OK");
    assert_eq!(a.run_all("DOT.WITH TIMEOUT 400 SET plain v; GET plain"), "OK; v");
    assert_eq!(c.run("DOT.FAULT HEAL"), "OK");
    a.run("DOT.SESSION");
    assert_eq!(a.run_all("DOT.FAULT DROP 100; SET profile new; DOT.FAULT HEAL"), "OK; OK; OK");
    b.call(&["DOT.SESSION", &a.run("DOT.SESSION")]);
    assert_eq!(b.run("GET profile"), "new");
    assert_eq!(a.run_all("SET k v; WAIT 2 5000"), "OK; 2");

    assert_eq!(a.run_all("DOT.FAULT CUT c; INCR visits"), "OK; 1");
    assert_eq!(c.run("INCR visits"), "1");
    let lags =
        |status: &str| values_of(status, "lag-seconds").iter().map(|it| it.parse().unwrap()).collect::<Vec<f64>>();
    let status = a.until("DOT.STATUS", |status| lags(status)[2] > 2.0 && lags(status)[1] == 0.0);
    assert!(matches!(values_of(&status, "lag-bytes")[..], ["0", "0", bytes] if bytes != "0"), "{status}");
    assert_eq!(a.run("DOT.FAULT HEAL"), "OK");
    b.until("GET visits", |visits| visits == "2");
    a.until("DOT.STATUS", |status| lags(status) == [0.0; 3]);
    until_synced(&nodes.each_ref());

    let (file, copy) = (data.path().join("backup"), crate::support::in_memory(&[]));
    stdout_of(&dotted(&["backup", "--node", &nodes[0].address, file.to_str().unwrap()]));
    stdout_of(&dotted(&["restore", "--node", &copy.address, file.to_str().unwrap()]));
    assert_eq!(copy.client().run("DOT.BUCKET LIST"), a.run("DOT.BUCKET LIST"));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn restarted_node_keeps_its_zone_and_is_not_ready_until_it_reaches_a_member() {
    let data = tempfile::tempdir().unwrap();
    for mut node in cluster(data.path(), ["a", "b"], &[]) {
        node.terminate();
        node.wait();
    }
    let a = Process::serve(&data.path().join("a"), &["--locality", "zone"]);
    assert_eq!(a.client().run("CONFIG GET zone"), "zone\na");
    stdout_of(&dotted(&["status", "--alive", "--node", &a.address]));
    assert!(error_of(&dotted(&["status", "--ready", "--node", &a.address])).contains("too few reachable owners"));
    let b = Process::serve(&data.path().join("b"), &["--join", &format!("127.0.0.1:1,{}", a.peer_address())]);
    until_synced(&[&a, &b]);
    stdout_of(&dotted(&["status", "--ready", "--node", &a.address]));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn invalid_zone_locality_and_join_values_are_refused_and_seed_lists_parse() {
    let serve = |flags: &[&str]| dotted(&[&["serve", "--print-config"], flags].concat());
    assert!(error_of(&serve(&["--zone", ""])).contains("1 to 64 bytes"));
    assert!(error_of(&serve(&["--zone", "a\nb"])).contains("control characters"));
    assert!(error_of(&serve(&["--locality", "near"])).contains("cluster, zone"));
    assert!(error_of(&serve(&["--join", "a:1,b"])).contains("the port is missing"));
    let file = tempfile::NamedTempFile::new().unwrap();
    for text in ["join = [\"a:1\", \"b:2\"]", "join = \"a:1,b:2\"", "join a:1,b:2"] {
        std::fs::write(&file, text).unwrap();
        assert!(
            stdout_of(&serve(&["--config", file.path().to_str().unwrap()])).contains("join = \"a:1,b:2\""),
            "{text}"
        );
    }
    let node = crate::support::in_memory(&[]);
    assert_eq!(node.client().run("DOT.WITH LOCALITY near GET k"), "ERR LOCALITY takes ZONE or CLUSTER");
    assert!(node.client().run("CONFIG SET locality near").ends_with("cluster, zone"));
    assert_eq!(node.client().run_all("CONFIG SET locality zone; INCR n"), "OK; 1");
}

#[test]
#[ignore = "scenarios: needs Chromium and playwright"]
fn demo_page_with_regions_shows_lag_and_isolates_a_zone() {
    let (data, port) = (tempfile::tempdir().unwrap(), three_free_ports());
    let _demo = crate::quick_start_netsplit::start(data.path(), port, &["--regions"]);
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/page/regions.py");
    stdout_of(&Command::new("python3").args([script, &(port + 1_000).to_string()]).output().expect("python3 runs"));
}

#[test]
#[ignore = "long: needs an optimized server"]
fn restarted_owner_serves_no_stale_data_while_the_other_zone_is_down() {
    let data = tempfile::tempdir().unwrap();
    let [e1, mut e2, mut w1, mut w2] = cluster(data.path(), ["e1", "e2", "w1", "w2"], &["--replicas-per-zone", "2"]);
    let (mut east, mut count) = (e1.client(), 0);
    let mut round = |east: &mut Client| {
        count += 1;
        (0..40).for_each(|key| assert_eq!(east.run(&format!("INCR k{key}")), count.to_string(), "k{key}"));
    };
    w1.kill();
    w2.kill();
    for _ in 0..3 {
        e2.kill();
        east.until("DOT.LAYOUT SHOW", |it| it.matches("alive\n1").count() == 1);
        assert_eq!(east.run("CONFIG SET strict-quorum 1"), "OK");
        assert!(error_of(&dotted(&["status", "--ready", "--node", &e1.address])).contains("not ready: "));
        assert_eq!(east.run("CONFIG SET strict-quorum 0"), "OK");
        (0..5).for_each(|_| round(&mut east));
        let flags = ["--locality", "zone", "--workers", "1", "--join", &e1.peer_address()];
        e2 = std::thread::scope(|scope| {
            let started = scope.spawn(|| {
                let node = Process::serve(&data.path().join("e2"), &flags);
                node.client().run("PING");
                node
            });
            while !started.is_finished() {
                round(&mut east);
            }
            started.join().unwrap()
        });
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn first_replicas_per_zone_flag_sets_the_cluster_value_and_later_ones_are_ignored() {
    let data = tempfile::tempdir().unwrap();
    let [e1, _e2, _w1, mut w2] = cluster(data.path(), ["e1", "e2", "w1", "w2"], &[]);
    w2.kill();
    let restart = |replicas| {
        Process::serve(&data.path().join("w2"), &["--replicas-per-zone", replicas, "--join", &e1.peer_address()])
    };
    w2 = restart("2");
    e1.client().until("DOT.LAYOUT SHOW", |it| values_of(it, "replicas").first() == Some(&"4"));
    w2.kill();
    restart("1").until_logged("--replicas-per-zone 1 has no effect");
}
