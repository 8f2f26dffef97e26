//! One test for each promise of the map: of its values, its costs, its transactions and its name.

use std::ops::Bound;

use causal::map::{Error, MAX_MESSAGE_BYTES, MemoryStorage};
use causal::{ActorId, ReplicatedMap};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{Card, CardV2, Disk, Map, Value, contents, filled, key, new, nonce, open, pull, sync};

/// Exchanges some messages of a sync, and returns the next request.
fn exchange<V: Value>(map: &mut Map<V>, other: &Map<V>, mut request: Vec<u8>, rounds: usize) -> Vec<u8> {
    for _ in 0..rounds {
        request = map.receive(&other.answer(&request).unwrap()).unwrap().expect("the sync is not complete");
    }
    request
}

fn begin<V: Value>(map: &mut Map<V>, other: &Map<V>, rounds: usize) -> Vec<u8> {
    let request = map.request().unwrap();
    exchange(map, other, request, rounds)
}

/// Returns a map whose rows need a page each.
fn large_rows(rows: usize) -> Map<String> {
    let mut map = new();
    for number in 0..rows {
        map.put(key(number), "x".repeat(MAX_MESSAGE_BYTES * 2 / 3)).unwrap();
    }
    map
}

#[test]
fn first_version_relays_what_it_cannot_decode_and_reads_it_after_its_upgrade() {
    let (mut newer, mut older, mut far) = (new::<CardV2>(), new::<Card>(), new::<CardV2>());
    newer.put("a".into(), CardV2::Plain { text: "hi".into(), color: Some(3) }).unwrap();
    newer.put("b".into(), CardV2::Drawing(1)).unwrap();
    older.put("b".into(), Card::Plain { text: "mine".into() }).unwrap();
    sync(&mut newer, &mut older);
    assert_eq!(older.get("a").unwrap(), [Card::Plain { text: "hi".into() }]);
    let why = older.get("b").unwrap_err().to_string();
    assert!(why.starts_with("cannot decode the row \"b\": unknown variant `Drawing`"), "{why}");
    let siblings = older.iter().last().unwrap().unwrap().siblings();
    assert_eq!(Vec::from_iter(siblings.into_iter().flat_map(|it| it.1)), [Card::Plain { text: "mine".into() }]);

    pull(&mut far, &older);
    assert_eq!(contents(&far), contents(&newer));
    assert_eq!(contents(&open::<CardV2>(older.storage())), contents(&newer));
}

#[test]
fn value_that_cannot_be_read_back_is_refused() {
    #[derive(PartialEq, Serialize, Deserialize)]
    struct Lossy {
        #[serde(skip_serializing)]
        needed: u8,
    }
    let mut map = new();
    assert!(matches!(map.put("k".into(), Lossy { needed: 1 }), Err(Error::Unencodable(_))));
    assert_eq!(map.iter().count(), 0);
}

#[test]
fn value_that_reads_back_as_another_is_refused_but_a_skipped_field_is_not() {
    #[expect(clippy::option_option, reason = "CBOR has one null")]
    #[derive(PartialEq, Serialize, Deserialize)]
    struct Patch {
        due: Option<Option<u8>>,
        #[serde(skip)]
        is_open: bool,
    }
    let mut map = new();
    assert!(matches!(map.put("k".into(), Patch { due: Some(None), is_open: false }), Err(Error::Unencodable(_))));
    map.put("k".into(), Patch { due: Some(Some(1)), is_open: true }).unwrap();
}

#[test]
fn large_value_arrives_while_both_sides_write_and_the_link_breaks() {
    for writer in 0..2 {
        let mut devices = [new::<String>(), new()];
        devices[writer].put("photo".into(), "p".repeat(3 * MAX_MESSAGE_BYTES)).unwrap();
        let [one, other] = &mut devices;
        sync(one, other);
        let (sender, mut receiver) = (&mut devices[1 - writer], new::<String>());
        for attempt in 0..5 {
            let mut next = Some(receiver.request().unwrap());
            for _ in 0..2 {
                let Some(request) = next else { break };
                sender.put("draft".into(), attempt.to_string()).unwrap();
                next = receiver.receive(&sender.answer(&request).unwrap()).unwrap();
            }
            receiver.put("own".into(), attempt.to_string()).unwrap();
        }
        assert_eq!(receiver.get("photo").unwrap().len(), 1);
    }
}

#[test]
fn start_and_read_touch_only_the_header_and_the_row() {
    let disk = filled(2_000).storage().backup();
    assert_eq!(open::<u32>(&disk).get(&key(1_234)).unwrap(), [0]);
    assert!(disk.0.bytes_read.get() < 200 && disk.0.bytes_written.get() == 0, "{}", disk.0.bytes_read.get());
}

#[test]
fn ranges_of_keys_are_in_the_order_of_their_type() {
    let mut map = ReplicatedMap::<i32, (), _>::open_in_with(nonce(), MemoryStorage::new(), "").unwrap();
    (-300..300).rev().for_each(|number| map.put(number, ()).unwrap());
    let keys = |bounds: (Bound<i32>, Bound<i32>)| Vec::from_iter(map.range(bounds).map(|it| *it.unwrap().key()));
    assert_eq!(keys((Bound::Unbounded, Bound::Unbounded)), Vec::from_iter(-300..300));
    assert_eq!(keys((Bound::Included(-1), Bound::Excluded(2))), [-1, 0, 1]);
    assert_eq!(keys((Bound::Excluded(-1), Bound::Included(2))), [0, 1, 2]);
    assert!(keys((Bound::Included(2), Bound::Excluded(1))).is_empty());
}

#[test]
fn sync_of_one_row_is_small_with_and_without_the_log_and_from_a_stranger() {
    let (mut phone, mut laptop, mut tablet) = (filled(5_000), new::<u32>(), new::<u32>());
    sync(&mut phone, &mut laptop);
    sync(&mut laptop, &mut tablet);
    for version in 1..=1_000 {
        phone.put(key(7), version).unwrap();
    }
    phone.storage().0.bytes_read.set(0);
    let with_log = pull(&mut tablet, &phone);
    phone.remove(key(4_000)).unwrap();
    phone.truncate().unwrap();
    let without_log = pull(&mut tablet, &phone);
    let relayed = pull(&mut laptop, &tablet);
    assert!(with_log < 1_000 && without_log < 2_000 && relayed < 3_000, "{with_log}, {without_log}, {relayed}");
    assert_eq!(contents(&laptop), contents(&phone));
}

#[test]
fn puts_and_syncs_do_not_grow_with_the_starts() {
    let (disk, mut laptop) = (Disk::default(), new::<u32>());
    let mut costs = Vec::new();
    for start in 0..300 {
        let mut phone = open(&disk);
        disk.0.bytes_written.set(0);
        phone.put("page".into(), start).unwrap();
        if start % 100 < 2 {
            let written = disk.0.bytes_written.get();
            costs.push((written, pull(&mut laptop, &phone), pull(&mut laptop, &phone)));
            laptop.put("seen".into(), start).unwrap();
            pull(&mut phone, &laptop);
        }
    }
    let (written, one_row, idle) = costs[5];
    assert!(written < costs[1].0 + 20 && one_row < 700 && idle < 200, "{costs:?}");
}

#[test]
fn put_writes_its_row_and_beside_the_header_until_the_journal_is_full() {
    let (mut phone, mut laptop) = (filled(512), new::<u32>());
    pull(&mut laptop, &phone);
    let others = |disk: &Disk| Vec::from_iter(disk.records().into_iter().filter(|(id, _)| !b"ghr".contains(&id[0])));
    let before = others(phone.storage());
    for version in 1..512 {
        phone.put(key(version % 100), version as u32).unwrap();
    }
    assert!(others(phone.storage()) == before && phone.storage().count(b'g') == 511);
    for _ in 0..2 {
        pull(&mut laptop, &phone);
        assert_eq!(contents(&laptop), contents(&phone));
        phone.remove(key(phone.iter().count() - 1)).unwrap();
    }
    assert_eq!(phone.storage().count(b'g'), 1);
}

#[test]
fn storage_from_before_the_journal_opens_and_takes_writes() {
    let unhex = |text: &str| {
        Vec::from_iter((0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()))
    };
    let disk = Disk::default();
    for line in include_str!("../../stores/records-1.txt").lines() {
        let (id, value) = line.split_once(' ').unwrap();
        disk.overwrite(&unhex(id), Some(&unhex(value)));
    }
    let [mut map, mut other] =
        [disk, Disk::default()].map(|disk| Map::<u32>::open_in_with(nonce(), disk, "m").unwrap());
    map.put("c".into(), 4).unwrap();
    map.verify().unwrap();
    pull(&mut other, &map);
    assert_eq!(Vec::from_iter(contents(&other).into_values()), [[3], [4]]);
}

#[test]
fn log_is_bounded_without_any_peer() {
    let (mut phone, mut laptop) = (filled(2), new::<u32>());
    pull(&mut laptop, &phone);
    phone.remove(key(0)).unwrap();
    phone.transaction(|map| (0..10_300).try_for_each(|version| map.put(key(1), version))).unwrap();
    assert_eq!([phone.storage().count(b'l'), phone.storage().count(b'd')], [0, 1]);
    pull(&mut laptop, &phone);
    assert_eq!(contents(&laptop), contents(&phone));
}

#[test]
fn broken_sync_shows_nothing_and_resumes_after_a_restart() {
    let (phone, mut laptop) = (large_rows(5), new::<String>());
    begin(&mut laptop, &phone, 5);
    let mut laptop = open::<String>(laptop.storage());
    laptop.put("meanwhile".into(), String::new()).unwrap();
    assert_eq!(laptop.iter().count(), 1);
    assert!(pull(&mut laptop, &phone) < MAX_MESSAGE_BYTES);
    assert_eq!((laptop.iter().count(), laptop.storage().count(b's'), laptop.storage().count(b't')), (6, 0, 0));
}

#[test]
fn value_that_is_larger_than_a_message_arrives_even_if_it_changes_on_the_way() {
    let (mut phone, mut laptop) = (new::<String>(), new::<String>());
    phone.put("film".into(), "a".repeat(3 * MAX_MESSAGE_BYTES)).unwrap();
    begin(&mut laptop, &phone, 3);
    phone.put("film".into(), "b".repeat(3 * MAX_MESSAGE_BYTES)).unwrap();
    pull(&mut laptop, &phone);
    assert!(contents(&laptop) == contents(&phone) && laptop.storage().count(b's') == 0);
}

#[test]
fn removal_of_a_staged_row_arrives_although_the_log_is_truncated_during_the_sync() {
    let (mut phone, mut laptop) = (large_rows(3), new::<String>());
    laptop.put("own".into(), String::new()).unwrap();
    begin(&mut laptop, &phone, 2);
    phone.remove(key(0)).unwrap();
    phone.truncate().unwrap();
    pull(&mut laptop, &phone);
    assert_eq!(Vec::from_iter(contents(&laptop).into_keys()), [key(1), key(2), "own".into()]);
}

#[test]
fn sender_that_is_restored_during_a_sync_leaves_no_half_transaction() {
    let (mut phone, mut laptop) = (large_rows(1), new::<String>());
    let backup = phone.storage().backup();
    let large = "y".repeat(MAX_MESSAGE_BYTES * 2 / 3);
    phone.transaction(|map| (1..3).try_for_each(|number| map.put(key(number), large.clone()))).unwrap();
    begin(&mut laptop, &phone, 3);
    pull(&mut laptop, &open::<String>(&backup));
    assert_eq!(laptop.iter().count(), 1);
}

#[test]
fn row_that_another_sync_brings_meanwhile_is_removed_if_the_sender_has_removed_it() {
    let (mut phone, mut laptop, mut tablet) = (filled(1), new::<u32>(), new::<u32>());
    pull(&mut tablet, &phone);
    phone.remove(key(0)).unwrap();
    phone.truncate().unwrap();
    tablet.put("other".into(), 1).unwrap();
    let request = begin(&mut laptop, &phone, 1);
    pull(&mut laptop, &tablet);
    assert_eq!(laptop.receive(&phone.answer(&request).unwrap()).unwrap(), None);
    assert!(laptop.get(&key(0)).unwrap().is_empty());
}

#[test]
fn pages_of_an_abandoned_sync_are_dropped_once_another_device_has_brought_them() {
    let (phone, mut laptop, mut tablet) = (large_rows(2), new::<String>(), new::<String>());
    pull(&mut tablet, &phone);
    begin(&mut laptop, &phone, 2);
    assert_eq!(laptop.storage().count(b's'), 1);
    pull(&mut laptop, &tablet);
    assert_eq!((laptop.storage().count(b's'), laptop.storage().count(b't')), (0, 0));
}

#[test]
fn transaction_is_whole_or_undone_wherever_the_disk_fails_and_even_if_the_app_ignores_that() {
    for calls in 0..40 {
        let mut map = filled(2);
        let disk = map.storage().clone();
        disk.0.calls_left.set(Some(calls));
        let outcome = map.transaction(|map| {
            _ = map.put(key(0), 1);
            _ = map.put(key(1), 1);
            Ok::<_, Error>(())
        });
        disk.0.calls_left.set(None);
        let expected = u32::from(outcome.is_ok());
        assert_eq!(Vec::from_iter(contents(&map).into_values()), [[expected]; 2], "after {calls} calls");
        map.verify().unwrap();
    }
}

#[test]
fn transaction_that_fails_or_panics_is_undone() {
    let mut map = filled(1);
    let failed: Result<(), Box<dyn std::error::Error>> = map.transaction(|map| {
        map.remove(key(0))?;
        assert!(map.get(&key(0))?.is_empty());
        Err("the app objects".into())
    });
    let panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        map.transaction::<(), Error>(|map| panic!("after {:?}", map.remove(key(0))))
    }));
    assert!(failed.is_err() && panicked.is_err());
    assert_eq!(map.get(&key(0)).unwrap(), [0]);
}

#[test]
fn storage_that_is_restored_below_an_open_map_reuses_no_dot() {
    let (mut phone, mut laptop) = (filled(1), new::<u32>());
    let backup = phone.storage().backup();
    phone.put("lost".into(), 1).unwrap();
    pull(&mut laptop, &phone);
    phone.storage().0.records.swap(&backup.0.records);
    let device = phone.device().unwrap();
    phone.put("new".into(), 2).unwrap();
    sync(&mut phone, &mut laptop);
    assert_eq!([phone.iter().count(), laptop.iter().count()], [3, 3]);
    assert_ne!(phone.device().unwrap(), device);
}

#[test]
fn update_keeps_a_value_that_arrived_while_the_user_was_editing() {
    let (mut phone, mut laptop) = (filled(1), new::<u32>());
    let seen = phone.context(&key(0)).unwrap();
    laptop.put(key(0), 2).unwrap();
    pull(&mut phone, &laptop);
    phone.update(key(0), &seen, Some(3)).unwrap();
    let mut values = phone.get(&key(0)).unwrap();
    values.sort_unstable();
    assert_eq!(values, [2, 3]);
}

#[test]
fn receiver_learns_which_keys_have_changed() {
    let (mut phone, mut laptop) = (filled(3), new::<u32>());
    pull(&mut laptop, &phone);
    phone.remove(key(0)).unwrap();
    phone.put(key(5), 1).unwrap();
    let answer = phone.answer(&begin(&mut laptop, &phone, 1)).unwrap();
    let mut changed = Vec::new();
    assert_eq!(laptop.receive_with(&answer, |key| changed.push(key)).unwrap(), None);
    assert_eq!(changed, [key(5), key(0)]);
}

#[test]
fn other_name_is_refused_in_the_storage_in_a_request_and_in_an_answer() {
    let mut cards = new::<u32>();
    let secrets = Map::<u32>::open_in_with(nonce(), Disk::default(), "secrets").unwrap();
    let errors = [
        Map::<u32>::open_in_with(nonce(), secrets.storage().clone(), "cards").unwrap_err(),
        cards.answer(&secrets.request().unwrap()).unwrap_err(),
        cards.receive(&secrets.answer(&secrets.request().unwrap()).unwrap()).unwrap_err(),
    ];
    for why in errors {
        assert_eq!(why.to_string(), "expected the map \"cards\", but found \"secrets\"");
    }
}

#[test]
fn message_of_a_later_release_or_of_the_wrong_direction_is_refused() {
    let mut map = new::<u32>();
    assert!(matches!(map.receive(&map.request().unwrap()), Err(Error::Malformed)));
    let later = [&[2][..], &xxh3_64(&[2]).to_be_bytes()].concat();
    assert!(matches!(map.answer(&later), Err(Error::NewerFormat(2))));
}

#[test]
fn records_and_messages_stay_as_they_are() {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let start = |random, disk: &Disk| Map::<u32>::open_in_with(ActorId(random), disk.clone(), "m").unwrap();
    let (mut phone, mut laptop) = (start(7, &Disk::default()), start(8, &Disk::default()));
    phone.put("a".into(), 1).unwrap();
    phone.put("b".into(), 2).unwrap();
    pull(&mut laptop, &phone);
    phone.remove("a".into()).unwrap();
    phone.truncate().unwrap();
    phone.put("b".into(), 3).unwrap();

    let mut lines = Vec::new();
    let mut next = Some(laptop.request().unwrap());
    while let Some(request) = next {
        let answer = phone.answer(&request).unwrap();
        lines.extend([format!("request {}", hex(&request)), format!("answer {}", hex(&answer))]);
        next = laptop.receive(&answer).unwrap();
        for (id, value) in laptop.storage().records().iter().filter(|(id, _)| next.is_none() || id[0] > b'r') {
            lines.push(format!("record {} {}", hex(id), hex(value)));
        }
    }
    let text = lines.join("\n") + "\n";
    assert!(text == include_str!("../../../format/map.txt").replace('\r', ""), "the format is now:\n{text}");
}
