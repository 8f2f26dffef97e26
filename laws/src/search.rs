//! Searches for a failing schedule, shrinks it, and replays a saved one.

use std::fmt;
use std::mem::discriminant;

use fastrand::Rng;

use crate::failure::{Failure, Saved};
use crate::schedule::{self, Action, REPLICAS, Step};
use crate::spec::Spec;
use crate::subject::{Fault, Subject};
use crate::world::{self, Trace};

/// The most schedules that are tried to shrink a violation, and a crash, after which a program must start again.
const SHRINKS: usize = 3_000;
const SHRINKS_OF_CRASH: usize = 100;
/// With a bound on size, one run in so many is long.
const LONG_EVERY: u64 = 25;
const LONG_STEPS: usize = 250;

/// A bound on the size of a replica, in the unit in which it measures itself. It must not depend on the number of edits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Bound {
    /// The size that is allowed in any case. There are three replicas.
    pub base: u64,
    /// The further size that is allowed for each number, string or other primitive in the replica's value.
    pub per_element: u64,
}

/// The settings of a search.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Settings {
    /// The number of schedules: 1,000 by default.
    pub runs: u64,
    /// The seed of the first schedule. The others count up from it.
    pub seed: u64,
    /// The bound on the size of a replica, if it is to be checked.
    pub bound: Option<Bound>,
}

impl Default for Settings {
    fn default() -> Self {
        Self { runs: 1_000, seed: 0, bound: None }
    }
}

/// The reason that a check has not passed.
#[non_exhaustive]
pub enum Error {
    /// A schedule fails.
    Failed(Box<Failure>),
    /// Nothing could be checked, for this reason.
    Unusable(String),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(failure) => failure.fmt(f),
            Self::Unusable(why) => why.fmt(f),
        }
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Error {}

pub(crate) struct Search<'s, S, T> {
    pub(crate) spec: &'s S,
    pub(crate) subject: &'s mut T,
    pub(crate) settings: Settings,
}

/// The steps that applied in a failing run, and its outcome.
struct Found<C> {
    steps: Vec<Step<C>>,
    trace: Trace,
    fault: Fault,
    log: String,
}

impl<S: Spec, T: Subject<S>> Search<'_, S, T> {
    /// Runs a schedule. Returns its number of edits if it passes.
    fn run(&mut self, steps: &[Step<S::Command>]) -> Result<usize, Box<Found<S::Command>>> {
        let mut trace = world::run(self.spec, self.subject, self.settings.bound, steps);
        let Some(fault) = trace.fault.take() else { return Ok(trace.edits) };
        let steps = trace.taken.iter().map(|index| steps[*index].clone()).collect();
        Err(Box::new(Found { steps, trace, fault, log: self.subject.log() }))
    }

    fn check_abilities(&self) -> Result<(), Error> {
        let abilities = self.subject.abilities();
        let why = match () {
            () if !abilities.merges && abilities.delivery.is_none() => {
                "the type can neither apply updates nor merge states"
            }
            () if self.settings.bound.is_some() && !abilities.measures => "a bound on size needs the operation `size`",
            () => return Ok(()),
        };
        Err(Error::Unusable(why.to_owned()))
    }

    /// Runs all schedules, short ones first, and reports the number of those that have passed to `progress`.
    pub(crate) fn check(&mut self, progress: &mut dyn FnMut(u64)) -> Result<(), Error> {
        self.check_abilities()?;
        if self.settings.bound.is_some() && self.settings.runs < LONG_EVERY {
            return Err(Error::Unusable(format!("a bound on size needs {LONG_EVERY} runs, one of which is long")));
        }
        let mut edits = 0;
        for run in 0..self.settings.runs {
            let seed = self.settings.seed.wrapping_add(run);
            let is_long = self.settings.bound.is_some() && seed % LONG_EVERY == LONG_EVERY - 1;
            let length = if is_long { LONG_STEPS } else { 4 + (seed % 24) as usize };
            let steps = schedule::draw(self.spec, self.subject.abilities(), length, &mut Rng::with_seed(seed));
            edits += self
                .run(&steps)
                .map_err(|found| self.shrink(*found))
                .map_err(|found| self.failure(found, Some(seed)))?;
            progress(run + 1);
        }
        require_edits(edits > 0)
    }

    /// Runs a saved failure, and then syncs all replicas. Its bound on size holds unless the settings have one.
    pub(crate) fn replay(&mut self, saved: &str) -> Result<(), Error> {
        self.settings.bound = self.settings.bound.or(Saved::read(saved).map_err(Error::Unusable)?.bound);
        self.check_abilities()?;
        let (mut steps, abilities) = (Saved::steps::<S>(saved).map_err(Error::Unusable)?, self.subject.abilities());
        if let Some(lacking) = steps.iter().find_map(|step| step.1.lacks(abilities)) {
            return Err(Error::Unusable(format!("the saved failure needs a type that can {lacking}")));
        }
        schedule::sync(&mut steps, abilities, false);
        let edits = self.run(&steps).map_err(|found| self.failure(*found, None))?;
        require_edits(edits > 0 || !steps.iter().any(|step| matches!(step.1, Action::Edit(..))))
    }

    fn failure(&self, found: Found<S::Command>, seed: Option<u64>) -> Error {
        let saved = Saved::write::<S>(found.fault.message(), self.settings.bound, &found.steps);
        Error::Failed(Box::new(Failure::new(found.fault, found.trace.rows, saved, seed, found.log)))
    }

    fn shrink(&mut self, mut found: Found<S::Command>) -> Found<S::Command> {
        let mut tries = match found.fault {
            Fault::Violation(_) => SHRINKS,
            Fault::Broken(_) => SHRINKS_OF_CRASH,
            Fault::Hung(_) => 0,
        };
        loop {
            let smaller = smaller(self.spec, &found.steps).into_iter().take(tries).find_map(|steps| {
                tries -= 1;
                self.run(&steps).err().filter(|other| discriminant(&other.fault) == discriminant(&found.fault))
            });
            match smaller {
                Some(smaller) => found = *smaller,
                None => return found,
            }
        }
    }
}

fn require_edits(has_any: bool) -> Result<(), Error> {
    if has_any { Ok(()) } else { Err(Error::Unusable("no command was accepted, so nothing was checked".to_owned())) }
}

/// Returns the schedules that are one reduction away, the largest reductions first.
fn smaller<S: Spec>(spec: &S, steps: &[Step<S::Command>]) -> Vec<Vec<Step<S::Command>>> {
    let mut all = Vec::new();
    let lengths =
        std::iter::successors(Some(steps.len() / 2), |length| Some(length / 2)).take_while(|length| *length > 0);
    for (start, length) in lengths.flat_map(|length| (0..steps.len()).step_by(length).map(move |start| (start, length)))
    {
        all.push([&steps[..start], &steps[(start + length).min(steps.len())..]].concat());
    }
    let replaced = |index: usize, step| [&steps[..index], &[step], &steps[index + 1..]].concat();
    for (index, Step(at, action)) in steps.iter().enumerate() {
        match action {
            Action::Edit(label, command) => {
                all.extend(
                    spec.shrink(command)
                        .into_iter()
                        .map(|simpler| replaced(index, Step(*at, Action::Edit(*label, simpler)))),
                );
            }
            Action::Receive(_) => all.extend((0..REPLICAS).map(|from| replaced(index, Step(*at, Action::Merge(from))))),
            _ => {}
        }
    }
    // Fewer replicas, and the same ones under earlier names.
    let renamed = |rename: &dyn Fn(usize) -> usize| -> Vec<_> {
        let action = |action: &Action<_>| {
            if let Action::Merge(from) = action { Action::Merge(rename(*from)) } else { action.clone() }
        };
        steps.iter().map(|Step(at, it)| Step(rename(*at), action(it))).collect()
    };
    let authors = |steps: &[Step<_>]| steps.iter().map(|step| step.0).collect::<Vec<_>>();
    for (low, high) in [(0, 1), (0, 2), (1, 2)] {
        let joined = renamed(&|at| if at == high { low } else { at });
        let swapped = renamed(&|at| {
            if at == high {
                low
            } else if at == low {
                high
            } else {
                at
            }
        });
        all.extend([joined, swapped].into_iter().filter(|other| authors(other) < authors(steps)));
    }
    all
}
