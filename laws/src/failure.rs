//! A failing schedule: its diagram, and its saved form.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::diagram::{Diagram, Row};
use crate::engine::schedule::replicas_of;
use crate::engine::{Action, REPLICAS, Step};
use crate::history::EDITS;
use crate::settings::Bound;
use crate::setup::{MAX_REPLICAS, Setup};
use crate::spec::Spec;
use crate::subject::Fault;

const FORMAT: u32 = 1;
/// The format of a failure that has a setup. A release that would ignore the setup refuses it.
const FORMAT_WITH_SETUP: u32 = 2;
/// An earlier release would replay such a failure without its joins, and pass.
const FORMAT_WITH_JOINS: u32 = 3;
/// It would also ignore gaps, and read after each step.
const FORMAT_WITH_GAPS_OR_UNREAD: u32 = 4;
const MAX_STEPS: usize = 20_000;

/// The line that follows a failure.
pub(crate) const ASSUMPTIONS_HINT: &str =
    "If the type never meets such steps, state what it relies on: see \"Assumptions\" in the README of `laws`.";

/// A shrunk schedule that fails.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Failure {
    /// The steps and the values after each. Its headline says what went wrong.
    pub diagram: Diagram,
    /// The schedule as one line of JSON, to replay as a regression test.
    pub saved: String,
    /// The seed of the schedule before it was shrunk.
    pub seed: Option<u64>,
    /// Whether a program under `dotted-laws` crashed, hung or broke the protocol, as opposed to breaking a law.
    pub is_of_program: bool,
    /// The end of what a program wrote to its standard error during the run.
    pub log: String,
}

impl Failure {
    pub(crate) fn new(fault: Fault, rows: Vec<Row>, saved: String, seed: Option<u64>, log: String) -> Self {
        let diagram = Diagram::new(fault.message().to_owned(), rows);
        Self { diagram, saved, seed, is_of_program: !matches!(fault, Fault::Violation(_)), log }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\n\n{}", self.diagram.headline, self.diagram.table().trim_end())?;
        if self.log.is_empty() { Ok(()) } else { write!(f, "\n\nits standard error:\n{}", self.log.trim_end()) }
    }
}

/// A failure as JSON.
#[derive(Serialize, Deserialize)]
pub(crate) struct Saved<Steps> {
    format: u32,
    pub(crate) spec: String,
    #[serde(default)]
    headline: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) bound: Option<Bound>,
    #[serde(default, skip_serializing_if = "Setup::is_default")]
    pub(crate) setup: Setup,
    steps: Steps,
}

impl Saved<serde_json::Value> {
    pub(crate) fn write<S: Spec>(
        headline: &str,
        bound: Option<Bound>,
        setup: Setup,
        steps: &[Step<S::Command>],
    ) -> String {
        let format = match setup.batching {
            _ if setup.checks_gaps || setup.skips_reads => FORMAT_WITH_GAPS_OR_UNREAD,
            Some(_) => FORMAT_WITH_JOINS,
            None if setup.is_default() => FORMAT,
            None => FORMAT_WITH_SETUP,
        };
        let saved = Saved { format, spec: S::NAME.to_owned(), headline: headline.to_owned(), bound, setup, steps };
        serde_json::to_string(&saved).unwrap_or_else(|why| format!("the commands cannot be saved as JSON: {why}"))
    }

    pub(crate) fn read(text: &str) -> Result<Self, String> {
        let saved: Self = serde_json::from_str(text.trim_start_matches('\u{feff}'))
            .map_err(|why| format!("not a saved failure: {why}"))?;
        if (FORMAT..=FORMAT_WITH_GAPS_OR_UNREAD).contains(&saved.format) {
            Ok(saved)
        } else {
            Err(format!("the saved failure has format {}, which a later release wrote", saved.format))
        }
    }

    pub(crate) fn steps<S: Spec>(text: &str) -> Result<Vec<Step<S::Command>>, String> {
        let saved = Self::read(text)?;
        if saved.spec != S::NAME {
            return Err(format!("the saved failure is of the specification {:?}, not {:?}", saved.spec, S::NAME));
        }
        let steps = Vec::<Step<S::Command>>::deserialize(saved.steps)
            .map_err(|why| format!("a saved step is invalid: {why}"))?;
        let edits = steps.iter().filter(|step| matches!(step.1, Action::Edit(..) | Action::Undo(_))).count();
        if !(REPLICAS..=MAX_REPLICAS).contains(&saved.setup.replicas) {
            Err(format!("a saved failure has {REPLICAS} to {MAX_REPLICAS} replicas"))
        } else if saved.format == FORMAT_WITH_JOINS && saved.setup.batching.is_none_or(|it| it.size < 2) {
            Err(format!("a saved failure of format {FORMAT_WITH_JOINS} needs a `batching` with a size of 2 or more"))
        } else if replicas_of(&steps) > saved.setup.replicas {
            Err(format!("a saved step is invalid: the replicas are 0 to {}", saved.setup.replicas - 1))
        } else if edits > EDITS || steps.len() > MAX_STEPS {
            Err(format!("a schedule is limited to {EDITS} edits and {MAX_STEPS} steps"))
        } else {
            Ok(steps)
        }
    }
}
