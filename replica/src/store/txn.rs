//! A transaction: the edits of the event being handled, above the store.

use std::cell::Cell;
use std::cmp::Ordering;
use std::ops::Bound::{Included, Unbounded};
use std::ops::{Bound, ControlFlow};

use crate::error::StoreError;
use crate::store::{Edits, PREFIX_REMOVAL, Store, Visit, merge_scan, prefix_end, removed_prefix};

/// The store as the event being handled sees it: its own edits first.
pub(crate) struct Txn<'s> {
    store: &'s dyn Store,
    edits: Edits,
    /// Each edited key with its previous edit, oldest first. It starts at the first savepoint taken after an edit.
    undo_log: Option<Vec<UndoEntry>>,
    /// The size of the records that it has put and still holds.
    put_bytes: usize,
    /// How many more records it may read or edit. Beyond that, reads fail.
    records_left: Cell<u64>,
    /// Whether an operation has failed because it needed more than `records_left`.
    is_over_budget: Cell<bool>,
}

/// A key and its previous edit, if any.
type UndoEntry = (Vec<u8>, Option<Option<Vec<u8>>>);

/// A savepoint: the empty transaction, or a length of the undo log. An event may write for thousands of requests, so
/// copying all edits for each would be quadratic.
pub(crate) struct Savepoint(Option<usize>);

impl<'s> Txn<'s> {
    pub(crate) fn new(store: &'s dyn Store, edits: Edits) -> Self {
        Self {
            store,
            edits,
            undo_log: None,
            put_bytes: 0,
            records_left: Cell::new(u64::MAX),
            is_over_budget: Cell::new(false),
        }
    }

    /// Limits the records that it may read or edit from now on, or lifts the limit.
    pub(crate) fn set_budget(&mut self, records: Option<u64>) {
        self.records_left.set(records.unwrap_or(u64::MAX));
        self.is_over_budget.set(false);
    }

    pub(crate) fn is_over_budget(&self) -> bool {
        self.is_over_budget.get()
    }

    /// Fails at once if this many records are beyond the limit.
    pub(crate) fn check_budget(&self, records: u64) -> Result<(), StoreError> {
        self.is_over_budget.set(self.is_over_budget.get() || records > self.records_left.get());
        if self.is_over_budget.get() {
            Err(StoreError("the work is too long to be done in place".to_owned()))
        } else {
            Ok(())
        }
    }

    fn spend(&self) {
        self.records_left.set(self.records_left.get().saturating_sub(1));
    }

    fn has_removed_prefixes(&self) -> bool {
        self.edits.first_key_value().is_some_and(|(key, _)| removed_prefix(key).is_some())
    }

    /// Returns whether it has removed a prefix of this key. O(log n), because a flush removes thousands.
    fn hides(&self, key: &[u8]) -> bool {
        if !self.has_removed_prefixes() {
            return false;
        }
        let mut wanted = [PREFIX_REMOVAL, key].concat();
        while let Some((before, _)) = self.edits.range::<[u8], _>((Unbounded, Included(&wanted[..]))).next_back() {
            if wanted.starts_with(before) {
                return true;
            }
            // Any prefix of the key sorts before this one, and so is a prefix of both.
            wanted.truncate(wanted.iter().zip(before).take_while(|(own, other)| own == other).count());
        }
        false
    }

    /// Returns whether it has removed a prefix that starts with this one.
    fn hides_part_of(&self, prefix: &[u8]) -> bool {
        self.has_removed_prefixes() && {
            let wanted = [PREFIX_REMOVAL, prefix].concat();
            let next = self.edits.range::<[u8], _>((Included(&wanted[..]), Unbounded)).next();
            next.is_some_and(|(key, _)| key.starts_with(&wanted))
        }
    }

    /// See [`Store::removes_prefix`].
    pub(crate) fn removes_prefix(&self, prefix: &[u8], records: u64) -> bool {
        self.store.removes_prefix(prefix, records)
    }

    /// Removes all records with a prefix. The store must accept that.
    pub(crate) fn remove_prefix(&mut self, prefix: &[u8]) {
        debug_assert!(!prefix.is_empty(), "a prefix removal names at least a table");
        let own: Vec<Vec<u8>> = self.edits_from(prefix, prefix).map(|(key, _)| key.to_vec()).collect();
        own.into_iter().for_each(|key| self.remove(key));
        self.remove([PREFIX_REMOVAL, prefix].concat());
    }

    /// Merges edits with a scan of the store, within the limit and without what a prefix removal hides.
    fn merge<'o>(
        &self,
        (prefix, order): (&[u8], Ordering),
        own: impl Iterator<Item = (&'o [u8], Option<&'o [u8]>)>,
        visit: &mut Visit<'_>,
        below: impl FnOnce(&mut Visit<'_>) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let mut counted = |key: &[u8], value: &[u8]| {
            self.spend();
            if self.check_budget(1).is_ok() { visit(key, value) } else { ControlFlow::Break(()) }
        };
        merge_scan(own, order, &mut counted, |visit| match () {
            () if self.hides(prefix) => Ok(()),
            () if self.hides_part_of(prefix) => {
                below(&mut |key, value| if self.hides(key) { ControlFlow::Continue(()) } else { visit(key, value) })
            }
            () => below(visit),
        })?;
        self.check_budget(0)
    }

    /// Takes a savepoint.
    pub(crate) fn savepoint(&mut self) -> Savepoint {
        let is_empty = self.edits.is_empty() && self.undo_log.is_none();
        Savepoint((!is_empty).then(|| self.undo_log.get_or_insert_default().len()))
    }

    /// Rolls back to a savepoint.
    pub(crate) fn roll_back(&mut self, savepoint: &Savepoint) {
        let Some(upto) = savepoint.0 else {
            self.edits.clear();
            self.undo_log = None;
            return;
        };
        let undo_log = self.undo_log.as_mut().expect("a savepoint is not used after the rollback of an earlier one");
        for (key, edit) in undo_log.drain(upto..).rev() {
            match edit {
                Some(edit) => self.edits.insert(key, edit),
                None => self.edits.remove(&key),
            };
        }
    }

    /// Returns whether any edit differs from its state at the savepoint.
    pub(crate) fn has_changed_since(&self, savepoint: &Savepoint) -> bool {
        let since = savepoint.0.map(|upto| self.undo_log.iter().flat_map(move |replaced| &replaced[upto..]));
        since.map_or(!self.edits.is_empty(), |mut since| since.any(|(key, edit)| self.edits.get(key) != edit.as_ref()))
    }

    fn edit(&mut self, key: Vec<u8>, edit: Option<Vec<u8>>) {
        self.spend();
        let key_bytes = key.len();
        let size = |edit: &Option<Vec<u8>>| edit.as_ref().map_or(0, |record| key_bytes + record.len());
        self.put_bytes += size(&edit);
        match &mut self.undo_log {
            Some(undo_log) => {
                let before = self.edits.insert(key.clone(), edit);
                undo_log.push((key, before));
            }
            None => {
                let freed = self.edits.insert(key, edit).as_ref().map_or(0, size);
                self.put_bytes = self.put_bytes.saturating_sub(freed);
            }
        }
    }

    /// The size of the records that it has put and still holds, those kept for [`Txn::roll_back`] included.
    pub(crate) fn put_bytes(&self) -> usize {
        self.put_bytes
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let mut found = None;
        self.read(key, &mut |record| found = record.map(<[u8]>::to_vec)).map(|()| found)
    }

    /// As [`Store::read`].
    pub(crate) fn read(&self, key: &[u8], read: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), StoreError> {
        self.spend();
        self.check_budget(1)?;
        match self.edits.get(key) {
            Some(edit) => read(edit.as_deref()),
            None if self.hides(key) => read(None),
            None => return self.store.read(key, read),
        }
        Ok(())
    }

    pub(crate) fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        debug_assert!(removed_prefix(&key).is_none(), "no record has the key of a prefix removal");
        self.edit(key, Some(value));
    }

    pub(crate) fn remove(&mut self, key: Vec<u8>) {
        self.edit(key, None);
    }

    /// As [`Store::scan`], with the event's own edits merged in.
    pub(crate) fn scan(&self, prefix: &[u8], from: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let own = self.edits_from(prefix, from);
        self.merge((prefix, Ordering::Less), own, visit, |visit| self.store.scan(prefix, from, visit))
    }

    /// As [`Store::scan_uncached`], with the event's own edits merged in.
    pub(crate) fn scan_uncached(&self, prefix: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let own = self.edits_from(prefix, prefix);
        self.merge((prefix, Ordering::Less), own, visit, |visit| self.store.scan_uncached(prefix, visit))
    }

    fn edits_from<'t>(&'t self, prefix: &'t [u8], from: &[u8]) -> impl Iterator<Item = (&'t [u8], Option<&'t [u8]>)> {
        let own = self.edits.range::<[u8], _>((Bound::Included(from.max(prefix)), Bound::Unbounded));
        own.take_while(move |(key, _)| key.starts_with(prefix)).map(|(key, edit)| (key.as_slice(), edit.as_deref()))
    }

    /// As [`Store::scan_back`], with the event's own edits merged in.
    pub(crate) fn scan_back(
        &self,
        prefix: &[u8],
        before: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StoreError> {
        let end = before.map_or_else(|| prefix_end(prefix), |before| Some(before.to_vec()));
        let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let own = self.edits.range::<[u8], _>((Bound::Included(prefix), end)).rev();
        let own = own.map(|(key, edit)| (key.as_slice(), edit.as_deref()));
        self.merge((prefix, Ordering::Greater), own, visit, |visit| self.store.scan_back(prefix, before, visit))
    }

    pub(crate) fn into_edits(self) -> Edits {
        self.edits
    }
}

#[cfg(test)]
mod tests {
    use crate::store::{Batch, BatchSeq, MemoryStore, Txn};
    use std::ops::ControlFlow;

    #[test]
    fn prefix_removal_hides_exactly_the_keys_with_that_prefix() {
        let store = MemoryStore::new();
        let mut rng = fastrand::Rng::with_seed(1);
        let mut name = |length| (0..rng.usize(length)).map(|_| rng.u8(1..4)).collect::<Vec<u8>>();
        let prefixes: Vec<_> = (0..200).map(|_| name(5..9)).collect();
        let mut txn = Txn::new(&store, super::Edits::new());
        prefixes.iter().for_each(|prefix| txn.remove_prefix(prefix));
        for key in (0..5_000).map(|_| name(0..11)) {
            assert_eq!(txn.hides(&key), prefixes.iter().any(|prefix| key.starts_with(prefix)), "{key:?}");
        }
    }

    #[test]
    fn rollback_undoes_edits_made_after_the_savepoint() {
        let store = MemoryStore::new();
        let key = |n: u8| vec![n];
        for edits in [super::Edits::new(), [(key(1), None), (key(2), Some(key(2)))].into()] {
            let mut txn = Txn::new(&store, edits.clone());
            let first = txn.savepoint();
            assert!(!txn.has_changed_since(&first));
            txn.put(key(2), key(3));
            txn.remove(key(4));
            let then = txn.edits.clone();
            let second = txn.savepoint();
            txn.put(key(1), key(5));
            txn.put(key(1), key(6));
            txn.remove(key(2));
            assert!(txn.has_changed_since(&second));
            txn.roll_back(&second);
            assert_eq!(txn.edits, then);
            assert!(!txn.has_changed_since(&second) && txn.has_changed_since(&first));
            txn.roll_back(&first);
            assert_eq!((txn.has_changed_since(&first), txn.into_edits()), (false, edits));
        }
    }

    #[test]
    fn scan_merges_uncommitted_edits_in_key_order() {
        let mut store = MemoryStore::new();
        let edits = ["pb", "pd", "q"].map(|key| (key.as_bytes().to_vec(), Some(b"old".to_vec())));
        store.apply(&Batch { seq: BatchSeq(1), edits: edits.into() });
        let mut txn = Txn::new(&store, super::Edits::new());
        txn.put(b"pa".to_vec(), b"new".to_vec());
        txn.put(b"pb".to_vec(), b"new".to_vec());
        txn.remove(b"pd".to_vec());
        txn.put(b"pe".to_vec(), b"new".to_vec());
        let mut seen = Vec::new();
        let mut visit = |key: &[u8], value: &[u8]| {
            seen.push(format!("{}={}", String::from_utf8_lossy(key), String::from_utf8_lossy(value)));
            ControlFlow::Continue(())
        };
        txn.scan(b"p", b"p", &mut visit).unwrap();
        txn.scan_back(b"p", None, &mut visit).unwrap();
        txn.scan_back(b"p", Some(b"pb"), &mut visit).unwrap();
        assert_eq!(seen, ["pa=new", "pb=new", "pe=new", "pe=new", "pb=new", "pa=new", "pa=new"]);
    }

    #[test]
    fn prefix_removal_hides_earlier_records_but_not_later_puts() {
        let mut store = MemoryStore::with_prefix_removal();
        let edits = ["pa1", "pa2", "pb"].map(|key| (key.into(), Some(Vec::new()))).into();
        store.apply(&Batch { seq: BatchSeq(1), edits });
        let keys = |txn: &Txn<'_>, prefix: &[u8]| {
            let mut keys = Vec::new();
            let scanned = txn.scan(prefix, prefix, &mut |key, _| {
                keys.push(String::from_utf8_lossy(key).into_owned());
                ControlFlow::Continue(())
            });
            scanned.map(|()| keys).unwrap()
        };
        let mut txn = Txn::new(&store, super::Edits::new());
        txn.put(b"pa3".to_vec(), Vec::new());
        txn.remove_prefix(b"pa");
        txn.put(b"pa2".to_vec(), Vec::new());
        assert_eq!((txn.get(b"pa1"), keys(&txn, b"pa")), (Ok(None), vec!["pa2".to_owned()]));
        assert_eq!(keys(&txn, b"p"), ["pa2", "pb"]);
        let edits = txn.into_edits();
        store.apply(&Batch { seq: BatchSeq(2), edits });
        assert_eq!(keys(&Txn::new(&store, super::Edits::new()), b"p"), ["pa2", "pb"]);
    }
}
