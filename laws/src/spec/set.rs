//! Sets of small numbers. A replica removes only elements that it has.

use std::collections::BTreeSet;

use fastrand::Rng;
use serde::{Deserialize, Serialize};

use crate::history::History;
use crate::spec::{Spec, expect};

/// The number of different elements.
const ELEMENTS: u32 = 3;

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

/// Returns the elements with an addition that no removal saw.
fn add_wins<S: Spec<Command = SetCommand>>(history: &History<'_, S>, _: &BTreeSet<u32>) -> BTreeSet<u32> {
    let is_there = |element: &u32| {
        let removed = history.seen_by(|command| *command == SetCommand::Remove(*element));
        history.iter().any(|edit| edit.command == SetCommand::Add(*element) && !removed.has(edit.number))
    };
    (0..ELEMENTS).filter(is_there).collect()
}

fn remove_wins<S: Spec<Command = SetCommand>>(history: &History<'_, S>, value: &BTreeSet<u32>) -> BTreeSet<u32> {
    let is_there = |element: &u32| {
        let of = |command: SetCommand| history.iter().filter(move |edit| edit.command == command);
        let (adds, removals) = (of(SetCommand::Add(*element)), of(SetCommand::Remove(*element)));
        let may_be =
            adds.clone().count() > 0 && removals.clone().all(|removal| adds.clone().any(|add| add.saw(removal)));
        adds.clone().any(|add| removals.clone().all(|removal| add.saw(removal))) || (may_be && value.contains(element))
    };
    (0..ELEMENTS).filter(is_there).collect()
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

            fn fit(&self, command: &SetCommand, before: &BTreeSet<u32>, _: usize) -> Option<SetCommand> {
                Some(command.clone()).filter(|it| !matches!(it, SetCommand::Remove(element) if !before.contains(element)))
            }

            fn check(&self, history: &History<'_, Self>, value: &BTreeSet<u32>) -> Result<(), String> {
                expect(value, &$expected(history, value))
            }
        }
    };
}

set!(GrowOnlySet, "grow-only-set", false, add_wins);
set!(AddWinsSet, "add-wins-set", true, add_wins);
set!(RemoveWinsSet, "remove-wins-set", true, remove_wins);
