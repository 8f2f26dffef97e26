//! A rolling upgrade from each earlier release, while clients write through every node.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use super::{Release, current, released, serve, stop};
use crate::support::{Client, Process, dotted, error_of, three_free_ports, until_synced};

/// The writes of one client: a string, a member, an element, a script's field and an increment for each number.
fn commands(port: u16, n: usize) -> [Vec<String>; 5] {
    let script = "return redis.call('hset',KEYS[1],ARGV[1],1)";
    let words = |text: String| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
    [
        words(format!("SET key:{port}:{n} {n}")),
        words(format!("SADD set:{port} {n}")),
        words(format!("RPUSH list:{port} {n}")),
        ["EVAL", script, "1", &format!("hash:{port}"), &n.to_string()].map(str::to_owned).into(),
        words(format!("INCR count:{port}")),
    ]
}

/// Writes until it is told to stop, and connects again when its node restarts. Gives the numbers whose writes were all
/// acknowledged, and how many numbers it tried.
fn write_through(port: u16, progress: &AtomicUsize, is_over: &AtomicBool) -> (Vec<usize>, usize) {
    let (mut acknowledged, mut tried) = (Vec::new(), 0);
    while !is_over.load(Relaxed) {
        let Ok(mut client) = Client::try_connect(("127.0.0.1", port)) else {
            std::thread::sleep(Duration::from_millis(20));
            continue;
        };
        let mut succeeds = |command: &Vec<String>| client.try_call_frame(command).is_ok_and(|reply| !reply.is_error());
        while !is_over.load(Relaxed) {
            tried += 1;
            if !commands(port, tried).iter().all(&mut succeeds) {
                break;
            }
            acknowledged.push(tried);
            progress.fetch_add(1, Relaxed);
            std::thread::sleep(Duration::from_millis(10));
        }
    }
    (acknowledged, tried)
}

/// Stops the clients when the upgrade ends, also by a panic.
struct StopOnDrop<'f>(&'f AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

#[test]
#[ignore = "releases: needs their builds"]
fn a_rolling_upgrade_from_0_1_loses_no_acknowledged_write() {
    upgrade_under_load(Release::V0_1);
}

#[test]
#[ignore = "releases: needs their builds"]
fn a_rolling_upgrade_from_0_2_loses_no_acknowledged_write() {
    upgrade_under_load(Release::V0_2);
}

#[test]
#[ignore = "releases: needs their builds"]
fn a_rolling_upgrade_from_0_3_loses_no_acknowledged_write() {
    upgrade_under_load(Release::V0_3);
}

#[test]
#[ignore = "releases: needs their builds"]
fn a_rolling_upgrade_from_0_4_loses_no_acknowledged_write() {
    upgrade_under_load(Release::V0_4);
}

#[test]
#[ignore = "releases: needs their builds"]
fn a_rolling_upgrade_from_0_5_loses_no_acknowledged_write() {
    upgrade_under_load(Release::V0_5);
}

#[expect(clippy::unwrap_used, reason = "a test fails where it unwraps")]
fn upgrade_under_load(release: Release) {
    let (data, first) = (tempfile::tempdir().unwrap(), three_free_ports());
    let start = |binary: &Path, port: u16| {
        let (listen, join) = (format!("127.0.0.1:{port}"), format!("127.0.0.1:{}", first + 10_000));
        let flags = ["--listen", &listen, "--join", &join];
        serve(binary, &data.path().join(port.to_string()), &flags[..if port == first { 2 } else { 4 }])
    };
    let ports = [first, first + 1, first + 2];
    let mut nodes = ports.map(|port| start(&release.program("dotted"), port));
    until_synced(&nodes.each_ref());
    let (progress, is_over, long) = (ports.map(|_| AtomicUsize::new(0)), AtomicBool::new(false), "m".repeat(100_000));
    let written = std::thread::scope(|scope| {
        let (progress, is_over, over) = (&progress, &is_over, StopOnDrop(&is_over));
        let clients = [0, 1, 2].map(|at| scope.spawn(move || write_through(ports[at], &progress[at], is_over)));
        let until_all_have_written = |nodes: &[Process; 3]| {
            for (node, count) in nodes.iter().zip(progress) {
                let mut client = node.client();
                client.until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 3);
                let wanted = count.load(Relaxed) + 30;
                client.until("PING", |_| count.load(Relaxed) >= wanted);
            }
        };
        for at in 0..3 {
            until_all_have_written(&nodes);
            if at > 0 && release == Release::V0_1 {
                let reply = nodes[0].client().call(&["SADD", "long", &long]);
                assert!(reply.ends_with("upgrade it first"), "{reply}");
                let backup = data.path().join("backup");
                let why = error_of(&dotted(&[
                    "backup",
                    backup.to_str().unwrap(),
                    "--node",
                    &nodes[0].address,
                    "--matching",
                    "count:*",
                ]));
                assert!(backup.exists() && why.contains("--accept-losses"), "{why}");
            }
            stop(&mut nodes[at]);
            nodes[at] = start(current(), ports[at]);
        }
        until_all_have_written(&nodes);
        drop(over);
        clients.map(|client| client.join().unwrap())
    });
    until_synced(&nodes.each_ref());
    for mut client in nodes.each_ref().map(Process::client) {
        for (port, (acknowledged, tried)) in ports.iter().zip(&written) {
            let keys: Vec<String> = acknowledged.iter().map(|n| format!("key:{port}:{n}")).collect();
            for read in [
                format!("MGET {}", keys.join(" ")),
                format!("SMEMBERS set:{port}"),
                format!("LRANGE list:{port} 0 -1"),
                format!("HKEYS hash:{port}"),
            ] {
                let found: Vec<usize> = client.run(&read).lines().filter_map(|line| line.parse().ok()).collect();
                assert!(acknowledged.iter().all(|n| found.iter().filter(|it| *it == n).count() == 1), "{read:.30}");
            }
            let count: usize = client.run(&format!("GET count:{port}")).parse().unwrap();
            assert!((acknowledged.len()..=*tried).contains(&count), "{count} of {} to {tried}", acknowledged.len());
        }
    }
    assert_eq!(nodes[0].client().call(&["SADD", "long", &long]), "1");
    assert_eq!(nodes[0].client().info("one_slot"), "0", "an upgrade moves no key");
}

#[test]
#[ignore = "releases: needs their builds"]
fn ttl_set_by_this_release_survives_an_append_on_0_1() {
    let data = tempfile::tempdir().unwrap();
    let old = serve(&released(), &data.path().join("old"), &["--name", "old"]);
    let new = Process::serve(&data.path().join("new"), &["--name", "new", "--join", &old.peer_address()]);
    until_synced(&[&old, &new]);
    let (mut at_old, mut at_new) = (old.client(), new.client());
    (0..30).for_each(|n| assert_eq!(at_new.run(&format!("SET k{n} v EXAT 4102444800")), "OK"));
    at_old.run("DOT.FAULT CUT old");
    at_old.until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 1);
    (0..30).for_each(|n| assert_eq!(at_old.run(&format!("APPEND k{n} x")), "2"));
    at_old.run("DOT.FAULT HEAL");
    at_new.run("DOT.FAULT HEAL");
    until_synced(&[&old, &new]);
    (0..30).for_each(|n| assert_eq!(at_new.run(&format!("EXPIRETIME k{n}")), "4102444800"));
}

#[test]
#[ignore = "releases: needs their builds"]
fn features_that_0_1_cannot_store_are_refused_while_it_is_a_member() {
    let data = tempfile::tempdir().unwrap();
    let old = serve(&released(), &data.path().join("old"), &["--name", "old"]);
    let new = Process::serve(&data.path().join("new"), &["--name", "new", "--join", &old.peer_address()]);
    until_synced(&[&old, &new]);
    let (mut at_old, mut at_new) = (old.client(), new.client());
    for n in 0..30 {
        assert_eq!(at_new.run_all(&format!("XADD x{n} 1-1 f v; XADD x{n} MAXLEN 1 2-1 f v; XLEN x{n}")), "1-1; 2-1; 1");
        assert_eq!(at_old.run(&format!("XLEN x{n}")), "1");
        for command in [format!("XSETID x{n} 5-1"), format!("HSETEX h{n} EX 9 FIELDS 1 f v"), format!("MOVE x{n} 1")] {
            assert!(at_new.run(&command).starts_with("ERR "), "{command}");
        }
    }
    for command in ["SELECT 1", "DOT.BUCKET SET jobs: ONESLOT"] {
        assert!(at_new.run(command).ends_with("upgrade it first"), "{command}");
    }
    assert_eq!(at_new.run_all("DBSIZE; FLUSHDB; DBSIZE"), "30; OK; 0");
}

#[test]
#[ignore = "releases: needs their builds"]
fn field_ttls_documents_and_databases_read_the_same_at_a_node_of_0_2() {
    check_mixed_reads(Release::V0_2);
}

#[test]
#[ignore = "releases: needs their builds"]
fn field_ttls_documents_and_databases_read_the_same_at_a_node_of_0_3() {
    check_mixed_reads(Release::V0_3);
}

#[expect(clippy::unwrap_used, reason = "a test fails where it unwraps")]
fn check_mixed_reads(release: Release) {
    let data = tempfile::tempdir().unwrap();
    let old = serve(&release.program("dotted"), &data.path().join("old"), &["--name", "old"]);
    let new = Process::serve(&data.path().join("new"), &["--name", "new", "--join", &old.peer_address()]);
    until_synced(&[&old, &new]);
    let mut clients = [old.client(), new.client()];
    clients.iter_mut().for_each(|client| assert_eq!(client.run_all("SELECT 2; DOT.WITH W 2"), "OK; OK"));
    for n in 0..30 {
        let writes = format!(
            "HINCRBY h{n} kept 1; HEXPIREAT h{n} 4102444800 FIELDS 1 kept; HINCRBY h{n} kept 1; \
             HSETEX h{n} PX 1 FIELDS 1 renewed 5; JSON.SET j{n} $ [1]; HINCRBY h{n} renewed 1"
        );
        let (before, last) = writes.rsplit_once("; ").unwrap();
        clients[n % 2].run_all(before);
        std::thread::sleep(Duration::from_millis(5));
        assert_eq!(clients[n % 2].run(last), "1");
    }
    // Each node coordinates every key once it is alone.
    for (client, name) in clients.iter_mut().zip(["old", "new"]) {
        client.run(&format!("DOT.FAULT CUT {name}"));
        client.until("DOT.LAYOUT SHOW", |shown| shown.matches("alive\n1").count() == 1);
        for n in 0..30 {
            let reads = format!("HGETALL h{n}; HEXPIRETIME h{n} FIELDS 2 kept renewed; JSON.GET j{n}");
            assert_eq!(client.run_all(&reads), "kept 2 renewed 1; 4102444800 -1; [1]", "at {name}");
        }
    }
}

#[test]
#[ignore = "releases: needs their builds"]
fn devices_and_nodes_sync_with_those_of_0_4() {
    super::release_0_2::check_mixed_sync(Release::V0_4);
}
