//! What a set makes of records, arrays of scalars and texts beside a concurrent edit, and how its conflicts are resolved.

use crdt::prelude::*;
use serde_json::{Value, json};

use super::{Doc, merged, pair, path, set};

fn invoices(numbers: &str) -> Value {
    numbers.chars().map(|number| json!({"number": number.to_string(), "currency": "EUR", "paid": false})).collect()
}

fn resolve_first(docs: &mut [Doc; 2], choice: usize) -> Value {
    let id = docs[0].all_conflicts().remove(0).id;
    // Both choose the same at once.
    docs.iter_mut().for_each(|doc| assert!(doc.edit(|root| root.resolve(&id, choice)).unwrap()));
    let (value, conflicts) = merged(docs);
    assert!(conflicts.is_empty() && !docs[0].edit(|root| root.resolve(&id, choice)).unwrap(), "{conflicts:?}");
    value
}

#[test]
fn edit_of_a_record_that_a_set_drops_is_listed_with_the_whole_record() {
    for (after, choice) in [("BC", 0), ("BC", 1), ("CB", 1)] {
        let mut docs = pair(json!({"invoices": invoices("AB")}));
        set(&mut docs[0], "invoices", invoices(after));
        set(&mut docs[1], "invoices.0.paid", true);
        assert_eq!(merged(&mut docs), (json!({"invoices": invoices(after)}), vec!["removed-element"]));
        let (paid, mut expected) = (json!({"number": "A", "currency": "EUR", "paid": true}), invoices(after));
        assert_eq!(docs[0].all_conflicts()[0].values, [Value::Null, paid.clone()]);
        let value = resolve_first(&mut docs, choice);
        expected.as_array_mut().unwrap().extend((choice == 1).then_some(paid));
        let [value, expected] = [&value["invoices"], &expected].map(|array| array.as_array().unwrap());
        assert!(value.len() == expected.len() && expected.iter().all(|it| value.contains(it)), "{value:?}");
    }
}

#[test]
fn pairing_that_is_a_guess_is_listed_only_beside_an_edit() {
    let mut docs = pair(json!({"invoices": invoices("A"), "n": 0}));
    set(&mut docs[0], "invoices", invoices("C"));
    set(&mut docs[1], "n", 1);
    assert!(merged(&mut docs).1.is_empty());
    set(&mut docs[0], "invoices", invoices("D"));
    set(&mut docs[1], "invoices.0.paid", true);
    assert_eq!(merged(&mut docs).1, ["record"]);
    assert_eq!(resolve_first(&mut docs, 1)["invoices"], json!([{"number": "C", "currency": "EUR", "paid": true}]));
}

#[test]
fn record_that_is_changed_in_place_keeps_its_identity() {
    let record = |name: &str, status: &str, cents: u32| json!({"name": name, "status": status, "cents": cents});
    let mut docs = pair(json!([record("a", "open", 1), record("b", "open", 2)]));
    docs[0].edit(|root| root.set(json!([record("a", "closed", 7), record("b", "open", 2)]))).unwrap();
    set(&mut docs[1], "0.note", "hi");
    let (value, conflicts) = merged(&mut docs);
    assert_eq!((&value[0], conflicts), (&json!({"name": "a", "status": "closed", "cents": 7, "note": "hi"}), vec![]));
}

#[test]
fn member_that_gets_a_record_with_another_id_lists_an_edit_of_the_former() {
    let mut docs = pair(json!({"current": {"id": 1}}));
    set(&mut docs[0], "current", json!({"id": 2}));
    set(&mut docs[1], "current.paid", true);
    assert_eq!(merged(&mut docs).1, ["record"]);
}

#[test]
fn removed_scalar_stays_removed_whatever_a_concurrent_set_does() {
    for (after, expected) in [(json!(["a", "b", "c"]), json!(["a", "c"])), (json!(["c", "b"]), json!(["c"]))] {
        let mut docs = pair(json!({"names": ["a", "b"]}));
        set(&mut docs[0], "names", after);
        docs[1].edit(|root| root.remove_at(&path("names.1"))).unwrap();
        assert_eq!(merged(&mut docs), (json!({"names": expected}), vec![]));
    }
}

#[test]
fn concurrent_replacements_of_scalars_are_siblings() {
    let mut docs = pair(json!({"at": [1, 2]}));
    set(&mut docs[0], "at", json!([1, 3]));
    set(&mut docs[1], "at", json!([4, 2]));
    assert_eq!(merged(&mut docs).1, ["siblings"]);
    let siblings = docs[0].key("at").unwrap().conflicts();
    assert!(siblings.contains(&json!([1, 3])) && siblings.contains(&json!([4, 2])), "{siblings:?}");
}

fn texts(text: &str) -> [Doc; 2] {
    let mut docs = pair(json!({}));
    docs[0].edit(|root| root.key("t").set_text(text)).unwrap();
    merged(&mut docs);
    docs
}

#[test]
fn equal_sets_of_a_text_count_once_and_others_merge_by_words() {
    for (start, [one, other], expected) in [
        ("Pay 100 EUR", ["Pay 150 EUR"; 2], "Pay 150 EUR"),
        ("Pay 100", ["Pay 100 EUR"; 2], "Pay 100 EUR"),
        ("Pay 100 EUR today", ["Pay 150 EUR today", "Pay 100 USD today"], "Pay 150 USD today"),
        ("今天我们去公园散步", ["明天我们去公园散步", "今天我们去公园跑步"], "明天我们去公园跑步"),
    ] {
        let mut docs = texts(start);
        set(&mut docs[0], "t", one);
        set(&mut docs[1], "t", other);
        assert_eq!(merged(&mut docs), (json!({"t": expected}), vec![]));
    }
}

#[test]
fn overlapping_sets_of_a_text_are_a_conflict_between_what_each_wrote() {
    let mut docs = texts("Meet at 10:00 today");
    set(&mut docs[0], "t", "Meet at 11:00 today");
    set(&mut docs[1], "t", "Meet at 14:00 today");
    assert_eq!(merged(&mut docs).1, ["text"]);
    let values = docs[0].all_conflicts().remove(0).values;
    assert!(values.contains(&json!("Meet at 11:00 today")) && values.contains(&json!("Meet at 14:00 today")));
    assert_eq!(resolve_first(&mut docs, 1)["t"], values[1]);
    assert!(docs[0].key("t").unwrap().is_text());
}

#[test]
fn typing_keeps_its_place_beside_a_set_and_is_listed_inside_a_replaced_word() {
    for (start, whole, (index, typed), expected) in [
        ("one two three", "one 2 three", (4, "and "), Some("one and 2 three")),
        ("one two three", "one 2 three", (7, " and"), Some("one 2 and three")),
        ("今天我们去公园散步", "明天我们去公园跑步", (5, "中央"), Some("明天我们去中央公园跑步")),
        ("Pay 100 EUR", "Pay 150 EUR", (7, "0"), None),
    ] {
        let mut docs = texts(start);
        set(&mut docs[0], "t", whole);
        docs[1].edit(|root| root.key("t").text().insert(index, typed)).unwrap();
        let (own, (value, conflicts)) = (docs[1].to_value(), merged(&mut docs));
        match expected {
            Some(expected) => assert_eq!((value, conflicts), (json!({"t": expected}), vec![])),
            None => assert_eq!(resolve_first(&mut docs, 1), own),
        }
    }
}

#[test]
fn emptying_what_has_survived_a_removal_keeps_its_key() {
    let mut docs = texts("old");
    docs[0].edit(|root| root.remove("t")).and(docs[1].edit(|root| root.key("t").text().push("x"))).unwrap();
    assert_eq!(merged(&mut docs).1, ["removed-member"]);
    docs[1].edit(|root| root.key("t").text().remove(0..1)).unwrap();
    assert_eq!(merged(&mut docs), (json!({"t": ""}), vec![]));
}

#[test]
fn set_of_one_of_the_values_of_an_array_resolves_its_removed_elements() {
    for choice in 0..2 {
        let mut docs = pair(json!({"invoices": invoices("AB")}));
        docs[0].edit(|root| root.remove_at(&path("invoices.0"))).unwrap();
        set(&mut docs[1], "invoices.0.paid", true);
        merged(&mut docs);
        let value = docs[0].key("invoices").unwrap().conflicts().remove(choice);
        set(&mut docs[0], "invoices", value.clone());
        assert_eq!(merged(&mut docs), (json!({"invoices": value}), vec![]));
        assert_eq!(value[0]["paid"], choice == 1);
    }
}

#[test]
fn undo_leaves_a_record_whole_in_which_another_has_written() {
    for place in ["todos.0", "pinned"] {
        let (mut docs, record) = (pair(json!({"todos": []})), json!({"id": 1, "title": "milk"}));
        match place {
            "pinned" => set(&mut docs[0], place, record),
            _ => docs[0].edit(|root| root.key("todos").array().push()?.set(record)).unwrap(),
        }
        merged(&mut docs);
        set(&mut docs[1], &format!("{place}.done"), true);
        merged(&mut docs);
        docs[0].undo().unwrap();
        assert_eq!(docs[0].at(&path(place)).unwrap().to_value(), json!({"id": 1, "title": "milk", "done": true}));
    }
}

#[test]
fn typed_list_lists_edits_of_removed_elements_until_they_are_resolved() {
    let [mut a, mut b] = [(); 2].map(|()| Durable::<List<Counter>, _>::in_memory());
    a.edit(|list| list.push()?.add(1).and(list.push()?.add(1))).unwrap();
    sync(&mut a, &mut b).unwrap();
    a.edit(|list| list.clear()).and(b.edit(|list| list.at(0)?.add(5).and(list.at(1)?.add(7)))).unwrap();
    sync(&mut a, &mut b).unwrap();
    a.compact(&[b.state().digest()]).unwrap();
    let (elements, values): (Vec<_>, Vec<_>) = a.conflicts().map(|(element, it)| (element, it.value())).unzip();
    assert_eq!(values, [5, 7]);
    assert!(
        a.edit(|list| Ok(list.dismiss(&elements[0])? && list.restore(&elements[1])? && !list.restore(&elements[0])?))
            .unwrap()
    );
    sync(&mut a, &mut b).unwrap();
    assert_eq!((b.iter().map(Counter::value).collect::<Vec<_>>(), b.conflicts().count()), (vec![7], 0));
}

#[test]
fn sets_of_a_text_do_not_mix_numbers_or_emoji() {
    for [old, one, other] in [["10.50", "12.50", "10.75"], ["1,000", "2,000", "1,500"], ["🇩🇪", "🇩🇰", "🇸🇪"]]
    {
        let sentence = |word: &str| format!("the answer is {word} for now");
        let mut docs = pair(json!({}));
        docs[0].edit(|root| root.key("t").set_text(&sentence(old))).unwrap();
        merged(&mut docs);
        set(&mut docs[0], "t", sentence(one));
        set(&mut docs[1], "t", sentence(other));
        let (value, conflicts) = merged(&mut docs);
        assert!([one, other].map(sentence).contains(&value["t"].as_str().unwrap().to_owned()), "{value}");
        assert_eq!(conflicts, ["text"]);
        // A resolution does not erase what its author has not seen.
        let id = docs[0].all_conflicts().remove(0).id;
        docs[0].edit(|root| root.key("t").text().insert(0, "URGENT ")).unwrap();
        assert!(!docs[0].edit(|root| root.restore(&id)).unwrap());
    }
}

#[test]
fn equal_conflicts_in_the_records_of_two_writers_have_different_ids() {
    let [mut a, mut b] = pair(json!([]));
    let mut c = Doc::in_memory();
    sync(&mut a, &mut c).unwrap();
    for doc in [&mut b, &mut c] {
        doc.edit(|root| root.array().push()?.set(json!({"n": 0}))).unwrap();
        sync(&mut a, doc).unwrap();
    }
    sync(&mut a, &mut b).unwrap();
    let mut docs = [a, b];
    for (doc, n) in docs.iter_mut().zip(1..) {
        doc.edit(|root| (0..2).try_for_each(|at| root.index(at)?.key("n").set(n))).unwrap();
    }
    assert_eq!(merged(&mut docs).1, ["siblings"; 2]);
    assert_ne!(docs[0].all_conflicts()[0].id, docs[0].all_conflicts()[1].id);
}

#[test]
fn edit_goes_on_in_an_array_that_it_has_replaced_beside_a_removed_element() {
    let mut docs = pair(json!({"todo": [{"id": 1, "title": "shop", "tags": [{"id": 2}, 1, 2]}], "done": []}));
    docs[0].edit(|root| root.at(&path("todo.0.tags"), |tags| tags.array().remove(0))).unwrap();
    set(&mut docs[1], "todo.0.tags.0.name", "urgent");
    assert_eq!(merged(&mut docs).1, ["removed-element"]);

    let replace = |tags: &mut Edit<'_, Json>| {
        tags.array().remove(0)?;
        tags.set(json!([3, 4]))?;
        assert_eq!(tags.array().len(), 2);
        tags.array().remove(1)
    };
    docs[0].edit(|root| root.at(&path("todo.0.tags"), replace)).unwrap();
    let (value, conflicts) = merged(&mut docs);
    assert_eq!((&value["todo"][0]["tags"], conflicts), (&json!([3]), vec!["removed-element"]));

    let move_and_replace = |root: &mut Edit<'_, Json>| {
        root.move_value(&path("todo.0"), &path("done.0"))?;
        root.at(&path("done.0.tags"), |tags| tags.set(json!([5, 6])))
    };
    docs[0].edit(move_and_replace).unwrap();
    let (value, conflicts) = merged(&mut docs);
    assert_eq!((&value["done"][0]["tags"], conflicts), (&json!([5, 6]), vec!["removed-element"]));
}
