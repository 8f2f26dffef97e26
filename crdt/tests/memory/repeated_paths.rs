//! The heap that a document takes does not grow with the product of its elements and what they have in common: the name of the
//! member around them, or the writers of the document.
#![expect(clippy::unwrap_used, reason = "a test fails where it unwraps")]

use crdt::hub::{Author, Hub, Part};
use crdt::prelude::*;
use serde_json::{Value, json};

use crate::{HELD, PEAK};

const ELEMENTS: usize = 200;
const NAME_BYTES: usize = 100_000;
/// The copies of a name that states, deltas, their bytes and histories may hold together. One for each element would be four times this.
const MAX_COPIES: isize = 50;
const NOW_MS: u64 = 1_800_000_000_000;

type Root<'r, 'e> = &'r mut Edit<'e, Json>;

fn peak_of(work: impl FnOnce()) -> isize {
    let before = HELD.get();
    PEAK.set(before);
    work();
    PEAK.get() - before
}

/// Checks that a scenario holds only a few copies of the name that it is given.
fn holds_few_copies(scenario: fn(&str)) {
    let [short, long] = [1, NAME_BYTES].map(|bytes| peak_of(|| scenario(&"n".repeat(bytes))));
    let copies = (long - short) / NAME_BYTES.cast_signed();
    println!("{copies} copies: {short} bytes with a short name, and {long} with a long one");
    assert!(copies < MAX_COPIES);
}

fn records() -> Value {
    (0..ELEMENTS).map(|id| json!({"id": id})).collect()
}

fn loaded(parts: &[Vec<u8>]) -> Hub {
    let mut hub = Hub::default();
    hub.load(&parts.iter().map(Vec::as_slice).collect::<Vec<_>>()).unwrap();
    hub
}

/// Returns the part that a node with these parts stores for an edit.
fn part_of(parts: &[Vec<u8>], change: impl FnOnce(Root<'_, '_>) -> Result<(), EditError>) -> Vec<u8> {
    match loaded(parts).edit(&mut Author::default(), NOW_MS, change).unwrap() {
        Part::Changes(part) => part,
        other => panic!("{other:?}"),
    }
}

fn edit_all(array: Root<'_, '_>) -> Result<(), EditError> {
    (0..ELEMENTS).try_for_each(|at| array.index(at)?.key("done").set(true))
}

#[test]
fn node_loads_the_removal_of_a_member_with_many_elements_or_records() {
    holds_few_copies(|name| {
        let by_id: Value = (0..ELEMENTS).map(|id| (id.to_string(), json!({"id": id}))).collect();
        for contents in [records(), by_id] {
            let mut parts = vec![part_of(&[], |root| root.key(name).set(contents))];
            parts.push(part_of(&parts, |root| root.remove(name)));
            let snapshot = loaded(&parts).snapshot();
            assert_eq!(loaded(&[snapshot]).json().to_value(), json!({}));
        }
    });
}

#[test]
fn node_lists_and_resolves_among_many_elements_that_were_removed_and_edited() {
    holds_few_copies(|name| {
        let first = [part_of(&[], |root| root.key(name).set(records()))];
        let removal = part_of(&first, |root| root.key(name).set(json!([])));
        let edits = part_of(&first, |root| edit_all(&mut root.key(name)));
        let parts = [&first[..], &[removal, edits]].concat();
        let mut hub = loaded(&parts);
        assert_eq!(hub.paths_with_conflicts(), [[PathSegment::Name(name.to_owned())]]);
        let search = |root: Root<'_, '_>| root.dismiss("no such id").map(|is_found| assert!(!is_found));
        hub.edit(&mut Author::default(), NOW_MS, search).unwrap();
    });
}

#[test]
fn device_undoes_and_syncs_the_removal_of_a_member_with_many_elements() {
    holds_few_copies(|name| {
        let [mut a, mut b] = [(); 2].map(|()| Durable::<Json, _>::in_memory());
        a.edit(|root| root.key(name).set(records())).unwrap();
        sync(&mut a, &mut b).unwrap();
        a.edit(|root| root.remove(name)).unwrap();
        sync(&mut a, &mut b).unwrap();
        assert!(a.undo().unwrap());
        assert_eq!(a.to_value()[name], records());
    });
}

#[test]
fn record_with_many_texts_is_listed_and_restored_with_them() {
    holds_few_copies(|name| {
        let mut parts = vec![part_of(&[], |root| {
            let mut record = root.key("record");
            record.key("id").set(1)?;
            let mut texts = record.key(name);
            (0..ELEMENTS).try_for_each(|_| texts.array().push()?.set_text("a text"))?;
            texts.array().push()?.set("a string")
        })];
        let removal = part_of(&parts, |root| root.remove("record"));
        parts.extend([part_of(&parts, |root| root.key("record").key("done").set(true)), removal]);
        let id = loaded(&parts).all_conflicts().remove(0).id;
        parts.push(part_of(&parts, |root| root.restore(&id).map(drop)));
        let hub = loaded(&parts);
        let restored = hub.json().key("record").unwrap().key(name).unwrap();
        assert!((0..=ELEMENTS).all(|at| restored.index(at).unwrap().is_text() == (at < ELEMENTS)));
    });
}

#[test]
fn removed_elements_share_the_context_of_many_writers() {
    const WRITERS: usize = 300;
    let [few, many] = [1, WRITERS].map(|writers| {
        let mut hub = loaded(&[part_of(&[], |root| root.key("list").set(records()))]);
        for number in 0..writers {
            hub.edit(&mut Author::default(), NOW_MS, |root| root.key("n").set(number)).unwrap();
        }
        let mut parts = vec![hub.snapshot()];
        parts.push(part_of(&parts, |root| root.remove("list")));
        peak_of(|| drop(loaded(&parts)))
    });
    let bytes_per_writer = (many - few) / WRITERS.cast_signed();
    // An actor alone has 8 bytes, so a context for each element would take more than this.
    assert!(bytes_per_writer < 8 * ELEMENTS.cast_signed(), "{bytes_per_writer}");
}
