//! The expiry index, which orders keys by their next sweep time, and the key count that excludes expired keys.

use std::collections::HashSet;
use std::ops::ControlFlow;

use crate::digest::hash_of;
use crate::error::StoreError;
use crate::model::namespace::Namespace;
use crate::operation::{KeyCount, Read};
use crate::partition::Partition;
use crate::partition::records::meter::MemoryMeter;
use crate::partition::records::open::OpenKey;
use crate::record;
use crate::store::Txn;

/// With more keys to recheck than this, the cache is reset.
const MAX_RECHECKS: usize = 4_096;

/// Keys with the times at which they are due.
pub(in crate::partition) type DueKeys = Vec<(u64, Vec<u8>)>;

type PerNamespace = [u64; Namespace::COUNT];

/// For each namespace, the number of entries in the index and the sum of their times.
pub(in crate::partition) type TtlTotals = [(u64, u128); Namespace::COUNT];

/// The expired keys that are still stored. While an owner is away they pile up, so each is checked once.
#[derive(Clone, Debug, Default)]
pub(in crate::partition) struct ExpiredKeys {
    /// The expiry index has been read up to this time, exclusive.
    scanned_until_ms: u64,
    /// The hashes of the expired keys.
    key_hashes: HashSet<u64>,
    /// Their number in each namespace.
    counts_by_namespace: PerNamespace,
    /// Keys due before `scanned_until_ms` that have changed since, or have expired only in part.
    keys_to_recheck: HashSet<Vec<u8>>,
}

impl ExpiredKeys {
    fn recheck_later(&mut self, key: &[u8]) {
        self.keys_to_recheck.insert(key.to_vec());
        if self.keys_to_recheck.len() > MAX_RECHECKS {
            *self = Self::default();
        }
    }

    #[inline]
    pub(in crate::partition) fn note_change(&mut self, (key, hash): (&[u8], u64), has_ttl: bool) {
        if !self.key_hashes.is_empty() && self.key_hashes.remove(&hash) {
            let expired = &mut self.counts_by_namespace[Namespace::split(key).0.index()];
            *expired = expired.saturating_sub(1);
            if has_ttl {
                self.recheck_later(key);
            }
        }
    }
}

impl Partition {
    /// Drops what is cached about the expiry indexes, after they have changed without notice.
    pub(in crate::partition) fn forget_expiry_caches(&mut self) {
        (self.caches.expired_keys, self.caches.ttl_counts_and_sums, self.caches.due_fields) = Default::default();
    }

    /// Keeps the index in step with a key's TTL cell.
    pub(in crate::partition) fn reindex_ttl(
        &mut self,
        txn: &mut Txn<'_>,
        key: &[u8],
        before_ms: Option<u64>,
        after_ms: Option<u64>,
    ) {
        if before_ms != after_ms {
            self.cleanup.new_ttls += usize::from(before_ms.is_none());
            before_ms.into_iter().for_each(|at_ms| txn.remove(&record::expiry_entry(self.id, at_ms, key)));
            after_ms.into_iter().for_each(|at_ms| txn.put(&record::expiry_entry(self.id, at_ms, key), &[]));
            self.caches.next_expiry_ms = self.caches.next_expiry_ms.into_iter().chain(after_ms).min();
            if let Some(totals) = self.caches.ttl_counts_and_sums.get_mut() {
                let (keys, sum_ms) = &mut totals[Namespace::split(key).0.index()];
                *keys = (*keys + u64::from(after_ms.is_some())).saturating_sub(before_ms.is_some().into());
                *sum_ms = (*sum_ms + u128::from(after_ms.unwrap_or(0))).saturating_sub(before_ms.unwrap_or(0).into());
            }
            if after_ms.is_some_and(|at_ms| at_ms < self.caches.expired_keys.get_mut().scanned_until_ms) {
                self.caches.expired_keys.get_mut().recheck_later(key);
            }
        }
    }

    /// Returns whether a key may be due by this time.
    pub(crate) fn may_expire(&self, now_ms: u64) -> bool {
        self.caches.next_expiry_ms.is_some_and(|at_ms| at_ms <= now_ms)
            || self.caches.due_fields.borrow().may_have(now_ms)
    }

    /// Up to `count` keys that are due between two times, both included, and when the next one is.
    pub(in crate::partition) fn due_between(
        &self,
        txn: &Txn<'_>,
        (from_ms, to_ms): (u64, u64),
        count: usize,
    ) -> Result<(DueKeys, Option<u64>), StoreError> {
        let mut listed = Vec::new();
        let mut next = Ok(None);
        let from = record::expiry_entry(self.id, from_ms, b"");
        txn.scan(&record::expiry_index(self.id), &from, &mut |path, _| match record::expiry_in(path) {
            Ok((at_ms, key)) if at_ms <= to_ms && listed.len() < count => {
                listed.push((at_ms, key.to_vec()));
                ControlFlow::Continue(())
            }
            other => {
                next = other.map(|(at_ms, _)| Some(at_ms));
                ControlFlow::Break(())
            }
        })?;
        Ok((listed, next?))
    }

    /// Returns up to `count` due TTLs of keys and up to `count` of fields, each with its key. The caller sweeps them.
    pub(crate) fn due_keys(&mut self, txn: &mut Txn<'_>, until_ms: u64, count: usize) -> Result<DueKeys, StoreError> {
        let (listed, next_ms) = self.due_between(txn, (0, until_ms), count)?;
        self.caches.next_expiry_ms = next_ms;
        let mut keys = Vec::new();
        for (at_ms, key) in listed {
            // A TTL cell that could not be read when it was replaced, or an earlier release, may have listed another time.
            let due_ms = self.ttls(txn, &self.open(txn, &key)?)?.and_then(|ttls| ttls.due_ms());
            if due_ms == Some(at_ms) {
                keys.push((at_ms, key));
            } else {
                self.reindex_ttl(txn, &key, Some(at_ms), due_ms);
                self.is_dirty = true;
            }
        }
        for (at_ms, key) in self.due_field_times(txn, until_ms, count)? {
            self.correct_field_index(txn, &key, at_ms)?;
            keys.push((at_ms, key));
        }
        // A key and its fields expire in the order of their TTLs.
        keys.sort_unstable();
        keys.dedup();
        Ok(keys)
    }

    /// Returns whether one of the first `count` keys that are due by then has more than `cells`.
    pub(crate) fn has_large_due_key(
        &self,
        txn: &Txn<'_>,
        (until_ms, count): (u64, usize),
        cells: u64,
    ) -> Result<bool, StoreError> {
        let (listed, _) = self.due_between(txn, (0, until_ms), count)?;
        for (at_ms, key) in self.due_field_times(txn, until_ms, count)? {
            if self.due_fields(txn, &key, at_ms)?.len() as u64 > cells {
                return Ok(true);
            }
        }
        Ok(listed.iter().any(|(_, key)| self.has_more_cells(txn, key, cells)))
    }

    /// Returns the number of unexpired keys.
    pub(crate) fn count(&self, txn: &Txn<'_>, now_ms: u64) -> Result<u64, StoreError> {
        let (by_key, by_fields) = self.count_expired(txn, now_ms)?;
        Ok(self.meta.live_keys.saturating_sub(by_key.iter().chain(&by_fields).sum()))
    }

    /// Counts the unexpired keys of each namespace.
    pub(crate) fn census(
        &self,
        txn: &Txn<'_>,
        with_ttls: bool,
        now_ms: u64,
    ) -> Result<[KeyCount; Namespace::COUNT], StoreError> {
        let mut counts = [KeyCount::default(); Namespace::COUNT];
        if self.meta.live_keys == 0 {
            return Ok(counts);
        }
        let (by_key, by_fields) = self.count_expired(txn, now_ms)?;
        let totals = if with_ttls { self.ttl_totals(txn)? } else { TtlTotals::default() };
        for (namespace, count) in Namespace::all().zip(&mut counts) {
            let at = namespace.index();
            *count = self.key_count(namespace, [by_key[at], by_fields[at]], totals[at], now_ms);
        }
        Ok(counts)
    }

    /// Counts the keys of a namespace, given those that have expired and its part of the expiry index.
    fn key_count(
        &self,
        namespace: Namespace,
        [by_key, by_fields]: [u64; 2],
        (listed, sum_ms): (u64, u128),
        now_ms: u64,
    ) -> KeyCount {
        let keys = self.meta.keys_by_namespace.of(namespace, self.meta.live_keys).saturating_sub(by_key + by_fields);
        let ttl_ms = sum_ms.saturating_sub(u128::from(listed) * u128::from(now_ms));
        KeyCount { keys, expiring: listed.saturating_sub(by_key).min(keys), ttl_ms }
    }

    /// Adds the partition's [census](Self::census) to a sum, if that needs no record. Returns whether it has.
    pub(crate) fn add_known_census(&self, sum: &mut [KeyCount; Namespace::COUNT], now_ms: u64) -> bool {
        if self.meta.live_keys == 0 {
            return true;
        }
        let totals = self.caches.ttl_counts_and_sums.borrow();
        let Some(totals) = totals.as_deref() else { return false };
        if self.may_expire(now_ms) {
            return false;
        }
        for namespace in Namespace::all().take(1 + self.meta.keys_by_namespace.0.len()) {
            sum[namespace.index()] += self.key_count(namespace, [0; 2], totals[namespace.index()], now_ms);
        }
        true
    }

    fn ttl_totals(&self, txn: &Txn<'_>) -> Result<TtlTotals, StoreError> {
        if let Some(known) = self.caches.ttl_counts_and_sums.borrow().as_deref() {
            return Ok(*known);
        }
        let mut totals = TtlTotals::default();
        let prefix = record::expiry_index(self.id);
        txn.scan(&prefix, &prefix, &mut |path, _| {
            if let Ok((at_ms, key)) = record::expiry_in(path) {
                let (keys, sum_ms) = &mut totals[Namespace::split(key).0.index()];
                *keys += 1;
                *sum_ms += u128::from(at_ms);
            }
            ControlFlow::Continue(())
        })?;
        self.caches.ttl_counts_and_sums.replace(Some(Box::new(totals)));
        Ok(totals)
    }

    /// Counts the stored keys of each namespace that have expired: by their own TTL, and by those of all their fields.
    fn count_expired(&self, txn: &Txn<'_>, now_ms: u64) -> Result<(PerNamespace, PerNamespace), StoreError> {
        let mut cache = self.caches.expired_keys.take();
        if !self.may_expire(now_ms) {
            return Ok(Default::default());
        }
        if cache.scanned_until_ms > now_ms + 1 {
            cache = ExpiredKeys::default();
        }
        let is_hidden = |open: &OpenKey| {
            let found = self.read_metered(txn, &open.key, &Read::Summary, &MemoryMeter::new(usize::MAX), now_ms)?;
            Ok::<_, StoreError>(open.record.is_present() && found.kind.is_none())
        };
        let (due, _) = self.due_between(txn, (cache.scanned_until_ms, now_ms), usize::MAX)?;
        for key in std::mem::take(&mut cache.keys_to_recheck).into_iter().chain(due.into_iter().map(|(_, key)| key)) {
            let open = self.open(txn, &key)?;
            if is_hidden(&open)? {
                cache.counts_by_namespace[Namespace::split(&key).0.index()] +=
                    u64::from(cache.key_hashes.insert(hash_of(&key)));
            } else if self.ttls(txn, &open)?.and_then(|ttls| ttls.due_ms()).is_some_and(|ms| ms <= now_ms) {
                cache.keys_to_recheck.insert(key);
            }
        }
        let mut by_fields = PerNamespace::default();
        for key in self.keys_with_due_fields(txn, now_ms)? {
            if !cache.key_hashes.contains(&hash_of(&key)) && is_hidden(&self.open(txn, &key)?)? {
                by_fields[Namespace::split(&key).0.index()] += 1;
            }
        }
        debug_assert_eq!(
            cache.counts_by_namespace.iter().sum::<u64>(),
            cache.key_hashes.len() as u64,
            "each key counts once"
        );
        let by_key = cache.counts_by_namespace;
        self.caches.expired_keys.replace(ExpiredKeys { scanned_until_ms: now_ms + 1, ..cache });
        Ok((by_key, by_fields))
    }
}
