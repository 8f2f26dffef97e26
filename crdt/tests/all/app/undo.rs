//! Undo as an editor needs it: groups, others' edits, and cursors.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crdt::prelude::*;
use crdt::{Memory, Options, State};
use serde_json::json;

use crate::app::{Disk, edit_json_at_random, replica};

#[test]
fn a_group_ends_with_a_pause_another_name_or_an_undo() {
    let now_ms = Arc::new(AtomicU64::new(0));
    let clock = Arc::clone(&now_ms);
    let options = Options::new(move || clock.load(Ordering::Relaxed), || Ok(ActorId(1)));
    let mut note = Durable::<Text, _>::open_with(Memory::default(), options).unwrap();
    for (at_ms, group, key) in [(0, "a", "1"), (900, "a", "2"), (1_800, "a", "3"), (2_900, "a", "4"), (2_901, "b", "5")]
    {
        now_ms.store(at_ms, Ordering::Relaxed);
        note.in_group(group).edit(|note| note.push(key)).unwrap();
    }
    note.undo().and(note.redo()).and(note.in_group("b").edit(|note| note.push("6"))).unwrap();
    let undone = std::iter::from_fn(|| note.undo().unwrap().then(|| note.to_string()));
    assert_eq!(undone.collect::<Vec<_>>(), ["12345", "1234", "123", ""]);
}

#[test]
fn undo_and_redo_of_groups_bring_back_the_values_between_them() {
    for seed in seeds::range(400) {
        let (mut random, [mut doc, mut peer]) = (fastrand::Rng::with_seed(seed), [1, 2].map(replica::<Json>));
        let mut values = vec![doc.to_value()];
        for group in 0..4 {
            for _ in 0..random.u8(1..6) {
                let edit = |doc: &mut Edit<'_, Json>| {
                    doc.key("edits").add(1).and(edit_json_at_random(&mut doc.key("any"), &mut random))
                };
                doc.in_group(&group.to_string()).edit(edit).unwrap();
            }
            values.push(doc.to_value());
        }
        for at in
            [3, 2, 3, 4, 3, 2, 1, 0, 1, 2, 1].into_iter().scan(4, |last, at| Some((std::mem::replace(last, at), at)))
        {
            let is_done = if at.1 < at.0 { doc.undo() } else { doc.redo() };
            sync(&mut doc, &mut peer).unwrap();
            assert_eq!((is_done, peer.to_value()), (Ok(true), values[at.1].clone()), "seed {seed}");
        }
    }
}

#[test]
fn a_group_whose_undo_cannot_be_stored_can_be_undone_later() {
    let disk = Disk::default();
    let mut note = disk.open::<Text>(1).unwrap();
    note.edit(|note| note.push("abc")).unwrap();
    [2, 1].into_iter().for_each(|at| note.in_group("delete").edit(|note| note.remove(at..at + 1)).unwrap());
    *disk.room.lock().unwrap() = Some(0);
    assert!(note.undo().is_err() && note.to_string() == "a");
    *disk.room.lock().unwrap() = None;
    assert_eq!((note.undo(), note.to_string()), (Ok(true), "abc".to_owned()));
    assert_eq!((note.undo(), note.state().context().runs().count(), note.to_string()), (Ok(true), 1, String::new()));
}

#[test]
fn undo_keeps_the_elements_and_containers_into_which_others_have_written() {
    let [mut a, mut b] = [1, 2].map(replica::<Json>);
    a.edit(|doc| doc.set(json!({"list": []}))).unwrap();
    a.edit(|doc| {
        doc.key("list").set(json!([{"by": "a"}, "alone"]))?;
        doc.key("note").set_text("mine").and(doc.key("box").set(json!({"by": "a"})))
    })
    .and_then(|()| a.edit(|doc| doc.key("list").array().push()?.set(json!({"by": "a"}))))
    .unwrap();
    sync(&mut a, &mut b).unwrap();
    b.edit(|doc| {
        doc.key("list").index(2)?.key("essay").set("b")?;
        doc.key("note").text().insert(2, "b").and(doc.key("box").key("essay").set("b"))
    })
    .unwrap();
    sync(&mut a, &mut b).unwrap();
    let whole = a.to_value();
    a.undo().and(a.undo()).unwrap();
    sync(&mut a, &mut b).unwrap();
    assert_eq!(b.to_value(), json!({"list": [{"by": "a", "essay": "b"}], "note": "b", "box": {"essay": "b"}}));
    assert!(b.paths_with_conflicts().is_empty());
    a.redo().and(a.redo()).unwrap();
    assert_eq!(a.to_value(), whole);
}

#[test]
fn cursors_return_to_their_place_at_every_replica_when_removals_are_undone() {
    for seed in seeds::range(300) {
        let (mut random, [mut a, mut b]) = (fastrand::Rng::with_seed(seed), [1, 2].map(replica::<Text>));
        for word in ["Hello", " there", " World"] {
            let at = random.usize(..=a.len());
            [&mut a, &mut b][random.usize(..2)].edit(|note| note.insert(at, word)).unwrap();
            sync(&mut a, &mut b).unwrap();
        }
        let places = (0..=a.len()).flat_map(|index| [(index, Bias::Left), (index, Bias::Right)]);
        let cursors: Vec<_> = places.map(|(index, bias)| (index, a.cursor(index, bias).unwrap())).collect();
        for _ in 0..3 {
            let (removals, is_grouped) = (random.usize(1..4), random.bool());
            for removal in 0..removals {
                let start = random.usize(..a.len());
                let end = a.len().min(start + random.usize(1..6));
                let group = if is_grouped { 0 } else { removal }.to_string();
                a.in_group(&group).edit(|note| note.remove(start..end)).unwrap();
            }
            (0..if is_grouped { 1 } else { removals }).for_each(|_| assert!(a.undo().unwrap()));
            a.redo().and(a.undo()).unwrap();
            sync(&mut a, &mut b).unwrap();
            let loaded = State::<Text>::from_bytes(&b.state().to_bytes()).unwrap();
            for text in [&*a, &*b, &*loaded] {
                assert!(cursors.iter().all(|(index, cursor)| text.index_of(cursor) == Some(*index)), "seed {seed}");
            }
        }
    }
}

#[test]
fn a_cursor_does_not_follow_text_that_was_typed_behind_its_removed_neighbour() {
    let mut note = replica::<Text>(1);
    note.edit(|note| note.push("ab")).unwrap();
    let cursor = note.cursor(1, Bias::Left).unwrap();
    note.edit(|note| note.push("cd")).and(note.edit(|note| note.insert(1, "xy"))).unwrap();
    note.edit(|note| note.remove(0..2)).and(note.edit(|note| note.remove(1..3))).unwrap();
    assert_eq!((note.to_string(), note.index_of(&cursor)), ("yd".to_owned(), Some(0)));
}

#[test]
fn redo_of_an_increment_adds_to_an_earlier_assignment_but_not_to_a_later_one() {
    let [mut ann, mut bob] = [(); 2].map(|()| Durable::<crdt::Num, _>::in_memory());
    ann.edit(|number| number.set(10)).unwrap();
    ann.edit(|number| number.add(5)).unwrap();
    ann.undo().unwrap();
    ann.redo().unwrap();
    assert_eq!(ann.value(), Some(15));

    ann.undo().unwrap();
    sync(&mut ann, &mut bob).unwrap();
    bob.edit(|number| number.set(20)).unwrap();
    sync(&mut ann, &mut bob).unwrap();
    ann.redo().unwrap();
    assert_eq!(ann.value(), Some(20));
}
