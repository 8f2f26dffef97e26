//! Searches for a failing schedule, shrinks it, and replays a saved one.

use std::fmt;

use crate::engine::{self, Action, REPLICAS, Step, schedule};
use crate::failure::{Failure, Saved};
use crate::plan::{GROWTH_EVERY, Plan, Planner, Values};
use crate::setup::{MAX_REPLICAS, Setup};
use crate::spec::Variety::{Few, Many, Prefixes, Unusual};
use crate::spec::{Spec, Variety};
use crate::subject::{Fault, Subject};
use crate::world::{self, Found};

/// A bound on the size of a replica, in the unit in which it measures itself. It must not depend on the number of edits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Bound {
    /// The size that is allowed in any case. It is checked in runs of three replicas.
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
    /// The most replicas in a run: from 3, the default, to 16.
    pub replicas: usize,
    /// Whether some runs have values of every [`Variety`]. By default they do not.
    pub has_wide_values: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self { runs: 1_000, seed: 0, bound: None, replicas: REPLICAS, has_wide_values: false }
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
    fn run(
        &mut self,
        setup: &Setup,
        steps: &[Step<S::Command>],
        bound: Option<Bound>,
    ) -> Result<usize, Box<Found<S::Command>>> {
        world::run(self.spec, self.subject, setup, bound, steps)
    }

    /// Returns the values that runs choose from, each as often as its weight.
    fn varieties(&mut self) -> &'static [Option<Variety>] {
        if self.settings.has_wide_values {
            &[None, Some(Few), Some(Few), Some(Few), Some(Many), Some(Prefixes), Some(Unusual), Some(Unusual)]
        } else if self.holds_prefixes() {
            &[None, Some(Few), Some(Few), Some(Prefixes)]
        } else {
            &[None, Some(Few), Some(Few)]
        }
    }

    /// Returns whether the type can hold keys other than the usual ones. An adapter that knows only those is not wrong.
    fn holds_prefixes(&mut self) -> bool {
        let (commands, abilities) = (self.spec.trial_of_prefixes(), self.subject.abilities());
        let mut passes =
            |by_states| self.run(&Setup::default(), &schedule::trial(&commands, abilities, by_states), None).is_ok();
        !commands.is_empty() && passes(false) && passes(true)
    }

    /// Shrinks the steps of a failure, and then its setup.
    fn shrink(&mut self, found: Found<S::Command>, plan: Plan<S::Command>, seed: u64) -> Error {
        let (spec, Plan { mut setup, bound, .. }) = (self.spec, plan);
        let mut found =
            engine::shrink(found, |it| spec.shrink(it), |it| self.run(&setup, it, bound).err().map(|it| *it));
        let mut candidates = setup.simpler(schedule::replicas_of(&found.steps)).into_iter();
        // A program that has crashed or hung is slow to try again.
        while let (Fault::Violation(_), Some(simpler)) = (&found.fault, candidates.next()) {
            if let Err(other) = self.run(&simpler, &found.steps, bound)
                && matches!(other.fault, Fault::Violation(_))
            {
                (found, setup) = (*other, simpler);
                candidates = setup.simpler(schedule::replicas_of(&found.steps)).into_iter();
            }
        }
        failure::<S>(found, setup, bound, Some(seed))
    }

    fn check_abilities(&self) -> Result<(), Error> {
        let abilities = self.subject.abilities();
        let why = match () {
            () if !abilities.merges && abilities.delivery.is_none() => {
                "the type can neither apply updates nor merge states"
            }
            () if self.subject.joins() && abilities.delivery.is_none() => {
                "the type joins updates, but cannot apply them"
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
        if !(REPLICAS..=MAX_REPLICAS).contains(&self.settings.replicas) {
            return Err(Error::Unusable(format!("a check has {REPLICAS} to {MAX_REPLICAS} replicas")));
        }
        // A fault here shows again in the first run, with its report.
        let empty = self.subject.reset(REPLICAS).and_then(|()| self.subject.read(0)).ok();
        let spec = self.spec;
        let planner = Planner {
            generate: &|random, values| match values {
                Values::Usual => spec.generate(random),
                Values::Edge => spec.generate_edge(random),
                Values::Varied(variety) => spec.generate_varied(random, variety),
                Values::Focused(focus) => spec.generate_focused(random, focus),
            },
            may_add: &|command| empty.as_ref().is_none_or(|empty| spec.fit(command, empty, 0).is_some()),
            has_long_runs: true,
            settings: self.settings,
            abilities: self.subject.abilities(),
            has_clock: self.subject.has_clock(),
            joins: self.subject.joins(),
            varieties: self.varieties(),
        };
        let mut edits = 0;
        for run in 0..self.settings.runs {
            let seed = self.settings.seed.wrapping_add(run);
            let plan = planner.draw(seed);
            match self.run(&plan.setup, &plan.steps, plan.bound) {
                Ok(more) => edits += more,
                Err(found) => return Err(self.shrink(*found, plan, seed)),
            }
            progress(run + 1);
        }
        require_edits(edits > 0)
    }

    /// Runs a saved failure, and then syncs all replicas. Its bound on size holds unless the settings have one.
    pub(crate) fn replay(&mut self, saved: &str) -> Result<(), Error> {
        let Saved { bound, setup, .. } = Saved::read(saved).map_err(Error::Unusable)?;
        self.settings.bound = self.settings.bound.or(bound);
        self.check_abilities()?;
        let (mut steps, abilities) = (Saved::steps::<S>(saved).map_err(Error::Unusable)?, self.subject.abilities());
        if let Some(lacking) = steps.iter().find_map(|step| step.1.lacks(abilities)) {
            return Err(Error::Unusable(format!("the saved failure needs a type that can {lacking}")));
        }
        if !setup.clocks.is_empty() && !self.subject.has_clock() {
            return Err(Error::Unusable("the saved failure needs a type whose clock can be set".to_owned()));
        }
        if setup.batching.is_some() && !self.subject.joins() {
            return Err(Error::Unusable("the saved failure needs a type that can join updates".to_owned()));
        }
        // It first runs as it was saved. The sync could hide a failure that shows only in the last batch or the final check.
        let bound = self.settings.bound;
        self.run(&setup, &steps, bound).map_err(|found| failure::<S>(*found, setup.clone(), bound, None))?;
        schedule::sync(&mut steps, setup.replicas, 0, abilities, false);
        let edits = self.run(&setup, &steps, bound).map_err(|found| failure::<S>(*found, setup, bound, None))?;
        require_edits(edits > 0 || !steps.iter().any(|step| matches!(step.1, Action::Edit(..))))
    }
}

/// A part of a check that its user turns on.
pub(crate) struct CheckOption {
    is_on: bool,
    pub(crate) in_rust: &'static str,
    pub(crate) for_program: Option<&'static str>,
}

/// Returns the options that a check does not use, so that a pass claims no more than it has shown.
pub(crate) fn options_off<S: Spec>(subject: &impl Subject<S>, settings: Settings) -> Vec<CheckOption> {
    let abilities = subject.abilities();
    let option = |is_on, in_rust, for_program| CheckOption { is_on, in_rust, for_program: Some(for_program) };
    let mut options = vec![
        option(settings.replicas > REPLICAS, "replicas", "--replicas"),
        option(settings.has_wide_values, "wide_values", "--wide-values"),
        option(settings.bound.is_some(), "bounded", "--max-size"),
        option(abilities.delivery.is_some(), "updates", "apply"),
        option(subject.joins(), "joined_updates", "join_updates"),
        option(abilities.merges, "states", "state and merge"),
        option(abilities.saves, "saving", "save and load"),
        option(abilities.compacts, "compaction", "compact"),
        option(abilities.collects, "garbage_collection", "gc_report and collect_garbage"),
        CheckOption { is_on: abilities.crashes, in_rust: "crashes", for_program: None },
        option(abilities.undoes, "undo", "undo"),
        option(subject.has_clock(), "skewed_clocks", "set_wall_clock"),
    ];
    options.retain(|option| !option.is_on);
    options
}

fn failure<S: Spec>(found: Found<S::Command>, setup: Setup, bound: Option<Bound>, seed: Option<u64>) -> Error {
    let (saved, (rows, log)) = (Saved::write::<S>(found.fault.message(), bound, setup, &found.steps), found.report);
    Error::Failed(Box::new(Failure::new(found.fault, rows, saved, seed, log)))
}

fn require_edits(has_any: bool) -> Result<(), Error> {
    if has_any { Ok(()) } else { Err(Error::Unusable("no command was accepted, so nothing was checked".to_owned())) }
}
