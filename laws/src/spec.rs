//! Specifications: the commands of a kind of type, and the values that it may read after them.
//!
//! Commands and values are JSON for programs in other languages. The README lists them all.

#[cfg(feature = "quickcheck")]
mod arbitrary;
mod counter;
mod document;
mod list;
mod map;
mod register;
mod set;
mod tree;

use std::fmt::Debug;

use fastrand::Rng;
use serde::Serialize;
use serde::de::DeserializeOwned;

#[cfg(feature = "quickcheck")]
pub use arbitrary::FromArbitrary;
pub use counter::{Counter, CounterCommand, GrowOnlyCounter};
pub use document::{Document, DocumentCommand, DocumentValue};
pub use list::{List, ListCommand, ListWithoutInterleaving};
pub use map::{AddWinsMap, LwwMap, MapCommand, MapOfSets, MapOfSetsCommand, MultiValueMap};
pub use register::{LwwRegister, MultiValueRegister, RegisterCommand};
pub use set::{AddWinsSet, GrowOnlySet, RemoveWinsSet, SetCommand};
pub use tree::{Tree, TreeCommand, TreeNode};

use crate::history::History;

/// The values of a run, where they are not the usual ones. [`UsualValues`](crate::Assumption::UsualValues) leaves only the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Variety {
    /// A part of the usual values, such as one key, so that all commands conflict.
    Few,
    /// Dozens of keys or elements. The run starts with 20 to 40 edits.
    Many,
    /// Keys or elements that start with each other. The named maps get them in any check, if the type can hold the key `xy`.
    Prefixes,
    /// Empty keys, separators, characters beyond the Basic Multilingual Plane, and numbers of 32 bits or more.
    Unusual,
    /// Hundreds of keys or elements, or children of one node. The run starts by adding up to 300.
    Hundreds,
}

/// The part of a value that the commands of a run concern, with the usual keys and characters.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Focus {
    /// All of one container, such as the children of one node.
    Breadth,
    /// Containers inside each other.
    Depth,
}

/// The commands and values of a type. Without [`Self::check`], replicas need only converge.
pub trait Spec: Sized {
    /// An edit.
    type Command: Clone + Debug + Serialize + DeserializeOwned;
    /// The result of a read.
    type Value: Clone + Debug + PartialEq + Serialize + DeserializeOwned;

    /// The name in saved failures.
    const NAME: &'static str;

    /// Draws a command. Few keys and elements find more bugs, because their commands conflict.
    fn generate(&self, random: &mut Rng) -> Self::Command;

    /// Draws a command with an edge value, such as a number that overflows a byte or a character outside of ASCII. One run in
    /// ten has them.
    fn generate_edge(&self, random: &mut Rng) -> Self::Command {
        self.generate(random)
    }

    /// Draws a command of a run that has one variety of values throughout.
    fn generate_varied(&self, random: &mut Rng, variety: Variety) -> Self::Command {
        let _ = variety;
        self.generate(random)
    }

    /// Draws a command of a run that grows one part of the value.
    #[doc(hidden)]
    fn generate_focused(&self, random: &mut Rng, focus: Focus) -> Self::Command {
        let _ = focus;
        self.generate(random)
    }

    /// Returns commands that show whether a type can take [`Variety::Prefixes`] without having asked for it.
    #[doc(hidden)]
    fn trial_of_prefixes(&self) -> Vec<Self::Command> {
        Vec::new()
    }

    /// Adapts a command to the value of the replica that is about to execute it, or skips it. `number` counts the edits of
    /// the run from 0, and so gives unique values.
    fn fit(&self, command: &Self::Command, before: &Self::Value, number: usize) -> Option<Self::Command> {
        let _ = (before, number);
        Some(command.clone())
    }

    /// Returns simpler commands, which are tried in its place in a failure.
    fn shrink(&self, command: &Self::Command) -> Vec<Self::Command> {
        let _ = command;
        Vec::new()
    }

    /// Checks the value of a replica that has received exactly these edits.
    ///
    /// # Errors
    /// The rest of a sentence that starts with "a reads 3, but", such as "should read 4".
    fn check(&self, history: &History<'_, Self>, value: &Self::Value) -> Result<(), String> {
        let _ = (history, value);
        Ok(())
    }

    /// Checks that a command shows at the replica that has just executed it. Unlike [`Self::check`], this is also asked of a
    /// replica with gaps, whose `before` may be a value that no complete history gives.
    ///
    /// # Errors
    /// The rest of a sentence that starts with "a reads 3, but after its own edit it", such as "should read 4".
    fn check_edit(&self, command: &Self::Command, before: &Self::Value, after: &Self::Value) -> Result<(), String> {
        let _ = (command, before, after);
        Ok(())
    }
}

/// Formats a value as JSON.
pub(crate) fn shown(value: &(impl Serialize + Debug)) -> String {
    serde_json::to_string(value).unwrap_or_else(|_| format!("{value:?}"))
}

/// Checks that a value has something or lacks it, for [`Spec::check_edit`].
fn expect_having(has: bool, should_have: bool, what: std::fmt::Arguments<'_>) -> Result<(), String> {
    match (has, should_have) {
        (false, true) => Err(format!("should have {what}")),
        (true, false) => Err(format!("should not have {what}")),
        _ => Ok(()),
    }
}

/// Checks a value for which a specification leaves no choice.
///
/// # Errors
/// The message for [`Spec::check`] if it is another.
pub fn expect<T: PartialEq + Serialize + Debug>(value: &T, expected: &T) -> Result<(), String> {
    if value == expected { Ok(()) } else { Err(format!("should read {}", shown(expected))) }
}
