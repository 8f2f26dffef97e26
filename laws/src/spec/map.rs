//! Maps with the keys `x` and `y`. A replica removes only keys that it has.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use serde::{Deserialize, Serialize};

use crate::history::History;
use crate::spec::register::{drawn, drawn_edge, expect_one_of, fitted};
use crate::spec::{Spec, expect};

const KEYS: [&str; 2] = ["x", "y"];

fn key(random: &mut Rng) -> String {
    KEYS[random.usize(..3) / 2].to_owned()
}

/// A command of a map of registers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum MapCommand {
    /// Sets a key to 0, or to a value that no other command of the run writes.
    Set(String, u32),
    /// Removes a key that is there.
    Remove(String),
}

/// A map in which one of a key's latest commands wins, be it a removal.
#[derive(Clone, Copy, Debug, Default)]
pub struct LwwMap;

/// A map in which a write wins over a concurrent removal, and one of concurrent writes is the value.
#[derive(Clone, Copy, Debug, Default)]
pub struct AddWinsMap;

/// Like [`AddWinsMap`], but a key reads as the set of its concurrent writes.
#[derive(Clone, Copy, Debug, Default)]
pub struct MultiValueMap;

/// Returns the outcomes of a key's latest commands: a value, or `None` for a removal.
fn latest<S: Spec<Command = MapCommand>>(history: &History<'_, S>, key: &str) -> BTreeSet<Option<u32>> {
    let edits = history.latest(|(MapCommand::Set(other, _) | MapCommand::Remove(other))| other == key);
    edits.iter().map(|edit| if let MapCommand::Set(_, value) = edit.command { Some(value) } else { None }).collect()
}

fn check_each<S: Spec<Command = MapCommand>, const ADD_WINS: bool>(
    history: &History<'_, S>,
    map: &BTreeMap<String, u32>,
) -> Result<(), String> {
    KEYS.into_iter().chain(map.keys().map(String::as_str)).try_for_each(|key| {
        let allowed = latest(history, key).into_iter().filter(|value| value.is_some() || !ADD_WINS).collect();
        expect_one_of(map.get(key).copied(), &allowed).map_err(|why| format!("under {key:?} it {why}"))
    })
}

fn check_all(history: &History<'_, MultiValueMap>, map: &BTreeMap<String, BTreeSet<u32>>) -> Result<(), String> {
    let values =
        KEYS.map(|key| (key.to_owned(), latest(history, key).into_iter().flatten().collect::<BTreeSet<u32>>()));
    expect(map, &values.into_iter().filter(|(_, values)| !values.is_empty()).collect())
}

macro_rules! map {
    ($spec:ident, $name:literal, $value:ty, $check:expr) => {
        impl Spec for $spec {
            type Command = MapCommand;
            type Value = BTreeMap<String, $value>;

            const NAME: &'static str = $name;

            fn generate(&self, random: &mut Rng) -> MapCommand {
                if random.u8(..3) == 0 {
                    MapCommand::Remove(key(random))
                } else {
                    MapCommand::Set(key(random), drawn(random))
                }
            }

            fn generate_edge(&self, random: &mut Rng) -> MapCommand {
                MapCommand::Set(key(random), drawn_edge(random))
            }

            fn fit(&self, command: &MapCommand, before: &Self::Value, number: usize) -> Option<MapCommand> {
                match command {
                    MapCommand::Set(key, value) => Some(MapCommand::Set(key.clone(), fitted(*value, number))),
                    MapCommand::Remove(key) => before.contains_key(key).then(|| command.clone()),
                }
            }

            fn shrink(&self, command: &MapCommand) -> Vec<MapCommand> {
                if let MapCommand::Set(key, 0 | 2..) = command {
                    vec![MapCommand::Set(key.clone(), 1)]
                } else {
                    Vec::new()
                }
            }

            fn check(&self, history: &History<'_, Self>, value: &Self::Value) -> Result<(), String> {
                $check(history, value)
            }
        }
    };
}

map!(LwwMap, "lww-map", u32, check_each::<Self, false>);
map!(AddWinsMap, "add-wins-map", u32, check_each::<Self, true>);
map!(MultiValueMap, "multi-value-map", BTreeSet<u32>, check_all);

/// A command of a map of sets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum MapOfSetsCommand {
    /// Adds an element to the set under a key.
    Add(String, u32),
    /// Removes a key that is there.
    Remove(String),
}

/// A map of sets, in which the removal of a key cancels only the additions that it saw.
#[derive(Clone, Copy, Debug, Default)]
pub struct MapOfSets;

impl Spec for MapOfSets {
    type Command = MapOfSetsCommand;
    type Value = BTreeMap<String, BTreeSet<u32>>;

    const NAME: &'static str = "map-of-sets";

    fn generate(&self, random: &mut Rng) -> MapOfSetsCommand {
        let key = key(random);
        if random.u8(..3) == 0 { MapOfSetsCommand::Remove(key) } else { MapOfSetsCommand::Add(key, random.u32(..2)) }
    }

    fn fit(&self, command: &MapOfSetsCommand, before: &Self::Value, _: usize) -> Option<MapOfSetsCommand> {
        Some(command.clone()).filter(|it| !matches!(it, MapOfSetsCommand::Remove(key) if !before.contains_key(key)))
    }

    fn check(&self, history: &History<'_, Self>, value: &Self::Value) -> Result<(), String> {
        let mut expected = Self::Value::new();
        let removed =
            KEYS.map(|key| history.seen_by(|it| matches!(it, MapOfSetsCommand::Remove(other) if other == key)));
        for edit in history.iter() {
            if let MapOfSetsCommand::Add(key, element) = &edit.command
                && !KEYS.iter().zip(&removed).any(|(other, removed)| other == key && removed.has(edit.number))
            {
                expected.entry(key.clone()).or_default().insert(*element);
            }
        }
        expect(value, &expected)
    }
}
