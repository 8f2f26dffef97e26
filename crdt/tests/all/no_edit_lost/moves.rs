//! Records that move between arrays and objects.

use crdt::hub::{Author, Horizon, Hub};
use crdt::prelude::*;
use serde_json::{Value, json};

use super::{Doc, merged, pair, path, set};

fn board() -> [Doc; 2] {
    let mut docs = pair(
        json!({"todo": [{"id": 1, "tags": ["a", "b"], "kids": []}, {"id": 2, "kids": []}], "done": [], "later": []}),
    );
    docs[0]
        .edit(|root| root.at(&path("todo.0"), |it| it.key("notes").set_text("call").and(it.key("votes").add(5))))
        .unwrap();
    merged(&mut docs);
    docs
}

fn shift(doc: &mut Doc, from: &str, to: &str) {
    doc.edit(|root| root.move_value(&path(from), &path(to))).unwrap();
}

/// Types into the first card, removes a tag and adds a vote.
fn edit_card(doc: &mut Doc, place: &str) {
    let edit = |card: &mut Edit<'_, Json>| {
        card.key("notes").text().push(" the bank")?;
        card.key("tags").array().remove(0).and(card.key("votes").add(1))
    };
    doc.edit(|root| root.at(&path(place), edit)).unwrap();
}

fn edited_card() -> Value {
    json!({"id": 1, "tags": ["b"], "kids": [], "notes": "call the bank", "votes": 6})
}

#[test]
fn concurrent_edits_follow_a_record_that_an_edit_or_a_set_moves() {
    for (to, is_set) in
        [("done.0", false), ("pinned", false), ("todo.#2.kids.0", false), ("done.0", true), ("pinned", true)]
    {
        let mut docs = board();
        let mut whole = docs[0].to_value();
        let card = whole["todo"].as_array_mut().unwrap().remove(0);
        if to == "pinned" {
            whole["pinned"] = card
        } else {
            whole["done"] = json!([card])
        }
        if is_set {
            docs[0].edit(|root| root.set(whole)).unwrap()
        } else {
            shift(&mut docs[0], "todo.#1", to)
        }
        edit_card(&mut docs[1], "todo.0");
        let (value, conflicts) = merged(&mut docs);
        assert_eq!((docs[1].at(&path(to)).map(Json::to_value), conflicts), (Some(edited_card()), vec![]), "{to}");
        assert_eq!(value["todo"].as_array().map(Vec::len), Some(1));
        assert!(docs[1].at(&path(&format!("{to}.notes"))).unwrap().is_text());
    }
}

#[test]
fn later_steps_of_an_edit_see_the_record_at_its_new_place() {
    let mut docs = board();
    let edit = |root: &mut Edit<'_, Json>| {
        root.move_value(&path("todo.0"), &path("done.0"))?;
        root.at(&path("done.#1.notes"), |notes| notes.text().insert(2, "-"))?;
        root.remove_at(&path("done.0.tags.1"))?;
        root.move_value(&path("done.0"), &path("later.0"))
    };
    docs[0].edit(edit).unwrap();
    assert_eq!(
        merged(&mut docs).0["later"],
        json!([{"id": 1, "tags": ["a"], "kids": [], "notes": "ca-ll", "votes": 5}])
    );
}

#[test]
fn record_that_is_moved_twice_is_in_one_place_and_the_other_can_be_restored() {
    let mut docs = board();
    shift(&mut docs[0], "todo.0", "done.0");
    edit_card(&mut docs[0], "done.0");
    shift(&mut docs[1], "todo.0", "later.0");
    let (value, conflicts) = merged(&mut docs);
    let (shown, lost) = if value["done"] == json!([]) { ("later", "done") } else { ("done", "later") };
    assert_eq!((&value[shown], &value[lost], conflicts), (&json!([edited_card()]), &json!([]), vec!["move"]));
    let conflict = docs[0].all_conflicts().remove(0);
    assert_eq!(conflict.values, [format!("/{shown}"), format!("/{lost}")]);
    docs[0].edit(|root| root.restore(&conflict.id)).unwrap();
    let (value, conflicts) = merged(&mut docs);
    assert_eq!((&value[lost], &value[shown], conflicts), (&json!([edited_card()]), &json!([]), vec![]));
}

#[test]
fn equal_moves_are_no_conflict() {
    for to in ["done.0", "pinned"] {
        let mut docs = board();
        docs.iter_mut().for_each(|doc| shift(doc, "todo.0", to));
        let expected = docs[0].to_value();
        assert_eq!(merged(&mut docs), (expected, vec![]));
    }
}

#[test]
fn moved_element_that_a_user_has_cleared_stays() {
    let mut docs = board();
    shift(&mut docs[0], "todo.0", "done.0");
    docs[0].edit(|root| root.at(&path("done.0"), |card| card.clear())).unwrap();
    merged(&mut docs);
    // Concurrent moves of the other card need a repair.
    docs.iter_mut().for_each(|doc| shift(doc, "todo.0", "later.0"));
    assert_eq!(merged(&mut docs).0["done"], json!([null]));
}

#[test]
fn move_that_closes_a_cycle_or_takes_a_taken_member_is_undone() {
    for [first, second] in [["todo.#2.kids.0", "todo.#1.kids.0"], ["pinned", "pinned"]] {
        let mut docs = board();
        shift(&mut docs[0], "todo.#1", first);
        shift(&mut docs[1], "todo.#2", second);
        let alone = docs.each_ref().map(|doc| doc.to_value());
        let (value, conflicts) = merged(&mut docs);
        assert!(alone.contains(&value) && conflicts == ["move"], "{value} {conflicts:?}");
    }
}

#[test]
fn record_that_is_removed_while_it_moves_is_a_conflict() {
    let mut docs = board();
    let card = docs[0].to_value()["todo"][0].clone();
    shift(&mut docs[0], "todo.0", "done.0");
    docs[1].edit(|root| root.remove_at(&path("todo.#1"))).unwrap();
    let (value, conflicts) = merged(&mut docs);
    assert_eq!((&value["done"], conflicts), (&json!([]), vec!["removed-element"]));
    assert_eq!(docs[0].all_conflicts()[0].values[1], card);
}

#[test]
fn undo_moves_a_record_back_with_the_edits_of_others() {
    let mut docs = board();
    shift(&mut docs[0], "todo.0", "done.0");
    merged(&mut docs);
    edit_card(&mut docs[1], "done.0");
    merged(&mut docs);
    docs[0].undo().unwrap();
    let (value, conflicts) = merged(&mut docs);
    assert_eq!((&value["todo"][0], &value["done"], conflicts), (&edited_card(), &json!([]), vec![]));
    docs[0].redo().unwrap();
    assert_eq!(merged(&mut docs).0["done"], json!([edited_card()]));
}

#[test]
fn reordering_shows_after_two_replicas_have_undone_the_removal_of_an_array() {
    for seed in 0..8 {
        let mut environment = super::Environment::new(seed);
        let mut docs = [(); 2].map(|()| environment.empty_peer(&crdt::Memory::default()));
        set(&mut docs[0], "list", json!([1, 2, 3]));
        merged(&mut docs);
        for doc in &mut docs {
            doc.edit(|root| root.remove("list")).unwrap();
            doc.undo().unwrap();
        }
        shift(&mut docs[0], "list.0", "list.3");
        assert_eq!(merged(&mut docs), (json!({"list": [2, 3, 1]}), vec![]), "seed {seed}");
    }
}

#[test]
fn records_of_different_kinds_with_one_id_do_not_move() {
    let mut docs = pair(json!({"users": [{"id": 1, "name": "Ann"}], "posts": []}));
    docs[0].edit(|root| root.set(json!({"users": [], "posts": [{"id": 1, "title": "Hi"}]}))).unwrap();
    set(&mut docs[1], "users.0.age", 30);
    assert_eq!(merged(&mut docs), (json!({"users": [], "posts": [{"id": 1, "title": "Hi"}]}), vec!["removed-element"]));
}

#[test]
fn impossible_move_changes_nothing() {
    let [mut doc, _] = board();
    let before = doc.to_value();
    for (from, to) in [("todo", "todo.0.kids.0"), ("todo.#9", "done.0"), ("nothing", "done.0"), ("todo.0", "done.1")] {
        assert!(doc.edit(|root| Ok(root.move_value(&path(from), &path(to)).is_err())).is_err(), "{from}");
    }
    assert_eq!(doc.to_value(), before);
}

#[test]
#[ignore = "long: many steps"]
fn moves_and_conflicts_leave_nothing_behind_the_horizon() {
    let size_after = |rounds: u32| {
        let (mut docs, mut hub, mut author) =
            (pair(json!({"a": [{"id": 0, "n": "x"}], "b": []})), Hub::default(), Author::default());
        for round in 1..=rounds {
            shift(&mut docs[0], "a.0", "b.0");
            shift(&mut docs[0], "b.0", "a.0");
            docs[0].edit(|root| root.key("b").array().push()?.set(json!({"id": round}))).unwrap();
            merged(&mut docs);
            set(&mut docs[0], "b.0.n", round);
            docs[1].edit(|root| root.remove_at(&path("b.0"))).unwrap();
            assert_eq!(merged(&mut docs).1.len(), round as usize);
        }
        let snapshot = [&[0, 0][..], &docs[0].state().to_bytes()].concat();
        hub.import(&snapshot).unwrap();
        hub.compact_early(&mut author, 1, Horizon::Now, true).unwrap();
        assert_eq!(hub.all_conflicts().len(), rounds as usize);
        hub.compact(&mut author, 1, Horizon::Now).unwrap();
        hub.rewrite_sequences(&mut author, 1).and(hub.compact(&mut author, 1, Horizon::Now)).unwrap();
        assert_eq!((hub.json().to_value(), hub.all_conflicts()), (docs[0].to_value(), vec![]));
        hub.export(&Default::default()).len()
    };
    let (few, many) = (size_after(20), size_after(60));
    assert!(many < few + 100, "{few} and {many} bytes");
}

#[derive(Clone, Debug, Default, PartialEq, Crdt)]
struct Project {
    boards: Map<u8, List<Json>>,
    unknown: Unknown,
}

#[test]
fn edits_follow_a_move_in_json_that_is_part_of_another_type() {
    let [mut a, mut b] = [(); 2].map(|()| Durable::<Project, _>::in_memory());
    let start = json!({"todo": [{"id": 1, "tags": ["a", "b"]}], "done": []});
    a.edit(|it| (0..2).try_for_each(|key| it.boards().at(key).push()?.set(start.clone()))).unwrap();
    sync(&mut a, &mut b).unwrap();
    for key in 0..2 {
        a.edit(|it| it.boards().at(key).at(0)?.move_value(&path("todo.0"), &path("done.0"))).unwrap();
        b.edit(|it| it.boards().at(key).at(0)?.at(&path("todo.0.tags.0"), |tag| tag.set(key))).unwrap();
    }
    sync(&mut a, &mut b).unwrap();
    for (key, boards) in a.boards.iter() {
        assert_eq!(boards.get(0).unwrap().to_value(), json!({"todo": [], "done": [{"id": 1, "tags": [key, "b"]}]}));
    }
}

#[test]
fn record_with_the_id_and_the_members_of_another_kind_does_not_get_its_edits() {
    let mut docs = pair(json!({"users": [{"id": 1, "name": "Ann"}], "teams": []}));
    docs[0].edit(|root| root.set(json!({"users": [], "teams": [{"id": 1, "name": "Sales"}]}))).unwrap();
    set(&mut docs[1], "users.0.email", "ann@example.com");
    let (value, conflicts) = merged(&mut docs);
    assert_eq!((&value["teams"], conflicts), (&json!([{"id": 1, "name": "Sales"}]), vec!["removed-element"]));
}

#[test]
fn undo_finds_edits_in_a_record_that_another_has_moved() {
    for (is_concurrent, to) in [(true, "done.0"), (false, "done.0"), (true, "pinned"), (false, "pinned")] {
        let mut docs = board();
        set(&mut docs[1], "title", "mine");
        let card = docs[1].to_value()["todo"][0].clone();
        edit_card(&mut docs[1], "todo.0");
        if !is_concurrent {
            merged(&mut docs);
        }
        shift(&mut docs[0], "todo.0", to);
        merged(&mut docs);
        shift(&mut docs[0], to, "later.0");
        merged(&mut docs);
        assert!(docs[1].undo().unwrap());
        let (value, conflicts) = merged(&mut docs);
        assert_eq!((&value["later"][0], &value["title"], conflicts), (&card, &json!("mine"), vec![]), "{to}");
        assert!(docs[1].redo().unwrap());
        assert_eq!(merged(&mut docs).0["later"][0], edited_card());
    }
}

#[test]
fn repair_of_many_records_takes_few_steps() {
    let cards = Value::from_iter((0..200).map(|id| json!({"id": id, "title": "card"})));
    for after in [json!({"todo": [], "done": cards}), json!({"todo": [], "done": []})] {
        let [mut a, mut b] = [1, 2].map(|id| crdt::Replica::<Json>::new(causal::Minter::once(ActorId(id))));
        b.apply(&a.edit(|root| root.set(json!({"todo": cards, "done": []}))).unwrap()).unwrap();
        let _ = b.edit(|root| (0..200).try_for_each(|at| root.key("todo").index(at)?.key("n").set(1))).unwrap();
        b.apply(&a.edit(|root| root.set(after)).unwrap()).unwrap();
        assert_eq!(b.repair(0).unwrap().len(), 1);
    }
}

#[test]
fn undo_in_a_scope_follows_a_later_move_and_leaves_the_other_edits() {
    let [mut a, _] = pair(json!({"todo": [{"id": 7}], "done": []}));
    a.edit(|doc| doc.at(&path("todo.0.notes"), |notes| notes.set_text("milk"))).unwrap();
    a.in_scope("notes").edit(|doc| doc.at(&path("todo.0.notes"), |notes| notes.text().push(" and eggs"))).unwrap();
    a.edit(|doc| doc.move_value(&path("todo.0"), &path("done.0"))).unwrap();
    set(&mut a, "done.0.owner", "Ann");
    assert!(a.in_scope("notes").undo().unwrap() && !a.in_scope("notes").undo().unwrap());
    assert_eq!(a.to_value(), json!({"todo": [], "done": [{"id": 7, "notes": "milk", "owner": "Ann"}]}));
    assert!(a.in_scope("notes").redo().unwrap());
    assert_eq!(a.to_value()["done"][0]["notes"], "milk and eggs");
}

#[test]
fn restore_of_an_element_in_a_removed_member_leaves_no_conflict() {
    for restorers in [1, 2] {
        let mut docs = pair(json!({"name": "a", "board": {"todo": [{"id": 1, "title": "old"}]}}));
        docs[0].edit(|root| root.remove_at(&path("board"))).unwrap();
        docs[1].edit(|root| root.at(&path("board.todo.0.title"), |title| title.set("new"))).unwrap();
        merged(&mut docs);
        let conflict = docs[0].all_conflicts().remove(0);
        for doc in &mut docs[..restorers] {
            assert!(doc.edit(|root| root.restore(&conflict.id)).unwrap());
        }
        merged(&mut docs);
        assert_eq!(docs[1].to_value(), json!({"name": "a", "board": {"todo": [{"id": 1, "title": "new"}]}}));
        assert_eq!(docs[1].all_conflicts(), []);
        if restorers == 1 {
            docs[0].undo().unwrap();
            assert_eq!(docs[0].to_value(), json!({"name": "a"}));
            assert_eq!(docs[0].all_conflicts()[0].values, conflict.values);
        }
    }
}

/// Returns replicas of a list of three records. The clock of each is ahead of that of the one before it.
fn racing<const N: usize>() -> [Doc; N] {
    let mut docs: [Doc; N] = std::array::from_fn(|at| {
        let mut actors = (1..).map(move |drawn| ActorId(drawn * 16 + at as u64));
        let options =
            crdt::Options::new(move || super::START_MS + 1_000 * at as u64, move || Ok(actors.next().unwrap()));
        Durable::open_with(crdt::Memory::default(), options).unwrap()
    });
    let (first, others) = docs.split_first_mut().unwrap();
    first.edit(|root| root.set(json!({"list": [{"id": 1}, {"id": 2}, {"id": 3}], "done": []}))).unwrap();
    others.iter_mut().for_each(|other| sync(first, other).unwrap());
    docs
}

fn pin(doc: &mut Doc, id: u64) {
    doc.edit(|root| root.move_value(&path(&format!("list.#{id}")), &path("pinned"))).unwrap();
}

#[test]
fn three_records_that_move_to_one_member_stay_apart() {
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let mut docs = racing::<3>();
        docs.iter_mut().zip(1..).for_each(|(doc, id)| pin(doc, id));
        // A node merges all three before it repairs.
        let mut node = crdt::Replica::<Json>::new(causal::Minter::once(ActorId(1)));
        order.into_iter().for_each(|at| node.merge(docs[at].state()).unwrap());
        node.repair(super::START_MS).unwrap();
        let mut list = node.to_value()["list"].as_array().unwrap().clone();
        list.sort_by_key(|it| it["id"].as_u64());
        assert_eq!(
            (&node.to_value()["pinned"], &list[..]),
            (&json!({"id": 3}), &[json!({"id": 1}), json!({"id": 2})][..])
        );
    }
}

#[test]
fn record_that_two_replicas_have_sent_back_leaves_no_empty_element_when_it_moves_or_is_removed() {
    for is_removed in [false, true] {
        let mut docs = racing::<2>();
        docs.iter_mut().zip(1..).for_each(|(doc, id)| pin(doc, id));
        let states = docs.each_ref().map(|doc| doc.state().clone());
        docs[0].merge(&states[1]).and(docs[1].merge(&states[0])).unwrap();
        let record = path("list.#1");
        docs[0]
            .edit(|root| if is_removed { root.remove_at(&record) } else { root.move_value(&record, &path("done.0")) })
            .unwrap();
        let done = if is_removed { json!([]) } else { json!([{"id": 1}]) };
        assert_eq!(merged(&mut docs).0, json!({"list": [{"id": 3}], "pinned": {"id": 2}, "done": done}));
    }
}

#[test]
fn removed_record_stays_removed_although_its_move_to_a_member_loses() {
    let [mut ann, mut bob] = racing();
    pin(&mut ann, 1);
    bob.edit(|root| root.remove_at(&path("list.#1"))).unwrap();
    pin(&mut bob, 2);
    let mut docs = [ann, bob];
    assert_eq!(merged(&mut docs).0, json!({"list": [{"id": 3}], "pinned": {"id": 2}, "done": []}));
    let conflict = docs[0].all_conflicts().remove(0);
    assert_eq!(conflict.values, [json!(null), json!({"id": 1})]);
    docs[0].edit(|root| root.restore(&conflict.id)).unwrap();
    assert!(merged(&mut docs).0["list"].as_array().unwrap().contains(&json!({"id": 1})));
}

#[test]
fn edit_of_a_record_is_listed_if_one_that_it_had_sent_back_replaces_it() {
    let mut docs = racing::<2>();
    docs.iter_mut().zip(1..).for_each(|(doc, id)| pin(doc, id));
    let [ann, bob] = &mut docs;
    ann.merge(bob.state()).unwrap();
    pin(ann, 1);
    bob.edit(|root| root.key("pinned").key("paid").set(true)).unwrap();
    bob.merge(ann.state()).unwrap();
    assert_eq!(merged(&mut docs).1, ["record"]);
    assert_eq!(docs[0].all_conflicts()[0].values[1], json!({"id": 2, "paid": true}));
}

#[test]
fn removed_record_that_another_replica_sends_back_is_listed_until_it_is_restored() {
    let [mut ann, mut bob, mut cleo] = racing();
    pin(&mut ann, 1);
    pin(&mut bob, 2);
    cleo.edit(|root| root.remove_at(&path("list.#1"))).unwrap();
    cleo.merge(ann.state()).unwrap();
    ann.edit(|root| root.key("pinned").key("paid").set(true)).unwrap();
    sync(&mut ann, &mut bob).unwrap();
    let mut docs = [bob, cleo];
    assert_eq!(merged(&mut docs).0["list"], json!([{"id": 3}]));
    let paid = json!({"id": 1, "paid": true});
    let conflict = docs[0].all_conflicts().into_iter().find(|it| it.values.contains(&paid)).unwrap();
    let choice = conflict.values.iter().position(|it| *it == paid).unwrap();
    docs[0].edit(|root| root.resolve(&conflict.id, choice)).unwrap();
    let list = merged(&mut docs).0["list"].take();
    assert!(list.as_array().unwrap().iter().any(|it| it["id"] == 1 && it["paid"] == true), "{list}");
}
