//! Lists of characters. Each is inserted once, so a text can stand for the list.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use serde::{Deserialize, Serialize};

use crate::history::{Edit, History};
use crate::spec::{Focus, Spec, Variety, expect, shown};

/// A drawn index from here on stands for the end of the list.
const END: usize = 1_000;

/// A command of a list. Its index is in range, and counts code points.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum ListCommand {
    /// Inserts a character before an index.
    Insert(usize, char),
    /// Removes the character at an index.
    Remove(usize),
}

/// A list: it has the inserted elements that were not removed, and any two keep the order in which an author saw them.
/// This is the weak list specification of Attiya and others (2016).
#[derive(Clone, Copy, Debug, Default)]
pub struct List;

/// A [`List`] in which nothing concurrent comes into a run that one replica has typed, forwards or backwards.
#[derive(Clone, Copy, Debug, Default)]
pub struct ListWithoutInterleaving;

/// The drawn characters that stand for elements of two, three and four bytes in UTF-8.
const CYRILLIC: char = '\u{400}';
const CHINESE: char = '\u{4e00}';
const ASTRAL: char = '\u{1f600}';

/// Returns the element that an edit inserts. Only an astral one is two UTF-16 code units.
fn element(drawn: char, number: usize) -> char {
    match drawn {
        ASTRAL => (ASTRAL..).nth(number),
        CYRILLIC if number < 128 => (CYRILLIC..).nth(number),
        CYRILLIC | CHINESE => (CHINESE..).nth(number),
        _ => ('a'..='z').chain('A'..='Z').chain('\u{100}'..).nth(number),
    }
    .unwrap_or('?')
}

fn inserted<S: Spec<Command = ListCommand>>(edit: &Edit<S>) -> Option<(usize, char)> {
    if let ListCommand::Insert(index, element) = edit.command { Some((index, element)) } else { None }
}

fn check_order<S: Spec<Command = ListCommand, Value = Vec<char>>>(
    history: &History<'_, S>,
    value: &[char],
) -> Result<(), String> {
    let mut expected: BTreeSet<char> = history.iter().filter_map(inserted).map(|(_, element)| element).collect();
    for edit in history.iter() {
        if let ListCommand::Remove(index) = edit.command {
            expected.remove(&edit.before[index]);
        }
    }
    if value.len() != expected.len() || !expected.iter().all(|element| value.contains(element)) {
        return Err(format!("should have exactly the elements {}", shown(&expected)));
    }
    let place_of: BTreeMap<char, usize> = value.iter().copied().zip(0..).collect();
    for edit in history.iter() {
        let mut seen = edit.before.clone();
        inserted(edit).into_iter().for_each(|(index, element)| seen.insert(index, element));
        let places: Vec<usize> = seen.iter().filter_map(|element| place_of.get(element).copied()).collect();
        if let Some(pair) = places.windows(2).find(|pair| pair[0] > pair[1]) {
            return Err(format!(
                "{:?} should come before {:?}, as it did for the author of an edit",
                value[pair[0]], value[pair[1]]
            ));
        }
    }
    Ok(())
}

fn check_runs(history: &History<'_, ListWithoutInterleaving>, value: &[char]) -> Result<(), String> {
    check_order(history, value)?;
    let place = |element| value.iter().position(|it| *it == element);
    let placed: Vec<_> = history
        .iter()
        .filter_map(|edit| inserted(edit).and_then(|(index, it)| Some((edit, index, place(it)?))))
        .collect();
    for (first, first_index, from) in &placed {
        let is_next = |(edit, index, _): &&(&Edit<_>, usize, usize)| {
            edit.continues(first) && (*first_index..=first_index + 1).contains(index)
        };
        let Some((_, _, to)) = placed.iter().find(is_next) else { continue };
        if let Some((.., at)) =
            placed.iter().find(|(other, _, at)| from.min(to) < at && at < from.max(to) && !other.saw(first))
        {
            let direction = if from < to { "forwards" } else { "backwards" };
            return Err(format!(
                "the concurrent {:?} splits {:?} and {:?}, which were typed {direction} as one run",
                value[*at], value[*from], value[*to]
            ));
        }
    }
    Ok(())
}

macro_rules! list {
    ($spec:ident, $name:literal, $check:ident) => {
        impl Spec for $spec {
            type Command = ListCommand;
            type Value = Vec<char>;

            const NAME: &'static str = $name;

            /// Insertions at the ends make runs.
            fn generate(&self, random: &mut Rng) -> ListCommand {
                let index = [0, END, random.usize(..8)][random.usize(..3)];
                if random.u8(..4) == 0 { ListCommand::Remove(index) } else { ListCommand::Insert(index, '?') }
            }

            fn generate_edge(&self, random: &mut Rng) -> ListCommand {
                ListCommand::Insert(
                    [0, END, random.usize(..8)][random.usize(..3)],
                    [CYRILLIC, CHINESE][random.usize(..2)],
                )
            }

            fn generate_focused(&self, random: &mut Rng, _focus: Focus) -> ListCommand {
                self.generate_varied(random, Variety::Hundreds)
            }

            fn generate_varied(&self, random: &mut Rng, variety: Variety) -> ListCommand {
                match (variety, self.generate(random)) {
                    (Variety::Few, ListCommand::Insert(_, drawn)) => ListCommand::Insert(random.usize(..2), drawn),
                    (Variety::Few, ListCommand::Remove(_)) => ListCommand::Remove(random.usize(..2)),
                    (Variety::Many, ListCommand::Insert(_, drawn)) => ListCommand::Insert(random.usize(..64), drawn),
                    (Variety::Many, ListCommand::Remove(_)) => ListCommand::Remove(random.usize(..64)),
                    (Variety::Hundreds, ListCommand::Insert(_, drawn)) => {
                        ListCommand::Insert(random.usize(..END), drawn)
                    }
                    (Variety::Hundreds, ListCommand::Remove(_)) => ListCommand::Remove(random.usize(..END)),
                    (Variety::Unusual, ListCommand::Insert(index, _)) if random.bool() => {
                        ListCommand::Insert(index, ASTRAL)
                    }
                    (_, usual) => usual,
                }
            }

            fn fit(&self, command: &ListCommand, before: &Vec<char>, number: usize) -> Option<ListCommand> {
                let within = |index: usize, last: usize| if index >= END { last } else { index % (last + 1) };
                Some(match *command {
                    ListCommand::Insert(index, drawn) => {
                        ListCommand::Insert(within(index, before.len()), element(drawn, number))
                    }
                    ListCommand::Remove(index) => ListCommand::Remove(within(index, before.len().checked_sub(1)?)),
                })
            }

            fn shrink(&self, command: &ListCommand) -> Vec<ListCommand> {
                match *command {
                    ListCommand::Insert(index, drawn @ (CYRILLIC | CHINESE | ASTRAL)) => {
                        let first = (index > 0).then_some(ListCommand::Insert(0, drawn));
                        [ListCommand::Insert(index, '?')].into_iter().chain(first).collect()
                    }
                    ListCommand::Insert(1.., element) => vec![ListCommand::Insert(0, element)],
                    ListCommand::Remove(1..) => vec![ListCommand::Remove(0)],
                    _ => Vec::new(),
                }
            }

            fn check(&self, history: &History<'_, Self>, value: &Vec<char>) -> Result<(), String> {
                $check(history, value)
            }

            fn check_edit(&self, command: &ListCommand, before: &Vec<char>, after: &Vec<char>) -> Result<(), String> {
                let mut expected = before.clone();
                match *command {
                    ListCommand::Insert(index, element) => expected.insert(index, element),
                    ListCommand::Remove(index) => drop(expected.remove(index)),
                }
                expect(after, &expected)
            }
        }
    };
}

list!(List, "list", check_order);
list!(ListWithoutInterleaving, "list-without-interleaving", check_runs);
