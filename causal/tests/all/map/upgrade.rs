//! The stores and messages of 0.6.0, and the import of a map in memory.

use std::collections::BTreeMap;

use causal::map::{Clock, Header, Row};
use causal::{ActorId, ReplicatedMap};
use serde::Deserialize;

use super::{Card, CardV2, Disk, InMemory, Map, Value, contents, key, load, new, nonce, open, pull, save, sync};

#[derive(Deserialize)]
#[serde(bound = "V: Value")]
struct Stored<V> {
    header: Header,
    rows: BTreeMap<String, Row<V>>,
}

fn imported<V: Value + Clone>(stored: Stored<V>) -> Map<V> {
    let mut map = new();
    map.import(&ReplicatedMap::open_with(nonce(), Some(stored.header), stored.rows).unwrap()).unwrap();
    map
}

fn plain(text: &str, color: Option<u8>) -> CardV2 {
    CardV2::Plain { text: text.into(), color }
}

fn sorted(mut rows: BTreeMap<String, Vec<CardV2>>) -> BTreeMap<String, Vec<CardV2>> {
    rows.values_mut().for_each(|values| values.sort());
    rows
}

fn after_the_sync() -> BTreeMap<String, Vec<CardV2>> {
    let expected = [
        ("a", vec![plain("a", None), plain("a", Some(1))]),
        ("b", vec![plain("b", None)]),
        ("d", vec![plain("laptop", None), plain("phone", None)]),
        ("e", vec![plain("e", None)]),
    ];
    expected.map(|(key, values)| (key.to_owned(), values)).into()
}

/// The laptop ran the app's first version, and has dropped the color of "a". Each has a change that the other lacks.
#[test]
fn stores_of_0_6_0_sync_on_and_keep_both_values_of_one_dot() {
    let mut phone = imported::<CardV2>(serde_json::from_str(include_str!("../../stores/0.6.0/phone.json")).unwrap());
    let laptop = imported::<Card>(postcard::from_bytes(include_bytes!("../../stores/0.6.0/laptop.postcard")).unwrap());
    let mut laptop = open::<CardV2>(laptop.storage());
    sync(&mut phone, &mut laptop);
    pull(&mut phone, &laptop);
    assert_eq!(contents(&laptop), contents(&phone));
    assert_eq!(sorted(contents(&phone)), after_the_sync());

    let mut tablet = new::<CardV2>();
    pull(&mut tablet, &phone);
    assert_eq!(contents(&tablet), contents(&phone));
    tablet.put("a".into(), plain("one", None)).unwrap();
    pull(&mut phone, &tablet);
    assert_eq!(phone.get("a").unwrap(), [plain("one", None)]);
    phone.verify().unwrap();
}

#[test]
fn second_import_revives_nothing() {
    let mut earlier = ReplicatedMap::open_with(nonce(), None, []).unwrap();
    earlier.put(key(0), 1_u32).commit();
    let mut map = new();
    map.import(&earlier).unwrap();
    map.remove(key(0)).unwrap();
    map.import(&earlier).unwrap();
    assert_eq!(map.iter().count(), 0);
}

fn in_memory<V: Value>(stored: Stored<V>) -> (InMemory<CardV2>, Disk) {
    let mut disk = Disk::default();
    disk.overwrite(b"H", Some(&serde_json::to_vec(&stored.header).unwrap()));
    for (key, row) in &stored.rows {
        disk.overwrite(format!("R{key}").as_bytes(), Some(&serde_json::to_vec(row).unwrap()));
    }
    let mut map = InMemory::open_with(nonce(), Some(stored.header), stored.rows).unwrap();
    map.remove("absent".into()).store(|batch| save(&mut disk, batch)).unwrap();
    (load(&disk), disk)
}

#[test]
fn stores_of_0_6_0_take_further_batches_and_get_a_dropped_field_back() {
    let mut phone = in_memory::<CardV2>(serde_json::from_str(include_str!("../../stores/0.6.0/phone.json")).unwrap());
    let mut laptop =
        in_memory::<Card>(postcard::from_bytes(include_bytes!("../../stores/0.6.0/laptop.postcard")).unwrap());
    assert_eq!(phone.1.count(b'R'), 3, "the row of the removed key is deleted");
    let pull = |(map, disk): &mut (InMemory<CardV2>, Disk), other: &InMemory<CardV2>| {
        let changes = other.changes_for(&map.clock());
        map.receive(&changes).unwrap().store(|batch| save(disk, batch)).unwrap();
        changes.len()
    };
    for _ in 0..2 {
        pull(&mut phone, &laptop.0);
        pull(&mut laptop, &phone.0);
    }
    assert_eq!(pull(&mut phone, &laptop.0), 0);
    for map in [load::<CardV2>(&phone.1), load(&laptop.1)] {
        let rows = map.iter().map(|(key, row)| (key.clone(), row.values().cloned().collect()));
        assert_eq!(sorted(rows.collect()), after_the_sync());
    }
}

/// The clock of a new device of 0.6.0.
fn unmarked() -> Clock {
    serde_json::from_str(r#"{"folds":[],"recent":"EQ"}"#).unwrap()
}

/// A device of 0.6.0 has written "gone" and "k", and has removed "gone". These are its changes for a new device.
const NEWS: &str = r#"{"sender":7,"former":null,"clock":{"folds":[],"recent":"EQAAAAAAAAAHAAAAAAAAAAAHAAE"},"scope":{"News":"EQAAAAAAAAAHAAAAAAAAAAAHAAE"},"rows":[["gone",{"values":[],"removals":[[{"actor":{"device":7,"start":0,"nonce":7},"counter":3},null]]}],["k",{"values":[[{"actor":{"device":7,"start":0,"nonce":7},"counter":2},2]],"removals":[]}]]}"#;

#[test]
fn device_of_0_6_0_is_heard_and_is_answered_in_its_own_form() {
    let mut map = InMemory::<u32>::open_with(ActorId(8), None, []).unwrap();
    map.receive(&serde_json::from_str(NEWS).unwrap()).unwrap().commit();
    assert_eq!(
        serde_json::to_string(&map.changes_for(&unmarked())).unwrap(),
        r#"{"sender":8,"former":null,"clock":{"folds":[],"recent":"EQAAAAAAAAAHAAAAAAAAAAAHAAE"},"scope":{"All":"EQ"},"rows":[["k",{"values":[[{"actor":{"device":7,"start":0,"nonce":7},"counter":2},2]],"removals":[]}]]}"#
    );
}

#[test]
fn row_of_0_6_0_replaces_the_values_that_its_sender_has_seen() {
    let mut map = import_of("k", 1_u32);
    let mut sender = with_first_dot("k", 1_u32);
    sender.put("k".into(), 2).commit();
    let mut changes = serde_json::to_value(sender.changes_for(&unmarked())).unwrap();
    changes["scope"] = serde_json::json!({ "News": sender.context("k") });
    map.receive_changes(&serde_json::from_value(changes).unwrap()).unwrap();
    assert_eq!(map.get("k").unwrap(), [2]);
}

/// Returns a map in memory with one value, whose dot is the same at each call.
fn with_first_dot<V: Value>(key: &str, value: V) -> ReplicatedMap<String, V> {
    let mut map = ReplicatedMap::open_with(ActorId(1), None, []).unwrap();
    map.put(key.to_owned(), value).commit();
    map
}

fn import_of<V: Value + Clone>(key: &str, value: V) -> Map<V> {
    let mut map = new();
    map.import(&with_first_dot(key, value)).unwrap();
    map
}

#[test]
fn one_value_that_two_versions_have_imported_is_no_conflict() {
    let mut phone = import_of("k", plain("same", None));
    let mut laptop = import_of("k", Card::Plain { text: "same".into() });
    sync(&mut phone, &mut laptop);
    assert_eq!([phone.get("k").unwrap().len(), laptop.get("k").unwrap().len()], [1, 1]);
}

#[test]
fn value_that_0_6_0_returns_without_a_field_is_no_sibling() {
    let mut phone = import_of("k", plain("card", Some(1)));
    let changes = with_first_dot("k", plain("card", None)).changes_for(&unmarked());
    phone.receive_changes(&changes).unwrap();
    assert_eq!(phone.get("k").unwrap(), [plain("card", Some(1))]);
}

#[test]
fn devices_with_one_dot_under_two_keys_keep_their_rows_and_sync_the_others() {
    let (mut phone, mut laptop) = (import_of("Readme", 1), import_of("readme", 1));
    phone.put("other".into(), 2).unwrap();
    sync(&mut phone, &mut laptop);
    assert_eq!(Vec::from_iter(contents(&laptop).into_keys()), ["other", "readme"]);
    assert_eq!(Vec::from_iter(contents(&phone).into_keys()), ["Readme", "other"]);
}

#[test]
fn import_over_a_lost_row_is_refused() {
    let mut phone = import_of("k", 1);
    phone.storage().overwrite(b"rk", None);
    assert!(matches!(phone.import(&with_first_dot("k", 1)), Err(causal::map::Error::Damaged(_))));
}
