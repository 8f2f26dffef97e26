//! Explores all schedules of four steps (or `CRDT_LAWS_STEPS`) on two replicas, for several pairs of commands. The
//! first command of each pair changes an empty replica.

use ::laws::engine::{Action, Step, World as _};
use quickcheck::{Arbitrary, Gen};

use super::Subject;
use super::run::{self, Failure, World};
use super::schedule::{Mode, Timed};

/// The default schedule length. Each extra step takes about ten times as long.
const STEPS: usize = 4;
const REPLICAS: usize = 2;

/// The number of command pairs to try.
const PAIRS: usize = 3;

pub(crate) fn find<T: Subject>(mode: Mode) -> Option<Failure<T>> {
    let length = super::number("CRDT_LAWS_STEPS").map_or(STEPS, |steps| steps as usize);
    pairs::<T>().iter().find_map(|pair| deeper::<T>(mode, pair, length, World::new(mode, REPLICAS), &mut Vec::new()))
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
    mut world: World<T>,
    steps: &mut Vec<Step<Timed<T::Command>>>,
) -> Option<Failure<T>> {
    if steps.len() == length {
        return world.finish().err().and_then(|_| run::find(mode, steps));
    }
    // Before the first event, the replicas are interchangeable.
    let replicas = if world.events() == 0 { 1 } else { REPLICAS };
    for step in next(mode, commands, world.events(), replicas) {
        let (mut after, at) = (world.clone(), step.0);
        let outcome = after.step(at, &step.1);
        steps.push(step);
        let failure = match outcome {
            Ok(_) if after.is_as_in(&world, at) => None,
            Ok(_) => deeper(mode, commands, length, after, steps),
            Err(_) => run::find(mode, steps),
        };
        if failure.is_some() {
            return failure;
        }
        steps.pop();
    }
    None
}

/// Returns the possible next steps. The label of an edit is the number of its event.
fn next<C: Clone>(mode: Mode, commands: &[C], events: usize, replicas: usize) -> Vec<Step<Timed<C>>> {
    let of_replica = |at: usize| {
        let edits = commands.iter().map(|command| Action::Edit(events, (0, command.clone())));
        let updates = (0..events).filter(|_| mode != Mode::States).map(Action::Apply);
        let crash = (mode == Mode::Crashes).then_some(Action::Crash(1));
        Vec::from_iter(edits.chain([Action::Merge(1 - at)]).chain(updates).chain(crash).map(|it| Step(at, it)))
    };
    (0..replicas).flat_map(of_replica).collect()
}
