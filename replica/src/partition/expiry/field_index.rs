//! The index of hash fields by the time at which they have something to remove. It is derived from the cells, and is not
//! replicated.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::ControlFlow;

use crdt::reading;

use crate::error::StoreError;
use crate::model::place::CellId;
use crate::partition::Partition;
use crate::partition::expiry::hide::hide_field;
use crate::partition::expiry::key_index::DueKeys;
use crate::partition::records::open::OpenKey;
use crate::record;
use crate::store::Txn;

/// The due fields of one key. While an owner is away they pile up, so each is checked once.
#[derive(Clone, Debug, Default)]
struct KeyDueFields {
    /// The expiry time and name of each hash field that is due.
    fields_by_expiry: BTreeSet<(u64, Vec<u8>)>,
    /// Fields stored as present that had expired at `checked_at_ms`.
    expired_fields: HashSet<Vec<u8>>,
    /// The entries of `fields_by_expiry` that are not yet known to have expired completely.
    unchecked_fields: BTreeSet<(u64, Vec<u8>)>,
    checked_at_ms: u64,
}

impl KeyDueFields {
    fn insert(&mut self, at_ms: u64, field: &[u8]) {
        self.fields_by_expiry.insert((at_ms, field.to_vec()));
        self.unchecked_fields.insert((at_ms, field.to_vec()));
    }

    fn remove(&mut self, at_ms: u64, field: &[u8]) {
        let listed = (at_ms, field.to_vec());
        self.fields_by_expiry.remove(&listed);
        self.unchecked_fields.remove(&listed);
        self.expired_fields.remove(field);
        debug_assert!(self.unchecked_fields.len() <= self.fields_by_expiry.len(), "only a due field is unchecked");
    }

    fn first_ms(&self) -> Option<u64> {
        self.fields_by_expiry.first().map(|(at_ms, _)| *at_ms)
    }
}

/// The index entries that are due, by key. Sweeps keep them few, unless an owner is away.
#[derive(Clone, Debug)]
pub(in crate::partition) struct DueFields {
    /// The expiry index of hash fields has been read up to this time, exclusive.
    scanned_until_ms: u64,
    /// No unread index entry is earlier than this. `None`: there is none.
    next_expiry_ms: Option<u64>,
    by_key: HashMap<Vec<u8>, KeyDueFields>,
    /// Each time in `by_key` with its key, in the order of their sweeps.
    by_time: BTreeSet<(u64, Vec<u8>)>,
}

impl Default for DueFields {
    fn default() -> Self {
        Self { scanned_until_ms: 0, next_expiry_ms: Some(0), by_key: HashMap::new(), by_time: BTreeSet::new() }
    }
}

impl DueFields {
    /// Returns whether a field may be due by this time.
    pub(in crate::partition) fn may_have(&self, now_ms: u64) -> bool {
        self.by_time.first().is_some_and(|(at_ms, _)| *at_ms <= now_ms)
            || self.next_expiry_ms.is_some_and(|next_ms| next_ms <= now_ms)
    }

    /// Returns a cache of the same index that has yet to read the entries which this one has.
    pub(in crate::partition) fn without_entries(&self) -> Self {
        let first_ms = self.by_time.first().map(|(at_ms, _)| *at_ms);
        Self { next_expiry_ms: first_ms.or(self.next_expiry_ms), ..Self::default() }
    }

    fn insert(&mut self, at_ms: u64, key: &[u8], field: &[u8]) {
        self.by_key.entry(key.to_vec()).or_default().insert(at_ms, field);
        self.by_time.insert((at_ms, key.to_vec()));
    }

    fn remove(&mut self, at_ms: u64, key: &[u8], field: &[u8]) {
        let Some(of_key) = self.by_key.get_mut(key) else { return };
        of_key.remove(at_ms, field);
        let next = of_key.fields_by_expiry.range((at_ms, Vec::new())..).next();
        if next.is_none_or(|(next_ms, _)| *next_ms != at_ms) {
            self.by_time.remove(&(at_ms, key.to_vec()));
        }
        if of_key.fields_by_expiry.is_empty() {
            self.by_key.remove(key);
        }
        debug_assert_eq!(self.by_key.is_empty(), self.by_time.is_empty(), "both list the same fields");
    }
}

impl Partition {
    /// Keeps the index in step with a field's cell, which has changed.
    pub(in crate::partition) fn reindex_field_ttl(
        &mut self,
        txn: &mut Txn<'_>,
        (key, field): (&[u8], &[u8]),
        before_ms: Option<u64>,
        after_ms: Option<u64>,
    ) {
        if before_ms != after_ms {
            self.cleanup.new_ttls += usize::from(before_ms.is_none());
            before_ms.into_iter().for_each(|at_ms| txn.remove(&record::field_entry(self.id, at_ms, key, field)));
            after_ms.into_iter().for_each(|at_ms| txn.put(&record::field_entry(self.id, at_ms, key, field), &[]));
        }
        let due = self.caches.due_fields.get_mut();
        if let Some(at_ms) = before_ms {
            due.remove(at_ms, key, field);
        }
        match after_ms {
            Some(at_ms) if at_ms < due.scanned_until_ms => due.insert(at_ms, key, field),
            Some(at_ms) => due.next_expiry_ms = Some(due.next_expiry_ms.map_or(at_ms, |next_ms| next_ms.min(at_ms))),
            None => {}
        }
    }

    /// Reads the index up to this time, unless that is done.
    fn read_field_index(&self, txn: &Txn<'_>, now_ms: u64) -> Result<(), StoreError> {
        let due = &mut *self.caches.due_fields.borrow_mut();
        let Some(from_ms) = due.next_expiry_ms.filter(|next_ms| *next_ms <= now_ms) else { return Ok(()) };
        let from = record::field_entry(self.id, from_ms, b"", b"");
        let mut next = Ok(None);
        txn.scan(&record::field_index(self.id), &from, &mut |path, _| match record::field_entry_in(path) {
            Ok((at_ms, key, field)) if at_ms <= now_ms => {
                due.insert(at_ms, key, field);
                ControlFlow::Continue(())
            }
            other => {
                next = other.map(|(at_ms, ..)| Some(at_ms));
                ControlFlow::Break(())
            }
        })?;
        due.next_expiry_ms = next?;
        due.scanned_until_ms = now_ms + 1;
        Ok(())
    }

    /// Returns whether any field of the partition may have a TTL.
    pub(in crate::partition) fn has_field_ttls(&self, txn: &Txn<'_>) -> Result<bool, StoreError> {
        self.read_field_index(txn, 0)?;
        Ok(self.caches.due_fields.borrow().may_have(u64::MAX))
    }

    /// Returns whether a key has a field with a TTL that has passed.
    #[inline]
    pub(in crate::partition) fn has_due_fields(
        &self,
        txn: &Txn<'_>,
        open: &OpenKey,
        now_ms: u64,
    ) -> Result<bool, StoreError> {
        Ok(open.record.cell_count > 0 && self.key_has_due_fields(txn, &open.key, now_ms)?)
    }

    #[inline]
    pub(in crate::partition) fn key_has_due_fields(
        &self,
        txn: &Txn<'_>,
        key: &[u8],
        now_ms: u64,
    ) -> Result<bool, StoreError> {
        if !self.caches.due_fields.borrow().may_have(now_ms) {
            return Ok(false);
        }
        self.read_field_index(txn, now_ms)?;
        let due = self.caches.due_fields.borrow();
        Ok(due.by_key.get(key).and_then(KeyDueFields::first_ms).is_some_and(|at_ms| at_ms <= now_ms))
    }

    /// Returns the names of the fields of a key that have a TTL which has passed.
    pub(in crate::partition) fn due_fields(
        &self,
        txn: &Txn<'_>,
        key: &[u8],
        now_ms: u64,
    ) -> Result<Vec<Vec<u8>>, StoreError> {
        self.read_field_index(txn, now_ms)?;
        let due = self.caches.due_fields.borrow();
        let fields = due.by_key.get(key).into_iter().flat_map(|of_key| &of_key.fields_by_expiry);
        Ok(fields.take_while(|(at_ms, _)| *at_ms <= now_ms).map(|(_, field)| field.clone()).collect())
    }

    /// Returns the number of a key's fields that are stored as present and have expired.
    pub(in crate::partition) fn expired_fields(
        &self,
        txn: &Txn<'_>,
        open: &OpenKey,
        now_ms: u64,
    ) -> Result<u64, StoreError> {
        if !self.has_due_fields(txn, open, now_ms)? {
            return Ok(0);
        }
        let due = &mut *self.caches.due_fields.borrow_mut();
        let Some(of_key) = due.by_key.get_mut(&open.key) else { return Ok(0) };
        if now_ms < of_key.checked_at_ms {
            of_key.expired_fields.clear();
            of_key.unchecked_fields.clone_from(&of_key.fields_by_expiry);
        }
        of_key.checked_at_ms = now_ms;
        let unchecked: DueKeys =
            of_key.unchecked_fields.iter().take_while(|(at_ms, _)| *at_ms <= now_ms).cloned().collect();
        for listed in unchecked {
            let (mut cell, _) = self.stored_cell(txn, open, &CellId::field(listed.1.clone()))?.unwrap_or_default();
            let was_present = reading::is_present(&cell.live);
            hide_field(&mut cell, now_ms);
            if !reading::is_present(&cell.live) {
                of_key.unchecked_fields.remove(&listed);
                of_key.expired_fields.extend(was_present.then_some(listed.1));
            }
        }
        Ok(of_key.expired_fields.len() as u64)
    }

    /// Returns the names of the fields that [`Partition::expired_fields`] counts.
    pub(in crate::partition) fn expired_field_names(
        &self,
        txn: &Txn<'_>,
        key: &[u8],
        now_ms: u64,
    ) -> Result<Vec<Vec<u8>>, StoreError> {
        if self.expired_fields(txn, &self.open_with_stub(txn, key)?, now_ms)? == 0 {
            return Ok(Vec::new());
        }
        let due = self.caches.due_fields.borrow();
        Ok(due.by_key.get(key).into_iter().flat_map(|of_key| of_key.expired_fields.iter().cloned()).collect())
    }

    /// Returns all keys with fields that are due by then.
    pub(super) fn keys_with_due_fields(&self, txn: &Txn<'_>, until_ms: u64) -> Result<Vec<Vec<u8>>, StoreError> {
        self.read_field_index(txn, until_ms)?;
        let due = self.caches.due_fields.borrow();
        let keys = due.by_key.iter().filter(|(_, of_key)| of_key.first_ms().is_some_and(|at_ms| at_ms <= until_ms));
        let mut keys: Vec<_> = keys.map(|(key, _)| key.clone()).collect();
        // The order of reads must not depend on a hash map's, or a simulation could not be repeated.
        keys.sort_unstable();
        Ok(keys)
    }

    /// Returns the first `count` times at which fields are due by then, each with its key. A key may occur several times.
    pub(in crate::partition) fn due_field_times(
        &self,
        txn: &Txn<'_>,
        until_ms: u64,
        count: usize,
    ) -> Result<DueKeys, StoreError> {
        self.read_field_index(txn, until_ms)?;
        let due = self.caches.due_fields.borrow();
        Ok(due.by_time.iter().take_while(|(at_ms, _)| *at_ms <= until_ms).take(count).cloned().collect())
    }

    /// Drops the index entries of a key up to this time that its cells do not confirm, as after damage.
    pub(super) fn correct_field_index(&mut self, txn: &mut Txn<'_>, key: &[u8], ms: u64) -> Result<(), StoreError> {
        let listed =
            self.caches.due_fields.borrow().by_key.get(key).and_then(|of_key| of_key.fields_by_expiry.first().cloned());
        let Some((at_ms, field)) = listed.filter(|(at_ms, _)| *at_ms <= ms) else { return Ok(()) };
        let due_ms = self.load_cell(txn, &self.open(txn, key)?, CellId::field(field.clone()))?.old_expiry_ms;
        self.is_dirty |= due_ms != Some(at_ms);
        self.reindex_field_ttl(txn, (key, &field), Some(at_ms), due_ms);
        Ok(())
    }
}
