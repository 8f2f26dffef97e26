//! Finds the writes against which others have lost in a typed document.

use causal::ActorId;

use crate::Contribution;
use crate::kernel::replay::Dots;
use crate::types::unknown::{Any, Unknown};

impl Unknown {
    /// Returns the dots of the values that share a place with one of these. Without them, all of these would show. O(n).
    pub(crate) fn rivals_of(&self, written: &Dots) -> Dots {
        let mut rivals = Dots::new();
        self.iter().for_each(|(_, any)| any.add_rivals(written, &mut rivals));
        rivals.minus(written)
    }
}

impl Any<ActorId> {
    fn add_rivals(&self, written: &Dots, rivals: &mut Dots) {
        if self.values.dots().any(|dot| written.contains(dot)) {
            rivals.extend(self.values.dots().copied());
        }
        let sets = self.number.iter().filter(|(_, it)| matches!(it, Contribution::Set { .. })).map(|(dot, _)| *dot);
        if sets.clone().any(|dot| written.contains(&dot)) {
            rivals.extend(sets);
        }
        self.inner_stores().for_each(|inner| inner.add_rivals(written, rivals));
    }
}
