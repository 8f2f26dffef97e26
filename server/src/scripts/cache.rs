//! A node's script cache, keyed by the SHA-1 that `EVALSHA` uses.

use std::sync::Arc;

use parking_lot::Mutex;
use sha1::{Digest as _, Sha1};

/// The cache size. Above it the least recently used scripts are evicted, so that a flood of one-off scripts does not
/// evict those that a job queue calls by name in its transactions.
const MAX_CACHE_BYTES: usize = 64 * 1024 * 1024;

/// The script cache.
#[derive(Debug, Default)]
pub(crate) struct Scripts(Mutex<Cache>);

#[derive(Debug, Default)]
struct Cache {
    scripts: foldhash::HashMap<String, CachedScript>,
    /// The SHA-1 of each cached text, so that a repeated `EVAL` does not compute it again.
    names: foldhash::HashMap<Arc<[u8]>, String>,
    bytes: usize,
    /// Counts uses, to order them.
    clock: u64,
}

#[derive(Debug)]
struct CachedScript {
    text: Arc<[u8]>,
    /// Whether it was looked up by name, and its last use. Scripts are evicted in this order.
    eviction_rank: (bool, u64),
}

impl Cache {
    /// Evicts scripts until half of the room is free.
    fn evict(&mut self) {
        let mut all: Vec<(String, CachedScript)> = self.scripts.drain().collect();
        all.sort_unstable_by_key(|(_, script)| std::cmp::Reverse(script.eviction_rank));
        while self.bytes > MAX_CACHE_BYTES / 2
            && let Some((_, script)) = all.pop()
        {
            self.bytes -= script.text.len();
            self.names.remove(&script.text);
        }
        self.scripts.extend(all);
    }
}

/// The SHA-1 of a text, as hexadecimal digits.
#[must_use]
pub(crate) fn sha1_hex(text: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(&Sha1::digest(text))
}

impl Scripts {
    fn with<T>(&self, work: impl FnOnce(&mut Cache) -> T) -> T {
        let cache = &mut *self.0.lock();
        cache.clock += 1;
        work(cache)
    }

    /// Caches a script and returns its SHA-1.
    pub(crate) fn keep(&self, text: &[u8]) -> String {
        let name = self.with(|cache| cache.names.get(text).cloned()).unwrap_or_else(|| sha1_hex(text));
        self.with(|cache| {
            if let Some(script) = cache.scripts.get_mut(&name) {
                script.eviction_rank.1 = cache.clock;
                return;
            }
            if cache.bytes + text.len() > MAX_CACHE_BYTES {
                cache.evict();
            }
            cache.bytes += text.len();
            let text = Arc::<[u8]>::from(text);
            cache.names.insert(Arc::clone(&text), name.clone());
            cache.scripts.insert(name.clone(), CachedScript { text, eviction_rank: (false, cache.clock) });
        });
        name
    }

    /// Returns the script with this SHA-1.
    #[must_use]
    pub(crate) fn get(&self, name: &str) -> Option<Arc<[u8]>> {
        self.with(|cache| {
            let script = cache.scripts.get_mut(name)?;
            script.eviction_rank = (true, cache.clock);
            Some(Arc::clone(&script.text))
        })
    }

    /// As [`Scripts::get`], given the SHA-1 as a client has sent it.
    pub(crate) fn named(&self, name: &[u8]) -> Option<Arc<[u8]>> {
        let mut name = <[u8; 40]>::try_from(name).ok()?;
        name.make_ascii_lowercase();
        self.get(std::str::from_utf8(&name).ok()?)
    }

    /// Empties the cache.
    pub(crate) fn clear(&self) {
        self.with(|cache| *cache = Cache::default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "long: many steps"]
    fn a_flood_of_one_off_scripts_does_not_evict_one_that_is_called_by_name() {
        let scripts = Scripts::default();
        let queue = scripts.keep(b"return 1");
        assert!(scripts.get(&queue).is_some());
        let flood: Vec<String> = (0..20).map(|number| scripts.keep(&vec![number; MAX_CACHE_BYTES / 16])).collect();
        assert!(scripts.with(|cache| cache.bytes <= MAX_CACHE_BYTES));
        assert!(scripts.get(&queue).is_some() && scripts.get(&flood[19]).is_some() && scripts.get(&flood[0]).is_none());
    }

    #[test]
    fn evicted_script_is_freed() {
        let scripts = Scripts::default();
        let text = scripts.get(&scripts.keep(b"return 1")).unwrap();
        scripts.with(|cache| {
            cache.bytes += super::MAX_CACHE_BYTES;
            cache.evict();
        });
        assert_eq!(std::sync::Arc::strong_count(&text), 1);
    }
}
