//! Searches for a failing schedule, shrinks it, and replays a saved one.

use std::fmt;

use crate::engine::{self, Action, REPLICAS, Step, schedule};
use crate::failure::{Failure, Saved};
use crate::pass::Pass;
use crate::plan::{GROWTH_EVERY, Plan, Planner, Values};
use crate::settings::{Bound, Settings};
use crate::setup::{MAX_REPLICAS, Setup};
use crate::spec::Variety::{Few, Many, Prefixes, Unusual};
use crate::spec::{Spec, Variety};
use crate::subject::{Fault, Subject};
use crate::world::{self, Found, Run};

/// The number of times that a difference between runs with and without reads must show again. Otherwise it is put down to chance.
const CONFIRMATIONS: usize = 24;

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
    fn run(
        &mut self,
        setup: &Setup,
        steps: &[Step<S::Command>],
        bound: Option<Bound>,
    ) -> Result<Run<S::Value>, Box<Found<S::Command>>> {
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

    /// Returns whether a repetition has failed only because the type draws random numbers, as for its ids or positions.
    fn fails_by_chance(&mut self, repetition: &Plan<S::Command>) -> bool {
        let Plan { setup, steps, .. } = repetition;
        let with_reads = Setup { skips_reads: false, ..setup.clone() };
        let Ok(first) = self.run(&with_reads, steps, None) else { return false };
        for _ in 0..CONFIRMATIONS {
            let is_same = self.run(&with_reads, steps, None).is_ok_and(|again| again == first);
            if !is_same || self.run(setup, steps, None).is_ok() {
                return true;
            }
        }
        false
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
    pub(crate) fn check(&mut self, progress: &mut dyn FnMut(u64)) -> Result<Pass, Error> {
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
        let mut pass = Pass::default();
        let (mut has_edits, mut has_changes) = (false, false);
        for number in 0..self.settings.runs {
            let seed = self.settings.seed.wrapping_add(number);
            let plan = planner.draw(seed);
            let run = match self.run(&plan.setup, &plan.steps, plan.bound) {
                Ok(run) => run,
                Err(found) => return Err(self.shrink(*found, plan, seed)),
            };
            has_edits |= run.edits > 0;
            has_changes |= run.has_changes;
            pass.rejected += run.rejected;
            if self.settings.skips_reads
                && !pass.is_random
                && let Some(repetition) = plan.repetition()
                && let Err(found) = self.run(&repetition.setup, &repetition.steps, None)
            {
                pass.is_random = matches!(found.fault, Fault::Violation(_)) && self.fails_by_chance(&repetition);
                if !pass.is_random {
                    return Err(self.shrink(*found, repetition, seed));
                }
            }
            progress(number + 1);
        }
        require_edits(has_edits)?;
        if !has_changes {
            let why = "no edit changed any value, so nothing was checked: `edit` ignores its commands, or `read` their effect";
            return Err(Error::Unusable(why.to_owned()));
        }
        Ok(pass)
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
        let run = self.run(&setup, &steps, bound).map_err(|found| failure::<S>(*found, setup, bound, None))?;
        require_edits(run.edits > 0 || !steps.iter().any(|step| matches!(step.1, Action::Edit(..))))
    }
}

fn failure<S: Spec>(found: Found<S::Command>, setup: Setup, bound: Option<Bound>, seed: Option<u64>) -> Error {
    let (saved, (rows, log)) = (Saved::write::<S>(found.fault.message(), bound, setup, &found.steps), found.report);
    Error::Failed(Box::new(Failure::new(found.fault, rows, saved, seed, log)))
}

fn require_edits(has_any: bool) -> Result<(), Error> {
    if has_any { Ok(()) } else { Err(Error::Unusable("no command was accepted, so nothing was checked".to_owned())) }
}
