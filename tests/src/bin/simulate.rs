//! Runs the simulator over any number of seeds; a seed that fails is printed and replays exactly.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use clap::Parser;
use replica::sim::Outcome;
use simulator::{Fault, Plan, Scene, run, run_counting, run_patching};

const MIN_CALM_SECONDS: u64 = 20;

/// Runs the replication protocol under random schedules and faults, and checks every run.
#[derive(Parser)]
struct Arguments {
    /// How many seeds to run.
    #[arg(long, default_value_t = 1_000)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Nodes at the start.
    #[arg(long, default_value_t = 3)]
    nodes: usize,
    /// Zones, among which the nodes are dealt out. Most requests then stay in their zone.
    #[arg(long, default_value_t = 1)]
    zones: usize,
    /// Replicas of the partition.
    #[arg(long, default_value_t = 3)]
    replicas: u8,
    /// How many virtual seconds clients write and things break.
    #[arg(long, default_value_t = 12)]
    seconds: u64,
    /// How many virtual seconds of calm follow [default: as many as --seconds, and at least 20].
    #[arg(long)]
    calm: Option<u64>,
    /// Let another node join in the middle.
    #[arg(long)]
    join: bool,
    /// Let the nodes commit a layout by themselves when it has, or when they have zones.
    #[arg(long)]
    automatic: bool,
    /// Let operators commit layouts, also several at once.
    #[arg(long)]
    layouts: bool,
    /// Copy the disk of a node now and then, and start the copy beside the original.
    #[arg(long)]
    copies: bool,
    /// Upgrade nodes, and set them back, so that they differ in what they can do.
    #[arg(long)]
    upgrades: bool,
    /// Make all limits of lengths a thousandth of what they are, and let clients come near them.
    #[arg(long)]
    limits: bool,
    /// Let clients do little else than count.
    #[arg(long)]
    counters: bool,
    /// Let clients mostly patch and read one large string.
    #[arg(long, conflicts_with = "counters")]
    patches: bool,
    /// Let a record vanish from a disk when everything has come to rest.
    #[arg(long)]
    rot: bool,
    /// Stage this again and again.
    #[arg(long, value_enum)]
    scene: Option<SceneArg>,
    /// Stop at the first violation.
    #[arg(long)]
    first: bool,
}

/// What can be staged.
#[derive(Clone, Copy, clap::ValueEnum)]
enum SceneArg {
    /// Owners are cut off, handed what they missed, and lose power. Wants five nodes.
    Handover,
    /// An owner leaves and comes back while it is told late what another wrote alone.
    Bridge,
    /// One that stands in begins to hand over, and is cut off again. Wants five nodes, and clients that count.
    Relapse,
}

/// What all runs came to.
#[derive(Default)]
struct Totals {
    acknowledged: u64,
    stood_in: u64,
    delivered: u64,
    compared: u64,
    failed: u64,
    faults: BTreeMap<Fault, u64>,
}

fn main() -> ExitCode {
    let Arguments {
        seeds,
        from,
        nodes,
        zones,
        replicas,
        seconds,
        calm,
        join,
        automatic,
        layouts,
        copies,
        upgrades,
        limits,
        counters,
        patches,
        rot,
        scene,
        first,
    } = Arguments::parse();
    let troubled_ms = seconds * 1_000;
    // Some nodes repair one cell per round trip, so the time to converge grows with the number of writes.
    let calm = calm.unwrap_or(seconds.max(MIN_CALM_SECONDS));
    let scene = scene.map(|scene| match scene {
        SceneArg::Handover => Scene::Handover,
        SceneArg::Bridge => Scene::Bridge,
        SceneArg::Relapse => Scene::Relapse,
    });
    let plan = Plan {
        scene,
        nodes,
        zones,
        replicas,
        join,
        automatic,
        layouts,
        copies,
        upgrades,
        limits,
        rot,
        troubled_ms,
        calm_ms: calm * 1_000,
        ..Plan::default()
    };
    let (next, done) = (AtomicU64::new(from), AtomicU64::new(0));
    let totals = Mutex::new(Totals::default());
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= from + seeds {
                return;
            }
            let run_seed = || {
                if counters {
                    run_counting(seed, &plan)
                } else if patches {
                    run_patching(seed, &plan).0
                } else {
                    run(seed, &plan)
                }
            };
            // A failed assertion has printed its message, but not its seed.
            let outcome = std::panic::catch_unwind(run_seed).unwrap_or_else(|_| Outcome {
                violation: Some("a node has panicked".to_owned()),
                ..Outcome::default()
            });
            let totals = &mut *totals.lock().unwrap_or_else(PoisonError::into_inner);
            totals.acknowledged += outcome.acknowledged;
            totals.stood_in += outcome.stood_in;
            totals.delivered += outcome.delivered;
            totals.compared += outcome.compared;
            outcome.faults.iter().for_each(|(fault, times)| *totals.faults.entry(*fault).or_default() += times);
            if let Some(violation) = outcome.violation {
                totals.failed += 1;
                println!("seed {seed}: {violation}");
                if first {
                    next.store(u64::MAX / 2, Ordering::Relaxed);
                }
            }
            let done = done.fetch_add(1, Ordering::Relaxed) + 1;
            if done.is_multiple_of(500) {
                eprintln!("{done} of {seeds} seeds, {} failed", totals.failed);
            }
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(work))));
    let totals = totals.into_inner().unwrap_or_else(PoisonError::into_inner);
    let faults: Vec<String> = totals.faults.iter().map(|(fault, times)| format!("{fault:?} {times}")).collect();
    println!("faults: {}", faults.join(", "));
    println!(
        "{seeds} seeds, {} acknowledged events, {} times held by a stand-in, {} messages, {} reads held against majorities, {} violations",
        totals.acknowledged, totals.stood_in, totals.delivered, totals.compared, totals.failed
    );
    if totals.failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
