//! Compares transactions on a small table with a map, under rollbacks, evictions, checkpoints and jobs.

use std::cell::RefCell;
use std::ops::ControlFlow;

use fastrand::Rng;

use crate::error::StoreError;
use crate::id::PartitionId;
use crate::record::CellState;
use crate::store::{MemoryStore, Store, Table, Txn, Visit};
use crate::wal::{Change, Changes};

const TABLE: &[u8] = b"C\0\0";
const KEYS: &[u8] = b"K\0\0";

pub(crate) fn partition() -> PartitionId {
    PartitionId::new(0).unwrap()
}

/// The prefix of one of a few keys.
fn prefix(table_name: &[u8], rng: &mut Rng) -> Vec<u8> {
    [table_name, &[[0, 1, 2, u8::MAX][rng.usize(..4)]]].concat()
}

fn path(table_name: &[u8], rng: &mut Rng) -> Vec<u8> {
    let name: Vec<u8> = (0..rng.usize(..4)).map(|_| [0, 1, 7, u8::MAX][rng.usize(..4)]).collect();
    [prefix(table_name, rng), vec![9; rng.usize(..2) * 5], name].concat()
}

pub(crate) fn scanned(
    limit: usize,
    scan: impl FnOnce(&mut Visit<'_>) -> Result<(), StoreError>,
) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut records = Vec::new();
    let visit = &mut |path: &[u8], value: &[u8]| {
        records.push((path.to_vec(), value.to_vec()));
        if records.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    scan(visit).map(|()| records).unwrap()
}

fn read(name: &[u8], txn: &Txn<'_>, model: &MemoryStore, rng: &mut Rng) {
    let at = path(name, rng);
    let prefix = if rng.u8(..4) == 0 { name } else { &at[..4] };
    let limit = [1, 3, usize::MAX][rng.usize(..3)];
    let from = if rng.bool() { prefix } else { &at };
    let before = rng.bool().then_some(&at[..]);
    let forwards = || scanned(limit, |visit| model.scan(prefix, from, visit));
    match rng.u8(..8) {
        0 | 1 => assert_eq!(scanned(limit, |visit| txn.scan(prefix, from, visit)), forwards()),
        2 => assert_eq!(
            (scanned(limit, |visit| txn.scan_stored(prefix, from, visit)), txn.take_restored()),
            (forwards(), 0)
        ),
        5 if from.starts_with(prefix) => {
            let end = [prefix, &[1, 7]].concat();
            let mut before_end = forwards();
            before_end.retain(|(path, _)| *path < end);
            assert_eq!(scanned(limit, |visit| txn.scan_between(prefix, from..&end[..], visit)), before_end);
        }
        3 | 4 => assert_eq!(
            scanned(limit, |visit| txn.scan_back(prefix, before, visit)),
            scanned(limit, |visit| model.scan_back(prefix, before, visit))
        ),
        _ => assert_eq!(txn.get(&at), model.get(&at)),
    }
}

/// Runs a transaction of random reads, edits and savepoints. Returns whether it is committed.
fn transact(name: &[u8], table: &RefCell<Table>, store: &MemoryStore, model: &mut MemoryStore, rng: &mut Rng) -> bool {
    let mut txn = Txn::new(store, table);
    let before = model.clone();
    let mut savepoint = None;
    // Some transactions grow the table, and others shrink it.
    let removal_percent = [10, 50, 90][rng.usize(..3)];
    for _ in 0..rng.usize(..40) {
        let at = path(name, rng);
        match rng.u8(..100) {
            0 => {
                let prefix = if rng.u8(..8) == 0 { name } else { &at[..4] };
                txn.remove_prefix(prefix);
                model.change(Change::remove_prefix(prefix));
            }
            1 | 2 => savepoint = Some((txn.savepoint(), model.clone())),
            3 | 4 => savepoint.take().into_iter().for_each(|(savepoint, saved)| {
                txn.roll_back(&savepoint);
                *model = saved;
            }),
            5..40 => read(name, &txn, model, rng),
            _ if rng.u8(..100) < removal_percent => {
                txn.remove(&at);
                model.change(Change::edit(&at, None));
            }
            _ => {
                let len = [0, 3, 12, 12, 20, 40, 100][rng.usize(..7)] * if rng.u8(..100) == 0 { 700 } else { 1 };
                // Values differ in few bytes, so that many are stored as diffs.
                let mut value = vec![7; len];
                for _ in 0..len.min(2) {
                    value[rng.usize(..len)] = rng.u8(..);
                }
                if name == KEYS && value.len() < 50 {
                    txn.put_key_record(&at, &value, txn.find(&at, |_| ()).unwrap().1);
                    assert!(txn.is_edited() && txn.shared(&at).is_none());
                } else {
                    txn.put(&at, &value);
                }
                model.change(Change::edit(&at, Some(&value)));
            }
        }
    }
    if rng.u8(..5) == 0 {
        txn.abort();
        *model = before;
        return false;
    }
    txn.commit();
    true
}

#[test]
fn table_above_checkpoints_and_its_log_both_match_a_map() {
    for seed in seeds::range(180) {
        let name = if seed % 3 == 1 { KEYS } else { TABLE };
        let rng = &mut Rng::with_seed(seed);
        let [mut store, mut logged, mut model] = [(); 3].map(|()| MemoryStore::new());
        let mut table = RefCell::new(Table::new([partition()]));
        table.get_mut().set_limit([0, 1, 3_000, 10_000, usize::MAX][rng.usize(..5)]);
        if rng.bool() {
            table.get_mut().assume_empty_store();
        }
        let mut checkpoint: Option<Vec<u8>> = None;
        for _ in 0..60 {
            if rng.u8(..6) > 0 {
                transact(name, &table, &store, &mut model, rng);
            } else {
                let fork = RefCell::new(table.get_mut().fork(&[partition()]));
                let before = model.clone();
                let is_committed = transact(name, &fork, &store, &mut model, rng);
                read(name, &Txn::new(&store, &table), &before, rng);
                is_committed.then(|| table.get_mut().adopt(fork.into_inner()));
            }
            let table = table.get_mut();
            Changes::new(&table.take_wal(Vec::new())).iter().for_each(|change| logged.change(change));
            assert_eq!(logged, model, "seed {seed}");
            match checkpoint.take_if(|_| rng.bool()) {
                Some(changes) => {
                    Changes::new(&changes).iter().for_each(|change| store.change(change));
                    table.end_checkpoint();
                }
                None if checkpoint.is_none() && rng.u8(..3) == 0 => {
                    let changes = checkpoint.insert(Vec::new());
                    table.take_dirty(partition(), &mut |change| change.write(changes));
                }
                None => {}
            }
            table.evict();
            table.records(name).tree.check();
        }
    }
}

/// A store and a table that has checkpointed this many cells of one key into it.
fn with_stored_cells(count: u16) -> (MemoryStore, RefCell<Table>) {
    let mut store = MemoryStore::new();
    let mut table = RefCell::new(Table::new([partition()]));
    table.get_mut().set_limit(usize::MAX);
    let mut txn = Txn::new(&store, &table);
    (0..count).for_each(|number| txn.put(&cell(number), b"value"));
    txn.commit();
    table.get_mut().take_dirty(partition(), &mut |change| store.change(change));
    table.get_mut().end_checkpoint();
    (store, table)
}

fn cell(number: u16) -> Vec<u8> {
    [TABLE, b"k", &number.to_be_bytes()].concat()
}

#[test]
fn dirty_records_are_evicted_only_after_their_checkpoint_has_ended() {
    let (store, mut table) = with_stored_cells(0);
    let mut txn = Txn::new(&store, &table);
    (0..1_000).for_each(|number| txn.put(&cell(number), b"value"));
    txn.commit();
    let table = table.get_mut();
    table.set_limit(1);
    let evicted = |table: &mut Table| {
        (0..10).for_each(|_| table.evict());
        table.records(TABLE).tree.check()
    };
    assert_eq!(evicted(table), 1_000);
    table.take_dirty(partition(), &mut |_| {});
    assert_eq!(evicted(table), 1_000);
    table.end_checkpoint();
    assert_eq!(evicted(table), 0);
}

#[test]
fn page_of_a_scan_does_not_walk_the_markers_beyond_it() {
    let (store, mut table) = with_stored_cells(5_000);
    table.get_mut().forget(partition());
    let txn = Txn::new(&store, &table);
    // Each lookup of an absent record leaves a marker.
    (0..5_000).for_each(|number| assert_eq!(txn.get(&[&cell(number)[..], b"absent"].concat()), Ok(None)));
    let steps = |scan: &dyn Fn(&mut Visit<'_>) -> Result<(), StoreError>| {
        crate::store::scan::TREE_STEPS.set(0);
        assert_eq!(scanned(10, scan).len(), 10);
        crate::store::scan::TREE_STEPS.get()
    };
    assert!(steps(&|visit| txn.scan(TABLE, &cell(100), visit)) < 50);
    assert!(steps(&|visit| txn.scan_back(TABLE, Some(&cell(4_000)), visit)) < 50);
    assert!(steps(&|visit| txn.scan_stored(TABLE, &cell(100), visit)) < 50);
}

#[test]
fn popping_a_stored_queue_leaves_nothing_for_the_next_pop_to_step_over() {
    let (store, mut table) = with_stored_cells(2_000);
    table.get_mut().forget(partition());
    for number in 0..2_000 {
        let mut txn = Txn::new(&store, &table);
        let first = scanned(1, |visit| txn.scan(b"C\0\0k", b"C\0\0k", visit));
        assert_eq!(first[0].0, cell(number));
        txn.remove(&first[0].0);
        txn.commit();
        assert!(table.get_mut().records(TABLE).tree.check() < 20);
    }
}

#[test]
fn record_that_the_store_has_lost_is_restored_by_the_next_checkpoint() {
    let (mut store, mut table) = with_stored_cells(10);
    let intact = store.clone();
    store.change(Change::edit(&cell(3), None));
    store.change(Change::edit(&cell(9), Some(b"other")));
    let txn = Txn::new(&store, &table);
    let found = scanned(usize::MAX, |visit| txn.scan_stored(TABLE, TABLE, visit));
    assert_eq!((found, txn.take_restored()), (scanned(usize::MAX, |visit| intact.scan(TABLE, TABLE, visit)), 2));
    table.get_mut().take_dirty(partition(), &mut |change| store.change(change));
    assert_eq!(store, intact);
}

#[test]
fn value_that_a_transaction_keeps_rewriting_is_logged_and_held_about_twice() {
    let (store, mut table) = with_stored_cells(0);
    let mut txn = Txn::new(&store, &table);
    (0..100).for_each(|round| txn.put(&cell(0), &vec![round; 100_000]));
    assert!(txn.put_bytes() < 210_000);
    txn.commit();
    let wal = table.get_mut().take_wal(Vec::new());
    assert!(wal.len() < 210_000);
    assert_eq!(Changes::new(&wal).iter().last().and_then(|change| change.value), Some(&[99; 100_000][..]));
}

/// The reason why the table keeps records packed: Redis needs about 90 bytes for a small key, with its name.
#[test]
fn decoded_cell_without_its_name_and_value_is_larger_than_a_whole_key_in_redis() {
    assert!(size_of::<CellState>() > 90);
}

#[test]
fn key_record_that_is_put_again_and_again_is_logged_once_and_is_in_a_snapshot() {
    let (store, table) = with_stored_cells(0);
    let mut txn = Txn::new(&store, &table);
    (0..9).for_each(|number| txn.put_key_record(b"K\0\0k", &[number], Default::default()));
    let snapshot = RefCell::new(txn.fork(partition()));
    assert_eq!(Txn::new(&store, &snapshot).get(b"K\0\0k"), Ok(Some(vec![8])));
    txn.commit();
    assert_eq!(Changes::new(&table.borrow().wal).iter().count(), 1);
}
