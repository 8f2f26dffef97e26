//! A failure, and its space-time diagram.

use std::collections::BTreeSet;
use std::fmt;

use ::laws::Diagram;

use super::Subject;
use super::erased::downcast;
use super::run::{Trace, Violation};
use super::schedule::{Mode, Step};

/// A schedule that violates a law.
pub struct Failure<T: Subject> {
    /// The delivery model.
    pub mode: Mode,
    /// The steps.
    pub steps: Vec<Step<T::Command>>,
    /// The number of steps executed before the violation. A violation in the final convergence check counts all steps.
    pub after: usize,
    /// A description of the violation.
    pub law: String,
    /// The seed, if the schedule was random.
    pub seed: Option<u64>,
    /// Each step's description, and the value of every replica after it.
    trace: Vec<Trace>,
}

impl<T: Subject> Failure<T> {
    pub(super) fn new(mode: Mode, violation: Violation) -> Self {
        let mut steps = Vec::new();
        for step in violation.steps {
            steps.push(step.map(|command| downcast::<T::Command>(&*command).clone()));
        }
        Self { mode, after: steps.len(), steps, law: violation.law, seed: violation.seed, trace: violation.trace }
    }

    fn diagram(&self) -> Diagram {
        Diagram::new(self.law.clone(), self.trace.iter().map(|trace| trace.row.clone()).collect())
    }

    /// Returns the dots that are live on only some replicas at the end, or all live dots if the replicas agree.
    #[must_use]
    pub fn guilty_dots(&self) -> BTreeSet<String> {
        let Some(last) = self.trace.last() else { return BTreeSet::new() };
        let live = &last.live[..self.diagram().replicas()];
        let any: BTreeSet<_> = live.iter().flatten().cloned().collect();
        let differ = |dot: &String| live.iter().any(|dots| !dots.contains(dot));
        let guilty: BTreeSet<_> = any.iter().filter(|dot| differ(dot)).cloned().collect();
        if guilty.is_empty() { any } else { guilty }
    }

    /// Renders the diagram as SVG. Time runs to the right, each replica is a line, and updates connect the lines.
    #[must_use]
    pub fn to_svg(&self) -> String {
        self.diagram().to_svg()
    }

    /// Renders one HTML page that steps through the diagram.
    #[must_use]
    pub fn to_html(&self) -> String {
        self.diagram().to_html()
    }
}

impl<T: Subject> fmt::Display for Failure<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} ({:?} mode), after {} of {} steps:", self.law, self.mode, self.after, self.steps.len())?;
        f.write_str(&self.diagram().table())?;
        let guilty = self.guilty_dots();
        if !guilty.is_empty() {
            writeln!(f, "dots involved: {}", guilty.into_iter().collect::<Vec<_>>().join(", "))?;
        }
        writeln!(f, "for `crdt::laws::replay`: {:?}", self.steps)?;
        match self.seed {
            Some(seed) => write!(f, "to reproduce: run this test with CRDT_LAWS_SEED={seed}"),
            None => write!(f, "to reproduce: replay these steps"),
        }
    }
}

impl<T: Subject> fmt::Debug for Failure<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
