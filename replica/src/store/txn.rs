//! A transaction: reads through the table to the store, and edits that are kept or rolled back together.

mod cells;
mod open_block;
mod scans;

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use smallvec::SmallVec;

use crate::error::{DAMAGED, StoreError};
use crate::id::{Dot, PartitionId};
use crate::store::block::{self, CellPath};
use crate::store::table::{Logging, Mark};
use crate::store::tree::{Hint, Lookup, Scratch, Value, span_end};
use crate::store::txn::open_block::OpenBlock;
use crate::store::{Store, Table};
use crate::wal::splice::Splices;

pub(crate) use cells::IN_DAMAGED_BLOCK;

/// The records of one or more cores. A transaction that edits must end with [`Txn::commit`] or [`Txn::abort`].
pub(crate) struct Txn<'s> {
    store: &'s dyn Store,
    table: &'s RefCell<Table>,
    /// The tables of further cores, for a cross-partition call.
    other_tables: Vec<&'s RefCell<Table>>,
    /// The size of the records that it has put.
    put_bytes: Cell<usize>,
    open_block: RefCell<Option<Box<OpenBlock>>>,
    /// How many more records it may read or edit. Beyond that, reads fail.
    records_left: Cell<u64>,
    /// The reason for which all further reads fail.
    stop: Cell<Option<Stop>>,
    /// The number of records that [`Txn::scan_stored`] has found lost or changed in the store, and intact in the table.
    restored_records: Cell<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    /// An operation has needed more than `records_left`.
    OverBudget,
    /// An edit was not made, because the store failed to return its block.
    LostEdit,
}

/// A state of each table, to roll back to.
pub(crate) struct Savepoint(SmallVec<[Mark; 1]>);

impl<'s> Txn<'s> {
    #[inline]
    pub(crate) fn new(store: &'s dyn Store, table: &'s RefCell<Table>) -> Self {
        Self {
            store,
            table,
            other_tables: Vec::new(),
            put_bytes: Cell::new(0),
            open_block: RefCell::new(None),
            records_left: Cell::new(u64::MAX),
            stop: Cell::new(None),
            restored_records: Cell::new(0),
        }
    }

    /// Begins a transaction on the tables of several cores; at least one.
    pub(crate) fn across(store: &'s dyn Store, tables: &[&'s RefCell<Table>]) -> Self {
        Self { other_tables: tables[1..].to_vec(), ..Self::new(store, tables[0]) }
    }

    fn tables(&self) -> impl Iterator<Item = &'s RefCell<Table>> {
        std::iter::once(self.table).chain(self.other_tables.iter().copied())
    }

    #[inline]
    fn table_of(&self, path: &[u8]) -> &'s RefCell<Table> {
        if self.other_tables.is_empty() {
            return self.table;
        }
        self.other_tables.iter().copied().find(|table| table.borrow().has_partition_of(path)).unwrap_or(self.table)
    }

    #[inline]
    fn table_of_partition(&self, partition: PartitionId) -> &'s RefCell<Table> {
        let [high, low] = partition.number().to_be_bytes();
        self.table_of(&[0, high, low])
    }

    /// Returns a snapshot of the records of a partition that are in memory.
    pub(crate) fn fork(&self, partition: PartitionId) -> Table {
        self.store_open_block();
        let table = &mut *self.table_of_partition(partition).borrow_mut();
        table.store_held();
        table.fork(&[partition])
    }

    /// Limits the records that it may read or edit from now on, or lifts the limit.
    pub(crate) fn set_budget(&mut self, records: Option<u64>) {
        self.records_left.set(records.unwrap_or(u64::MAX));
        self.stop.update(|stop| stop.filter(|stop| *stop != Stop::OverBudget));
    }

    pub(crate) fn is_over_budget(&self) -> bool {
        self.stop.get() == Some(Stop::OverBudget)
    }

    /// Fails at once if this many records are beyond the limit, or an edit has failed. A transaction must pass it before it commits.
    #[inline]
    pub(crate) fn check_budget(&self, records: u64) -> Result<(), StoreError> {
        if self.stop.get().is_some() || records > self.records_left.get() { Err(self.exceed_budget()) } else { Ok(()) }
    }

    #[cold]
    fn exceed_budget(&self) -> StoreError {
        if self.stop.get() == Some(Stop::LostEdit) {
            return StoreError("the store cannot read the cells that the write changes".to_owned());
        }
        self.stop.set(Some(Stop::OverBudget));
        StoreError("the work is too long to be done in place".to_owned())
    }

    #[inline]
    fn spend(&self) {
        self.records_left.set(self.records_left.get().saturating_sub(1));
        if cfg!(debug_assertions) {
            self.table.borrow().visited_records.update(|count| count + 1);
        }
    }

    /// The size of the records that it has put. One that it keeps rewriting counts about twice.
    pub(crate) fn put_bytes(&self) -> usize {
        self.put_bytes.get()
    }

    pub(crate) fn get(&self, path: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.read(path, |record| record.map(<[u8]>::to_vec))
    }

    /// Passes a record to `read`, which must not use the transaction, except for [`Txn::shared`].
    #[inline]
    pub(crate) fn read<R>(&self, path: &[u8], read: impl FnOnce(Option<&[u8]>) -> R) -> Result<R, StoreError> {
        Ok(self.find(path, read)?.0)
    }

    /// As [`Txn::read`], with a hint for [`Txn::edit_at`].
    #[inline]
    pub(crate) fn find<R>(&self, path: &[u8], read: impl FnOnce(Option<&[u8]>) -> R) -> Result<(R, Hint), StoreError> {
        self.find_among(path, 0, read)
    }

    /// As [`Txn::find`], for a cell whose key has at least so many of its kind.
    #[inline]
    pub(crate) fn find_among<R>(
        &self,
        path: &[u8],
        cells: u64,
        read: impl FnOnce(Option<&[u8]>) -> R,
    ) -> Result<(R, Hint), StoreError> {
        self.spend();
        self.check_budget(1)?;
        let cell = CellPath::of(path);
        if let Some(cell) = cell.filter(|cell| cell.may_be_packed(cells)) {
            return self.find_cell(cell, read);
        }
        let (result, hint) = self.find_record(path, Hint::default(), read)?;
        Ok((result, hint.unpacked_if(cell.is_some())))
    }

    /// Returns the hint for an edit of a cell that was not looked up, whose key has at least so many of its kind.
    #[inline]
    pub(crate) fn hint_among(path: &[u8], cells: u64) -> Hint {
        Hint::default().unpacked_if(CellPath::of(path).is_some_and(|cell| !cell.may_be_packed(cells)))
    }

    /// Looks up a record as the table and the store have it, which may be a block.
    #[inline]
    fn find_record<R>(
        &self,
        path: &[u8],
        hint: Hint,
        read: impl FnOnce(Option<&[u8]>) -> R,
    ) -> Result<(R, Hint), StoreError> {
        let table = self.table_of(path).borrow();
        let stored;
        let mut scratch = Scratch::new();
        let (lookup, hint) = match table.held.get(path) {
            Some((record, hint)) => (Lookup::Record(Value::whole(record)), hint),
            None => table.records(path).tree.find(path, hint),
        };
        let record = match lookup {
            Lookup::Record(record) => Some(record.read(&mut scratch)),
            Lookup::Absent => None,
            Lookup::Unknown => {
                drop(table);
                stored = self.read_store(path)?;
                stored.as_deref()
            }
        };
        Ok((read(record), hint))
    }

    fn read_store(&self, path: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let table = &mut *self.table_of(path).borrow_mut();
        if table.records(path).removals().iter().any(|removals| removals.hides(path)) {
            return Ok(None);
        }
        let stored = self.store.get(path)?.map(|it| if block::is_damaged(path, &it) { DAMAGED.to_vec() } else { it });
        let record = stored.as_deref();
        if matches!(path[0], b'K' | b'C') && record != Some(DAMAGED) && table.has_room(record.map_or(0, <[u8]>::len)) {
            table.change_tree(path, |tree| tree.cache(path, record));
        }
        Ok(stored)
    }

    /// Records that the store has no cells of a key, so that it is not asked for any.
    pub(crate) fn assume_empty(&self, prefix: &[u8]) {
        let table = &mut *self.table_of(prefix).borrow_mut();
        if table.has_room(0) && matches!(table.records(prefix).tree.get(prefix), Lookup::Unknown) {
            table.change_tree(prefix, |tree| tree.mark_complete((prefix, span_end(prefix).as_deref())));
        }
    }

    fn edit(&mut self, place: (&[u8], Hint), value: Option<&[u8]>, logging: Logging) {
        self.spend();
        // The collection may have been packed since the lookup. Its block is then open.
        let is_record = place.1.is_of_own_record() && self.open_block.get_mut().is_none();
        let Some(cell) = (!is_record).then(|| CellPath::of(place.0)).flatten() else {
            return self.edit_record(place, value, logging);
        };
        if self.edit_cell(cell, value, place.1).is_err() {
            self.stop.set(Some(Stop::LostEdit));
        }
    }

    fn edit_record(&mut self, place: (&[u8], Hint), value: Option<&[u8]>, logging: Logging) {
        let table = &mut *self.table_of(place.0).borrow_mut();
        if place.0[0] == b'K' {
            table.store_held();
        }
        *self.put_bytes.get_mut() += table.edit(place, value, logging);
    }

    /// Puts the small record of a key that the transaction may well change again.
    #[inline]
    pub(crate) fn put_key_record(&mut self, path: &[u8], value: &[u8], hint: Hint) {
        self.spend();
        let bytes = self.table_of(path).borrow_mut().hold(path, value, hint);
        *self.put_bytes.get_mut() += bytes;
    }

    /// Returns the path and the value of a large record in one buffer, if the table has it.
    pub(crate) fn shared(&self, path: &[u8]) -> Option<Arc<Vec<u8>>> {
        let table = self.table_of(path).borrow();
        table.records(path).tree.shared(path).filter(|_| table.held.get(path).is_none())
    }

    /// Changes parts of a [shared](Txn::shared) record. It is copied unless that buffer has been dropped.
    pub(crate) fn splice(&mut self, path: &[u8], splices: &Splices) {
        self.spend();
        let bytes = self.table_of(path).borrow_mut().splice(path, splices);
        *self.put_bytes.get_mut() += bytes;
    }

    /// Puts a record, or with `None` removes it.
    #[inline]
    pub(crate) fn edit_at(&mut self, path: &[u8], value: Option<&[u8]>, hint: Hint) {
        self.edit((path, hint), value, Logging::Logged);
    }

    pub(crate) fn put(&mut self, path: &[u8], value: &[u8]) {
        self.edit_at(path, Some(value), Hint::default());
    }

    /// Puts a record that has never been stored. If it is removed before the next checkpoint, the store gets neither.
    pub(crate) fn put_new(&mut self, path: &[u8], value: &[u8]) {
        self.edit((path, Hint::default()), Some(value), Logging::Created);
    }

    pub(crate) fn remove(&mut self, path: &[u8]) {
        self.edit_at(path, None, Hint::default());
    }

    /// Puts or removes a record of the log of dots. That is not logged: a replay derives it from [`Txn::log_dot`].
    pub(crate) fn edit_derived(&mut self, path: &[u8], value: Option<&[u8]>) {
        self.edit((path, Hint::default()), value, Logging::Derived);
    }

    /// Logs a record that is not kept in the table.
    pub(crate) fn log(&mut self, path: &[u8], value: &[u8]) {
        self.table_of(path).borrow_mut().log(path, Some(value));
    }

    /// Logs the [event](crate::wal::write_dot) of a dot that has joined the clock.
    #[inline]
    pub(crate) fn log_dot(&mut self, partition: PartitionId, dot: Dot, event: &[u8]) {
        self.table_of_partition(partition).borrow_mut().log_dot(partition, dot, event);
    }

    /// Logs a dot that has joined the clock, and whose place no replica needs.
    #[inline]
    pub(crate) fn log_bare_dot(&mut self, partition: PartitionId, dot: Dot) {
        self.table_of_partition(partition).borrow_mut().log_bare_dot(partition, dot);
    }

    /// Logs a partition's new counts of keys.
    pub(crate) fn log_counts(&mut self, partition: PartitionId, live_keys: u64, by_namespace: &[u64]) {
        self.table_of_partition(partition).borrow_mut().log_counts(partition, live_keys, by_namespace);
    }

    /// See [`Store::removes_prefix`].
    pub(crate) fn removes_prefix(&self, prefix: &[u8], records: u64) -> bool {
        self.store.removes_prefix(prefix, records)
    }

    /// Removes all records of a table, or all cells of a key. The store must accept that.
    pub(crate) fn remove_prefix(&mut self, prefix: &[u8]) {
        self.spend();
        self.store_open_block();
        *self.open_block.get_mut() = None;
        self.table_of(prefix).borrow_mut().remove_prefix(prefix);
    }

    /// Returns and resets the number of records that [`Txn::scan_stored`] has restored.
    pub(crate) fn take_restored(&self) -> usize {
        self.restored_records.take()
    }

    pub(crate) fn savepoint(&mut self) -> Savepoint {
        self.store_open_block();
        Savepoint(self.tables().map(|table| table.borrow_mut().mark()).collect())
    }

    pub(crate) fn roll_back(&mut self, savepoint: &Savepoint) {
        *self.open_block.get_mut() = None;
        self.tables().zip(&savepoint.0).for_each(|(table, mark)| table.borrow_mut().roll_back(*mark));
    }

    /// Rolls all edits back.
    pub(crate) fn abort(&mut self) {
        let start = Savepoint(self.tables().map(|table| table.borrow().start()).collect());
        self.roll_back(&start);
        self.stop.update(|stop| stop.filter(|stop| *stop != Stop::LostEdit));
    }

    /// Returns whether it has edited the first table.
    pub(crate) fn is_edited(&self) -> bool {
        self.store_open_block();
        self.table.borrow().is_edited()
    }

    /// Keeps all edits. Returns whether anything was logged.
    #[inline]
    pub(crate) fn commit(&mut self) -> bool {
        self.store_open_block();
        *self.open_block.get_mut() = None;
        let has_logged = self.table.borrow_mut().commit();
        self.other_tables.iter().fold(has_logged, |has_logged, table| table.borrow_mut().commit() | has_logged)
    }
}

#[cfg(test)]
pub(super) mod tests;
