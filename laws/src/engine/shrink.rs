//! Shrinks a failing schedule: fewer steps first, then simpler ones, then fewer replicas.

use std::mem::discriminant;

use crate::engine::schedule::replicas_of;
use crate::engine::{Action, Fault, Found, Step};

/// The most schedules that are tried to shrink a violation, and a crash, after which a program must start again.
const TRIES: usize = 3_000;
const TRIES_OF_CRASH: usize = 100;
/// A schedule counts as one try for each so many steps.
const STEPS_PER_TRY: usize = 64;

/// Returns the smallest failure of the same kind that it finds. `simpler` returns the commands to try in place of one.
pub fn shrink<C: Clone, R>(
    mut found: Found<C, R>,
    simpler: impl Fn(&C) -> Vec<C>,
    mut run: impl FnMut(&[Step<C>]) -> Option<Found<C, R>>,
) -> Found<C, R> {
    let mut tries = match found.fault {
        Fault::Violation(_) => TRIES,
        Fault::Broken(_) => TRIES_OF_CRASH,
        Fault::Hung(_) => 0,
    };
    loop {
        let is_affordable = |steps: &Vec<Step<C>>| {
            tries.checked_sub(steps.len().div_ceil(STEPS_PER_TRY)).map(|left| tries = left).is_some()
        };
        let smaller = smaller(&found.steps, &simpler)
            .take_while(is_affordable)
            .find_map(|steps| run(&steps).filter(|other| discriminant(&other.fault) == discriminant(&found.fault)));
        match smaller {
            Some(smaller) => found = smaller,
            None => return found,
        }
    }
}

/// Returns the schedules that are one reduction away, the largest reductions first.
fn smaller<'s, C: Clone>(
    steps: &'s [Step<C>],
    simpler: &'s impl Fn(&C) -> Vec<C>,
) -> impl Iterator<Item = Vec<Step<C>>> + 's {
    let only = move |keeps: &dyn Fn(&Step<C>) -> bool| Vec::from_iter(steps.iter().filter(|it| keeps(it)).cloned());
    let replicas = replicas_of(steps);
    let of_replicas = (0..replicas).filter(|_| steps.len() > STEPS_PER_TRY);
    let of_replicas = of_replicas.flat_map(move |at| [only(&|step| step.0 == at), only(&|step| step.0 != at)]);
    let lengths = std::iter::successors(Some(steps.len() / 2), |length| Some(length / 2));
    let shorter = lengths.take_while(|length| *length > 0).flat_map(move |length| {
        let without = move |start: usize| [&steps[..start], &steps[(start + length).min(steps.len())..]].concat();
        (0..steps.len()).step_by(length).map(without)
    });
    let replaced = steps.iter().enumerate().flat_map(move |(index, Step(at, action))| {
        let others: Vec<Action<C>> = match action {
            Action::Edit(label, command) => simpler(command).into_iter().map(|it| Action::Edit(*label, it)).collect(),
            Action::Receive(_) => (0..replicas).map(Action::Merge).collect(),
            Action::Crash(lost) => (0..*lost).map(Action::Crash).collect(),
            _ => Vec::new(),
        };
        others.into_iter().map(move |other| [&steps[..index], &[Step(*at, other)], &steps[index + 1..]].concat())
    });
    of_replicas.filter(|fewer| fewer.len() < steps.len()).chain(shorter).chain(replaced).chain(renamed(steps))
}

/// Returns the schedules with fewer replicas, or with the same ones under earlier names.
fn renamed<C: Clone>(steps: &[Step<C>]) -> impl Iterator<Item = Vec<Step<C>>> + '_ {
    // A renaming gives each replica its new name. It joins a replica to an earlier one, or swaps the two.
    let (replicas, mut renamings) = (replicas_of(steps), Vec::new());
    for late in 1..replicas {
        for early in 0..late {
            let mut names: Vec<usize> = (0..replicas).collect();
            names[late] = early;
            renamings.push(names.clone());
            names[early] = late;
            renamings.push(names);
        }
    }
    let rename = |names: Vec<usize>| -> Vec<Step<C>> {
        let action = |action: &Action<C>| match action {
            Action::Merge(from) => Action::Merge(names[*from]),
            other => other.clone(),
        };
        steps.iter().map(|Step(at, it)| Step(names[*at], action(it))).collect()
    };
    renamings.into_iter().map(rename).filter(|other| other.iter().map(|it| it.0).lt(steps.iter().map(|it| it.0)))
}
