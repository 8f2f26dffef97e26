//! Schedules in which replicas repeat one kind of command, as users do when they fill a list, sort it or empty it.
//!
//! In an even mix, removals keep a container small, and five moves in a row are rare.

use std::fmt::Debug;

use crate::engine::schedule::Drawing;
use crate::engine::{Action, Step};

/// The most commands that are drawn to find a wanted one.
const MAX_DRAWS: usize = 32;
/// A longer fill has one author, and draws each command anew. Otherwise a bug often shows only after hundreds of deliveries.
const MAX_VARIED_EDITS: usize = 150;

/// Returns the first word of a command, such as `Insert`.
fn kind_of(command: &impl Debug) -> String {
    format!("{command:?}").chars().skip_while(|it| !it.is_alphabetic()).take_while(|it| it.is_alphabetic()).collect()
}

impl<C: Clone + Debug> Drawing<'_, C> {
    /// Appends so many edits of one kind, and a sync. `adds` tells the commands that may make the value grow.
    pub(crate) fn fill(&mut self, edits: usize, adds: &dyn Fn(&C) -> bool) {
        let example = self.draw_until(adds);
        // A container can outgrow a limit by an edit, or only by a merge.
        let authors = if self.random.u8(..3) == 0 && edits <= MAX_VARIED_EDITS { 2 } else { 1 };
        for author in 0..authors {
            self.streak(self.active[author], edits.div_ceil(authors), &example);
        }
        self.settle();
    }

    /// Appends rounds of concurrent streaks. Mostly all are of the same kind.
    pub(crate) fn streaks(&mut self, rounds: usize, longest: usize) {
        let mut example = (self.generate)(&mut self.random);
        for _ in 0..rounds {
            for at in self.active.clone() {
                if self.random.u8(..4) == 0 {
                    example = (self.generate)(&mut self.random);
                }
                let edits = self.random.usize(1..=longest);
                self.streak(at, edits, &example);
            }
            let others = self.random.usize(..6);
            self.weighted(others);
            if self.random.bool() {
                self.settle();
            }
        }
    }

    /// Appends rounds in which each replica makes several edits, and then undoes several. Others' edits may arrive in between.
    pub(crate) fn undo_streaks(&mut self, rounds: usize) {
        for _ in 0..rounds {
            for at in self.active.clone() {
                let edits = self.random.usize(1..7);
                self.edits(at, edits);
            }
            match self.random.u8(..4) {
                0 => self.settle(),
                1 => self.weighted(4),
                _ => {}
            }
            for at in self.active.clone() {
                for _ in 0..self.random.usize(..7) {
                    let label = self.label();
                    self.steps.push(Step(at, Action::Undo(label)));
                }
            }
            if self.random.bool() {
                self.settle();
            }
        }
    }

    /// Appends edits of the example's kind. In one streak of three they also have its arguments.
    fn streak(&mut self, at: usize, edits: usize, example: &C) {
        let kind = kind_of(example);
        let is_exact = self.random.u8(..3) == 0 && edits <= MAX_VARIED_EDITS;
        for _ in 0..edits {
            let command = if is_exact { example.clone() } else { self.draw_until(&|it| kind_of(it) == kind) };
            let label = self.label();
            self.steps.push(Step(at, Action::Edit(label, command)));
        }
    }

    /// Draws a wanted command, or any if those are rare.
    fn draw_until(&mut self, is_wanted: &dyn Fn(&C) -> bool) -> C {
        for _ in 1..MAX_DRAWS {
            let command = (self.generate)(&mut self.random);
            if is_wanted(&command) {
                return command;
            }
        }
        (self.generate)(&mut self.random)
    }
}
