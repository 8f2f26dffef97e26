//! The check sees each edit as the user has made it. A refusal takes back all of that edit, and only the edits that depend on it.

use std::cell::RefCell;
use std::collections::BTreeSet;

use crdt::hub::{DeviceError, EditClock};

use super::*;

thread_local!(static SEEN: RefCell<Vec<Value>> = const { RefCell::new(Vec::new()) });

fn record(review: &Review) -> Option<Vec<u8>> {
    SEEN.with_borrow_mut(|seen| seen.push(review.changes()));
    check(review)
}

/// Refuses every edit that writes an `X`, or anything under `approved`.
fn no_x(review: &Review) -> Option<Vec<u8>> {
    let is_refused = |it: &Value| it["new"].to_string().contains('X') || it["path"].to_string().contains("approved");
    review.changes().as_array()?.iter().any(is_refused).then(|| review.refuse(&[], "no"))
}

fn type_in(device: &mut Phone, place: &str, text: &str) {
    for character in text.chars() {
        device.edit(|root| root.at(&path(place), |it| it.text().push(&character.to_string()))).unwrap();
    }
}

fn blank() -> (Node, Phone) {
    let (mut node, mut phone) = (Node::default(), device(1));
    set(&mut phone, "", json!({"name": "Ann", "n": 0, "todo": [{"id": 1}, {"id": 2}], "done": [], "vault": []}));
    phone.edit(|root| root.key("notes").set_text("Hello")).unwrap();
    phone.edit(|root| root.at(&path("todo.0.text"), |it| it.set_text("Call"))).unwrap();
    phone.edit(|root| root.key("n").add(1)).unwrap();
    node.sync(&mut phone);
    node.check = Some(no_x);
    (node, phone)
}

#[test]
fn refused_place_takes_back_the_rest_of_its_edit() {
    let (mut node, mut phone) = board();
    node.check = Some(guard_vault);
    let before = phone.to_value();
    phone.edit(|root| root.remove_at(&path("todo.0")).and(root.key("vault").array().push()?.set(card(1)))).unwrap();
    let (value, listed) = outcome(&mut node, &mut phone);
    assert_eq!((value, listed[0].as_array().unwrap().len()), (before, 2));
}

#[test]
fn steps_stay_apart_however_much_is_typed_between_them() {
    for keystrokes in [20, 3_000, 40_000] {
        let (mut node, _) = board();
        let storage = Memory::default();
        let mut phone = device_in(storage.clone(), 2);
        node.sync(&mut phone);
        set(&mut phone, "state", "started");
        type_in(&mut phone, "notes", &"x".repeat(keystrokes));
        set(&mut phone, "state", "fixed");
        let mut phone = device_in(storage, 3);
        assert_eq!(phone.unsent(), keystrokes as u64 + 2);
        node.check = Some(record);
        SEEN.take();
        let (value, _) = outcome(&mut node, &mut phone);
        assert_eq!(value["notes"].as_str().unwrap().len(), 5 + keystrokes);
        let seen = SEEN.take();
        let first = json!([{"path": ["state"], "new": "started"}]);
        let last = json!([{"path": ["state"], "old": "started", "new": "fixed"}]);
        assert_eq!([seen.first(), seen.last()], [Some(&first), Some(&last)]);
        assert!(seen.len() <= 22, "{keystrokes} keystrokes have taken {} checks", seen.len());
    }
}

#[test]
fn edits_after_a_refusal_are_still_checked_one_by_one() {
    let (mut node, mut phone) = board();
    set(&mut phone, "approved", true);
    ["started", "fixed"].into_iter().for_each(|state| set(&mut phone, "state", state));
    node.check = Some(record);
    outcome(&mut node, &mut phone);
    let seen = SEEN.take();
    assert_eq!(Vec::from_iter(seen[seen.len() - 2..].iter().map(|it| &it[0]["new"])), ["started", "fixed"]);
}

#[test]
fn new_record_stays_if_only_its_move_is_refused() {
    let (mut node, mut phone) = board();
    node.check = Some(guard_vault);
    phone.edit(|root| root.key("done").array().push()?.set(json!({"id": 3, "draft": true}))).unwrap();
    phone.edit(|root| root.at(&path("done.0.text"), |it| it.set_text("Call"))).unwrap();
    drag(&mut phone, "done.0", "vault.0");
    type_in(&mut phone, "vault.0.text", " home!");
    phone
        .edit(|root| root.at(&path("vault.0.text"), |it| it.text().remove(9..10).and(it.text().remove(0..1))))
        .unwrap();
    phone.edit(|root| root.remove_at(&path("vault.0.draft"))).unwrap();
    let (value, listed) = outcome(&mut node, &mut phone);
    assert_eq!((&value["done"], listed.as_array().unwrap().len()), (&json!([{"id": 3, "text": "all home"}]), 1));
}

#[test]
fn move_outlasts_a_refused_edit_of_its_record() {
    let (mut node, mut phone) = blank();
    set(&mut phone, "todo.1", json!({"id": 2, "by": "Ann", "due": 1, "size": 1}));
    node.sync(&mut phone);
    let mut other = device(2);
    node.sync(&mut other);
    set(&mut phone, "todo.1", json!({"id": 2, "by": "X", "new": true, "size": 2}));
    drag(&mut phone, "todo.1", "done.0");
    set(&mut phone, "done.0.size", 3);
    drag(&mut phone, "done.0", "vault.0");
    let (value, listed) = outcome(&mut node, &mut phone);
    assert_eq!(value["vault"], json!([{"id": 2, "by": "Ann", "due": 1, "size": 3}]), "{value} {listed}");
    let change = json!({"path": ["vault", 0, "by"], "old": "Ann", "new": "X", "record": 2});
    assert_eq!((&listed[0][0], listed[0].as_array().unwrap().len()), (&change, 3), "{listed}");
    set(&mut other, "todo.1.by", "Bob");
    assert_eq!(outcome(&mut node, &mut other).0["vault"][0]["by"], "Bob");
}

#[test]
fn correction_of_a_refused_value_replaces_the_earlier_one_and_nothing_is_listed() {
    let (mut node, mut phone) = blank();
    ["X", "Bob"].into_iter().for_each(|name| set(&mut phone, "name", name));
    let (value, listed) = outcome(&mut node, &mut phone);
    assert_eq!((&value["name"], listed), (&json!("Bob"), json!([])));
}

#[test]
fn kept_edit_is_still_concurrent_with_what_it_had_not_seen() {
    let (mut node, mut phone) = blank();
    ["X", "Bob"].into_iter().for_each(|name| set(&mut phone, "name", name));
    let mut other = device(2);
    node.sync(&mut other);
    set(&mut other, "name", "Cy");
    node.sync(&mut other);
    node.sync(&mut phone);
    assert_eq!(BTreeSet::from_iter(phone.key("name").unwrap().conflicts().iter().map(Value::to_string)).len(), 2);
    assert!(!phone.key("name").unwrap().conflicts().contains(&json!("Ann")));
}

#[test]
fn later_increments_count_without_the_refused_ones() {
    let (mut node, mut phone) = blank();
    for (amount, name) in [(10, "X"), (100, "Bob"), (1_000, "Cy"), (10_000, "X"), (100_000, "Di")] {
        phone.edit(|root| root.key("n").add(amount).and(root.key(format!("by{amount}")).set(name))).unwrap();
    }
    assert_eq!(outcome(&mut node, &mut phone).0["n"], 101_101);
}

#[test]
fn undo_of_a_refused_edit_goes_with_it() {
    type Change = fn(&mut Edit<'_, Json>) -> Result<(), crdt::Error<ActorId>>;
    let changes: [Change; 4] = [
        |root| root.key("n").add(5),
        |root| root.key("notes").text().remove(0..3),
        |root| root.remove_at(&path("todo.0")),
        |root| root.move_value(&path("todo.0"), &path("done.0")),
    ];
    for change in changes {
        let (mut node, mut phone) = blank();
        let before = phone.to_value();
        phone.edit(|root| change(root).and(root.key("by").set("X"))).unwrap();
        assert_eq!(phone.undo(), Ok(true));
        assert_eq!(outcome(&mut node, &mut phone).0, before);
    }
}

#[test]
fn removal_that_was_undone_does_not_outlast_a_refused_edit_inside_it() {
    for removed in ["todo.0", "todo"] {
        let (mut node, mut phone) = blank();
        let before = phone.to_value();
        set(&mut phone, "todo.0.title", "X");
        phone.edit(|root| root.remove_at(&path(removed))).unwrap();
        set(&mut phone, "name", "Bob");
        assert!(phone.undo().unwrap() && phone.undo().unwrap());
        assert_eq!(outcome(&mut node, &mut phone).0, before, "{removed}");
    }
}

#[test]
fn container_of_a_refused_value_stays_for_later_values() {
    for is_new_document in [false, true] {
        let (mut node, mut phone) = if is_new_document { (Node::default(), device(1)) } else { blank() };
        node.check = Some(no_x);
        for (name, value) in [("a", "X"), ("b", "XX"), ("c", "ok"), ("d", "fine")] {
            phone.edit(|root| root.key("items").key(name).set(value)).unwrap();
            phone.edit(|root| root.key("list").array().push()?.set(value)).unwrap();
        }
        let (value, listed) = outcome(&mut node, &mut phone);
        assert_eq!([&value["items"], &value["list"]], [&json!({"c": "ok", "d": "fine"}), &json!(["ok", "fine"])]);
        assert_eq!(listed.as_array().unwrap().len(), 4, "{listed}");
    }
}

#[test]
fn name_of_a_refused_member_is_not_uploaded_with_its_removal() {
    let (mut node, mut phone) = blank();
    set(&mut phone, "secret", "X");
    phone.edit(|root| root.remove("secret").and(root.key("n").set(1))).unwrap();
    assert_eq!(outcome(&mut node, &mut phone).0["n"], 1);
    assert!(!node.parts.concat().windows(6).any(|bytes| bytes == b"secret"));
}

#[test]
fn edits_inside_a_refused_record_are_listed_with_it() {
    let (mut node, mut phone) = blank();
    phone.edit(|root| root.key("done").array().push()?.set(json!({"id": 3, "by": "X"}))).unwrap();
    set(&mut phone, "done.0.title", "Roof");
    phone.edit(|root| root.key("done").array().push()?.set(json!({"id": 4}))).unwrap();
    let (value, listed) = outcome(&mut node, &mut phone);
    assert_eq!(value["done"], json!([{"id": 4}]));
    assert_eq!(listed, json!([[{"path": ["done", 0], "new": {"id": 3, "by": "X", "title": "Roof"}, "record": 3}]]));
}

#[test]
fn removal_of_a_container_takes_nothing_along_that_its_user_had_moved_out() {
    let (mut node, mut phone) = blank();
    node.check = Some(guard_vault);
    drag(&mut phone, "todo.0", "vault.0");
    phone.edit(|root| root.remove("todo")).unwrap();
    assert_eq!(outcome(&mut node, &mut phone).0["todo"][0]["id"], 1);
}

#[test]
fn removal_of_a_record_outlasts_a_refused_edit_in_it() {
    let (mut node, mut phone) = blank();
    set(&mut phone, "todo.0.id", "X");
    phone.edit(|root| root.at(&path("todo.0.text"), |it| it.text().push(" X"))).unwrap();
    phone.edit(|root| root.remove_at(&path("todo.0"))).unwrap();
    assert_eq!(outcome(&mut node, &mut phone).0["todo"], json!([{"id": 2}]));
}

#[test]
fn typing_goes_with_a_refused_keystroke_and_a_later_sentence_stays() {
    let (mut node, mut phone) = blank();
    type_in(&mut phone, "notes", " Xmas");
    phone.edit(|root| root.key("notes").text().push("Bye.")).unwrap();
    let (value, listed) = outcome(&mut node, &mut phone);
    assert_eq!((&value["notes"], &listed[0][0]["new"]), (&json!("Hello Bye."), &json!("Hello XmasBye.")));
    assert_eq!(listed.as_array().unwrap().len(), 1);
}

#[test]
fn updates_of_rich_text_go_with_a_refused_one() {
    let (mut node, mut phone) = blank();
    set(&mut phone, "body", json!({"logs": [{"id": "AAAAAAAAAAAA", "BBBBBBBBBBBB": "first"}]}));
    node.sync(&mut phone);
    set(&mut phone, "body.logs.0.CCCCCCCCCCCC", "X");
    set(&mut phone, "body.logs.0.DDDDDDDDDDDD", "third");
    let (value, listed) = outcome(&mut node, &mut phone);
    assert_eq!((value["body"]["logs"][0].as_object().unwrap().len(), listed[0].as_array().unwrap().len()), (2, 2));
}

#[test]
fn defaults_outlast_the_refused_edit_that_has_stored_them() {
    for stores_defaults in [false, true] {
        let mut node = Node { check: Some(no_x), ..Node::default() };
        let mut phone = device(1);
        let defaults =
            |root: &mut Edit<'_, Json>| root.key("notes").set_text("Hi").and(root.key("tags").set(json!([])));
        if stores_defaults { phone.initialize(defaults) } else { phone.show_defaults(defaults) }.unwrap();
        set(&mut phone, "by", "X");
        type_in(&mut phone, "notes", "!");
        assert_eq!(outcome(&mut node, &mut phone).0, json!({"notes": "Hi!", "tags": []}));
    }
}

#[test]
fn refused_defaults_fail_until_an_edit_makes_them_acceptable() {
    let mut node = Node {
        check: Some(|review| (!review.changes().to_string().contains("Ann")).then(|| review.refuse(&[], "no owner"))),
        ..Node::default()
    };
    let mut phone = device(1);
    phone.initialize(|root| root.key("owner").set("")).unwrap();
    let (mut subscription, _) = node.sync(&mut phone);
    assert!(matches!(phone.status(), Status::Failed(it) if it.message.ends_with("no owner")) && phone.unsent() == 1);
    set(&mut phone, "owner", "Ann");
    node.carry(&mut phone, &mut subscription);
    assert_eq!((phone.status(), node.hub.json().to_value()), (Status::Synced, json!({"owner": "Ann"})));
}

#[test]
fn reader_that_undoes_its_edits_is_clean_again() {
    let (mut node, _) = blank();
    node.is_read_only = true;
    let mut reader = device(2);
    let (mut subscription, _) = node.sync(&mut reader);
    set(&mut reader, "name", "Bob");
    reader.edit(|root| root.remove_at(&path("todo.0"))).unwrap();
    for is_clean in [false, true] {
        node.carry(&mut reader, &mut subscription);
        assert_eq!(reader.undo(), Ok(true));
        node.carry(&mut reader, &mut subscription);
        subscription = node.sync(&mut reader).0;
        assert_eq!((reader.status() == Status::Synced, reader.unsent() == 0), (is_clean, is_clean));
    }
    assert_eq!((reader.to_value(), reader.rejected()), (node.hub.json().to_value(), vec![]));
}

fn lowercase_name(shown: &Value, root: &mut Edit<'_, Json>) -> Result<(), crdt::Error<ActorId>> {
    root.key("name").set(shown["name"].as_str().unwrap().to_lowercase())
}

#[test]
fn next_edit_replaces_what_the_check_has_made_of_the_last() {
    let (mut node, mut phone) = blank();
    node.rewrite = Some(lowercase_name);
    ["Lima", "Limoges", "Lyon"].into_iter().for_each(|name| set(&mut phone, "name", name));
    assert_eq!(outcome(&mut node, &mut phone).0["name"], "lyon");
}

#[test]
fn check_that_rewrites_a_value_keeps_its_concurrent_sibling() {
    let (mut node, mut phone) = blank();
    let mut other = device(2);
    node.sync(&mut other);
    node.rewrite = Some(lowercase_name);
    for (device, name) in [(&mut other, "Paris"), (&mut phone, "Lima")] {
        set(device, "name", name);
    }
    node.sync(&mut other);
    node.sync(&mut phone);
    assert_eq!(phone.key("name").unwrap().conflicts(), ["paris", "Lima"]);
}

#[test]
fn edits_of_two_documents_have_the_order_in_which_they_were_made() {
    let clock = EditClock::default();
    let mut copies = [device(1), device(2)];
    copies.iter_mut().for_each(|copy| copy.share_clock(&clock));
    for step in 0..6 {
        set(&mut copies[step / 2 % 2], "step", step);
    }
    copies[1].delete().unwrap();
    copies[1].reset().unwrap();
    set(&mut copies[1], "step", 6);
    set(&mut copies[0], "step", 7);
    let mut nodes = [(); 2].map(|()| Node { check: Some(record), ..Node::default() });
    for at in [1, 0, 1, 0, 1, 0] {
        let others_ms = copies[1 - at].oldest_unsent_ms();
        copies[at].hold_edits_after(others_ms);
        nodes[at].sync(&mut copies[at]);
    }
    let steps = SEEN.take().into_iter().map(|changes| changes.as_array().unwrap().last().unwrap()["new"].clone());
    assert_eq!(Vec::from_iter(steps), [0, 1, 4, 5, 6, 7]);
}

/// A tab that is closed stores its copy apart, and one that edits outside its turn writes its edits again.
#[test]
fn edits_of_tabs_stay_apart() {
    for is_forked in [false, true] {
        let (mut node, _) = blank();
        let storage = Memory::default();
        let open = |storage: &Memory, number| device_as::<_, Json>(Shared(storage.clone()), number);
        let mut tab = open(&storage, 2);
        node.sync(&mut tab);
        tab.edit(|root| root.key("first").set(1)).unwrap();
        tab.edit(|root| root.key("by").set("X")).unwrap();
        let [base, apart] = [(); 2].map(|()| copy_of(&storage));
        open(&apart, 3).edit(|root| root.key("name").set("Bob").and(root.key("notes").text().remove(0..1))).unwrap();
        if is_forked {
            tab.edit(|root| root.key("second").set(2)).unwrap();
        }
        tab.absorb(open(&apart, 4), &open(&base, 4)).unwrap();
        node.sync(&mut tab);
        let value = node.hub.json().to_value();
        assert_eq!(
            json!([value["first"], value["name"], value["notes"], value["by"]]),
            json!([1, "Bob", "ello", null])
        );
        assert_eq!((tab.status(), tab.rejected().len(), tab.all_conflicts()), (Status::Synced, 1, vec![]));
    }
}

#[test]
fn increment_after_a_refused_one_outlasts_the_edits_of_a_stale_tab() {
    let (mut node, _) = blank();
    let storage = Memory::default();
    let open = |storage: &Memory, number| device_as::<_, Json>(Shared(storage.clone()), number);
    let mut tab = open(&storage, 2);
    node.sync(&mut tab);
    tab.edit(|root| root.key("n").add(10)).unwrap();
    tab.edit(|root| root.key("n").add(100).and(root.key("by").set("X"))).unwrap();
    tab.edit(|root| root.key("n").add(1000)).unwrap();
    let [base, apart] = [(); 2].map(|()| copy_of(&storage));
    open(&apart, 3).edit(|root| root.key("n").add(10_000)).unwrap();
    node.sync(&mut tab);
    tab.absorb(open(&apart, 4), &open(&base, 4)).unwrap();
    node.sync(&mut tab);
    assert_eq!([&node.hub.json().to_value()["n"], &tab.to_value()["n"]], [11_011, 11_011]);
}

#[derive(Clone, Debug, Default, PartialEq, Crdt)]
struct Report {
    approved: LwwRegister<bool>,
    title: LwwRegister<String>,
    findings: Text,
    visits: Counter,
    steps: List<Step>,
    outline: Tree<Step>,
    unknown: Unknown,
}

#[derive(Clone, Debug, Default, PartialEq, Crdt)]
struct Step {
    approved: LwwRegister<bool>,
    text: Text,
    unknown: Unknown,
}

type Inspector = Device<Memory, Typed<Report>>;

#[test]
fn refusal_in_a_typed_document_takes_back_only_its_edit_and_those_inside_it() {
    let mut node = Node {
        check: Some(|review| {
            let is_refused = |it: &Value| it["new"] == true || it["new"].to_string().contains('X');
            review.changes().as_array()?.iter().any(is_refused).then(|| review.refuse(&[], "no"))
        }),
        ..Node::default()
    };
    let mut phone: Inspector = device_as(Memory::default(), 1);
    phone.edit(|it| it.approved().set(true).and(it.visits().add(10)).and(it.title().set("Draft"))).unwrap();
    phone.edit(|it| it.findings().push("A day of work.").and(it.visits().add(1))).unwrap();
    phone.edit(|it| it.title().set("Roof")).unwrap();
    phone.edit(|it| it.steps().push()?.text().push("X")).unwrap();
    phone.edit(|it| it.steps().at(0)?.text().insert(0, "inside ")).unwrap();
    phone.edit(|it| it.steps().push()?.text().push("beside")).unwrap();
    let parent = phone
        .edit(|it| {
            let node = it.outline().push(None)?;
            it.outline().at(node)?.approved().set(true).map(|()| node)
        })
        .unwrap();
    phone.edit(|it| it.outline().push(Some(parent))).unwrap();
    node.sync(&mut phone);
    let value = node.hub.json().to_value();
    assert_eq!((phone.status(), phone.rejected().len()), (Status::Synced, 3), "{value}");
    let shown = ["approved", "title", "findings", "visits", "outline"].map(|name| value[name].clone());
    assert_eq!(json!(shown), json!([null, "Roof", "A day of work.", 1, []]));
    assert_eq!(value["steps"], json!([{"approved": null, "text": "beside"}]));
    assert!(phone.outline.conflicts().is_empty());
}

/// An undo of the manager would show each of these approvals.
#[test]
fn check_sees_the_writes_that_do_not_show_in_a_typed_document() {
    type Change = fn(&mut Edit<'_, Report>, NodeId) -> Result<(), crdt::Error<ActorId>>;
    let pairs: [[Change; 2]; 3] = [
        [|it, _| it.approved().set(true), |it, _| it.approved().set(false)],
        [|it, _| it.steps().at(0)?.approved().set(true), |it, _| it.steps().remove(0)],
        [|it, node| it.outline().at(node)?.approved().set(true), |it, node| it.outline().remove(node)],
    ];
    for [approve, hide] in pairs {
        let mut node = Node::default();
        let [mut manager, mut worker]: [Inspector; 2] = [1, 2].map(|number| device_as(Memory::default(), number));
        let id = manager.edit(|it| it.steps().push()?.text().push("a").and(it.outline().push(None))).unwrap();
        node.sync(&mut manager);
        node.sync(&mut worker);
        worker.edit(|it| approve(it, id)).unwrap();
        (0..3).for_each(|_| manager.edit(|it| it.visits().add(1)).unwrap());
        manager.edit(|it| hide(it, id)).unwrap();
        node.sync(&mut manager);
        node.check = Some(|review| {
            let is_approval = |it: &Value| it["new"] == true && it["hidden"] == true;
            review.changes().as_array()?.iter().any(is_approval).then(|| review.refuse(&[], "no"))
        });
        node.sync(&mut worker);
        node.check = None;
        assert_eq!(manager.undo(), Ok::<_, DeviceError>(true));
        node.sync(&mut manager);
        assert!(!node.hub.json().to_value().to_string().contains("true"), "{}", node.hub.json().to_value());
        assert_eq!(worker.rejected().len(), 1);
    }
}
