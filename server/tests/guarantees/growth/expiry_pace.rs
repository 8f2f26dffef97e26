//! Expired data must not pile up while clients add TTLs faster than one sweep at a time removes them.

use super::nodes::Nodes;

/// These nodes can sweep only once in a tick, like a worker that is busy with long pipelines.
const WRITES_PER_TICK: usize = 100;

/// `#` is new in each write, and `<ttl>` differs within a tick.
const LOADS: [&str; 5] = [
    "SET {k}# v PX <ttl>",
    "SADD {k}# a b; PEXPIRE {k}# <ttl>",
    "HSETEX k PX <ttl> FIELDS 1 # v",
    "HSETEX {k}# PX <ttl> FIELDS 1 f v",
    "HSETEX {k}# PX <ttl> FIELDS 1 f v; HSET {k}# g v; PEXPIRE {k}# 150",
];

/// Runs a load, and returns the most bytes that were stored after a tick.
fn peak_bytes(nodes: &mut Nodes, load: &str, ticks: std::ops::Range<usize>) -> u64 {
    let mut peak = 0;
    for tick in ticks {
        for n in 0..WRITES_PER_TICK {
            let commands = load.replace('#', &format!("{tick:03}.{n}")).replace("<ttl>", &(100 + n).to_string());
            for command in commands.split("; ") {
                nodes.run(command);
            }
        }
        nodes.tick(1);
        peak = peak.max(nodes.stored().0);
    }
    peak
}

#[test]
#[ignore = "long: needs an optimized build"]
fn sweeps_keep_pace_with_new_ttls_and_leave_nothing() {
    for size in [1, 3] {
        for load in LOADS {
            let mut nodes = Nodes::new(size);
            let early = peak_bytes(&mut nodes, load, 0..40);
            let late = peak_bytes(&mut nodes, load, 40..120);
            assert!(late < early + early / 2, "{load} on {size}: {late} bytes, from {early}");
            nodes.tick(300);
            assert_eq!(nodes.stored().0, 0, "{load} on {size}");
        }
    }
}

/// The read finds the field due before the sweep has asked the other owners for their clocks.
#[test]
fn an_idle_cluster_sweeps_a_field_that_was_read_after_its_ttl() {
    let mut nodes = Nodes::new(3);
    nodes.run("HSETEX k PX 60000 FIELDS 1 f v");
    nodes.tick(50);
    nodes.advance_wall_clock(55_000);
    nodes.run("HLEN k");
    assert!(nodes.stored().0 > 0);
    nodes.tick(50);
    assert_eq!(nodes.stored().0, 0);
}
