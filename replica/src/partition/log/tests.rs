use std::cell::{Cell, RefCell};

use uuid::Uuid;

use super::RECORDS_PER_STEP;
use crate::context::Context;
use crate::error::StoreError;
use crate::id::{Actor, Dot, Incarnation, NodeId, PartitionId};
use crate::partition::Partition;
use crate::record::DotTable;
use crate::store::{MemoryStore, Store, Table, Txn, Visit};

/// A store that counts the records which its scans pass.
#[derive(Default)]
struct CountingStore {
    records: MemoryStore,
    passed: Cell<usize>,
}

impl Store for CountingStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.records.get(key)
    }

    fn scan(&self, prefix: &[u8], from: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.records.scan(prefix, from, &mut |path, value| {
            self.passed.set(self.passed.get() + 1);
            visit(path, value)
        })
    }

    fn scan_back(&self, prefix: &[u8], before: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.records.scan_back(prefix, before, visit)
    }
}

fn dot(node: u128, counter: u64) -> Dot {
    Dot { actor: Actor { node: NodeId(Uuid::from_u128(node)), incarnation: Incarnation(1) }, counter }
}

#[test]
fn pruning_scattered_events_passes_each_record_a_few_times_and_keeps_the_others() {
    const EVENTS: u64 = 3 * RECORDS_PER_STEP as u64;
    let id = PartitionId::new(3).unwrap();
    let dots = || [1, 2].into_iter().flat_map(|node| (1..=EVENTS).map(move |counter| dot(node, counter)));
    let mut store = CountingStore::default();
    let mut table = RefCell::new(Table::new([id]));
    let mut partition = Partition::load(id, dot(1, 1).actor, crate::Settings::default().limits(), &store).unwrap();
    let mut txn = Txn::new(&store, &table);
    dots().for_each(|dot| txn.put(&DotTable::Log.record(id, &dot), b"place"));
    txn.commit();
    table.get_mut().take_dirty(id, &mut |change| store.records.change(change));
    table.get_mut().end_checkpoint();
    table.get_mut().forget(id);

    let mut txn = Txn::new(&store, &table);
    let is_logged = |txn: &Txn<'_>, dot: &Dot| txn.get(&DotTable::Log.record(id, dot)).unwrap().is_some();
    // The second round has an interval for each event, between records that the first has deleted.
    for remainder in [0, 1] {
        let mut events = Context::new();
        dots().filter(|dot| dot.counter % 3 == remainder).for_each(|dot| _ = events.insert(dot));
        while !events.is_empty() {
            let done = partition.prune_records(&mut txn, &events).unwrap();
            assert!(!done.is_empty() && events.covers(&done));
            events = events.minus(&done);
        }
    }
    assert!(dots().all(|dot| is_logged(&txn, &dot) == (dot.counter % 3 == 2)));
    assert!(store.passed.get() < 3 * dots().count(), "{}", store.passed.get());

    // No record follows these events but those that are deleted.
    dots().for_each(|dot| txn.edit_derived(&DotTable::Log.record(id, &dot), None));
    let mut events = Context::new();
    (1..=200).for_each(|step| _ = events.insert(dot(1, 2 * step)));
    store.passed.set(0);
    assert_eq!(partition.prune_records(&mut txn, &events), Ok(events));
    assert!(store.passed.get() <= 400, "{}", store.passed.get());
}
