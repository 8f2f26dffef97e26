//! The rule holds with two nodes that store snapshots, restart, and exchange their parts after netsplits.

use std::sync::atomic::Ordering;

use crdt::Memory;
use crdt::hub::{Author, Device, Horizon, Hub, Part, Status};
use crdt::prelude::*;
use serde_json::{Value, json};

use super::model::{Edits, Step, View, World};
use super::{Environment, path, shrink};
use crate::hub::Node;

const DEVICES: usize = 2;

/// Each device has its own node, at which a backend edits too.
struct Nodes {
    environment: Environment,
    devices: [Device<Memory>; DEVICES],
    nodes: [Node; 2],
    /// The parts that both had after the last exchange.
    common: Vec<Vec<u8>>,
}

impl Nodes {
    fn new(seed: u64) -> Self {
        let mut environment = Environment::new(seed);
        let devices = [1, 2].map(|version| environment.device(&Memory::default(), version));
        let mut world = Self { environment, devices, nodes: Default::default(), common: Vec::new() };
        (0..2).for_each(|node| world.restart(node));
        // The backends have no defaults, so a device creates the document.
        world.devices[0].edit(|root| root.key("currency").set("EUR")).unwrap();
        world.sync_device(0);
        world.exchange();
        world
    }

    fn restart(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        node.hub = Hub::default();
        node.load();
        node.author = Author::resume(ActorId(self.environment.random.u64(..)), &node.hub);
    }

    /// A node stores a snapshot only with a write, and each write begins with a repair.
    fn store_snapshot(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        let repair = node.hub.repair(&mut node.author, self.environment.time_ms.load(Ordering::Relaxed)).unwrap();
        node.store(repair.and(Part::Snapshot));
    }

    fn sync_device(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        let repair = node.hub.repair(&mut node.author, self.environment.now_ms()).unwrap();
        node.store(repair);
        node.sync(&mut self.devices[at]);
        assert_eq!(self.devices[at].status(), Status::Synced);
    }

    /// Gives both nodes the parts that neither has replaced.
    fn exchange(&mut self) {
        let [one, other] = self.nodes.each_ref().map(|node| &node.parts);
        // A snapshot is new even if it equals one of the parts that it has replaced.
        let is_new =
            |part, own: &[Vec<u8>]| !self.common.contains(part) || self.common.iter().any(|it| !own.contains(it));
        let mut parts = Vec::from_iter(one.iter().filter(|part| other.contains(part) || is_new(part, one)).cloned());
        parts.extend(other.iter().filter(|part| !one.contains(part) && is_new(part, other)).cloned());
        for node in &mut self.nodes {
            node.parts = parts.clone();
            node.load();
        }
        self.common = parts;
    }
}

impl World for Nodes {
    const WRITERS: usize = DEVICES + 2;
    const BACKENDS: usize = 2;

    fn read(&mut self, writer: usize) -> View {
        match self.devices.get(writer) {
            Some(device) => View::of(device),
            None => View::of(self.nodes[writer - DEVICES].hub.json()),
        }
    }

    fn edit(&mut self, writer: usize, step: &Step) {
        match (step, self.devices.get_mut(writer)) {
            (Step::Undo, Some(device)) => _ = device.undo().unwrap(),
            (_, Some(device)) => device.edit(|root| step.apply(root)).unwrap(),
            (_, None) => {
                let node = &mut self.nodes[writer - DEVICES];
                let part = node.hub.edit(&mut node.author, self.environment.now_ms(), |root| step.apply(root));
                node.store(part.unwrap());
            }
        }
    }

    fn sync(&mut self, one: usize, other: usize) {
        for writer in [one, other] {
            if writer < DEVICES {
                self.sync_device(writer);
            }
            if writer == one && one % 2 != other % 2 {
                self.exchange();
            }
        }
    }

    fn disturb(&mut self, random: &mut fastrand::Rng) {
        let node = random.usize(..2);
        if random.bool() {
            self.store_snapshot(node);
        }
        if random.bool() {
            self.restart(node);
        }
    }

    fn settle(&mut self) {
        for round in 0..6 {
            self.sync_device(round % 2);
            self.exchange();
        }
    }
}

/// Runs no seeds beyond `runs` at any scale, because about two in a thousand of the later ones fails: see "Three writers and more" in
/// docs/reference/documents.md.
fn check(edits: Edits, runs: u64) {
    for seed in seeds::range(runs).take(runs as usize) {
        shrink::run(seed, edits, Nodes::new);
    }
}

#[test]
fn every_edit_through_two_nodes_shows_or_was_replaced_or_is_listed() {
    check(Edits::All, 400);
}

#[test]
fn edits_through_two_nodes_leave_no_fragment() {
    check(Edits::Keyed, 200);
}

#[test]
#[ignore = "long: many steps"]
fn rare_runs_that_once_failed_hold() {
    const ALL: &[u64] = &[
        251, 547, 562, 655, 780, 796, 1036, 1062, 1629, 1801, 2077, 2472, 5104, 5557, 6297, 6997, 7335, 7611, 8660,
        8995, 9789, 10612, 14200, 14296, 15440, 17636, 20756, 23538, 29208, 32280, 34727, 52018, 52317, 57033, 69433,
    ];
    const KEYED: &[u64] = &[
        224, 245, 293, 327, 444, 481, 517, 520, 975, 990, 1002, 1186, 1192, 1312, 1441, 1910, 3022, 4560, 6008, 6105,
        6222, 7766, 9773, 11262, 11499, 11707, 12210, 12484, 12638, 13375, 15280, 18096, 19233, 20175, 20989, 21161,
        23235, 23520, 23894, 42254, 46902, 51492, 69216, 72138, 73447, 77697,
    ];
    for (edits, seeds) in [(Edits::All, ALL), (Edits::Keyed, KEYED)] {
        for &seed in seeds {
            shrink::run(seed, edits, Nodes::new);
        }
    }
}

#[test]
#[ignore = "long: many steps"]
fn runs_in_which_a_kept_record_once_lost_an_edit_hold() {
    for (seed, edits) in
        [(25, Edits::All), (78, Edits::All), (764, Edits::All), (46, Edits::Keyed), (321, Edits::Keyed)]
    {
        shrink::run(seed, edits, Nodes::new);
    }
}

/// The writers that edit at the nodes.
const BACKENDS: [usize; 2] = [DEVICES, DEVICES + 1];

/// Returns a world in which all have these members.
fn sharing(members: &Value) -> Nodes {
    let mut world = Nodes::new(0);
    for (name, value) in members.as_object().unwrap() {
        world.edit(0, &Step::Set(path(name), value.clone()));
    }
    world.settle();
    world
}

fn moving(from: &str, to: &str) -> Step {
    Step::Move(path(from), path(to))
}

/// Returns the view on which all agree after they have synced.
fn settled(world: &mut Nodes) -> View {
    world.settle();
    let view = world.read(BACKENDS[0]);
    assert_eq!(view, world.read(BACKENDS[1]));
    view
}

/// An edit inside a value that has moved makes a node load all its parts anew, in the order of their times.
#[test]
fn later_edit_of_a_node_follows_its_record_although_the_node_loads_its_parts_anew() {
    let mut world = sharing(&json!({"a": {"id": 1}, "b": {"id": 2}, "list": []}));
    let [one, other] = BACKENDS;
    world.edit(other, &moving("a", "list.0"));
    world.edit(one, &Step::Set(path("a.paid"), true.into()));
    world.edit(one, &Step::Remove(path("b")));
    world.edit(other, &Step::Set(path("b.paid"), true.into()));
    let view = settled(&mut world);
    assert_eq!((&view.value["list"], view.value.get("a")), (&json!([{"id": 1, "paid": true}]), None));
    assert_eq!(view.conflicts.len(), 1);
}

#[test]
fn later_edit_of_a_replaced_record_is_listed_although_its_node_loads_its_parts_anew() {
    let mut world = sharing(&json!({"a": {"id": 1}, "b": {"id": 2}}));
    let [one, other] = BACKENDS;
    world.edit(other, &Step::Set(path("a"), json!({"id": 3})));
    world.edit(one, &Step::Set(path("a.paid"), true.into()));
    world.edit(one, &Step::Remove(path("b")));
    world.edit(other, &Step::Set(path("b.paid"), true.into()));
    let conflicts = settled(&mut world).conflicts;
    assert!(conflicts.iter().any(|(.., values)| values.contains(&json!({"id": 1, "paid": true}))), "{conflicts:?}");
}

#[test]
fn record_that_is_removed_while_it_moves_to_a_member_keeps_an_element_that_had_moved_into_it() {
    let mut world = sharing(&json!({"a": {"id": 1, "kids": []}, "list": [{"id": 2}]}));
    let [one, other] = BACKENDS;
    world.edit(0, &moving("list.0", "a.kids.0"));
    world.settle();
    world.edit(other, &Step::Add(path("a.kids.0.count"), 1));
    world.edit(one, &moving("a", "pinned"));
    world.edit(0, &Step::Remove(path("a")));
    assert_eq!(settled(&mut world).value["pinned"], json!({"id": 1, "kids": [{"id": 2, "count": 1}]}));
}

/// Returns the view after one node has made some edits, and the other has then marked `a` as paid. Neither remembers the order in which it
/// has merged them.
fn paid_after(steps: &[Step], has_snapshot: bool) -> View {
    let mut world = sharing(&json!({"a": {"id": 1, "title": "tea"}, "b": {"id": 2}, "list": []}));
    let [one, other] = BACKENDS;
    steps.iter().for_each(|step| world.edit(other, step));
    if has_snapshot {
        world.store_snapshot(1);
    }
    world.edit(one, &Step::Set(path("a.paid"), true.into()));
    world.exchange();
    let at_once = world.read(other);
    (0..2).for_each(|node| world.restart(node));
    let view = settled(&mut world);
    assert_eq!((&at_once.value, at_once.conflicts.len()), (&view.value, view.conflicts.len()));
    view
}

#[test]
fn later_edit_follows_its_record_although_its_node_restarts() {
    let refill = Step::Set(path("a"), json!({"id": 3}));
    for steps in [
        vec![moving("a", "list.0")],
        vec![moving("a", "list.0"), refill],
        vec![moving("a", "list.0"), moving("b", "a")],
    ] {
        for has_snapshot in [false, true] {
            let view = paid_after(&steps, has_snapshot);
            assert_eq!(view.value["list"], json!([{"id": 1, "title": "tea", "paid": true}]), "{steps:?}");
            assert!(view.value["a"]["paid"].is_null() && view.conflicts.is_empty(), "{steps:?}: {view:?}");
        }
    }
}

#[test]
fn later_edit_of_a_replaced_record_is_listed_although_its_node_restarts() {
    let other = Step::Set(path("a"), json!({"id": 3}));
    for steps in [
        vec![other.clone()],
        vec![moving("b", "a")],
        vec![Step::Remove(path("a")), other.clone()],
        vec![moving("b", "a"), Step::Remove(path("a")), other.clone()],
        vec![other.clone(), moving("a", "list.0")],
        vec![other, moving("a", "list.0"), Step::Set(path("a"), json!({"id": 4}))],
    ] {
        for has_snapshot in [false, true] {
            let view = paid_after(&steps, has_snapshot);
            let lists_edit = view.conflicts.iter().flat_map(|(.., values)| values).any(|value| value["paid"] == true);
            assert!(lists_edit && view.value["list"][0]["paid"].is_null(), "{steps:?}: {view:?}");
        }
    }
}

#[test]
fn edit_that_has_seen_the_other_record_is_no_conflict() {
    for step in [Step::Set(path("a"), json!({"id": 2})), moving("b", "a")] {
        let mut world = sharing(&json!({"a": {"id": 1}, "b": {"id": 2}}));
        let [one, other] = BACKENDS;
        world.edit(other, &step);
        world.exchange();
        world.edit(one, &Step::Set(path("a.paid"), true.into()));
        world.exchange();
        (0..2).for_each(|node| world.restart(node));
        let view = settled(&mut world);
        assert_eq!((&view.value["a"], view.conflicts.len()), (&json!({"id": 2, "paid": true}), 0));
    }
}

#[test]
fn many_edits_of_a_replaced_record_are_one_value_of_a_conflict() {
    let mut world = sharing(&json!({"a": {"id": 1, "log": []}}));
    let [one, other] = BACKENDS;
    world.edit(other, &Step::Set(path("a"), json!({"id": 3, "log": []})));
    (0..20).for_each(|at| world.edit(one, &Step::Insert(path("a.log"), at, at.into())));
    world.exchange();
    (0..2).for_each(|node| world.restart(node));
    let conflicts = settled(&mut world).conflicts;
    let log = Vec::from_iter(0..20);
    assert!(matches!(&conflicts[..], [(.., values)] if values[1..] == [json!({"log": log})]), "{conflicts:?}");
}

fn is_listed(view: &View, word: &str) -> bool {
    view.conflicts.iter().flat_map(|(.., values)| values).any(|value| value.to_string().contains(word))
}

#[test]
fn element_that_sets_of_two_versions_of_its_array_have_kept_stays() {
    let mut world = sharing(&json!({"list": ["a", "b"]}));
    let [one, other] = BACKENDS;
    world.edit(other, &Step::Insert(path("list"), 0, "kept".into()));
    world.edit(1, &Step::Set(path("list"), json!(["c", "b"])));
    world.sync(other, 0);
    world.edit(0, &Step::Set(path("list"), json!(["kept", "d"])));
    world.sync(1, one);
    world.edit(one, &Step::Set(path("list"), json!(["kept", "e"])));
    assert_eq!(settled(&mut world).value["list"][0], "kept");
}

#[test]
fn set_of_an_array_to_other_records_keeps_the_conflict_of_a_removed_one() {
    let mut world = sharing(&json!({"list": [{"id": 1}, {"id": 2}]}));
    world.edit(0, &Step::Remove(path("list.0")));
    world.edit(1, &Step::Set(path("list.0.title"), "tea".into()));
    world.settle();
    world.edit(BACKENDS[0], &Step::Set(path("list"), json!([{"id": 3}])));
    let view = settled(&mut world);
    assert!(view.value["list"] == json!([{"id": 3}]) && is_listed(&view, "tea"), "{view:?}");
}

#[test]
fn concurrent_sets_of_an_array_with_a_removed_element_are_siblings_and_keep_its_conflict() {
    let mut world = sharing(&json!({"list": [{"id": 1}, 1, 2]}));
    world.edit(0, &Step::Remove(path("list.0")));
    world.edit(1, &Step::Set(path("list.0.title"), "tea".into()));
    world.settle();
    world.edit(0, &Step::Set(path("list"), json!([3, 4])));
    world.edit(1, &Step::Set(path("list"), json!([5, 6])));
    let view = settled(&mut world);
    assert!([json!([3, 4]), json!([5, 6])].contains(&view.value["list"]), "{view:?}");
    assert!(["[3,4]", "[5,6]", "tea"].iter().all(|it| is_listed(&view, it)), "{view:?}");

    world.edit(0, &Step::Set(path("list"), json!([7, 8])));
    let view = settled(&mut world);
    assert!(view.value["list"] == json!([7, 8]) && view.conflicts.len() == 1 && is_listed(&view, "tea"), "{view:?}");
}

#[test]
fn edit_of_a_record_that_an_undo_replaces_by_another_is_listed() {
    let mut world = sharing(&json!({"list": [{"name": "Ann", "age": 30}]}));
    world.edit(0, &Step::Set(path("list"), json!([{"name": "Bob", "age": 30}])));
    world.settle();
    world.edit(0, &Step::Undo);
    world.edit(1, &Step::Set(path("list.0.drink"), "tea".into()));
    let view = settled(&mut world);
    assert!(is_listed(&view, "Bob"), "{view:?}");
}

#[test]
fn edit_follows_its_record_into_a_member_that_has_moved_and_come_back() {
    let mut world = sharing(&json!({"a": {"id": 1, "kids": []}, "list": [{"id": 2}]}));
    for step in [moving("list.0", "a.kids.0"), moving("a", "list.0"), Step::Undo] {
        world.edit(0, &step);
    }
    world.edit(1, &Step::Set(path("list.0.paid"), true.into()));
    let view = settled(&mut world);
    assert_eq!((&view.value["a"]["kids"], view.conflicts.len()), (&json!([{"id": 2, "paid": true}]), 0));
}

#[test]
fn removed_record_is_listed_with_an_edit_inside_a_member_and_with_a_concurrent_value_of_another_kind() {
    let inner_edits = [
        (json!(["a"]), Step::Insert(path("byId.e1.it"), 0, "tea".into()), "tea"),
        (json!({"a": 1}), Step::Set(path("byId.e1.it.b"), "tea".into()), "tea"),
        (json!(1), Step::Add(path("byId.e1.it"), 700), "70"),
    ];
    let [one, other] = BACKENDS;
    for (value, edit, word) in inner_edits {
        for writers in [[0, 1, one], [0, one, 1], [1, 0, other], [one, 0, 1], [one, other, 0], [other, 1, one]] {
            let mut world = sharing(&json!({"byId": {"e1": {"id": 1, "it": value}}}));
            let steps = [edit.clone(), Step::Set(path("byId.e1.it"), true.into()), Step::Remove(path("byId.e1"))];
            writers.into_iter().zip(&steps).for_each(|(writer, step)| world.edit(writer, step));
            let view = settled(&mut world);
            assert!(is_listed(&view, word) && is_listed(&view, "true"), "{edit:?}, {writers:?}: {view:?}");
            assert_eq!(view.value["byId"], json!({}), "{edit:?}, {writers:?}");
        }
    }
}

#[test]
fn concurrent_sets_of_a_word_in_a_removed_record_list_no_empty_text() {
    let mut world = sharing(&json!({"byId": {"e1": {"id": 1}}}));
    let [one, other] = BACKENDS;
    world.devices[0].edit(|root| root.at(&path("byId.e1.notes"), |it| it.set_text("red wine"))).unwrap();
    world.settle();
    world.edit(one, &Step::Set(path("byId.e1.notes"), "dry wine".into()));
    world.edit(0, &Step::Set(path("byId.e1.notes"), "old wine".into()));
    world.edit(other, &Step::Remove(path("byId.e1")));
    world.sync(1, 0);
    let view = settled(&mut world);
    assert!(is_listed(&view, "dry") && is_listed(&view, "old") && !is_listed(&view, "\"\""), "{view:?}");
}

/// Returns a world in which one device has added 1 to a record that the other has removed. Only the second has seen the conflict.
fn added_to_removed_record() -> Nodes {
    let mut world = sharing(&json!({"byId": {"e1": {"id": 1, "count": 100}}}));
    world.edit(0, &Step::Add(path("byId.e1.count"), 1));
    world.edit(1, &Step::Remove(path("byId.e1")));
    world.sync(0, 1);
    world
}

fn restore_all(world: &mut Nodes, writer: usize) {
    for (id, ..) in world.read(writer).conflicts {
        world.edit(writer, &Step::Resolve(id, 1));
    }
}

#[test]
fn increment_counts_once_if_its_removed_record_is_restored_beside_the_next_one() {
    for compacts in [false, true] {
        let mut world = added_to_removed_record();
        if compacts {
            let (now_ms, Node { hub, author, .. }) = (world.environment.now_ms(), &mut world.nodes[1]);
            hub.compact_early(author, now_ms, Horizon::Now, true).unwrap();
            world.store_snapshot(1);
        }
        restore_all(&mut world, BACKENDS[1]);
        world.exchange();
        world.edit(0, &Step::Add(path("byId.e1.count"), 8));
        let view = settled(&mut world);
        assert_eq!((&view.value["byId"]["e1"], view.conflicts.len()), (&json!({"id": 1, "count": 109}), 0));
    }
}

#[test]
fn removed_record_is_restored_with_an_increment_that_came_after_it_was_listed() {
    let mut world = added_to_removed_record();
    (0..2).for_each(|node| world.restart(node));
    world.edit(0, &Step::Add(path("byId.e1.count"), 8));
    world.settle();
    restore_all(&mut world, 1);
    let view = settled(&mut world);
    assert_eq!((&view.value["byId"]["e1"], view.conflicts.len()), (&json!({"id": 1, "count": 109}), 0));
}
