//! The edits that a replica has received, as a specification sees them.

use crate::spec::Spec;

/// A set of edits, by their numbers.
pub(crate) type View = u128;

/// The most edits in one run.
pub(crate) const EDITS: usize = View::BITS as usize;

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
        self.past >> other.number & 1 == 1
    }

    /// Returns whether its replica made it right after the other edit, and received nothing in between.
    #[must_use]
    pub fn continues(&self, other: &Self) -> bool {
        self.replica == other.replica && self.past == other.past | 1 << other.number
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
        selected.clone().filter(|edit| !selected.clone().any(|later| later.saw(edit))).collect()
    }
}
