//! Maps, whose usual keys are `x` and `y`. A replica removes only keys that it has.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use serde::{Deserialize, Serialize};

use crate::history::History;
use crate::spec::register::{drawn, drawn_edge, expect_one_of, fitted};
use crate::spec::{Spec, Variety, expect, expect_having};

const KEYS: [&str; 2] = ["x", "y"];

fn key(random: &mut Rng) -> String {
    KEYS[random.usize(..3) / 2].to_owned()
}

/// The key that starts with a usual one.
const LONGER_KEY: &str = "xy";
/// The last two sort one way in UTF-8, and the other way in UTF-16.
const UNUSUAL_KEYS: [&str; 8] = ["", "x", "X", "x.y", "x/y", "x\u{1f600}", "\u{ff58}", "\u{1f600}"];

fn varied_key(random: &mut Rng, variety: Variety) -> String {
    match variety {
        Variety::Few => KEYS[0].to_owned(),
        Variety::Many => format!("k{}", random.u8(..40)),
        Variety::Hundreds => format!("k{}", random.u16(..2_000)),
        Variety::Prefixes => [KEYS[0], KEYS[0], LONGER_KEY, LONGER_KEY, KEYS[1]][random.usize(..5)].to_owned(),
        Variety::Unusual => UNUSUAL_KEYS[random.usize(..UNUSUAL_KEYS.len())].to_owned(),
    }
}

/// Returns the key to remove. One of many keys is seldom there, so the next one stands in for it.
fn key_to_remove<V>(drawn: &String, before: &BTreeMap<String, V>) -> Option<String> {
    let (next, _) = before.range::<String, _>(drawn..).next()?;
    (next == drawn || !KEYS.contains(&drawn.as_str())).then(|| next.clone())
}

/// Returns the keys that the edits may name.
fn keys<'h, S: Spec>(history: &History<'h, S>, key_of: fn(&S::Command) -> &str) -> Vec<&'h str> {
    let mut keys = KEYS.to_vec();
    for edit in history.iter() {
        let key = key_of(&edit.command);
        if !matches!(key.as_bytes(), [b'x' | b'y']) && !keys.contains(&key) {
            keys.push(key);
        }
    }
    keys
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

impl MapCommand {
    fn key(&self) -> &str {
        let (Self::Set(key, _) | Self::Remove(key)) = self;
        key
    }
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
    keys(history, MapCommand::key).into_iter().chain(map.keys().map(String::as_str)).try_for_each(|key| {
        let allowed = latest(history, key).into_iter().filter(|value| value.is_some() || !ADD_WINS).collect();
        expect_one_of(map.get(key).copied(), &allowed).map_err(|why| format!("under {key:?} it {why}"))
    })
}

fn check_all(history: &History<'_, MultiValueMap>, map: &BTreeMap<String, BTreeSet<u32>>) -> Result<(), String> {
    let values = keys(history, MapCommand::key)
        .into_iter()
        .map(|key| (key.to_owned(), latest(history, key).into_iter().flatten().collect::<BTreeSet<u32>>()));
    expect(map, &values.filter(|(_, values)| !values.is_empty()).collect())
}

macro_rules! map {
    ($spec:ident, $name:literal, $value:ty, $only:expr, $check:expr) => {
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

            fn generate_varied(&self, random: &mut Rng, variety: Variety) -> MapCommand {
                let key = varied_key(random, variety);
                if random.u8(..5) < 2 { MapCommand::Remove(key) } else { MapCommand::Set(key, drawn(random)) }
            }

            fn trial_of_prefixes(&self) -> Vec<MapCommand> {
                let set = |key: &str| MapCommand::Set(key.to_owned(), 1);
                vec![set("x"), set("y"), set(LONGER_KEY), MapCommand::Remove(LONGER_KEY.to_owned()), set(LONGER_KEY)]
            }

            fn fit(&self, command: &MapCommand, before: &Self::Value, number: usize) -> Option<MapCommand> {
                match command {
                    MapCommand::Set(key, value) => Some(MapCommand::Set(key.clone(), fitted(*value, number))),
                    MapCommand::Remove(key) => key_to_remove(key, before).map(MapCommand::Remove),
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

            fn check_edit(&self, command: &MapCommand, _: &Self::Value, after: &Self::Value) -> Result<(), String> {
                match command {
                    MapCommand::Set(key, value) => {
                        let has = after.get(key) == Some(&$only(*value));
                        expect_having(has, true, format_args!("just {value} under {key:?}"))
                    }
                    MapCommand::Remove(key) => expect_having(after.contains_key(key), false, format_args!("{key:?}")),
                }
            }
        }
    };
}

map!(LwwMap, "lww-map", u32, u32::from, check_each::<Self, false>);
map!(AddWinsMap, "add-wins-map", u32, u32::from, check_each::<Self, true>);
map!(MultiValueMap, "multi-value-map", BTreeSet<u32>, |value| BTreeSet::from([value]), check_all);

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

    fn generate_varied(&self, random: &mut Rng, variety: Variety) -> MapOfSetsCommand {
        let key = varied_key(random, variety);
        if random.u8(..5) < 2 { MapOfSetsCommand::Remove(key) } else { MapOfSetsCommand::Add(key, random.u32(..2)) }
    }

    fn trial_of_prefixes(&self) -> Vec<MapOfSetsCommand> {
        let add = |key: &str| MapOfSetsCommand::Add(key.to_owned(), 0);
        vec![add("x"), add("y"), add(LONGER_KEY), MapOfSetsCommand::Remove(LONGER_KEY.to_owned()), add(LONGER_KEY)]
    }

    fn fit(&self, command: &MapOfSetsCommand, before: &Self::Value, _: usize) -> Option<MapOfSetsCommand> {
        match command {
            MapOfSetsCommand::Add(..) => Some(command.clone()),
            MapOfSetsCommand::Remove(key) => key_to_remove(key, before).map(MapOfSetsCommand::Remove),
        }
    }

    fn check(&self, history: &History<'_, Self>, value: &Self::Value) -> Result<(), String> {
        let mut expected = Self::Value::new();
        for key in keys(history, |(MapOfSetsCommand::Add(key, _) | MapOfSetsCommand::Remove(key))| key) {
            let removed = history.seen_by(|it| matches!(it, MapOfSetsCommand::Remove(other) if other == key));
            for edit in history.iter().filter(|edit| !removed.has(edit.number)) {
                if let MapOfSetsCommand::Add(other, element) = &edit.command
                    && other == key
                {
                    expected.entry(other.clone()).or_default().insert(*element);
                }
            }
        }
        expect(value, &expected)
    }

    fn check_edit(&self, command: &MapOfSetsCommand, _: &Self::Value, after: &Self::Value) -> Result<(), String> {
        match command {
            MapOfSetsCommand::Add(key, element) => {
                let has = after.get(key).is_some_and(|set| set.contains(element));
                expect_having(has, true, format_args!("{element} under {key:?}"))
            }
            MapOfSetsCommand::Remove(key) => expect_having(after.contains_key(key), false, format_args!("{key:?}")),
        }
    }
}
