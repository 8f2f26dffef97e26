//! Registers.

use std::collections::BTreeSet;

use fastrand::Rng;
use serde::{Deserialize, Serialize};

use crate::history::History;
use crate::spec::{Spec, expect, shown};

/// The command of a register.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct RegisterCommand {
    /// The value: 0, or one that no other command of the run writes.
    pub write: u32,
}

/// A register that reads as the set of the latest writes: several if they are concurrent.
#[derive(Clone, Copy, Debug, Default)]
pub struct MultiValueRegister;

/// A register that reads as one of the latest writes, the same at all replicas, or as nothing before the first.
#[derive(Clone, Copy, Debug, Default)]
pub struct LwwRegister;

fn latest<S: Spec<Command = RegisterCommand>>(history: &History<'_, S>) -> BTreeSet<u32> {
    history.latest(|_| true).iter().map(|edit| edit.command.write).collect()
}

/// Checks that a value is among the allowed ones. If there are none, there must be no value.
pub(super) fn expect_one_of(value: Option<u32>, allowed: &BTreeSet<Option<u32>>) -> Result<(), String> {
    let choices: Vec<String> = allowed.iter().map(|it| it.as_ref().map_or("nothing".to_owned(), shown)).collect();
    match allowed.contains(&value) || (allowed.is_empty() && value.is_none()) {
        true => Ok(()),
        false if allowed.is_empty() => Err("should read nothing".to_owned()),
        false => Err(format!("should read {}", choices.join(" or "))),
    }
}

macro_rules! register {
    ($spec:ident, $name:literal, $value:ty, $check:expr) => {
        impl Spec for $spec {
            type Command = RegisterCommand;
            type Value = $value;

            const NAME: &'static str = $name;

            fn generate(&self, random: &mut Rng) -> RegisterCommand {
                RegisterCommand { write: drawn(random) }
            }

            fn generate_edge(&self, random: &mut Rng) -> RegisterCommand {
                RegisterCommand { write: drawn_edge(random) }
            }

            fn fit(&self, command: &RegisterCommand, _: &$value, number: usize) -> Option<RegisterCommand> {
                Some(RegisterCommand { write: fitted(command.write, number) })
            }

            fn shrink(&self, command: &RegisterCommand) -> Vec<RegisterCommand> {
                Vec::from_iter((command.write != 1).then_some(RegisterCommand { write: 1 }))
            }

            fn check(&self, history: &History<'_, Self>, value: &$value) -> Result<(), String> {
                $check(value, latest(history))
            }

            fn check_edit(&self, command: &RegisterCommand, _: &$value, after: &$value) -> Result<(), String> {
                $check(after, BTreeSet::from([command.write]))
            }
        }
    };
}

/// Draws 0, which a run may write several times, or 1, which stands for a new value.
pub(super) fn drawn(random: &mut Rng) -> u32 {
    random.u32(..4).min(1)
}

/// Draws the start of a range of new values that need more than 8 or 16 bits.
pub(super) fn drawn_edge(random: &mut Rng) -> u32 {
    [1_000, 65_535, 2_000_000_000][random.usize(..3)]
}

/// Returns the value that an edit writes. New ones are 2, 1, 4, 3 and so on, so that the greatest is not always the latest.
pub(super) fn fitted(drawn: u32, number: usize) -> u32 {
    if drawn == 0 { 0 } else { (number as u32 ^ 1).saturating_add(drawn) }
}

register!(MultiValueRegister, "multi-value-register", BTreeSet<u32>, |value, latest| expect(value, &latest));
register!(LwwRegister, "lww-register", Option<u32>, |value: &Option<u32>, latest: BTreeSet<u32>| {
    expect_one_of(*value, &latest.into_iter().map(Some).collect())
});
