//! Keeps a repeated run from settling a conflict that no user has seen.
//!
//! Say that two devices have set `title`, and that a migration renames it to `name`. A run reads only one of the siblings. So each
//! run gets one that no other has read, and *adopts* the results of those that have read the rest. `name` then has both values.

use causal::{ActorBytes, CausalContext};

use crate::bytes::units::Siblings;
use crate::durable::migration::records::{Migration, Numbers, Run, UnitTags, numbers_of, unit_dots, unit_numbers};

/// The siblings that a run reads.
pub(super) struct Selection<A> {
    /// The dots that it must not see.
    pub(super) hidden: CausalContext<A>,
    /// The units that other runs may have derived from those.
    pub(super) adopted: Numbers,
    /// For each place: the value that it reads, and the others that no run has read.
    unread: Vec<[CausalContext<A>; 2]>,
}

fn has_removed<A: ActorBytes>(run: &Run, value: &CausalContext<A>) -> bool {
    !run.removed.intersection(&numbers_of(value)).is_empty()
}

impl<A: ActorBytes> Selection<A> {
    pub(super) fn of(places: &[Siblings<A>], migration: &Migration, tags: &UnitTags) -> Self {
        let mut selection = Self { hidden: CausalContext::new(), adopted: Numbers::new(), unread: Vec::new() };
        let is_read = |value: &CausalContext<A>| migration.runs.iter().any(|run| has_removed(run, value));
        for Siblings { tag, values } in places {
            let Some(chosen) = values.iter().find(|value| !is_read(value)).or(values.first()) else { continue };
            let mut unread = CausalContext::new();
            for value in values.iter().filter(|value| *value != chosen) {
                selection.hidden.union(value);
                if !is_read(value) {
                    unread.union(value);
                }
                for run in migration.runs.iter().filter(|run| has_removed(run, value) && !has_removed(run, chosen)) {
                    // A value goes to another member of its record, or to a place outside the records.
                    for (_, unit) in unit_dots(&migration.id, &run.units.minus(&migration.lost)).runs() {
                        if tags.of(unit.first).is_none_or(|it| Some(it) == *tag) {
                            selection.adopted.union(&unit_numbers(unit));
                        }
                    }
                }
            }
            selection.unread.push([chosen.clone(), unread]);
        }
        selection
    }

    /// Returns the siblings for the next run, given the dots that this one has removed. Elsewhere the conflict still shows.
    pub(super) fn skipped(&self, removed: &CausalContext<A>) -> Numbers {
        let mut skipped = Numbers::new();
        for [chosen, unread] in &self.unread {
            if !removed.intersection(chosen).is_empty() {
                skipped.union(&numbers_of(unread));
            }
        }
        skipped
    }
}
