//! Three devices edit and move one card. What any of them has shown must keep its order, and what one has erased must stay so.

use std::collections::BTreeSet;

use crdt::prelude::*;
use serde_json::json;

use super::devices::Devices;
use super::specification::{COLUMNS, Order};

fn first_in(column: &str) -> [PathSegment; 2] {
    [PathSegment::Name(column.into()), PathSegment::Index(0)]
}

/// Returns the path of the only card, its letters and its items.
fn card(board: &Json) -> ([PathSegment; 2], [Vec<usize>; 2]) {
    let path = COLUMNS.into_iter().map(first_in).find(|path| board.at(path).is_some()).unwrap();
    let card = board.at(&path).unwrap().to_value();
    let letters = card["notes"].as_str().unwrap().chars().map(|letter| letter as usize).collect();
    let items = card["items"].as_array().unwrap().iter().map(|item| item["id"].as_u64().unwrap() as usize).collect();
    (path, [letters, items])
}

fn start(seed: u64) -> Devices {
    let mut devices = Devices::new(2 * seed + 1, 3);
    devices.edit(0, &|root| {
        root.set(json!({"todo": [{"id": 0, "items": []}], "doing": [], "done": []}))?;
        root.at(&first_in("todo"), |card| card.key("notes").set_text(""))
    });
    (0..3).for_each(|who| devices.sync_with_node(who));
    devices
}

fn check(seed: u64, has_erasures: bool) {
    let kinds = if has_erasures { 11 } else { 8 };
    let mut random = fastrand::Rng::with_seed(seed);
    let mut devices = start(seed);
    let mut order = Order::default();
    let mut expected = BTreeSet::new();
    for letter in 'A'..'e' {
        let is_end = letter >= '_';
        let who = if is_end { letter as usize % 3 } else { random.usize(..3) };
        let (path, sequences) = card(devices.json(who));
        let [in_text, in_array] = sequences.each_ref().map(|all| all.len().min(random.usize(..=2 * all.len())));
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
            _ => devices.sync_with_node(who),
        }
        if kind < 3 {
            expected.insert(letter as usize);
        }
        let (path, shown) = card(devices.json(who));
        println!("{who}: step {kind} gives {shown:?} in {}", path[0]);
        assert!(shown.iter().all(|sequence| order.admits(sequence)), "seed {seed}");
    }
    let mut shown = card(devices.json(0)).1.concat();
    shown.sort_unstable();
    assert_eq!(shown, Vec::from_iter(expected), "seed {seed}");
}

/// With `RECORDS_WITH_ERASURES` set, the devices also erase, and move more often. Some seeds then show the known bug of `docs/documents.md`.
#[test]
fn concurrent_insertions_keep_their_order_through_moves() {
    for seed in seeds::range(1_000) {
        check(seed, std::env::var_os("RECORDS_WITH_ERASURES").is_some());
    }
}

#[test]
fn erasure_reaches_a_letter_that_was_inserted_again_and_has_moved_on() {
    check(549, true);
}

#[test]
fn device_whose_follower_has_swapped_anchors_goes_on_syncing() {
    check(1_620, true);
}

#[test]
fn erasure_of_a_letter_that_a_losing_move_has_brought_follows_a_third_move() {
    let mut devices = start(0);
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
    assert_eq!(devices.json(0).to_value()["doing"], json!([{"id": 0, "items": [], "notes": ""}]));
}
