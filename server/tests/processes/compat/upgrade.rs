//! A rolling upgrade from 0.6.0, while clients write through every node.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use super::{Release, current, serve, stop};
use crate::support::{Client, Process, free_address, logged_in, three_free_ports, until_synced};

fn previous() -> PathBuf {
    Release::V0_6.program("dotted")
}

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
fn rolling_upgrade_loses_no_acknowledged_write() {
    let (data, first) = (tempfile::tempdir().unwrap(), three_free_ports());
    let start = |binary: &Path, port: u16| {
        let (listen, join) = (format!("127.0.0.1:{port}"), format!("127.0.0.1:{}", first + 10_000));
        let flags = ["--listen", &listen, "--join", &join];
        serve(binary, &data.path().join(port.to_string()), &flags[..if port == first { 2 } else { 4 }])
    };
    let ports = [first, first + 1, first + 2];
    let mut nodes = ports.map(|port| start(&previous(), port));
    until_synced(&nodes.each_ref());
    let progress = ports.map(|_| AtomicUsize::new(0));
    let is_over = AtomicBool::new(false);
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
    assert_eq!(nodes[0].client().info("one_slot"), "1", "an upgrade moves no key");
}

#[test]
#[ignore = "releases: needs their builds"]
fn cluster_with_a_password_is_closed_to_0_6_once_its_last_node_is_upgraded() {
    let (data, first) = (tempfile::tempdir().unwrap(), three_free_ports());
    let seed = format!("127.0.0.1:{}", first + 10_000);
    let start = |binary: &Path, port: u16| {
        let listen = format!("127.0.0.1:{port}");
        let flags = ["--requirepass", "secret", "--unprotected", "--listen", &listen, "--join", &seed];
        serve(binary, &data.path().join(port.to_string()), &flags[..if port == first { 5 } else { 7 }])
    };
    let ports = [first, first + 1, first + 2];
    let mut nodes = ports.map(|port| start(&previous(), port));
    let until_all_take_a_write = |nodes: &[Process; 3]| {
        for node in nodes {
            logged_in(node, "default").until("DOT.WITH PW 3 SET k v", |reply| reply == "OK");
        }
    };
    until_all_take_a_write(&nodes);
    assert_eq!(logged_in(&nodes[0], "default").run("DOT.ACL SETUSER app on >secret ~* +@all"), "OK");
    for at in 0..3 {
        stop(&mut nodes[at]);
        nodes[at] = start(current(), ports[at]);
        until_all_take_a_write(&nodes);
        assert_eq!(logged_in(&nodes[at], "default").run(&format!("DOT.ACL SETUSER user{at} on >secret")), "OK");
        nodes.iter().for_each(|node| _ = logged_in(node, &format!("user{at}")));
    }
    let mut stranger = std::process::Command::new(previous());
    stranger.args(["serve", "--in-memory", "--listen", &free_address(), "--join", &seed]);
    assert!(Process::run(stranger).is_err());
    assert_eq!(logged_in(&nodes[2], "app").info("members"), "3");
}
