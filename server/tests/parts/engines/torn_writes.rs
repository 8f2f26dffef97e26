//! What the disk may look like after the power went while a batch was written: its last pages are there, or not, or
//! some of them.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use server::Error;
use server::internals::engine::{EVERYTHING, EngineKind, Sync, open};

use crate::engines::store::{
    Batch, ON_DISK, Records, all, apply, copy, files, folder_in_memory, log_file, must_open, noise, write,
};

const PAGE: usize = 4096;
const SECTOR: usize = 512;

/// Batches with values of several pages. Then one more is written, behind the back of the ledger: nobody was promised
/// it.
#[test]
fn torn_unacknowledged_batch_is_dropped_at_open_for_any_missing_page() {
    for (value_bytes, seed) in [(100, 1), (64 * 1024, 2)] {
        let folder = folder_in_memory();
        let engine = must_open(EngineKind::Fjall, folder.path());
        let mut records = Records::new();
        let batch = |n: u64| -> Batch {
            let value = |k: u64| Some(noise(seed * 1_000 + n * 2 + k, value_bytes));
            [(b"x".to_vec(), value(0)), (format!("y{n}").into_bytes(), value(1))].into()
        };
        for n in 0..5 {
            write(engine.as_ref(), &batch(n), Sync::Disk);
            apply(&mut records, &batch(n));
        }
        let ledger = fs::read(folder.path().join("records/ledger")).unwrap();
        let journal = log_file(folder.path());
        let used = |bytes: &[u8]| bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        let before = used(&fs::read(&journal).unwrap());
        write(engine.as_ref(), &batch(5), Sync::Disk);
        drop(engine);
        let whole = fs::read(&journal).unwrap();
        let after = used(&whole);
        let mut with_last = records.clone();
        apply(&mut with_last, &batch(5));

        let (mut opened_without, mut opened_with) = (0, 0);
        let pages = before / PAGE..after.div_ceil(PAGE);
        for page in pages {
            for only in [true, false] {
                let copied = folder_in_memory();
                copy(folder.path(), copied.path());
                fs::write(copied.path().join("records/ledger"), &ledger).unwrap();
                let mut bytes = whole[..after].to_vec();
                let end = if only { (page + 1) * PAGE } else { after };
                let gone = (page * PAGE).max(before)..end.min(after);
                bytes[gone].fill(0);
                let is_any_left = used(&bytes) > before;
                fs::write(log_file(copied.path()), bytes).unwrap();
                let engine = must_open(EngineKind::Fjall, copied.path());
                let left = all(engine.as_ref(), EVERYTHING).unwrap();
                match left {
                    left if left == records => opened_without += 1,
                    left if left == with_last => opened_with += 1,
                    left => panic!("neither: {} records of {value_bytes} bytes, page {page}", left.len()),
                }
                // It is written to again, and opens again.
                write(engine.as_ref(), &batch(6), Sync::Disk);
                drop(engine);
                let mut records = records.clone();
                apply(&mut records, &batch(6));
                let again = all(must_open(EngineKind::Fjall, copied.path()).as_ref(), EVERYTHING).unwrap();
                assert_eq!(again, records);
                let is_kept = files(copied.path()).iter().any(|file| file.to_string_lossy().contains("torn-"));
                assert_eq!(is_kept, is_any_left, "what is cut off is kept");
            }
        }
        assert!(opened_without > 0 && opened_with == 0, "{opened_without} without, {opened_with} with");
    }
}

/// Reads the log, without the zeros at its end. The last checksum is random, and may end with zeros of its own.
fn read_log(folder: &Path) -> Vec<u8> {
    let mut bytes = fs::read(log_file(folder)).unwrap();
    let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    bytes.truncate(used + replica::wal::CHECKSUM_BYTES);
    bytes
}

/// Of the sectors that were written since the last sync any may have reached the disk, in any order, whole or in part. This
/// is why the simulator's disks lose nothing but whole batches from the end.
#[test]
fn lost_or_torn_unsynced_sectors_leave_a_prefix_of_the_batches() {
    for kind in ON_DISK {
        let (folder, synced, mut random) = (folder_in_memory(), folder_in_memory(), fastrand::Rng::with_seed(5));
        let engine = must_open(kind, folder.path());
        let mut put = |n: u8, sync: Sync, records: &mut Records| {
            let mut value = || Some(noise(random.u64(..), random.usize(..3_000)));
            let batch: Batch =
                [(b"x".to_vec(), value()), (vec![b'y', n], value()), (vec![b'y', n / 2 + 100], None)].into();
            write(engine.as_ref(), &batch, sync);
            apply(records, &batch);
            records.clone()
        };
        let mut records = Records::new();
        (100..108).for_each(|n| drop(put(n, Sync::Disk, &mut records)));
        let before = read_log(folder.path());
        copy(folder.path(), synced.path());
        fs::write(log_file(synced.path()), &before).unwrap();
        let mut states = vec![records.clone()];
        states.extend((0..12).map(|n| put(n, Sync::Later, &mut records)));
        // The power goes during this sync.
        engine.sync().unwrap();
        let after = read_log(folder.path());

        let mut met = BTreeSet::new();
        for trial in 0..200 {
            let (mut bytes, one_in) = (before.clone(), [2, 10, 50, 1_000][trial % 4]);
            bytes.resize(after.len().max(before.len()), 0);
            for (old, new) in bytes.chunks_mut(SECTOR).zip(after.chunks(SECTOR)) {
                let lost_from = if random.bool() { 0 } else { random.usize(..new.len()) };
                let reached = if random.usize(..one_in) == 0 { lost_from } else { new.len() };
                old[..reached].copy_from_slice(&new[..reached]);
            }
            let crashed = folder_in_memory();
            copy(synced.path(), crashed.path());
            fs::write(log_file(crashed.path()), bytes).unwrap();
            let engine = open(kind, crashed.path()).unwrap_or_else(|why| panic!("{kind:?}, trial {trial}: {why}"));
            let left = all(engine.as_ref(), EVERYTHING).unwrap();
            met.insert(
                states.iter().position(|state| *state == left).unwrap_or_else(|| panic!("{kind:?}, trial {trial}")),
            );
        }
        assert!(met.contains(&0) && met.contains(&12), "{kind:?}: {met:?}");
    }
}

/// The same tail, once the batch was acknowledged, is damage.
#[test]
fn torn_acknowledged_batch_is_reported_as_damage() {
    for kind in ON_DISK {
        let folder = folder_in_memory();
        let engine = must_open(kind, folder.path());
        for n in 0..5_u8 {
            write(engine.as_ref(), &[(vec![b'k', n], Some(noise(n.into(), 64 * 1024)))].into(), Sync::Disk);
        }
        drop(engine);
        let file = log_file(folder.path());
        let mut bytes = fs::read(&file).unwrap();
        let inside = noise(4, 64 * 1024)[32_000..32_064].to_vec();
        let at = bytes.windows(64).rposition(|window| window == inside).expect("the value");
        bytes[at..at + PAGE].fill(0);
        fs::write(&file, bytes).unwrap();
        assert!(matches!(open(kind, folder.path()), Err(Error::DamagedData { .. })), "{kind:?}");
    }
}

/// Whole files of the store as they were earlier, or gone.
#[test]
fn store_older_than_its_ledger_is_reported_as_damaged() {
    for kind in ON_DISK {
        let (folder, earlier) = (folder_in_memory(), folder_in_memory());
        for n in 0..3_u8 {
            let engine = must_open(kind, folder.path());
            write(engine.as_ref(), &[(vec![b'k', n], Some(vec![n; 100]))].into(), Sync::Disk);
            drop(engine);
            if n == 0 {
                copy(folder.path(), earlier.path());
            }
        }
        let ledger = files(folder.path()).into_iter().find(|file| file.ends_with("ledger")).expect("a ledger");
        let name = ledger.strip_prefix(folder.path()).unwrap();
        fs::copy(&ledger, earlier.path().join(name)).unwrap();
        let why = open(kind, earlier.path()).err().expect("refused").to_string();
        assert!(why.contains("is damaged") && why.contains("was written"), "{kind:?}: {why}");
    }
}

/// A node is killed between a batch and its ledger entry, restarts, and stops without writing. The store is healthy.
#[test]
fn store_with_its_ledger_one_batch_behind_reopens_repeatedly_without_writes() {
    for kind in ON_DISK {
        let folder = tempfile::tempdir().unwrap();
        let engine = must_open(kind, folder.path());
        let mut records = Records::new();
        let mut behind = Vec::new();
        let ledger = files(folder.path()).into_iter().find(|file| file.ends_with("ledger")).unwrap();
        for n in 0..4_u8 {
            behind = std::fs::read(&ledger).unwrap();
            let batch: Batch = [(vec![b'k', n], Some(vec![n; 100]))].into_iter().collect();
            write(engine.as_ref(), &batch, Sync::Disk);
            apply(&mut records, &batch);
        }
        drop(engine);
        std::fs::write(&ledger, behind).unwrap();
        for start in 0..3 {
            let engine = open(kind, folder.path()).unwrap_or_else(|why| panic!("{kind:?}, start {start}: {why}"));
            assert_eq!(all(engine.as_ref(), EVERYTHING).unwrap(), records);
        }
    }
}
