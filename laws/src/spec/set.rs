//! Sets of numbers. A replica removes only elements that it has.

use std::collections::BTreeSet;

use fastrand::Rng;
use serde::{Deserialize, Serialize};

use crate::history::History;
use crate::spec::{Spec, Variety, expect, expect_having};

/// The number of the usual elements.
const ELEMENTS: u32 = 3;

fn element(random: &mut Rng, variety: Variety) -> u32 {
    match variety {
        Variety::Few => 0,
        Variety::Many => random.u32(..100),
        Variety::Hundreds => random.u32(..2_000),
        Variety::Prefixes => [1, 10, 100][random.usize(..3)],
        // The first three are the same in their low bits.
        Variety::Unusual => [0, 1 << 8, 1 << 16, 1 << 31, u32::MAX][random.usize(..5)],
    }
}

/// A command of a set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum SetCommand {
    /// Adds an element, which may be there already.
    Add(u32),
    /// Removes an element that is there.
    Remove(u32),
}

/// A set from which nothing is removed.
#[derive(Clone, Copy, Debug, Default)]
pub struct GrowOnlySet;

/// A set in which a removal cancels only the additions that it saw.
#[derive(Clone, Copy, Debug, Default)]
pub struct AddWinsSet;

/// A set in which a removal also cancels concurrent additions.
///
/// An element is there if one addition saw all its removals, and absent if some removal was seen by no addition. In between,
/// published types differ, and replicas need only agree.
#[derive(Clone, Copy, Debug, Default)]
pub struct RemoveWinsSet;

/// Returns the elements that may have been added.
fn elements<S: Spec<Command = SetCommand>>(history: &History<'_, S>) -> Vec<u32> {
    let mut elements: Vec<u32> = (0..ELEMENTS).collect();
    for edit in &history.0 {
        if let SetCommand::Add(element @ ELEMENTS..) = edit.command
            && !elements.contains(&element)
        {
            elements.push(element);
        }
    }
    elements
}

/// Returns the elements with an addition that no removal saw.
fn add_wins<S: Spec<Command = SetCommand>>(history: &History<'_, S>, _: &BTreeSet<u32>) -> BTreeSet<u32> {
    let is_there = |element: &u32| {
        let removed = history.seen_by(|command| *command == SetCommand::Remove(*element));
        history.iter().any(|edit| edit.command == SetCommand::Add(*element) && !removed.has(edit.number))
    };
    elements(history).into_iter().filter(is_there).collect()
}

fn remove_wins<S: Spec<Command = SetCommand>>(history: &History<'_, S>, value: &BTreeSet<u32>) -> BTreeSet<u32> {
    let is_there = |element: &u32| {
        let of = |command: SetCommand| history.iter().filter(move |edit| edit.command == command);
        let (adds, removals) = (of(SetCommand::Add(*element)), of(SetCommand::Remove(*element)));
        let may_be =
            adds.clone().count() > 0 && removals.clone().all(|removal| adds.clone().any(|add| add.saw(removal)));
        adds.clone().any(|add| removals.clone().all(|removal| add.saw(removal))) || (may_be && value.contains(element))
    };
    elements(history).into_iter().filter(is_there).collect()
}

macro_rules! set {
    ($spec:ident, $name:literal, $removes:literal, $expected:ident) => {
        impl Spec for $spec {
            type Command = SetCommand;
            type Value = BTreeSet<u32>;

            const NAME: &'static str = $name;

            fn generate(&self, random: &mut Rng) -> SetCommand {
                let element = random.u32(..ELEMENTS).min(random.u32(..ELEMENTS));
                if $removes && random.bool() { SetCommand::Remove(element) } else { SetCommand::Add(element) }
            }

            fn generate_varied(&self, random: &mut Rng, variety: Variety) -> SetCommand {
                let element = element(random, variety);
                // A set of many elements must grow.
                let is_removal = $removes && random.u8(..4) < if variety == Variety::Many { 1 } else { 2 };
                if is_removal { SetCommand::Remove(element) } else { SetCommand::Add(element) }
            }

            fn fit(&self, command: &SetCommand, before: &BTreeSet<u32>, _: usize) -> Option<SetCommand> {
                match *command {
                    // One of many elements is seldom there, so the next one stands in for it.
                    SetCommand::Remove(element @ ELEMENTS..) => {
                        before.range(element..).next().copied().map(SetCommand::Remove)
                    }
                    SetCommand::Remove(element) if !before.contains(&element) => None,
                    _ => Some(command.clone()),
                }
            }

            fn check(&self, history: &History<'_, Self>, value: &BTreeSet<u32>) -> Result<(), String> {
                expect(value, &$expected(history, value))
            }

            fn check_edit(&self, command: &SetCommand, _: &Self::Value, after: &Self::Value) -> Result<(), String> {
                let (SetCommand::Add(element) | SetCommand::Remove(element)) = command;
                expect_having(after.contains(element), matches!(command, SetCommand::Add(_)), format_args!("{element}"))
            }
        }
    };
}

set!(GrowOnlySet, "grow-only-set", false, add_wins);
set!(AddWinsSet, "add-wins-set", true, add_wins);
set!(RemoveWinsSet, "remove-wins-set", true, remove_wins);
