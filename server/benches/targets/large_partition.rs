//! Time and memory of the work on a whole store whose keys are in one slot, beside the same keys spread.
//!
//! `LARGE_PARTITION_KEYS` replaces the million keys. The cache holds a small part of them, and is cold after the restart.

use std::path::Path;
use std::time::{Duration, Instant};

use crate::Filter;
use crate::resp_client::Client;
use crate::servers::{Server, connect, dotted, words};

const FLAGS: [&str; 6] = ["--durability", "interval", "--workers", "2", "--cache-bytes", "67108864"];
/// One key in this many is a hash, and one gets a TTL.
const PART: usize = 10;

/// The name of each step, with its seconds and the peak memory of the first node in MB.
type Figures = Vec<(&'static str, f64, f64)>;

pub(crate) fn run(chosen: &Filter, directory: &Path) {
    if !chosen.has("large-partition") {
        return;
    }
    let keys = std::env::var("LARGE_PARTITION_KEYS").map_or(1_000_000, |keys| keys.parse().expect("a number"));
    let [one_slot, spread] =
        ["--one-slot", "--spread-keys"].map(|flag| measure(&directory.join(&flag[2..]), flag, keys));
    for ((name, seconds, mb), (_, spread_seconds, spread_mb)) in one_slot.into_iter().zip(spread) {
        println!("large-partition-{name}-s\t{seconds:.1}\t{spread_seconds:.1}\t{:.2}", seconds / spread_seconds);
        println!("large-partition-{name}-mb\t{mb:.0}\t{spread_mb:.0}\t{:.2}", mb / spread_mb);
    }
}

fn measure(directory: &Path, layout: &str, keys: usize) -> Figures {
    let start = |name: &str, more: &[&str]| dotted(&directory.join(name), &[&FLAGS[..], &[layout], more].concat());
    let mut figures = Figures::new();
    let (server, port, _) = start("a", &[]);
    figures.push(step("load", &server, || load(&mut connect(port), keys)));
    drop(server);

    let began = Instant::now();
    let (server, port, peer) = start("a", &[]);
    let mut client = connect(port);
    client.run("GET key:1");
    figures.push(("restart", began.elapsed().as_secs_f64(), peak_mb(&server)));
    // With a limit, the scrub that follows a start runs as fast as it can. It comes first, or it would slow other steps.
    figures.push(step("scrub", &server, || {
        client.run("CONFIG SET maxdisk 1000gb");
        until(|| client.run("DOT.STATUS").contains("under-way\n0"));
    }));
    figures.push(step("scan", &server, || scan(&mut client, keys)));
    figures.push(step("save", &server, || drop(client.run("SAVE"))));

    let began = Instant::now();
    let (second, ..) = start("b", &["--join", &peer]);
    figures.push(step("copy-source", &server, || {
        until(|| client.run("DOT.LAYOUT SHOW").matches("serving\n1024").count() == 2);
    }));
    figures.push(("copy-receiver", began.elapsed().as_secs_f64(), peak_mb(&second)));

    figures.push(step("expiry", &server, || {
        let expiring: Vec<usize> = (1..keys).step_by(PART).collect();
        for numbers in expiring.chunks(500) {
            client.pipeline(&numbers.iter().map(|n| words(&format!("PEXPIRE key:{n} 1000"))).collect::<Vec<_>>());
        }
        until(|| client.run("DBSIZE") == (keys - expiring.len()).to_string());
    }));
    figures.push(step("eviction", &server, || {
        let limit = client.info("used_disk").parse::<u64>().expect("a number") / 10 * 9;
        client.run("CONFIG SET maxmemory-policy allkeys-random");
        client.run(&format!("CONFIG SET maxdisk {limit}"));
        until(|| client.info("used_disk").parse::<u64>().expect("a number") <= limit);
    }));
    drop((server, second));
    std::fs::remove_dir_all(directory).expect("the data can be removed");
    figures
}

fn step(name: &'static str, server: &Server, work: impl FnOnce()) -> (&'static str, f64, f64) {
    // This resets the peak.
    std::fs::write(format!("/proc/{}/clear_refs", server.0.id()), "5").expect("/proc is writable");
    let began = Instant::now();
    work();
    let seconds = began.elapsed().as_secs_f64();
    let mb = peak_mb(server);
    // A run with ten million keys is long.
    eprintln!("{name}: {seconds:.1} s, {mb:.0} MB");
    (name, seconds, mb)
}

fn peak_mb(server: &Server) -> f64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.0.id())).expect("/proc is readable");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("it is running");
    line.trim().trim_end_matches(" kB").parse::<f64>().expect("a number") / 1_024.0
}

fn until(mut is_done: impl FnMut() -> bool) {
    while !is_done() {
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn load(client: &mut Client, keys: usize) {
    let write = |n: usize| match n % PART {
        0 => words(&format!("HSET key:{n} name {n:050} mail {n:050}")),
        _ => words(&format!("SET key:{n} {n:0100}")),
    };
    for from in (0..keys).step_by(500) {
        client.pipeline(&(from..keys.min(from + 500)).map(write).collect::<Vec<_>>());
    }
    client.run("WAITAOF 1 0 0");
}

/// Scans all keys, and checks that none is missing. As in Redis, one may come twice.
fn scan(client: &mut Client, keys: usize) {
    let mut cursor = "0".to_owned();
    let mut is_found = vec![false; keys];
    loop {
        let page = client.call_frame(&["SCAN", &cursor, "COUNT", "1000"]);
        cursor = page.items()[0].text();
        for key in page.items()[1].items() {
            is_found[key.text()["key:".len()..].parse::<usize>().expect("a number")] = true;
        }
        if cursor == "0" {
            break;
        }
    }
    assert!(!is_found.contains(&false), "the scan has missed a key");
}
