//! Explores all schedules of four steps (or `CRDT_LAWS_STEPS`) on two replicas, for several pairs of commands. The
//! first command of each pair changes an empty replica.

use quickcheck::{Arbitrary, Gen};

use super::Subject;
use super::run::{Failure, World, run};
use super::schedule::{Mode, Step};
use super::shrink::shrink;

/// The default schedule length. Each extra step takes about ten times as long.
const STEPS: usize = 4;
const REPLICAS: usize = 2;

/// The number of command pairs to try.
const PAIRS: usize = 3;

pub(crate) fn find<T: Subject>(mode: Mode) -> Option<Failure<T>> {
    let length = super::number("CRDT_LAWS_STEPS").map_or(STEPS, |steps| steps as usize);
    let pairs = pairs::<T>();
    let found =
        pairs.iter().find_map(|pair| deeper::<T>(mode, pair, length, &World::new(mode, REPLICAS), &mut Vec::new()));
    found.map(shrink)
}

/// Generates up to 24 distinct commands.
fn kinds<T: Subject>() -> Vec<T::Command> {
    let mut g = Gen::from_size_and_seed(4, 1);
    let mut kinds: Vec<T::Command> = Vec::new();
    for command in (0..200).map(|_| T::Command::arbitrary(&mut g)) {
        if kinds.len() < 24 && kinds.iter().all(|kind| format!("{kind:?}") != format!("{command:?}")) {
            kinds.push(command);
        }
    }
    kinds
}

/// Returns whether a new replica accepts any command. If not, no schedule has an event.
pub(crate) fn is_anything_accepted<T: Subject>() -> bool {
    kinds::<T>().iter().any(|command| T::start(super::Site::default()).run(0, command).is_some())
}

/// Picks pairs of distinct commands where the first changes an empty replica and the second changes the result.
fn pairs<T: Subject>() -> Vec<[T::Command; 2]> {
    let kinds = kinds::<T>();
    let changes = |before: &T, command: &T::Command| {
        let mut after = before.clone();
        after.run(0, command).is_some() && after.value() != before.value()
    };
    let fresh = T::start(super::Site::default());
    let mut pairs = Vec::new();
    for first in kinds.iter().filter(|first| changes(&fresh, first)) {
        let mut written = fresh.clone();
        written.run(0, first);
        let second = kinds.iter().filter(|second| format!("{second:?}") != format!("{first:?}"));
        pairs.extend(second.filter(|second| changes(&written, second)).map(|second| [first.clone(), second.clone()]));
    }
    let every = (pairs.len() / PAIRS).max(1);
    pairs.into_iter().step_by(every).take(PAIRS).collect()
}

fn deeper<T: Subject>(
    mode: Mode,
    commands: &[T::Command],
    length: usize,
    world: &World<T>,
    steps: &mut Vec<Step<T::Command>>,
) -> Option<Failure<T>> {
    if steps.len() == length {
        return if world.quiesce().is_err() { run::<T>(mode, steps.clone()) } else { None };
    }
    // Before the first event, the replicas are interchangeable.
    let replicas = if world.events() == 0 { 1 } else { REPLICAS };
    for step in next(mode, commands, world.events(), replicas) {
        let mut after = world.clone();
        steps.push(step);
        let failure = match after.step(&steps[steps.len() - 1]) {
            Ok(None) => None,
            Ok(Some((at, _))) if after.is_as_in(world, at) => None,
            Ok(Some(_)) => deeper(mode, commands, length, &after, steps),
            Err(_) => run::<T>(mode, steps.clone()),
        };
        if failure.is_some() {
            return failure;
        }
        steps.pop();
    }
    None
}

fn next<C: Clone>(mode: Mode, commands: &[C], events: usize, replicas: usize) -> Vec<Step<C>> {
    let mut steps = Vec::new();
    for at in 0..replicas {
        steps.extend(commands.iter().map(|command| Step::Do { at, wall_ms: 0, command: command.clone() }));
        steps.push(Step::Merge { to: at, from: 1 - at, ago: 0 });
        if mode != Mode::States {
            steps.extend((0..events).map(|event| Step::Deliver { to: at, event }));
        }
        if mode == Mode::Crashes {
            steps.push(Step::Crash { at, ago: 1 });
        }
    }
    steps
}
