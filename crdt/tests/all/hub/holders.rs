//! A holder that could not wait for its turn has stored a copy apart, and another takes that in.

use crdt::hub::{Device, Status};
use crdt::prelude::*;
use crdt::{Loaded, Memory, Storage};
use fastrand::Rng;
use serde_json::json;

use crate::hub::{Node, device_as};

/// Storage that several holders share, so each goes on as its actor.
pub(super) struct Shared(pub(super) Memory);

impl Storage for Shared {
    fn load(&mut self) -> std::io::Result<Option<Loaded>> {
        Ok(self.0.load()?.map(|it| Loaded { is_original: true, ..it }))
    }

    fn append(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.0.append(bytes)
    }

    fn replace(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.0.replace(bytes)
    }
}

pub(super) fn copy_of(storage: &Memory) -> Memory {
    let mut copy = Memory::default();
    copy.replace(&storage.clone().load().unwrap().unwrap().bytes).unwrap();
    copy
}

/// Counts, and appends its number to an array and a text.
fn edit(device: &mut Device<Shared>, count: &mut i64) {
    *count += 1;
    let change = |doc: &mut Edit<'_, Json>| {
        doc.key("count").add(1)?;
        doc.key("all").array().push()?.set(*count)?;
        doc.key("text").text().push(&format!("{count} "))
    };
    device.edit(change).unwrap();
}

#[test]
fn each_edit_of_a_copy_that_was_stored_apart_counts_once() {
    for seed in seeds::range(300) {
        let (mut random, mut node, storage, mut count) = (Rng::with_seed(seed), Node::default(), Memory::default(), 0);
        let mut main = device_as(Shared(storage.clone()), 1);
        edit(&mut main, &mut count);
        for round in 0..4 {
            let [apart_storage, base] = [(); 2].map(|()| copy_of(&storage));
            let mut apart = device_as(Shared(apart_storage.clone()), 2 + round);
            for _ in 0..random.u8(1..4) {
                (0..random.u8(..3)).for_each(|_| edit(&mut apart, &mut count));
                for _ in 0..random.u8(..4) {
                    if random.bool() { edit(&mut main, &mut count) } else { drop(node.sync(&mut main)) }
                }
                let [other, base] = [&apart_storage, &base].map(|it| device_as(Shared(copy_of(it)), 10 + round));
                main.absorb(other, &base).unwrap();
                main.store().unwrap();
            }
            if random.bool() {
                main = device_as(Shared(storage.clone()), 20 + round);
            }
        }
        node.sync(&mut main);
        assert_eq!((main.status(), main.unsent()), (Status::Synced, 0), "seed {seed}");
        let value = node.hub.json().to_value();
        let mut numbers: Vec<i64> = value["all"].as_array().unwrap().iter().map(|it| it.as_i64().unwrap()).collect();
        let mut words: Vec<i64> =
            value["text"].as_str().unwrap().split_whitespace().map(|it| it.parse().unwrap()).collect();
        numbers.sort_unstable();
        words.sort_unstable();
        let all = Vec::from_iter(1..=count);
        assert_eq!((&value["count"], &numbers, &words), (&json!(count), &all, &all), "seed {seed}");
        assert_eq!(main.to_value(), value, "seed {seed}");
    }
}

#[test]
fn deferred_edit_is_kept_when_another_holder_drops_the_initial_change_but_not_when_it_resets() {
    for resets in [false, true] {
        let mut node = Node::default();
        let mut creator: Device<_> = device_as(Memory::default(), 9);
        creator.edit(|doc| doc.set(json!({"title": "Invoice"}))).unwrap();
        node.sync(&mut creator);

        let storage = Memory::default();
        let open = |number| -> Device<_> { device_as(Shared(storage.clone()), number) };
        let mut first = open(1);
        first.initialize(|doc| doc.set(json!({"title": "Untitled", "lines": [1]}))).unwrap();
        let mut second = open(2);
        second.defer_edits();
        second.edit(|doc| doc.key("lines").array().push()?.set(2)).unwrap();
        if resets {
            first.reset().unwrap();
        } else {
            node.sync(&mut first);
        }

        assert_eq!(second.take_over(open(3)), Ok(!resets));
        node.sync(&mut second);
        let expected = if resets { json!({"title": "Invoice"}) } else { json!({"title": "Invoice", "lines": [1, 2]}) };
        assert_eq!((second.status(), second.to_value()), (Status::Synced, expected.clone()));
        assert_eq!(node.hub.json().to_value(), expected);
    }
}
