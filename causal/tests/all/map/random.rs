//! Random runs: under `laws`, and against a model that keeps every write.

use std::collections::{BTreeMap, BTreeSet};

use causal::map::{Clock, Error, MAX_MESSAGE_BYTES};
use fastrand::Rng;
use laws::Check;
use laws::spec::{MapCommand, MultiValueMap};

use super::{Card, CardV2, Disk, InMemory, Map, STARTS, Value, bytes, contents, key, load, new, open, pull, save};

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
    fn write(&mut self, seen: &mut Seen, key: &str, value: Option<CardV2>, replaces: fn(&CardV2) -> bool) {
        let is_replaced = |write: &Write| write.key == key && write.value.as_ref().is_some_and(replaces);
        let replaced: Seen = self.live(seen).filter(|at| is_replaced(&self.0[*at])).collect();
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
    FirstInMemory(InMemory<Card>),
    SecondInMemory(InMemory<CardV2>),
}

macro_rules! either {
    ($app:expr, $map:ident => $call:expr) => {
        match $app {
            App::First($map) => $call,
            App::Second($map) => $call,
            _ => unreachable!("the map is in memory"),
        }
    };
    ($app:expr, $map:ident => $call:expr, in memory => $in_memory:expr) => {
        match $app {
            App::First($map) => $call,
            App::Second($map) => $call,
            App::FirstInMemory($map) => $in_memory,
            App::SecondInMemory($map) => $in_memory,
        }
    };
}

struct Device {
    app: App,
    disk: Disk,
    seen: Seen,
    /// The writes on its disk. A batch that has failed may have added some.
    stored: Seen,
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

/// Stores one write of a map in memory, and returns whether there was anything to store.
fn write_one<V: Value>(map: &mut InMemory<V>, disk: &mut Disk, key: &str, value: Option<V>) -> Result<bool, Error> {
    let batch = match value {
        Some(value) => map.put(key.to_owned(), value),
        None => map.remove(key.to_owned()),
    };
    let is_stored = !batch.is_empty();
    batch.store(|batch| save(disk, batch)).map(|()| is_stored)
}

/// A map in a storage always has a header.
fn is_in_memory(disk: &Disk) -> bool {
    disk.count(b'h') == 0
}

fn imported(disk: &Disk) -> Map<Card> {
    let mut map = new();
    map.import(&load(disk)).unwrap();
    map
}

fn sorted(map: &InMemory<CardV2>) -> BTreeMap<String, Vec<CardV2>> {
    let values = |key: &String| Vec::from_iter(BTreeSet::from_iter(map.get(key)).into_iter().cloned());
    map.iter().map(|(key, _)| (key.clone(), values(key))).collect()
}

impl Device {
    fn start(mut disk: Disk, seen: Seen, random: &mut Rng) -> Self {
        if is_in_memory(&disk) && random.u8(..12) == 0 {
            disk = imported(&disk).into_storage();
        }
        let app = match (is_in_memory(&disk), random.bool()) {
            (false, true) => App::First(open(&disk)),
            (false, false) => App::Second(open(&disk)),
            (true, true) => App::FirstInMemory(load(&disk)),
            (true, false) => App::SecondInMemory(load(&disk)),
        };
        Self { app, disk, stored: seen.clone(), seen }
    }

    fn is_in_memory(&self) -> bool {
        matches!(self.app, App::FirstInMemory(_) | App::SecondInMemory(_))
    }

    fn clock(&self) -> Clock {
        either!(&self.app, map => map.clock().unwrap(), in memory => map.clock())
    }

    /// Runs an operation after which the device has the writes `after`. `work` returns whether it has stored a batch.
    fn attempt_batch(
        &mut self,
        random: &mut Rng,
        after: Seen,
        work: impl FnOnce(&mut App, &mut Disk) -> Result<bool, Error>,
    ) {
        let (mut disk, before) = (self.disk.clone(), self.disk.records());
        let (outcome, has_changed) = self.attempt(random, |app| work(app, &mut disk));
        if outcome == Some(true) || before != self.disk.records() {
            self.stored.clone_from(&after);
        }
        if outcome.is_some() || has_changed {
            self.seen = after;
        }
    }

    fn stored(&self) -> Seen {
        if self.is_in_memory() { self.stored.clone() } else { self.seen.clone() }
    }

    /// Runs an operation, on a disk that may fail. Also returns whether the clock has changed.
    fn attempt<T>(&mut self, random: &mut Rng, work: impl FnOnce(&mut App) -> Result<T, Error>) -> (Option<T>, bool) {
        let before = self.clock();
        if random.u8(..6) == 0 {
            self.disk.0.calls_left.set(Some(random.usize(..if self.is_in_memory() { 4 } else { 24 })));
            self.disk.0.commits_anyway.set(random.bool());
        }
        let outcome = work(&mut self.app);
        self.disk.0.calls_left.set(None);
        if let Err(why) = &outcome {
            assert!(matches!(why, Error::Storage(_) | Error::OtherClock), "{why}");
        }
        (outcome.ok(), before != self.clock())
    }

    fn transaction(&mut self, model: &mut Model, random: &mut Rng, largest: usize) {
        let mut writes = Vec::new();
        for _ in 0..random.usize(1..4) {
            let padding = if random.bool() { random.usize(..=largest) } else { 0 };
            let text = random.u32(..).to_string() + &" ".repeat(padding);
            let value = match (&self.app, random.u8(..6)) {
                (_, 0 | 1) => None,
                (App::First(_) | App::FirstInMemory(_), _) => Some(CardV2::Plain { text, color: None }),
                (_, 2) => Some(CardV2::Drawing(random.u32(..))),
                _ => Some(CardV2::Plain { text, color: Some(random.u8(..)) }),
            };
            writes.push((key(random.usize(..5)), value));
        }
        if self.is_in_memory() {
            let (key, value) = writes.swap_remove(0);
            let mut after = self.seen.clone();
            let is_first = matches!(self.app, App::FirstInMemory(_));
            model.write(
                &mut after,
                &key,
                value.clone(),
                if is_first { |card| downgraded(card).is_some() } else { |_| true },
            );
            return self.attempt_batch(random, after, |app, disk| match app {
                App::FirstInMemory(map) => write_one(map, disk, &key, value.as_ref().and_then(downgraded)),
                App::SecondInMemory(map) => write_one(map, disk, &key, value),
                _ => unreachable!("the map is in memory"),
            });
        }
        let (outcome, has_changed) = self.attempt(random, |app| match app {
            App::First(map) => {
                write_all(map, writes.iter().map(|it| (it.0.clone(), it.1.as_ref().and_then(downgraded))))
            }
            App::Second(map) => write_all(map, writes.iter().cloned()),
            _ => unreachable!("the map is in a storage"),
        });
        if outcome.is_some() || has_changed {
            for (key, value) in writes {
                model.write(&mut self.seen, &key, value, |_| true);
            }
        }
    }

    fn check(&self, model: &Model) {
        let expected = model.contents(&self.seen);
        if let App::SecondInMemory(map) = &self.app {
            assert_eq!(sorted(map), expected);
        }
        if let App::FirstInMemory(map) = &self.app {
            let readable = expected.values().flatten().filter_map(downgraded).count();
            assert_eq!(map.iter().map(|(_, row)| row.values().len()).sum::<usize>(), readable);
        }
        if self.is_in_memory() {
            return assert_eq!(sorted(&load(&self.disk)), model.contents(&self.stored));
        }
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
    /// Whether it is `Changes`, from or for a map in memory.
    is_whole: bool,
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
        if sender.is_in_memory() {
            return;
        }
        if let (Some(answer), _) = sender.attempt(&mut self.random, |app| either!(app, map => map.answer(request))) {
            assert!(answer.len() <= MAX_MESSAGE_BYTES);
            self.flights.push(Flight { from, to, answer, is_whole: false, seen: sender.seen.clone() });
        }
    }

    fn ask_for_changes(&mut self, from: usize, to: usize) {
        let (sender, clock) = (&self.devices[from], self.devices[to].clock());
        let answer = either!(&sender.app, map => bytes(&map.changes_for(&clock).unwrap()), in memory => bytes(&map.changes_for(&clock)));
        let flight = Flight { from, to, answer, is_whole: true, seen: sender.seen.clone() };
        if self.random.bool() {
            return self.flights.push(flight);
        }
        // An answer that comes at once fits the clock.
        assert!(self.deliver_changes(&flight));
    }

    /// Returns whether the changes fit the device's clock.
    fn deliver_changes(&mut self, flight: &Flight) -> bool {
        let device = &mut self.devices[flight.to];
        let mut fits = true;
        device.attempt_batch(&mut self.random, &device.seen | &flight.seen, |app, disk| {
            let outcome = either!(
                app,
                map => map.receive_changes(&postcard::from_bytes(&flight.answer).unwrap()).map(|()| true),
                in memory => map.receive(&postcard::from_bytes(&flight.answer).unwrap()).and_then(|batch| {
                    let is_stored = !batch.is_empty();
                    batch.store(|batch| save(disk, batch)).map(|()| is_stored)
                })
            );
            fits = !matches!(outcome, Err(Error::OtherClock));
            outcome
        });
        device.check(&self.model);
        fits
    }

    /// Delivers an answer. The device must show all of its sender's writes, or stay as it is.
    fn deliver(&mut self, flight: Flight) {
        if flight.is_whole {
            self.deliver_changes(&flight);
            return;
        }
        let Flight { from, to, answer, seen, .. } = flight;
        let device = &mut self.devices[to];
        if device.is_in_memory() {
            return;
        }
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
            (8, _) => self.backups.push((device.disk.backup(), device.stored())),
            // The backup may be another device's.
            (9, _) => {
                let (disk, seen) = &self.backups[random.usize(..self.backups.len())];
                *device = Device::start(disk.backup(), seen.clone(), random);
            }
            (10 | 11, _) if !device.is_in_memory() => {
                _ = device.attempt(random, |app| either!(app, map => map.truncate()))
            }
            (12..15, _) => *device = Device::start(device.disk.clone(), device.stored(), random),
            (15, Some(flight)) => drop(self.flights.swap_remove(flight)),
            (16, Some(flight)) => self.flights.push(self.flights[flight].clone()),
            (17, Some(flight)) => self.flights[flight].to = at,
            (18, Some(flight)) if !device.is_in_memory() => {
                let mut damaged = self.flights[flight].answer.clone();
                let byte = random.usize(..damaged.len());
                damaged[byte] ^= 1 << random.u8(..8);
                assert!(matches!(either!(&mut device.app, map => map.receive(&damaged)), Err(Error::Malformed)));
            }
            (19..42, Some(flight)) => {
                let flight = self.flights.swap_remove(flight);
                return self.deliver(flight);
            }
            _ if self.devices[at].is_in_memory() || self.devices[other].is_in_memory() => {
                return self.ask_for_changes(other, at);
            }
            _ => {
                let request = either!(&self.devices[at].app, map => map.request()).unwrap();
                return self.ask(other, at, &request);
            }
        }
        self.devices[at].check(&self.model);
    }
}

/// `starts` is the number of rows that all devices have at first. Each has a block of its own, so that ranges are divided.
/// `in_memory` devices begin as maps in memory.
fn run(seed: u64, starts: usize, largest: usize, in_memory: usize) {
    println!("seed {seed}");
    let mut random = Rng::with_seed(seed);
    STARTS.set(random.fork());
    let (mut model, disk, mut seen) = (Model::default(), Disk::default(), Seen::new());
    for start in 0..starts {
        let card = CardV2::Drawing(0);
        open(&disk).put(key(start), card.clone()).unwrap();
        model.write(&mut seen, &key(start), Some(card), |_| true);
    }
    let mut devices = Vec::new();
    for _ in 0..in_memory {
        devices.push(Device::start(Disk::default(), Seen::new(), &mut random));
    }
    for _ in in_memory..3 {
        let mut map = new::<Card>();
        pull(&mut map, &open::<Card>(&disk));
        devices.push(Device::start(map.into_storage(), seen.clone(), &mut random));
    }
    let backups = vec![(if in_memory > 0 { Disk::default() } else { new::<Card>().into_storage() }, Seen::new())];
    let mut world = World { model, devices, backups, flights: Vec::new(), random };
    for _ in 0..200 {
        world.step(largest);
    }

    for device in world.devices.iter_mut().filter(|device| device.is_in_memory()) {
        *device = Device::start(imported(&device.disk).into_storage(), device.stored(), &mut world.random);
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
        run(seed, if seed.is_multiple_of(4) { 24 } else { 0 }, 0, 0);
    }
}

#[test]
fn devices_that_store_batches_lose_nothing_of_a_later_version_and_move_to_a_storage_one_by_one() {
    for seed in seeds::range(750) {
        run(seed, 0, 0, if seed.is_multiple_of(3) { 2 } else { 3 });
    }
}

#[test]
fn devices_show_whole_syncs_that_take_several_pages() {
    for seed in seeds::range(400) {
        run(seed, 0, if seed.is_multiple_of(2) { MAX_MESSAGE_BYTES * 3 / 2 } else { MAX_MESSAGE_BYTES * 2 / 3 }, 0);
    }
}
