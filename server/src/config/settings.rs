//! The settings that `CONFIG SET` changes while the node runs.

use std::collections::BTreeMap;
use std::fmt::{Display, Formatter};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use clap::ValueEnum as _;
use replica::Locality;

use crate::config::units::{MICROSECONDS, MILLISECONDS, NEVER, SECONDS, Unit};
use crate::config::{EvictionPolicy, MAX_NAME_BYTES, MAX_VALUE_BYTES, ServeOptions};

// The valid ranges of the numeric run-time settings.
pub(super) const QUORUM: RangeInclusive<u64> = 0..=9;
pub(super) const RETRY: RangeInclusive<u64> = 0..=2;
pub(super) const STAND_IN_BYTES: RangeInclusive<u64> = 0..=1 << 40;
pub(super) const LOG_BYTES: RangeInclusive<u64> = 1 << 20..=1 << 40;
pub(super) const GRACE_MS: RangeInclusive<u64> = 0..=365 * 24 * 3_600_000;
pub(super) const TIMEOUT_MS: RangeInclusive<u64> = 10..=600_000;
pub(super) const VALUE_BYTES: RangeInclusive<u64> = 1..=MAX_VALUE_BYTES;
pub(super) const KEY_BYTES: RangeInclusive<u64> = 1..=MAX_NAME_BYTES;
pub(super) const COMMAND_BYTES: RangeInclusive<u64> = 1 << 20..=1 << 40;
pub(super) const SCRIPT_MS: RangeInclusive<u64> = 1..=60_000;
pub(super) const ACL_LOG_ENTRIES: RangeInclusive<u64> = 0..=100_000;
pub(super) const TRACKED_KEYS: RangeInclusive<u64> = 1..=100_000_000;
pub(super) const CLIENTS: RangeInclusive<u64> = 1..=1_000_000;
pub(super) const CLIENTS_BYTES: RangeInclusive<u64> = 0..=1 << 40;
pub(super) const BACKLOG_BYTES: RangeInclusive<u64> = 1024 * 1024..=1 << 40;
pub(super) const CACHE_BYTES: RangeInclusive<u64> = 0..=1 << 40;
pub(super) const STREAM_BYTES_PER_S: RangeInclusive<u64> = 64 * 1024..=1 << 40;
pub(super) const STREAM_LATENCY_MS: RangeInclusive<u64> = 1..=60_000;
pub(super) const SYNC_RATE: RangeInclusive<u64> = 1..=1_000_000;
pub(super) const DOCUMENT_BYTES: RangeInclusive<u64> = 1_024..=MAX_VALUE_BYTES / 2;
pub(super) const SWITCH: RangeInclusive<u64> = 0..=1;
pub(super) const DATA_BYTES: RangeInclusive<u64> = 0..=i64::MAX as u64;
pub(super) const IDLE_S: RangeInclusive<u64> = 0..=i32::MAX as u64;

/// A numeric setting that `CONFIG SET` can change.
pub struct Setting {
    /// The setting's name in `CONFIG GET` and `CONFIG SET`.
    pub name: &'static str,
    unit: Unit,
    range: RangeInclusive<u64>,
    value: AtomicU64,
}

impl Setting {
    /// Returns the current value.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.value.load(Ordering::Relaxed)
    }

    /// Parses and validates a new value, without applying it.
    ///
    /// # Errors
    /// A message for the client if the text is not a number in the valid range.
    pub fn parse(&self, text: &str) -> Result<u64, String> {
        self.unit.parse(text, &self.range).map_err(|takes| format!("{} {takes}", self.name))
    }

    /// Stores a value returned by [`Setting::parse`].
    pub fn set(&self, to: u64) {
        self.value.store(to, Ordering::Relaxed);
    }
}

impl Display for Setting {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        match self.get() {
            NEVER => f.write_str("-1"),
            value => value.fmt(f),
        }
    }
}

/// The settings that can change while the node runs.
pub struct Config {
    /// The number of nodes that must respond to a read; 0 for a majority of the owners.
    pub read_quorum: Setting,
    /// The number of nodes that must acknowledge a write; 0 for a majority of the owners.
    pub write_quorum: Setting,
    /// 1 if only owners, and not stand-ins, count towards a quorum.
    pub strict_quorum: Setting,
    /// 1 if conditional commands first read from a majority of the owners.
    pub conditional_quorum: Setting,
    /// The retry policy for a forwarded plain write: 0 never, 1 if its coordinator exited, 2 also if it is unreachable.
    pub retry_writes: Setting,
    /// 1 if a transaction with keys in several slots runs as one batch per partition.
    pub cross_slot: Setting,
    /// 1 if the node reports `cluster_enabled:1`.
    pub announce_cluster: Setting,
    /// The maximum number of bytes held as a stand-in for unreachable owners.
    pub stand_in_bytes: Setting,
    /// The maximum size of the log of writes that unreachable owners have missed.
    pub log_max_bytes: Setting,
    /// The time that a request may take to reach its quorum.
    pub timeout_ms: Setting,
    /// The longest value, member or field.
    pub max_value_bytes: Setting,
    /// The longest key, channel, consumer group or consumer.
    pub max_key_bytes: Setting,
    /// The maximum number of bytes that one command may read for its reply, and that it may write.
    pub command_bytes: Setting,
    /// The time that the removal of an expired key waits for an unreachable owner.
    pub expiry_grace_ms: Setting,
    /// The time limit of a script.
    pub script_ms: Setting,
    /// The slow log threshold.
    pub slow_micros: Setting,
    /// The maximum number of entries in `ACL LOG`.
    pub acl_log_entries: Setting,
    /// The maximum number of keys tracked for `CLIENT TRACKING`.
    pub tracked_keys: Setting,
    /// The maximum number of connected clients.
    pub max_clients: Setting,
    /// The maximum total size of client buffers; 0 for no limit.
    pub clients_bytes: Setting,
    /// The maximum number of bytes waiting to be written to disk.
    pub backlog_bytes: Setting,
    /// The memory for hot records; 0 for the default.
    pub cache_bytes: Setting,
    /// The maximum rate of partition transfers.
    pub stream_bytes_per_s: Setting,
    /// The p99 command latency above which partition transfers are throttled.
    pub stream_latency_ms: Setting,
    /// The limit on the memory that the keys take; 0 for none.
    pub max_memory: Setting,
    /// The limit on the size of the keys' records; 0 for none.
    pub max_disk: Setting,
    /// The seconds after which an idle client is disconnected; 0 for never.
    pub idle_s: Setting,
    /// The number of messages that one device may send each second.
    pub sync_rate: Setting,
    /// The largest stored document.
    pub max_document_bytes: Setting,
    /// The memory for decoded documents.
    pub document_cache_bytes: Setting,
    eviction: AtomicU8,
    is_local: AtomicBool,
    /// The Redis settings that were given and have no effect here, with their values.
    ignored: Mutex<BTreeMap<String, String>>,
}

impl Config {
    pub(crate) fn new(options: &ServeOptions) -> Self {
        let setting = |name, value, unit, range| Setting { name, unit, range, value: AtomicU64::new(value) };
        Self {
            read_quorum: setting("read-quorum", options.read_quorum, Unit::Count, QUORUM),
            write_quorum: setting("write-quorum", options.write_quorum, Unit::Count, QUORUM),
            strict_quorum: setting("strict-quorum", options.strict_quorum, Unit::Switch, SWITCH),
            conditional_quorum: setting("conditional-quorum", options.conditional_quorum, Unit::Switch, SWITCH),
            retry_writes: setting("retry-writes", options.retry_writes, Unit::Count, RETRY),
            cross_slot: setting("cross-slot-transactions", options.cross_slot_transactions, Unit::Switch, SWITCH),
            announce_cluster: setting("announce-cluster", options.announce_cluster, Unit::Switch, SWITCH),
            stand_in_bytes: setting("stand-in-bytes", options.stand_in_bytes, Unit::Bytes, STAND_IN_BYTES),
            log_max_bytes: setting("log-max-bytes", options.log_max_bytes, Unit::Bytes, LOG_BYTES),
            timeout_ms: setting("timeout-ms", options.timeout_ms, MILLISECONDS, TIMEOUT_MS),
            max_value_bytes: setting("max-value-bytes", options.max_value_bytes, Unit::Bytes, VALUE_BYTES),
            max_key_bytes: setting("max-key-bytes", options.max_key_bytes, Unit::Bytes, KEY_BYTES),
            command_bytes: setting("command-memory-bytes", options.command_memory_bytes, Unit::Bytes, COMMAND_BYTES),
            expiry_grace_ms: setting("expiry-grace-ms", options.expiry_grace_ms, MILLISECONDS, GRACE_MS),
            script_ms: setting("lua-time-limit", options.lua_time_limit, MILLISECONDS, SCRIPT_MS),
            slow_micros: setting("slowlog-log-slower-than", options.slowlog_log_slower_than, MICROSECONDS, 0..=NEVER),
            acl_log_entries: setting("acllog-max-len", options.acllog_max_len, Unit::Count, ACL_LOG_ENTRIES),
            tracked_keys: setting(
                "tracking-table-max-keys",
                options.tracking_table_max_keys,
                Unit::Count,
                TRACKED_KEYS,
            ),
            max_clients: setting("maxclients", options.maxclients, Unit::Count, CLIENTS),
            clients_bytes: setting("maxmemory-clients", options.maxmemory_clients, Unit::Bytes, CLIENTS_BYTES),
            backlog_bytes: setting("backlog-bytes", options.backlog_bytes, Unit::Bytes, BACKLOG_BYTES),
            cache_bytes: setting("cache-bytes", options.cache_bytes, Unit::Bytes, CACHE_BYTES),
            stream_bytes_per_s: setting(
                "stream-bytes-per-s",
                options.stream_bytes_per_s,
                Unit::Bytes,
                STREAM_BYTES_PER_S,
            ),
            stream_latency_ms: setting("stream-latency-ms", options.stream_latency_ms, MILLISECONDS, STREAM_LATENCY_MS),
            max_memory: setting("maxmemory", options.maxmemory, Unit::Bytes, DATA_BYTES),
            max_disk: setting("maxdisk", options.maxdisk, Unit::Bytes, DATA_BYTES),
            idle_s: setting("timeout", options.timeout, SECONDS, IDLE_S),
            sync_rate: setting("sync-rate", options.sync.sync_rate, Unit::Count, SYNC_RATE),
            max_document_bytes: setting(
                "max-document-bytes",
                options.sync.max_document_bytes,
                Unit::Bytes,
                DOCUMENT_BYTES,
            ),
            document_cache_bytes: setting(
                "document-cache-bytes",
                options.sync.document_cache_bytes,
                Unit::Bytes,
                CACHE_BYTES,
            ),
            eviction: AtomicU8::new(options.maxmemory_policy as u8),
            is_local: AtomicBool::new(options.locality == Locality::Zone),
            ignored: Mutex::default(),
        }
    }

    /// Returns every numeric setting that `CONFIG SET` can change.
    pub fn all(&self) -> impl Iterator<Item = &Setting> {
        let limits = [&self.command_bytes, &self.cache_bytes, &self.max_memory, &self.max_disk];
        let documents = [&self.sync_rate, &self.max_document_bytes, &self.document_cache_bytes];
        self.settings().into_iter().chain(limits).chain([&self.expiry_grace_ms, &self.idle_s]).chain(documents)
    }

    /// Returns the value of `maxmemory-policy`.
    #[must_use]
    pub fn eviction(&self) -> EvictionPolicy {
        EvictionPolicy::value_variants()[usize::from(self.eviction.load(Ordering::Relaxed))]
    }

    pub(crate) fn set_eviction(&self, policy: EvictionPolicy) {
        self.eviction.store(policy as u8, Ordering::Relaxed);
    }

    /// Returns the locality of requests for which neither the client nor a bucket chooses one.
    #[must_use]
    pub fn locality(&self) -> Locality {
        if self.is_local.load(Ordering::Relaxed) { Locality::Zone } else { Locality::Cluster }
    }

    pub(crate) fn set_locality(&self, locality: Locality) {
        self.is_local.store(locality == Locality::Zone, Ordering::Relaxed);
    }

    /// Accepts Redis settings that have no effect here, and logs those that were not given before.
    pub(crate) fn ignore(&self, settings: impl IntoIterator<Item = (String, String)>) {
        let mut ignored = self.ignored.lock().unwrap_or_else(PoisonError::into_inner);
        let is_new = |(name, value): (String, String)| ignored.insert(name.clone(), value).is_none().then_some(name);
        let new: Vec<String> = settings.into_iter().filter_map(is_new).collect();
        if !new.is_empty() {
            tracing::info!("these Redis settings have no effect in Dotted: {}", new.join(", "));
        }
    }

    /// Returns the settings that [`Config::ignore`] has accepted.
    pub(crate) fn ignored(&self) -> BTreeMap<String, String> {
        self.ignored.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The settings of release 0.1.0. The length is part of the type, so later ones are in [`Config::all`] only.
    pub fn settings(&self) -> [&Setting; 21] {
        [
            &self.read_quorum,
            &self.write_quorum,
            &self.strict_quorum,
            &self.conditional_quorum,
            &self.retry_writes,
            &self.cross_slot,
            &self.announce_cluster,
            &self.stand_in_bytes,
            &self.log_max_bytes,
            &self.timeout_ms,
            &self.max_value_bytes,
            &self.max_key_bytes,
            &self.script_ms,
            &self.slow_micros,
            &self.acl_log_entries,
            &self.tracked_keys,
            &self.max_clients,
            &self.clients_bytes,
            &self.backlog_bytes,
            &self.stream_bytes_per_s,
            &self.stream_latency_ms,
        ]
    }
}
