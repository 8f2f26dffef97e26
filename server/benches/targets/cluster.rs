//! Three nodes on one machine: throughput beside Redis with and without replicas, and latency while a node stalls.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::load::{Load, Wait};
use crate::servers::{connect, dotted, rank_among_owners, redis, wait_for, words};
use crate::{Filter, REDIS_PORT, verdict, wait_until_quiet};

/// Target ratio of the p99 while a node periodically stalls for 100 ms to the p99 of a healthy cluster.
const STALLED_RATIO: f64 = 2.0;

pub(crate) fn run(chosen: &Filter, directory: &Path) {
    let loads = |prefix: &str| {
        let all = [1, 16].into_iter().flat_map(|pipeline| ["set", "get"].map(|command| Load::new(command, pipeline)));
        let named = all.map(|load| (format!("{prefix}-p{}-{}", load.pipeline, load.command), load));
        named.filter(|(name, _)| chosen.has(name)).collect::<Vec<_>>()
    };
    let (majority, one_copy) = (loads("three-nodes"), loads("three-nodes-w1"));
    let waits = [(1, 1), (16, 1), (16, 16)].map(|(pipeline, every)| {
        let load = Load { wait_every: Some((every, Wait::Received)), ..Load::new("set", pipeline) };
        (format!("three-nodes-wait-every-{every}-p{pipeline}-set"), load)
    });
    let waits = Vec::from_iter(waits.into_iter().filter(|(name, _)| chosen.has(name)));
    if majority.is_empty() && one_copy.is_empty() && waits.is_empty() && !chosen.has("stalled-p99-ratio") {
        return;
    }
    let (a, port_a, peer) = dotted(&directory.join("a"), &["--durability", "interval", "--name", "a"]);
    let join =
        |name: &str| dotted(&directory.join(name), &["--durability", "interval", "--name", name, "--join", &peer]);
    let [(b, port_b, _), (c, port_c, _)] = ["b", "c"].map(join);
    let (nodes, ports) = ([&a, &b, &c], [port_a, port_b, port_c]);
    for port in ports {
        wait_for(port, "\r\nmembers:3\r\n");
        wait_for(port, "\r\npartitions_serving:1024\r\n");
    }
    let start_redis = |port: u16| redis(&directory.join(port.to_string()), "everysec", port);
    let primary = start_redis(REDIS_PORT);
    for (name, load) in majority {
        load.fill([port_a, REDIS_PORT]);
        load.compare(&name, (&nodes, &ports), (&[&primary], &[REDIS_PORT; 3]));
    }
    if chosen.has("stalled-p99-ratio") {
        // Otherwise the healthy baseline would include background work left by the load.
        nodes.iter().for_each(|node| wait_until_quiet(node.0.id()));
        let mut ranked = [0, 1, 2];
        ranked.sort_by_cached_key(|at| rank_among_owners(ports[*at]));
        stalled(nodes[ranked[1]].0.id(), ports[ranked[2]]);
    }
    let [first, second] = [REDIS_PORT + 1, REDIS_PORT + 2].map(|port| {
        let replica = start_redis(port);
        connect(port).run(&format!("REPLICAOF 127.0.0.1 {REDIS_PORT}"));
        wait_for(port, "master_link_status:up");
        replica
    });
    for (name, load) in waits {
        load.compare(&name, (&nodes, &ports), (&[&primary, &first, &second], &[REDIS_PORT; 3]));
    }
    ports.iter().for_each(|port| drop(connect(*port).run("CONFIG SET write-quorum 1 read-quorum 1")));
    for (name, load) in one_copy {
        load.fill([port_a, REDIS_PORT]);
        load.compare(&name, (&nodes, &ports), (&[&primary, &first, &second], &[REDIS_PORT; 3]));
    }
}

/// Measures one client of a healthy node while another node is stopped for 100 ms in every 400. Neither is the coordinator,
/// whose failure `failover` measures.
fn stalled(stalls: u32, port: u16) {
    let mut client = connect(port);
    let mut p99 = |name: &str| {
        let start = Instant::now();
        let mut times = Vec::new();
        for n in (0..2_000).cycle() {
            for command in [words(&format!("SET stall{n} v")), words(&format!("GET stall{n}"))] {
                let asked = Instant::now();
                client.call(&command);
                times.push(asked.elapsed());
            }
            if start.elapsed() > Duration::from_secs(5) {
                break;
            }
        }
        times.sort();
        let p99 = times[times.len() * 99 / 100].as_secs_f64() * 1e6;
        println!("{name}\t{p99:.0} us\t{} commands\t", times.len());
        p99
    };
    let healthy = p99("healthy-p99");
    let is_over = std::sync::atomic::AtomicBool::new(false);
    let beside = std::thread::scope(|scope| {
        scope.spawn(|| {
            let signal = |name: &str| Command::new("kill").args([name, &stalls.to_string()]).status();
            while !is_over.load(std::sync::atomic::Ordering::Relaxed) {
                signal("-STOP").expect("kill runs");
                std::thread::sleep(Duration::from_millis(100));
                signal("-CONT").expect("kill runs");
                std::thread::sleep(Duration::from_millis(300));
            }
        });
        let beside = p99("stalled-p99");
        is_over.store(true, std::sync::atomic::Ordering::Relaxed);
        beside
    });
    let ratio = beside / healthy;
    println!("stalled-p99-ratio\t{ratio:.2}\ttarget <= {STALLED_RATIO}\t{}", verdict(ratio <= STALLED_RATIO));
}
