//! Measures the server against redis-server and against fixed targets: throughput and p99 under redis-benchmark,
//! CPU per command, three nodes, memory, overload, latency while a node stalls, zones, documents, feeds, job queues,
//! and large keys. It is one run on one machine.
//!
//! `cargo bench -p server --bench targets [-- part of a name ..]` needs Debian's packages redis-server, redis-tools and valgrind, conda-forge's valkey-server and kvrocks,
//! and takes about an hour in full. Both servers run with the same durability: `appendfsync everysec` against
//! `--durability interval`, and `appendfsync always` against `--durability always`.
//!
//! The output has one tab-separated line per figure: name, ours, peer or target, ratio. A ratio is printed only against
//! a peer measured in the same run. A constant is printed as a target, with `met` or `missed` in the last column.
//! `MEASURED_PROGRAM` names another build of `dotted` to measure.

mod applications;
mod cluster;
mod costs;
mod decisions;
mod documents;
mod failover;
mod feeds;
mod footprint;
mod history;
mod jobs;
mod large_partition;
mod load;
mod memory;
#[path = "../../tests/support/resp_client.rs"]
mod resp_client;
mod servers;
mod slot_moves;
mod zones;

use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::load::Load;
use crate::resp_client::Client;
use crate::servers::{connect, dotted, redis};

const COMMANDS: [&str; 7] = ["set", "get", "incr", "sadd", "hset", "lpush", "zadd"];
const REDIS_PORT: u16 = 27_379;

/// Target fraction of peak throughput under ten times the concurrency that reaches the peak.
const OVERLOAD_GOODPUT: f64 = 0.8;
/// Target time for one client's latency to recover after the overload.
const OVERLOAD_RECOVERY: Duration = Duration::from_secs(5);

/// The name filters from the command line. No filter selects every benchmark.
struct Filter(Vec<String>);

impl Filter {
    fn has(&self, name: &str) -> bool {
        self.0.is_empty() || self.0.iter().any(|part| name.contains(part.as_str()))
    }
}

fn main() {
    let chosen = Filter(std::env::args().skip(1).filter(|argument| !argument.starts_with("--")).collect());
    let scratch = tempfile::tempdir().expect("a scratch directory");
    println!("machine\t{} cores\tfdatasync of 100 bytes {:?}", cores(), sync_time(scratch.path()));
    println!("name\tours\tpeer or target\tratio");
    for (promise, durability, prefix) in [("everysec", "interval", ""), ("always", "always", "always-")] {
        compare_with_redis(&chosen, &scratch.path().join(promise), promise, durability, prefix);
    }
    if chosen.has("sadd-into") {
        let (one, port, _) = dotted(&scratch.path().join("growing"), &[]);
        growing_set(port, one.0.id());
    }
    memory::run(&chosen, &scratch.path().join("memory"));
    footprint::run(&chosen, &scratch.path().join("footprint"));
    applications::run(&chosen, &scratch.path().join("applications"));
    jobs::run(&chosen, &scratch.path().join("jobs"));
    overload(&chosen, &scratch.path().join("overload"));
    cluster::run(&chosen, &scratch.path().join("three"));
    decisions::run(&chosen, &scratch.path().join("decisions"));
    failover::run(&chosen, &scratch.path().join("failover"));
    zones::run(&chosen, &scratch.path().join("zones"));
    documents::run(&chosen, &scratch.path().join("documents"));
    feeds::run(&chosen, &scratch.path().join("feeds"));
    history::run(&chosen, &scratch.path().join("history"));
    slot_moves::run(&chosen, &scratch.path().join("moves"));
    large_partition::run(&chosen, &scratch.path().join("large"));
    costs::run(&chosen, &scratch.path().join("costs"));
}

/// Compares one node with one redis-server at the same durability.
fn compare_with_redis(chosen: &Filter, directory: &Path, promise: &str, durability: &str, prefix: &str) {
    for command in COMMANDS {
        let mut loads = Vec::new();
        for pipeline in [16, 1] {
            let load = Load::new(command, pipeline);
            loads.push((format!("{prefix}p{pipeline}-{command}"), load));
            if matches!(command, "set" | "get") {
                loads.push((format!("{prefix}p{pipeline}-{command}-1KiB"), Load { value_bytes: 1_024, ..load }));
            }
        }
        loads.retain(|(name, _)| chosen.has(name));
        if loads.is_empty() {
            continue;
        }
        let directory = directory.join(command);
        let redis = redis(&directory, promise, REDIS_PORT);
        let (one, port, _) = dotted(&directory.join("one"), &["--durability", durability]);
        for (name, load) in loads {
            load.fill([port, REDIS_PORT]);
            load.compare(&name, (&[&one], &[port]), (&[&redis], &[REDIS_PORT]));
        }
    }
}

/// Saturates one node with 50 clients and pipelines of 16, then overloads it with ten times as many clients.
fn overload(chosen: &Filter, directory: &Path) {
    if !chosen.has("overload-goodput") && !chosen.has("overload-recovery-s") {
        return;
    }
    let (_one, port, _) = dotted(directory, &["--durability", "interval"]);
    let peak = Load::new("set", 16);
    let best = (0..3).map(|_| peak.run(port).per_second).fold(0.0, f64::max);
    let mut client = connect(port);
    let healthy = p99_latency(&mut client);
    let beyond = Load { clients: 500, ..peak }.run(port).per_second;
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

/// Compares adding a member to a small set and to a large one. Time and bytes must not depend on the size.
fn growing_set(port: u16, process: u32) {
    const ADDS: u32 = 2_000;
    let mut client = connect(port);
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
