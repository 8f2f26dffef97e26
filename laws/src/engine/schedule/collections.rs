//! Schedules in which a replica collects garbage while updates are on their way.
//!
//! A type collects only what every replica has seen. In an even mix that is rare before a sync, after which nothing is on its way.

use crate::engine::schedule::{Drawing, updates};
use crate::engine::{Action, Step};

impl<C: Clone> Drawing<'_, C> {
    /// Appends rounds of concurrent edits. Those of one replica reach all others, and then some replicas collect garbage.
    pub(crate) fn collections(&mut self, rounds: usize) {
        for _ in 0..rounds {
            let author = self.any_active();
            for at in self.active.clone() {
                // The others' edits on their way then have later logical times than what is collected, and than the next edits.
                let edits = if at == author { self.random.usize(1..3) } else { self.random.usize(1..6) };
                self.edits(at, edits);
            }
            // It is delivered at the end of the round, as a message from before the collection.
            let (late_sender, late_label) = (self.any_active(), self.label());
            if self.merges() {
                self.steps.push(Step(late_sender, Action::Send(late_label)));
            }
            for at in 0..self.replicas {
                self.pass(author, at);
            }
            // A careful type collects only once it has what the reporters had. The others then still lack each other's edits.
            if self.random.bool() {
                for other in self.active.clone() {
                    self.pass(other, author);
                }
            }
            self.reports();
            for at in 0..self.replicas {
                if at == author || self.random.u8(..4) > 0 {
                    self.steps.push(Step(at, Action::Collect));
                }
            }
            // An edit after a collection may refer to other neighbours than one before it.
            for at in 0..self.replicas {
                let edits = self.random.usize(..3);
                self.edits(at, edits);
            }
            if self.merges() {
                self.steps.push(Step(author, Action::Receive(late_label)));
            }
            if self.random.u8(..3) > 0 {
                self.settle();
            }
        }
    }

    /// Appends the reports of all replicas, or now and then of some, so that the others' are old.
    pub(super) fn reports(&mut self) {
        let is_complete = self.random.u8(..4) > 0;
        for at in 0..self.replicas {
            if is_complete || self.random.bool() {
                self.steps.push(Step(at, Action::Report));
            }
        }
    }

    /// Appends the steps that bring one replica's edits to another.
    fn pass(&mut self, from: usize, to: usize) {
        if from == to {
            return;
        }
        if self.applies() {
            let own: Vec<Step<C>> = self.steps[self.synced..].iter().filter(|step| step.0 == from).cloned().collect();
            self.steps.extend(updates(&own).into_iter().map(|label| Step(to, Action::Apply(label))));
        } else {
            self.steps.push(Step(to, Action::Merge(from)));
        }
    }
}
