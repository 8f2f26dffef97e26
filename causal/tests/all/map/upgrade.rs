//! Maps in memory, as 0.6.0 has stored them: their import, and their syncs with maps on disk.

use std::collections::BTreeMap;

use causal::ReplicatedMap;
use causal::map::{Header, Row};
use serde::Deserialize;

use super::{Card, CardV2, Map, STARTS, Value, contents, key, new, nonce, open, pull, sync};

#[derive(Deserialize)]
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

/// The laptop ran the app's first version, and has dropped the color of "a". Each has a change that the other lacks.
#[test]
fn stores_of_0_6_0_sync_on_and_keep_both_values_of_one_dot() {
    let mut phone = imported::<CardV2>(serde_json::from_str(include_str!("../../stores/0.6.0/phone.json")).unwrap());
    let laptop = imported::<Card>(postcard::from_bytes(include_bytes!("../../stores/0.6.0/laptop.postcard")).unwrap());
    let mut laptop = open::<CardV2>(laptop.storage());
    sync(&mut phone, &mut laptop);
    pull(&mut phone, &laptop);
    let mut both = contents(&phone);
    assert_eq!(contents(&laptop), both);
    both.values_mut().for_each(|values| values.sort());
    let expected = [
        ("a", vec![plain("a", None), plain("a", Some(1))]),
        ("b", vec![plain("b", None)]),
        ("d", vec![plain("laptop", None), plain("phone", None)]),
        ("e", vec![plain("e", None)]),
    ];
    assert_eq!(both, expected.map(|(key, values)| (key.to_owned(), values)).into());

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

#[expect(clippy::large_enum_variant, reason = "there are four")]
enum Device {
    InMemory(ReplicatedMap<String, u32>),
    OnDisk(Map<u32>),
}

/// The same steps run on devices that stay in memory, and on devices that move to disk one by one.
#[test]
fn devices_in_memory_and_on_disk_sync_as_if_all_were_in_memory() {
    for seed in seeds::range(3_000) {
        let random = &mut fastrand::Rng::with_seed(seed);
        STARTS.set(random.fork());
        let in_memory = || ReplicatedMap::<String, u32>::open_with(nonce(), None, []).unwrap();
        let mut models = [(); 4].map(|()| in_memory());
        let mut devices = [(); 4].map(|()| Device::InMemory(in_memory()));
        for step in 0..80 {
            let (at, key) = (random.usize(..4), key(random.usize(..3)));
            let other = (at + random.usize(1..4)) % 4;
            let [device, sender] = devices.get_disjoint_mut([at, other]).unwrap();
            match (random.u8(..16), &mut *device) {
                (choice @ 0..6, device) => {
                    let value = (choice > 1).then_some(step);
                    let seen = models[at].context(&key);
                    models[at].update(key.clone(), &seen, value).commit();
                    match device {
                        Device::InMemory(map) => map.update(key.clone(), &map.context(&key), value).commit(),
                        Device::OnDisk(map) => map.update(key.clone(), &map.context(&key).unwrap(), value).unwrap(),
                    }
                }
                (6, Device::InMemory(earlier)) => {
                    let mut map = new();
                    map.import(earlier).unwrap();
                    *device = Device::OnDisk(map);
                }
                (7, Device::InMemory(map)) => map.truncate().commit(),
                (7, Device::OnDisk(map)) => map.truncate().unwrap(),
                (_, device) => {
                    let changes = models[other].changes_for(&models[at].clock());
                    models[at].receive(&changes).unwrap().commit();
                    match (device, sender) {
                        (Device::OnDisk(map), Device::OnDisk(sender)) => _ = pull(map, sender),
                        (Device::OnDisk(map), Device::InMemory(sender)) => {
                            map.receive_changes(&sender.changes_for(&map.clock().unwrap())).unwrap();
                        }
                        (Device::InMemory(map), Device::OnDisk(sender)) => {
                            map.receive(&sender.changes_for(&map.clock()).unwrap()).unwrap().commit();
                        }
                        (Device::InMemory(map), Device::InMemory(sender)) => {
                            map.receive(&sender.changes_for(&map.clock())).unwrap().commit();
                        }
                    }
                }
            }
            let values = |map: &ReplicatedMap<String, u32>| -> BTreeMap<String, Vec<u32>> {
                map.iter().map(|(key, row)| (key.clone(), row.values().copied().collect())).collect()
            };
            let mut found = match &devices[at] {
                Device::InMemory(map) => values(map),
                Device::OnDisk(map) => contents(map),
            };
            let mut expected = values(&models[at]);
            found.values_mut().chain(expected.values_mut()).for_each(|values| values.sort_unstable());
            assert_eq!(found, expected, "seed {seed}, step {step}");
        }
    }
}

/// Returns a map in memory with one value, whose dot is the same at each call.
fn with_first_dot<V: Clone>(key: &str, value: V) -> ReplicatedMap<String, V> {
    let mut map = ReplicatedMap::open_with(causal::ActorId(1), None, []).unwrap();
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
fn value_that_a_map_in_memory_returns_without_a_field_is_no_sibling() {
    let mut phone = import_of("k", plain("card", Some(1)));
    let changes = with_first_dot("k", plain("card", None)).changes_for(&causal::map::Clock::default());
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
