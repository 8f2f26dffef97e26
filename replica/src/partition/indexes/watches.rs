//! The versions of watched collections.
//!
//! A key's digest is no exact version. It changes when a member is added again, which needs a new dot to win against a
//! concurrent removal. And it is as before once a new member is removed. A key that is not listed here, or whose last write came
//! from another node, has its digest as its version. That can only make a watcher try again.

use std::collections::BTreeMap;

use crdt::{Content, reading};

use crate::digest::{hash_of, mix};
use crate::id::{Actor, Cell};
use crate::model::place::{CellId, CellKind};

/// The most keys of one partition, which may have all keys of the store.
const MAX_KEYS: usize = 65_536;
/// The rounds of a second for which each stays after its last watch.
const LIFETIME_ROUNDS: u16 = 300;
/// The name of the cell in which the server keeps a stream's last id and counters.
const STREAM_STATE: &[u8] = &[0xff; 17];

#[derive(Clone, Copy, Debug)]
struct Watch {
    /// The version holds while the key has this digest.
    digest: u64,
    version: u64,
    rounds_left: u16,
}

#[derive(Clone, Debug, Default)]
pub(in crate::partition) struct Watches {
    by_key_hash: BTreeMap<u64, Watch>,
    /// The events of the current write that a watcher does not notice.
    repeats: usize,
}

impl Watches {
    #[inline]
    pub(in crate::partition) fn has(&self, key: &[u8]) -> bool {
        !self.by_key_hash.is_empty() && self.by_key_hash.contains_key(&hash_of(key))
    }

    pub(in crate::partition) fn version(&self, key: &[u8], digest: u64) -> u64 {
        let watch = self.by_key_hash.get(&hash_of(key)).filter(|watch| watch.digest == digest);
        watch.map_or(digest, |watch| watch.version)
    }

    pub(in crate::partition) fn add(&mut self, key: &[u8], digest: u64) {
        if self.by_key_hash.len() < MAX_KEYS || self.has(key) {
            let version = self.version(key, digest);
            self.by_key_hash.insert(hash_of(key), Watch { digest, version, rounds_left: LIFETIME_ROUNDS });
        }
    }

    /// Returns the version of a key that is about to be written, if it is watched.
    pub(in crate::partition) fn begin_write(&mut self, key: &[u8], digest: u64) -> Option<u64> {
        self.repeats = 0;
        self.has(key).then(|| self.version(key, digest))
    }

    pub(in crate::partition) fn note_write(&mut self, id: &CellId, before: &Cell, content: Option<&Content<Actor>>) {
        let is_repeat = match content {
            _ if self.by_key_hash.is_empty() => false,
            // In Redis, a stream's watchers notice only changes of its entries.
            _ if id.kind == CellKind::Note || (id.kind == CellKind::Entry && id.name == STREAM_STATE) => true,
            Some(Content::Member) => reading::is_present(before),
            Some(Content::Value { bytes, .. }) => {
                id.kind == CellKind::Score && reading::winner(before).as_deref() == Some(bytes)
            }
            _ => false,
        };
        self.repeats += usize::from(is_repeat);
    }

    pub(in crate::partition) fn repeats(&self) -> usize {
        self.repeats
    }

    /// Gives a written key its kept version, or else a new one that derives from the counter of the write's last dot.
    pub(in crate::partition) fn end_write(&mut self, key: &[u8], digest: u64, kept_version: Option<u64>, counter: u64) {
        if let Some(watch) = self.by_key_hash.get_mut(&hash_of(key)) {
            watch.digest = digest;
            watch.version = kept_version.unwrap_or(digest ^ mix(counter));
        }
    }

    pub(in crate::partition) fn age(&mut self) {
        self.by_key_hash.retain(|_, watch| {
            watch.rounds_left -= 1;
            watch.rounds_left > 0
        });
    }
}
