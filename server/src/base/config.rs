//! The flags of `dotted serve`.

pub(crate) mod help;
pub(crate) mod notify_flags;
pub(crate) mod output_limits;
pub(crate) mod redis;
mod resolve;
pub(crate) mod save;
mod settings;
pub(crate) mod sources;
pub(crate) mod storage;
mod sync;
mod table;
pub(crate) mod units;
pub(crate) mod zones;

use std::ffi::OsStr;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use clap::builder::{BoolishValueParser, NonEmptyStringValueParser, StringValueParser, TypedValueParser};
use clap::{ArgAction, Args, ValueEnum};
use replica::{Evictable, Locality};

use crate::base::config::sources::InForce;
use crate::base::config::table::{declare_flags, with_table};
use crate::base::config::units::Unit::{Bytes, BytesOrShare, Count, Switch};
use crate::base::config::units::{MICROSECONDS, MILLISECONDS, NEVER, SECONDS};
use crate::base::net::address::resolved;
use crate::base::os::logging;

pub use crate::base::net::address::Place;
pub use crate::base::net::tls::TlsOptions;
pub use crate::base::os::logging::LogFormat;
pub use notify_flags::Flags;
pub use output_limits::OutputLimits;
pub use resolve::Bind;
pub use save::SavePoints;
pub(crate) use settings::{Config, Setting};
pub use storage::{Durability, EngineKind};
pub(crate) use sync::DEFAULT_CLAIM;
pub use sync::SyncOptions;
pub use zones::Seeds;

/// The longest key, channel, consumer group or consumer. Members and fields may be as long as values.
pub(crate) const MAX_NAME_BYTES: u64 = 16 * 1024;
/// The upper bound of `--max-value-bytes`. Several siblings of this size still fit in one message between nodes.
pub(crate) const MAX_VALUE_BYTES: u64 = 32 * 1024 * 1024;

const DEFAULT_DATA: &str = "dotted-data";

/// The policy for assigning partitions to joining nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Placement {
    /// Every member gets an equal share of the partitions, until an operator commits a layout.
    #[default]
    Automatic,
    /// The first node starts with a layout, and a joining node gets no partitions until an operator commits a new one.
    Planned,
}

/// The keys that a node removes when it is over `maxmemory` or `maxdisk`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
#[non_exhaustive]
pub enum EvictionPolicy {
    /// None: commands that add data fail with OOM.
    #[default]
    Noeviction,
    /// The least recently used.
    AllkeysLru,
    /// The least frequently used.
    AllkeysLfu,
    /// Any.
    AllkeysRandom,
    /// The least recently used of those with a TTL.
    VolatileLru,
    /// The least frequently used of those with a TTL.
    VolatileLfu,
    /// Any with a TTL.
    VolatileRandom,
    /// Those that expire soonest.
    VolatileTtl,
}

impl EvictionPolicy {
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    pub(crate) fn is_lru(self) -> bool {
        matches!(self, Self::AllkeysLru | Self::VolatileLru)
    }

    pub(crate) fn is_lfu(self) -> bool {
        matches!(self, Self::AllkeysLfu | Self::VolatileLfu)
    }

    pub(crate) fn evictable(self) -> Evictable {
        match self {
            Self::AllkeysLru | Self::AllkeysLfu | Self::AllkeysRandom => Evictable::AnyKey,
            _ => Evictable::KeysWithTtl,
        }
    }
}

/// The values of Redis' `appendfsync`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
#[non_exhaustive]
pub enum AppendFsync {
    /// As --durability none.
    No,
    /// As --durability interval.
    Everysec,
    /// As --durability always.
    Always,
}

impl AppendFsync {
    pub(crate) fn of(durability: Durability) -> Self {
        match durability {
            Durability::Always => Self::Always,
            Durability::Interval => Self::Everysec,
            Durability::None => Self::No,
        }
    }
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

with_table!(declare_flags! { with node:
/// The flags of `dotted serve`. Each can also be set in the environment or the configuration file: see [`sources`].
#[derive(Args, Clone, Debug)]
pub struct ServeOptions {
    /// Read settings from this file: TOML whose keys are the names of these flags, or a redis.conf.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Print the effective settings and the source of each, as a configuration file, and exit.
    #[arg(long)]
    pub print_config: bool,
    /// The address to listen on for Redis clients.
    #[arg(long, value_parser = resolved, default_value = "127.0.0.1:6379", value_name = "HOST:PORT")]
    pub listen: SocketAddr,
    /// The port of --listen. With --unixsocket or --tls-port, 0 turns the unencrypted port off.
    #[arg(long, value_name = "PORT")]
    pub port: Option<u16>,
    /// The hosts to listen on, in place of that of --listen, separated by spaces. * is every IPv4 address and ::* every
    /// IPv6 address. One with a leading - is skipped if this machine lacks it.
    #[arg(long, value_name = "HOSTS", allow_hyphen_values = true)]
    pub bind: Option<Bind>,
    /// Also accept clients on a Unix socket at this path.
    #[arg(long, value_name = "PATH")]
    pub unixsocket: Option<PathBuf>,
    /// The permissions of the Unix socket, in octal [default: by the umask].
    #[arg(long, value_name = "MODE", value_parser = resolve::mode)]
    pub unixsocketperm: Option<u32>,
    /// As --tls-listen, on the host of --listen. 0: no TLS.
    #[arg(long, value_name = "PORT")]
    pub tls_port: Option<u16>,
    /// The address to listen on for other nodes [default: the client port + 10000].
    #[arg(long, value_parser = resolved, value_name = "HOST:PORT")]
    pub peer_listen: Option<SocketAddr>,
    /// The address to listen on for HTTP: the key API, health checks, metrics and the web page [default: disabled].
    #[arg(long, value_parser = resolved, value_name = "HOST:PORT")]
    pub http: Option<SocketAddr>,
    /// TLS settings for client connections and links between nodes.
    #[command(flatten)]
    pub tls: TlsOptions,
    /// All addresses of --join.
    #[command(flatten)]
    pub seeds: Seeds,
    /// Join the cluster of the nodes at these peer addresses, separated by commas. A new node tries for ten seconds, then
    /// exits. New nodes that all have the same list, themselves included, wait five minutes for each other and found a
    /// cluster. A member resolves and dials the addresses whenever another member is unreachable.
    #[arg(long, value_name = "HOST:PEER-PORT", value_parser = Place::with_port, action = ArgAction::Append, value_delimiter = ',')]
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
    #[arg(long, visible_alias = "dir", default_value = DEFAULT_DATA, value_name = "DIR")]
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
    /// As in Redis. Writes are logged either way: no means --durability interval, unless that or --appendfsync is set.
    #[arg(long, value_name = "yes|no", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    pub appendonly: Option<bool>,
    /// Sets --durability by the names that Redis uses.
    #[arg(long, value_enum, ignore_case = true)]
    pub appendfsync: Option<AppendFsync>,
    /// As in Redis: write the RDB file after so many seconds and writes, such as "3600 1 300 100". The node's own data does
    /// not depend on it.
    #[arg(long, default_value = "", value_name = "SECONDS WRITES ..")]
    pub save: SavePoints,
    /// The name of the RDB file in the data directory. SAVE and BGSAVE write it, and a new node loads it.
    #[arg(long, default_value = "dump.rdb", value_name = "NAME", value_parser = save::file_name)]
    pub dbfilename: String,
    /// The server that will load the RDB file: redis or valkey, with its version unless it is current, as in redis-7.2.
    #[arg(long, value_name = "SERVER")]
    pub rdb_target: Option<save::RdbTarget>,
    /// The keys to evict when the node is over --maxmemory or --maxdisk.
    #[arg(long, value_enum, ignore_case = true, default_value_t = EvictionPolicy::Noeviction)]
    pub maxmemory_policy: EvictionPolicy,
    /// As in Redis: disconnect a client of a class (normal or pubsub) whose unread output exceeds the hard limit, or the soft
    /// limit for so many seconds. 0: no limit.
    #[arg(long, default_value = "pubsub 32mb 8mb 60", value_name = "CLASS HARD SOFT SECONDS ..")]
    pub client_output_buffer_limit: OutputLimits,
    /// The names under which SENTINEL MASTERS lists the master, separated by commas.
    #[arg(long, default_value = "mymaster", value_name = "NAMES", value_parser = Label)]
    pub sentinel_master: String,
    /// Also accept clients at this address, as a Sentinel: for those that refuse a Sentinel with data. With TLS if --tls-listen is
    /// set [default: off].
    #[arg(long, value_parser = resolved, value_name = "HOST:PORT")]
    pub sentinel_listen: Option<SocketAddr>,
    /// The node's name in logs, replies and tools [default: the name it was last given, or else its peer address].
    #[arg(long, value_parser = Label)]
    pub name: Option<String>,
    /// The number of replicas of each partition. Only the first node of a cluster sets it.
    #[arg(long, default_value_t = replica::DEFAULT_REPLICAS, value_parser = clap::value_parser!(u8).range(1..=9))]
    pub replicas: u8,
    /// Keep this many replicas of each partition in every zone, in place of --replicas, while placement is automatic.
    /// The first node of a cluster sets it, or the first member that is restarted with it.
    #[arg(long, value_name = "REPLICAS", value_parser = clap::value_parser!(u8).range(1..=9), conflicts_with = "replicas")]
    pub replicas_per_zone: Option<u8>,
    /// The node's zone, such as a region or a data centre. Replicas are spread over zones [default: the zone it was last
    /// given, or else that of its role in the layout].
    #[arg(long, value_name = "NAME", value_parser = zones::zone())]
    pub zone: Option<String>,
    /// cluster: a key has one coordinator, and quorums count all its owners. zone: the owners in this node's zone
    /// coordinate and form the quorums, and other zones receive writes asynchronously.
    #[arg(long, default_value = "cluster", ignore_case = true, value_parser = zones::locality())]
    pub locality: Locality,
    /// Keep all keys in one slot, also on a single node. One core of each owner then does all the work. The first node of a cluster sets this at its first start; DOT.SLOTS changes it later.
    #[arg(long)]
    pub one_slot: bool,
    /// Keep the keys spread over all slots, to use all cores and nodes. By default a cluster has them in one slot,
    /// with the order and atomicity of one Redis. The first node of a cluster sets
    /// this before a second one joins; DOT.SLOTS changes it later.
    #[arg(long, conflicts_with = "one_slot")]
    pub spread_keys: bool,
    /// With --join: merge the keys that this node stored while standalone into the cluster, key by key, as after a
    /// netsplit.
    #[arg(long, requires = "join")]
    pub bring_keys: bool,
    /// Run as a one-node cluster on the existing data, and permanently forget all other members. Use it to read the
    /// data of a removed node, or of a survivor when the others are lost. Every start with this flag also forgets
    /// members that have joined since.
    #[arg(long, conflicts_with = "join")]
    pub alone: bool,
    /// Open a copy of a member's data directory as part of a separate cluster, which never connects to the original. Give
    /// the copies of all members the same name, and each other's addresses in --join. For a single copy, use --alone.
    #[arg(long, value_name = "NAME", conflicts_with = "alone", value_parser = NonEmptyStringValueParser::new())]
    pub fork_cluster: Option<String>,
    /// If this node is empty, take the place of a dead member with its name. Use it only where one name never runs twice, as
    /// in a StatefulSet.
    #[arg(long)]
    pub replace_same_name: bool,
    /// Found a cluster if the name in --join has led only to this new node for this many seconds [default: never, unless
    /// --replicas is 1].
    #[arg(long, value_name = "SECONDS", value_parser = SECONDS.within(0..=240))]
    pub found_alone_after: Option<u64>,
    /// The policy for assigning partitions to joining nodes. Only the first node of a cluster sets it.
    #[arg(long, value_enum, default_value_t = Placement::Automatic)]
    pub placement: Placement,
    /// The number of worker threads. Each handles a share of the partitions [default: half the cores].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=256))]
    pub workers: Option<u16>,
    /// The keyspace events to publish. Ag$lshzxeKEtmdn are as in Redis. D adds the events sibling, merged and resolved.
    /// They apply to the whole cluster. C always sends events to the subscribers of all nodes.
    #[arg(long, default_value = "", value_name = "FLAGS")]
    pub notify_keyspace_events: Flags,
    /// The time that in-flight commands get to finish at shutdown, in milliseconds.
    #[arg(long, default_value_t = 5_000, value_name = "MS", value_parser = MILLISECONDS.within(0..=600_000))]
    pub drain_ms: u64,
    /// The log level: error, warn, info, debug, trace, or a RUST_LOG filter [default: RUST_LOG, or info].
    #[arg(long, value_name = "LEVEL", value_parser = logging::check_level)]
    pub log_level: Option<String>,
    /// The log format: one line of text, or one line of JSON, per event.
    #[arg(long, value_enum, default_value_t = LogFormat::Text)]
    pub log_format: LogFormat,
    /// Require this password from clients (AUTH). It is the password of the user default, and nodes prove it to join.
    #[arg(long, value_name = "PASSWORD", env = "DOTTED_REQUIREPASS", hide_env_values = true, value_parser = NonEmptyStringValueParser::new())]
    pub requirepass: Option<String>,
    /// Read the password of --requirepass from the first line of this file.
    #[arg(long, value_name = "FILE")]
    pub requirepass_file: Option<PathBuf>,
    /// The secret that a node without a certificate must prove to join [default: the password].
    #[arg(long, value_name = "SECRET", env = "DOTTED_CLUSTER_SECRET", hide_env_values = true, value_parser = NonEmptyStringValueParser::new())]
    pub cluster_secret: Option<String>,
    /// no: accept remote clients even if no password is set. Unlike --unprotected, it does not admit remote nodes.
    #[arg(long, value_name = "yes|no", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    pub protected_mode: Option<bool>,
    /// Load users from this file, in the Redis format: one line "user NAME RULE .." each. ACL LOAD and ACL SAVE use it
    /// too.
    #[arg(long, value_name = "FILE")]
    pub aclfile: Option<PathBuf>,
    /// While no password is set, accept clients and nodes from any machine.
    #[arg(long)]
    pub unprotected: bool,
    /// Allow DOT.FAULT to cut and heal this node's links. For demos and tests only.
    #[arg(long)]
    pub faults: bool,
    /// With --faults: delay every message to another zone by this many milliseconds.
    #[arg(long, default_value_t = 0, value_name = "MS", requires = "faults", value_parser = MILLISECONDS.within(0..=60_000))]
    pub zone_delay_ms: u64,
    /// The settings of documents and devices.
    #[command(flatten)]
    pub sync: SyncOptions,
    /// Shut down when standard input closes, so that the node does not outlive its parent process.
    #[arg(long, hide = true)]
    pub stop_with_parent: bool,
    /// The effective settings and their sources, for `CONFIG GET`. Empty if an embedding application parses its own
    /// flags.
    #[arg(skip)]
    pub in_force: Vec<InForce>,
    /// The Redis settings that were given and have no effect, with their values.
    #[arg(skip)]
    pub ignored: Vec<(String, String)>,
    /// The `user` lines of a `redis.conf`, without that word, each with its place.
    #[arg(skip)]
    pub user_lines: Vec<(String, sources::Origin)>,
}
});

impl ServeOptions {
    /// Returns the storage engine, taking `--in-memory` into account.
    #[must_use]
    pub fn engine(&self) -> EngineKind {
        if self.in_memory { EngineKind::Memory } else { self.engine }
    }

    /// Iterates over the addresses of `--join`.
    pub(crate) fn seeds(&self) -> impl Iterator<Item = &Place> {
        self.join.iter().flat_map(|first| std::iter::once(first).chain(self.seeds.0.iter().skip(1)))
    }

    /// Returns whether `--join` is one host name, which may list any number of nodes.
    pub(crate) fn has_one_seed_name(&self) -> bool {
        self.seeds().count() == 1 && self.seeds().all(|seed| seed.host().parse::<IpAddr>().is_err())
    }

    /// Returns the address that is advertised to other nodes, if its host is a name.
    pub(crate) fn advertised_name(&self, peer_port: u16) -> Option<Place> {
        let place = self.peer_advertise.as_ref().or(self.advertise.as_ref())?;
        place.host().parse::<IpAddr>().is_err().then(|| place.at_port(peer_port))
    }

    /// Returns whether the node keeps nothing on disk.
    #[must_use]
    pub fn is_in_memory(&self) -> bool {
        self.engine() == EngineKind::Memory
    }

    /// Returns the durability as `INFO` shows it.
    pub(crate) fn durability_name(&self) -> &'static str {
        match (self.is_in_memory(), self.durability) {
            (true, _) => "in-memory",
            (false, Durability::Always) => "always",
            (false, Durability::Interval) => "interval",
            (false, Durability::None) => "none",
        }
    }

    /// Returns whether the node can never confirm that a write is on disk.
    #[must_use]
    pub fn promises_no_disk(&self) -> bool {
        self.is_in_memory() || self.durability == Durability::None
    }
}

/// The action that a node takes at startup if its data is damaged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum WhenDamaged {
    /// Move the damaged data aside. Fetch what other members hold from them, and keep whatever is readable of the rest.
    /// If that has lost writes, serve no key until an operator accepts the loss.
    #[default]
    Recover,
    /// Move the damaged data aside and keep all of it that is readable, whatever other members hold, and serve it at once.
    /// Use this if the others are permanently lost.
    Repair,
    /// Leave the data unchanged and do not start.
    Refuse,
}
