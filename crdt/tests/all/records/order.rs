//! Three devices edit and move one card. What one has erased must stay so, and what any has shown must keep its order.
//!
//! The manual has one exception to the order: concurrent insertions, while the card moves. It calls that rare.

use std::collections::{BTreeMap, BTreeSet};

use crdt::prelude::*;
use serde_json::json;

use super::devices::Devices;
use super::specification::{COLUMNS, Order};

/// The number of kinds of step: up to erasures of letters, up to restarts, and all.
const ERASURES: u8 = 11;
const RESTARTS: u8 = 13;
const ALL: u8 = 15;

fn first_in(column: &str) -> [PathSegment; 2] {
    [PathSegment::Name(column.into()), PathSegment::Index(0)]
}

/// Returns the path of the only card, its letters, its items and its tags.
fn card(board: &Json) -> ([PathSegment; 2], [Vec<usize>; 3]) {
    let path = COLUMNS.into_iter().map(first_in).find(|path| board.at(path).is_some()).unwrap();
    let card = board.at(&path).unwrap().to_value();
    let letters = card["notes"].as_str().unwrap().chars().map(|letter| letter as usize).collect();
    let items = card["items"].as_array().unwrap().iter().map(|item| item["id"].as_u64().unwrap() as usize).collect();
    let mut tags: Vec<usize> = card["tags"].as_object().unwrap().keys().map(|tag| tag.parse().unwrap()).collect();
    tags.sort_unstable();
    (path, [letters, items, tags])
}

fn start(seed: u64, has_node: bool) -> Devices {
    let mut devices = Devices::new(2 * seed + u64::from(has_node), 3);
    devices.edit(0, &|root| {
        root.set(json!({"todo": [{"id": 0, "items": [], "tags": {}}], "doing": [], "done": []}))?;
        root.at(&first_in("todo"), |card| card.key("notes").set_text(""))
    });
    (0..3).for_each(|who| if has_node { devices.sync_with_node(who) } else { devices.sync([who, (who + 1) % 3]) });
    devices
}

fn check(seed: u64, kinds: u8, has_node: bool) {
    assert!(keeps_order(seed, kinds, has_node), "seed {seed}");
}

/// Runs a history. Returns `false` if the order has changed in the way that the manual allows, and panics at any other fault.
fn keeps_order(seed: u64, kinds: u8, has_node: bool) -> bool {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut devices = start(seed, has_node);
    let mut order = Order::default();
    let mut expected = BTreeSet::new();
    let mut shown_at_insertion = BTreeMap::new();
    let mut has_moved = false;
    let mut is_order_kept = true;
    for letter in 'A'..'e' {
        let is_end = letter >= '_';
        let who = if is_end { letter as usize % 3 } else { random.usize(..3) };
        let (path, sequences) = card(devices.json(who));
        let [in_text, in_array] =
            [&sequences[0], &sequences[1]].map(|all| all.len().min(random.usize(..=2 * all.len())));
        let to = first_in(COLUMNS[random.usize(..3)]);
        let kind = if is_end { 7 } else { random.u8(..kinds) };
        match kind {
            0 | 1 => devices
                .edit(who, &|root| root.at(&path, |it| it.key("notes").text().insert(in_text, &letter.to_string()))),
            2 => devices.edit(who, &|root| {
                root.at(&path, |it| it.key("items").array().insert(in_array)?.set(json!({"id": letter as u32})))
            }),
            3 | 8 | 9 => devices.edit(who, &|root| root.move_value(&path, &to)),
            10 if in_text > 0 => {
                devices.edit(who, &|root| root.at(&path, |it| it.key("notes").text().remove(in_text - 1..in_text)));
                expected.remove(&sequences[0][in_text - 1]);
            }
            11 if in_array > 0 => {
                devices.edit(who, &|root| root.at(&path, |it| it.key("items").array().remove(in_array - 1)));
                expected.remove(&sequences[1][in_array - 1]);
            }
            12 => devices.restart(who),
            13 => devices
                .edit(who, &|root| root.at(&path, |it| it.key("tags").key((letter as u32).to_string()).set(true))),
            14 if !sequences[2].is_empty() => {
                devices.edit(who, &|root| root.at(&path, |it| it.key("tags").remove(sequences[2][0].to_string())));
                expected.remove(&sequences[2][0]);
            }
            _ if has_node => devices.sync_with_node(who),
            _ => devices.sync([who, (who + 1) % 3]),
        }
        if kind < 3 || kind == 13 {
            expected.insert(letter as usize);
            shown_at_insertion.insert(letter as usize, sequences.concat());
        }
        has_moved |= matches!(kind, 3 | 8 | 9);
        let (path, shown) = card(devices.json(who));
        println!("{who}: step {kind} gives {shown:?} in {}", path[0]);
        // Elements between the two that have changed places change with them, and so do later ones.
        if is_order_kept && let Some(changed) = shown.iter().find(|sequence| !order.admits(sequence)) {
            let are_concurrent =
                |(one, other): (usize, usize)| !shown_at_insertion[&one.max(other)].contains(&one.min(other));
            assert!(has_moved && order.reversed_in(changed).any(are_concurrent), "seed {seed}");
            is_order_kept = false;
        }
    }
    assert!((1..3).all(|who| devices.json(who).to_value() == devices.json(0).to_value()), "seed {seed} diverges");
    let mut shown = card(devices.json(0)).1.concat();
    shown.sort_unstable();
    assert_eq!(shown, Vec::from_iter(expected), "seed {seed}");
    is_order_kept
}

#[test]
fn edits_of_three_devices_keep_their_order_and_their_erasures_through_moves() {
    let seeds = seeds::range(1_000);
    let changed: Vec<u64> =
        seeds.clone().filter(|seed| !keeps_order(*seed, [ERASURES, ALL][*seed as usize % 2], true)).collect();
    assert!(changed.len() <= 1 + seeds.count() / 1_000, "the order has changed under the seeds {changed:?}");
}

#[test]
fn third_move_brings_no_erased_letter_back() {
    for seed in [23, 359, 549, 825, 1_201] {
        check(seed, ERASURES, true);
    }
    check(1_850, RESTARTS, true);
}

#[test]
fn third_move_brings_no_removed_member_back() {
    for seed in [434, 1_016, 1_551, 3_686] {
        check(seed, ALL, true);
    }
}

#[test]
fn item_survives_moves_that_arrive_beside_erased_letters() {
    check(442, ERASURES, true);
}

#[test]
fn element_that_two_peers_have_shifted_keeps_a_slot() {
    check(1_727, ERASURES, false);
}

/// A node may read changes before their causes, and repair in between.
#[test]
fn copy_that_arrives_after_the_note_of_it_is_no_erasure() {
    let [mut ann, mut bob, mut cleo, mut reader] =
        [1, 2, 3, 4].map(|actor| crdt::Replica::<Json>::new(causal::Minter::once(ActorId(actor))));
    let created = ann.edit(|root| root.set(json!({"todo": [{"id": 0}], "doing": [], "done": []}))).unwrap();
    bob.apply(&created).unwrap();
    let moved = ann.edit_at(2, |root| root.move_value(&first_in("todo"), &first_in("done"))).unwrap();
    let owned = bob.edit(|root| root.at(&first_in("todo"), |it| it.key("owner").set("Bob"))).unwrap();
    for delta in [&created, &owned] {
        cleo.apply(delta).unwrap();
    }
    let lost = cleo.edit_at(1, |root| root.move_value(&first_in("todo"), &first_in("doing"))).unwrap();
    ann.apply(&owned).unwrap();
    let followed = ann.repair(3).unwrap();
    ann.apply(&lost).unwrap();
    let merged = ann.repair(4).unwrap();

    for batch in [[vec![created, owned, lost, moved], merged].concat(), followed] {
        batch.iter().for_each(|delta| reader.apply(delta).unwrap());
        reader.repair(5).unwrap();
    }
    assert_eq!(reader.to_value()["done"], json!([{"id": 0, "owner": "Bob"}]));
}

#[test]
fn anchor_of_an_insertion_survives_when_its_card_has_moved_on_and_loses() {
    let [mut ann, mut bob, mut cleo] =
        [1, 2, 3].map(|actor| crdt::Replica::<Json>::new(causal::Minter::once(ActorId(actor))));
    let insert = |replica: &mut crdt::Replica<Json>, column, id: u32| {
        replica.edit(|root| {
            root.at(&first_in(column), |it| it.key("notes").text().insert(0, &id.to_string()))?;
            root.at(&first_in(column), |it| it.key("items").array().insert(0)?.set(json!({"id": id})))
        })
    };
    let shift = |replica: &mut crdt::Replica<Json>, at_ms, from, to| {
        replica.edit_at(at_ms, |root| root.move_value(&first_in(from), &first_in(to))).unwrap()
    };
    let created = ann
        .edit(|root| {
            root.set(json!({"todo": [{"id": 0, "items": []}], "doing": [], "done": []}))?;
            root.at(&first_in("todo"), |card| card.key("notes").set_text(""))
        })
        .unwrap();
    cleo.apply(&created).unwrap();
    let mut causes = vec![created, insert(&mut ann, "todo", 1).unwrap(), shift(&mut ann, 1, "todo", "done")];
    causes.iter().for_each(|delta| bob.apply(delta).unwrap());
    causes.extend([insert(&mut bob, "done", 2).unwrap(), shift(&mut ann, 2, "done", "doing")]);
    ann.apply(&causes[3]).unwrap();
    let followed = ann.repair(5).unwrap();
    let _ = shift(&mut cleo, 3, "todo", "done");
    let _ = shift(&mut cleo, 4, "done", "todo");

    for batch in [causes, followed] {
        batch.iter().for_each(|delta| cleo.apply(delta).unwrap());
        cleo.repair(6).unwrap();
        assert_eq!(cleo.to_value()["todo"], json!([{"id": 0, "items": [{"id": 2}, {"id": 1}], "notes": "21"}]));
    }
}

#[test]
fn concurrent_shifts_end_in_the_order_that_was_shown() {
    for seed in [591, 1_620, 1_954, 2_863, 2_891, 4_134] {
        check(seed, ERASURES, true);
    }
    for seed in [2_860, 2_979] {
        check(seed, RESTARTS, true);
    }
}

#[test]
fn erasure_of_a_letter_that_a_losing_move_has_brought_follows_a_third_move() {
    let mut devices = start(0, true);
    let move_to = |devices: &mut Devices, who, column| {
        devices.edit(who, &|root| root.move_value(&first_in("todo"), &first_in(column)));
    };
    move_to(&mut devices, 0, "done");
    devices.edit(2, &|root| root.at(&first_in("todo"), |it| it.key("notes").text().push("x")));
    move_to(&mut devices, 1, "doing");
    devices.sync_with_node(2);
    devices.sync_with_node(0);
    move_to(&mut devices, 2, "doing");
    devices.sync_with_node(1);
    devices.edit(1, &|root| root.at(&first_in("doing"), |it| it.key("notes").text().remove(0..1)));
    for who in [0, 1, 2, 0, 1] {
        devices.sync_with_node(who);
    }
    assert_eq!(devices.json(0).to_value()["doing"], json!([{"id": 0, "items": [], "notes": "", "tags": {}}]));
}

#[test]
#[ignore = "long: many steps"]
fn word_stays_whole_behind_one_that_was_erased_and_brought_back_between_moves() {
    for seed in 0..40 {
        let mut devices = start(seed, true);
        let push = |devices: &mut Devices, word| {
            devices.edit(0, &|root| root.at(&first_in("todo"), |it| it.key("notes").text().push(word)));
        };
        let move_card = |devices: &mut Devices, from, to| {
            devices.edit(1, &|root| root.move_value(&first_in(from), &first_in(to)));
        };
        push(&mut devices, "one ");
        devices.sync_with_node(0);
        devices.sync_with_node(1);
        move_card(&mut devices, "todo", "doing");
        devices.undo(1);
        move_card(&mut devices, "todo", "doing");
        devices.sync_with_node(1);
        devices.edit(1, &|root| root.at(&first_in("doing"), |it| it.key("notes").text().remove(0..4)));
        devices.undo(1);
        push(&mut devices, "two");
        move_card(&mut devices, "doing", "done");
        devices.undo(1);
        for who in [0, 1, 2, 0, 1] {
            devices.sync_with_node(who);
        }
        assert_eq!(devices.json(0).to_value()["doing"][0]["notes"], "one two", "seed {seed}");
    }
}
