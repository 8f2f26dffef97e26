//! Memory: many small keys, and a node under `maxmemory`.

use std::path::Path;
use std::time::{Duration, Instant};

use crate::servers::{Server, connect, dotted, redis, resident_mb};
use crate::{Filter, REDIS_PORT, verdict};

/// The target for the process under `--maxmemory 100mb`.
const LIMITED_MB: f64 = 165.0;

pub(crate) fn run(chosen: &Filter, directory: &Path) {
    if chosen.has("memory-10M-keys") {
        small_keys(&directory.join("small"));
    }
    for value_bytes in [10, 1_000, 30_000, 3_000_000] {
        let name = format!("memory-limit-{value_bytes}B");
        if chosen.has(&name) {
            let flags = ["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"];
            let (node, port, _) = dotted(&directory.join(&name), &flags);
            let peak = fill(&node, port, 200_000_000 / (value_bytes + 80), value_bytes);
            println!("{name}\t{peak:.0} MB\ttarget <= {LIMITED_MB}\t{}", verdict(peak <= LIMITED_MB));
        }
    }
}

/// Writes the keys that redis-benchmark uses, and returns the greatest resident memory between two pipelines.
fn fill(server: &Server, port: u16, keys: usize, value_bytes: usize) -> f64 {
    let (mut client, value) = (connect(port), "x".repeat(value_bytes));
    let pipeline = (2_000_000 / value_bytes).clamp(1, 1_000);
    let write = |first: usize| {
        let set = |n: usize| vec!["SET".to_owned(), format!("key:{n:012}"), value.clone()];
        client.pipeline(&Vec::from_iter((first..keys.min(first + pipeline)).map(set)));
        resident_mb(server.0.id())
    };
    (0..keys).step_by(pipeline).map(write).fold(0.0, f64::max)
}

fn small_keys(directory: &Path) {
    const KEYS: usize = 10_000_000;
    let start_dotted = || {
        let (server, port, _) = dotted(&directory.join("one"), &["--durability", "interval"]);
        (server, port)
    };
    let starts: [&dyn Fn() -> (Server, u16); 2] =
        [&start_dotted, &|| (redis(directory, "everysec", REDIS_PORT), REDIS_PORT)];
    let [ours, theirs] = starts.map(|start| {
        let (server, port) = start();
        fill(&server, port, KEYS, 3);
        std::thread::sleep(Duration::from_secs(5));
        let bytes_per_key = resident_mb(server.0.id()) * 1_048_576.0 / KEYS as f64;
        drop(server);
        let killed_at = Instant::now();
        let (_server, port) = start();
        assert_eq!(connect(port).run("DBSIZE"), KEYS.to_string());
        (bytes_per_key, killed_at.elapsed().as_secs_f64())
    });
    println!("memory-10M-keys/per-key\t{:.0} B\t{:.0} B\t{:.2}", ours.0, theirs.0, ours.0 / theirs.0);
    println!("memory-10M-keys/start-after-kill\t{:.1} s\t{:.1} s\t{:.2}", ours.1, theirs.1, ours.1 / theirs.1);
}
