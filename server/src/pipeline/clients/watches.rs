//! Changes to absent keys that clients watch. The digest of such a key cannot show that it came and went.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};

/// A key is forgotten this long after its last `WATCH`, and further keys are not recorded beyond this size.
const LIFETIME_MS: u64 = 5 * 60 * 1_000;
const MAX_BYTES: usize = 16 * 1024 * 1024;
const ENTRY_BYTES: usize = 64;

#[derive(Debug, Default)]
struct Table {
    /// For each stored name: the value of `changes` after its last change, and the time of its last `WATCH`.
    keys: HashMap<Vec<u8>, (u32, u64)>,
    changes: u32,
    bytes: usize,
}

/// The absent keys that this node has been asked to watch as their coordinator.
#[derive(Debug, Default)]
pub(crate) struct AbsentWatches {
    table: Mutex<Table>,
    has_any: AtomicBool,
}

impl AbsentWatches {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }

    #[inline]
    pub(crate) fn has_any(&self) -> bool {
        self.has_any.load(Ordering::Relaxed)
    }

    /// Watches a key, and returns what stands for its digest. That fits in 32 bits, unlike nearly all real digests.
    pub(crate) fn watch(&self, name: &[u8], now_ms: u64) -> u64 {
        let table = &mut *self.table();
        if let Some((_, watched_ms)) = table.keys.get_mut(name) {
            *watched_ms = now_ms;
        } else if table.bytes < MAX_BYTES {
            table.bytes += ENTRY_BYTES + name.len();
            table.keys.insert(name.to_vec(), (0, now_ms));
            self.has_any.store(true, Ordering::Relaxed);
        }
        table.changes.into()
    }

    /// Returns whether `digest` is that of an absent key, and no write to the key is known since.
    pub(crate) fn is_unchanged(&self, name: &[u8], digest: u64) -> bool {
        u32::try_from(digest).is_ok_and(|since| self.table().keys.get(name).is_none_or(|(at, _)| *at <= since))
    }

    pub(crate) fn note_written<'k>(&self, names: impl Iterator<Item = &'k [u8]>) {
        let table = &mut *self.table();
        for name in names {
            if let Some((changed_at, _)) = table.keys.get_mut(name) {
                table.changes = table.changes.wrapping_add(1);
                *changed_at = table.changes;
            }
        }
    }

    pub(crate) fn expire(&self, now_ms: u64) {
        let table = &mut *self.table();
        table.keys.retain(|_, (_, watched_ms)| now_ms < *watched_ms + LIFETIME_MS);
        table.bytes = table.keys.keys().map(|name| ENTRY_BYTES + name.len()).sum();
        self.has_any.store(!table.keys.is_empty(), Ordering::Relaxed);
    }
}
