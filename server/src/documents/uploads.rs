//! The uploads of each token subject through this node, for its quotas. These records are local to the node.
//!
//! ```text
//! N/user/   xxh3-128(subject)       version:1 postcard(subject, its total Usage)
//! N/upload/ xxh3-128(subject) key   version:1 postcard(its Usage of that document)
//! ```
//! They are saved once a second. A record that is lost or unreadable only leaves its subject more room.

use std::collections::{HashMap, HashSet};
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::ControlFlow;

use parking_lot::{Mutex, MutexGuard};
use replica::prefix_end;
use xxhash_rust::xxh3::xxh3_128;

use crate::cluster::peer::news::Usage;
use crate::storage::disk::{Disk, OwnEdits};
use crate::storage::engine::VisitRecord;
use crate::storage::identity::{decode, encode};

const TOTALS: &[u8] = b"N/user/";
const SHARES: &[u8] = b"N/upload/";

#[derive(Default)]
struct State {
    totals: HashMap<String, Usage>,
    unsaved: OwnEdits,
    /// The subjects whose totals have changed since the last save.
    changed: HashSet<String>,
}

pub(crate) struct Uploads {
    disk: Disk,
    state: Mutex<State>,
}

fn path(table: &[u8], subject: &str, key: &[u8]) -> Vec<u8> {
    [table, &xxh3_128(subject.as_bytes()).to_be_bytes(), key].concat()
}

/// Visits the records with a prefix, from a path on.
fn scan(disk: &Disk, prefix: &[u8], from: &[u8], visit: &mut VisitRecord<'_>) {
    let end = prefix_end(prefix);
    if let Err(why) = disk.records().scan((Included(from), end.as_deref().map_or(Unbounded, Excluded)), visit) {
        tracing::warn!("cannot read what the users of devices have stored: {why}");
    }
}

impl Uploads {
    pub(crate) fn open(disk: Disk) -> Self {
        let mut state = State::default();
        scan(&disk, TOTALS, TOTALS, &mut |_, record| {
            state.totals.extend(decode::<(String, Usage)>(record));
            ControlFlow::Continue(())
        });
        Self { disk, state: Mutex::new(state) }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn total(&self, subject: &str) -> Usage {
        self.state().totals.get(subject).copied().unwrap_or_default()
    }

    pub(crate) fn with_totals<T>(&self, read: impl FnOnce(&HashMap<String, Usage>) -> T) -> T {
        read(&self.state().totals)
    }

    /// Changes a subject's share of a document.
    pub(crate) fn update(&self, subject: &str, key: &[u8], change: &dyn Fn(Usage) -> Usage) {
        let state = &mut *self.state();
        let share_path = path(SHARES, subject, key);
        let record = state
            .unsaved
            .get(&share_path)
            .cloned()
            .unwrap_or_else(|| self.disk.records().get(&share_path).unwrap_or_default());
        let old: Usage = record.and_then(|record| decode(&record).ok()).unwrap_or_default();
        let new = change(old);
        if new == old {
            return;
        }
        let total = state.totals.remove(subject).unwrap_or_default().plus(new).minus(old);
        let has_total = total != Usage::default();
        if has_total {
            state.totals.insert(subject.to_owned(), total);
        }
        state.unsaved.insert(share_path, (new != Usage::default()).then(|| encode(&new)));
        state.unsaved.insert(path(TOTALS, subject, b""), has_total.then(|| encode(&(subject, total))));
        state.changed.insert(subject.to_owned());
    }

    /// Returns up to `count` keys of which a subject has a saved share, from a key on.
    pub(crate) fn keys(&self, subject: &str, from: &[u8], count: usize) -> Vec<Vec<u8>> {
        let prefix = path(SHARES, subject, b"");
        let mut keys = Vec::new();
        scan(&self.disk, &prefix, &path(SHARES, subject, from), &mut |path, _| {
            keys.push(path[prefix.len()..].to_vec());
            if keys.len() < count { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        keys
    }

    /// Waits until the changes so far are on disk, and returns their subjects.
    pub(crate) fn save(&self) -> HashSet<String> {
        let changed = std::mem::take(&mut self.state().changed);
        let saved = self.state().unsaved.clone();
        if !saved.is_empty() {
            self.disk.edit_and_wait(saved.clone());
            self.state().unsaved.retain(|path, record| saved.get(path) != Some(record));
        }
        changed
    }
}
