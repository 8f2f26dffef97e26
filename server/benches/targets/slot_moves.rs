//! The latency of clients while a million keys move into one slot and back, beside their latency before that.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::Filter;
use crate::servers::{connect, dotted, words};

const KEYS: usize = 1_000_000;
/// Each is sent by a client of its own, with a random number in it.
const COMMANDS: [&str; 3] = ["GET user:#", "SET user:# new", "INCR other:#"];

pub(crate) fn run(chosen: &Filter, directory: &Path) {
    if !chosen.has("slot-move") {
        return;
    }
    let (_a, port, peer) = dotted(&directory.join("a"), &["--durability", "interval", "--spread-keys"]);
    let others = ["b", "c"].map(|name| dotted(&directory.join(name), &["--durability", "interval", "--join", &peer]));
    let ports = [port, others[0].1, others[1].1];
    let mut client = connect(port).with_timeout(None);
    client.until("DOT.LAYOUT SHOW", |shown| shown.matches("serving\n1024").count() == 3);
    for from in (0..KEYS).step_by(500) {
        client.pipeline(&(from..from + 500).map(|n| words(&format!("SET user:{n} {n:0100}"))).collect::<Vec<_>>());
    }
    let idle = latencies_ms(ports, || std::thread::sleep(Duration::from_secs(20)));
    for direction in ["gather", "spread"] {
        let began = Instant::now();
        let moving = latencies_ms(ports, || drop(client.run(&format!("DOT.SLOTS {direction} PREFIX user:"))));
        println!("slot-move-{direction}-s\t{:.0}", began.elapsed().as_secs_f64());
        for (name, per_mille) in [("p50", 500), ("p99", 990), ("longest", 1_000)] {
            let [ours, before] = [&moving, &idle].map(|all| all[(all.len() - 1) * per_mille / 1_000]);
            println!("slot-move-{direction}-{name}-ms\t{ours:.1}\t{before:.1}\t{:.1}", ours / before);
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
