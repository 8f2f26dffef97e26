//! The cells of collections read as a map of records does, whatever their form, and after any crash.

use std::cell::RefCell;

use fastrand::Rng;

use super::Replay;
use crate::error::{DAMAGED, StoreError};
use crate::model::place::{CellId, CellKind};
use crate::record;
use crate::store::{
    Hint, IN_DAMAGED_BLOCK, MemoryStore, Store, Table, Txn, Visit, is_block, partition, random_cell, scanned,
};
use crate::wal::{Change, Changes};

const KEYS: [&[u8]; 2] = [b"a", b"b"];
const KINDS: [CellKind; 4] = [CellKind::Member, CellKind::Item, CellKind::Item, CellKind::Note];

fn path(key: &[u8], kind: CellKind, name: &[u8]) -> Vec<u8> {
    record::cell(partition(), key, &CellId { kind, name: name.to_vec() })
}

fn table_with_blocks_of(bytes: usize) -> RefCell<Table> {
    let mut table = Table::new([partition()]);
    table.set_block_bytes(bytes);
    table.logs_splices = true;
    RefCell::new(table)
}

fn all_in(store: &MemoryStore) -> Vec<(Vec<u8>, Vec<u8>)> {
    let all = record::all_cells(partition());
    scanned(usize::MAX, |visit| Txn::new(store, &table_with_blocks_of(0)).scan(&all, &all, visit))
}

fn read(at: &[u8], prefix: &[u8], txn: &Txn<'_>, model: &MemoryStore, rng: &mut Rng) {
    let limit = [1, 3, usize::MAX][rng.usize(..3)];
    let from = if rng.bool() { prefix } else { at };
    let before = rng.bool().then_some(at);
    let forwards = scanned(limit, |visit| model.scan(prefix, from, visit));
    match rng.u8(..6) {
        0 => assert_eq!(scanned(limit, |visit| txn.scan(prefix, from, visit)), forwards),
        1 => assert_eq!((scanned(limit, |it| txn.scan_stored(prefix, from, it)), txn.take_restored()), (forwards, 0)),
        2 => assert_eq!(
            scanned(limit, |visit| txn.scan_back(prefix, before, visit)),
            scanned(limit, |visit| model.scan_back(prefix, before, visit))
        ),
        _ => assert_eq!(txn.get(at), model.get(at)),
    }
}

fn transact(table: &RefCell<Table>, store: &MemoryStore, model: &mut MemoryStore, rng: &mut Rng) {
    let mut txn = Txn::new(store, table);
    let before = model.clone();
    let mut savepoint = None;
    let removal_percent = [10, 50, 90][rng.usize(..3)];
    let (mut key, mut kind) = (KEYS[0], KINDS[0]);
    for step in 0..rng.usize(..30) {
        if step == 0 || rng.u8(..5) == 0 {
            (key, kind) = (KEYS[rng.usize(..2)], KINDS[rng.usize(..4)]);
        }
        let (name, record) = random_cell(rng);
        let prefixes = [record::all_cells(partition()), record::cells(partition(), key), path(key, kind, b"")];
        let present = scanned(usize::MAX, |visit| model.scan(&prefixes[2], &prefixes[2], visit));
        let at = rng.bool().then(|| rng.choice(&present)).flatten().map_or(path(key, kind, &name), |it| it.0.clone());
        match rng.u8(..100) {
            0 => {
                txn.remove_prefix(&prefixes[1]);
                model.change(Change::remove_prefix(&prefixes[1]));
            }
            1 => drop(txn.unpack(&prefixes[2]).unwrap()),
            2 | 3 => savepoint = Some((txn.savepoint(), model.clone())),
            4 | 5 => savepoint.take().into_iter().for_each(|(savepoint, saved)| {
                txn.roll_back(&savepoint);
                *model = saved;
            }),
            6..40 => read(&at, &prefixes[rng.usize(..3)], &txn, model, rng),
            _ if rng.u8(..100) < removal_percent => {
                txn.remove(&at);
                model.change(Change::edit(&at, None));
            }
            _ => {
                let hint = if rng.bool() { txn.find(&at, |_| ()).unwrap().1 } else { Hint::default() };
                txn.pack(&at, &record, hint, present.len() as u64);
                txn.edit_at(&at, Some(&record), hint);
                model.change(Change::edit(&at, Some(&record)));
            }
        }
    }
    txn.check_budget(0).unwrap();
    if rng.u8(..6) == 0 {
        txn.abort();
        *model = before;
    } else {
        txn.commit();
    }
}

fn replayed(mut store: MemoryStore, log: &[u8]) -> MemoryStore {
    let mut replay = Replay::default();
    Changes::new(log).iter().for_each(|change| replay.apply(change, &mut |change| store.change(change)));
    for (path, record) in replay.finish(&store).unwrap() {
        store.change(Change::edit(&path, Some(&record)));
    }
    store
}

/// A checkpoint begins, takes the records some transactions later, and is then written in any part.
#[test]
fn cells_match_a_map_and_so_does_a_replay_over_a_checkpoint_that_is_ahead_or_half_written() {
    let (mut blocks, mut splices) = (0, 0);
    for seed in seeds::range(300) {
        let rng = &mut Rng::with_seed(seed);
        let [mut store, mut model] = [(); 2].map(|()| MemoryStore::new());
        let mut table = table_with_blocks_of(0);
        table.get_mut().set_limit([0, 1, 3_000, usize::MAX][rng.usize(..4)]);
        if rng.bool() {
            table.get_mut().assume_empty_store();
        }
        let mut log = Vec::new();
        let (mut covered_bytes, mut checkpoint) = (None, None::<Vec<u8>>);
        for step in 0..40 {
            if step % 10 == 0 {
                table.get_mut().set_block_bytes([0, 100, 200, 400, 2_048][rng.usize(..5)]);
            }
            transact(&table, &store, &mut model, rng);
            let table = table.get_mut();
            let logged = table.take_wal(Vec::new());
            blocks += Changes::new(&logged).iter().filter(|it| !it.is_splice && it.value.is_some_and(is_block)).count();
            splices += Changes::new(&logged).iter().filter(|it| it.is_splice).count();
            log.extend(logged);

            let mut crashed = store.clone();
            let written = Changes::new(checkpoint.as_deref().unwrap_or_default()).iter().filter(|_| rng.bool());
            written.for_each(|change| crashed.change(change));
            assert_eq!(all_in(&replayed(crashed, &log)), all_in(&model), "seed {seed}, step {step}");

            match (covered_bytes, &checkpoint) {
                _ if rng.bool() => {}
                (None, _) => covered_bytes = Some(log.len()),
                (Some(_), None) => {
                    let changes = checkpoint.insert(Vec::new());
                    table.take_dirty(partition(), &mut |change| change.write(changes));
                }
                (Some(covered), Some(changes)) => {
                    Changes::new(changes).iter().for_each(|change| store.change(change));
                    table.end_checkpoint();
                    log.drain(..covered);
                    (covered_bytes, checkpoint) = (None, None);
                }
            }
            table.evict();
        }
    }
    assert!(blocks > 0 && splices > 0);
}

/// Stores the cells 0, 1 and so on of a key.
fn stored(kind: CellKind, cells: u8) -> MemoryStore {
    let (mut store, mut table) = (MemoryStore::new(), table_with_blocks_of(200));
    let mut txn = Txn::new(&store, &table);
    for name in 0..cells {
        let (path, record) = (path(b"a", kind, &[name]), [record::VERSION, name]);
        txn.pack(&path, &record, Hint::default(), name.into());
        txn.put(&path, &record);
    }
    txn.commit();
    table.get_mut().take_dirty(partition(), &mut |change| store.change(change));
    store
}

#[test]
fn small_set_is_one_record_a_large_one_has_one_for_each_member_and_a_list_has_full_blocks() {
    let cases = [(CellKind::Member, 20), (CellKind::Member, 60), (CellKind::Item, 70)];
    assert_eq!(cases.map(|(kind, cells)| stored(kind, cells).len()), [1, 60, 5]);
}

#[test]
fn cell_of_a_damaged_block_does_not_read_as_absent() {
    for kind in [CellKind::Member, CellKind::Item] {
        let (mut store, first) = (stored(kind, 5), path(b"a", kind, b""));
        let block = store.get(&first).unwrap().unwrap();
        store.change(Change::edit(&first, Some(&block[..block.len() - 1])));
        let table = table_with_blocks_of(200);
        assert_eq!(Txn::new(&store, &table).get(&path(b"a", kind, &[1])).unwrap().as_deref(), Some(IN_DAMAGED_BLOCK));
        assert_eq!(all_in(&store), [(first, DAMAGED.to_vec())]);
    }
}

/// A repair replays what is intact of a damaged log.
#[test]
fn replay_without_one_splice_leaves_an_earlier_state_of_the_block_and_counts_what_it_drops() {
    let (store, mut table) = (MemoryStore::new(), table_with_blocks_of(2_048));
    let edits = (1..=9).map(|name| (name, true)).chain([(0, true), (9, false), (3, false), (5, true)]);
    let mut logs = Vec::new();
    for (name, is_put) in edits {
        let mut txn = Txn::new(&store, &table);
        let record = [record::VERSION, name, logs.len() as u8, 0, 0, 0];
        txn.edit_at(&path(b"a", CellKind::Item, &[name]), is_put.then_some(&record[..]), Hint::default());
        txn.commit();
        logs.push(table.get_mut().take_wal(Vec::new()));
    }
    let damaged = [&logs[..9], &logs[10..]].concat().concat();
    assert_eq!(replayed(store.clone(), &damaged), replayed(store, &logs[..9].concat()));
    let mut replay = Replay::default();
    Changes::new(&damaged).iter().for_each(|change| replay.apply(change, &mut |_| {}));
    assert_eq!(replay.dropped_splices(), 3);
}

#[test]
fn edit_whose_block_cannot_be_read_fails_the_transaction() {
    struct Broken;
    impl Store for Broken {
        fn get(&self, _: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
            Err(StoreError("broken".to_owned()))
        }
        fn scan(&self, prefix: &[u8], _: &[u8], _: &mut Visit<'_>) -> Result<(), StoreError> {
            self.get(prefix).map(drop)
        }
        fn scan_back(&self, prefix: &[u8], _: Option<&[u8]>, _: &mut Visit<'_>) -> Result<(), StoreError> {
            self.get(prefix).map(drop)
        }
    }
    let table = table_with_blocks_of(200);
    let mut txn = Txn::new(&Broken, &table);
    txn.put(&path(b"a", CellKind::Item, b"x"), &[record::VERSION]);
    txn.set_budget(None);
    assert!(txn.check_budget(0).is_err() && !txn.is_over_budget());
    txn.abort();
    assert!(txn.check_budget(0).is_ok());
}
