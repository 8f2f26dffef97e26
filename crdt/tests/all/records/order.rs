//! Moves never swap what any of three devices has shown.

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

fn check(seed: u64) {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut devices = Devices::new(2 * seed + 1, 3);
    devices.edit(0, &|root| {
        root.set(json!({"todo": [{"id": 0, "items": []}], "doing": [], "done": []}))?;
        root.at(&first_in("todo"), |card| card.key("notes").set_text(""))
    });
    (0..3).for_each(|who| devices.sync_with_node(who));
    let mut order = Order::default();
    let mut written = 0;
    for letter in 'A'..'e' {
        let is_end = letter >= '_';
        let who = if is_end { letter as usize % 3 } else { random.usize(..3) };
        let (path, sequences) = card(devices.json(who));
        let [in_text, in_array] = sequences.map(|all| all.len().min(random.usize(..=2 * all.len())));
        let to = first_in(COLUMNS[random.usize(..3)]);
        let kind = if is_end { 7 } else { random.u8(..8) };
        match kind {
            0 | 1 => devices
                .edit(who, &|root| root.at(&path, |it| it.key("notes").text().insert(in_text, &letter.to_string()))),
            2 => devices.edit(who, &|root| {
                root.at(&path, |it| it.key("items").array().insert(in_array)?.set(json!({"id": letter as u32})))
            }),
            3 => devices.edit(who, &|root| root.move_value(&path, &to)),
            _ => devices.sync_with_node(who),
        }
        written += usize::from(kind < 3);
        let (path, shown) = card(devices.json(who));
        println!("{who}: step {kind} gives {shown:?} in {}", path[0]);
        assert!(shown.iter().all(|sequence| order.admits(sequence)), "seed {seed}");
    }
    assert_eq!(card(devices.json(0)).1.concat().len(), written, "seed {seed}");
}

#[test]
fn concurrent_insertions_keep_their_order_through_moves() {
    seeds::range(1_000).for_each(check);
}
