//! No edit of a document is lost or misplaced in silence: between peers, and between devices and a hub.
#![expect(clippy::unwrap_used, reason = "a test fails where it unwraps")]

mod defaults;
mod keyed_records;
mod model;
mod moves;
mod netsplits;
mod new_installs;
mod renames;
mod sets;
mod shrink;
mod steps;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crdt::hub::{Author, Device, Status};
use crdt::prelude::*;
use crdt::{Memory, Options};

use crate::hub::Node;
use model::{Edits, Step, View, World, defaults};

const START_MS: u64 = 1_800_000_000_000;

/// The clocks and the randomness of a run.
struct Environment {
    random: fastrand::Rng,
    time_ms: Arc<AtomicU64>,
    seed: u64,
}

impl Environment {
    fn new(seed: u64) -> Self {
        Self { random: fastrand::Rng::with_seed(!seed), time_ms: Arc::new(START_MS.into()), seed }
    }

    fn stores_defaults(&self, version: usize) -> bool {
        self.seed >> version & 1 == 1
    }

    fn now_ms(&self) -> u64 {
        self.time_ms.fetch_add(1, Ordering::Relaxed)
    }

    fn clock(&mut self) -> impl FnMut() -> u64 + use<> {
        let (time_ms, skew_ms) = (Arc::clone(&self.time_ms), self.random.u64(..20));
        move || time_ms.fetch_add(1, Ordering::Relaxed) + skew_ms
    }

    fn empty_peer(&mut self, storage: &Memory) -> Durable<Json, Memory> {
        let mut random = self.random.fork();
        let options = Options::new(self.clock(), move || Ok(ActorId(random.u64(..))));
        Durable::open_with(storage.clone(), options).unwrap()
    }

    fn peer(&mut self, storage: &Memory, version: usize) -> Durable<Json, Memory> {
        let mut peer = self.empty_peer(storage);
        if self.stores_defaults(version) {
            peer.initialize(defaults(version)).unwrap();
        } else {
            peer.show_defaults(defaults(version)).unwrap();
        }
        peer
    }

    fn device(&mut self, storage: &Memory, version: usize) -> Device<Memory> {
        let mut random = self.random.fork();
        let mut device =
            Device::open(storage.clone(), self.clock(), move || Ok(random.u128(..).to_le_bytes())).unwrap();
        if self.stores_defaults(version) {
            device.initialize(defaults(version)).unwrap();
        } else {
            device.show_defaults(defaults(version)).unwrap();
        }
        device
    }
}

/// Replicas that sync with each other. Each runs another version of the app.
struct Peers {
    environment: Environment,
    all: [(Durable<Json, Memory>, Memory); 3],
}

impl Peers {
    fn new(seed: u64) -> Self {
        let mut environment = Environment::new(seed);
        let storages = [0, 1, 2].map(|version| (version, Memory::default()));
        let all = storages.map(|(version, storage)| (environment.peer(&storage, version), storage));
        Self { environment, all }
    }

    fn agree(&self) -> bool {
        self.all.iter().all(|(peer, _)| peer.state() == self.all[0].0.state())
    }
}

impl World for Peers {
    const WRITERS: usize = 3;

    fn read(&mut self, writer: usize) -> View {
        View::of(&self.all[writer].0)
    }

    fn edit(&mut self, writer: usize, step: &Step) {
        match (step, &mut self.all[writer].0) {
            (Step::Undo, peer) => _ = peer.undo().unwrap(),
            (_, peer) => peer.edit(|root| step.apply(root)).unwrap(),
        }
    }

    fn sync(&mut self, one: usize, other: usize) {
        let [(one, _), (other, _)] = self.all.get_disjoint_mut([one, other]).unwrap();
        if self.environment.random.bool() {
            return sync(one, other).unwrap();
        }
        // Their states cross, so both make each repair. Peers that have shown opposite orders restore them in turn, up to eight times.
        for _ in 0..20 {
            let states = [one.state().clone(), other.state().clone()];
            if states[0] == states[1] {
                return;
            }
            one.merge(&states[1]).and(other.merge(&states[0])).unwrap();
        }
        panic!("the peers do not come to rest");
    }

    fn disturb(&mut self, random: &mut fastrand::Rng) {
        let version = random.usize(..3);
        let digests: Vec<_> = self.all.iter().map(|(peer, _)| peer.state().digest()).collect();
        let (peer, storage) = &mut self.all[version];
        if random.bool() {
            *peer = self.environment.peer(storage, version);
        } else if peer.all_conflicts().is_empty() {
            assert!(matches!(peer.compact(&digests), Ok(()) | Err(EditError::Behind)));
        }
    }

    fn settle(&mut self) {
        (0..9).for_each(|round| self.sync(round % 3, (round + 1) % 3));
        // A session sends changes again that came in a state, and a repeated removal can still cause a repair.
        if !self.agree() {
            self.sync(0, 1);
        }
        assert!(self.agree(), "the peers come to rest");
    }
}

/// Three devices with different versions of the app, and a backend that edits at their hub.
struct Devices {
    environment: Environment,
    all: [(Device<Memory>, Memory); 3],
    node: Node,
}

impl Devices {
    fn new(seed: u64) -> Self {
        let mut environment = Environment::new(seed);
        let storages = [0, 1, 2].map(|version| (version, Memory::default()));
        let all = storages.map(|(version, storage)| (environment.device(&storage, version), storage));
        let mut node = Node::default();
        node.author = Author::resume(ActorId(environment.random.u64(..)), &node.hub);
        Self { environment, all, node }
    }
}

impl World for Devices {
    const WRITERS: usize = 4;

    fn read(&mut self, writer: usize) -> View {
        View::of(self.all.get(writer).map_or_else(|| self.node.hub.json(), |(device, _)| device))
    }

    fn edit(&mut self, writer: usize, step: &Step) {
        let now_ms = self.environment.now_ms();
        match (step, self.all.get_mut(writer)) {
            (Step::Undo, Some((device, _))) => _ = device.undo().unwrap(),
            (_, Some((device, _))) => device.edit(|root| step.apply(root)).unwrap(),
            (_, None) => {
                let part = self.node.hub.edit(&mut self.node.author, now_ms, |root| step.apply(root)).unwrap();
                self.node.store(part);
            }
        }
    }

    fn sync(&mut self, one: usize, other: usize) {
        for writer in [one, other].into_iter().filter(|writer| *writer < 3) {
            self.node.sync(&mut self.all[writer].0);
            assert_eq!(self.all[writer].0.status(), Status::Synced);
        }
    }

    fn disturb(&mut self, random: &mut fastrand::Rng) {
        let (version, now_ms) = (random.usize(..3), self.environment.now_ms());
        match random.u8(..3) {
            0 => self.all[version].0 = self.environment.device(&self.all[version].1, version),
            1 => {
                self.node.hub = crdt::hub::Hub::default();
                self.node.load();
                // The changes load in another order than they came in, which may reveal more to repair.
                let repair = self.node.hub.repair(&mut self.node.author, now_ms).unwrap();
                self.node.store(repair);
            }
            _ => {
                self.node.hub.compact_early(&mut self.node.author, now_ms, crdt::hub::Horizon::Now, true).unwrap();
                self.node.store(crdt::hub::Part::Snapshot);
            }
        }
    }

    fn settle(&mut self) {
        (0..6).for_each(|round| self.sync(round % 3, 3));
    }
}

fn check<W: World>(new_world: fn(u64) -> W, edits: Edits, runs: u64) {
    seeds::range(runs).for_each(|seed| shrink::run(seed, edits, new_world));
}

#[test]
fn every_edit_of_peers_shows_or_was_replaced_or_is_listed() {
    check(Peers::new, Edits::All, 500);
}

#[test]
fn every_edit_of_devices_shows_or_was_replaced_or_is_listed() {
    check(Devices::new, Edits::All, 500);
}

/// Each has rival moves, a rebase or an undo in a combination that few seeds reach.
#[test]
#[ignore = "long: many steps"]
fn rare_runs_that_once_lost_an_edit_hold() {
    for seed in [175, 245, 614, 860, 1573, 1600, 1971, 2615, 4300] {
        shrink::run(seed, Edits::All, Peers::new);
    }
    for seed in [36, 454, 599, 1152, 1197, 1659, 2200, 2214, 2615, 2698, 2905, 2995, 3320, 4278] {
        shrink::run(seed, Edits::All, Devices::new);
    }
    for seed in [2176, 2477] {
        shrink::run(seed, Edits::Keyed, Peers::new);
    }
    for seed in [22, 993] {
        shrink::run(seed, Edits::Keyed, Devices::new);
    }
}

#[test]
fn edits_of_different_members_elements_and_words_make_no_conflict() {
    check(Peers::new, Edits::Disjoint, 200);
    check(Devices::new, Edits::Disjoint, 200);
}

type Doc = Durable<Json, Memory>;

fn pair(value: serde_json::Value) -> [Doc; 2] {
    let [mut a, mut b] = [(); 2].map(|()| Doc::in_memory());
    a.edit(|doc| doc.set(value)).unwrap();
    sync(&mut a, &mut b).unwrap();
    [a, b]
}

/// Syncs two replicas, and returns their value and the kinds of their conflicts.
fn merged([a, b]: &mut [Doc; 2]) -> (serde_json::Value, Vec<&'static str>) {
    sync(a, b).unwrap();
    assert_eq!((a.to_value(), a.all_conflicts()), (b.to_value(), b.all_conflicts()));
    (a.to_value(), a.all_conflicts().iter().map(|it| it.kind.name()).collect())
}

/// Parses a path such as `todo.0.notes`, in which `#7` is the record with that id.
fn path(text: &str) -> Vec<PathSegment> {
    let segment = |it: &str| match (it.parse(), it.strip_prefix('#')) {
        (Ok(index), _) => PathSegment::Index(index),
        (_, Some(id)) => PathSegment::id(id.parse::<u64>().unwrap()),
        _ => PathSegment::Name(it.to_owned()),
    };
    text.split('.').map(segment).collect()
}

fn set(doc: &mut Doc, place: &str, value: impl Into<serde_json::Value>) {
    doc.edit(|root| root.at(&path(place), |it| it.set(value))).unwrap();
}

#[test]
fn typing_in_a_text_that_a_node_writes_anew_is_listed_with_the_whole_text() {
    let mut world = Devices::new(1);
    let phone = &mut world.all[0].0;
    phone.edit(|root| root.key("text").set_text("Hello world")).unwrap();
    for _ in 0..100 {
        phone.edit(|root| root.key("text").text().insert(5, "x")).unwrap();
        phone.edit(|root| root.key("text").text().remove(5..6).and(root.key("n").add(1))).unwrap();
    }
    world.node.sync(phone);
    phone.edit(|root| root.key("text").text().insert(6, "wide ")).unwrap();
    let (Node { hub, author, .. }, horizon) = (&mut world.node, crdt::hub::Horizon::Now);
    assert_ne!(hub.rewrite_sequences(author, START_MS + 1_000).unwrap(), crdt::hub::Part::None);
    hub.compact(author, START_MS + 1_000, horizon).unwrap();
    world.node.store(crdt::hub::Part::Snapshot);
    world.node.sync(phone);
    let conflict = world.node.hub.all_conflicts().remove(0);
    assert_eq!((conflict.kind.name(), &conflict.values[1]), ("text", &"Hello wide world".into()));
    phone.edit(|root| root.restore(&conflict.id)).unwrap();
    assert_eq!((phone.to_value()["text"].as_str(), phone.all_conflicts()), (Some("Hello wide world"), vec![]));
}

#[test]
fn edit_of_a_record_that_was_replaced_and_then_moved_is_listed_after_a_compaction() {
    let mut world = Devices::new(1);
    world.edit(1, &Step::Set(path("plain"), serde_json::json!([{"name": "Ann", "age": 30}])));
    world.settle();
    world.edit(0, &Step::Set(path("plain.0.drink"), "tea".into()));
    world.edit(1, &Step::Set(path("plain"), serde_json::json!([{"name": "Bob", "age": 30}])));
    world.edit(1, &Step::Move(path("plain.0"), path("done.0")));
    world.sync(1, 3);
    let Node { hub, author, .. } = &mut world.node;
    hub.compact_early(author, START_MS + 1_000, crdt::hub::Horizon::Now, true).unwrap();
    world.node.store(crdt::hub::Part::Snapshot);
    world.settle();
    let view = world.read(3);
    assert!(matches!(&view.conflicts[..], [(.., values)] if values[1]["drink"] == "tea"), "{view:?}");
}
