//! `ReplicatedMap` with its rows in memory, stored and sent in bytes: under `laws`, and against a model that keeps every event.
#![expect(clippy::unwrap_used, reason = "a test fails where it unwraps")]

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use causal::map::{Batch, Changes, Clock, MapError};
use causal::{ActorId, CausalContext, Dot, NodeClock, ReplicatedMap, Watermarks};
use laws::Check;
use laws::spec::{MapCommand, MultiValueMap};
use serde::Serialize;
use serde::de::DeserializeOwned;

type Map = ReplicatedMap<String, u32>;

thread_local!(static STARTS: Cell<u64> = const { Cell::new(0) });

fn bytes(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).unwrap()
}

fn sent<T: Serialize + DeserializeOwned>(value: &T) -> T {
    postcard::from_bytes(&bytes(value)).unwrap()
}

#[derive(Clone, Default)]
struct Database {
    header: Option<Vec<u8>>,
    rows: BTreeMap<String, Vec<u8>>,
}

impl Database {
    fn write(&mut self, batch: &Batch<'_, String, u32>) {
        self.header = Some(bytes(batch.header()));
        for (key, row) in batch.rows() {
            match row {
                Some(row) => self.rows.insert(key.clone(), bytes(row)),
                None => self.rows.remove(key),
            };
        }
    }

    fn store(&mut self, batch: Batch<'_, String, u32>) {
        if !batch.is_empty() {
            self.write(&batch);
        }
        batch.commit();
    }

    fn open(&self) -> Result<Map, MapError> {
        STARTS.set(STARTS.get() + 1);
        let random = ActorId(fastrand::Rng::with_seed(STARTS.get()).u64(..));
        let header = self.header.as_ref().map(|bytes| postcard::from_bytes(bytes).unwrap());
        Map::open_with(
            random,
            header,
            self.rows.iter().map(|(key, row)| (key.clone(), postcard::from_bytes(row).unwrap())),
        )
    }
}

struct Device {
    map: Map,
    database: Database,
}

impl Device {
    fn start(database: &Database) -> Self {
        Self { map: database.open().unwrap(), database: database.clone() }
    }

    fn empty() -> Self {
        Self::start(&Database::default())
    }

    fn put(&mut self, key: &str, value: u32) {
        self.database.store(self.map.put(key.to_owned(), value));
    }

    fn remove(&mut self, key: &str) {
        self.database.store(self.map.remove(key.to_owned()));
    }

    fn truncate(&mut self) {
        self.database.store(self.map.truncate());
    }

    fn pull(&mut self, other: &Self) -> Changes<String, u32> {
        let changes = sent(&other.map.changes_for(&sent(&self.map.clock())));
        self.database.store(self.map.receive(&changes).unwrap());
        changes
    }

    fn sync(&mut self, other: &mut Self) {
        self.pull(other);
        other.pull(self);
        self.pull(other);
    }

    fn values(&self) -> BTreeMap<String, BTreeSet<u32>> {
        self.map.iter().map(|(key, row)| (key.clone(), row.values().copied().collect())).collect()
    }
}

impl laws::Replica for Device {
    type Spec = MultiValueMap;
    type Update = ();

    fn new(_id: u8) -> Self {
        Self::empty()
    }

    fn edit(&mut self, command: &MapCommand) {
        match command {
            MapCommand::Set(key, value) => self.put(key, *value),
            MapCommand::Remove(key) => self.remove(key),
            _ => unreachable!(),
        }
    }

    fn read(&self) -> BTreeMap<String, BTreeSet<u32>> {
        self.values()
    }
}

#[test]
fn map_keeps_the_laws_of_a_multi_value_map_through_restarts_restores_and_truncations() {
    let database = |device: &Device| device.database.clone();
    Check::<Device>::new()
        .sent_states(database, |device, other| drop(device.pull(&Device::start(other))))
        .saving(database, |_, database| Device::start(&database))
        .crashes(database, |_, _, database| Device::start(database))
        .garbage_collection(|_| (), |device, _| device.truncate())
        .replicas(5)
        .wide_values()
        .runs(seeds::count(10_000))
        .run();
}

/// Every event with its key, its value and the events that it has replaced.
#[derive(Default)]
struct Model(Vec<(String, Option<u32>, BTreeSet<usize>)>);

impl Model {
    fn add(&mut self, key: &str, value: Option<u32>, seen: &mut BTreeSet<usize>) {
        self.0.push((key.to_owned(), value, seen.clone()));
        seen.insert(self.0.len() - 1);
    }

    fn values(&self, seen: &BTreeSet<usize>) -> BTreeMap<String, BTreeSet<u32>> {
        let mut values: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for event in seen {
            let (key, value, _) = &self.0[*event];
            let is_replaced = seen.iter().any(|later| self.0[*later].0 == *key && self.0[*later].2.contains(event));
            if let (Some(value), false) = (value, is_replaced) {
                values.entry(key.clone()).or_default().insert(*value);
            }
        }
        values
    }
}

#[test]
fn devices_that_join_retire_and_are_restored_or_copied_read_exactly_what_they_have_received() {
    for seed in 0..seeds::count(20_000) {
        let random = &mut fastrand::Rng::with_seed(seed);
        let mut model = Model::default();
        let mut devices: Vec<(Device, BTreeSet<usize>)> = (0..3).map(|_| (Device::empty(), BTreeSet::new())).collect();
        let mut backups = vec![(Database::default(), BTreeSet::new())];
        let mut late_messages = Vec::new();
        for step in 0..80 {
            let (at, other) = (random.usize(..devices.len()), random.usize(..devices.len()));
            let key = ["x", "y", "z"][random.usize(..3)];
            let answer = (devices[other].0.map.changes_for(&devices[at].0.map.clock()), devices[other].1.clone());
            let (device, seen) = &mut devices[at];
            match random.u8(..24) {
                0..5 => {
                    device.put(key, step);
                    model.add(key, Some(step), seen);
                }
                5..8 => {
                    device.remove(key);
                    model.add(key, None, seen);
                }
                8..15 => {
                    device.database.store(device.map.receive(&sent(&answer.0)).unwrap());
                    seen.extend(answer.1);
                }
                15 => late_messages.push(answer),
                // It may be for another device, or for this one before a restore.
                16 if !late_messages.is_empty() => {
                    let (changes, theirs) = &late_messages[random.usize(..late_messages.len())];
                    match device.map.receive(changes) {
                        Ok(batch) => {
                            device.database.store(batch);
                            seen.extend(theirs);
                        }
                        Err(why) => assert_eq!(why, MapError::OtherClock, "seed {seed}"),
                    }
                }
                17 => backups.push((device.database.clone(), seen.clone())),
                18 => {
                    let (database, theirs) = &backups[random.usize(..backups.len())];
                    (*device, *seen) = (Device::start(database), theirs.clone());
                }
                19 => device.truncate(),
                20 => {
                    let peer = device.map.peers().next().unwrap_or_default();
                    device.database.store(device.map.retire(peer));
                }
                // The transaction takes effect, but reports an error. The next one must leave no trace of it.
                21 => {
                    let batch = device.map.put("failed".to_owned(), step);
                    device.database.write(&batch);
                    drop(batch);
                    device.put(key, step);
                    model.add(key, Some(step), seen);
                }
                _ => *device = Device::start(&device.database),
            }
            assert_eq!(device.values(), model.values(seen), "seed {seed}, step {step}");
        }
    }
}

#[test]
#[ignore = "long: many steps"]
fn idle_sync_does_not_grow_with_starts_and_removed_keys_leave_no_rows() {
    let (mut phone, mut laptop) = (Device::empty(), Device::empty());
    let mut sizes = Vec::new();
    for start in 0..300 {
        (phone, laptop) = (Device::start(&phone.database), Device::start(&laptop.database));
        phone.put(&start.to_string(), start);
        laptop.put("last", start);
        phone.sync(&mut laptop);
        laptop.remove(&start.to_string());
        laptop.sync(&mut phone);
        let changes = phone.pull(&laptop);
        assert!(changes.is_empty());
        sizes.push(bytes(&phone.map.clock()).len() + bytes(&changes).len());
    }
    assert!(sizes.iter().all(|size| *size < 200), "{sizes:?}");
    assert_eq!((phone.database.rows.len(), laptop.database.rows.len()), (1, 1));
}

#[test]
fn only_changed_rows_are_sent_until_a_peer_is_behind_the_truncated_log() {
    let [mut phone, mut laptop, mut tablet] = [(); 3].map(|()| Device::empty());
    for number in 0..100 {
        phone.put(&number.to_string(), number);
    }
    phone.sync(&mut laptop);
    phone.sync(&mut tablet);
    let backup = laptop.database.clone();
    phone.remove("1");
    phone.put("2", 0);
    assert_eq!(laptop.pull(&phone).len(), 2);
    phone.pull(&laptop);
    assert_eq!(phone.database.rows.len(), 100, "the tablet lacks the removal");
    phone.database.store(phone.map.retire(tablet.map.device()));
    assert_eq!(phone.database.rows.len(), 99);
    for mut behind in [tablet, Device::start(&backup)] {
        assert_eq!(behind.pull(&phone).len(), 99);
        phone.pull(&behind);
        assert_eq!((behind.values(), phone.map.iter().count()), (phone.values(), 99));
    }
}

#[test]
fn update_keeps_a_value_that_arrived_while_the_user_was_editing() {
    let (mut phone, mut laptop) = (Device::empty(), Device::empty());
    phone.put("k", 1);
    let seen = phone.map.context("k");
    laptop.put("k", 2);
    phone.pull(&laptop);
    phone.database.store(phone.map.update("k".to_owned(), &seen, Some(3)));
    assert_eq!(phone.values()["k"], BTreeSet::from([2, 3]));
}

#[test]
fn rows_that_differ_from_the_header_are_refused() {
    let mut device = Device::empty();
    device.put("a", 1);
    let earlier = device.database.clone();
    device.put("a", 2);
    let Database { header, rows } = device.database;
    for (header, rows) in
        [(header.clone(), BTreeMap::new()), (header, earlier.rows), (earlier.header, rows.clone()), (None, rows)]
    {
        assert_eq!(Database { header, rows }.open().unwrap_err(), MapError::RowsDiffer);
    }
}

#[test]
fn write_after_a_failed_transaction_does_not_reuse_the_dot_that_a_backup_has() {
    let (mut phone, mut laptop) = (Device::empty(), Device::empty());
    phone.put("first", 0);
    // The transaction takes effect, though it seems to fail.
    phone.database.write(&phone.map.put("x".into(), 1));
    let backup = phone.database.clone();
    phone.put("y", 2);
    laptop.pull(&phone);
    let mut restored = Device::start(&backup);
    restored.sync(&mut laptop);
    assert_eq!([restored.values().len(), laptop.values().len()], [3, 3]);
}

#[test]
fn live_copy_becomes_a_device_of_its_own() {
    for has_hub in [false, true] {
        let (mut phone, mut hub) = (Device::empty(), Device::empty());
        (0..50).for_each(|n| phone.put(&format!("kept {n}"), n));
        let mut copy = Device::start(&phone.database);
        let mut last_rows = 0;
        for round in 0..100 {
            phone.put("passing", round);
            if has_hub {
                hub.sync(&mut phone);
            }
            last_rows = copy.pull(if has_hub { &hub } else { &phone }).len();
            copy.remove("passing");
            if has_hub {
                hub.pull(&copy);
            }
            phone.pull(if has_hub { &hub } else { &copy });
        }
        assert_ne!(phone.map.device(), copy.map.device());
        let header_bytes = bytes(&phone.database.header).len();
        assert!(last_rows == 1 && header_bytes < 1_000, "{last_rows} rows, and a header of {header_bytes} bytes");
    }
}

#[test]
fn peers_stop_keeping_removals_for_the_id_that_a_restored_device_has_left() {
    let (mut phone, mut laptop) = (Device::empty(), Device::empty());
    phone.put("a", 1);
    let backup = phone.database.clone();
    phone.put("b", 2);
    phone.sync(&mut laptop);
    let mut restored = Device::start(&backup);
    restored.pull(&laptop);
    laptop.pull(&restored);
    assert_eq!(Vec::from_iter(laptop.map.peers()), [restored.map.device()]);
}

#[test]
fn retiring_the_last_peer_drops_all_removals() {
    let (mut phone, mut laptop) = (Device::empty(), Device::empty());
    laptop.put("a", 1);
    phone.pull(&laptop);
    phone.remove("a");
    phone.database.store(phone.map.retire(laptop.map.device()));
    assert!(phone.database.rows.is_empty());
}

#[test]
fn key_that_storage_has_changed_stops_the_sync_until_it_is_corrected() {
    let (mut phone, mut laptop) = (Device::empty(), Device::empty());
    phone.put("Readme", 1);
    laptop.pull(&phone);
    let row = phone.database.rows.remove("Readme").unwrap();
    phone.database.rows.insert("readme".into(), row);
    let mut phone = Device::start(&phone.database);
    laptop.put("other", 2);
    laptop.truncate();
    let changes = laptop.map.changes_for(&phone.map.clock());
    let Err(MapError::DoubleSpent(spent)) = phone.map.receive(&changes) else { panic!("the row would be lost") };
    assert_eq!(phone.map.key_of(&spent.0).map(String::as_str), Some("readme"));
    let row = phone.database.rows.remove("readme").unwrap();
    phone.database.rows.insert("Readme".into(), row);
    let mut phone = Device::start(&phone.database);
    phone.sync(&mut laptop);
    assert_eq!(Vec::from_iter(laptop.values().into_keys()), ["Readme", "other"]);
}

#[test]
fn mutated_changes_are_refused_or_leave_a_map_that_opens() {
    let (mut phone, mut laptop) = (Device::empty(), Device::empty());
    for key in ["a", "b", "c"] {
        phone = Device::start(&phone.database);
        phone.put(key, 1);
        phone.sync(&mut laptop);
    }
    phone.remove("a");
    phone.put("d", 2);
    for clock in [laptop.map.clock(), Clock::default()] {
        let message = bytes(&phone.map.changes_for(&clock));
        for bit in 0..message.len() * 8 {
            let mut mutated = message.clone();
            mutated[bit / 8] ^= 1 << (bit % 8);
            let Ok(changes) = postcard::from_bytes(&mutated) else { continue };
            let Device { mut map, mut database } = Device::start(&laptop.database);
            if let Ok(batch) = map.receive(&changes) {
                database.store(batch);
                let mut reopened = Device::start(&database);
                reopened.put("e", 3);
                Device::empty().pull(&reopened);
            }
        }
    }
}

#[test]
fn stored_and_sent_forms_stay_as_they_are() {
    let mut map = Map::open_with(ActorId(7), None, []).unwrap();
    map.put("gone".to_owned(), 1).commit();
    let batch = map.put("k".to_owned(), 2);
    let row = batch.rows().next().unwrap().1.unwrap();
    let stored = serde_json::to_string(&(batch.header(), row)).unwrap();
    batch.commit();
    map.remove("gone".to_owned()).commit();
    let changes = serde_json::to_string(&map.changes_for(&Clock::default())).unwrap();
    assert_eq!(
        stored,
        r#"[{"device":7,"former":null,"clock":"EQAAAAAAAAAHAAAAAAAAAAAHAAA","logged":"EQAAAAAAAAAHAAAAAAAAAAAHAAA","peers":[],"checksum":11694592904137805406},{"values":[[{"actor":{"device":7,"start":0,"nonce":7},"counter":2},2]],"removals":[]}]"#
    );
    assert_eq!(
        changes,
        r#"{"sender":7,"former":null,"clock":{"folds":[],"recent":"EQAAAAAAAAAHAAAAAAAAAAAHAAE"},"scope":{"News":"EQAAAAAAAAAHAAAAAAAAAAAHAAE"},"rows":[["gone",{"values":[],"removals":[[{"actor":{"device":7,"start":0,"nonce":7},"counter":3},null]]}],["k",{"values":[[{"actor":{"device":7,"start":0,"nonce":7},"counter":2},2]],"removals":[]}]]}"#
    );
}

#[test]
fn watermarks_keep_their_members_and_clocks_through_serde() {
    let mut known = Watermarks::new([(1_u8, 1_u8), (2, 2)]);
    known.advance(&(1, 1), &NodeClock::from(CausalContext::new().with(Dot::new(5_u64, 1))));
    assert_eq!(sent(&known), known);
    let mut again: Watermarks<(u8, u8), u64> = serde_json::from_str(&serde_json::to_string(&known).unwrap()).unwrap();
    assert!(again.remove_member(&(2, 2)) && !again.add_member((1, 1)));
    assert!(again.stable_cut().contains(&Dot::new(5, 1)));
}

#[test]
fn different_values_under_one_dot_become_siblings_and_hold_up_no_sync() {
    let (mut phone, mut laptop) = (Device::empty(), Device::empty());
    phone.put("changed", 1);
    laptop.pull(&phone);
    // The value's byte is the last before the row's removals.
    let row = laptop.database.rows.get_mut("changed").unwrap();
    let at = row.len() - 2;
    row[at] = 2;
    let mut laptop = Device::start(&laptop.database);
    phone.put("other", 3);
    phone.truncate();
    laptop.sync(&mut phone);
    assert_eq!(phone.values()["changed"], BTreeSet::from([1, 2]));
    assert_eq!(Device::start(&laptop.database).values(), phone.values());
}
