//! The repetition of a run without reads, which finds a bug that a read repairs, such as a stale cache.
//!
//! Commands depend on values, so the repetition takes those from the first run. It then makes the same calls but the reads.

use super::World;
use crate::diagram::name;
use crate::history::View;
use crate::spec::{Spec, shown};
use crate::subject::{Fault, Subject};

impl<S: Spec, T: Subject<S>> World<'_, S, T> {
    /// Returns the value of a replica after a step that leaves it with these events. A repetition does not ask the replica.
    pub(super) fn value_after_step(&mut self, at: usize, view: View) -> Result<S::Value, Fault> {
        let Some(first) = self.first_run else { return self.subject.read(at) };
        let (first_view, value) = match self.rows.len().checked_sub(1) {
            Some(row) => &first.after_steps[row],
            None => return Ok(first.initial[at].clone()),
        };
        if *first_view == view {
            return Ok(value.clone());
        }
        let (without, with) = if view.covers(*first_view) { ("executes", "rejects") } else { ("rejects", "executes") };
        Err(Fault::Violation(format!(
            "reads change the outcome: {} {without} the last step if nothing is read, but {with} it after reads",
            name(at)
        )))
    }

    /// Reads each replica for the first time, and compares it with the end of the first run.
    pub(super) fn finish_repetition(&mut self) -> Result<(), Fault> {
        for at in 0..self.setup.replicas {
            let row = self.add_row(at, None, format!("{} is read for the first time", name(at)));
            let value = self.subject.read(at)?;
            if value != self.sites[at].value {
                let (without, with) = (shown(&value), shown(&self.sites[at].value));
                self.rows[row].value = Some(value);
                return Err(Fault::Violation(format!(
                    "reads change the outcome: {} ends with {without} if nothing is read, but with {with} after reads",
                    name(at)
                )));
            }
            self.rows.pop();
        }
        Ok(())
    }
}
