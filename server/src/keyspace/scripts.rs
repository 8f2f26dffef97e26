//! A node's script cache, keyed by the SHA-1 that `EVALSHA` uses.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use sha1::{Digest as _, Sha1};

/// The cache size. Above it the least recently used scripts are evicted, so that a flood of one-off scripts does not
/// evict those that a job queue calls by name in its transactions.
const TEXT_BYTES: usize = 64 * 1024 * 1024;

/// The script cache.
#[derive(Debug, Default)]
pub struct Scripts(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    scripts: HashMap<String, Kept>,
    bytes: usize,
    /// Counts uses, to order them.
    clock: u64,
}

#[derive(Debug)]
struct Kept {
    text: Arc<[u8]>,
    /// Whether it was looked up by name, and its last use. Scripts are evicted in this order.
    used: (bool, u64),
}

impl Known {
    /// Evicts scripts until half of the room is free.
    fn evict(&mut self) {
        let mut all: Vec<(String, Kept)> = self.scripts.drain().collect();
        all.sort_unstable_by_key(|(_, kept)| std::cmp::Reverse(kept.used));
        while self.bytes > TEXT_BYTES / 2
            && let Some((_, kept)) = all.pop()
        {
            self.bytes -= kept.text.len();
        }
        self.scripts.extend(all);
    }
}

/// The SHA-1 of a text, as hexadecimal digits.
#[must_use]
pub fn sha1_hex(text: &[u8]) -> String {
    Sha1::digest(text).iter().map(|byte| format!("{byte:02x}")).collect()
}

impl Scripts {
    fn with<T>(&self, work: impl FnOnce(&mut Known) -> T) -> T {
        let known = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        known.clock += 1;
        work(known)
    }

    /// Caches a script and returns its SHA-1.
    pub fn keep(&self, text: &[u8]) -> String {
        let name = sha1_hex(text);
        self.with(|known| {
            if let Some(kept) = known.scripts.get_mut(&name) {
                kept.used.1 = known.clock;
                return;
            }
            if known.bytes + text.len() > TEXT_BYTES {
                known.evict();
            }
            known.bytes += text.len();
            known.scripts.insert(name.clone(), Kept { text: text.into(), used: (false, known.clock) });
        });
        name
    }

    /// Returns the script with this SHA-1.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<Arc<[u8]>> {
        self.with(|known| {
            let kept = known.scripts.get_mut(name)?;
            kept.used = (true, known.clock);
            Some(Arc::clone(&kept.text))
        })
    }

    /// Empties the cache.
    pub fn clear(&self) {
        self.with(|known| *known = Known::default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_one_off_scripts_does_not_evict_one_that_is_called_by_name() {
        let scripts = Scripts::default();
        let queue = scripts.keep(b"return 1");
        assert!(scripts.get(&queue).is_some());
        let flood: Vec<String> = (0..20).map(|number| scripts.keep(&vec![number; TEXT_BYTES / 16])).collect();
        assert!(scripts.with(|known| known.bytes <= TEXT_BYTES));
        assert!(scripts.get(&queue).is_some() && scripts.get(&flood[19]).is_some() && scripts.get(&flood[0]).is_none());
    }
}
