//! Random runs: under `laws`, and against a model that keeps every write.

use std::collections::{BTreeMap, BTreeSet};

use causal::map::{Error, MAX_MESSAGE_BYTES};
use fastrand::Rng;
use laws::Check;
use laws::spec::{MapCommand, MultiValueMap};

use super::{Card, CardV2, Disk, Map, STARTS, Value, contents, key, new, open, pull};

struct Replica(Map<u32>);

impl laws::Replica for Replica {
    type Spec = MultiValueMap;
    type Update = ();

    fn new(_id: u8) -> Self {
        Self(new())
    }

    fn edit(&mut self, command: &MapCommand) {
        match command {
            MapCommand::Set(key, value) => self.0.put(key.clone(), *value).unwrap(),
            MapCommand::Remove(key) => self.0.remove(key.clone()).unwrap(),
            _ => unreachable!(),
        }
    }

    fn read(&self) -> BTreeMap<String, BTreeSet<u32>> {
        contents(&self.0).into_iter().map(|(key, values)| (key, values.into_iter().collect())).collect()
    }
}

#[test]
fn map_keeps_the_laws_of_a_multi_value_map_through_restarts_restores_and_truncations() {
    let backup = |replica: &Replica| replica.0.storage().backup();
    Check::<Replica>::new()
        .sent_states(backup, |replica, other| _ = pull(&mut replica.0, &open::<u32>(other)))
        .saving(backup, |_, disk| Replica(open(&disk)))
        .crashes(backup, |_, _, disk| Replica(open(&disk.backup())))
        .garbage_collection(|_| (), |replica, _| replica.0.truncate().unwrap())
        .replicas(5)
        .wide_values()
        .runs(seeds::count(4_000))
        .run();
}

/// The writes that a device has, by their numbers.
type Seen = BTreeSet<usize>;

struct Write {
    key: String,
    value: Option<CardV2>,
    replaced: Seen,
}

#[derive(Default)]
struct Model(Vec<Write>);

impl Model {
    fn write(&mut self, seen: &mut Seen, key: &str, value: Option<CardV2>) {
        let replaced: Seen = self.live(seen).filter(|at| self.0[*at].key == key).collect();
        if value.is_some() || !replaced.is_empty() {
            seen.insert(self.0.len());
            self.0.push(Write { key: key.to_owned(), value, replaced });
        }
    }

    fn live(&self, seen: &Seen) -> impl Iterator<Item = usize> {
        let replaced: Seen = seen.iter().flat_map(|at| &self.0[*at].replaced).copied().collect();
        seen.iter().copied().filter(move |at| self.0[*at].value.is_some() && !replaced.contains(at))
    }

    fn contents(&self, seen: &Seen) -> BTreeMap<String, Vec<CardV2>> {
        let mut contents: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for at in self.live(seen) {
            contents.entry(self.0[at].key.clone()).or_default().extend(self.0[at].value.clone());
        }
        contents.values_mut().for_each(|values| values.sort());
        contents
    }
}

enum App {
    First(Map<Card>),
    Second(Map<CardV2>),
}

macro_rules! either {
    ($app:expr, $map:ident => $call:expr) => {
        match $app {
            App::First($map) => $call,
            App::Second($map) => $call,
        }
    };
}

struct Device {
    app: App,
    disk: Disk,
    seen: Seen,
}

/// Returns a card as the first version reads it.
fn downgraded(card: &CardV2) -> Option<Card> {
    match card {
        CardV2::Plain { text, .. } => Some(Card::Plain { text: text.clone() }),
        CardV2::Drawing(_) => None,
    }
}

fn write_all<V: Value>(map: &mut Map<V>, writes: impl Iterator<Item = (String, Option<V>)>) -> Result<(), Error> {
    map.transaction(|map| {
        for (key, value) in writes {
            match value {
                Some(value) => map.put(key, value)?,
                None => map.remove(key)?,
            }
        }
        Ok(())
    })
}

impl Device {
    fn start(disk: Disk, seen: Seen, random: &mut Rng) -> Self {
        let app = if random.bool() { App::First(open(&disk)) } else { App::Second(open(&disk)) };
        Self { app, disk, seen }
    }

    /// Runs an operation, on a disk that may fail. Also returns whether the clock has changed.
    fn attempt<T>(&mut self, random: &mut Rng, work: impl FnOnce(&mut App) -> Result<T, Error>) -> (Option<T>, bool) {
        let before = either!(&self.app, map => map.clock()).unwrap();
        if random.u8(..6) == 0 {
            self.disk.0.calls_left.set(Some(random.usize(..24)));
            self.disk.0.commits_anyway.set(random.bool());
        }
        let outcome = work(&mut self.app);
        self.disk.0.calls_left.set(None);
        if let Err(why) = &outcome {
            assert!(matches!(why, Error::Storage(_)), "{why}");
        }
        (outcome.ok(), before != either!(&self.app, map => map.clock()).unwrap())
    }

    fn transaction(&mut self, model: &mut Model, random: &mut Rng, largest: usize) {
        let mut writes = Vec::new();
        for _ in 0..random.usize(1..4) {
            let padding = if random.bool() { random.usize(..=largest) } else { 0 };
            let text = random.u32(..).to_string() + &" ".repeat(padding);
            let value = match (&self.app, random.u8(..6)) {
                (_, 0 | 1) => None,
                (App::First(_), _) => Some(CardV2::Plain { text, color: None }),
                (App::Second(_), 2) => Some(CardV2::Drawing(random.u32(..))),
                (App::Second(_), _) => Some(CardV2::Plain { text, color: Some(random.u8(..)) }),
            };
            writes.push((key(random.usize(..5)), value));
        }
        let (outcome, has_changed) = self.attempt(random, |app| match app {
            App::First(map) => {
                write_all(map, writes.iter().map(|it| (it.0.clone(), it.1.as_ref().and_then(downgraded))))
            }
            App::Second(map) => write_all(map, writes.iter().cloned()),
        });
        if outcome.is_some() || has_changed {
            for (key, value) in writes {
                model.write(&mut self.seen, &key, value);
            }
        }
    }

    fn check(&self, model: &Model) {
        let expected = model.contents(&self.seen);
        let mut stored = contents(&open::<CardV2>(&self.disk));
        stored.values_mut().for_each(|values| values.sort());
        // The values may be too large to print.
        assert!(stored == expected, "stored {:?}, expected {:?}", stored.keys(), expected.keys());
        if let App::First(map) = &self.app {
            for (key, values) in &expected {
                let readable = values.iter().map(downgraded).collect::<Option<Vec<_>>>();
                assert_eq!(map.get(key).ok().map(|it| it.len()), readable.map(|it| it.len()), "{key}");
            }
        }
    }
}

/// An answer on its way, with the writes that its sender had.
#[derive(Clone)]
struct Flight {
    from: usize,
    to: usize,
    answer: Vec<u8>,
    seen: Seen,
}

struct World {
    model: Model,
    devices: Vec<Device>,
    backups: Vec<(Disk, Seen)>,
    flights: Vec<Flight>,
    random: Rng,
}

impl World {
    fn ask(&mut self, from: usize, to: usize, request: &[u8]) {
        let sender = &mut self.devices[from];
        if let (Some(answer), _) = sender.attempt(&mut self.random, |app| either!(app, map => map.answer(request))) {
            assert!(answer.len() <= MAX_MESSAGE_BYTES);
            self.flights.push(Flight { from, to, answer, seen: sender.seen.clone() });
        }
    }

    /// Delivers an answer. The device must show all of its sender's writes, or stay as it is.
    fn deliver(&mut self, Flight { from, to, answer, seen }: Flight) {
        let device = &mut self.devices[to];
        let (outcome, has_changed) = device.attempt(&mut self.random, |app| either!(app, map => map.receive(&answer)));
        if has_changed || matches!(outcome, Some(None)) {
            device.seen.extend(seen);
        }
        device.check(&self.model);
        if let Some(Some(request)) = outcome {
            self.ask(from, to, &request);
        }
    }

    fn step(&mut self, largest: usize) {
        let random = &mut self.random;
        let (at, other) = (random.usize(..self.devices.len()), random.usize(..self.devices.len()));
        let flight = random.choice(0..self.flights.len());
        let device = &mut self.devices[at];
        match (random.u8(..48), flight) {
            (0..8, _) => device.transaction(&mut self.model, random, largest),
            (8, _) => self.backups.push((device.disk.backup(), device.seen.clone())),
            // The backup may be another device's.
            (9, _) => {
                let (disk, seen) = &self.backups[random.usize(..self.backups.len())];
                *device = Device::start(disk.backup(), seen.clone(), random);
            }
            (10 | 11, _) => _ = device.attempt(random, |app| either!(app, map => map.truncate())),
            (12..15, _) => *device = Device::start(device.disk.clone(), device.seen.clone(), random),
            (15, Some(flight)) => drop(self.flights.swap_remove(flight)),
            (16, Some(flight)) => self.flights.push(self.flights[flight].clone()),
            (17, Some(flight)) => self.flights[flight].to = at,
            (18, Some(flight)) => {
                let mut damaged = self.flights[flight].answer.clone();
                let byte = random.usize(..damaged.len());
                damaged[byte] ^= 1 << random.u8(..8);
                assert!(matches!(either!(&mut device.app, map => map.receive(&damaged)), Err(Error::Malformed)));
            }
            (19..42, Some(flight)) => {
                let flight = self.flights.swap_remove(flight);
                return self.deliver(flight);
            }
            _ => {
                let request = either!(&device.app, map => map.request()).unwrap();
                return self.ask(other, at, &request);
            }
        }
        self.devices[at].check(&self.model);
    }
}

/// `starts` is the number of rows that all devices have at first. Each has a block of its own, so that ranges are divided.
fn run(seed: u64, starts: usize, largest: usize) {
    println!("seed {seed}");
    let mut random = Rng::with_seed(seed);
    STARTS.set(random.fork());
    let (mut model, disk, mut seen) = (Model::default(), Disk::default(), Seen::new());
    for start in 0..starts {
        let card = CardV2::Drawing(0);
        open(&disk).put(key(start), card.clone()).unwrap();
        model.write(&mut seen, &key(start), Some(card));
    }
    let mut devices = Vec::new();
    for _ in 0..3 {
        let mut map = new::<Card>();
        pull(&mut map, &open::<Card>(&disk));
        devices.push(Device::start(map.into_storage(), seen.clone(), &mut random));
    }
    let backups = vec![(Disk::default(), Seen::new())];
    let mut world = World { model, devices, backups, flights: Vec::new(), random };
    for _ in 0..200 {
        world.step(largest);
    }

    let all: Seen = world.devices.iter().flat_map(|device| &device.seen).copied().collect();
    let mut maps: Vec<Map<CardV2>> = world.devices.iter().map(|device| open(&device.disk)).collect();
    for (to, from) in [(0, 1), (0, 2), (1, 0), (2, 1)] {
        let [to, from] = maps.get_disjoint_mut([to, from]).unwrap();
        pull(to, from);
    }
    for (device, map) in world.devices.iter_mut().zip(&maps) {
        device.seen.clone_from(&all);
        device.check(&world.model);
        map.verify().unwrap();
        assert!(contents(map) == contents(&maps[0]), "the siblings have another order");
    }
}

#[test]
fn devices_of_two_versions_show_whole_syncs_through_restores_full_disks_and_broken_transfers() {
    for seed in seeds::range(3_000) {
        run(seed, if seed.is_multiple_of(4) { 24 } else { 0 }, 0);
    }
}

#[test]
fn devices_show_whole_syncs_that_take_several_pages() {
    for seed in seeds::range(400) {
        run(seed, 0, if seed.is_multiple_of(2) { MAX_MESSAGE_BYTES * 3 / 2 } else { MAX_MESSAGE_BYTES * 2 / 3 });
    }
}
