//! Two nodes edit a document during a netsplit, and then load each other's parts. What one lists, its next edit can resolve.

use std::collections::BTreeMap;

use crdt::hub::json_change::Change;
use crdt::hub::{Horizon, Lives, Part};
use crdt::{Conflict, ConflictKind, PathSegment};
use fastrand::Rng;
use serde_json::{Value, json};

use crate::hub::{NOW_MS, Node, device};

const RECORDS: usize = 6;

fn record(id: usize) -> Value {
    json!({"id": id, "title": "Call", "done": false, "calls": 1, "tags": ["a"], "steps": [{"id": 100 + id, "text": "dial"}]})
}

/// The even records are in an array, and the odd ones in an object.
fn document() -> Value {
    let items: Vec<_> = (0..RECORDS).step_by(2).map(record).collect();
    let members: BTreeMap<_, _> = (1..RECORDS).step_by(2).map(|id| (id.to_string(), record(id))).collect();
    json!({"items": items, "members": members})
}

fn name(name: &str) -> PathSegment {
    PathSegment::Name(name.into())
}

/// Returns the path and the value of a record, if it shows.
fn find(node: &Node, id: usize) -> Option<(Vec<PathSegment>, Value)> {
    let value = node.hub.json().to_value();
    if let Some(member) = value["members"].get(id.to_string()) {
        return Some((vec![name("members"), name(&id.to_string())], member.clone()));
    }
    let at = value["items"].as_array().unwrap().iter().position(|item| item["id"] == id)?;
    Some((vec![name("items"), PathSegment::Index(at)], value["items"][at].clone()))
}

fn apply(node: &mut Node, wall_ms: u64, path: &[PathSegment], change: Change) {
    let part = node.hub.edit(&mut node.author, wall_ms, |root| change.apply(path, root)).unwrap();
    node.store(part);
}

fn loaded(parts: &[Vec<u8>]) -> Node {
    let mut node = Node { parts: parts.to_vec(), ..Node::default() };
    node.load();
    node
}

fn random_edit(mut record: Value, random: &mut Rng) -> (Vec<PathSegment>, Change) {
    let number = json!(random.u32(..));
    match random.u8(..7) {
        0 => (vec![name("title")], Change::Set(number)),
        1 => (vec![name("new")], Change::Set(json!({"list": [number]}))),
        2 => (vec![name("tags")], Change::Insert(1, vec![number])),
        3 => (vec![name("steps"), PathSegment::Index(0), name("text")], Change::Set(number)),
        4 => (vec![name("calls")], Change::Add(1, Value::Null)),
        5 => {
            record["title"] = number;
            record.as_object_mut().unwrap().remove("done");
            (Vec::new(), Change::Set(record))
        }
        _ => (vec![name("title")], Change::Append(number.to_string())),
    }
}

/// Returns the nodes that the parts of both sides reach: the two sides, each with its own changes first, and a fresh one. Also
/// returns the records that one side has removed, as the other has edited them.
///
/// Either side may store snapshots and restart. As between nodes, a snapshot replaces the parts that it includes on both sides.
fn split(random: &mut Rng) -> ([Node; 3], BTreeMap<usize, Value>) {
    let mut first = Node::default();
    apply(&mut first, NOW_MS, &[], Change::Set(document()));
    if random.bool() {
        first.store(Part::Snapshot);
    }
    let common = first.parts[0].clone();
    let stores_snapshots = [random.bool(), random.bool()];
    let mut sides = [loaded(&first.parts), first];
    let mut contested = BTreeMap::new();
    for id in 0..RECORDS {
        let remover = random.usize(..2);
        let is_removed = random.u8(..4) > 0;
        if is_removed {
            let path = find(&sides[remover], id).unwrap().0;
            apply(&mut sides[remover], NOW_MS + random.u64(1..100), &path, Change::Remove);
        }
        let editor = &mut sides[1 - remover];
        for _ in 0..random.u8(..3) {
            let (path, record) = find(editor, id).unwrap();
            let (inner, change) = random_edit(record, random);
            let path = [path, inner].concat();
            apply(editor, NOW_MS + random.u64(1..100), &path, change);
            if is_removed {
                contested.insert(id, find(editor, id).unwrap().1);
            }
        }
        for (side, stores_snapshots) in sides.iter_mut().zip(stores_snapshots) {
            if stores_snapshots && random.u8(..3) == 0 {
                side.store(Part::Snapshot);
            }
            if random.u8(..4) == 0 {
                *side = loaded(&side.parts);
            }
        }
    }
    let news = [1, 0].map(|other| sides[other].parts.clone());
    for (side, news) in sides.iter_mut().zip(news) {
        if news[0] != common {
            side.parts.retain(|part| *part != common);
        }
        // A command may come between the arrivals of two parts.
        for part in news.into_iter().filter(|part| *part != common) {
            side.parts.push(part);
            if random.u8(..3) == 0 {
                side.load();
            }
        }
        side.load();
    }
    let fresh = loaded(&sides[0].parts);
    let [one, other] = sides;
    ([one, other, fresh], contested)
}

fn by_id(mut conflicts: Vec<Conflict>) -> Vec<Conflict> {
    conflicts.sort_by(|one, other| one.id.cmp(&other.id));
    conflicts
}

#[test]
fn every_node_lists_whole_removed_records_and_restores_each_by_its_listed_id() {
    for seed in seeds::range(150) {
        let random = &mut Rng::with_seed(seed);
        let (nodes, contested) = split(random);
        let lists = nodes.each_ref().map(|node| by_id(node.hub.all_conflicts()));
        for (at, mut node) in nodes.into_iter().enumerate() {
            let mut conflicts = node.hub.all_conflicts();
            assert_eq!(conflicts.len(), contested.len(), "seed {seed}, node {at}: {conflicts:?}");
            random.shuffle(&mut conflicts);
            for conflict in conflicts {
                let listed = &conflict.values[1];
                let id = listed["id"].as_u64().unwrap_or(u64::MAX) as usize;
                assert_eq!(conflict.kind, ConflictKind::RemovedElement, "seed {seed}, node {at}");
                assert_eq!(contested.get(&id), Some(listed), "seed {seed}, node {at}");
                apply(&mut node, NOW_MS + 200, &[], Change::Resolve(conflict.id, 1));
                assert_eq!(find(&node, id).map(|found| found.1).as_ref(), Some(listed), "seed {seed}, node {at}");
            }
            let stored = loaded(&node.parts);
            assert_eq!(stored.hub.json().to_value(), node.hub.json().to_value(), "seed {seed}, node {at}");
            assert_eq!([node.hub.all_conflicts(), stored.hub.all_conflicts()], [[], []], "seed {seed}, node {at}");
        }
        assert!(lists[0] == lists[2] && lists[1] == lists[2], "seed {seed}: {lists:?}");
    }
}

#[test]
fn conflicts_keep_their_ids_when_both_nodes_store_a_repair() {
    for seed in seeds::range(50) {
        let (mut nodes, _) = split(&mut Rng::with_seed(seed));
        let listed = by_id(nodes[2].hub.all_conflicts());
        let mut parts = nodes[2].parts.clone();
        for node in &mut nodes[..2] {
            if let Part::Changes(repair) = node.hub.repair(&mut node.author, NOW_MS + 200).unwrap() {
                parts.push(repair);
            }
            assert_eq!(by_id(node.hub.all_conflicts()), listed, "seed {seed}");
        }
        assert_eq!(by_id(loaded(&parts).hub.all_conflicts()), listed, "seed {seed}");
    }
}

#[test]
fn equal_removed_elements_and_the_siblings_inside_them_have_their_own_lasting_ids() {
    let mut remover = Node::default();
    apply(&mut remover, NOW_MS, &[], Change::Set(json!(vec![json!({"steps": [{"n": 0}, {"n": 0}]}); 2])));
    let mut parts = Vec::new();
    for number in [1, 2] {
        let mut editor = loaded(&remover.parts);
        for (item, step) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
            let path = [PathSegment::Index(item), name("steps"), PathSegment::Index(step), name("n")];
            apply(&mut editor, NOW_MS + 10 * number, &path, Change::Set(json!(number)));
        }
        parts.extend(editor.parts.split_off(1));
    }
    for _ in 0..2 {
        apply(&mut remover, NOW_MS + 1, &[PathSegment::Index(0)], Change::Remove);
    }
    parts.extend(remover.parts);
    let mut conflicts = by_id(loaded(&parts).hub.all_conflicts());
    conflicts.dedup_by(|one, other| one.id == other.id);
    assert_eq!(conflicts.len(), 6, "{conflicts:?}");
    for conflict in conflicts {
        let mut node = loaded(&parts);
        apply(&mut node, NOW_MS + 200, &[], Change::Resolve(conflict.id.clone(), 1));
        assert!(node.hub.all_conflicts().len() < 6, "{conflict:?}");
    }
}

#[test]
fn editing_node_keeps_the_whole_record_if_only_a_snapshot_has_its_removal() {
    let mut remover = Node::default();
    apply(&mut remover, NOW_MS, &[], Change::Set(document()));
    let [mut editor, mut third] = [(); 2].map(|()| loaded(&remover.parts));
    let path = find(&remover, 0).unwrap().0;
    apply(&mut remover, NOW_MS + 1, &path, Change::Remove);
    remover.hub.forget_removed_records();
    remover.store(Part::Snapshot);
    let mut whole = record(0);
    for (node, member) in [(&mut editor, "title"), (&mut third, "done")] {
        apply(node, NOW_MS + 2, &[path.clone(), vec![name(member)]].concat(), Change::Set(json!(true)));
        remover.parts.extend(node.parts.pop());
        whole[member] = json!(true);
    }
    editor.parts = remover.parts;
    // This one writes inside a part of the record that no edit has brought back.
    apply(&mut third, NOW_MS + 3, &[path, vec![name("tags")]].concat(), Change::Insert(1, vec![json!("b")]));
    editor.parts.extend(third.parts.pop());
    whole["tags"] = json!(["a", "b"]);
    editor.load();
    assert_eq!(editor.hub.all_conflicts()[0].values[1], whole);
}

/// Lets one node remove what another edits, and returns the remover and the editor's part. The edit sets the title of record 0.
fn remover_and_edit(remove: impl FnOnce(&mut Node)) -> (Node, Vec<u8>) {
    let mut remover = Node::default();
    apply(&mut remover, NOW_MS, &[], Change::Set(document()));
    // The record's array then has an anchor that is compacted.
    let tags = [name("items"), PathSegment::Index(0), name("tags")];
    apply(&mut remover, NOW_MS, &tags, Change::Insert(1, vec![json!("gone")]));
    apply(&mut remover, NOW_MS, &[&tags[..], &[PathSegment::Index(1)]].concat(), Change::Remove);
    remover.hub.compact(&mut remover.author, NOW_MS, Horizon::Now).unwrap();
    remover.store(Part::Snapshot);
    let mut editor = loaded(&remover.parts);
    apply(&mut editor, NOW_MS + 2, &[name("items"), PathSegment::Index(0), name("title")], Change::Set(json!("Write")));
    remove(&mut remover);
    (remover, editor.parts.remove(1))
}

fn remove_first(node: &mut Node) {
    apply(node, NOW_MS + 1, &[name("items"), PathSegment::Index(0)], Change::Remove);
}

/// Returns the record that a fresh node lists, given the remover's snapshot and the editor's part.
fn listed(remover: &Node, edit: &[u8]) -> Value {
    let mut conflicts = loaded(&[remover.hub.snapshot(), edit.to_vec()]).hub.all_conflicts();
    assert_eq!(conflicts.len(), 1, "{conflicts:?}");
    conflicts.remove(0).values.remove(1)
}

fn edited_record() -> Value {
    let mut whole = record(0);
    whole["title"] = json!("Write");
    whole
}

#[test]
fn snapshot_keeps_a_record_however_it_was_removed() {
    let ways: [fn(&mut Node); 7] = [
        remove_first,
        |node| apply(node, NOW_MS + 1, &[name("items")], Change::Remove),
        |node| apply(node, NOW_MS + 1, &[], Change::Set(json!({"items": [record(2)]}))),
        |node| {
            let [from, to] = [name("items"), name("done")].map(|array| [array, PathSegment::Index(0)]);
            apply(node, NOW_MS + 1, &to[..1], Change::Set(json!([])));
            node.hub.edit(&mut node.author, NOW_MS + 1, |root| root.move_value(&from, &to)).unwrap();
            apply(node, NOW_MS + 1, &to, Change::Remove);
        },
        |node| {
            let change = |root: &mut crdt::Edit<'_, crdt::Json>| {
                root.key("items").array().remove(0)?;
                root.move_value(&[name("items")], &[name("done")])
            };
            node.hub.edit(&mut node.author, NOW_MS + 1, change).unwrap();
        },
        |node| {
            let mut phone = device(1);
            node.sync(&mut phone);
            phone.edit(|root| root.key("items").array().remove(0)).unwrap();
            node.sync(&mut phone);
        },
        |node| {
            let mut other = loaded(&node.parts);
            remove_first(&mut other);
            node.hub.import(&other.hub.export(&Lives::new())).unwrap();
        },
    ];
    for (way, remove) in ways.into_iter().enumerate() {
        let (remover, edit) = remover_and_edit(remove);
        assert_eq!(listed(&remover, &edit), edited_record(), "way {way}");
    }
}

#[test]
fn record_that_a_repair_takes_along_a_move_is_not_kept_as_removed() {
    let shift = |node: &mut Node, from: &[PathSegment], to: &[PathSegment]| {
        let part = node.hub.edit(&mut node.author, NOW_MS + 1, |root| root.move_value(from, to)).unwrap();
        node.store(part);
    };
    let [first, second] = [0, 1].map(|at| vec![name("items"), PathSegment::Index(at)]);
    let mut mover = Node::default();
    apply(&mut mover, NOW_MS, &[], Change::Set(json!({"items": [{"id": 1, "kids": []}, {"id": 2}]})));
    let mut editor = loaded(&mover.parts);
    shift(&mut mover, &first, &[name("pinned")]);
    shift(&mut editor, &second, &[&first[..], &[name("kids"), PathSegment::Index(0)]].concat());
    mover.parts.push(editor.parts[1].clone());
    mover.load();
    let repair = mover.hub.repair(&mut mover.author, NOW_MS + 2).unwrap();
    mover.store(repair);

    let restarted = loaded(&mover.parts);
    apply(&mut editor, NOW_MS + 3, &[first, vec![name("title")]].concat(), Change::Set(json!("Call")));
    let node = loaded(&[restarted.hub.snapshot(), editor.parts.pop().unwrap()]);
    assert_eq!(node.hub.json().to_value()["pinned"], json!({"id": 1, "kids": [{"id": 2}], "title": "Call"}));
    assert!(!restarted.hub.has_removed_records());
}

#[test]
fn recalled_record_does_not_replace_a_listed_edit_that_it_lacks() {
    let member = |inner: &str| [name("members"), name("1"), name(inner)];
    let mut remover = Node::default();
    apply(&mut remover, NOW_MS, &[], Change::Set(document()));
    let mut editors = [(); 2].map(|()| loaded(&remover.parts));
    apply(&mut remover, NOW_MS + 1, &member("")[..2], Change::Remove);
    for (editor, word) in editors.iter_mut().zip(["early", "late"]) {
        apply(editor, NOW_MS + 2, &member(word), Change::Set(json!(true)));
        remover = loaded(&[remover.hub.snapshot(), editor.parts.pop().unwrap()]);
        remover.hub.repair(&mut remover.author, NOW_MS + 3).unwrap();
    }
    let conflict = remover.hub.all_conflicts().remove(0);
    for word in ["early", "late"] {
        assert!(conflict.values.iter().any(|it| it[word] == true && it["title"] == "Call"), "{word}: {conflict:?}");
    }
}

#[test]
fn removed_record_is_stored_until_it_has_aged_or_all_is_compacted_and_is_never_sent() {
    let has_record = |bytes: &[u8]| bytes.windows(6).any(|it| it == b"secret");
    let remove = |node: &mut Node| {
        let member = [name("items"), PathSegment::Index(0), name("note")];
        apply(node, NOW_MS + 1, &member, Change::Set(json!("secret")));
        remove_first(node);
    };
    let (remover, edit) = remover_and_edit(remove);
    let mut node = loaded(&[remover.hub.snapshot()]);
    assert!(has_record(&node.hub.snapshot()) && !has_record(&node.hub.export(&Lives::new())));
    let mut reader = device(1);
    node.sync(&mut reader);
    assert!(!format!("{:?}", *reader).contains("secret"));

    let mark = node.hub.mark();
    node.hub.compact(&mut node.author, NOW_MS, Horizon::Mark(&mark)).unwrap();
    node.hub.age_removed_records();
    assert_eq!(listed(&node, &edit)["note"], "secret");
    remove_first(&mut node);
    node.hub.age_removed_records();
    assert!(node.hub.has_removed_records() && !has_record(&node.hub.snapshot()));
    assert_eq!(listed(&node, &edit), json!({"title": "Write"}));

    let (mut node, _) = remover_and_edit(remove);
    node.hub.compact(&mut node.author, NOW_MS, Horizon::Now).unwrap();
    assert!(!node.hub.has_removed_records() && !has_record(&node.hub.snapshot()));
}

#[test]
fn edit_of_a_later_value_of_a_member_does_not_list_its_removed_record() {
    let mut remover = Node::default();
    apply(&mut remover, NOW_MS, &[], Change::Set(json!({"one": {"id": 1, "note": "secret"}})));
    apply(&mut remover, NOW_MS, &[name("one")], Change::Remove);
    apply(&mut remover, NOW_MS, &[name("one")], Change::Set(json!({"n": 1})));
    let mut editor = loaded(&remover.parts);
    apply(&mut editor, NOW_MS + 2, &[name("one"), name("n")], Change::Set(json!(2)));
    apply(&mut remover, NOW_MS + 1, &[name("one")], Change::Remove);
    let node = loaded(&[remover.hub.snapshot(), editor.parts.pop().unwrap()]);
    let conflict = node.hub.all_conflicts().remove(0);
    assert_eq!((conflict.kind, &conflict.values[0]), (ConflictKind::RemovedMember, &json!({"n": 2})));
}

#[test]
fn damaged_removed_records_are_an_error_or_harmless() {
    let (mut remover, edit) = remover_and_edit(remove_first);
    let snapshot = remover.hub.snapshot();
    remover.hub.forget_removed_records();
    // The state has a length of two bytes before it, and an empty version after it.
    let first_record_byte = remover.hub.snapshot().len() + 3;
    let random = &mut Rng::with_seed(1);
    let mut damaged: Vec<Vec<u8>> = Vec::new();
    for at in first_record_byte..snapshot.len() {
        damaged.push(snapshot[..at].to_vec());
        damaged.push([&snapshot[..at], &[snapshot[at] ^ (1 << random.u8(..8))], &snapshot[at + 1..]].concat());
    }
    for part in damaged {
        let mut node = Node::default();
        if node.hub.load(&[&part, &edit]).is_ok() {
            assert_eq!(node.hub.json().to_value(), remover.hub.json().to_value());
        }
    }
    // Each level has no record, and one member with an empty name.
    let endless = [&snapshot[..first_record_byte], &[0, 1, 0, 0].repeat(100_000)].concat();
    assert!(Node::default().hub.load(&[&endless]).is_err());
}

#[test]
fn resolving_a_conflict_that_is_not_there_fails() {
    let mut node = Node::default();
    apply(&mut node, NOW_MS, &[], Change::Set(document()));
    let resolve = Change::Resolve("0123456789abcdef".into(), 1);
    assert_eq!(node.hub.edit(&mut node.author, NOW_MS, |root| resolve.apply(&[], root)), Err(crdt::Error::Stale));
}
