//! A storage that loses or changes a record.

use causal::map::Error;

use super::{Disk, Map, contents, filled, key, new, nonce, open, pull, settle, try_pull};

/// Each record is lost, changed, or left as it was before the last writes. Whatever then syncs must be right.
#[test]
fn no_damaged_record_removes_or_changes_a_row_on_another_device() {
    for (settles, truncates) in [(false, false), (true, false), (true, true)] {
        let (mut phone, mut laptop) = (filled(3), new::<u32>());
        phone = open(phone.storage());
        phone.put(key(3), 0).unwrap();
        pull(&mut laptop, &phone);
        settle(&mut phone);
        let earlier = phone.storage().records();
        phone.put(key(0), 1).unwrap();
        phone.remove(key(1)).unwrap();
        phone = open(phone.storage());
        phone.put(key(4), 1).unwrap();
        if settles {
            settle(&mut phone);
        }
        if truncates {
            phone.truncate().unwrap();
        }

        for (id, value) in phone.storage().records() {
            let mut flipped = value.clone();
            flipped[0] ^= 2;
            let stale = earlier.iter().find(|record| record.0 == id && record.1 != value).map(|it| it.1.clone());
            for damage in [None, Some(flipped), stale] {
                let disk = phone.storage().backup();
                disk.overwrite(&id, damage.as_deref());
                let Ok(damaged) = Map::<u32>::open_in_with(nonce(), disk, "cards") else { continue };
                for mut receiver in [open::<u32>(&laptop.storage().backup()), new()] {
                    let before = contents(&receiver);
                    match try_pull(&mut receiver, &damaged) {
                        Ok(_) => assert_eq!(contents(&receiver), contents(&phone), "{}", id.escape_ascii()),
                        Err(Error::Damaged(_)) => assert_eq!(contents(&receiver), before),
                        Err(why) => panic!("{}: {why}", id.escape_ascii()),
                    }
                }
            }
        }
    }
}

#[test]
fn lost_row_is_named_and_a_write_over_it_removes_nothing() {
    let (mut phone, mut laptop) = (filled(2), new::<u32>());
    pull(&mut laptop, &phone);
    phone.storage().overwrite(b"r000001", None);
    assert!(matches!(phone.verify(), Err(Error::Damaged(_))));
    assert!(matches!(phone.changes_for(&causal::map::Clock::default()), Err(Error::Damaged(_))));
    let why = try_pull(&mut new::<u32>(), &phone).unwrap_err().to_string();
    assert!(why.starts_with("the storage has lost or changed the row \"000001\""), "{why}");

    phone.put(key(1), 5).unwrap();
    pull(&mut laptop, &phone);
    assert_eq!(laptop.get(&key(1)).unwrap(), [0, 5]);
    // The next write that has seen the lost value repairs the map.
    laptop.put(key(1), 6).unwrap();
    pull(&mut phone, &laptop);
    phone.verify().unwrap();
}

#[test]
fn changed_row_or_log_entry_holds_up_no_pull_and_no_truncation() {
    let (mut phone, mut laptop) = (filled(2), new::<u32>());
    phone.put(key(0), 1).unwrap();
    pull(&mut laptop, &phone);
    settle(&mut phone);
    let (entry, _) = phone.storage().records().into_iter().find(|(id, _)| id[0] == b'l').unwrap();
    for id in [&entry[..], b"r000001"] {
        phone.storage().overwrite(id, Some(b"noise"));
    }
    assert!(matches!(phone.get(&key(1)), Err(Error::Damaged(_))));
    laptop.put(key(1), 2).unwrap();
    pull(&mut phone, &laptop);
    phone.truncate().unwrap();
    phone.verify().unwrap();
    assert_eq!(contents(&phone), contents(&laptop));
}

#[test]
fn write_over_a_changed_row_replaces_its_value_on_every_device() {
    let (mut phone, mut laptop) = (filled(3), new::<u32>());
    pull(&mut laptop, &phone);
    for id in [b"r000001", b"r000002"] {
        phone.storage().overwrite(id, Some(b"noise"));
    }
    phone.put(key(1), 5).unwrap();
    phone.remove(key(2)).unwrap();
    phone.verify().unwrap();
    pull(&mut laptop, &phone);
    assert_eq!([laptop.get(&key(1)).unwrap(), laptop.get(&key(2)).unwrap()], [vec![5], vec![]]);
}

#[test]
fn storage_with_rows_and_no_header_is_not_taken_for_a_new_one() {
    let disk: Disk = filled(1).into_storage();
    disk.overwrite(b"h", None);
    assert!(matches!(Map::<u32>::open_in_with(nonce(), disk, "cards"), Err(Error::Damaged(_))));
}
