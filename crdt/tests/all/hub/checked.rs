//! Checked uploads: what the function sees, and what a device does with a refusal.

mod random;
mod whole;

use crdt::hub::{RejectionCause, Target, Typed};
use serde_json::Value;

use super::holders::{Shared, copy_of};
use super::*;

type Phone = Device<Memory>;

fn path(text: &str) -> Vec<PathSegment> {
    let segment = |it: &str| it.parse().map_or_else(|_| PathSegment::Name(it.to_owned()), PathSegment::Index);
    text.split_terminator('.').map(segment).collect()
}

fn set(device: &mut Phone, place: &str, value: impl Into<Value>) {
    device.edit(|root| root.at(&path(place), |it| it.set(value))).unwrap();
}

fn drag(device: &mut Phone, from: &str, to: &str) {
    device.edit(|root| root.move_value(&path(from), &path(to))).unwrap();
}

fn card(id: u8) -> Value {
    json!({"id": id, "approved": false})
}

/// Nobody may change a member `approved`, or put anything into `vault`.
fn check(review: &Review) -> Option<Vec<u8>> {
    let changes = review.changes();
    let is_refused = |it: &Value| {
        let is_approval = it["path"].as_array().unwrap().last() == Some(&json!("approved")) && it["moved"] != true;
        is_approval || it["path"][0] == "vault"
    };
    let index = changes.as_array().unwrap().iter().position(is_refused)?;
    Some(review.refuse(&[Target::Change(index)], "no"))
}

/// Allows everything outside `vault`, also the loss of a card.
fn guard_vault(review: &Review) -> Option<Vec<u8>> {
    let enters_vault = review.changes().as_array()?.iter().any(|it| it["path"][0] == "vault");
    enters_vault.then(|| review.refuse(&[Target::Pointer("/vault")], "no"))
}

fn board() -> (Node, Phone) {
    let (mut node, mut phone) = (Node::default(), device(1));
    set(&mut phone, "", json!({"approved": false, "todo": [card(1), card(2)], "done": [], "vault": []}));
    phone.edit(|root| root.key("notes").set_text("Hello")).unwrap();
    node.sync(&mut phone);
    node.check = Some(check);
    (node, phone)
}

/// Returns the changes that the function gets for an edit, which `meanwhile` precedes at the node.
fn changes_of(edit: impl FnOnce(&mut Phone), meanwhile: impl FnOnce(&mut Phone)) -> Value {
    thread_local!(static SEEN: std::cell::RefCell<Vec<Value>> = const { std::cell::RefCell::new(Vec::new()) });
    let (mut node, mut phone) = board();
    let mut other = device(2);
    node.check = None;
    node.sync(&mut other);
    edit(&mut phone);
    meanwhile(&mut other);
    node.sync(&mut other);
    node.check = Some(|review| {
        SEEN.with_borrow_mut(|seen| seen.extend(review.changes().as_array().unwrap().clone()));
        None
    });
    node.sync(&mut phone);
    SEEN.take().into()
}

#[test]
fn function_sees_each_value_with_its_path() {
    let alone = |edit: fn(&mut Phone)| changes_of(edit, |_| {});
    assert_eq!(alone(|it| set(it, "approved", true)), json!([{"path": ["approved"], "old": false, "new": true}]));
    assert_eq!(
        alone(|it| set(it, "owner", json!({"name": "Ann"}))),
        json!([{"path": ["owner"], "new": {}}, {"path": ["owner", "name"], "new": "Ann"}])
    );
    assert_eq!(
        alone(|it| it.edit(|root| root.key("notes").text().splice(crdt::Unit::Char, 0..1, "Y")).unwrap()),
        json!([{"path": ["notes"], "old": "H", "new": "Y", "text": true}])
    );
    assert_eq!(alone(|it| it.edit(|root| root.key("n").add(2)).unwrap()), json!([{"path": ["n"], "new": 2}]));
    assert_eq!(
        alone(|it| it.edit(|root| root.remove_at(&path("todo.1"))).unwrap()),
        json!([
            {"path": ["todo", 1], "old": {}, "record": 2},
            {"path": ["todo", 1, "approved"], "old": false, "record": 2},
            {"path": ["todo", 1, "id"], "old": 2, "record": 2},
        ])
    );
    assert_eq!(
        alone(|it| drag(it, "todo.1", "todo.0")),
        json!([{"path": ["todo", 0], "old": {}, "new": {}, "record": 2, "moved": true}])
    );
    let moved = alone(|it| drag(it, "todo.0", "done.0"));
    assert_eq!(moved.as_array().unwrap().iter().filter(|it| it["moved"] == true).count(), 6, "{moved}");
    assert_eq!(moved.as_array().unwrap().len(), 6);
}

#[test]
fn function_sees_a_move_onto_another_record_as_a_move_and_a_removal() {
    let (mut node, mut phone) = board();
    drag(&mut phone, "todo.0", "current");
    node.sync(&mut phone);
    drag(&mut phone, "todo.0", "current");
    node.check = Some(|review| {
        let changes = review.changes();
        let others = Vec::from_iter(changes.as_array().unwrap().iter().filter(|it| it["moved"] != true));
        let removal = json!([
            {"path": ["current", "approved"], "old": false, "record": 1},
            {"path": ["current", "id"], "old": 1, "record": 1},
            {"path": ["current"], "old": {}, "record": 1},
        ]);
        assert!(others.len() == 3 && others.iter().all(|it| removal.as_array().unwrap().contains(it)), "{changes}");
        None
    });
    assert_eq!(outcome(&mut node, &mut phone).0["current"], card(2));
}

#[test]
fn function_sees_the_values_that_do_not_show() {
    let later = |it: &mut Phone| (0..3).for_each(|n| set(it, "approved", n));
    let lost = changes_of(|it| set(it, "approved", true), later);
    assert_eq!(lost, json!([{"path": ["approved"], "old": 2, "new": true, "hidden": true}]));
    let removed = changes_of(
        |it| set(it, "todo.0.approved", true),
        |it| it.edit(|root| root.remove_at(&path("todo.0"))).unwrap(),
    );
    let is_hidden_approval =
        |it: &Value| it["path"] == json!(["todo", 0, "approved"]) && it["new"] == true && it["hidden"] == true;
    assert!(removed.as_array().unwrap().iter().any(is_hidden_approval), "{removed}");
}

/// Syncs, and returns the value and the listed changes.
fn outcome(node: &mut Node, phone: &mut Phone) -> (Value, Value) {
    node.sync(phone);
    assert_eq!((phone.status(), phone.to_value()), (Status::Synced, node.hub.json().to_value()));
    assert_eq!(phone.all_conflicts(), []);
    (phone.to_value(), phone.rejected().iter().map(|it| it.to_json()["changes"].clone()).collect())
}

#[test]
fn refused_edit_is_taken_back_and_listed_until_it_is_dismissed() {
    let (mut node, _) = board();
    let storage = Memory::default();
    let mut phone = device_in(storage.clone(), 2);
    node.sync(&mut phone);
    set(&mut phone, "title", "Roof");
    set(&mut phone, "approved", true);
    phone.edit(|root| root.key("n").add(2)).unwrap();
    let (value, listed) = outcome(&mut node, &mut phone);
    assert_eq!((&value["title"], &value["approved"], &value["n"]), (&json!("Roof"), &json!(false), &json!(2)));
    assert_eq!(listed, json!([[{"path": ["approved"], "old": false, "new": true}]]));

    let mut phone = device_in(storage.clone(), 3);
    phone.reset().unwrap();
    let [edit] = &phone.rejected()[..] else { panic!("it has outlasted the restart and the reset") };
    assert_eq!((edit.cause, edit.reason.as_str()), (RejectionCause::Refused, "no"));
    assert_eq!(phone.dismiss_rejected(&edit.id), Ok(true));
    assert_eq!(device_in(storage, 4).rejected(), []);
}

#[test]
fn refused_value_that_the_user_has_removed_again_is_no_refusal() {
    let (mut node, mut phone) = board();
    phone.edit(|root| root.key("vault").array().push()?.set(1)).unwrap();
    phone.edit(|root| root.remove_at(&path("vault.0"))).unwrap();
    assert_eq!(outcome(&mut node, &mut phone).1, json!([]));
}

#[test]
fn refused_removal_brings_back_the_whole_record() {
    let (mut node, mut phone) = board();
    phone.edit(|root| root.remove_at(&path("todo.0"))).unwrap();
    let (value, listed) = outcome(&mut node, &mut phone);
    assert_eq!(
        (&value["todo"], listed),
        (&json!([card(1), card(2)]), json!([[{"path": ["todo", 0], "old": card(1), "record": 1}]]))
    );
}

#[test]
fn refused_move_keeps_the_edits_inside_the_record() {
    let (mut node, mut phone) = board();
    drag(&mut phone, "todo.0", "vault.0");
    set(&mut phone, "vault.0.title", "Bank");
    let (value, _) = outcome(&mut node, &mut phone);
    assert_eq!(value["todo"], json!([{"id": 1, "approved": false, "title": "Bank"}, card(2)]));
    assert_eq!(value["vault"], json!([]));
}

#[test]
fn refusal_of_several_moves_keeps_the_edits_inside_each_record() {
    let (mut node, mut phone) = board();
    node.check = Some(guard_vault);
    for title in ["Bank", "Roof"] {
        drag(&mut phone, "todo.0", "vault.0");
        set(&mut phone, "vault.0.title", title);
    }
    let (value, _) = outcome(&mut node, &mut phone);
    assert_eq!([&value["todo"][0]["title"], &value["todo"][1]["title"]], ["Bank", "Roof"]);
    assert_eq!(value["vault"], json!([]));
}

#[test]
fn edits_inside_a_refused_move_go_to_where_another_device_has_moved_the_record() {
    let (mut node, mut phone) = board();
    let mut other = device(2);
    node.sync(&mut other);
    drag(&mut other, "todo.0", "done.0");
    node.sync(&mut other);
    // Two moves outrank one.
    drag(&mut phone, "todo.0", "done.0");
    drag(&mut phone, "done.0", "vault.0");
    set(&mut phone, "vault.0.title", "Bank");
    node.check = Some(guard_vault);
    let (value, _) = outcome(&mut node, &mut phone);
    assert_eq!(value["done"], json!([{"id": 1, "approved": false, "title": "Bank"}]));
    assert_eq!((&value["todo"], &value["vault"]), (&json!([card(2)]), &json!([])));
}

#[test]
fn edits_inside_a_refused_move_follow_a_rival_that_wins_at_any_step_of_the_refusal() {
    for round_trips in 0..6 {
        let (mut node, mut phone) = board();
        node.check = Some(guard_vault);
        let mut other = device(2);
        node.sync(&mut other);
        drag(&mut other, "todo.0", "done.0");
        drag(&mut other, "done.0", "todo.1");
        drag(&mut other, "todo.1", "done.0");
        set(&mut phone, "todo.0.title", "Bank");
        drag(&mut phone, "todo.0", "vault.0");
        // This one has no rival, so the vault is refused in any case.
        drag(&mut phone, "todo.0", "vault.1");

        phone.connect(b"k");
        let mut subscription = Subscription::default();
        for _ in 0..round_trips {
            for message in phone.poll() {
                node.receive(&mut subscription, &message).iter().for_each(|answer| phone.receive(answer));
            }
        }
        node.sync(&mut other);
        node.carry(&mut phone, &mut subscription);
        node.sync(&mut phone);

        let value = node.hub.json().to_value();
        assert_eq!((phone.status(), &phone.to_value()), (Status::Synced, &value));
        let places = json!([value["todo"], value["done"], value["vault"]]);
        let edited = json!({"id": 1, "approved": false, "title": "Bank"});
        assert_eq!(places, json!([[card(2)], [edited], []]), "after {round_trips} round trips");
    }
}

#[test]
fn refused_move_out_of_a_member_is_not_taken_for_that_of_the_next_record_there() {
    let (mut node, mut phone) = board();
    node.check = Some(guard_vault);
    // The moves of a restored record outrank those of any other.
    phone.edit(|root| root.remove_at(&path("todo.0"))).unwrap();
    phone.undo().unwrap();
    drag(&mut phone, "todo.0", "current");
    node.sync(&mut phone);
    drag(&mut phone, "current", "vault.0");
    drag(&mut phone, "todo.0", "current");
    let (value, _) = outcome(&mut node, &mut phone);
    assert_eq!((&value["current"], &value["todo"]), (&card(1), &json!([card(2)])));
}

#[test]
fn refused_edit_at_a_member_is_not_taken_for_one_of_the_record_that_has_left_it() {
    let (mut node, mut phone) = board();
    drag(&mut phone, "todo.0", "current");
    node.sync(&mut phone);
    drag(&mut phone, "current", "done.0");
    set(&mut phone, "done.0.title", "Bank");
    drag(&mut phone, "todo.0", "current");
    set(&mut phone, "current.approved", true);
    let (value, _) = outcome(&mut node, &mut phone);
    let edited = json!({"id": 1, "approved": false, "title": "Bank"});
    assert_eq!(json!([value["todo"], value["current"], value["done"]]), json!([[], card(2), [edited]]));
}

#[test]
fn refused_edit_at_a_member_is_set_back_after_another_record_has_taken_its_place() {
    let (mut node, mut phone) = board();
    phone.connect(b"k");
    let mut subscription = Subscription::default();
    node.carry(&mut phone, &mut subscription);
    node.check = Some(|review| {
        let is_approved = review.changes().as_array()?.iter().any(|it| it["new"] == true);
        is_approved.then(|| review.refuse(&[Target::Pointer("/current/approved")], "no"))
    });
    drag(&mut phone, "todo.0", "current");
    set(&mut phone, "current.approved", true);
    let answers = Vec::from_iter(phone.poll().iter().flat_map(|message| node.receive(&mut subscription, message)));
    drag(&mut phone, "current", "done.0");
    drag(&mut phone, "todo.0", "current");
    answers.iter().for_each(|answer| phone.receive(answer));
    node.carry(&mut phone, &mut subscription);
    let (value, _) = outcome(&mut node, &mut phone);
    assert_eq!(json!([value["todo"], value["current"], value["done"]]), json!([[], card(2), [card(1)]]));
}

#[test]
fn refused_move_brings_back_the_copy_of_a_rival_that_has_used_a_member() {
    for stays_at_member in [false, true] {
        let (mut node, mut phone) = board();
        node.check = Some(guard_vault);
        let mut other = device(2);
        node.sync(&mut other);
        drag(&mut other, "todo.0", "current");
        if !stays_at_member {
            drag(&mut other, "current", "done.0");
            drag(&mut other, "todo.0", "current");
        }
        node.sync(&mut other);
        for (from, to) in [("todo.0", "vault.0"), ("vault.0", "done.0"), ("done.0", "vault.0")] {
            drag(&mut phone, from, to);
        }
        set(&mut phone, "todo.0.title", "Roof");
        let (value, _) = outcome(&mut node, &mut phone);
        let (first, second) = match stays_at_member {
            true => (&value["current"], &value["todo"][0]),
            false => (&value["done"][0], &value["current"]),
        };
        assert_eq!((first, &second["title"]), (&card(1), &json!("Roof")), "{value}");
    }
}

#[test]
fn refused_move_of_a_record_that_another_has_entered_doubles_neither() {
    let (mut node, mut phone) = board();
    node.check = Some(guard_vault);
    drag(&mut phone, "todo.0", "vault.0");
    drag(&mut phone, "todo.0", "vault.0.next");
    let (value, _) = outcome(&mut node, &mut phone);
    assert_eq!((&value["todo"], &value["vault"]), (&json!([card(1), card(2)]), &json!([])));
}

#[test]
fn refused_edit_inside_a_record_keeps_its_move() {
    let (mut node, mut phone) = board();
    drag(&mut phone, "todo.0", "done.0");
    set(&mut phone, "done.0.approved", true);
    let (value, listed) = outcome(&mut node, &mut phone);
    assert_eq!((&value["todo"], &value["done"]), (&json!([card(2)]), &json!([card(1)])));
    assert_eq!(listed, json!([[{"path": ["done", 0, "approved"], "old": false, "new": true, "record": 1}]]));
}

#[test]
fn each_refused_edit_is_listed_by_itself() {
    let (mut node, mut phone) = board();
    let before = phone.to_value();
    node.check = Some(|review| Some(review.refuse(&[], "closed")));
    set(&mut phone, "title", "Roof");
    phone.edit(|root| root.remove("approved")).unwrap();
    let listed = json!([[{"path": ["title"], "new": "Roof"}], [{"path": ["approved"], "old": false}]]);
    assert_eq!(outcome(&mut node, &mut phone), (before, listed));
}

#[test]
fn refused_migration_is_taken_back_whole() {
    let (mut node, mut phone) = board();
    let migrate = |it: &mut Phone| {
        it.migrate::<crdt::hub::DeviceError>("v2", |_, root| {
            Ok(root.key("approved").set("no").and(root.key("version").set(2))?)
        })
    };
    let mut expected = phone.to_value();
    expected["title"] = "Roof".into();
    assert_eq!(migrate(&mut phone), Ok(true));
    set(&mut phone, "title", "Roof");
    assert_eq!(outcome(&mut node, &mut phone).0, expected);
    node.check = None;
    assert_eq!(migrate(&mut phone), Ok(true), "the document does not count as migrated");
}

#[test]
fn refused_rename_is_taken_back_with_its_migration() {
    let (mut node, mut phone) = board();
    phone.edit(|root| root.key("old").set(json!(["a"]))).unwrap();
    node.sync(&mut phone);
    let migrate = |it: &mut Phone| {
        let [from, to] = ["old", "approved"].map(|name| [PathSegment::Name(name.into())]);
        it.migrate::<crdt::hub::DeviceError>("v2", |_, root| Ok(root.move_value(&from, &to)?))
    };
    let mut expected = phone.to_value();
    expected["title"] = "Roof".into();
    assert_eq!(migrate(&mut phone), Ok(true));
    set(&mut phone, "title", "Roof");
    assert_eq!(outcome(&mut node, &mut phone).0, expected);
    node.check = None;
    assert_eq!(migrate(&mut phone), Ok(true), "the document does not count as migrated");
}

#[test]
fn reader_that_migrates_is_synced_and_takes_the_result_of_a_writer() {
    let (mut node, mut writer) = board();
    let storage = Memory::default();
    let mut reader = device_in(storage.clone(), 2);
    let migrate = |it: &mut Phone, code: &str| {
        assert_eq!(
            it.migrate::<crdt::hub::DeviceError>("v2", |_, root| Ok(root.key("code").set_text(code)?)),
            Ok(true)
        );
    };
    node.sync(&mut reader);
    node.is_read_only = true;
    migrate(&mut reader, "the reader's long code");
    assert_eq!(reader.undo(), Ok(false));
    node.sync(&mut reader);
    assert_eq!((reader.status(), reader.unsent()), (Status::Synced, 0));

    node.is_read_only = false;
    migrate(&mut writer, "short");
    node.sync(&mut writer);
    node.is_read_only = true;
    let mut reader = device_in(storage, 3);
    assert_eq!(outcome(&mut node, &mut reader), (writer.to_value(), json!([])));

    set(&mut reader, "title", "Roof");
    node.sync(&mut reader);
    assert!(matches!(reader.status(), Status::Failed(problem) if problem.kind == ProblemKind::Forbidden));
    assert_eq!(reader.reject_unsent("only reading"), Ok(true));
    let (value, listed) = outcome(&mut node, &mut reader);
    assert_eq!((value, &listed[0][0]["new"]["title"]), (writer.to_value(), &json!("Roof")));
}

#[test]
fn refused_edits_of_others_wait_and_are_not_taken_back() {
    let (mut node, mut manager) = board();
    let mut phone = device(2);
    let backup = node.parts.clone();
    node.check = None;
    set(&mut manager, "approved", true);
    node.sync(&mut manager);
    node.sync(&mut phone);
    node.parts = backup;
    node.check = Some(check);
    node.load();
    set(&mut phone, "title", "Roof");
    node.sync(&mut phone);
    assert!(matches!(phone.status(), Status::Failed(problem) if problem.kind == ProblemKind::Forbidden));

    node.check = None;
    node.sync(&mut manager);
    node.check = Some(check);
    let (value, listed) = outcome(&mut node, &mut phone);
    assert_eq!((&value["approved"], &value["title"], listed), (&json!(true), &json!("Roof"), json!([])));
}

#[test]
fn typed_document_is_checked_too() {
    let mut node = Node::default();
    let mut phone: Device<Memory, Typed<Map<String, Counter>>> = device_as(Memory::default(), 1);
    node.check = Some(check);
    phone.edit(|votes| votes.at("likes").add(1)).unwrap();
    node.sync(&mut phone);
    phone.edit(|votes| votes.at("approved").add(1)).unwrap();
    node.sync(&mut phone);
    assert_eq!(
        (phone.status(), phone.to_json(), node.hub.json().to_value()),
        (Status::Synced, json!({"likes": 1}), json!({"likes": 1}))
    );
    assert_eq!(phone.rejected()[0].to_json()["changes"], json!([{"path": ["approved"], "new": 1}]));
}

/// Another tab has the refused removal in memory, and goes on counting and typing, while this one takes it back.
#[test]
fn other_tab_neither_repeats_a_refused_removal_nor_doubles_an_edit() {
    for (has_edit, is_stored_apart) in [(false, false), (true, false), (true, true)] {
        let (mut node, _) = board();
        let storage = Memory::default();
        let open = |storage: &Memory, number| device_as::<_, Json>(Shared(storage.clone()), number);
        let edit = |tab: &mut Device<Shared>, word: &str| {
            tab.edit(|root| root.key("n").add(1).and(root.key("notes").text().push(word))).unwrap();
        };
        let mut tab = open(&storage, 2);
        node.sync(&mut tab);
        tab.edit(|root| root.remove("approved")).unwrap();
        edit(&mut tab, " first");
        let [base, apart] = [(); 2].map(|()| copy_of(&storage));
        let mut other = open(&apart, 3);
        if !is_stored_apart {
            other.defer_edits();
        }
        if has_edit {
            edit(&mut other, " second");
        }
        node.sync(&mut tab);
        if is_stored_apart {
            tab.absorb(open(&apart, 4), &open(&base, 4)).unwrap();
        } else {
            assert_eq!(other.take_over(open(&storage, 4)), Ok(true));
            tab = other;
        }
        node.sync(&mut tab);
        let value = tab.to_value();
        assert_eq!((tab.status(), &value, tab.rejected().len()), (Status::Synced, &node.hub.json().to_value(), 1));
        assert_eq!((&value["approved"], &value["n"]), (&json!(false), &json!(1 + u8::from(has_edit))));
        assert_eq!(value["notes"].as_str().unwrap().split(' ').count(), 2 + usize::from(has_edit));
    }
}

#[test]
fn hundred_refusals_in_a_row_spare_the_other_edits() {
    let (mut node, mut phone) = board();
    set(&mut phone, "title", "Roof");
    (0..100).for_each(|n| phone.edit(|root| root.key("vault").array().push()?.set(n)).unwrap());
    let (value, listed) = outcome(&mut node, &mut phone);
    assert_eq!((&value["title"], listed.as_array().unwrap().len()), (&json!("Roof"), 100));
}
