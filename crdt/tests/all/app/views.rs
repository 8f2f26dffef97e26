//! Views that follow only events, and positions in every unit.

use std::collections::BTreeMap;

use causal::Minter;
use crdt::prelude::*;
use crdt::{Replica, Seq, State};
use serde_json::{Value, json};

use crate::app::{Task, Tasks, edit_at_random, edit_json_at_random, replica};

#[test]
fn a_view_that_follows_only_events_equals_the_document() {
    for seed in seeds::range(600) {
        let (mut random, mut docs) = (fastrand::Rng::with_seed(seed), [1, 2, 3].map(replica::<Json>));
        let mut views = docs.each_mut().map(|doc| (Value::Null, doc.subscribe()));
        for step in 0..60 {
            docs.rotate_left(1);
            views.rotate_left(1);
            let [doc, other, third] = &mut docs;
            match random.u8(..14) {
                0..3 => sync(doc, other).unwrap(),
                3 => drop(doc.undo().unwrap()),
                4 => drop(doc.redo().unwrap()),
                5 => drop(doc.initialize(|doc| doc.set(json!({"x": [seed % 2, step % 2], "y": {}}))).unwrap()),
                6 if seed % 4 == 0 => drop(doc.compact(&[other.state().digest(), third.state().digest()])),
                7 => doc.merge(other.state()).unwrap(),
                8 => doc.in_group("g").edit(|doc| edit_json_at_random(doc, &mut random)).unwrap(),
                9 => doc.edit(|doc| (0..3).try_for_each(|_| edit_json_at_random(doc, &mut random))).unwrap(),
                _ => doc.edit(|doc| edit_json_at_random(doc, &mut random)).unwrap(),
            }
            for (doc, (view, events)) in docs.iter().zip(&mut views) {
                let (before, events) = (view.clone(), events.try_iter().collect::<Vec<_>>());
                let fits = events.iter().all(|event| event.apply_to(view));
                assert!(fits && *view == doc.to_value(), "seed {seed}: {before} {events:?} {}", doc.to_value());
            }
        }
    }
}

#[test]
fn a_view_follows_deltas_that_arrive_in_any_order() {
    for seed in seeds::range(1_000) {
        let mut random = fastrand::Rng::with_seed(seed);
        let (mut writers, mut deltas) = ([1, 2].map(|id| Replica::<Json>::new(Minter::once(ActorId(id)))), Vec::new());
        for _ in 0..20 {
            writers.rotate_left(random.usize(..2));
            let [writer, other] = &mut writers;
            deltas.push(writer.edit(|doc| edit_json_at_random(doc, &mut random)).unwrap());
            if random.u8(..3) == 0 {
                other.merge(writer.state()).unwrap();
            }
        }
        deltas.extend_from_within(..5);
        random.shuffle(&mut deltas);
        let (mut state, mut view) = (State::<Json>::new(), Value::Null);
        for delta in &deltas {
            let (before, events) = (view.clone(), state.apply_with_events(delta).unwrap());
            let fits = events.iter().all(|event| event.apply_to(&mut view));
            assert!(fits && view == state.to_value(), "seed {seed}: {before} {events:?} {}", state.to_value());
        }
    }
}

#[test]
fn a_view_of_a_derived_struct_gets_its_registers_and_counters_from_events() {
    let fields = |task: &Task| (task.title.values().cloned().collect::<Vec<_>>(), task.likes.value());
    for seed in seeds::range(200) {
        let (mut random, [mut a, mut b]) = (fastrand::Rng::with_seed(seed), [1, 2].map(replica::<Tasks>));
        let (events, mut view) = (a.subscribe(), BTreeMap::<String, (Vec<String>, i64)>::new());
        for _ in 0..60 {
            match random.u8(..8) {
                0 | 1 => sync(&mut a, &mut b).unwrap(),
                2 => drop(a.undo().and(b.undo()).unwrap()),
                _ => [&mut a, &mut b][random.usize(..2)].edit(|tasks| edit_at_random(tasks, &mut random)).unwrap(),
            }
            for event in events.try_iter() {
                let task = view.entry(event.path[0].to_string()).or_default();
                match event.path.get(1).map(ToString::to_string).as_deref() {
                    None => drop(view.remove(&event.path[0].to_string())),
                    Some("title") => {
                        assert_eq!(event.values::<Counter>(), None);
                        task.0 = event.values::<MvRegister<String>>().unwrap()[0].values().cloned().collect();
                    }
                    Some("likes") => task.1 = event.values::<Counter>().unwrap()[0].value(),
                    Some(_) => {}
                }
            }
            assert_eq!(view, a.iter().map(|(key, task)| (key.clone(), fields(task))).collect(), "seed {seed}");
        }
    }
}

#[test]
fn insertions_that_arrive_together_are_one_event_with_their_items() {
    let [mut a, mut b] = [1, 2].map(replica::<Seq<ActorId, u16>>);
    let events = b.subscribe();
    a.edit(|it| it.insert(0, [1, 2])).and(a.edit(|it| it.insert(0, [300]))).and(a.edit(|it| it.remove(1..2))).unwrap();
    sync(&mut a, &mut b).unwrap();
    let events: Vec<_> = events.try_iter().map(|event| (event.items::<u16>(), event.kind)).collect();
    assert_eq!(events, [(Some(vec![300, 2]), ChangeKind::Splice { index: 0, removed: 0, inserted: 2 })]);
}

#[test]
fn utf16_splices_of_a_long_text_match_a_string() {
    let (mut random, mut note, mut model) = (fastrand::Rng::with_seed(1), replica::<Text>(1), String::new());
    let events = note.subscribe();
    for step in 0..600 {
        let before = model.clone();
        let mut splice = |note: &mut Edit<'_, Text>| {
            let start = model.floor_char_boundary(random.usize(..=model.len()));
            let end = model.floor_char_boundary(start + random.usize(..6));
            let inserted = ["", "a", "é", "🦀 "][random.usize(..4)].repeat(if step % 200 == 0 { 700 } else { 1 });
            let [from, to] = [start, end].map(|at| model[..at].encode_utf16().count());
            model.replace_range(start..end, &inserted);
            note.splice(Unit::Utf16, from..to, &inserted)
        };
        note.edit(|note| (0..=step % 3).try_for_each(|_| splice(note))).unwrap();
        let mut view = Value::from(before);
        for event in events.try_iter() {
            let ChangeKind::Text { at, .. } = event.kind else { panic!("{event:?}") };
            assert_eq!(view.as_str().unwrap()[..at.utf8].encode_utf16().count(), at.utf16);
            assert!(event.apply_to(&mut view));
        }
        assert!(view == model && note.len_in(Unit::Utf8) == model.len(), "step {step}");
    }
    assert_eq!(State::<Text>::load(&note.state().save()).unwrap(), *note.state());
}

#[test]
fn key_of_a_list_is_removed_with_its_last_element_although_that_has_moved() {
    let [mut a, mut b] = [1, 2].map(replica::<AwMap<u64, List<Text>>>);
    for word in ["milk", "eggs"] {
        a.edit(|lists| lists.at(1_u64).push()?.push(word)).unwrap();
    }
    sync(&mut a, &mut b).unwrap();
    a.edit(|lists| lists.at(1_u64).move_to(0, 1)).unwrap();
    a.edit(|lists| lists.at(1_u64).remove(0)).unwrap();
    b.edit(|lists| lists.at(1_u64).remove(0)).unwrap();
    let events = a.subscribe();
    sync(&mut a, &mut b).unwrap();
    assert_eq!(a.iter().count(), 0);
    assert_eq!(Vec::from_iter(events.try_iter().map(|event| event.kind)), [ChangeKind::Removed]);
}
