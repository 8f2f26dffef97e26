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
    /// The value, which no other command of the run writes.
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

            fn generate(&self, _: &mut Rng) -> RegisterCommand {
                RegisterCommand { write: 0 }
            }

            fn fit(&self, _: &RegisterCommand, _: &$value, number: usize) -> Option<RegisterCommand> {
                Some(RegisterCommand { write: unique(number) })
            }

            fn check(&self, history: &History<'_, Self>, value: &$value) -> Result<(), String> {
                $check(value, latest(history))
            }
        }
    };
}

/// Returns the value that an edit writes: 2, 1, 4, 3 and so on, so that the greatest is not always the latest.
pub(super) fn unique(number: usize) -> u32 {
    (number as u32 ^ 1) + 1
}

register!(MultiValueRegister, "multi-value-register", BTreeSet<u32>, |value, latest| expect(value, &latest));
register!(LwwRegister, "lww-register", Option<u32>, |value: &Option<u32>, latest: BTreeSet<u32>| {
    expect_one_of(*value, &latest.into_iter().map(Some).collect())
});
