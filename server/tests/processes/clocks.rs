//! One wrong clock destroys nothing. A preloaded library shifts the clock of one process.
#![cfg(target_os = "linux")]
#![expect(clippy::unwrap_used, reason = "a test fails where it unwraps")]

use std::path::Path;
use std::time::Instant;

use crate::device_sync::until;
use crate::support::{Process, compile_library, dotted, three_nodes, until_synced, values_of};

const LIBRARY: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t id, struct timespec *time) {
    static int (*real)(clockid_t, struct timespec *);
    if (!real) real = dlsym(RTLD_NEXT, "clock_gettime");
    int failed = real(id, time);
    char seconds[32] = {0};
    if (id == CLOCK_REALTIME && readlink(getenv("SHIFT_LINK"), seconds, 31) > 0) time->tv_sec += atol(seconds);
    return failed;
}
"#;

/// The shift is the target of a link, which can be replaced atomically.
fn shift(data: &Path, seconds: i64) {
    std::os::unix::fs::symlink(seconds.to_string(), data.join("next")).unwrap();
    std::fs::rename(data.join("next"), data.join("shift")).unwrap();
}

/// Starts the node `c` with a clock that is two hours ahead.
fn serve_ahead(data: &Path, flags: &[&str]) -> Process {
    let library = compile_library(LIBRARY, data);
    shift(data, 7_200);
    let link = data.join("shift").display().to_string();
    Process::try_serve_with(&data.join("c"), flags, &[("LD_PRELOAD", &library), ("SHIFT_LINK", &link)]).unwrap()
}

fn assert_right_times(nodes: &[&Process], round: &str, began: Instant) {
    for (at, node) in nodes.iter().enumerate() {
        let mut client = node.client();
        for number in 0..20 {
            let key = format!("{round}:{at}:{number}");
            client.until(&format!("SET {key} 1 EX 3600"), |reply| reply == "OK");
            for reader in nodes {
                for key in [&key, &format!("first:0:{number}")] {
                    let ttl = reader.client().until(&format!("TTL {key}"), |reply| reply.parse::<i64>().is_ok());
                    let lowest = 3_595 - began.elapsed().as_secs().cast_signed();
                    assert!((lowest..3_603).contains(&ttl.parse().unwrap()), "{round}: {key} has the TTL {ttl}");
                }
            }
        }
    }
}

#[test]
#[ignore = "long: needs an optimized server"]
fn node_with_a_wrong_clock_uses_the_time_of_its_peers_and_health_says_so() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path();
    let began = Instant::now();
    let [a, mut b, mut c] = three_nodes(data);
    assert_right_times(&[&a, &b, &c], "first", began);
    let health_says = |node: &Process, words: &str| {
        node.client().until("DOT.STATUS", |it| values_of(it, "health")[0].contains(words))
    };

    c.kill();
    let c = serve_ahead(data, &["--join", &a.peer_address()]);
    until_synced(&[&a, &b, &c]);
    assert_right_times(&[&a, &b, &c], "started-ahead", began);
    health_says(&a, "the clock of c is 7200 s ahead");
    // The task that tells `doctor` runs once a second.
    until(|| String::from_utf8_lossy(&dotted(&["doctor", "--node", &a.address]).stdout).contains("the clock of c"));
    shift(data, 0);
    health_says(&c, "good");

    shift(data, -7_200);
    assert_right_times(&[&a, &b, &c], "set-back", began);
    health_says(&c, "the clock of c is 7200 s behind");
    b.kill();
    shift(data, 86_400);
    health_says(&a, "the clock of c is 86400 s ahead");
    assert_right_times(&[&a, &c], "one-down", began);
}

#[test]
#[ignore = "long: needs an optimized server"]
fn node_that_starts_first_with_a_wrong_clock_expires_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path();
    let nodes = three_nodes(data);
    let keys: Vec<String> = (0..1_000).map(|number| format!("k{number}")).collect();
    nodes[0].client().pipeline(&keys.iter().map(|key| vec!["SET", key, "1", "EX", "1800"]).collect::<Vec<_>>());
    until_synced(&nodes.each_ref());
    drop(nodes);

    let c = serve_ahead(data, &[]);
    let [a, b] = ["a", "b"].map(|name| Process::serve(&data.join(name), &["--join", &c.peer_address()]));
    until_synced(&[&a, &b, &c]);
    assert_eq!(c.client().info("expired_keys"), "0");
    assert_eq!(a.client().run(&format!("EXISTS {}", keys.join(" "))), "1000");
}

/// A peer may count as reachable before this node's own handshake with it has ended.
#[test]
#[ignore = "long: needs an optimized server"]
fn starting_node_takes_the_time_of_a_peer_that_it_has_not_dialled() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path();
    for mut node in three_nodes(data) {
        node.terminate();
        node.wait();
    }
    let c = serve_ahead(data, &[]);
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap().to_string();
    let a = Process::serve(&data.join("a"), &["--join", &c.peer_address(), "--peer-advertise", &address]);
    let seconds = |reply: &str| reply.lines().next().unwrap().parse::<u64>().unwrap();
    c.client().until("TIME", |time| seconds(time).abs_diff(seconds(&a.client().run("TIME"))) < 60);
}
