//! Explores all schedules of four steps (or `CRDT_LAWS_STEPS`) on two replicas, for several pairs of commands. The
//! first command of each pair changes an empty replica.

use ::laws::engine::{Action, Step, World as _};
use quickcheck::Gen;

use super::erased::{AnySubject, Command, State};
use super::run::{self, Violation, World};
use super::schedule::{Mode, Timed};

/// The default schedule length. Each extra step takes about ten times as long.
const STEPS: usize = 4;
const REPLICAS: usize = 2;

/// The number of command pairs to try.
const PAIRS: usize = 3;

pub(super) fn find(subject: &dyn AnySubject, mode: Mode) -> Option<Violation> {
    let length = super::number("CRDT_LAWS_STEPS").map_or(STEPS, |steps| steps as usize);
    pairs(subject)
        .iter()
        .find_map(|pair| deeper(subject, mode, pair, length, World::new(subject, mode, REPLICAS), &mut Vec::new()))
}

/// Generates up to 24 distinct commands.
fn kinds(subject: &dyn AnySubject) -> Vec<Command> {
    let mut g = Gen::from_size_and_seed(4, 1);
    let mut kinds: Vec<Command> = Vec::new();
    for command in (0..200).map(|_| subject.arbitrary(&mut g)) {
        if kinds.len() < 24 && kinds.iter().all(|kind| format!("{kind:?}") != format!("{command:?}")) {
            kinds.push(command);
        }
    }
    kinds
}

/// Returns whether a new replica accepts any command. If not, no schedule has an event.
pub(super) fn is_anything_accepted(subject: &dyn AnySubject) -> bool {
    kinds(subject).iter().any(|command| State::start(subject, super::Site::default()).run(0, command).is_some())
}

/// Picks pairs of distinct commands where the first changes an empty replica and the second changes the result.
fn pairs(subject: &dyn AnySubject) -> Vec<[Command; 2]> {
    let kinds = kinds(subject);
    let changes = |before: &State<'_>, command: &Command| {
        let mut after = before.clone();
        after.run(0, command).is_some() && !after.same_value(before)
    };
    let fresh = State::start(subject, super::Site::default());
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

fn deeper(
    subject: &dyn AnySubject,
    mode: Mode,
    commands: &[Command],
    length: usize,
    mut world: World<'_>,
    steps: &mut Vec<Step<Timed>>,
) -> Option<Violation> {
    if steps.len() == length {
        return world.finish().err().and_then(|_| run::find(subject, mode, steps));
    }
    // Before the first event, the replicas are interchangeable.
    let replicas = if world.events() == 0 { 1 } else { REPLICAS };
    for step in next(mode, commands, world.events(), replicas) {
        let (mut after, at) = (world.clone(), step.0);
        let outcome = after.step(at, &step.1);
        steps.push(step);
        let failure = match outcome {
            Ok(_) if after.is_as_in(&world, at) => None,
            Ok(_) => deeper(subject, mode, commands, length, after, steps),
            Err(_) => run::find(subject, mode, steps),
        };
        if failure.is_some() {
            return failure;
        }
        steps.pop();
    }
    None
}

/// Returns the possible next steps. The label of an edit is the number of its event.
fn next(mode: Mode, commands: &[Command], events: usize, replicas: usize) -> Vec<Step<Timed>> {
    let of_replica = |at: usize| {
        let edits = commands.iter().map(|command| Action::Edit(events, (0, command.clone())));
        let updates = (0..events).filter(|_| mode != Mode::States).map(Action::Apply);
        let crash = (mode == Mode::Crashes).then_some(Action::Crash(1));
        Vec::from_iter(edits.chain([Action::Merge(1 - at)]).chain(updates).chain(crash).map(|it| Step(at, it)))
    };
    (0..replicas).flat_map(of_replica).collect()
}
