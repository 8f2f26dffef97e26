//! The storage interface. An event reads records while it is handled, and writes one atomic batch at the end.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use serde::{Deserialize, Serialize};

use crate::error::StoreError;
use crate::record;

/// An ordered map of byte strings.
///
/// An event's writes are visible as soon as it finishes. [`Event::Flushed`](crate::Event::Flushed) reports later that
/// they are on disk.
pub trait Store {
    /// Returns the record under `key`. An unreadable record is returned as [`DAMAGED`](crate::DAMAGED), never as
    /// `None`.
    ///
    /// # Errors
    /// [`StoreError`] if the store fails.
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError>;

    /// Visits the records with the given prefix from `from` on, ascending, until `visit` breaks.
    ///
    /// # Errors
    /// [`StoreError`] if the store fails, or a record is damaged.
    fn scan(&self, prefix: &[u8], from: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError>;

    /// Visits the records with the given prefix below `before` (all of them, if not given), descending, until `visit`
    /// breaks.
    ///
    /// # Errors
    /// As [`Store::scan`].
    fn scan_back(&self, prefix: &[u8], before: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), StoreError>;

    /// Visits the records with the given prefix as [`Store::scan`] does, but bypasses any cache of scans. The scrub
    /// uses it to find damage.
    ///
    /// # Errors
    /// As [`Store::scan`].
    fn scan_uncached(&self, prefix: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.scan(prefix, prefix, visit)
    }
}

/// Called with each record of a scan.
pub type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// The sequence number of a core's batch. Batches are flushed in this order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BatchSeq(pub u64);

/// Records to put, or to remove where there is no value.
pub(crate) type Edits = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// The writes of one event, which reach the disk atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The sequence number.
    pub seq: BatchSeq,
    /// Records to put, or to remove where there is no value.
    pub edits: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

impl Batch {
    /// Iterates over the user keys that the batch changes.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.edits.keys().filter_map(|path| record::changed_key(path))
    }
}

/// The store as the event being handled sees it: its own edits first.
pub(crate) struct Txn<'s> {
    store: &'s dyn Store,
    edits: Edits,
    /// The undo log, oldest first. It starts at the first mark that is taken after an edit.
    replaced: Option<Vec<Replaced>>,
    /// The size of the records that it has put and still holds.
    put_bytes: usize,
}

/// A key and its previous edit, if any.
type Replaced = (Vec<u8>, Option<Option<Vec<u8>>>);

/// A savepoint: the empty transaction, or a length of the undo log. An event may write for thousands of requests, so
/// copying all edits for each would be quadratic.
pub(crate) struct Mark(Option<usize>);

impl<'s> Txn<'s> {
    pub(crate) fn new(store: &'s dyn Store, edits: Edits) -> Self {
        Self { store, edits, replaced: None, put_bytes: 0 }
    }

    /// Takes a savepoint.
    pub(crate) fn mark(&mut self) -> Mark {
        let is_empty = self.edits.is_empty() && self.replaced.is_none();
        Mark((!is_empty).then(|| self.replaced.get_or_insert_default().len()))
    }

    /// Rolls back to a savepoint.
    pub(crate) fn go_back(&mut self, mark: &Mark) {
        let Some(upto) = mark.0 else {
            (self.edits, self.replaced) = (Edits::new(), None);
            return;
        };
        for (key, edit) in self.replaced.iter_mut().flat_map(|replaced| replaced.drain(upto..).rev()) {
            match edit {
                Some(edit) => self.edits.insert(key, edit),
                None => self.edits.remove(&key),
            };
        }
    }

    /// Returns whether any edit differs from its state at the savepoint.
    pub(crate) fn has_changed_since(&self, mark: &Mark) -> bool {
        let since = mark.0.map(|upto| self.replaced.iter().flat_map(move |replaced| &replaced[upto..]));
        since.map_or(!self.edits.is_empty(), |mut since| since.any(|(key, edit)| self.edits.get(key) != edit.as_ref()))
    }

    fn edit(&mut self, key: Vec<u8>, edit: Option<Vec<u8>>) {
        let key_bytes = key.len();
        let size = |edit: &Option<Vec<u8>>| edit.as_ref().map_or(0, |record| key_bytes + record.len());
        self.put_bytes += size(&edit);
        match &mut self.replaced {
            Some(replaced) => {
                let before = self.edits.insert(key.clone(), edit);
                replaced.push((key, before));
            }
            None => {
                let freed = self.edits.insert(key, edit).as_ref().map_or(0, size);
                self.put_bytes = self.put_bytes.saturating_sub(freed);
            }
        }
    }

    /// The size of the records that it has put and still holds, those kept for [`Txn::go_back`] included.
    pub(crate) fn put_bytes(&self) -> usize {
        self.put_bytes
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        match self.edits.get(key) {
            Some(edit) => Ok(edit.clone()),
            None => self.store.get(key),
        }
    }

    pub(crate) fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        self.edit(key, Some(value));
    }

    pub(crate) fn remove(&mut self, key: Vec<u8>) {
        self.edit(key, None);
    }

    /// As [`Store::scan`], with the event's own edits merged in.
    pub(crate) fn scan(&self, prefix: &[u8], from: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        merge_scan(self.edits_from(prefix, from), Ordering::Less, visit, |visit| self.store.scan(prefix, from, visit))
    }

    /// As [`Store::scan_uncached`], with the event's own edits merged in.
    pub(crate) fn scan_uncached(&self, prefix: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        merge_scan(self.edits_from(prefix, prefix), Ordering::Less, visit, |visit| {
            self.store.scan_uncached(prefix, visit)
        })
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
        merge_scan(own, Ordering::Greater, visit, |visit| self.store.scan_back(prefix, before, visit))
    }

    pub(crate) fn into_edits(self) -> Edits {
        self.edits
    }
}

/// Scans an overlay of edits merged with the records below it, in the given order (`Less` is ascending).
///
/// An edit in `above` hides the record with the same key, and `None` marks a removal.
///
/// # Errors
/// Any error of `below`.
pub fn merge_scan<'o, E>(
    above: impl Iterator<Item = (&'o [u8], Option<&'o [u8]>)>,
    order: Ordering,
    visit: &mut Visit<'_>,
    below: impl FnOnce(&mut Visit<'_>) -> Result<(), E>,
) -> Result<(), E> {
    let mut above = above.peekable();
    let mut stopped = false;
    below(&mut |key, value| {
        while let Some((mine, edit)) = above.next_if(|(mine, _)| (*mine).cmp(key) == order) {
            if edit.is_some_and(|value| visit(mine, value).is_break()) {
                stopped = true;
                return ControlFlow::Break(());
            }
        }
        let flow = match above.next_if(|(mine, _)| *mine == key) {
            Some((_, None)) => ControlFlow::Continue(()),
            Some((_, Some(newer))) => visit(key, newer),
            None => visit(key, value),
        };
        stopped = flow.is_break();
        flow
    })?;
    while !stopped {
        let Some((mine, edit)) = above.next() else { break };
        stopped = edit.is_some_and(|value| visit(mine, value).is_break());
    }
    Ok(())
}

/// Returns the first key after all keys with this prefix, or `None` if there is none.
#[must_use]
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

/// A store in memory: for tests, the simulator, and servers without a data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryStore {
    records: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl MemoryStore {
    /// Creates an empty store.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies a batch.
    pub fn apply(&mut self, batch: &Batch) {
        for (key, edit) in &batch.edits {
            match edit {
                Some(value) => self.records.insert(key.clone(), value.clone()),
                None => self.records.remove(key),
            };
        }
    }

    /// Returns the number of records.
    #[must_use]
    pub fn len(&self) -> usize {
        self.records.len()
    }

    /// Returns whether the store has no records.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }
}

impl Store for MemoryStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        Ok(self.records.get(key).cloned())
    }

    fn scan(&self, prefix: &[u8], from: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let start = from.max(prefix).to_vec();
        for (key, value) in self.records.range(start..).take_while(|(key, _)| key.starts_with(prefix)) {
            if visit(key, value).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn scan_back(&self, prefix: &[u8], before: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let end = before.map_or_else(|| prefix_end(prefix), |before| Some(before.to_vec()));
        let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        for (key, value) in self.records.range::<[u8], _>((Bound::Included(prefix), end)).rev() {
            if visit(key, value).is_break() {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{Batch, BatchSeq, MemoryStore, Txn};
    use std::ops::ControlFlow;

    #[test]
    fn what_was_done_since_a_mark_can_be_taken_back() {
        let (store, key) = (MemoryStore::new(), |n: u8| vec![n]);
        for edits in [super::Edits::new(), [(key(1), None), (key(2), Some(key(2)))].into()] {
            let mut txn = Txn::new(&store, edits.clone());
            let first = txn.mark();
            assert!(!txn.has_changed_since(&first));
            txn.put(key(2), key(3));
            txn.remove(key(4));
            let (then, second) = (txn.edits.clone(), txn.mark());
            txn.put(key(1), key(5));
            txn.put(key(1), key(6));
            txn.remove(key(2));
            assert!(txn.has_changed_since(&second));
            txn.go_back(&second);
            assert_eq!(
                (&txn.edits, txn.has_changed_since(&second), txn.has_changed_since(&first)),
                (&then, false, true)
            );
            txn.go_back(&first);
            assert_eq!((txn.has_changed_since(&first), txn.into_edits()), (false, edits));
        }
    }

    #[test]
    fn a_scan_sees_the_edits_of_its_own_event_in_order() {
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
}
