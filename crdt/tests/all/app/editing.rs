//! Events, units and undo, as an editor uses them.

use std::collections::BTreeMap;

use crdt::prelude::*;
use serde_json::json;

use crate::app::{TaskFields as _, Tasks, edit_at_random, replica};

#[test]
fn events_keep_a_utf16_and_a_utf8_copy_of_every_text_current() {
    for seed in seeds::range(100) {
        let (mut random, [mut a, mut b]) = (fastrand::Rng::with_seed(seed), [1, 2].map(replica::<Tasks>));
        let (events, mut mirror) = (a.subscribe(), BTreeMap::<String, (Vec<u16>, String)>::new());
        for _ in 0..80 {
            let step = random.u8(..9);
            match step {
                0 | 1 => sync(&mut a, &mut b).unwrap(),
                2 => drop(a.undo().and(b.undo()).unwrap()),
                3 => drop(a.redo().unwrap()),
                _ => [&mut a, &mut b][random.usize(..2)].edit(|tasks| edit_at_random(tasks, &mut random)).unwrap(),
            }
            for event in events.try_iter() {
                assert_eq!(event.is_local, step > 1);
                match event.kind {
                    ChangeKind::Text { at, removed, inserted } => {
                        let (utf16, utf8) = mirror.entry(event.path[0].to_string()).or_default();
                        utf16.splice(at.utf16..at.utf16 + removed.encode_utf16().count(), inserted.encode_utf16());
                        assert_eq!(utf8[at.utf8..][..removed.len()], removed);
                        utf8.replace_range(at.utf8..at.utf8 + removed.len(), &inserted);
                    }
                    ChangeKind::Removed => drop(mirror.remove(&event.path[0].to_string())),
                    _ => assert_ne!(event.path[1].to_string(), "notes"),
                }
            }
            mirror.retain(|_, (utf16, _)| !utf16.is_empty());
            let texts =
                a.iter().map(|(key, task)| (key.clone(), task.notes.to_string())).filter(|(_, it)| !it.is_empty());
            assert_eq!(
                mirror,
                texts.map(|(key, text)| (key, (text.encode_utf16().collect(), text))).collect(),
                "seed {seed}"
            );
        }
    }
}

#[test]
fn an_event_in_json_has_the_path_of_keys_and_indexes() {
    let mut doc = replica::<Json>(1);
    doc.edit(|doc| doc.set(json!({"stops": [{"km": 1}, {"km": 2}], "old": 1}))).unwrap();
    let events = doc.subscribe();
    doc.edit(|doc| doc.key("stops").array().move_to(1, 0)).unwrap();
    doc.edit(|doc| doc.key("stops").index(0)?.key("km").add(1).and(doc.remove("old"))).unwrap();
    let shown = |event: ChangeEvent| (event.path.iter().map(|it| format!("/{it}")).collect::<String>(), event.kind);
    let expected = [
        ("/stops", ChangeKind::Splice { index: 0, removed: 0, inserted: 1 }),
        ("/stops", ChangeKind::Splice { index: 2, removed: 1, inserted: 0 }),
        ("/old", ChangeKind::Removed),
        ("/stops/0/km", ChangeKind::Value),
    ];
    assert_eq!(events.try_iter().map(shown).collect::<Vec<_>>(), expected.map(|(path, kind)| (path.to_owned(), kind)));
}

#[test]
fn text_indexes_convert_between_utf8_utf16_and_chars() {
    let (mut note, text) = (replica::<Text>(1), "aé🦀 plain 漢");
    note.edit(|note| note.push("aé漢").and(note.insert(2, "🦀 plain "))).unwrap();
    for byte in 0..=text.len() + 1 {
        let head = text.get(..byte);
        let utf16 = note.convert(byte, Unit::Utf8, Unit::Utf16);
        assert_eq!(utf16, head.map(|head| head.encode_utf16().count()));
        assert_eq!(
            utf16.and_then(|it| note.convert(it, Unit::Utf16, Unit::Char)),
            head.map(|head| head.chars().count())
        );
    }
    assert_eq!(note.len_in(Unit::Utf8), text.len());
    let refusal = |range| {
        replica::<Text>(2).edit(|note| note.push(text).and(note.splice(Unit::Utf8, range, ""))).unwrap_err().to_string()
    };
    assert!(refusal(2..3).contains("inside a character") && refusal(0..99).contains("out of range for length 17"));
}

#[test]
fn undo_keeps_the_edits_of_other_replicas() {
    let [mut a, mut b] = [1, 2].map(replica::<Tasks>);
    a.edit(|it| it.at("t").title().set("mine").and(it.at("t").notes().push("hello")).and(it.at("t").likes().add(5)))
        .unwrap();
    sync(&mut a, &mut b).unwrap();
    b.edit(|it| it.at("t").title().set("theirs").and(it.at("t").notes().insert(2, "!")).and(it.at("t").likes().add(1)))
        .unwrap();
    sync(&mut a, &mut b).unwrap();
    let read = |tasks: &Tasks| {
        tasks
            .get("t")
            .map(|it| format!("{:?} {} {}", it.title.values().collect::<Vec<_>>(), it.notes, it.likes.value()))
    };
    assert_eq!((a.undo(), a.undo()), (Ok(true), Ok(false)));
    assert_eq!(read(&a).unwrap(), r#"["theirs"] ! 1"#);
    a.redo().unwrap();
    sync(&mut a, &mut b).unwrap();
    assert_eq!(read(&b).unwrap(), r#"["theirs"] he!llo 6"#);
    a.edit(|tasks| tasks.remove("t")).and(a.compact(&[])).and(a.undo()).unwrap();
    assert_eq!(read(&a), read(&b));
}

#[test]
fn the_later_of_concurrent_moves_wins_and_a_removal_wins_over_both() {
    let at = |ms: u64| {
        Durable::<List<Text>, _>::open_with(
            crdt::Memory::default(),
            crdt::Options::new(move || ms, move || Ok(ActorId(9 - ms))),
        )
        .unwrap()
    };
    let read = |list: &List<Text>| list.iter().map(Text::to_string).collect::<String>();
    let [mut a, mut b, mut c] = [1, 2, 3].map(at);
    a.edit(|list| ["x", "y", "z"].into_iter().try_for_each(|name| list.push()?.push(name))).unwrap();
    sync(&mut a, &mut b).and(sync(&mut a, &mut c)).unwrap();
    a.edit(|list| list.move_to(0, 1))
        .and(b.edit(|list| list.move_to(0, 2)))
        .and(c.edit(|list| list.remove(0)))
        .unwrap();
    sync(&mut a, &mut b).unwrap();
    assert_eq!(read(&a), "yzx");
    sync(&mut a, &mut c).unwrap();
    assert_eq!(read(&a), "yz");
}

#[test]
fn an_undo_does_not_go_back_past_a_compaction() {
    let mut note = replica::<Text>(1);
    note.edit(|note| note.push("abc")).unwrap();
    [2, 1, 0].into_iter().for_each(|at| note.edit(|note| note.remove(at..at + 1)).unwrap());
    note.compact(&[]).unwrap();
    assert_eq!((note.undo(), note.undo(), note.to_string()), (Ok(true), Ok(false), "a".to_owned()));
}

#[test]
fn a_lists_length_matches_its_elements_through_concurrent_moves_undos_and_redos() {
    for seed in seeds::range(1_500) {
        let (mut random, [mut a, mut b]) = (fastrand::Rng::with_seed(seed), [1, 2].map(replica::<List<Text>>));
        a.edit(|list| ["x", "y", "z"].into_iter().try_for_each(|name| list.push()?.push(name))).unwrap();
        for step in 0..24 {
            if step % 8 == 0 || random.u8(..6) == 0 {
                sync(&mut a, &mut b).unwrap();
            }
            let list = if random.bool() { &mut a } else { &mut b };
            let [from, to] = [(); 2].map(|()| random.usize(..list.len().max(1)));
            let _ = match random.u8(..6) {
                0 => list.edit(|list| list.remove(from)),
                1 | 2 => list.edit(|list| list.move_to(from, to)),
                3 | 4 => list.undo().map(drop),
                _ => list.redo().map(drop),
            };
            let reloaded = crdt::State::<List<Text>>::from_bytes(&list.state().to_bytes()).unwrap();
            assert!(list.iter().count() == list.len() && list.iter().eq(reloaded.iter()), "seed {seed}");
        }
    }
}
