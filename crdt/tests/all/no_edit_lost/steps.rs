//! An edit of several steps does what they do to plain JSON, whatever was merged before. Its undo and redo are exact.

use crdt::prelude::*;
use fastrand::Rng;
use serde_json::{Value, json};

use super::{Doc, Environment, path};

type Path = Vec<PathSegment>;

#[derive(Debug)]
enum Operation {
    Set(Value),
    SetText(String),
    Insert(usize, Value),
    Type(usize, String),
    Add(i64),
    Remove,
    MoveTo(Path),
}

fn all_paths(value: &Value, path: &mut Path, found: &mut Vec<Path>) {
    found.push(path.clone());
    let members = value.as_object().into_iter().flatten().map(|(key, it)| (PathSegment::Name(key.clone()), it));
    let elements = value.as_array().into_iter().flatten().enumerate().map(|(at, it)| (PathSegment::Index(at), it));
    for (segment, inner) in members.chain(elements) {
        path.push(segment);
        all_paths(inner, path, found);
        path.pop();
    }
}

fn place<'v>(value: &'v mut Value, path: &[PathSegment]) -> &'v mut Value {
    path.iter().fold(value, |value, segment| match segment {
        PathSegment::Index(index) => &mut value[*index],
        name => &mut value[name.to_string()],
    })
}

/// Stands for a value that is taken out, so that the indexes of a move's destination stay right.
const GAP: &str = "(gap)";

fn close_gaps(value: &mut Value) {
    match value {
        Value::Array(all) => {
            all.retain(|it| it != GAP);
            all.iter_mut().for_each(close_gaps);
        }
        Value::Object(all) => {
            all.retain(|_, it| it != GAP);
            all.values_mut().for_each(close_gaps);
        }
        _ => {}
    }
}

impl Operation {
    /// Returns an operation that is valid at a path, if it has drawn one.
    fn random(random: &mut Rng, root: &mut Value, path: &Path, paths: &[Path]) -> Option<Self> {
        let number = random.u32(..100_000);
        let value = match random.u8(..3) {
            0 => json!({"id": number, "tags": [1, 2]}),
            _ => json!(number),
        };
        Some(match (random.u8(..12), place(root, path)) {
            (..6, Value::Array(all)) => Self::Insert(random.usize(..=2 * all.len()).min(all.len()), value),
            (..6, Value::String(text)) => {
                Self::Type(random.usize(..=2 * text.len()).min(text.len()), format!("{number} "))
            }
            (..3, Value::Number(_)) => Self::Add(random.i64(1..9)),
            (3..6, Value::Number(_)) => return None,
            (6, _) => Self::Set(value),
            (7, Value::Number(_)) => Self::SetText(format!("{number} ")),
            (8, _) => Self::Remove,
            _ => {
                let mut target = random.choice(paths)?.clone();
                target.push(match place(root, &target) {
                    Value::Array(all) => PathSegment::Index(random.usize(..=all.len())),
                    Value::Object(_) => PathSegment::Name(random.char('a'..='c').into()),
                    _ => return None,
                });
                if target.starts_with(path) {
                    return None;
                }
                Self::MoveTo(target)
            }
        })
    }

    fn apply_to_plain(&self, root: &mut Value, path: &Path) {
        match (self, place(root, path)) {
            (Self::Set(value), old) => *old = value.clone(),
            (Self::SetText(text), old) => *old = json!(text),
            (Self::Insert(index, value), Value::Array(all)) => all.insert(*index, value.clone()),
            (Self::Type(index, typed), Value::String(text)) => text.insert_str(*index, typed),
            (Self::Add(amount), old) => *old = json!(old.as_i64().unwrap() + amount),
            (Self::Remove, old) => *old = json!(GAP),
            (Self::MoveTo(target), old) => {
                let value = std::mem::replace(old, json!(GAP));
                match &target[..] {
                    [array @ .., PathSegment::Index(at)] => {
                        place(root, array).as_array_mut().unwrap().insert(*at, value)
                    }
                    member => *place(root, member) = value,
                }
            }
            _ => unreachable!("it was drawn for this place"),
        }
        close_gaps(root);
    }

    fn apply(&self, root: &mut Edit<'_, Json>, path: &Path) -> Result<(), EditError> {
        match self {
            Self::Set(value) => root.at(path, |it| it.set(value.clone())),
            Self::SetText(text) => root.at(path, |it| it.set_text(text)),
            Self::Insert(index, value) => root.at(path, |it| it.array().insert(*index)?.set(value.clone())),
            Self::Type(index, typed) => root.at(path, |it| it.text().insert(*index, typed)),
            Self::Add(amount) => root.at(path, |it| it.add(*amount)),
            Self::Remove => root.remove_at(path),
            Self::MoveTo(target) => root.move_value(path, target),
        }
    }
}

/// Makes one edit of so many steps, and compares its result. Returns the steps as text.
fn edit(doc: &mut Doc, random: &mut Rng, count: usize, is_allowed: fn(&Operation) -> bool) -> String {
    let before = doc.to_value();
    let mut expected = before.clone();
    let mut steps = Vec::new();
    for _ in 0..20 * count {
        let mut paths = Vec::new();
        all_paths(&expected, &mut Vec::new(), &mut paths);
        paths.retain(|path| path.last().is_none_or(|name| name.to_string() != "id"));
        let Some(path) = random.choice(&paths[1..]).filter(|_| steps.len() < count) else { break };
        if let Some(operation) = Operation::random(random, &mut expected, path, &paths).filter(is_allowed) {
            operation.apply_to_plain(&mut expected, path);
            steps.push((path.clone(), operation));
        }
    }
    let shown = format!("{steps:?} on {before}");
    doc.edit(|root| steps.iter().try_for_each(|(path, operation)| operation.apply(root, path))).expect(&shown);
    assert_shows(doc, &expected, "the edit", &shown);
    shown
}

fn assert_shows(doc: &Doc, expected: &Value, action: &str, steps: &str) {
    let found = doc.to_value();
    assert!(found == *expected, "{action} of {steps}\nshows {found}\n  not {expected}");
}

/// Returns three replicas that have merged concurrent edits of a board.
fn merged_history(seed: u64, random: &mut Rng, is_allowed: fn(&Operation) -> bool) -> [Doc; 3] {
    let mut environment = Environment::new(seed);
    let mut docs = [(); 3].map(|()| environment.empty_peer(&crdt::Memory::default()));
    let board = json!({"a": [{"id": 1, "n": 5, "tags": [{"id": 2}]}], "b": []});
    docs[0].edit(|root| root.set(board).and(root.key("a").index(0)?.key("text").set_text("hi "))).unwrap();
    docs[0].edit(|root| root.key("c").add(1)).unwrap();
    for round in 0..2 + random.usize(..12) {
        let [one, other] = docs.get_disjoint_mut([round % 3, (round + 1) % 3]).unwrap();
        if round >= 2 {
            edit(one, random, 2, is_allowed);
        }
        if round < 2 || random.bool() {
            sync(one, other).unwrap();
        }
    }
    docs
}

fn with_seeds(check: fn(u64)) {
    for seed in seeds::range(1_000) {
        println!("seed {seed}");
        check(seed);
    }
}

fn check_edits(seed: u64) {
    let random = &mut Rng::with_seed(seed);
    let is_insert = |it: &Operation| matches!(it, Operation::Insert(..) | Operation::Type(..));
    let [doc, other, _] = &mut merged_history(seed, random, if seed.is_multiple_of(2) { is_insert } else { |_| true });
    sync(doc, other).unwrap();
    // A move renames all dots, and their names order concurrent inserts.
    let mut expected = doc.to_value();
    if expected.get("a").is_some() {
        let whole = Operation::MoveTo(path("z"));
        whole.apply_to_plain(&mut expected, &path("a"));
        doc.edit(|root| whole.apply(root, &path("a"))).unwrap();
        assert_shows(doc, &expected, "the move", "a");
    }
}

fn check_undo(seed: u64) {
    let random = &mut Rng::with_seed(seed);
    let only_adds = |it: &Operation| matches!(it, Operation::Insert(..) | Operation::Type(..) | Operation::Add(_));
    let [doc, other, _] = &mut merged_history(seed, random, only_adds);
    sync(doc, other).unwrap();
    for count in [1 + seed as usize % 4, 3] {
        let before = doc.to_value();
        let steps = edit(doc, random, count, |_| true);
        let after = doc.to_value();
        // An edit without an effect may leave nothing to undo.
        if after == before {
            continue;
        }
        for (action, expected) in [("the undo", &before), ("the redo", &after), ("the second undo", &before)] {
            if action == "the redo" { doc.redo() } else { doc.undo() }.unwrap();
            assert_shows(doc, expected, action, &steps);
            sync(doc, other).unwrap();
            assert_shows(other, expected, &format!("a peer after {action}"), &steps);
        }
    }
}

fn check_undo_beside_an_edit(seed: u64) {
    let random = &mut Rng::with_seed(seed);
    let [doc, other, _] = &mut merged_history(seed, random, |_| false);
    let steps = edit(doc, random, 3, |it| matches!(it, Operation::MoveTo(_) | Operation::Add(_) | Operation::Remove));
    let syncs = [random.bool(), random.bool()];
    if syncs[0] {
        sync(doc, other).unwrap();
    }
    let mut paths = Vec::new();
    all_paths(&other.to_value(), &mut Vec::new(), &mut paths);
    paths.retain(|path| other.at(path).is_some_and(|it| it.key("id").is_some()));
    let Some(record) = random.choice(paths) else { return };
    let id = other.at(&record).unwrap().key("id").unwrap().to_value();
    other.edit(|root| root.at(&record, |it| it.key("mark").set("written"))).unwrap();
    if syncs[1] {
        sync(doc, other).unwrap();
    }
    doc.undo().unwrap();
    sync(doc, other).unwrap();
    let shown = doc.to_value();
    let card = &shown["a"][0];
    let is_in_place = if id == 1 { card } else { &card["tags"][0] }["mark"] == "written";
    let is_listed = format!("{:?}", doc.all_conflicts()).contains("written");
    assert!(is_in_place || is_listed, "the undo of {steps}, with syncs {syncs:?} and an edit of {id}, shows {shown}");
    assert_shows(other, &shown, "a peer after the undo", &steps);
}

#[test]
fn edit_of_a_peer_follows_the_undo_of_several_steps_or_is_listed() {
    with_seeds(check_undo_beside_an_edit);
}

#[test]
fn paths_by_id_find_the_first_such_record_as_the_edit_has_left_it() {
    seeds::range(200).for_each(check_ids);
}

fn check_ids(seed: u64) {
    let mut random = Rng::with_seed(seed);
    let mut ids: Vec<u8> = (0..20).collect();
    let [mut doc, _] = super::pair(ids.iter().map(|id| json!({"id": id})).collect());
    let steps = |root: &mut Edit<'_, Json>| {
        for _ in 0..60 {
            let id = random.u8(..24);
            let found = root.index_of(&PathSegment::id(id)).ok();
            assert_eq!(found, ids.iter().position(|it| *it == id), "seed {seed}");
            let [at, to] = [(); 2].map(|()| random.usize(..ids.len()));
            match random.u8(..4) {
                0 if ids.len() > 1 => {
                    ids.remove(at);
                    root.array().remove(at)?;
                }
                1 => {
                    ids.insert(at, id);
                    root.array().insert(at)?.set(json!({"id": id}))?;
                }
                2 => {
                    ids[at] = id;
                    root.index(at)?.key("id").set(id)?;
                }
                _ => {
                    let moved = ids.remove(at);
                    ids.insert(to, moved);
                    root.array().move_to(at, to)?;
                }
            }
        }
        Ok(())
    };
    doc.edit(steps).unwrap();
}

#[test]
fn steps_of_an_edit_do_what_they_do_to_plain_json_after_any_merges() {
    with_seeds(check_edits);
}

#[test]
fn undo_and_redo_of_an_edit_with_several_steps_restore_its_values() {
    // A scalar has come back in its place, and then moves.
    check_undo(2_737);
    with_seeds(check_undo);
}

#[test]
fn counter_that_is_removed_while_it_moves_leaves_no_empty_element() {
    let mut docs = super::pair(json!({"list": []}));
    docs[0].edit(|root| root.key("count").add(1)).unwrap();
    super::merged(&mut docs);
    docs[0].edit(|root| root.move_value(&path("count"), &path("list.0"))).unwrap();
    docs[1].edit(|root| root.remove("count")).unwrap();
    assert_eq!(super::merged(&mut docs).0, json!({"list": []}));
}

#[test]
fn empty_element_that_moves_to_a_member_stays_null() {
    let [mut doc, _] = super::pair(json!({"list": []}));
    doc.edit(|root| root.key("list").array().push().map(drop)).unwrap();
    doc.edit(|root| root.move_value(&path("list.0"), &path("member"))).unwrap();
    assert_eq!(doc.to_value(), json!({"list": [], "member": null}));
}
