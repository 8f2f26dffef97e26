//! The map in memory, whose app stores each batch and carries each message in a format of its own.

use std::collections::{BTreeMap, BTreeSet};

use causal::map::{Changes, Clock, Error, Storage as _};
use causal::{CausalContext, Dot, NodeClock, ReplicatedMap, Watermarks};
use laws::Check;
use laws::spec::{MapCommand, MultiValueMap};
use serde::{Deserialize, Serialize};

use super::{Card, CardV2, Disk, InMemory, Value, bytes, key, load, nonce, save, sent, try_load};

struct Device<V = u32> {
    map: InMemory<V>,
    disk: Disk,
}

impl<V: Value> Device<V> {
    fn start(disk: &Disk) -> Self {
        Self { map: load(disk), disk: disk.backup() }
    }

    fn empty() -> Self {
        Self::start(&Disk::default())
    }

    fn put(&mut self, key: &str, value: V) {
        self.map.put(key.to_owned(), value).store(|batch| save(&mut self.disk, batch)).unwrap();
    }

    fn remove(&mut self, key: &str) {
        self.map.remove(key.to_owned()).store(|batch| save(&mut self.disk, batch)).unwrap();
    }

    fn pull<W: Value>(&mut self, other: &Device<W>) -> Changes<String, V> {
        let changes = sent(&other.map.changes_for(&sent(&self.map.clock())));
        self.map.receive(&changes).unwrap().store(|batch| save(&mut self.disk, batch)).unwrap();
        changes
    }

    fn sync<W: Value>(&mut self, other: &mut Device<W>) {
        self.pull(other);
        other.pull(self);
        self.pull(other);
    }
}

impl Device {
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
fn map_keeps_the_laws_of_a_multi_value_map_through_restarts_and_restores() {
    let backup = |device: &Device| device.disk.backup();
    Check::<Device>::new()
        .sent_states(backup, |device, other| drop(device.pull(&Device::<u32>::start(other))))
        .saving(backup, |_, disk| Device::start(&disk))
        .crashes(backup, |_, _, disk| Device::start(disk))
        .replicas(5)
        .wide_values()
        .runs(seeds::count(2_000))
        .run();
}

#[test]
fn first_version_stores_and_relays_what_it_does_not_know_and_replaces_only_what_it_reads() {
    let (mut newer, mut older, mut far) = (Device::empty(), Device::<Card>::empty(), Device::<CardV2>::empty());
    let colored = CardV2::Plain { text: "hi".into(), color: Some(3) };
    newer.put("a", colored.clone());
    newer.put("b", CardV2::Drawing(1));
    older.pull(&newer);
    let mut older = Device::<Card>::start(&older.disk);
    assert_eq!(Vec::from_iter(older.map.get("a")), [&Card::Plain { text: "hi".into() }]);
    assert_eq!(older.map.iter().count(), 1);
    assert_eq!(Vec::from_iter(older.map.undecodable()), ["b"]);
    older.put("b", Card::Plain { text: "mine".into() });
    older.remove("b");

    far.pull(&older);
    for map in [far.map, load(&older.disk)] {
        assert_eq!(Vec::from_iter(map.get("a").chain(map.get("b"))), [&colored, &CardV2::Drawing(1)]);
    }
}

#[test]
fn any_ordered_key_and_a_value_that_cbor_cannot_hold_arrive() {
    let [mut phone, mut laptop] =
        [(); 2].map(|()| ReplicatedMap::<(char, usize), Option<Option<u8>>>::open_with(nonce(), None, []).unwrap());
    laptop.put(('b', 0), None).commit();
    phone.put(('a', 1), Some(None)).commit();
    laptop.receive(&sent(&phone.changes_for(&laptop.clock()))).unwrap().commit();
    assert_eq!(Vec::from_iter(laptop.get(&('a', 1)).chain(laptop.get(&('b', 0)))), [&Some(None), &None]);
}

#[test]
fn value_that_cannot_be_read_back_fails_the_store_and_replaces_nothing() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Lossy {
        Kept,
        #[serde(skip_serializing)]
        Skipped,
    }
    let mut device = Device::empty();
    device.put("k", Lossy::Kept);
    let why = device.map.put("k".into(), Lossy::Skipped).store(|batch| save(&mut device.disk, batch)).unwrap_err();
    assert!(why.to_string().contains("Lossy::Skipped cannot be serialized"), "{why}");
    assert_eq!(Vec::from_iter(device.map.get("k")), [&Lossy::Kept]);
}

#[test]
fn one_change_is_one_row_with_the_log_and_after_a_restart_without_it() {
    let (mut phone, mut laptop) = (Device::empty(), Device::empty());
    for number in 0..600 {
        phone.put(&key(number * number % 401), 0);
    }
    phone.sync(&mut laptop);
    let mut sizes = Vec::new();
    for restarts in [false, true] {
        phone.remove(&key(if restarts { 1 } else { 4 }));
        phone.put(&key(9), 1);
        if restarts {
            phone = Device::start(&phone.disk);
        }
        let changes = laptop.pull(&phone);
        assert_eq!((changes.len(), laptop.values()), (1, phone.values()));
        sizes.push(bytes(&changes).len());
    }
    assert!(sizes.iter().all(|size| *size < 300), "{sizes:?}");
}

#[test]
fn rows_that_differ_from_the_header_are_refused() {
    let mut device = Device::empty();
    device.put("a", 1);
    let earlier = device.disk.backup();
    device.put("a", 2);
    for id in [&b"H"[..], b"Ra"] {
        for damage in [None, earlier.get(id).unwrap()] {
            let disk = device.disk.backup();
            disk.overwrite(id, damage.as_deref());
            assert!(matches!(try_load::<u32>(&disk), Err(Error::RowsDiffer)));
        }
    }
}

#[test]
fn retired_device_no_longer_keeps_the_clock_from_folding_and_revives_nothing() {
    let [mut phone, mut laptop, mut tablet] = [(); 3].map(|()| Device::empty());
    phone.put("gone", 0);
    phone.sync(&mut tablet);
    phone.remove("gone");
    for start in 0..20 {
        phone = Device::start(&phone.disk);
        phone.put("k", start);
    }
    phone.sync(&mut laptop);
    assert!(bytes(&phone.map.clock()).len() > 300);
    phone.map.retire(tablet.map.device()).commit();
    assert!(bytes(&phone.map.clock()).len() < 100);
    phone.sync(&mut tablet);
    assert_eq!([phone.values().len(), tablet.values().len()], [1, 1]);
}

#[test]
fn mutated_changes_are_refused_or_leave_a_map_that_opens() {
    let (mut phone, mut laptop) = (Device::empty(), Device::<u32>::empty());
    for key in ["a", "b", "c"] {
        phone = Device::start(&phone.disk);
        phone.put(key, 1);
        phone.sync(&mut laptop);
    }
    phone.remove("a");
    phone.put("d", 2);
    let unmarked: Clock = postcard::from_bytes(&[0, 0]).unwrap();
    for clock in [laptop.map.clock(), Clock::default(), unmarked] {
        let message = bytes(&phone.map.changes_for(&clock));
        for bit in 0..message.len() * 8 {
            let mut mutated = message.clone();
            mutated[bit / 8] ^= 1 << (bit % 8);
            let Ok(changes) = postcard::from_bytes(&mutated) else { continue };
            let Device { mut map, mut disk } = Device::<u32>::start(&laptop.disk);
            if let Ok(batch) = map.receive(&changes) {
                batch.store(|batch| save(&mut disk, batch)).unwrap();
                for map in [map, load(&disk)] {
                    let mut device = Device { map, disk: disk.backup() };
                    device.put("e", 3);
                    Device::<u32>::empty().pull(&device);
                }
            }
        }
    }
}

#[test]
fn stored_and_sent_forms_stay_as_they_are() {
    let mut map = InMemory::open_with(causal::ActorId(7), None, []).unwrap();
    map.put("k".to_owned(), 1).commit();
    let batch = map.put("k".to_owned(), 2);
    let stored = serde_json::to_string(&(batch.header(), Vec::from_iter(batch.rows()))).unwrap();
    batch.commit();
    let messages = serde_json::to_string(&(map.clock(), map.changes_for(&Clock::default()))).unwrap();
    let text = format!("{stored}\n{messages}\n");
    assert!(text == include_str!("../../../format/batch.txt").replace('\r', ""), "the format is now:\n{text}");
}

#[test]
#[ignore = "long: many steps"]
fn idle_sync_does_not_grow_with_starts_and_removed_keys_leave_no_rows() {
    let (mut phone, mut laptop) = (Device::<u32>::empty(), Device::<u32>::empty());
    let mut sizes = Vec::new();
    for start in 0..300 {
        (phone, laptop) = (Device::<u32>::start(&phone.disk), Device::<u32>::start(&laptop.disk));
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
    assert_eq!((phone.disk.count(b'R'), laptop.disk.count(b'R')), (1, 1));
}

#[test]
fn update_keeps_a_value_that_arrived_while_the_user_was_editing() {
    let (mut phone, mut laptop) = (Device::<u32>::empty(), Device::<u32>::empty());
    phone.put("k", 1);
    let seen = phone.map.context("k");
    laptop.put("k", 2);
    phone.pull(&laptop);
    phone.map.update("k".to_owned(), &seen, Some(3)).commit();
    assert_eq!(phone.values()["k"], BTreeSet::from([2, 3]));
}

#[test]
fn write_after_a_failed_transaction_does_not_reuse_the_dot_that_a_backup_has() {
    let (mut phone, mut laptop) = (Device::<u32>::empty(), Device::<u32>::empty());
    phone.put("first", 0);
    // The transaction takes effect, though it seems to fail.
    save(&mut phone.disk, &phone.map.put("x".into(), 1)).unwrap();
    let backup = phone.disk.backup();
    phone.put("y", 2);
    laptop.pull(&phone);
    let mut restored = Device::<u32>::start(&backup);
    restored.sync(&mut laptop);
    assert_eq!([restored.values().len(), laptop.values().len()], [3, 3]);
}

#[test]
fn live_copy_becomes_a_device_of_its_own() {
    for has_hub in [false, true] {
        let (mut phone, mut hub) = (Device::<u32>::empty(), Device::<u32>::empty());
        (0..50).for_each(|n| phone.put(&format!("kept {n}"), n));
        let mut copy = Device::<u32>::start(&phone.disk);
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
        let header_bytes = phone.disk.get(b"H").unwrap().unwrap().len();
        assert!(last_rows == 1 && header_bytes < 1_000, "{last_rows} rows, and a header of {header_bytes} bytes");
    }
}

#[test]
fn peers_forget_the_id_that_a_restored_device_has_left() {
    let (mut phone, mut laptop) = (Device::<u32>::empty(), Device::<u32>::empty());
    phone.put("a", 1);
    let backup = phone.disk.backup();
    phone.put("b", 2);
    phone.sync(&mut laptop);
    let mut restored = Device::<u32>::start(&backup);
    restored.pull(&laptop);
    laptop.pull(&restored);
    assert_eq!(Vec::from_iter(laptop.map.peers()), [restored.map.device()]);
}

#[test]
fn watermarks_keep_their_members_and_clocks_through_serde() {
    let mut known = Watermarks::new([(1_u8, 1_u8), (2, 2)]);
    known.advance(&(1, 1), &NodeClock::from(CausalContext::new().with(Dot::new(5_u64, 1))));
    assert_eq!(sent::<Watermarks<_, _>>(&known), known);
    let mut again: Watermarks<(u8, u8), u64> = serde_json::from_str(&serde_json::to_string(&known).unwrap()).unwrap();
    assert!(again.remove_member(&(2, 2)) && !again.add_member((1, 1)));
    assert!(again.stable_cut().contains(&Dot::new(5, 1)));
}
