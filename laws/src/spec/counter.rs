//! Counters.

use fastrand::Rng;
use serde::{Deserialize, Serialize};

use crate::history::History;
use crate::spec::{Spec, Variety, expect};

/// The command of a counter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct CounterCommand {
    /// The amount, never 0. It is mostly from -3 to 3, and at most 65,536 either way, or 2³² in runs with wide values.
    pub add: i64,
}

/// A counter: the sum of all amounts.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counter;

/// A counter whose amounts are positive.
#[derive(Clone, Copy, Debug, Default)]
pub struct GrowOnlyCounter;

/// The amounts at which 8 or 16 bits overflow, and those that reach such totals in a few steps.
const EDGES: [i64; 7] = [100, 127, 128, 255, 256, 32_768, 65_536];

fn check_addition(amount: i64, before: i64, after: i64) -> Result<(), String> {
    let sum = before.saturating_add(amount);
    // In a gap, a counter that is never negative may have a decrement without the increment that has allowed it. It reads 0 then.
    let was_cut_off = before == 0 && (0..sum).contains(&after);
    let is_cut_off = after == 0 && sum < 0;
    if was_cut_off || is_cut_off { Ok(()) } else { expect(&after, &sum) }
}

macro_rules! counter {
    ($spec:ident, $name:literal, $amounts:expr) => {
        impl Spec for $spec {
            type Command = CounterCommand;
            type Value = i64;

            const NAME: &'static str = $name;

            fn generate(&self, random: &mut Rng) -> CounterCommand {
                CounterCommand { add: random.choice($amounts).unwrap_or(1) }
            }

            fn generate_edge(&self, random: &mut Rng) -> CounterCommand {
                CounterCommand { add: self.generate(random).add.signum() * random.choice(EDGES).unwrap_or(1) }
            }

            fn generate_varied(&self, random: &mut Rng, variety: Variety) -> CounterCommand {
                let usual = self.generate(random);
                if variety == Variety::Unusual && random.bool() {
                    CounterCommand { add: usual.add.signum() << random.u8(31..=32) }
                } else {
                    usual
                }
            }

            fn shrink(&self, command: &CounterCommand) -> Vec<CounterCommand> {
                let edges = EDGES.map(|edge| edge * command.add.signum());
                $amounts
                    .into_iter()
                    .chain(edges)
                    .take_while(|add| *add != command.add)
                    .map(|add| CounterCommand { add })
                    .collect()
            }

            fn check(&self, history: &History<'_, Self>, value: &i64) -> Result<(), String> {
                expect(value, &history.iter().map(|edit| edit.command.add).sum())
            }

            fn check_edit(&self, command: &CounterCommand, before: &i64, after: &i64) -> Result<(), String> {
                check_addition(command.add, *before, *after)
            }
        }
    };
}

counter!(Counter, "counter", [1, -1, 2, -2, 3, -3]);
counter!(GrowOnlyCounter, "grow-only-counter", [1, 2, 3]);
