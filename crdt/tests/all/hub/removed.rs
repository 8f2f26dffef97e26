//! A reader is sent what shows and the open conflicts, and no removed value, whatever the type and however it catches up.

use std::collections::BTreeSet;

use crdt::hub::Typed;
use serde_json::Value;

use super::*;

/// Returns the values in messages, which are decoded because they may be compressed. A text may be split anywhere, so each value is
/// one character.
fn characters_in(messages: &[Vec<u8>]) -> BTreeSet<char> {
    let mut found = BTreeSet::new();
    for message in messages {
        let printed: String = if message[0] == 2 {
            let patch = patch_in(message);
            match crdt::Patch::<Json>::from_bytes(patch) {
                Ok(patch) => format!("{patch:?}"),
                Err(_) => format!("{:?}", crdt::Patch::<Typed<Everything>>::from_bytes(patch).unwrap()),
            }
        } else if message[0] == 1 {
            changes_in(message).iter().map(|delta| print_delta(delta)).collect()
        } else {
            continue;
        };
        found.extend(printed.chars().filter(|it| is_value(*it)));
    }
    found
}

fn skip_head(from: &mut causal::Reader<'_>) {
    for _ in 0..2 {
        from.take(8).unwrap();
        from.varint().unwrap();
    }
}

fn patch_in(message: &[u8]) -> &[u8] {
    let mut from = causal::Reader::new(&message[1..]);
    (0..from.varint().unwrap()).for_each(|_| skip_head(&mut from));
    from.rest()
}

fn changes_in(message: &[u8]) -> Vec<Vec<u8>> {
    let mut from = causal::Reader::new(&message[1..]);
    let mut deltas = Vec::new();
    while !from.rest().is_empty() {
        skip_head(&mut from);
        from.varint().unwrap();
        deltas.push(from.counted().unwrap().to_vec());
    }
    deltas
}

fn print_delta(delta: &[u8]) -> String {
    match crdt::Delta::<Json>::from_bytes(delta) {
        Ok(delta) => format!("{delta:?}"),
        Err(_) => format!("{:?}", crdt::Delta::<Typed<Everything>>::from_bytes(delta).unwrap()),
    }
}

fn value_of(step: u32) -> String {
    char::from_u32(0x4e00 + step).unwrap().to_string()
}

fn is_value(character: char) -> bool {
    ('\u{4e00}'..'\u{5e00}').contains(&character)
}

/// Two writers edit and sync at random. Readers that are new, behind or connected must get no value that the node does not show.
fn run<C: Content>(seed: u64, edit: fn(&mut Device<Memory, C>, &str, &mut fastrand::Rng)) {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut node = Node::default();
    let [mut a, mut b, mut behind, mut connected] =
        [1, 2, 3, 4].map(|number| device_as::<_, C>(Memory::default(), number));
    let (mut subscription, _) = node.sync(&mut connected);
    subscription.set_read_only();
    for step in 0..random.u32(10..80) {
        let writer = if random.u8(..3) == 0 { &mut a } else { &mut b };
        match random.u8(..20) {
            0 => _ = writer.undo().unwrap(),
            1..5 => _ = node.sync(writer),
            _ => edit(writer, &value_of(step), &mut random),
        }
        let had = [&connected, &behind].map(|reader| reader.to_json().to_string());
        let mut pushed = node.pull(&mut subscription);
        pushed.iter().for_each(|message| connected.receive(message));
        let [_, more] = node.carry(&mut connected, &mut subscription);
        pushed.extend(more);
        let mut fresh = device_as::<_, C>(Memory::default(), 5);
        node.is_read_only = random.u8(..4) == 0;
        let (reader, reader_had) = if node.is_read_only { (&mut behind, &*had[1]) } else { (&mut fresh, "") };
        let (_, [_, pulled]) = node.sync(reader);
        node.is_read_only = false;

        let value = node.hub.json().to_value();
        let siblings = node.hub.paths_with_conflicts().into_iter().flat_map(|path| node.hub.conflicts(&path));
        let listed: Vec<Value> =
            node.hub.all_conflicts().into_iter().flat_map(|it| it.values).chain(siblings).collect();
        let shown = json!([value, listed]).to_string();
        // A removal names the key that it takes from the reader.
        for (sent, had) in [(pushed, &*had[0]), (pulled, reader_had)] {
            let removed: String =
                characters_in(&sent).into_iter().filter(|it| !shown.contains(*it) && !had.contains(*it)).collect();
            assert_eq!(removed, "", "seed {seed}, step {step}: {shown}");
        }
        let only_shown = |value: Value| value.to_string().replace(|it| !is_value(it), "");
        for reader in [&*reader, &connected] {
            assert_eq!(
                (reader.status(), only_shown(reader.to_json())),
                (Status::Synced, only_shown(value.clone())),
                "seed {seed}"
            );
        }
    }
}

fn edit_json(device: &mut Device<Memory>, value: &str, random: &mut fastrand::Rng) {
    let name = |name: &str| PathSegment::Name(name.to_owned());
    let [list, other] = if random.bool() { ["todo", "done"] } else { ["done", "todo"] };
    let index = random.usize(..2);
    let card = [name(list), PathSegment::Index(index)];
    let member = ["a", "b"][random.usize(..2)];
    let conflict = device.all_conflicts().pop();
    // An edit of a place that is gone fails, and changes nothing.
    let _outcome = device.edit(|root| match random.u8(..14) {
        0 => root.key(member).set(value),
        1 => root.remove(member),
        2 => root.key("text").text().insert(index, value),
        3 => root.key("text").text().remove(index..index + 1),
        4 | 5 => root.key(list).array().push()?.set(json!({"id": random.u32(..), "title": value})),
        6 => root.remove_at(&card),
        7 => root.move_value(&card, &[name(other), PathSegment::Index(0)]),
        8 => root.at(&card, |card| card.key("title").set(value)),
        9 => root.at(&card, |card| card.key("notes").text().push(value)),
        10 => root.key("members").key(value).set(true),
        11 => root.remove("members"),
        12 => root.key("text").set(value),
        _ => conflict.map_or(Ok(()), |it| root.resolve(&it.id, 0).map(drop)),
    });
}

#[derive(Clone, Debug, Default, PartialEq, Crdt)]
struct Everything {
    register: MvRegister<String>,
    set: AwSet<String>,
    map: Map<String, MvRegister<String>>,
    text: Text,
    list: List<Text>,
    tree: Tree<Text>,
    unknown: Unknown,
}

fn edit_typed(device: &mut Device<Memory, Typed<Everything>>, value: &str, random: &mut fastrand::Rng) {
    let element = device.set.iter().next().cloned().unwrap_or_default();
    let key = device.map.iter().next().map(|(key, _)| key.clone()).unwrap_or_default();
    let nodes: Vec<NodeId> = device.tree.iter().map(|(id, _)| id).collect();
    let [node, parent] = [(); 2].map(|()| random.choice(&nodes).copied());
    let _outcome = device.edit(|it| match (random.u8(..16), node) {
        (0, _) => it.register().set(value),
        (1, _) => it.set().add(value),
        (2, _) => it.set().remove(element),
        (3, _) => it.map().at(value).set(value),
        (4, _) => it.map().remove(key),
        (5, _) => it.text().push(value),
        (6, _) => it.text().remove(0..1),
        (7, _) => it.list().push()?.push(value),
        (8, _) => it.list().remove(0),
        (9, _) => it.list().at(0)?.push(value),
        (10 | 11, Some(node)) => it.tree().remove(node),
        (12, Some(node)) => it.tree().at(node)?.push(value),
        (13, Some(node)) => it.tree().move_to(node, parent.filter(|_| random.bool()), 0),
        _ => {
            let node = it.tree().push(parent)?;
            it.tree().at(node)?.push(value)
        }
    });
}

#[test]
fn no_removed_json_value_is_sent() {
    seeds::range(300).for_each(|seed| run::<Json>(seed, edit_json));
}

#[test]
fn no_removed_value_of_a_typed_document_is_sent() {
    seeds::range(300).for_each(|seed| run(seed, edit_typed));
}

#[test]
fn reader_gets_overwritten_values_without_a_digest() {
    let (mut node, mut writer, mut reader) = (Node::default(), device(1), device(2));
    writer.edit(|root| root.key("n").set(0).and(root.key("text").set_text("a"))).unwrap();
    node.sync(&mut writer);
    node.sync(&mut reader);
    for step in 1..4 {
        writer.edit(|root| root.key("n").set(step).and(root.key("text").text().splice(Unit::Char, 0..1, "b"))).unwrap();
    }
    node.sync(&mut writer);
    let (_, [up, down]) = node.sync(&mut reader);
    assert_eq!((up.len(), reader.to_value()), (1, json!({"n": 3, "text": "b"})));
    let patch = down.iter().find(|message| message[0] == 2).unwrap();
    let patch = crdt::Patch::<Json>::from_bytes(patch_in(patch));
    assert!(format!("{patch:?}").contains("named: true"), "the reader must search its whole copy: {patch:?}");
}

#[test]
fn record_that_was_removed_beside_edits_is_restored_without_their_old_values() {
    type Change = fn(&mut Edit<'_, Json>) -> Result<(), crdt::Error<ActorId>>;
    let edits: [Change; 4] = [
        |card| card.key("paid").set(true),
        |card| card.key("paid").set("soon"),
        |card| card.remove("due"),
        |card| card.key("paid").set("yes"),
    ];
    for count in 1..=edits.len() {
        let mut node = Node::default();
        let [mut ann, mut bob] = [1, 2].map(device);
        ann.edit(|root| root.set(json!({"cards": [{"number": "A", "paid": false, "due": 7}]}))).unwrap();
        node.sync(&mut ann);
        node.sync(&mut bob);
        let card = [PathSegment::Name("cards".into()), PathSegment::Index(0)];
        edits[..count].iter().for_each(|edit| bob.edit(|root| root.at(&card, edit)).unwrap());
        let edited = bob.to_json();
        ann.edit(|root| root.remove_at(&card)).unwrap();
        node.sync(&mut ann);
        node.sync(&mut bob);

        node.sync(&mut ann);
        let conflict = ann.all_conflicts().remove(0);
        ann.edit(|root| root.restore(&conflict.id)).unwrap();
        node.sync(&mut ann);
        assert_eq!((ann.to_json(), ann.all_conflicts().len()), (edited, 0), "{count} edits");
    }
}

#[test]
fn migration_runs_again_on_late_edits_that_overwrite_each_other() {
    let rename = |device: &mut Device<Memory>| {
        let migrated: Result<_, crdt::hub::DeviceError> = device.migrate_or_rerun("v2", |old, root| {
            root.key("name").set(old.to_value()["title"].clone())?;
            Ok(root.remove("title")?)
        });
        migrated.unwrap()
    };
    let mut node = Node::default();
    let [mut new, mut old] = [1, 2].map(device);
    new.edit(|root| root.key("title").set("first")).unwrap();
    node.sync(&mut new);
    node.sync(&mut old);
    rename(&mut new);
    node.sync(&mut new);
    for title in ["second", "third"] {
        old.edit(|root| root.key("title").set(title)).unwrap();
    }
    node.sync(&mut old);

    node.sync(&mut new);
    rename(&mut new);
    assert_eq!((new.to_json(), new.unmigrated("v2").len()), (json!({"name": "third"}), 0));
}

#[test]
fn unsent_edits_get_neither_a_new_device_nor_a_reader_a_removed_value() {
    let mut node = Node::default();
    let [mut writer, mut reader, mut newcomer] = [1, 2, 3].map(device);
    writer.edit(|root| root.set(json!({"title": "plan", "card": {"id": 1}}))).unwrap();
    node.sync(&mut writer);
    node.sync(&mut reader);
    writer.edit(|root| root.key("card").key("secret").set(value_of(1))).unwrap();
    writer.edit(|root| root.remove("card")).unwrap();
    node.sync(&mut writer);
    for (device, is_read_only) in [(&mut reader, true), (&mut newcomer, false)] {
        device.edit(|root| root.key("mine").set(1)).unwrap();
        node.is_read_only = is_read_only;
        let (_, [_, pulled]) = node.sync(device);
        assert_eq!((characters_in(&pulled), &device.to_json()["title"]), (BTreeSet::new(), &json!("plan")));
    }
}

#[test]
fn returning_writer_gets_no_value_that_was_added_and_removed_by_itself() {
    let mut node = Node::default();
    let [mut ann, mut bob] = [1, 2].map(device);
    ann.edit(|root| root.key("text").text().push("plan").and(root.key("old").set(1))).unwrap();
    node.sync(&mut ann);
    node.sync(&mut bob);
    ann.edit(|root| root.key(value_of(1)).set(value_of(2))).unwrap();
    ann.edit(|root| root.key("cards").array().push()?.set(json!({"id": value_of(3)}))).unwrap();
    ann.edit(|root| root.key("text").text().push(&value_of(4))).unwrap();
    ann.edit(|root| root.key("text").text().remove(4..5)).unwrap();
    ann.edit(|root| root.remove("cards")).unwrap();
    ann.edit(|root| root.remove(value_of(1)).and(root.remove("old"))).unwrap();
    node.sync(&mut ann);
    let (_, [_, pulled]) = node.sync(&mut bob);
    assert_eq!((characters_in(&pulled), bob.to_json()), (BTreeSet::new(), json!({"text": "plan"})));
}
