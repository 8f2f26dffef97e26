//! Three devices that keep replacing, editing and undoing one value, so that its concurrent creations come and go.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Receiver;

use crdt::prelude::*;
use crdt::{ChangeEvent, Error, Memory, Options, PathSegment, State};
use fastrand::Rng;
use serde_json::{Value, json};

use self::Action::*;

#[derive(Clone, Copy, Debug)]
enum Action {
    SetArray(u8),
    SetText(u8),
    SetObject,
    SetNumber,
    Remove,
    /// Inserts an element, a character or a member, or increments. Indexes wrap around.
    Insert(usize),
    Delete(usize),
    Replace(usize),
    Move(usize, usize),
    /// Moves an element to another member of the root.
    MoveOut(usize),
    /// Chooses a value of the first conflict.
    Resolve(usize),
    Undo,
    Redo,
    /// Exchanges changes with another device.
    Sync(usize),
    /// Merges the whole state of another device.
    Merge(usize),
}

/// A device, and what it does.
type Step = (usize, Action);

fn random_steps(seed: u64) -> Vec<Step> {
    let mut random = Rng::with_seed(seed);
    // Each run leaves out some actions, so that the others meet more often.
    let kinds: Vec<u8> = (0..22).filter(|_| random.u8(..3) > 0).chain([0]).collect();
    let mut steps = Vec::new();
    for _ in 0..60 {
        let device = random.usize(..3);
        let (other, index) = ((device + random.usize(1..3)) % 3, random.usize(..4));
        let action = match kinds[random.usize(..kinds.len())] {
            0..3 => Sync(other),
            3 => Merge(other),
            4..7 => Undo,
            7 => Redo,
            8 | 9 => SetArray(random.u8(..3)),
            10 | 11 => SetText(random.u8(..3)),
            12 => SetObject,
            13 => SetNumber,
            14 => Remove,
            15 | 16 => Insert(index),
            17 => Delete(index),
            18 => Replace(index),
            19 => MoveOut(index),
            20 => Resolve(index % 2),
            _ => Move(index, random.usize(..4)),
        };
        steps.push((device, action));
    }
    steps
}

fn edit(root: &mut Edit<'_, Json>, action: Action) -> Result<(), Error<ActorId>> {
    let mut place = root.key("x");
    let kind = place.type_name();
    let len = match kind {
        "array" => place.array().len(),
        "text" => place.text().len(),
        _ => 0,
    };
    match (action, kind) {
        (SetArray(len), _) => place.set(Value::from_iter(0..len)),
        (SetText(len), _) => place.set_text(&"ab"[..len.into()]),
        (SetObject, _) => place.set(json!({"a": null})),
        (SetNumber, _) => place.set(1),
        (Remove, _) => root.remove("x"),
        (Insert(at), "array") => place.array().insert(at % (len + 1))?.set(json!({"n": at})),
        (Insert(at), "text") => place.text().insert(at % (len + 1), "é"),
        (Insert(at), "object") => place.key("b").set(at),
        (Insert(_), "number") => place.add(1),
        (Delete(at), "array") if len > 0 => place.array().remove(at % len),
        (Delete(at), "text") if len > 0 => place.text().splice(Unit::Char, at % len..at % len + 1, ""),
        (Delete(_), "object") => place.remove("a"),
        (Replace(at), "array") if len > 0 => place.index(at % len)?.set(json!([at])),
        (Move(from, to), "array") if len > 0 => place.array().move_to(from % len, to % len),
        (MoveOut(at), "array") if len > 0 => {
            let [source, target] = ["x", "y"].map(|name| PathSegment::Name(name.into()));
            root.move_value(&[source, PathSegment::Index(at % len)], &[target])
        }
        _ => Ok(()),
    }
}

struct Device {
    document: Durable<Json, Memory>,
    events: Receiver<ChangeEvent>,
    view: Value,
}

impl Device {
    fn new(number: u64, clock: Arc<AtomicU64>) -> Self {
        let mut actors = number * 1_000..;
        let options = Options::new(move || clock.load(Ordering::Relaxed), move || Ok(ActorId(actors.next().unwrap())));
        let mut document = Durable::<Json, _>::open_with(Memory::default(), options).unwrap();
        Self { events: document.subscribe(), document, view: Value::Null }
    }

    /// The events must lead to the value, and a restart must show it too.
    fn check(&mut self) -> Result<(), String> {
        let (before, value) = (self.view.clone(), self.document.to_value());
        let events: Vec<_> = self.events.try_iter().collect();
        let loaded = State::<Json>::from_bytes(&self.document.state().to_bytes()).unwrap().to_value();
        if loaded != value {
            return Err(format!("{value} loads as {loaded}"));
        }
        if !events.iter().all(|event| event.apply_to(&mut self.view)) || self.view != value {
            return Err(format!("{before} became {value} with {events:?}"));
        }
        Ok(())
    }
}

/// Checks the devices after each step, and returns their documents.
fn run(steps: &[Step]) -> Result<[Durable<Json, Memory>; 3], String> {
    let clock = Arc::new(AtomicU64::new(1_000));
    let mut devices = [1, 2, 3].map(|number| Device::new(number, clock.clone()));
    devices[0].document.edit(|root| root.set(json!({}))).unwrap();
    for &(at, action) in [(0, Sync(1)), (0, Sync(2))].iter().chain(steps) {
        clock.fetch_add(1, Ordering::Relaxed);
        match action {
            Sync(other) => {
                let [one, other] = devices.get_disjoint_mut([at, other]).unwrap();
                sync(&mut one.document, &mut other.document).unwrap();
                other.check()?;
            }
            Merge(other) => {
                let [one, other] = devices.get_disjoint_mut([at, other]).unwrap();
                one.document.merge(other.document.state()).unwrap();
            }
            Resolve(choice) => {
                if let Some(conflict) = devices[at].document.all_conflicts().first() {
                    devices[at].document.edit(|root| root.resolve(&conflict.id, choice)).unwrap();
                }
            }
            Undo => _ = devices[at].document.undo().unwrap(),
            Redo => _ = devices[at].document.redo().unwrap(),
            _ => devices[at].document.edit(|root| edit(root, action)).unwrap(),
        }
        devices[at].check()?;
    }
    Ok(devices.map(|device| device.document))
}

#[test]
fn events_and_restarts_agree_with_a_contested_value() {
    for seed in seeds::range(3_000) {
        let steps = random_steps(seed);
        assert_eq!(run(&steps).err(), None, "seed {seed}: {steps:?}");
    }
}

#[test]
fn removal_within_a_losing_text_that_makes_it_win_has_an_event() {
    // The undo leaves a root that only its member keeps.
    let bare_root = [(2, SetArray(2)), (0, Undo), (0, Sync(2))];
    let rivals = [(0, SetText(1)), (1, SetText(2)), (0, Delete(0)), (0, Sync(1))];
    let [_, second, _] = run(&[&bare_root[..], &rivals].concat()).unwrap();
    assert_eq!(second.to_value(), json!({"x": ""}));
}

#[test]
fn undo_of_a_losing_creation_has_an_event_for_the_end_of_its_conflict() {
    for set in [SetArray, SetText] {
        let [mut first, ..] = run(&[(0, set(1)), (1, set(2)), (0, Sync(1))]).unwrap();
        assert_eq!(first.all_conflicts().len(), 1);
        let events = first.subscribe();
        assert!(first.undo().unwrap());
        assert_eq!((first.all_conflicts().len(), events.try_iter().count()), (0, 1));
    }
}

#[test]
fn value_that_several_devices_restore_by_undo_shows_once() {
    let histories: [&[Action]; 5] = [
        &[SetArray(2)],
        &[SetArray(2), Insert(1), Replace(0), Move(0, 2)],
        &[SetText(2), Insert(1)],
        &[SetObject, Insert(1)],
        &[SetNumber],
    ];
    for history in histories {
        let mut shared: Vec<Step> = history.iter().map(|action| (0, *action)).collect();
        shared.extend([(0, Sync(1)), (0, Sync(2))]);
        let expected = run(&shared).unwrap()[0].to_value();
        for replacement in [Remove, SetText(0)] {
            let mut steps = shared.clone();
            steps.extend((0..3).flat_map(|device| [(device, replacement), (device, Undo)]));
            steps.extend([(0, Sync(1)), (0, Sync(2)), (0, Sync(1))]);
            for document in run(&steps).unwrap() {
                assert_eq!((document.to_value(), document.all_conflicts().len()), (expected.clone(), 0), "{steps:?}");
            }
        }
    }
}

#[test]
fn restored_array_wins_in_any_order_of_its_elements() {
    let steps = [(0, SetArray(1)), (1, SetArray(2)), (1, Move(0, 1)), (1, Remove), (1, Undo), (0, Sync(1))];
    assert_eq!(run(&steps).unwrap()[0].to_value(), json!({"x": [1, 0]}));
}

#[test]
fn concurrent_move_in_a_restored_array_counts_as_its_edit() {
    let restored = [(0, SetArray(2)), (0, Sync(1)), (0, Remove), (0, Undo)];
    let others = [(2, SetArray(1)), (0, Sync(2)), (1, Move(0, 1)), (0, Sync(1))];
    assert_eq!(run(&[restored, others].concat()).unwrap()[0].to_value(), json!({"x": [1, 0]}));
}
