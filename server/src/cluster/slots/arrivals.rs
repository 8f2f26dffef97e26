//! Remembers the keys that are known to be in their new partition, so that only their first command looks for them.

use std::collections::{BTreeSet, HashSet};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use xxhash_rust::xxh3::xxh3_128;

use crate::cluster::slots::protocol::{Period, Roster};

/// The number of keys beyond which it starts again.
const MAX_KEYS: usize = 200_000;

#[derive(Debug, Default)]
struct Inner {
    period: Period,
    roster: Option<Roster>,
    arrived: HashSet<u128>,
    /// The keys that a command of this node is fetching.
    claimed: HashSet<u128>,
    /// The keys that scripts have met without declaring them.
    wanted: BTreeSet<Vec<u8>>,
    /// The keys of the commands that wait for the next round of fetches.
    pooled: Vec<Vec<u8>>,
}

#[derive(Debug, Default)]
pub(crate) struct Arrivals {
    inner: Mutex<Inner>,
    claim_ended: Notify,
    has_wanted: Notify,
    /// The command that has this fetches the pooled keys.
    pub(crate) round: tokio::sync::Mutex<()>,
}

/// The right to fetch some keys. Other commands on them wait, instead of doing the same work.
pub(crate) struct Claim<'a>(&'a Arrivals, Vec<u128>);

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        let mut inner = self.0.lock();
        for hash in &self.1 {
            inner.claimed.remove(hash);
        }
        self.0.claim_ended.notify_waiters();
    }
}

impl Arrivals {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// Forgets all keys if the period is new, or if other nodes are reachable, which may have more of them.
    pub(crate) fn renew(&self, period: Period, roster: &Roster) {
        let mut inner = self.lock();
        if inner.period != period || inner.roster.as_ref() != Some(roster) {
            inner.period = period;
            inner.roster = Some(roster.clone());
            inner.arrived = HashSet::new();
        }
    }

    pub(crate) fn has(&self, period: Period, name: &[u8]) -> bool {
        let inner = self.lock();
        inner.period == period && inner.arrived.contains(&xxh3_128(name))
    }

    /// Adds keys that a search has found at home, unless the period or the reachable nodes have changed since it began.
    pub(crate) fn add(&self, period: Period, roster: &Roster, names: &[Vec<u8>]) {
        let mut inner = self.lock();
        if inner.arrived.len() > MAX_KEYS {
            inner.arrived.clear();
        }
        if inner.period == period && inner.roster.as_ref() == Some(roster) {
            inner.arrived.extend(names.iter().map(|name| xxh3_128(name)));
        }
    }

    /// Waits until no other command is fetching any of these keys.
    pub(crate) async fn claim(&self, names: &[Vec<u8>]) -> Claim<'_> {
        let hashes: Vec<u128> = names.iter().map(|name| xxh3_128(name)).collect();
        loop {
            let ended = self.claim_ended.notified();
            {
                let mut inner = self.lock();
                if !hashes.iter().any(|hash| inner.claimed.contains(hash)) {
                    inner.claimed.extend(&hashes);
                    return Claim(self, hashes);
                }
            }
            ended.await;
        }
    }

    pub(crate) fn add_to_pool(&self, names: &[Vec<u8>]) {
        let mut inner = self.lock();
        if inner.pooled.len() < MAX_KEYS {
            inner.pooled.extend_from_slice(names);
        }
    }

    pub(crate) fn take_pool(&self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.lock().pooled)
    }

    /// Has keys fetched in the background.
    pub(crate) fn want(&self, names: Vec<Vec<u8>>) {
        let mut inner = self.lock();
        if inner.wanted.len() < MAX_KEYS {
            inner.wanted.extend(names);
        }
        self.has_wanted.notify_one();
    }

    pub(crate) async fn next_wanted(&self) -> Vec<Vec<u8>> {
        self.has_wanted.notified().await;
        std::mem::take(&mut self.lock().wanted).into_iter().collect()
    }
}
