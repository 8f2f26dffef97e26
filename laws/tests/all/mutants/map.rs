//! A state-based last-writer-wins map with a hybrid clock.

use std::collections::BTreeMap;

use laws::spec::{self, MapCommand};
use laws::{Error, Replica};

use super::has;

pub(super) const BUGS: &[&str] =
    &[WALL_ONLY, NO_TIE_BREAK, IGNORES_REMOVALS, SAME_VALUE, UNKNOWN_KEY, FOLDS_CASE, SEEKS];
const WALL_ONLY: &str = "a write takes the wall clock, whatever it has seen";
const NO_TIE_BREAK: &str = "equal times are not ordered by replica";
const IGNORES_REMOVALS: &str = "the clock does not advance past the removals of others";
const SAME_VALUE: &str = "a merge keeps the older time if the values are equal";
const UNKNOWN_KEY: &str = "a merge drops the tombstone of a key that it does not know";
const FOLDS_CASE: &str = "a restart puts the keys in lower case";
const SEEKS: &str = "a merge compares with the first key that starts with the other's";

#[derive(Clone, Default)]
struct Map {
    id: u8,
    wall: u64,
    latest: u64,
    entries: BTreeMap<String, (u64, u8, Option<u32>)>,
}

impl Replica for Map {
    type Spec = spec::LwwMap;
    type Update = ();

    fn new(id: u8) -> Self {
        Self { id, ..Self::default() }
    }

    fn edit(&mut self, command: &MapCommand) {
        let (key, value) = match command {
            MapCommand::Set(key, value) => (key, Some(*value)),
            MapCommand::Remove(key) => (key, None),
            _ => unreachable!(),
        };
        self.latest = if has(WALL_ONLY) { self.wall } else { self.wall.max(self.latest + 1) };
        self.entries.insert(key.clone(), (self.latest, self.id, value));
    }

    fn read(&self) -> BTreeMap<String, u32> {
        self.entries.iter().filter_map(|(key, entry)| Some((key.clone(), entry.2?))).collect()
    }
}

fn merge(map: &mut Map, other: &Map) {
    for (key, theirs) in &other.entries {
        if theirs.2.is_some() || !has(IGNORES_REMOVALS) {
            map.latest = map.latest.max(theirs.0);
        }
        let ours = map.entries.iter().find(|(it, _)| if has(SEEKS) { it.starts_with(key) } else { *it == key });
        let is_newer = match ours {
            None => theirs.2.is_some() || !has(UNKNOWN_KEY),
            Some((_, ours)) if has(SAME_VALUE) && ours.2 == theirs.2 => false,
            Some((_, ours)) if has(NO_TIE_BREAK) => theirs.0 > ours.0,
            Some((_, ours)) => theirs > ours,
        };
        if is_newer {
            map.entries.insert(key.clone(), *theirs);
        }
    }
}

fn load(_: u8, mut saved: Map) -> Map {
    if has(FOLDS_CASE) {
        saved.entries = saved.entries.into_iter().map(|(key, entry)| (key.to_lowercase(), entry)).collect();
    }
    saved
}

pub(super) fn run(seed: u64) -> Result<(), Error> {
    let check = laws::check::<Map>().states(merge).saving(Map::clone, load);
    let check = check.skewed_clocks(|it, time| it.wall = time);
    check.seed(seed).try_run()
}
