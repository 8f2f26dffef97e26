//! Defaults never hide, double or revive anything, whatever other defaults exist.

use crdt::hub::Status;
use crdt::prelude::*;
use serde_json::json;

use super::{Doc, Environment, merged, set};
use crate::hub::Node;

#[derive(Clone, Debug, Default, PartialEq, Crdt)]
struct Board {
    title: LwwRegister<String>,
    about: Text,
    columns: List<Text>,
    credit: Counter,
    tags: AwSet<String>,
    owners: Map<String, Counter>,
    folders: Tree<Text>,
    unknown: Unknown,
}

/// The later version has more defaults, in another order, and another credit.
fn board(is_later: bool) -> impl Fn(&mut Edit<'_, Board>) -> Result<(), EditError> {
    move |board| {
        board.folders().push(None)?;
        if is_later {
            board.title().set("Untitled").and(board.tags().add("new"))?;
            board.owners().at("bob").add(1)?;
        }
        let columns = if is_later { &["todo", "doing", "done"][..] } else { &["todo", "done"] };
        columns.iter().try_for_each(|name| board.columns().push()?.push(name))?;
        board.about().push("Hi there").and(board.tags().add("old"))?;
        board.owners().at("ann").add(1).and(board.credit().add(if is_later { 200 } else { 100 }))
    }
}

#[test]
fn typed_defaults_of_two_versions_count_once_whoever_edits_first() {
    for has_edited in [false, true] {
        let [mut old, mut new] = [(); 2].map(|()| Durable::<Board, _>::in_memory());
        assert_eq!((old.initialize(board(false)), new.initialize(board(true))), (Ok(true), Ok(true)));
        let edit = |it: &mut Edit<'_, Board>| {
            it.credit().add(-30).and(it.columns().at(0)?.push("!")).and(it.about().insert(2, ","))?;
            it.tags().remove("old").and(it.owners().remove("ann"))
        };
        old.edit(edit).unwrap();
        if has_edited {
            new.edit(|it| it.columns().at(2)?.push("?")).unwrap();
        }
        sync(&mut old, &mut new).unwrap();
        let columns: Vec<String> = new.columns.iter().map(Text::to_string).collect();
        assert_eq!(columns, ["todo!", "doing", if has_edited { "done?" } else { "done" }]);
        assert!([70, 170].contains(&new.credit.value()) && new.credit.value() == old.credit.value());
        assert_eq!((new.about.to_string(), new.title.value().cloned()), ("Hi, there".into(), Some("Untitled".into())));
        assert_eq!(
            (new.tags.iter().collect::<Vec<_>>(), new.owners.len(), new.folders.len()),
            (vec![&"new".to_owned()], 1, 1)
        );
    }
}

#[test]
fn shown_defaults_are_stored_with_the_first_edit_and_not_before() {
    let mut docs = [(); 2].map(|()| Doc::in_memory());
    docs[0].show_defaults(|root| root.set(json!({"title": "Untitled"}))).unwrap();
    assert!(docs[0].edit(|root| root.key("n").index(3).map(drop)).is_err());
    let [a, b] = &mut docs;
    sync(a, b).unwrap();
    assert_eq!(
        (a.to_value(), b.to_value(), a.state().context().is_empty()),
        (json!({"title": "Untitled"}), json!(null), true)
    );
    set(a, "n", 1);
    assert_eq!(merged(&mut docs), (json!({"title": "Untitled", "n": 1}), vec![]));
}

#[test]
fn defaults_give_way_to_a_document_that_was_written_without_them_and_its_events_say_so() {
    for has_edited in [false, true] {
        let [mut created, mut opened] = [(); 2].map(|()| Doc::in_memory());
        created.edit(|root| root.set(json!({"title": "Invoice", "lines": [{"id": 1}]}))).unwrap();
        let (events, mut view) = (opened.subscribe(), opened.to_value());
        opened
            .initialize(|root| root.set(json!({"title": "Untitled", "lines": [{"id": 0}], "theme": "dark"})))
            .unwrap();
        let mut expected = json!({"title": "Invoice", "lines": [{"id": 1}], "theme": "dark"});
        if has_edited {
            set(&mut opened, "read", true);
            expected["read"] = true.into();
        }
        sync(&mut created, &mut opened).unwrap();
        assert!(events.try_iter().all(|event| event.apply_to(&mut view)));
        assert_eq!((opened.to_value(), view, opened.all_conflicts()), (expected.clone(), expected, vec![]));
    }
}

#[test]
fn device_with_shown_defaults_uploads_nothing_until_it_edits() {
    let (mut node, mut environment) = (Node::default(), Environment::new(0));
    let [mut writer, mut reader] = [0, 2].map(|version| environment.device(&crdt::Memory::default(), version));
    writer.edit(|root| root.key("n").set(1)).unwrap();
    node.sync(&mut writer);
    let [uploaded, _] = node.sync(&mut reader).1;
    assert_eq!((uploaded.len(), reader.unsent(), reader.status()), (1, 0, Status::Synced));
    assert_eq!((&reader.to_value()["theme"], node.hub.json().key("theme")), (&json!("t9"), None));
}

#[test]
fn removed_default_stays_removed_beside_another_value_of_a_later_version() {
    for values in [["one", "two"], ["two", "one"]] {
        let mut docs = values.map(|hint| {
            let mut doc = Doc::in_memory();
            doc.initialize(|root| root.set(json!({"hint": hint, "n": 0}))).unwrap();
            doc
        });
        docs[0].edit(|root| root.remove("hint")).unwrap();
        set(&mut docs[1], "n", 1);
        assert_eq!(merged(&mut docs), (json!({"n": 1}), vec![]));
    }
}

#[test]
fn initialized_replica_keeps_its_values_through_a_restart_and_syncs_them() {
    let mut environment = Environment::new(0);
    let storage = crdt::Memory::default();
    let mut first = environment.empty_peer(&storage);
    assert_eq!(first.initialize(|root| root.set(json!({"title": "Rome"}))), Ok(true));
    assert_eq!(first.initialize(|root| root.set(json!({"other": 1}))), Ok(false));
    assert_eq!(first.migrate("early", |_, root| root.key("migrated").set(true)), Ok(false));
    assert_eq!(first.undo(), Ok(false));
    assert_eq!(first.to_value(), json!({"title": "Rome"}));
    drop(first);
    let mut docs = [environment.empty_peer(&storage), Doc::in_memory()];
    assert_eq!(merged(&mut docs), (json!({"title": "Rome"}), vec![]));
}

#[test]
fn migration_runs_on_the_values_that_an_earlier_version_has_initialized() {
    let mut environment = Environment::new(0);
    let storage = crdt::Memory::default();
    environment.empty_peer(&storage).initialize(|root| root.set(json!({"title": "Rome"}))).unwrap();
    let mut later = environment.empty_peer(&storage);
    later.initialize(|root| root.set(json!({"heading": ""}))).unwrap();
    assert_eq!(
        later.migrate("heading", |old, root| root.key("heading").set(old.to_value()["title"].clone())),
        Ok(true)
    );
    assert_eq!(later.to_value()["heading"], "Rome");
}
