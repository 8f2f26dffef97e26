//! The latency of clients while a million keys move, beside their latency before that: into one slot and back,
//! and when a cluster grows to five nodes.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::Filter;
use crate::servers::{Server, connect, dotted, words};

const KEYS: usize = 1_000_000;
/// Each is sent by a client of its own, with a random number in it.
const COMMANDS: [&str; 3] = ["GET user:#", "SET user:# new", "INCR other:#"];

pub(crate) fn run(chosen: &Filter, directory: &Path) {
    if chosen.has("slot-move") {
        gather_and_spread(&directory.join("prefix"));
    }
    if chosen.has("growth") {
        grow(&directory.join("growth"));
    }
}

fn gather_and_spread(directory: &Path) {
    let cluster = Cluster::with_keys(directory, &["--spread-keys"]);
    for direction in ["gather", "spread"] {
        let command = format!("DOT.SLOTS {direction} PREFIX user:");
        cluster.report(&format!("slot-move-{direction}"), || drop(connect(cluster.ports[0]).run(&command)));
    }
}

/// Two nodes join a default cluster of three, and an operator then spreads its keys.
fn grow(directory: &Path) {
    let cluster = Cluster::with_keys(directory, &[]);
    let _joined = ["d", "e"].map(|name| join(&directory.join(name), &cluster.seed));
    let mut client = connect(cluster.ports[0]);
    client.until("DOT.LAYOUT SHOW", |shown| shown.matches("filling\n0\ngiving-away\n0").count() == 5);
    cluster.report("growth-spread", || {
        assert_eq!(client.run("DOT.SLOTS SPREAD"), "OK");
        while !client.run("INFO").contains("slot_move_in_progress:0") {
            std::thread::sleep(Duration::from_millis(200));
        }
    });
}

fn join(directory: &Path, seed: &str) -> (Server, u16, String) {
    dotted(directory, &["--durability", "interval", "--join", seed])
}

/// Three nodes with `KEYS` keys.
struct Cluster {
    _servers: [Server; 3],
    ports: [u16; 3],
    seed: String,
    idle_latencies_ms: Vec<f64>,
}

impl Cluster {
    fn with_keys(directory: &Path, flags: &[&str]) -> Self {
        let (a, port, seed) = dotted(&directory.join("a"), &[&["--durability", "interval"], flags].concat());
        let [b, c] = ["b", "c"].map(|name| join(&directory.join(name), &seed));
        let ports = [port, b.1, c.1];
        let mut client = connect(port);
        client.until("DOT.LAYOUT SHOW", |shown| shown.matches("serving\n1024").count() == 3);
        for from in (0..KEYS).step_by(500) {
            client.pipeline(&(from..from + 500).map(|n| words(&format!("SET user:{n} {n:0100}"))).collect::<Vec<_>>());
        }
        let idle_latencies_ms = latencies_ms(ports, || std::thread::sleep(Duration::from_secs(20)));
        Self { _servers: [a, b.0, c.0], ports, seed, idle_latencies_ms }
    }

    /// Prints the duration of some work, and the latencies of clients meanwhile.
    fn report(&self, name: &str, work: impl FnOnce()) {
        let began = Instant::now();
        let moving = latencies_ms(self.ports, work);
        println!("{name}-s\t{:.0}", began.elapsed().as_secs_f64());
        for (quantile, per_mille) in [("p50", 500), ("p99", 990), ("longest", 1_000)] {
            let [ours, before] = [&moving, &self.idle_latencies_ms].map(|all| all[(all.len() - 1) * per_mille / 1_000]);
            println!("{name}-{quantile}-ms\t{ours:.1}\t{before:.1}\t{:.1}", ours / before);
        }
    }
}

/// Returns the sorted latencies of the commands during some work.
fn latencies_ms(ports: [u16; 3], work: impl FnOnce()) -> Vec<f64> {
    let is_done = AtomicBool::new(false);
    let probe = |at: usize| {
        let mut client = connect(ports[at]).panicking_on_errors();
        let mut latencies = Vec::new();
        while !is_done.load(Ordering::Relaxed) {
            let began = Instant::now();
            assert_ne!(client.run(&COMMANDS[at].replace('#', &fastrand::usize(..KEYS).to_string())), "(nil)");
            latencies.push(began.elapsed().as_secs_f64() * 1e3);
            std::thread::sleep(Duration::from_millis(10));
        }
        latencies
    };
    let mut all = std::thread::scope(|scope| {
        let clients = [0, 1, 2].map(|at| scope.spawn(move || probe(at)));
        work();
        is_done.store(true, Ordering::Relaxed);
        clients.map(|client| client.join().expect("every command succeeds")).concat()
    });
    all.sort_by(f64::total_cmp);
    all
}
