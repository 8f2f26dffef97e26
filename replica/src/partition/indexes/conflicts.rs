//! The keys that may have conflicts, so that a listing need not read the others.
//!
//! A key becomes a *candidate* when it is stored with siblings, several types or a document. Only the application can tell
//! whether that is a conflict, and a listing records its verdict. The index is in memory, and complete after the first scrub.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use crdt::rules::number;

use crate::error::StoreError;
use crate::id::Cell;
use crate::model::place::CellKind;
use crate::operation::Failure;
use crate::partition::Partition;
use crate::record::{self, KeyHash, KeyRecord};
use crate::store::Txn;

/// Deleted keys may stay in the index until it has this many more than twice the live keys.
const SPARE_CANDIDATES: u64 = 64;

/// Looks for a conflict in a key, and returns its place. It gets the place that it has returned before, which is empty if
/// the key may have gained a conflict since.
pub(in crate::partition) type FindConflict<'f> = dyn Fn(&[u8], &[u8]) -> Result<Option<Vec<u8>>, Failure> + 'f;

/// The candidates, each with the place of its last known conflict.
#[derive(Clone, Debug, Default)]
pub(in crate::partition) struct ConflictIndex(BTreeMap<KeyHash, Box<[u8]>>);

impl ConflictIndex {
    pub(in crate::partition) fn add(&mut self, key: &[u8]) {
        self.0.insert(record::key_hash(key), Box::default());
    }

    pub(in crate::partition) fn remove(&mut self, key: &[u8]) {
        self.0.remove(&record::key_hash(key));
    }

    pub(in crate::partition) fn contains(&self, key: &[u8]) -> bool {
        self.0.contains_key(&record::key_hash(key))
    }
}

/// Returns whether a cell may show several values. Increments beside one number do not.
#[inline]
pub(in crate::partition) fn may_have_siblings(kind: CellKind, live: &Cell) -> bool {
    if live.len() < 2 || !kind.may_have_siblings() {
        return false;
    }
    let mut values = live.iter().filter(|(dot, entry)| number::value(dot, entry).is_some());
    let Some((dot, entry)) = values.next() else { return false };
    let has_increments = live.iter().any(|(dot, entry)| number::is_increment(dot, entry));
    values.next().is_some() || (has_increments && !number::is_base(dot, entry))
}

/// Returns whether a key is a candidate by its types alone.
#[inline]
pub(in crate::partition) fn is_candidate(record: &KeyRecord) -> bool {
    record.cell_count > 0 && (record.kinds_present() > 1 || record.live_cells_by_kind.of(CellKind::Document) > 0)
}

impl Partition {
    fn is_conflict_index_complete(&self) -> bool {
        self.checksums.summary().is_some()
    }

    /// Returns whether a key may have siblings in a cell, or several types.
    pub(in crate::partition) fn may_have_hidden_values(&self, key: &[u8], record: &KeyRecord) -> bool {
        let index = self.caches.conflicts.borrow();
        match record.kind() {
            _ if record.kinds_present() > 1 => true,
            Some(CellKind::Value) => may_have_siblings(CellKind::Value, &record.value.live),
            Some(CellKind::Field | CellKind::Score | CellKind::Item) => {
                !self.is_conflict_index_complete() || (!index.0.is_empty() && index.contains(key))
            }
            _ => false,
        }
    }

    pub(crate) fn has_conflict_candidates(&self) -> bool {
        self.is_conflict_index_complete() && !self.caches.conflicts.borrow().0.is_empty()
    }

    /// Adds a key that the scrub has read to the index, if its record makes it a candidate.
    pub(in crate::partition) fn index_scrubbed_key(&self, key: &[u8], record: &KeyRecord) {
        if !self.is_conflict_index_complete() && is_candidate(record) {
            self.caches.conflicts.borrow_mut().add(key);
        }
        self.index_scrubbed_cell(key, CellKind::Value, &record.value.live);
    }

    pub(in crate::partition) fn index_scrubbed_cell(&self, key: &[u8], kind: CellKind, live: &Cell) {
        if !self.is_conflict_index_complete() && may_have_siblings(kind, live) {
            self.caches.conflicts.borrow_mut().add(key);
        }
    }

    fn keys_with_hash(&self, txn: &Txn<'_>, hash: KeyHash) -> Result<Vec<Vec<u8>>, StoreError> {
        let prefix = record::keys_from(self.id, hash);
        let mut keys = Vec::new();
        txn.scan(&prefix, &prefix, &mut |path, _| {
            keys.push(record::key_in(path).map(<[u8]>::to_vec));
            ControlFlow::Continue(())
        })?;
        keys.into_iter().collect()
    }

    /// Returns whether most candidates are deleted keys. Only a coordinator lists, so the other owners must prune those.
    pub(crate) fn has_stale_conflict_index(&self) -> bool {
        self.caches.conflicts.borrow().0.len() as u64 > 2 * self.meta.live_keys + SPARE_CANDIDATES
    }

    pub(crate) fn prune_conflict_index(&self, txn: &Txn<'_>) -> Result<(), StoreError> {
        let hashes: Vec<KeyHash> = self.caches.conflicts.borrow().0.keys().copied().collect();
        for hash in hashes {
            let mut is_present = false;
            for key in self.keys_with_hash(txn, hash)? {
                is_present |= self.open_with_stub(txn, &key)?.record.is_present();
            }
            if !is_present {
                self.caches.conflicts.borrow_mut().0.remove(&hash);
            }
        }
        Ok(())
    }

    /// Returns the hashes of about `count` keys that may have conflicts, and the hash to go on from.
    pub(in crate::partition) fn conflict_candidates(
        &self,
        txn: &Txn<'_>,
        from: KeyHash,
        count: u32,
        now_ms: u64,
    ) -> Result<(Vec<KeyHash>, Option<KeyHash>), StoreError> {
        let mut hashes = Vec::<KeyHash>::new();
        if !self.is_conflict_index_complete() {
            let (keys, next) = self.page_of(txn, (from, count), now_ms, &|key, record| {
                let may_conflict = is_candidate(record) || self.has_conflict(txn, key, record)?;
                Ok(if may_conflict { record.kind() } else { None })
            })?;
            hashes.extend(keys.iter().map(|(key, _)| record::key_hash(&key.0)));
            hashes.dedup();
            return Ok((hashes, next));
        }
        for (hash, _) in self.caches.conflicts.borrow().0.range(from..) {
            if hashes.len() >= count as usize && hashes.last().is_some_and(|last| last.page() != hash.page()) {
                return Ok((hashes, Some(hash.page())));
            }
            hashes.push(*hash);
        }
        Ok((hashes, None))
    }

    /// Returns the keys with this hash that have conflicts. The verdict is kept if it is about committed data.
    pub(in crate::partition) fn check_candidate(
        &self,
        txn: &Txn<'_>,
        hash: KeyHash,
        is_committed: bool,
        now_ms: u64,
        find: &FindConflict<'_>,
    ) -> Result<Vec<Vec<u8>>, Failure> {
        let keys = self.keys_with_hash(txn, hash)?;
        let mut is_final = is_committed && keys.len() <= 1;
        let mut place = if is_final { self.caches.conflicts.borrow().0.get(&hash).cloned() } else { None };
        let known_place = place.take().unwrap_or_default();
        let mut conflicting = Vec::new();
        for key in keys {
            // A concurrent renewal can bring an expired value back without storing its cell.
            is_final &= self.ttls_if_expired(txn, &key, now_ms)?.is_none();
            if let Some(found) = find(&key, &known_place)? {
                place = Some(found.into());
                conflicting.push(key);
            }
        }
        if is_final {
            let index = &mut self.caches.conflicts.borrow_mut().0;
            match place {
                Some(place) => index.insert(hash, place),
                None => index.remove(&hash),
            };
        }
        Ok(conflicting)
    }
}
