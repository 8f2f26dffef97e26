//! Schedules in which a replica acts while it lacks a predecessor of an update that it has.
//!
//! In an even mix, a gap seldom lasts until its replica has edited or has passed its state on.

use crate::engine::schedule::{Drawing, updates};
use crate::engine::{Action, Step};

impl<C: Clone> Drawing<'_, C> {
    /// Appends rounds in which a relay gets only the later of some edits. It may then edit and restart, and sends its state on.
    pub(crate) fn gaps(&mut self, rounds: usize) {
        // These runs need both updates and states.
        self.mix = 1;
        let mut roles: Vec<usize> = (0..self.replicas).collect();
        for _ in 0..rounds {
            self.random.shuffle(&mut roles);
            let (author, relay, receiver) = (roles[0], roles[1], roles[2]);
            let labels = self.chain(author, receiver);
            let missing = self.random.usize(..labels.len() - 1);
            for (index, label) in labels.iter().enumerate() {
                if index + 1 == labels.len() || (index != missing && self.random.bool()) {
                    self.steps.push(Step(relay, Action::Apply(*label)));
                }
            }
            self.maybe_edits(relay);
            if self.abilities.saves && self.random.u8(..4) == 0 {
                self.steps.push(Step(relay, Action::Reload));
            }
            if self.merges() {
                self.steps.push(Step(receiver, Action::Merge(relay)));
                self.maybe_edits(receiver);
            }
            if self.random.bool() {
                self.settle();
            }
        }
    }

    /// Appends at least two edits, each of which sees those before, and returns their labels. Some chains have two authors.
    fn chain(&mut self, author: usize, other: usize) -> Vec<usize> {
        let start = self.steps.len();
        let edits = self.random.usize(2..5);
        self.edits(author, edits);
        if self.random.u8(..4) == 0 {
            for label in updates(&self.steps[start..]) {
                self.steps.push(Step(other, Action::Apply(label)));
            }
            self.edits(other, 1);
        }
        updates(&self.steps[start..])
    }

    fn maybe_edits(&mut self, at: usize) {
        let edits = [0, 0, 1, 2][self.random.usize(..4)];
        self.edits(at, edits);
    }
}
