//! Searches for a failing schedule, shrinks it, and replays a saved one.

use std::fmt;

use fastrand::Rng;

use crate::engine::schedule::{self, Drawing};
use crate::engine::{self, Action, REPLICAS, Step};
use crate::failure::{Failure, Saved};
use crate::spec::Spec;
use crate::subject::Subject;
use crate::world::{self, Found};

/// With a bound on size, one run in so many is long enough to show growth.
const GROWTH_EVERY: u64 = 25;
const GROWTH_STEPS: usize = 250;

/// The shape of a run, which follows from its seed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Shape {
    /// So many steps of all kinds.
    Mixed(usize),
    /// So many edits in bursts, after which counters have two or three digits.
    Bursts(usize),
    /// One replica makes more edits than a byte can count.
    Marathon,
}

impl Shape {
    const MARATHON_EDITS: usize = 300;

    fn of(seed: u64, has_bound: bool) -> Self {
        match seed {
            _ if seed % 125 == 87 => Self::Marathon,
            _ if seed % 125 == 62 => Self::Bursts(120),
            _ if seed % 25 == 12 => Self::Bursts(40),
            _ if has_bound && seed % GROWTH_EVERY == GROWTH_EVERY - 1 => Self::Mixed(GROWTH_STEPS),
            _ => Self::Mixed(4 + (seed % 24) as usize),
        }
    }
}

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

impl<S: Spec, T: Subject<S>> Search<'_, S, T> {
    /// Runs a schedule. Returns its number of edits if it passes.
    fn run(&mut self, steps: &[Step<S::Command>], bound: Option<Bound>) -> Result<usize, Box<Found<S::Command>>> {
        world::run(self.spec, self.subject, bound, steps)
    }

    /// Draws a schedule, and returns it with the bound that holds in it. Large numbers take more room, so none does there.
    fn draw(&self, seed: u64) -> (Vec<Step<S::Command>>, Option<Bound>) {
        let (shape, has_edges) = (Shape::of(seed, self.settings.bound.is_some()), seed % 10 == 7);
        let generate = &mut |random: &mut Rng| match has_edges && random.bool() {
            true => self.spec.generate_edge(random),
            false => self.spec.generate(random),
        };
        let mut drawing = Drawing::new(self.subject.abilities(), seed, generate);
        match shape {
            Shape::Mixed(length) => drawing.mixed(length),
            Shape::Bursts(edits) => drawing.bursts(edits, None),
            Shape::Marathon => drawing.bursts(Shape::MARATHON_EDITS, Some((seed / 125) as usize % REPLICAS)),
        }
        (drawing.finish(), self.settings.bound.filter(|_| matches!(shape, Shape::Mixed(_)) && !has_edges))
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
        if self.settings.bound.is_some() && self.settings.runs < GROWTH_EVERY {
            return Err(Error::Unusable(format!("a bound on size needs {GROWTH_EVERY} runs, one of which is long")));
        }
        let mut edits = 0;
        for run in 0..self.settings.runs {
            let seed = self.settings.seed.wrapping_add(run);
            let (steps, bound) = self.draw(seed);
            edits += self.run(&steps, bound).map_err(|found| {
                let spec = self.spec;
                let found = engine::shrink(*found, |it| spec.shrink(it), |it| self.run(it, bound).err().map(|it| *it));
                failure::<S>(found, bound, Some(seed))
            })?;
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
        schedule::sync(&mut steps, 0, abilities, false);
        let bound = self.settings.bound;
        let edits = self.run(&steps, bound).map_err(|found| failure::<S>(*found, bound, None))?;
        require_edits(edits > 0 || !steps.iter().any(|step| matches!(step.1, Action::Edit(..))))
    }
}

fn failure<S: Spec>(found: Found<S::Command>, bound: Option<Bound>, seed: Option<u64>) -> Error {
    let (saved, (rows, log)) = (Saved::write::<S>(found.fault.message(), bound, &found.steps), found.report);
    Error::Failed(Box::new(Failure::new(found.fault, rows, saved, seed, log)))
}

fn require_edits(has_any: bool) -> Result<(), Error> {
    if has_any { Ok(()) } else { Err(Error::Unusable("no command was accepted, so nothing was checked".to_owned())) }
}
