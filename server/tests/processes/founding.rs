//! Nodes that all have the same seeds, themselves included.
#![expect(clippy::unwrap_used, reason = "what a test cannot do fails it")]

use std::path::Path;
use std::time::Duration;

use crate::support::{Process, free_address};

fn start(data: &Path, seeds: &[String; 3], at: usize, flags: &[&str]) -> Process {
    let own = ["--peer-listen", &seeds[at], "--join", &seeds.join(",")];
    Process::serve(&data.join(at.to_string()), &[&own, flags].concat())
}

/// Starts all three nodes, the last one after a delay.
fn start_all(data: &Path, seeds: &[String; 3], delay: Duration, flags: &[&str]) -> [Process; 3] {
    let nodes = std::thread::scope(|scope| {
        let early = [0, 1].map(|at| scope.spawn(move || start(data, seeds, at, flags)));
        std::thread::sleep(delay);
        let last = start(data, seeds, 2, flags);
        let [first, second] = early.map(|thread| thread.join().unwrap());
        [first, second, last]
    });
    for node in &nodes {
        node.client().until("DOT.WITH STRICT W 3 SET probe 1", |reply| reply == "OK");
    }
    nodes
}

fn founders(nodes: &[Process]) -> usize {
    nodes.iter().filter(|node| node.log().contains("founded one")).count()
}

#[test]
#[ignore = "long: needs an optimized server"]
fn new_seeds_found_one_cluster_and_none_beside_a_silent_member() {
    let data = tempfile::tempdir().unwrap();
    let seeds = std::array::from_fn(|_| free_address());
    let nodes = start_all(data.path(), &seeds, Duration::ZERO, &["--one-slot", "--workers", "2"]);
    assert_eq!(founders(&nodes), 1);
    for node in &nodes {
        node.client().until("DOT.STATUS", |status| status.contains("health\ngood"));
        assert_eq!(node.client().info("one_slot"), "1");
    }
    assert_eq!(nodes[0].client().run("DOT.WITH STRICT W 3 SET order paid"), "OK");
    drop(nodes);

    for name in ["0", "1"] {
        std::fs::remove_dir_all(data.path().join(name)).unwrap();
    }
    let nodes = start_all(data.path(), &seeds, Duration::from_secs(2), &[]);
    assert_eq!(founders(&nodes), 0);
    nodes[0].client().until("GET order", |reply| reply == "paid");
}

#[test]
#[ignore = "long: needs an optimized server"]
fn single_node_with_keys_grows_with_the_common_seeds() {
    let data = tempfile::tempdir().unwrap();
    let seeds: [String; 3] = std::array::from_fn(|_| free_address());
    let single = Process::serve(&data.path().join("2"), &["--peer-listen", &seeds[2]]);
    assert_eq!(single.client().run("SET order paid"), "OK");
    drop(single);
    let nodes = start_all(data.path(), &seeds, Duration::ZERO, &[]);
    assert_eq!(founders(&nodes), 0);
    nodes[0].client().until("GET order", |reply| reply == "paid");
}
