//! A migration has one effect, however many replicas run it.

use crdt::hub::{Device, Status, Typed};
use crdt::prelude::*;
use crdt::{Memory, Options};
use fastrand::Rng;
use serde_json::json;

use crate::hub::Node;

#[derive(Clone, Debug, Default, PartialEq, Crdt)]
struct Trip {
    title: LwwRegister<String>,
    euros: LwwRegister<i64>,
    heading: Text,
    cents: Counter,
    words: List<Text>,
    tags: AwSet<String>,
    lengths: Map<String, Counter>,
    notes: Text,
    unknown: Unknown,
}

/// Writes to each kind of store from what the old fields hold.
fn upgrade(old: &Trip, trip: &mut Edit<'_, Trip>) -> Result<(), EditError> {
    let Some(title) = old.title.value() else { return Ok(()) };
    trip.heading().push(title)?;
    trip.cents().add(100 * old.euros.value().unwrap_or(&0))?;
    for word in title.split(' ') {
        trip.words().push()?.push(word)?;
        trip.tags().add(word)?;
        trip.lengths().at(word).add(word.len() as i64)?;
    }
    Ok(())
}

fn begin(trip: &mut Edit<'_, Trip>) -> Result<(), EditError> {
    trip.title().set("To Porto").and(trip.euros().set(7))
}

#[track_caller]
fn assert_upgraded_once(trip: &Trip, added: i64, seed: u64) {
    let words: Vec<String> = trip.words.iter().map(Text::to_string).collect();
    let lengths: Vec<i64> = trip.lengths.iter().map(|(_, length)| length.value()).collect();
    assert_eq!((trip.heading.to_string().as_str(), trip.cents.value()), ("To Porto", 700 + added), "seed {seed}");
    assert_eq!((words.join(" ").as_str(), lengths, trip.tags.len()), ("To Porto", vec![5, 2], 2), "seed {seed}");
}

fn peer(storage: &Memory, random: &mut Rng) -> Durable<Trip, Memory> {
    let mut random = random.fork();
    Durable::open_with(storage.clone(), Options::new(|| 1_000, move || Ok(ActorId(random.u64(..))))).unwrap()
}

fn device(storage: &Memory, random: &mut Rng) -> Device<Memory, Typed<Trip>> {
    let mut random = random.fork();
    Device::open_as(storage.clone(), || 1_000, move || Ok(random.u128(..).to_le_bytes())).unwrap()
}

#[test]
fn peers_that_migrate_between_other_edits_and_restarts_do_it_once() {
    for seed in seeds::range(30) {
        let (mut random, storages, mut added) = (Rng::with_seed(seed), <[Memory; 3]>::default(), 0);
        let mut peers = storages.each_ref().map(|storage| peer(storage, &mut random));
        peers[0].edit(begin).unwrap();
        for step in 0..36 {
            let at = if step < 30 { random.usize(..3) } else { step % 3 };
            let [ours, theirs] = peers.get_disjoint_mut([at, (at + 1) % 3]).unwrap();
            match if step < 30 { random.u8(..5) } else { 0 } {
                0 => sync(ours, theirs).unwrap(),
                1 => *ours = peer(&storages[at], &mut random),
                2 => added += ours.edit(|trip| trip.cents().add(1).and(trip.notes().push("x"))).map_or(0, |()| 1),
                _ => _ = ours.migrate("heading", upgrade).unwrap(),
            }
        }
        for peer in &mut peers {
            peer.migrate("heading", upgrade).unwrap();
            assert_upgraded_once(peer, added, seed);
        }
    }
}

#[test]
fn devices_that_migrate_offline_do_it_once() {
    for seed in seeds::range(30) {
        let (mut random, storages, mut added) = (Rng::with_seed(seed), <[Memory; 3]>::default(), 0);
        let (mut devices, mut node) = (storages.each_ref().map(|it| device(it, &mut random)), Node::default());
        let migrate = |device: &mut Device<Memory, Typed<Trip>>| {
            device.migrate::<crdt::hub::DeviceError>("heading", |old, trip| Ok(upgrade(old, trip)?)).unwrap()
        };
        devices[0].edit(begin).unwrap();
        for step in 0..36 {
            let at = if step < 30 { random.usize(..3) } else { step % 3 };
            match if step < 30 { random.u8(..5) } else { 0 } {
                0 => drop(node.sync(&mut devices[at])),
                1 => devices[at] = device(&storages[at], &mut random),
                2 => added += devices[at].edit(|trip| trip.cents().add(1)).map_or(0, |()| 1),
                _ => _ = migrate(&mut devices[at]),
            }
        }
        for device in &mut devices {
            assert_eq!(device.status(), Status::Synced, "seed {seed}");
            migrate(device);
            assert_upgraded_once(device, added, seed);
        }
    }
}

#[test]
fn of_runs_that_have_read_different_values_one_stays_whole_with_the_edits_after_it() {
    let [mut a, mut b] = [(); 2].map(|()| Durable::<Trip, _>::in_memory());
    a.edit(begin).unwrap();
    sync(&mut a, &mut b).unwrap();
    b.edit(|trip| trip.title().set("To Porto and Braga")).unwrap();
    assert!(a.migrate("heading", upgrade).unwrap() && b.migrate("heading", upgrade).unwrap());
    b.edit(|trip| trip.heading().push("!")).unwrap();
    sync(&mut a, &mut b).unwrap();
    assert!(!a.migrate("heading", upgrade).unwrap() && a.state() == b.state());
    assert_eq!((a.heading.to_string().as_str(), a.cents.value(), a.words.len()), ("To Porto and Braga!", 700, 4));
}

#[test]
fn migration_of_json_counts_once_and_the_run_that_has_seen_more_wins() {
    let wrap = |old: &Json, root: &mut Edit<'_, Json>| {
        root.key("tags").set(json!([old.to_value()["tag"]]))?;
        root.key("visits").add(10)
    };
    for other_tag in ["red", "blue"] {
        let [mut a, mut b] = [(); 2].map(|()| Durable::<Json, _>::in_memory());
        a.edit(|root| root.set(json!({"tag": "red"}))).unwrap();
        sync(&mut a, &mut b).unwrap();
        b.edit(|root| root.key("tag").set(other_tag)).unwrap();
        assert!(a.migrate("tags", wrap).unwrap() && b.migrate("tags", wrap).unwrap());
        sync(&mut a, &mut b).unwrap();
        let value = a.to_value();
        assert_eq!((value, a.all_conflicts()), (json!({"tag": other_tag, "tags": [other_tag], "visits": 10}), vec![]));
    }
}

#[test]
fn new_device_that_migrates_its_defaults_changes_nothing_for_the_others() {
    let migrate = |device: &mut Device<Memory, Typed<Trip>>| {
        device.migrate::<crdt::hub::DeviceError>("heading", |old, trip| Ok(upgrade(old, trip)?)).unwrap()
    };
    for has_edit in [false, true] {
        let (mut random, mut node) = (Rng::with_seed(1), Node::default());
        let [mut old, mut new] = [(); 2].map(|()| device(&Memory::default(), &mut random));
        old.edit(begin).unwrap();
        node.sync(&mut old);
        migrate(&mut old);
        new.initialize(|trip| trip.title().set("Trip_with_a_long_default_name")).unwrap();
        if has_edit {
            new.edit(|trip| trip.notes().push("offline")).unwrap();
        }
        assert_eq!(migrate(&mut new), has_edit);
        for _ in 0..2 {
            node.sync(&mut old);
            node.sync(&mut new);
        }
        assert_eq!(
            [&old, &new].map(|it| (it.heading.to_string(), it.words.len())),
            [(); 2].map(|()| ("To Porto".into(), 2))
        );
    }
}

#[test]
fn late_run_on_older_values_does_not_bring_back_a_result_that_an_edit_has_replaced() {
    let [mut a, mut b] = [(); 2].map(|()| Durable::<Trip, _>::in_memory());
    a.edit(begin).unwrap();
    sync(&mut a, &mut b).unwrap();
    a.edit(|trip| trip.title().set("Porto")).unwrap();
    assert!(a.migrate("heading", upgrade).unwrap() && b.migrate("heading", upgrade).unwrap());
    a.edit(|trip| trip.heading().clear().and(trip.heading().push("Braga"))).unwrap();
    sync(&mut a, &mut b).unwrap();
    assert_eq!([a.heading.to_string(), b.heading.to_string()], ["Braga", "Braga"]);
}

#[test]
fn missed_edit_does_not_bring_back_a_text_that_was_cleared() {
    let [mut a, mut b] = [(); 2].map(|()| Durable::<Trip, _>::in_memory());
    a.edit(begin).unwrap();
    sync(&mut a, &mut b).unwrap();
    b.edit(|trip| trip.title().set("To Faro")).unwrap();
    a.migrate_or_rerun("heading", upgrade).unwrap();
    a.edit(|trip| trip.heading().clear()).unwrap();
    sync(&mut a, &mut b).unwrap();
    assert_eq!((a.migrate_or_rerun("heading", upgrade), a.heading.len()), (Ok(false), 0));
    assert_eq!(a.unmigrated("heading"), [[PathSegment::Name("title".into())]]);
}

#[test]
fn device_that_has_only_read_leaves_a_missed_edit_to_the_writers() {
    let migrate = |device: &mut Device<Memory, Typed<Trip>>| {
        device.migrate_or_rerun::<crdt::hub::DeviceError>("heading", |old, trip| Ok(upgrade(old, trip)?)).unwrap()
    };
    let (mut random, mut node) = (Rng::with_seed(1), Node::default());
    let [mut stale, mut writer, mut reader] = [(); 3].map(|()| device(&Memory::default(), &mut random));
    stale.edit(begin).unwrap();
    node.sync(&mut stale);
    node.sync(&mut writer);
    writer.edit(|trip| trip.title().set("To Faro")).unwrap();
    node.sync(&mut writer);
    node.sync(&mut reader);
    migrate(&mut stale);
    node.sync(&mut stale);
    node.sync(&mut reader);
    assert_eq!((migrate(&mut reader), reader.unsent()), (false, 0));
    assert_eq!((migrate(&mut stale), stale.heading.to_string().as_str()), (true, "To Faro"));
}

type Texts = Durable<Map<String, Text>, Memory>;

fn copy_title(texts: &mut Texts) -> bool {
    texts
        .migrate_or_rerun("heading", |old, new| new.at("heading").push(&old.get("title").unwrap().to_string()))
        .unwrap()
}

/// The title is "Porto".
fn texts_of_0_4() -> Texts {
    let mut texts = Texts::in_memory();
    texts.merge(&crdt::State::load(include_bytes!("title-of-0.4.bin")).unwrap()).unwrap();
    texts
}

#[test]
fn equal_run_of_0_4_counts_once() {
    let mut texts = texts_of_0_4();
    copy_title(&mut texts);
    texts.edit(|it| it.at("heading").remove(0..1)).unwrap();
    texts.merge(&crdt::State::load(include_bytes!("heading-of-0.4.bin")).unwrap()).unwrap();
    assert_eq!((copy_title(&mut texts), texts.get("heading").unwrap().to_string().as_str()), (false, "orto"));
}

/// 0.4.0 removes a result if another has more dots.
#[test]
fn shorter_result_that_wins_has_more_dots_than_the_loser() {
    let [mut stale, mut current] = [texts_of_0_4(), texts_of_0_4()];
    current.edit(|it| it.at("title").remove(2..5)).unwrap();
    assert!(copy_title(&mut stale) && copy_title(&mut current));
    sync(&mut stale, &mut current).unwrap();
    let heading = stale.get("heading").unwrap();
    let first = crdt::DotStore::dots(heading).dots().next().unwrap();
    assert_eq!(heading.to_string(), "Po");
    assert!(stale.state().context().contains(&causal::Dot::new(first.actor, first.counter + "Porto".len() as u64)));
}

#[test]
fn deletion_from_a_text_that_loses_is_listed() {
    let [mut stale, mut current] = [texts_of_0_4(), texts_of_0_4()];
    current.edit(|it| it.at("title").push(" Santo")).unwrap();
    assert!(copy_title(&mut stale) && copy_title(&mut current));
    stale.edit(|it| it.at("heading").remove(0..1)).unwrap();
    sync(&mut stale, &mut current).unwrap();
    assert_eq!(current.get("heading").unwrap().to_string(), "Porto Santo");
    assert_eq!((copy_title(&mut current), current.unmigrated("heading")), (false, vec![vec![]]));
}
