//! The command, client and error counters of `INFO`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};
use replica::HedgeCount;

use crate::base::telemetry::calls::Calls;

/// The maximum number of distinct error codes, as in Redis. Scripts can invent their own.
const MAX_ERROR_CODES: usize = 128;
/// The maximum length of a code.
const MAX_CODE_BYTES: usize = 32;
/// The code under which errors beyond that number are counted.
const OVERFLOW_CODE: &str = "FURTHER";

/// Counters since the start, or since CONFIG RESETSTAT.
#[derive(Debug, Default)]
pub(crate) struct Stats {
    hits: AtomicU64,
    misses: AtomicU64,
    commands: AtomicU64,
    /// The command count a second ago.
    previous_commands: AtomicU64,
    per_second: AtomicU64,
    /// Bytes received from clients.
    input_bytes: AtomicU64,
    /// Bytes sent to clients.
    output_bytes: AtomicU64,
    /// Error counts by code.
    errors: Mutex<BTreeMap<String, u64>>,
    refused_clients: AtomicU64,
    evicted_clients: AtomicU64,
    expired_keys: AtomicU64,
    evicted_keys: AtomicU64,
    batched_commands: AtomicU64,
    pub(crate) calls: Calls,
    hedgeable_reads: AtomicU64,
    hedged_reads: AtomicU64,
}

impl Stats {
    /// Counts a command.
    pub(crate) fn command(&self) {
        self.commands.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a keyspace hit or miss.
    pub(crate) fn read(&self, is_hit: bool) {
        if is_hit { &self.hits } else { &self.misses }.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts bytes received from a client.
    pub(crate) fn count_input(&self, bytes: usize) {
        self.input_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Counts bytes sent to a client.
    pub(crate) fn count_output(&self, bytes: usize) {
        self.output_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Returns the bytes received from clients and sent to them.
    #[must_use]
    pub(crate) fn bytes(&self) -> (u64, u64) {
        (self.input_bytes.load(Ordering::Relaxed), self.output_bytes.load(Ordering::Relaxed))
    }

    fn lock_errors(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.errors.lock()
    }

    /// Counts an error reply by its code.
    pub(crate) fn count_error(&self, text: &str) {
        let code = code_of(text);
        let mut errors = self.lock_errors();
        let code = if errors.len() < MAX_ERROR_CODES || errors.contains_key(code) { code } else { OVERFLOW_CODE };
        *errors.entry(code.to_owned()).or_default() += 1;
    }

    /// Returns the error counts by code, such as `NOQUORUM` or `BUSY`.
    #[must_use]
    pub(crate) fn errors(&self) -> BTreeMap<String, u64> {
        self.lock_errors().clone()
    }

    /// Counts a client refused at `maxclients`.
    pub(crate) fn count_refused_client(&self) {
        self.refused_clients.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of clients refused at `maxclients`.
    #[must_use]
    pub(crate) fn refused_clients(&self) -> u64 {
        self.refused_clients.load(Ordering::Relaxed)
    }

    /// Counts a client evicted at `maxmemory-clients`.
    pub(crate) fn count_evicted_client(&self) {
        self.evicted_clients.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of clients evicted at `maxmemory-clients`.
    #[must_use]
    pub(crate) fn evicted_clients(&self) -> u64 {
        self.evicted_clients.load(Ordering::Relaxed)
    }

    pub(crate) fn count_batched_commands(&self, commands: usize) {
        self.batched_commands.fetch_add(commands as u64, Ordering::Relaxed);
    }

    pub(crate) fn batched_commands(&self) -> u64 {
        self.batched_commands.load(Ordering::Relaxed)
    }

    /// Counts the reads that could be hedged, and those that were.
    pub(crate) fn count_hedges(&self, count: HedgeCount) {
        self.hedgeable_reads.fetch_add(count.reads, Ordering::Relaxed);
        self.hedged_reads.fetch_add(count.hedged, Ordering::Relaxed);
    }

    /// Returns the number of reads that could be hedged, and of those that were.
    #[must_use]
    pub(crate) fn hedges(&self) -> HedgeCount {
        let [reads, hedged] = [&self.hedgeable_reads, &self.hedged_reads].map(|number| number.load(Ordering::Relaxed));
        HedgeCount { reads, hedged }
    }

    /// Counts expired keys that this node removed.
    pub(crate) fn count_expired_keys(&self, keys: u64) {
        self.expired_keys.fetch_add(keys, Ordering::Relaxed);
    }

    /// Returns the number of expired keys that this node removed. Only one node counts each key.
    #[must_use]
    pub(crate) fn ended_keys(&self) -> u64 {
        self.expired_keys.load(Ordering::Relaxed)
    }

    /// Counts a key that this node evicted.
    pub(crate) fn count_evicted_key(&self) {
        self.evicted_keys.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of keys that this node evicted.
    #[must_use]
    pub(crate) fn evicted_keys(&self) -> u64 {
        self.evicted_keys.load(Ordering::Relaxed)
    }

    /// Updates the command rate. Call once a second.
    pub(crate) fn update_rate(&self) {
        let now = self.commands();
        let before = self.previous_commands.swap(now, Ordering::Relaxed);
        self.per_second.store(now.saturating_sub(before), Ordering::Relaxed);
    }

    /// Returns the number of commands.
    #[must_use]
    pub(crate) fn commands(&self) -> u64 {
        self.commands.load(Ordering::Relaxed)
    }

    /// Returns the number of commands in the last second.
    #[must_use]
    pub(crate) fn commands_per_second(&self) -> u64 {
        self.per_second.load(Ordering::Relaxed)
    }

    /// Returns the keyspace hits and misses.
    #[must_use]
    pub(crate) fn reads(&self) -> (u64, u64) {
        (self.hits.load(Ordering::Relaxed), self.misses.load(Ordering::Relaxed))
    }

    /// Resets all counters.
    pub(crate) fn reset(&self) {
        // Destructure, so that a new field cannot be forgotten here.
        let Self {
            errors: _,
            hits,
            misses,
            commands,
            previous_commands,
            per_second,
            input_bytes,
            output_bytes,
            refused_clients,
            evicted_clients,
            expired_keys,
            evicted_keys,
            batched_commands,
            calls,
            hedgeable_reads,
            hedged_reads,
        } = self;
        self.lock_errors().clear();
        calls.reset();
        let commands_and_reads =
            [hits, misses, commands, previous_commands, per_second, evicted_keys, batched_commands];
        let rest =
            [input_bytes, output_bytes, refused_clients, evicted_clients, expired_keys, hedgeable_reads, hedged_reads];
        commands_and_reads.into_iter().chain(rest).for_each(|number| number.store(0, Ordering::Relaxed));
    }
}

/// The first word of an error; a script's may begin with anything.
fn code_of(text: &str) -> &str {
    let code = text.split(' ').next().filter(|code| (1..=MAX_CODE_BYTES).contains(&code.len()));
    code.filter(|code| code.bytes().all(|byte| byte.is_ascii_alphanumeric())).unwrap_or("ERR")
}

#[cfg(test)]
mod tests {
    use super::{MAX_ERROR_CODES, OVERFLOW_CODE, Stats};

    #[test]
    fn errors_are_counted_by_code_and_distinct_codes_are_capped() {
        let stats = Stats::default();
        stats.count_error("BUSY 7 bytes wait");
        (0..2 * MAX_ERROR_CODES).for_each(|n| stats.count_error(&format!("E{n} of a script")));
        stats.count_error("BUSY again");
        stats.count_error("user:7=unknown");
        let errors = stats.errors();
        assert_eq!((errors["BUSY"], errors[OVERFLOW_CODE]), (2, MAX_ERROR_CODES as u64 + 2));
        assert_eq!(errors.len(), MAX_ERROR_CODES + 1);
        stats.reset();
        assert!(stats.errors().is_empty());
    }
}
