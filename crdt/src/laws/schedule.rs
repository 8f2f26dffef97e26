//! Schedules: the steps of a test run, and their random generation.

use quickcheck::{Arbitrary, Gen};

/// The delivery model for updates between replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Merges of whole states, including stale ones.
    States,
    /// Deltas in causal order, and merges.
    Causal,
    /// Deltas in any order, duplicated, lost and fetched again, and merges.
    ///
    /// Replicas must converge, but are not compared with the specification: a delta that overtakes others reveals part
    /// of their effect.
    Unordered,
    /// Like `Causal`, with crashes that roll a replica back and start a new incarnation.
    Crashes,
}

impl Mode {
    /// Every mode.
    pub const ALL: [Mode; 4] = [Mode::States, Mode::Causal, Mode::Unordered, Mode::Crashes];
}

/// One step of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<C> {
    /// A replica executes a command.
    Do {
        /// The replica's index.
        at: usize,
        /// The replica's wall time.
        wall_ms: u64,
        /// The command.
        command: C,
    },
    /// A replica applies a delta.
    Deliver {
        /// The receiving replica's index.
        to: usize,
        /// The index of the delta's event, modulo the number of events.
        event: usize,
    },
    /// A replica merges another replica's state.
    Merge {
        /// The receiving replica's index.
        to: usize,
        /// The sending replica's index.
        from: usize,
        /// The state's age in changes, modulo the length of the sender's history.
        ago: usize,
    },
    /// A replica rolls back to an earlier state and starts a new incarnation.
    Crash {
        /// The replica's index.
        at: usize,
        /// The number of changes lost, modulo the length of the replica's history.
        ago: usize,
    },
}

impl<C> Step<C> {
    /// The replica that changes.
    pub(crate) fn replica(&self) -> usize {
        match self {
            Step::Do { at, .. } | Step::Crash { at, .. } => *at,
            Step::Deliver { to, .. } | Step::Merge { to, .. } => *to,
        }
    }
}

/// The number of replicas.
pub(crate) const REPLICAS: usize = 3;
/// Schedules with at least this many steps draw from more commands.
const LONG: usize = 18;

pub(crate) fn arbitrary<C: Arbitrary>(g: &mut Gen, mode: Mode, size: usize) -> Vec<Step<C>> {
    let below = |g: &mut Gen, bound: usize| usize::arbitrary(g) % bound;
    // Draw from a few commands so that they conflict; two of 256 elements rarely do. Long schedules use more, to
    // exceed the capacity of bounded structures.
    let kinds = if size >= LONG { 12 } else { 3 };
    let commands: Vec<C> = (0..kinds).map(|_| C::arbitrary(g)).collect();
    let step = |g: &mut Gen| match (below(g, 12), mode) {
        (0..5, _) => {
            let command = commands[below(g, commands.len())].clone();
            Step::Do { at: below(g, REPLICAS), wall_ms: below(g, 4) as u64, command }
        }
        (5..8, Mode::Causal | Mode::Unordered | Mode::Crashes) => {
            Step::Deliver { to: below(g, REPLICAS), event: below(g, size) }
        }
        (11, Mode::Crashes) => Step::Crash { at: below(g, REPLICAS), ago: below(g, 3) },
        _ => {
            let ago = if below(g, 3) == 0 { below(g, size) } else { 0 };
            Step::Merge { to: below(g, REPLICAS), from: below(g, REPLICAS), ago }
        }
    };
    (0..size).map(|_| step(g)).collect()
}
