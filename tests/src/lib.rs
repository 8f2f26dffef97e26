//! The simulator: the replica code of the server, under one 64-bit seed.
//!
//! The seed decides everything: the workload, how long every message takes, which are lost, doubled or overtaken,
//! who is cut off from whom, which node crashes with its unsynced writes, whose wall clock jumps. An [`Oracle`]
//! that has seen every write says at the end what must be live, and nothing else may be.
//!
//! ```
//! let outcome = simulator::run(7, &simulator::Plan::default());
//! assert_eq!(outcome.violation, None);
//! assert_eq!(outcome, simulator::run(7, &simulator::Plan::default()), "a seed replays exactly");
//! ```
#![forbid(unsafe_code)]

mod control;
mod procedures;
#[doc(hidden)]
pub mod shoppers;
#[doc(hidden)]
pub mod traces;
pub mod traffic;
mod workload;

pub use control::run_last_writer_wins;
pub use replica::sim::{Fault, Oracle, Outcome, Plan, Sabotage, Scene};
use workload::{Mix, Workload};

/// Runs one seed with clients that do a bit of everything.
#[must_use]
pub fn run(seed: u64, plan: &Plan) -> Outcome {
    let mix = if plan.limits { Mix::Large } else { Mix::Everything };
    replica::sim::run(seed, plan, &mut Workload::new(mix))
}

/// Runs one seed with clients that do little else than count, and set counters back.
#[must_use]
pub fn run_counting(seed: u64, plan: &Plan) -> Outcome {
    replica::sim::run(seed, plan, &mut Workload::new(Mix::Counters))
}

/// Runs one seed with clients that mostly patch and read one large string.
#[must_use]
pub fn run_patching(seed: u64, plan: &Plan) -> (Outcome, replica::sim::Coverage) {
    replica::sim::run_with_coverage(seed, plan, &mut Workload::new(Mix::HotString))
}

#[cfg(doctest)]
#[doc = include_str!("../../docs/start/libraries.md")]
struct Libraries;

// These pages embed the server, which only this feature links.
#[cfg(all(doctest, feature = "guides"))]
#[doc = include_str!("../../docs/start/own-type.md")]
#[doc = include_str!("../../docs/offline/rust.md")]
#[doc = include_str!("../../docs/offline/versions.md")]
struct Guides;

// Only the examples of the manual use it.
#[cfg(feature = "guides")]
use server as _;
