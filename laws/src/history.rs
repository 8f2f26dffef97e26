//! The edits that a replica has received, as a specification sees them.

use crate::spec::Spec;

/// The most edits in one run.
pub(crate) const EDITS: usize = 384;

/// A set of edits, by their numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct View([u128; EDITS / 128]);

impl View {
    pub(crate) fn has(&self, number: usize) -> bool {
        self.0[number / 128] >> (number % 128) & 1 == 1
    }

    pub(crate) fn with(mut self, number: usize) -> Self {
        self.0[number / 128] |= 1 << (number % 128);
        self
    }

    pub(crate) fn union(self, other: Self) -> Self {
        Self([self.0[0] | other.0[0], self.0[1] | other.0[1], self.0[2] | other.0[2]])
    }

    pub(crate) fn covers(self, other: Self) -> bool {
        self.union(other) == self
    }

    pub(crate) fn meets(self, other: Self) -> bool {
        self.0.iter().zip(other.0).any(|(ours, theirs)| ours & theirs != 0)
    }

    pub(crate) fn len(self) -> usize {
        self.0.iter().map(|bits| bits.count_ones() as usize).sum()
    }
}

/// An executed command.
#[derive(Debug)]
pub struct Edit<S: Spec> {
    /// The command.
    pub command: S::Command,
    /// The index of the replica that executed it.
    pub replica: usize,
    /// The value that the replica read just before.
    pub before: S::Value,
    pub(crate) number: usize,
    pub(crate) past: View,
}

impl<S: Spec> Edit<S> {
    /// Returns whether its replica had received the other edit. If neither saw the other, they are concurrent.
    #[must_use]
    pub fn saw(&self, other: &Self) -> bool {
        self.past.has(other.number)
    }

    /// Returns whether its replica made it right after the other edit, and received nothing in between.
    #[must_use]
    pub fn continues(&self, other: &Self) -> bool {
        self.replica == other.replica && self.past == other.past.with(other.number)
    }
}

/// Edits in the order in which they were made. With each edit it holds all that this one saw.
#[derive(Debug)]
pub struct History<'h, S: Spec>(pub(crate) Vec<&'h Edit<S>>);

impl<'h, S: Spec> History<'h, S> {
    /// Iterates over the edits.
    pub fn iter(&self) -> impl Iterator<Item = &'h Edit<S>> + Clone + '_ {
        self.0.iter().copied()
    }

    /// Returns those of the selected edits that no other selected one saw: the last, or several concurrent ones.
    pub fn latest(&self, is_selected: impl Fn(&S::Command) -> bool) -> Vec<&'h Edit<S>> {
        let selected = self.iter().filter(|edit| is_selected(&edit.command));
        let seen = self.seen_by(&is_selected);
        selected.filter(|edit| !seen.has(edit.number)).collect()
    }

    /// Returns the edits that any of the selected ones saw.
    pub(crate) fn seen_by(&self, is_selected: impl Fn(&S::Command) -> bool) -> View {
        self.iter().filter(|edit| is_selected(&edit.command)).fold(View::default(), |seen, edit| seen.union(edit.past))
    }
}
