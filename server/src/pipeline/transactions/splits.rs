//! Counts the transactions that run slot by slot, and remembers the gathers that were refused to them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::cluster::slots::needs::Need;
use crate::cluster::slots::rules::{KeySet, MAX_AUTOMATIC_PREFIXES};
use crate::pipeline::Host;

/// A refusal may take a scan of the keys. It holds for this many times as long, within these bounds.
const REFUSAL_FACTOR: u32 = 50;
const MIN_REFUSAL_TIME: Duration = Duration::from_secs(1);
const MAX_REFUSAL_TIME: Duration = Duration::from_secs(60);
/// With this many refusals in force, no transaction gathers its keys.
const MAX_REFUSALS: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Splits(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    count: u64,
    keys: BTreeSet<KeySet>,
    /// By user and keys: the time until which a refusal holds.
    refusals: BTreeMap<(String, Need), Instant>,
}

impl Splits {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    pub(crate) fn count(&self) -> u64 {
        self.lock().count
    }

    /// Counts a transaction that would be atomic with these keys in one slot.
    pub(crate) fn note(&self, need: &Need) {
        let mut state = self.lock();
        state.count += 1;
        for set in need {
            if state.keys.len() < MAX_AUTOMATIC_PREFIXES && !state.keys.contains(set) {
                state.keys.insert(set.clone());
            }
        }
    }

    /// Records that a gather has failed after this time.
    pub(crate) fn note_refusal(&self, user: &str, need: Need, took: Duration) {
        let time = (took * REFUSAL_FACTOR).clamp(MIN_REFUSAL_TIME, MAX_REFUSAL_TIME);
        self.lock().refusals.insert((user.to_owned(), need), Instant::now() + time);
    }

    /// Returns whether a gather would only repeat a recent refusal.
    pub(crate) fn is_refused(&self, user: &str, need: &Need) -> bool {
        let refusals = &mut self.lock().refusals;
        let now = Instant::now();
        refusals.retain(|_, until| *until > now);
        refusals.len() >= MAX_REFUSALS || refusals.keys().any(|(of, refused)| of == user && refused.is_subset(need))
    }
}

impl Host {
    /// Returns the keys of split transactions that are still spread, as arguments of `DOT.SLOTS GATHER`.
    pub(crate) fn split_transaction_keys(&self) -> String {
        let known = self.slots.known();
        let keys = &mut self.splits.lock().keys;
        keys.retain(|set| known.rules().gathering(set).is_none());
        if keys.is_empty() { String::new() } else { KeySet::arguments(&*keys) }
    }
}
