//! Measures the server against redis-server and against fixed targets: throughput under redis-benchmark, CPU per
//! command, three nodes, memory, overload, latency while a node stalls, and queues and large keys.
//! It is one run on one machine.
//!
//! `cargo bench -p server --bench targets [-- part of a name ..]` needs Debian's packages redis-server and redis-tools,
//! and takes about twelve minutes in full. Both servers run with the same durability: `appendfsync everysec` against
//! `--durability interval`, and `appendfsync always` against `--durability always`.
//!
//! The output has one tab-separated line per figure: name, ours, peer or target, ratio. A ratio is printed only against
//! a peer measured in the same run. A constant is printed as a target, with `met` or `missed` in the last column.
//! `BARS_PROGRAM` names another build of `dotted` to measure.

mod costs;
mod servers;

use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::servers::{Client, Server, cpu_seconds, dotted, redis, resident_mb, wait_for};

const COMMANDS: [&str; 7] = ["set", "get", "incr", "sadd", "hset", "lpush", "zadd"];
const REDIS_PORT: u16 = 27_379;
/// Target commands per second for three nodes together. They come from Dynomite over Redis on another machine.
const THREE_NODES_SET: f64 = 54_000.0;
const THREE_NODES_GET: f64 = 51_000.0;
/// Target resident memory with a million 16-byte keys and 3-byte values.
const MILLION_KEYS_MB: f64 = 210.0;
/// Target ratio of the p99 while a node periodically stalls for 100 ms to the p99 of a healthy cluster.
const STALLED_RATIO: f64 = 2.0;

/// Target fraction of peak throughput under ten times the concurrency that reaches the peak.
const OVERLOAD_GOODPUT: f64 = 0.8;
/// Target time for one client's latency to recover after the overload.
const OVERLOAD_RECOVERY: Duration = Duration::from_secs(5);

/// The name filters from the command line. No filter selects every benchmark.
struct Chosen(Vec<String>);

impl Chosen {
    fn has(&self, name: &str) -> bool {
        self.0.is_empty() || self.0.iter().any(|part| name.contains(part.as_str()))
    }
}

fn main() {
    let chosen = Chosen(std::env::args().skip(1).filter(|argument| !argument.starts_with("--")).collect());
    let scratch = tempfile::tempdir().expect("a scratch directory");
    println!("machine\t{} cores\tfdatasync of 100 bytes {:?}", cores(), sync_time(scratch.path()));
    println!("name\tours\tpeer or target\tratio");
    for (promise, durability, prefix) in [("everysec", "interval", ""), ("always", "always", "always-")] {
        beside_redis(&chosen, &scratch.path().join(promise), promise, durability, prefix);
    }
    if chosen.has("sadd-into") {
        let (one, port, _) = dotted(&scratch.path().join("growing"), &[]);
        growing_set(port, one.0.id());
    }
    million_keys(&chosen, &scratch.path().join("million"));
    overload(&chosen, &scratch.path().join("overload"));
    three_nodes(&chosen, &scratch.path().join("three"));
    costs::run(&chosen, &scratch.path().join("costs"));
}

/// Compares one node with one redis-server at the same durability.
fn beside_redis(chosen: &Chosen, directory: &Path, promise: &str, durability: &str, prefix: &str) {
    let mut loads: Vec<(String, Load)> = Vec::new();
    for pipeline in [1, 16] {
        for command in COMMANDS {
            let load = Load { command, pipeline, value_bytes: 3, keys: 1, clients: 50 };
            loads.push((format!("{prefix}p{pipeline}-{command}"), load));
        }
        for command in ["set", "get"] {
            let load = Load { command, pipeline, value_bytes: 1_024, keys: 1, clients: 50 };
            loads.push((format!("{prefix}p{pipeline}-{command}-1KiB"), load));
            let load = Load { value_bytes: 3, keys: 100_000, ..load };
            loads.push((format!("{prefix}p{pipeline}-{command}-100000-keys"), load));
        }
    }
    loads.retain(|(name, _)| chosen.has(name));
    if loads.is_empty() {
        return;
    }
    let redis = redis(directory, promise, REDIS_PORT);
    let (one, port, _) = dotted(&directory.join("one"), &["--durability", durability]);
    for (name, load) in loads {
        // Alternate the servers, as a shared machine's speed drifts, and report the pair with the median ratio.
        let mut pairs = [(); 3].map(|()| (load.run(port, &one), load.run(REDIS_PORT, &redis)));
        let ratio = |((ours, _), (theirs, _)): &((f64, f64), (f64, f64))| ours / theirs;
        pairs.sort_by(|one, other| ratio(one).total_cmp(&ratio(other)));
        let ((ours, our_cpu), (theirs, their_cpu)) = pairs[1];
        println!("{name}\t{ours:.0}/s\t{theirs:.0}/s\t{:.2}", ours / theirs);
        println!("cpu-{name}\t{our_cpu:.2} us\t{their_cpu:.2} us\t{:.2}", our_cpu / their_cpu);
    }
}

fn million_keys(chosen: &Chosen, directory: &Path) {
    if !chosen.has("rss-1M-keys-mb") {
        return;
    }
    let (one, port, _) = dotted(directory, &["--durability", "interval"]);
    let mut client = Client::new(port);
    for from in (0..1_000_000).step_by(1_000) {
        let sets: Vec<Vec<String>> =
            (from..from + 1_000).map(|n| vec!["SET".to_owned(), format!("key:{n:012}"), "xxx".to_owned()]).collect();
        client.pipeline(&sets);
    }
    std::thread::sleep(Duration::from_secs(2));
    let ours = resident_mb(one.0.id());
    println!("rss-1M-keys-mb\t{ours:.0}\ttarget <= {MILLION_KEYS_MB:.0}\t{}", verdict(ours <= MILLION_KEYS_MB));
}

/// Saturates one node with 50 clients and pipelines of 16, then overloads it with ten times as many clients.
fn overload(chosen: &Chosen, directory: &Path) {
    if !chosen.has("overload-goodput") && !chosen.has("overload-recovery-s") {
        return;
    }
    let (_one, port, _) = dotted(directory, &["--durability", "interval"]);
    let peak = Load { command: "set", pipeline: 16, value_bytes: 100, keys: 100_000, clients: 50 };
    let best = (0..3).map(|_| peak.requests_per_second(port)).fold(0.0, f64::max);
    let mut client = Client::new(port);
    let healthy = p99_latency(&mut client);
    let beyond = Load { clients: 500, ..peak }.requests_per_second(port);
    let over = Instant::now();
    while p99_latency(&mut client) > 2 * healthy && over.elapsed() < 4 * OVERLOAD_RECOVERY {}
    println!(
        "overload-goodput\t{beyond:.0}/s of {best:.0}/s\ttarget >= {OVERLOAD_GOODPUT} of peak\t{}",
        verdict(beyond / best >= OVERLOAD_GOODPUT)
    );
    let (took, target) = (over.elapsed().as_secs_f64(), OVERLOAD_RECOVERY.as_secs_f64());
    println!("overload-recovery-s\t{took:.2}\ttarget <= {target}\t{}", verdict(took <= target));
}

/// Measures the p99 latency of 500 commands from one client.
fn p99_latency(client: &mut Client) -> Duration {
    let mut times: Vec<Duration> = (0..500)
        .map(|n| {
            let asked = Instant::now();
            client.call(&["SET".to_owned(), format!("probe{n}"), "v".to_owned()]);
            asked.elapsed()
        })
        .collect();
    times.sort();
    times[times.len() * 99 / 100]
}

fn three_nodes(chosen: &Chosen, directory: &Path) {
    let names = ["three-nodes-set", "three-nodes-get", "stalled-p99-ratio"];
    if !names.iter().any(|name| chosen.has(name)) {
        return;
    }
    let durability = ["--durability", "interval"];
    let (first, port, peer) = dotted(&directory.join("a"), &[&durability[..], &["--name", "a"]].concat());
    let mut nodes = vec![(first, port)];
    for name in ["b", "c"] {
        let flags = [&durability[..], &["--name", name, "--join", &peer]].concat();
        let (node, port, _) = dotted(&directory.join(name), &flags);
        nodes.push((node, port));
    }
    nodes.iter().for_each(|(_, port)| {
        wait_for(*port, "\r\nmembers:3\r\n");
        wait_for(*port, "\r\npartitions_serving:1024\r\n");
    });
    let apart = [REDIS_PORT, REDIS_PORT + 1, REDIS_PORT + 2];
    let _redis = apart.map(|port| redis(&directory.join(port.to_string()), "everysec", port));
    for (name, command, target) in [(names[0], "set", THREE_NODES_SET), (names[1], "get", THREE_NODES_GET)] {
        if chosen.has(name) {
            let load = Load { command, pipeline: 1, value_bytes: 100, keys: 100_000, clients: 17 };
            let ours = load.together(nodes.iter().map(|(_, port)| *port));
            println!("{name}\t{ours:.0}/s\ttarget >= {target:.0}/s\t{}", verdict(ours >= target));
            // For comparison: the same clients against one unreplicated Redis.
            let theirs = load.together([REDIS_PORT; 3]);
            println!("{name}-by-one-redis\t{ours:.0}/s\t{theirs:.0}/s\t{:.2}", ours / theirs);
            // And against three independent Redis processes that share the cores as the nodes do.
            let theirs = load.together(apart);
            println!("{name}-by-three-redis\t{ours:.0}/s\t{theirs:.0}/s\t{:.2}", ours / theirs);
        }
    }
    if chosen.has(names[2]) {
        // Otherwise the healthy baseline would include background work left by the load.
        nodes.iter().for_each(|(node, _)| wait_until_quiet(node.0.id()));
        stalled(nodes[0].0.0.id(), nodes[1].1);
    }
}

/// Measures one client of a healthy node while another node is stopped for 100 ms in every 400. The client reads all
/// keys, and writes those that healthy nodes coordinate.
fn stalled(stalls: u32, port: u16) {
    let mut client = Client::new(port);
    // The coordinator is first in the preference list.
    let mut keys = Vec::new();
    for n in 0..2_000 {
        let key = format!("stall{n}");
        let explained = client.text(&["DOT.EXPLAIN".to_owned(), key.clone()]);
        let coordinator = explained.iter().skip_while(|word| *word != "preference-list").nth(1);
        keys.push((key, coordinator.is_some_and(|node| node != "a")));
    }
    let mut p99 = |name: &str| {
        let start = Instant::now();
        let mut times = Vec::new();
        for (key, is_written) in keys.iter().cycle() {
            let write = is_written.then(|| vec!["SET".to_owned(), key.clone(), "v".to_owned()]);
            for command in write.into_iter().chain([vec!["GET".to_owned(), key.clone()]]) {
                let asked = Instant::now();
                client.pipeline(&[command]);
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

fn verdict(is_met: bool) -> &'static str {
    if is_met { "met" } else { "missed" }
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Measures the median time of a small durable append, on which every figure depends.
fn sync_time(directory: &Path) -> Duration {
    let mut file = std::fs::File::create(directory.join("sync")).expect("a file");
    let mut times: Vec<Duration> = (0..100)
        .map(|_| {
            let start = Instant::now();
            file.write_all(&[7; 100]).and_then(|()| file.sync_data()).expect("a write");
            start.elapsed()
        })
        .collect();
    times.sort();
    times[50]
}

/// The parameters of a redis-benchmark run.
#[derive(Clone, Copy)]
struct Load {
    command: &'static str,
    pipeline: u32,
    value_bytes: u32,
    keys: u32,
    clients: u32,
}

impl Load {
    /// Commands per second, and microseconds of the server's CPU per command.
    fn run(self, port: u16, server: &Server) -> (f64, f64) {
        let before = cpu_seconds(server.0.id());
        let rate = self.requests_per_second(port);
        (rate, (cpu_seconds(server.0.id()) - before) * 1e6 / f64::from(self.requests()))
    }

    /// Commands per second of all these ports, each under this load at the same time.
    fn together(self, ports: impl IntoIterator<Item = u16>) -> f64 {
        std::thread::scope(|scope| {
            let running: Vec<_> =
                ports.into_iter().map(|port| scope.spawn(move || self.requests_per_second(port))).collect();
            running.into_iter().map(|run| run.join().expect("redis-benchmark runs")).sum()
        })
    }

    fn requests(self) -> u32 {
        if self.pipeline == 1 { 60_000 } else { 400_000 }
    }

    fn requests_per_second(self, port: u16) -> f64 {
        let numbers = [
            ("-p", u32::from(port)),
            ("-c", self.clients),
            ("-P", self.pipeline),
            ("-n", self.requests()),
            ("-d", self.value_bytes),
            ("-r", self.keys),
        ];
        let mut command = Command::new("redis-benchmark");
        for (flag, number) in numbers {
            command.args([flag, &number.to_string()]);
        }
        let output = command.args(["-t", self.command, "--csv"]).output().expect("redis-benchmark is installed");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let figure =
            text.lines().last().and_then(|line| line.split(',').nth(1)).map(|field| field.trim_matches('"').to_owned());
        figure.and_then(|figure| figure.parse::<f64>().ok()).unwrap_or_else(|| panic!("redis-benchmark printed {text}"))
    }
}

/// Compares adding a member to a small set and to a large one. Time and bytes must not depend on the size.
fn growing_set(port: u16, process: u32) {
    const ADDS: u32 = 2_000;
    let mut client = Client::new(port);
    let mut figures = Vec::new();
    for (key, size) in [("small", 100), ("large", 1_000_000)] {
        for chunk in (0..size).step_by(1_000) {
            let members: Vec<String> = (chunk..size.min(chunk + 1_000)).map(|n| format!("m{n}")).collect();
            client.call(&[&["SADD".to_owned(), key.to_owned()][..], &members].concat());
        }
        wait_until_quiet(process);
        let (start, before) = (Instant::now(), written_bytes(process));
        for n in 0..ADDS {
            client.call(&["SADD".to_owned(), key.to_owned(), format!("new{n}")]);
        }
        let per_add = |total: f64| total / f64::from(ADDS);
        figures.push((per_add(start.elapsed().as_secs_f64() * 1e6), per_add((written_bytes(process) - before) as f64)));
    }
    let ((small_time, small_bytes), (large_time, large_bytes)) = (figures[0], figures[1]);
    println!("sadd-into-1000000-vs-100/time\t{large_time:.0} us\t{small_time:.0} us\t{:.2}", large_time / small_time);
    println!(
        "sadd-into-1000000-vs-100/written\t{large_bytes:.0} B\t{small_bytes:.0} B\t{:.2}",
        large_bytes / small_bytes
    );
}

/// Returns the number of bytes that the process has written to disk.
fn written_bytes(process: u32) -> u64 {
    let io = std::fs::read_to_string(format!("/proc/{process}/io")).expect("/proc is readable");
    io.lines()
        .find_map(|line| line.strip_prefix("write_bytes: "))
        .and_then(|bytes| bytes.parse().ok())
        .expect("a number")
}

fn wait_until_quiet(process: u32) {
    let mut last = u64::MAX;
    while std::mem::replace(&mut last, written_bytes(process)) != written_bytes(process) {
        std::thread::sleep(Duration::from_secs(1));
    }
}
