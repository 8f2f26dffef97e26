//! A struct in a `Map` that is removed and concurrently edited is whole, or gone and listed, at replicas and at a node.

use std::collections::BTreeSet;

use crdt::data::{Deadline, Expiring};
use crdt::hub::{Review, Typed, Untyped};
use crdt::prelude::*;
use crdt::{Delta, DotStore as _, Memory, Options, StoreBytes};
use fastrand::Rng;
use serde_json::{Value, json};

use crate::hub::{Node, device_as};

#[derive(Clone, Debug, Default, PartialEq, Crdt)]
struct Card {
    /// Only its creation writes this, so a card without it is not whole.
    is_whole: EwFlag,
    /// Each edit adds a number of its own.
    edits: AwSet<u32>,
    likes: Counter,
    cards: Boxed<Cards>,
    shelves: Boxed<Map<u8, Cards>>,
    list: Boxed<List<Card>>,
    unknown: Unknown,
}

type Cards = Map<u8, Card>;
type Numbers = BTreeSet<u32>;
type Outcome = Result<(), EditError>;

/// The edits that a replica has.
#[derive(Debug, Default, PartialEq)]
struct Found {
    shown: Numbers,
    listed: Numbers,
}

impl Found {
    /// Also checks that each card which shows is whole.
    fn of(cards: &Cards) -> Self {
        let mut found = Self::default();
        found.add_cards(cards, true);
        found
    }

    fn add_cards(&mut self, cards: &Cards, is_shown: bool) {
        for (key, card) in cards.iter() {
            assert!(card.is_whole.is_enabled(), "the card {key} is not whole: {:?}", Vec::from_iter(card.edits.iter()));
            self.add_card(card, is_shown);
        }
        for (key, card) in cards.conflicts() {
            assert!(cards.get(key).is_none());
            self.add_card(card, false);
        }
    }

    fn add_card(&mut self, card: &Card, is_shown: bool) {
        if is_shown { &mut self.shown } else { &mut self.listed }.extend(card.edits.iter());
        let shelves = card.shelves.get().into_iter().flat_map(Map::iter).map(|(_, cards)| cards);
        shelves.chain(card.cards.get()).for_each(|cards| self.add_cards(cards, is_shown));
        if let Some(list) = card.list.get() {
            list.iter().for_each(|card| self.add_card(card, is_shown));
            list.conflicts().for_each(|(_, card)| self.add_card(card, false));
        }
    }

    fn all(&self) -> Numbers {
        &self.shown | &self.listed
    }
}

/// Adds the edits in a node's view.
fn add_numbers(value: &Value, numbers: &mut Numbers) {
    let own = value["edits"].as_array().into_iter().flatten();
    numbers.extend(own.map(|number| u32::try_from(number.as_u64().unwrap()).unwrap()));
    let members = value.as_object().into_iter().flat_map(|members| members.values());
    members.chain(value.as_array().into_iter().flatten()).for_each(|inner| add_numbers(inner, numbers));
}

/// Makes random edits, and knows which of them must still be there.
struct Editor {
    random: Rng,
    written: Numbers,
    /// The edits that a removal, a dismissal, an undo or a redo has seen and dropped.
    dropped: Numbers,
    /// Whether the last edit may drop any.
    may_drop: bool,
}

impl Editor {
    fn new(seed: u64) -> Self {
        Self { random: Rng::with_seed(seed), written: Numbers::new(), dropped: Numbers::new(), may_drop: false }
    }

    fn edit_cards(&mut self, cards: &mut Edit<'_, Cards>, depth: u8) -> Outcome {
        let key = self.random.u8(..2);
        let exists = cards.contains(key);
        assert_eq!(exists, cards.get(key).is_some());
        match self.random.u8(..12) {
            0 | 1 => {
                self.may_drop = exists;
                cards.remove(key)
            }
            2 => {
                self.may_drop = !exists;
                cards.dismiss(key).map(drop)
            }
            // The app completes what it restores.
            3 if cards.restore(key)? => cards.at(key).is_whole().enable(),
            _ => self.edit_card(&mut cards.at(key), !exists, depth),
        }
    }

    fn edit_card(&mut self, card: &mut Edit<'_, Card>, is_new: bool, depth: u8) -> Outcome {
        if is_new {
            card.is_whole().enable()?;
        }
        match self.random.u8(..if depth < 2 { 8 } else { 3 }) {
            0 => card.likes().add(1),
            1 | 2 => {
                let number = u32::try_from(self.written.len()).unwrap();
                self.written.insert(number);
                card.edits().add(number)
            }
            3 | 4 => self.edit_cards(&mut card.cards().inside(), depth + 1),
            5 if self.random.u8(..4) == 0 => {
                self.may_drop = true;
                card.shelves().inside().remove(0)
            }
            5 => self.edit_cards(&mut card.shelves().inside().at(0), depth + 1),
            _ => self.edit_list(&mut card.list().inside(), depth + 1),
        }
    }

    fn edit_list(&mut self, list: &mut Edit<'_, List<Card>>, depth: u8) -> Outcome {
        if list.is_empty() {
            self.edit_card(&mut list.push()?, true, depth)
        } else if self.random.u8(..4) == 0 {
            self.may_drop = true;
            list.remove(0)
        } else {
            self.edit_card(&mut list.at(0)?, false, depth)
        }
    }

    /// Notes what a step of one replica has dropped there.
    fn note(&mut self, before: &Found, after: &Cards) {
        let dropped = &before.all() - &Found::of(after).all();
        assert!(std::mem::take(&mut self.may_drop) || dropped.is_empty(), "an edit has dropped {dropped:?}");
        self.dropped.extend(dropped);
    }

    fn check_none_is_lost(&self, found: &Found) {
        assert_eq!(&(&self.written - &self.dropped) - &found.all(), Numbers::new(), "these edits are lost");
    }
}

fn replica<S: StoreBytes<Actor = ActorId>>(actor: u64) -> Durable<S, Memory> {
    Durable::open_with(Memory::default(), Options::new(|| 1_000, move || Ok(ActorId(actor)))).unwrap()
}

fn keys_of(cards: &Cards) -> BTreeSet<String> {
    cards.iter().map(|(key, _)| key.to_string()).collect()
}

fn has_waiting(cards: &Cards) -> bool {
    let mut has_waiting = false;
    cards.each_waiting(&mut |_| has_waiting = true);
    has_waiting
}

/// Keeps the keys of a view current.
fn follow(event: &ChangeEvent, keys: &mut BTreeSet<String>) {
    match (&event.path[..], &event.kind) {
        ([], ChangeKind::Value) => *keys = keys_of(&event.values::<Cards>().unwrap()[0]),
        ([key], ChangeKind::Value) => _ = keys.insert(key.to_string()),
        ([key], ChangeKind::Removed) => _ = keys.remove(&key.to_string()),
        (path, _) => assert!(keys.contains(&path[0].to_string()), "an event in a card that does not show: {path:?}"),
    }
}

#[test]
fn cards_are_whole_or_listed_whatever_the_order_of_deltas_and_states() {
    for seed in seeds::range(150) {
        println!("seed {seed}");
        let (mut editor, mut random) = (Editor::new(seed), Rng::with_seed(!seed));
        let mut replicas = [1, 2, 3].map(replica::<Cards>);
        let mut views = replicas.each_mut().map(|replica| (replica.subscribe(), BTreeSet::new()));
        let mut deltas: Vec<Delta<Cards>> = Vec::new();
        for _ in 0..50 {
            let (at, other) = (random.usize(..3), replicas[random.usize(..3)].state().clone());
            let replica = &mut replicas[at];
            let (before, digest) = (Found::of(replica), replica.state().digest());
            match random.u8(..14) {
                0..3 => replica.merge(&other).unwrap(),
                3..6 => random.choice(&deltas).into_iter().for_each(|delta| replica.apply(delta).unwrap()),
                // A removal would also take the elements of lists that wait for their anchors, which no read shows.
                _ if has_waiting(replica) => replica.merge(&other).unwrap(),
                step => {
                    editor.may_drop = step < 8;
                    match step {
                        6 => drop(replica.undo().unwrap()),
                        7 => drop(replica.redo().unwrap()),
                        _ => replica.edit(|cards| editor.edit_cards(cards, 0)).unwrap(),
                    }
                    editor.note(&before, replica);
                    deltas.push(replica.state().diff(&digest));
                }
            }
            let (events, keys) = &mut views[at];
            events.try_iter().for_each(|event| follow(&event, keys));
            assert_eq!((keys.len(), &*keys), (replica.len(), &keys_of(replica)));
        }
        for replica in &mut replicas {
            random.shuffle(&mut deltas);
            for delta in &deltas {
                replica.apply(delta).unwrap();
            }
            editor.check_none_is_lost(&Found::of(replica));
        }
        assert!(replicas.iter().all(|replica| replica.state() == replicas[0].state()));
    }
}

#[test]
fn node_shows_and_lists_the_same_cards_as_its_devices() {
    for seed in seeds::range(60) {
        println!("seed {seed}");
        let (mut editor, mut random, mut node) = (Editor::new(seed), Rng::with_seed(!seed), Node::default());
        let mut devices = [1, 2, 3].map(|number| device_as::<_, Typed<Cards>>(Memory::default(), number));
        for _ in 0..60 {
            let device = &mut devices[random.usize(..3)];
            let before = Found::of(device);
            match random.u8(..12) {
                0..4 => {
                    node.sync(device);
                    let (mut shown, found) = (Numbers::new(), Found::of(device));
                    add_numbers(&node.hub.json().to_value(), &mut shown);
                    let mut all = shown.clone();
                    for path in node.hub.paths_with_conflicts() {
                        add_numbers(&node.hub.conflicts(&path).into(), &mut all);
                    }
                    assert_eq!((all, shown), (found.all(), found.shown));
                    continue;
                }
                4 => editor.may_drop = device.undo().unwrap(),
                _ => device.edit(|cards| editor.edit_cards(cards, 0)).unwrap(),
            }
            editor.note(&before, device);
        }
        (0..6).for_each(|at| drop(node.sync(&mut devices[at % 3])));
        assert!(devices.iter().all(|device| **device == *devices[0]));
        editor.check_none_is_lost(&Found::of(&devices[0]));
    }
}

fn create(cards: &mut Edit<'_, Cards>) -> Outcome {
    cards.at(0).is_whole().enable()
}

/// Returns two synced replicas. The first has created a card.
fn pair() -> [Durable<Cards, Memory>; 2] {
    let [mut a, mut b] = [1, 2].map(replica::<Cards>);
    a.edit(create).unwrap();
    sync(&mut a, &mut b).unwrap();
    [a, b]
}

#[test]
fn conflict_is_restored_or_dismissed_once() {
    for restores in [true, false] {
        let [mut a, mut b] = pair();
        a.edit(|cards| cards.remove(0)).unwrap();
        b.edit(|cards| cards.at(0).likes().add(2)).unwrap();
        sync(&mut a, &mut b).unwrap();
        assert_eq!(Vec::from_iter(a.conflicts().map(|(key, card)| (*key, card.likes.value()))), [(0, 2)]);
        let resolve = |cards: &mut Edit<'_, Cards>| if restores { cards.restore(0) } else { cards.dismiss(0) };
        assert_eq!(b.edit(|cards| Ok([resolve(cards)?, resolve(cards)?])), Ok([true, false]));
        sync(&mut a, &mut b).unwrap();
        assert_eq!((a.get(&0).map(|card| card.likes.value()), a.conflicts().count()), (restores.then_some(2), 0));
    }
}

#[test]
fn undo_of_a_creation_leaves_a_card_that_another_has_edited() {
    let [mut a, mut b] = pair();
    b.edit(|cards| cards.at(0).edits().add(7_u32)).unwrap();
    sync(&mut a, &mut b).unwrap();
    assert_eq!((a.undo(), Found::of(&a).shown), (Ok(false), Numbers::from([7])));
}

#[test]
fn result_of_a_migration_in_a_removed_card_is_no_conflict_and_no_part_of_the_next_card() {
    let [mut a, mut b] = pair();
    a.edit(|cards| cards.remove(0)).unwrap();
    b.migrate("likes", |_, cards| cards.at(0).likes().add(5)).unwrap();
    sync(&mut a, &mut b).unwrap();
    assert_eq!((a.len(), a.conflicts().count()), (0, 0));
    a.edit(create).unwrap();
    assert_eq!(a.get(&0).map(|card| card.likes.value()), Some(0));
}

#[test]
fn map_that_has_only_a_conflict_is_announced() {
    let [mut a, mut b] = pair();
    a.edit(|cards| create(&mut cards.at(0).shelves().inside().at(0))).unwrap();
    sync(&mut a, &mut b).unwrap();
    a.edit(|cards| cards.at(0).shelves().inside().remove(0)).unwrap();
    b.edit(|cards| cards.at(0).shelves().inside().at(0).at(0).likes().add(1)).unwrap();
    let events = a.subscribe();
    sync(&mut a, &mut b).unwrap();
    let event = events.try_recv().unwrap();
    assert_eq!((event.path.len(), event.values::<Cards>().unwrap()[0].conflicts().count()), (3, 1));
}

#[derive(Clone, Debug, Default, PartialEq, Crdt)]
struct Wrapped {
    boxed: Map<u8, Boxed<Card>>,
    expiring: Map<u8, Expiring<Card>>,
    counters: Map<u8, Boxed<Counter>>,
    unknown: Unknown,
}

#[test]
fn card_in_a_box_or_with_an_expiry_time_is_a_record_for_devices_and_nodes() {
    let like = |all: &mut Edit<'_, Wrapped>| {
        all.boxed().at(0).inside().likes().add(1)?;
        all.expiring().at(0).value().likes().add(1)?;
        all.expiring().at(0).expire(Deadline::Never)?;
        all.counters().at(0).inside().add(1)
    };
    let mut node = Node::default();
    let [mut a, mut b] = [1, 2].map(|number| device_as::<_, Typed<Wrapped>>(Memory::default(), number));
    a.edit(like).unwrap();
    node.sync(&mut a);
    node.sync(&mut b);
    a.edit(|all| all.clear()).unwrap();
    b.edit(like).unwrap();
    node.sync(&mut a);
    node.sync(&mut b);
    assert_eq!([b.boxed.conflicts().count(), b.expiring.conflicts().count(), b.counters.len()], [1; 3]);
    let mut viewer = device_as::<_, Untyped>(Memory::default(), 3);
    node.sync(&mut viewer);
    assert_eq!(viewer.to_json(), json!({"boxed": {}, "expiring": {}, "counters": {"0": 1}}));
    assert_eq!(node.hub.paths_with_conflicts().len(), 2);
}

#[derive(Clone, Debug, Default, PartialEq, Crdt)]
struct Nested {
    one: Map<u8, Boxed<Expiring<Card>>>,
    two: Map<u8, Expiring<Boxed<Boxed<Card>>>>,
    three: Boxed<Map<u8, Boxed<Expiring<Boxed<Card>>>>>,
    counters: Map<u8, Boxed<Expiring<Boxed<Counter>>>>,
    unknown: Unknown,
}

#[test]
fn node_tells_a_record_from_another_value_in_any_wrappers() {
    let like = |all: &mut Edit<'_, Nested>| {
        all.one().at(0).inside().value().likes().add(1)?;
        all.two().at(0).value().inside().inside().likes().add(1)?;
        all.three().inside().at(0).inside().value().inside().likes().add(1)?;
        all.counters().at(0).inside().value().inside().add(1)
    };
    let keep = |all: &mut Edit<'_, Nested>| {
        all.one().at(0).inside().expire(Deadline::Never)?;
        all.two().at(0).expire(Deadline::Never)?;
        all.three().inside().at(0).inside().expire(Deadline::Never)?;
        all.counters().at(0).inside().expire(Deadline::Never)
    };
    for edit in [like, keep] {
        let mut node = Node::default();
        let [mut a, mut b] = [1, 2].map(|number| device_as::<_, Typed<Nested>>(Memory::default(), number));
        a.edit(like).unwrap();
        node.sync(&mut a);
        node.sync(&mut b);
        a.edit(|all| all.clear()).unwrap();
        b.edit(edit).unwrap();
        node.sync(&mut a);
        node.sync(&mut b);
        let three = b.three.get().unwrap();
        assert_eq!([b.one.conflicts().count(), b.two.conflicts().count(), three.conflicts().count()], [1; 3]);
        let shown = node.hub.json().to_value();
        assert_eq!([&shown["one"], &shown["two"], &shown["three"]], [&json!({}); 3]);
        assert!(b.counters.get(&0).is_some() && shown["counters"].get("0").is_some(), "{shown}");
        let listed = node.hub.paths_with_conflicts();
        assert_eq!(Vec::from_iter(listed.iter().map(|path| path[0].to_string())), ["one", "three", "two"]);
    }
}

#[test]
fn check_sees_the_edit_of_a_removed_card() {
    let refuse_seven = |review: &Review| review.changes().to_string().contains("777").then(|| review.refuse(&[], "no"));
    let mut node = Node { check: Some(refuse_seven), ..Node::default() };
    let [mut a, mut b] = [1, 2].map(|number| device_as::<_, Typed<Cards>>(Memory::default(), number));
    a.edit(|cards| create(cards).and(create(&mut cards.at(0).cards().inside()))).unwrap();
    node.sync(&mut a);
    node.sync(&mut b);
    a.edit(|cards| cards.remove(0)).unwrap();
    node.sync(&mut a);
    b.edit(|cards| cards.at(0).cards().inside().at(0).edits().add(777_u32)).unwrap();
    node.sync(&mut b);
    assert_eq!((b.rejected().len(), node.hub.paths_with_conflicts().len()), (1, 0));
}
