//! Node settings: the flags of `dotted serve`, and the values that `CONFIG SET` changes at run time.

pub mod notify_flags;
pub mod sources;

use std::ffi::OsStr;
use std::fmt::{Display, Formatter};
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use clap::builder::{NonEmptyStringValueParser, StringValueParser, TypedValueParser};
use clap::{Args, ValueEnum};

use crate::config::notify_flags::Flags;
use crate::config::sources::InForce;
use crate::net::address::{Place, resolved};
use crate::net::tls::TlsOptions;
use crate::os::logging::{self, LogFormat};
use crate::storage::disk::Durability;
use crate::storage::engine::EngineKind;

/// The longest key, channel, consumer group or consumer. Members and fields may be as long as values.
pub const MAX_NAME_BYTES: u64 = 16 * 1024;
/// The upper bound of `--max-value-bytes`. Several siblings of this size still fit in one message between nodes.
pub const MAX_VALUE_BYTES: u64 = 32 * 1024 * 1024;

/// The valid ranges of the numeric run-time settings.
const QUORUM: RangeInclusive<u64> = 0..=9;
const STRICT: RangeInclusive<u64> = 0..=1;
const CROSS_SLOT: RangeInclusive<u64> = 0..=1;
const CONDITIONAL: RangeInclusive<u64> = 0..=1;
const RETRY: RangeInclusive<u64> = 0..=2;
const ANNOUNCE: RangeInclusive<u64> = 0..=1;
const STAND_IN_BYTES: RangeInclusive<u64> = 0..=1 << 40;
const LOG_BYTES: RangeInclusive<u64> = 1 << 20..=1 << 40;
const GRACE_MS: RangeInclusive<u64> = 0..=365 * 24 * 3_600_000;
const TIMEOUT_MS: RangeInclusive<u64> = 10..=600_000;
const VALUE_BYTES: RangeInclusive<u64> = 1..=MAX_VALUE_BYTES;
const KEY_BYTES: RangeInclusive<u64> = 1..=MAX_NAME_BYTES;
const COMMAND_BYTES: RangeInclusive<u64> = 1 << 20..=1 << 40;
const SCRIPT_MS: RangeInclusive<u64> = 1..=60_000;
const ACL_LOG_ENTRIES: RangeInclusive<u64> = 0..=100_000;
const TRACKED_KEYS: RangeInclusive<u64> = 1..=100_000_000;
const CLIENTS: RangeInclusive<u64> = 1..=1_000_000;
const CLIENTS_BYTES: RangeInclusive<u64> = 0..=1 << 40;
const BACKLOG_BYTES: RangeInclusive<u64> = 1024 * 1024..=1 << 40;
const CACHE_BYTES: RangeInclusive<u64> = 0..=1 << 40;
const STREAM_BYTES_PER_S: RangeInclusive<u64> = 64 * 1024..=1 << 40;
const STREAM_LATENCY_MS: RangeInclusive<u64> = 1..=60_000;

/// The policy for assigning partitions to joining nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Placement {
    /// Every member gets an equal share of the partitions, until an operator commits a layout.
    #[default]
    Automatic,
    /// The first node starts with a layout, and a joining node gets no partitions until an operator commits a new one.
    Planned,
}

/// Checks the name of a node or zone, which appears in logs, tables, headers and `INFO`.
///
/// # Errors
/// It has a control character.
pub(crate) fn check_label(name: &str) -> Result<String, String> {
    match name.chars().find(|character| logging::is_control(*character)) {
        Some(found) => {
            Err(format!("a name must not contain control characters, and this has U+{:04X}", u32::from(found)))
        }
        None => Ok(name.to_owned()),
    }
}

/// Parses a flag with [`check_label`]. Unlike a plain function, it does not echo a refused value unescaped.
#[derive(Clone)]
pub(crate) struct Label;

impl TypedValueParser for Label {
    type Value = String;

    fn parse_ref(
        &self,
        command: &clap::Command,
        flag: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<String, clap::Error> {
        let name = StringValueParser::new().parse_ref(command, flag, value)?;
        check_label(&name).map_err(|why| {
            let flag = flag.and_then(clap::Arg::get_long).unwrap_or_default();
            let message = format!("invalid value '{}' for '--{flag}': {why}\n", logging::one_line(&name));
            clap::Error::raw(clap::error::ErrorKind::ValueValidation, message)
        })
    }
}

/// The flags of `dotted serve`. Each can also be set in the environment or the configuration file: see [`sources`].
#[derive(Args, Clone, Debug)]
pub struct ServeOptions {
    /// Read settings from this TOML file. Its keys are the names of these flags.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Print the effective settings and the source of each, as a configuration file, and exit.
    #[arg(long)]
    pub print_config: bool,
    /// The address to listen on for Redis clients.
    #[arg(long, value_parser = resolved, default_value = "127.0.0.1:6379", value_name = "HOST:PORT")]
    pub listen: SocketAddr,
    /// The address to listen on for other nodes [default: the client port + 10000].
    #[arg(long, value_parser = resolved, value_name = "HOST:PORT")]
    pub peer_listen: Option<SocketAddr>,
    /// The address to listen on for HTTP: the key API, health checks, metrics and the web page [default: disabled].
    #[arg(long, value_parser = resolved, value_name = "HOST:PORT")]
    pub http: Option<SocketAddr>,
    /// TLS settings for client connections and links between nodes.
    #[command(flatten)]
    pub tls: TlsOptions,
    /// Join the cluster of the node at this peer address. A new node resolves and dials it for ten seconds, then exits.
    #[arg(long, value_name = "HOST:PEER-PORT", value_parser = Place::with_port)]
    pub join: Option<Place>,
    /// The host, and optionally the client port, that this node advertises to clients and other nodes. Set it if the
    /// listen address is not reachable as written (0.0.0.0, a container).
    #[arg(long, value_name = "HOST[:PORT]")]
    pub advertise: Option<Place>,
    /// The address that this node advertises to other nodes [default: the host of --advertise and the port of
    /// --peer-listen].
    #[arg(long, value_name = "HOST[:PORT]")]
    pub peer_advertise: Option<Place>,
    /// The data directory.
    #[arg(long, default_value = "dotted-data", value_name = "DIR")]
    pub data: PathBuf,
    /// The storage engine. A data directory can only be opened by the engine that created it. The memory engine loses
    /// all data when the node stops.
    #[arg(long, value_enum, default_value_t = EngineKind::Fjall)]
    pub engine: EngineKind,
    /// The action to take at startup if the stored data is damaged.
    #[arg(long, value_enum, default_value_t = WhenDamaged::Recover)]
    pub when_damaged: WhenDamaged,
    /// Keep nothing on disk. Equivalent to --engine memory, and overrides --engine.
    #[arg(long)]
    pub in_memory: bool,
    /// The durability that a write must reach before it is acknowledged.
    #[arg(long, value_enum, default_value_t = Durability::Always)]
    pub durability: Durability,
    /// The node's name in logs, replies and tools [default: its peer address].
    #[arg(long, value_parser = Label)]
    pub name: Option<String>,
    /// The number of replicas of each partition. Only the first node of a cluster sets it.
    #[arg(long, default_value_t = replica::DEFAULT_REPLICAS, value_parser = clap::value_parser!(u8).range(1..=9))]
    pub replicas: u8,
    /// Keep all keys in one slot, like a standalone Redis. Scripts, transactions and moves between keys can then use
    /// any keys, but one core of each owner does all the work. The first node of a cluster sets this permanently.
    #[arg(long)]
    pub one_slot: bool,
    /// With --join: merge the keys that this node stored while standalone into the cluster, key by key, as after a
    /// netsplit.
    #[arg(long, requires = "join")]
    pub bring_keys: bool,
    /// Run as a one-node cluster on the existing data, and permanently forget all other members. Use it to read the
    /// data of a removed node, or of a survivor when the others are lost. Every start with this flag also forgets
    /// members that have joined since.
    #[arg(long, conflicts_with = "join")]
    pub alone: bool,
    /// The policy for assigning partitions to joining nodes. Only the first node of a cluster sets it.
    #[arg(long, value_enum, default_value_t = Placement::Automatic)]
    pub placement: Placement,
    /// The number of worker threads. Each handles a share of the partitions [default: half the cores].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub workers: Option<u16>,
    /// The maximum size of a value, member or field, in bytes.
    #[arg(long, default_value_t = 16 * 1024 * 1024, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(VALUE_BYTES))]
    pub max_value_bytes: u64,
    /// The maximum length of a key, channel, consumer group or consumer name, in bytes.
    #[arg(long, default_value_t = MAX_NAME_BYTES, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(KEY_BYTES))]
    pub max_key_bytes: u64,
    /// The number of nodes that must respond to a read. 0: a majority of the owners.
    #[arg(long, default_value_t = 0, value_name = "NODES", value_parser = clap::value_parser!(u64).range(QUORUM))]
    pub read_quorum: u64,
    /// The number of nodes that must acknowledge a write. 0: a majority of the owners.
    #[arg(long, default_value_t = 0, value_name = "NODES", value_parser = clap::value_parser!(u64).range(QUORUM))]
    pub write_quorum: u64,
    /// 1: only owners count towards a quorum. 0: stand-ins count too (sloppy quorum).
    #[arg(long, default_value_t = 0, value_name = "0|1", value_parser = clap::value_parser!(u64).range(STRICT))]
    pub strict_quorum: u64,
    /// 1: conditional commands (SET NX, scripts, transactions) first read from a majority of owners, and fail without
    /// one. 0: they use the coordinator's copy.
    #[arg(long, default_value_t = 0, value_name = "0|1", value_parser = clap::value_parser!(u64).range(CONDITIONAL))]
    pub conditional_quorum: u64,
    /// Resend a forwarded plain write to the next owner if its coordinator fails. 0: never. 1: if the coordinator's
    /// process has exited. 2: also if it is unresponsive or cut off, although it may come back with the first copy of
    /// the write.
    #[arg(long, default_value_t = 1, value_name = "0|1|2", value_parser = clap::value_parser!(u64).range(RETRY))]
    pub retry_writes: u64,
    /// 1: a transaction with keys in several slots runs as one batch per partition. 0: it is rejected.
    #[arg(long, default_value_t = 1, value_name = "0|1", value_parser = clap::value_parser!(u64).range(CROSS_SLOT))]
    pub cross_slot_transactions: u64,
    /// 1: INFO reports cluster_enabled:1, which redis-cli --cluster check requires but standalone clients may reject.
    /// 0: it reports cluster_enabled:0.
    #[arg(long, default_value_t = 0, value_name = "0|1", value_parser = clap::value_parser!(u64).range(ANNOUNCE))]
    pub announce_cluster: u64,
    /// The maximum number of bytes that this node holds as a stand-in for unreachable owners.
    #[arg(long, default_value_t = 256 * 1024 * 1024, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(STAND_IN_BYTES))]
    pub stand_in_bytes: u64,
    /// The maximum size, in bytes, of this node's log of writes that unreachable owners have missed. Beyond it, those
    /// owners get a full copy instead.
    #[arg(long, default_value_t = 256 * 1024 * 1024, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(LOG_BYTES))]
    pub log_max_bytes: u64,
    /// Fail a request that has not reached its quorum after this many milliseconds.
    #[arg(long, default_value_t = 2_000, value_name = "MS", value_parser = clap::value_parser!(u64).range(TIMEOUT_MS))]
    pub timeout_ms: u64,
    /// The maximum number of bytes that one command, transaction or script may read for its reply, and the maximum that
    /// it may write. One that needs more is rejected and changes nothing.
    #[arg(long, default_value_t = 256 * 1024 * 1024, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(COMMAND_BYTES))]
    pub command_memory_bytes: u64,
    /// While an owner of a key is unreachable, the other owners remove the key once it has been expired for this many
    /// milliseconds. 0: never.
    #[arg(long, default_value_t = 3_600_000, value_name = "MS", value_parser = clap::value_parser!(u64).range(GRACE_MS))]
    pub expiry_grace_ms: u64,
    /// Stop a script that runs longer than this many milliseconds, and roll back its writes.
    #[arg(long, default_value_t = 5_000, value_name = "MS", value_parser = clap::value_parser!(u64).range(SCRIPT_MS))]
    pub lua_time_limit: u64,
    /// Record commands that take at least this many microseconds in the slow log. -1: record none.
    #[arg(long, default_value_t = 10_000, value_name = "MICROSECONDS", allow_hyphen_values = true, value_parser = parse_or_never)]
    pub slowlog_log_slower_than: u64,
    /// The keyspace events to publish. Ag$lshzxeKEtmdn are as in Redis. D adds the events sibling, merged and resolved.
    /// C also sends events to subscribers on other nodes.
    #[arg(long, default_value = "", value_name = "FLAGS")]
    pub notify_keyspace_events: Flags,
    /// The maximum number of entries in ACL LOG.
    #[arg(long, default_value_t = 128, value_name = "ENTRIES", value_parser = clap::value_parser!(u64).range(ACL_LOG_ENTRIES))]
    pub acllog_max_len: u64,
    /// The maximum number of keys tracked for CLIENT TRACKING. Beyond it, some keys are invalidated early.
    #[arg(long, default_value_t = 1_000_000, value_name = "KEYS", value_parser = clap::value_parser!(u64).range(TRACKED_KEYS))]
    pub tracking_table_max_keys: u64,
    /// The maximum number of connected clients. Further clients get an error and are disconnected.
    #[arg(long, default_value_t = 10_000, value_name = "CLIENTS", value_parser = clap::value_parser!(u64).range(CLIENTS))]
    pub maxclients: u64,
    /// The maximum total size, in bytes, of client buffers (incomplete commands and unread replies). Beyond it, the
    /// client with the largest buffers is disconnected. 0: no limit.
    #[arg(long, default_value_t = 1024 * 1024 * 1024, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(CLIENTS_BYTES))]
    pub maxmemory_clients: u64,
    /// The maximum number of bytes waiting to be written to disk. Beyond it, writes fail with BUSY until the disk
    /// catches up.
    #[arg(long, default_value_t = 256 * 1024 * 1024, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(BACKLOG_BYTES))]
    pub backlog_bytes: u64,
    /// The memory for hot records, shared equally by the workers; 0 for 96 MiB per worker. Other records are read from
    /// disk.
    #[arg(long, default_value_t = 0, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(CACHE_BYTES))]
    pub cache_bytes: u64,
    /// The maximum rate at which this node sends partitions to bootstrapping nodes, in bytes per second.
    #[arg(long, default_value_t = 128 * 1024 * 1024, value_name = "BYTES", value_parser = clap::value_parser!(u64).range(STREAM_BYTES_PER_S))]
    pub stream_bytes_per_s: u64,
    /// Throttle partition transfers while p99 command latency exceeds this many milliseconds.
    #[arg(long, default_value_t = 25, value_name = "MS", value_parser = clap::value_parser!(u64).range(STREAM_LATENCY_MS))]
    pub stream_latency_ms: u64,
    /// The time that in-flight commands get to finish at shutdown, in milliseconds.
    #[arg(long, default_value_t = 5_000, value_name = "MS", value_parser = clap::value_parser!(u64).range(0..=600_000))]
    pub drain_ms: u64,
    /// The log level: error, warn, info, debug, trace, or a RUST_LOG filter [default: RUST_LOG, or info].
    #[arg(long, value_name = "LEVEL", value_parser = logging::check_level)]
    pub log_level: Option<String>,
    /// The log format: one line of text, or one line of JSON, per event.
    #[arg(long, value_enum, default_value_t = LogFormat::Text)]
    pub log_format: LogFormat,
    /// Require this password from clients (AUTH). It is the password of the user default.
    #[arg(long, value_name = "PASSWORD", env = "DOTTED_REQUIREPASS", hide_env_values = true, value_parser = NonEmptyStringValueParser::new())]
    pub requirepass: Option<String>,
    /// Load users from this file, in the Redis format: one line "user NAME RULE .." each. ACL LOAD and ACL SAVE use it
    /// too.
    #[arg(long, value_name = "FILE")]
    pub aclfile: Option<PathBuf>,
    /// Accept remote clients even if no password is set, and remote nodes without certificates.
    #[arg(long)]
    pub unprotected: bool,
    /// Allow DOT.FAULT to cut and heal this node's links. For demos and tests only.
    #[arg(long)]
    pub faults: bool,
    /// Shut down when standard input closes, so that the node does not outlive its parent process.
    #[arg(long, hide = true)]
    pub stop_with_parent: bool,
    /// The effective settings and their sources, for `CONFIG GET`. Empty if an embedding application parses its own
    /// flags.
    #[arg(skip)]
    pub in_force: Vec<InForce>,
}

impl ServeOptions {
    /// Returns the storage engine, taking `--in-memory` into account.
    #[must_use]
    pub fn engine(&self) -> EngineKind {
        if self.in_memory { EngineKind::Memory } else { self.engine }
    }

    /// Returns whether the node keeps nothing on disk.
    #[must_use]
    pub fn is_in_memory(&self) -> bool {
        self.engine() == EngineKind::Memory
    }

    /// Returns whether the node can never confirm that a write is on disk.
    #[must_use]
    pub fn promises_no_disk(&self) -> bool {
        self.is_in_memory() || self.durability == Durability::None
    }

    /// Returns the free space of the data directory's disk, or `None` if the node is in memory or the query fails.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        let room = rustix::fs::statvfs(&self.data).ok().filter(|_| !self.is_in_memory())?;
        Some(room.f_bavail.saturating_mul(room.f_frsize))
    }
}

/// A numeric setting that `CONFIG SET` can change.
pub struct Setting {
    /// The setting's name in `CONFIG GET` and `CONFIG SET`.
    pub name: &'static str,
    least: u64,
    greatest: u64,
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
        let value = match self.greatest {
            NEVER => parse_or_never(text).ok(),
            _ if self.name.contains("bytes") || self.name == "maxmemory-clients" => parse_bytes(text),
            _ => text.parse().ok(),
        };
        let value = value.ok_or_else(|| format!("{} takes a number", self.name))?;
        match (self.least..=self.greatest).contains(&value) {
            true => Ok(value),
            false => Err(format!("{} takes a number from {} to {}", self.name, self.least, self.greatest)),
        }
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

/// A threshold that no command reaches. It is written -1, as in Redis.
const NEVER: u64 = u64::MAX;

fn parse_or_never(text: &str) -> Result<u64, std::num::ParseIntError> {
    if text == "-1" { Ok(NEVER) } else { text.parse() }
}

/// Parses a size as Redis does: `1mb` is 1024 * 1024 bytes, `1m` is a million, and a bare number is bytes.
fn parse_bytes(text: &str) -> Option<u64> {
    let number = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let unit = match text[number.len()..].to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" => 1_000,
        "kb" => 1 << 10,
        "m" => 1_000_000,
        "mb" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" => 1 << 30,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(unit)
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
}

impl Config {
    pub(crate) fn new(options: &ServeOptions) -> Self {
        let setting = |name, value, range: RangeInclusive<u64>| Setting {
            name,
            least: *range.start(),
            greatest: *range.end(),
            value: AtomicU64::new(value),
        };
        Self {
            read_quorum: setting("read-quorum", options.read_quorum, QUORUM),
            write_quorum: setting("write-quorum", options.write_quorum, QUORUM),
            strict_quorum: setting("strict-quorum", options.strict_quorum, STRICT),
            conditional_quorum: setting("conditional-quorum", options.conditional_quorum, CONDITIONAL),
            retry_writes: setting("retry-writes", options.retry_writes, RETRY),
            cross_slot: setting("cross-slot-transactions", options.cross_slot_transactions, CROSS_SLOT),
            announce_cluster: setting("announce-cluster", options.announce_cluster, ANNOUNCE),
            stand_in_bytes: setting("stand-in-bytes", options.stand_in_bytes, STAND_IN_BYTES),
            log_max_bytes: setting("log-max-bytes", options.log_max_bytes, LOG_BYTES),
            timeout_ms: setting("timeout-ms", options.timeout_ms, TIMEOUT_MS),
            max_value_bytes: setting("max-value-bytes", options.max_value_bytes, VALUE_BYTES),
            max_key_bytes: setting("max-key-bytes", options.max_key_bytes, KEY_BYTES),
            command_bytes: setting("command-memory-bytes", options.command_memory_bytes, COMMAND_BYTES),
            expiry_grace_ms: setting("expiry-grace-ms", options.expiry_grace_ms, GRACE_MS),
            script_ms: setting("lua-time-limit", options.lua_time_limit, SCRIPT_MS),
            slow_micros: setting("slowlog-log-slower-than", options.slowlog_log_slower_than, 0..=NEVER),
            acl_log_entries: setting("acllog-max-len", options.acllog_max_len, ACL_LOG_ENTRIES),
            tracked_keys: setting("tracking-table-max-keys", options.tracking_table_max_keys, TRACKED_KEYS),
            max_clients: setting("maxclients", options.maxclients, CLIENTS),
            clients_bytes: setting("maxmemory-clients", options.maxmemory_clients, CLIENTS_BYTES),
            backlog_bytes: setting("backlog-bytes", options.backlog_bytes, BACKLOG_BYTES),
            cache_bytes: setting("cache-bytes", options.cache_bytes, CACHE_BYTES),
            stream_bytes_per_s: setting("stream-bytes-per-s", options.stream_bytes_per_s, STREAM_BYTES_PER_S),
            stream_latency_ms: setting("stream-latency-ms", options.stream_latency_ms, STREAM_LATENCY_MS),
        }
    }

    /// Returns every numeric setting that `CONFIG SET` can change.
    pub fn all(&self) -> impl Iterator<Item = &Setting> {
        self.settings().into_iter().chain([&self.command_bytes, &self.expiry_grace_ms, &self.cache_bytes])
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

/// The action that a node takes at startup if its data is damaged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum WhenDamaged {
    /// Move the damaged data aside. Fetch what other members hold from them, keep whatever is readable of the rest, and
    /// report the loss.
    #[default]
    Recover,
    /// Move the damaged data aside and keep all of it that is readable, whatever other members hold. Use this if the
    /// others are permanently lost.
    Repair,
    /// Leave the data unchanged and do not start.
    Refuse,
}
