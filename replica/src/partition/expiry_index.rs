//! The expiry index, which orders keys by their next sweep time, and the key count that excludes expired keys.

use std::collections::HashSet;
use std::ops::ControlFlow;

use crate::digest::hash_of;
use crate::error::StoreError;
use crate::operation::Read;
use crate::partition::Partition;
use crate::partition::cells::OpenKey;
use crate::partition::meter::Meter;
use crate::record;
use crate::store::Txn;

/// With more keys to look at again than this, the census starts over.
const RECHECKS: usize = 4_096;

/// Keys with the times at which they are due.
type Due = Vec<(u64, Vec<u8>)>;

/// Which keys have expired and are still stored. While an owner is away they pile up, so each is looked at once.
#[derive(Clone, Debug, Default)]
pub(super) struct Census {
    /// The index has been read below this time.
    until_ms: u64,
    /// The hashes of the expired keys.
    expired: HashSet<u64>,
    /// Keys that are due before that time and have changed, or have not expired as a whole.
    recheck: HashSet<Vec<u8>>,
}

impl Census {
    fn look_again(&mut self, key: &[u8]) {
        self.recheck.insert(key.to_vec());
        if self.recheck.len() > RECHECKS {
            *self = Self::default();
        }
    }

    pub(super) fn note_change(&mut self, open: &OpenKey) {
        if !self.expired.is_empty() && self.expired.remove(&hash_of(&open.key)) && open.record.has_deadline {
            self.look_again(&open.key);
        }
    }
}

impl Partition {
    /// Keeps the index in step with a key's TTL cell.
    pub(super) fn note_expiry(&mut self, txn: &mut Txn<'_>, key: &[u8], before_ms: Option<u64>, now_ms: Option<u64>) {
        if before_ms != now_ms {
            before_ms.into_iter().for_each(|at_ms| txn.remove(record::ending(self.id, at_ms, key)));
            now_ms.into_iter().for_each(|at_ms| txn.put(record::ending(self.id, at_ms, key), Vec::new()));
            self.next_expiry_ms = self.next_expiry_ms.into_iter().chain(now_ms).min();
            if now_ms.is_some_and(|at_ms| at_ms < self.census.get_mut().until_ms) {
                self.census.get_mut().look_again(key);
            }
        }
    }

    /// Returns whether a key may be due by this time.
    pub(crate) fn may_expire(&self, now_ms: u64) -> bool {
        self.next_expiry_ms.is_some_and(|at_ms| at_ms <= now_ms)
    }

    /// Up to `count` keys that are due between two times, both included, and when the next one is.
    fn due_between(
        &self,
        txn: &Txn<'_>,
        (from_ms, to_ms): (u64, u64),
        count: usize,
    ) -> Result<(Due, Option<u64>), StoreError> {
        let (mut listed, mut next, from) = (Vec::new(), Ok(None), record::ending(self.id, from_ms, b""));
        txn.scan(&record::expiry_index(self.id), &from, &mut |path, _| match record::ending_in(path) {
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

    /// Up to `count` keys that are due by then, which the caller sweeps.
    pub(crate) fn ended(&mut self, txn: &mut Txn<'_>, until_ms: u64, count: usize) -> Result<Due, StoreError> {
        let (listed, mut keys);
        ((listed, self.next_expiry_ms), keys) = (self.due_between(txn, (0, until_ms), count)?, Vec::new());
        for (at_ms, key) in listed {
            // A TTL cell that could not be read when it was replaced, or an earlier release, may have listed another time.
            let due_ms = self.ttls(txn, &self.open(txn, &key)?)?.and_then(|ttls| ttls.due_ms());
            if due_ms == Some(at_ms) {
                keys.push((at_ms, key));
            } else {
                self.note_expiry(txn, &key, Some(at_ms), due_ms);
                self.dirty = true;
            }
        }
        Ok(keys)
    }

    /// Returns whether one of the first `count` keys that are due by then has more than `cells`.
    pub(crate) fn has_large_due(
        &self,
        txn: &Txn<'_>,
        (until_ms, count): (u64, usize),
        cells: u64,
    ) -> Result<bool, StoreError> {
        let (listed, _) = self.due_between(txn, (0, until_ms), count)?;
        Ok(listed.iter().any(|(_, key)| self.is_larger(txn, key, cells)))
    }

    /// Returns the number of unexpired keys.
    pub(crate) fn count(&self, txn: &Txn<'_>, now_ms: u64) -> Result<u64, StoreError> {
        let mut census = self.census.take();
        if !self.may_expire(now_ms) {
            return Ok(self.meta.live_keys);
        }
        if census.until_ms > now_ms + 1 {
            census = Census::default();
        }
        let (due, _) = self.due_between(txn, (census.until_ms, now_ms), usize::MAX)?;
        for key in std::mem::take(&mut census.recheck).into_iter().chain(due.into_iter().map(|(_, key)| key)) {
            let (open, found) =
                (self.open(txn, &key)?, self.read_metered(txn, &key, &Read::Summary, &Meter::new(usize::MAX), now_ms)?);
            if open.record.is_present() && found.kind.is_none() {
                census.expired.insert(hash_of(&key));
            } else if self.ttls(txn, &open)?.and_then(|ttls| ttls.due_ms()).is_some_and(|ms| ms <= now_ms) {
                census.recheck.insert(key);
            }
        }
        let count = self.meta.live_keys.saturating_sub(census.expired.len() as u64);
        self.census.replace(Census { until_ms: now_ms + 1, ..census });
        Ok(count)
    }
}
