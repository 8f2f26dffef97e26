//! The steps of a test run, and the schedules that the crate `laws` draws for a mode.

use ::laws::Delivery;
use ::laws::engine::{self, Abilities};
use quickcheck::{Arbitrary, Gen};

use super::erased::{AnySubject, Command};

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
    pub(super) fn map<D>(self, convert: fn(C) -> D) -> Step<D> {
        match self {
            Step::Do { at, wall_ms, command } => Step::Do { at, wall_ms, command: convert(command) },
            Step::Deliver { to, event } => Step::Deliver { to, event },
            Step::Merge { to, from, ago } => Step::Merge { to, from, ago },
            Step::Crash { at, ago } => Step::Crash { at, ago },
        }
    }

    /// The replica that changes.
    pub(crate) fn replica(&self) -> usize {
        match self {
            Step::Do { at, .. } | Step::Crash { at, .. } => *at,
            Step::Deliver { to, .. } | Step::Merge { to, .. } => *to,
        }
    }
}

/// A command with the wall time at which it is executed.
pub(super) type Timed = (u64, Command);

/// The numbers of different commands that runs draw from, in turn. Among few, most conflict even if the type has many keys.
/// A bug that needs a certain combination of commands shows only among many.
const POOL_SIZES: [usize; 7] = [3, 100, 6, 100, 12, 3, 100];

pub(super) fn draw(subject: &dyn AnySubject, mode: Mode, seed: u64) -> Vec<engine::Step<Timed>> {
    let generator = &mut Gen::from_size_and_seed(4 + (seed % 17) as usize, seed);
    let size = POOL_SIZES[seed as usize % POOL_SIZES.len()];
    let commands: Vec<Command> = (0..size).map(|_| subject.arbitrary(generator)).collect();
    let delivery = (mode != Mode::States).then_some(Delivery::AnyOrder);
    let abilities = Abilities { delivery, merges: true, crashes: mode == Mode::Crashes, ..Abilities::default() };
    engine::draw(abilities, seed, &|random| (random.u64(..4), commands[random.usize(..size)].clone()))
}

/// Returns the commands that are tried in place of one in a failure.
pub(super) fn simpler((wall_ms, command): &Timed) -> Vec<Timed> {
    let earlier = wall_ms.shrink().map(|wall_ms| (wall_ms, command.clone()));
    earlier.chain(command.simpler().into_iter().map(|command| (*wall_ms, command))).collect()
}
