//! The one table of the numeric settings that `CONFIG SET` can change. Their flags, their fields in
//! [`Config`](super::Config), their validation and the reference in the manual all come from it.

/// Calls the macro `$then` with the table, followed by its own input.
///
/// A row is `flag: unit, value name, default, range;`. The flag, with dashes, is also the setting's name. `as` gives the
/// field of `Config` where a release has published it under another name. New rows go at the end of their group, because
/// `Config::settings` returns the first 21.
macro_rules! with_table {
    ($then:ident! { $($input:tt)* }) => {
        $then! {
            node {
                /// The number of nodes that must respond to a read. 0: a majority of the owners.
                read_quorum: Count, "NODES", 0, 0..=9;
                /// The number of nodes that must acknowledge a write. 0: a majority of the owners.
                write_quorum: Count, "NODES", 0, 0..=9;
                /// 1: only owners count towards a quorum. 0: stand-ins count too (sloppy quorum).
                strict_quorum: Switch, "0|1", 0, 0..=1;
                /// The commands that need a majority of the owners. 2: decisions, such as SET NX, pops and scripts that write.
                /// 1: increments, pushes and TTLs too. 0: none, so each side of a netsplit decides, except in CONDITIONAL buckets.
                conditional_quorum: Switch, "0|1|2", 2, 0..=2;
                /// Resend a write to the next owner if its coordinator fails, so that it takes effect once. 0: never, which makes
                /// forwarded increments and pushes cheaper. 1 or 2: if it has exited or is silent.
                retry_writes: Count, "0|1|2", 1, 0..=2;
                /// For a transaction with keys in several slots of a cluster. 2: it gathers them as a script does, or
                /// fails with CROSSSLOT. 1: it runs as one batch per partition, and is not atomic. 0: it is rejected.
                cross_slot_transactions as cross_slot: Switch, "0|1|2", 2, 0..=2;
                /// 1: answer CLUSTER and report cluster_enabled:1, for clients in cluster mode. 0: answer as a single Redis
                /// does, so that clients which find out the mode by themselves allow every command.
                announce_cluster: Switch, "0|1", 0, 0..=1;
                /// The maximum number of bytes that this node holds as a stand-in for unreachable owners.
                stand_in_bytes: Bytes, "BYTES", 256 << 20, 0..=1 << 40;
                /// The maximum size, in bytes, of this node's log of writes that unreachable owners have missed. Beyond
                /// it, those owners get a full copy instead.
                log_max_bytes: Bytes, "BYTES", 256 << 20, 1 << 20..=1 << 40;
                /// The maximum size, in bytes, of the history of this node's keys. Beyond it, the oldest entries of the keys that
                /// have most are dropped.
                history_max_bytes: Bytes, "BYTES", 1 << 30, 1 << 16..=1 << 50;
                /// Fail a request that has not reached its quorum after this many milliseconds.
                timeout_ms: MILLISECONDS, "MS", 2_000, 10..=600_000;
                /// The maximum size of a value, member or field, in bytes.
                max_value_bytes: Bytes, "BYTES", 16 << 20, 1..=MAX_VALUE_BYTES;
                /// The maximum length of a key, channel, consumer group or consumer name, in bytes.
                max_key_bytes: Bytes, "BYTES", MAX_NAME_BYTES, 1..=MAX_NAME_BYTES;
                /// Stop a script that runs longer than this many milliseconds, and roll back its writes. It also limits a JSON path.
                lua_time_limit as script_ms: MILLISECONDS, "MS", 5_000, 1..=60_000;
                /// Record commands that execute for at least this many microseconds in the slow log. -1: record none.
                slowlog_log_slower_than as slow_micros: MICROSECONDS, "MICROSECONDS", 10_000, 0..=NEVER;
                /// The maximum number of entries in ACL LOG.
                acllog_max_len as acl_log_entries: Count, "ENTRIES", 128, 0..=100_000;
                /// The maximum number of keys tracked for CLIENT TRACKING. Beyond it, some keys are invalidated early.
                tracking_table_max_keys as tracked_keys: Count, "KEYS", 1_000_000, 1..=100_000_000;
                /// The maximum number of connected clients. Further clients get an error and are disconnected.
                maxclients as max_clients: Count, "CLIENTS", 10_000, 1..=1_000_000;
                /// The maximum total size, in bytes, of client buffers (incomplete commands and unread replies). Beyond
                /// it, the client with the largest buffers is disconnected. 10%: that share of --maxmemory. 0: no limit.
                maxmemory_clients as clients_bytes: BytesOrShare, "BYTES", 1 << 30, 0..=1 << 40;
                /// The maximum number of bytes waiting to be written to disk. Beyond it, writes fail with BUSY until
                /// the disk catches up.
                backlog_bytes: Bytes, "BYTES", 256 << 20, 1 << 20..=1 << 40;
                /// The maximum rate at which this node sends partitions to bootstrapping nodes, in bytes per second.
                stream_bytes_per_s: Bytes, "BYTES", 128 << 20, 64 << 10..=1 << 40;
                /// Throttle partition transfers while p99 command latency exceeds this many milliseconds.
                stream_latency_ms: MILLISECONDS, "MS", 25, 1..=60_000;
                /// The maximum number of bytes that one command, transaction or script may read for its reply, and the
                /// maximum that it may write. One that needs more is rejected and changes nothing.
                command_memory_bytes as command_bytes: Bytes, "BYTES", 256 << 20, 1 << 20..=1 << 40;
                /// The memory for hot records, shared equally by the workers; 0 for a quarter of the machine's
                /// memory, and at most a third of --maxmemory. Other records are read from disk.
                cache_bytes: Bytes, "BYTES", 0, 0..=1 << 40;
                /// The limit on the memory that this node's keys take, or would take if all were in memory. 0: no
                /// limit.
                maxmemory as max_memory: Bytes, "BYTES", 0, 0..=i64::MAX as u64;
                /// The limit on the size of this node's keys on disk, without the log and space that awaits compaction.
                /// 0: no limit.
                maxdisk as max_disk: Bytes, "BYTES", 0, 0..=i64::MAX as u64;
                /// While an owner of a key is unreachable, the other owners remove the key once it has been expired for
                /// this many milliseconds. 0: never.
                expiry_grace_ms: MILLISECONDS, "MS", 3_600_000, 0..=365 * 24 * 3_600_000;
                /// Disconnect a client that has been idle for this many seconds, unless it is subscribed or blocked. 0:
                /// never.
                timeout as idle_s: SECONDS, "SECONDS", 0, 0..=i32::MAX as u64;
                /// The maximum size, in bytes, of the writes from other nodes that wait here for earlier ones; 0 for
                /// 4 GiB, or 256 MiB with --in-memory. Beyond it, a copy that is catching up is not read until it has.
                waiting_max_bytes: Bytes, "BYTES", 0, 0..=1 << 40;
                /// 1: the keys of a single node are gathered when a second joins. Where keys are spread, a script, move or
                /// transaction first gathers its own, if every node holds every key or it has worked before. 0: it fails with
                /// CROSSSLOT.
                auto_slots: Switch, "0|1", 1, 0..=1;
                /// The maximum size, in bytes, of the keys that --auto-slots gathers for one command.
                auto_slot_max_bytes: Bytes, "BYTES", 256 << 20, 0..=1 << 40;
                /// 1: as in Redis Cluster, this node has its own notify-keyspace-events, only its subscribers hear of the
                /// writes that it coordinates, and PUBSUB counts only them. 0: the cluster acts as one server.
                notify_local: Switch, "0|1", 0, 0..=1;
                /// A new HyperLogLog also counts by the hash function of releases before 0.3, so that it unites with
                /// theirs. It is then not in Redis' format. 0: never. 1: if such a release has created the cluster. 2:
                /// always.
                hll_earlier_hash: Count, "0|1|2", 1, 0..=2;
                /// 1: the connection is closed in place of a NOQUORUM reply, for clients that reconnect but exit at an
                /// unknown error. 0: the reply is sent.
                close_on_noquorum: Switch, "0|1", 0, 0..=1;
                /// The maximum number of entries in SLOWLOG.
                slowlog_max_len: Count, "ENTRIES", 128, 0..=i64::MAX as u64;
                /// Record delays of at least this many milliseconds, with their causes, for LATENCY. 0: record none.
                latency_monitor_threshold: MILLISECONDS, "MS", 100, 0..=i64::MAX as u64;
                /// 1: a node that starts and reaches no other member is ready, although its data may be old. A cluster of
                /// two needs this. 0: it is not ready until it has reached one.
                ready_alone: Switch, "0|1", 0, 0..=1;
                /// A set, hash or sorted set of up to this many bytes is stored as one block, and a list or stream in blocks of
                /// half that. 0: each element that is written gets a record of its own, which takes more memory and disk.
                block_bytes: Bytes, "BYTES", 2 << 10, 0..=replica::MAX_BLOCK_BYTES as u64;
            }
            sync {
                /// The number of messages that one device may send each second. A message counts once more for each 16
                /// KiB. A device that sends more is slowed down.
                sync_rate: Count, "MESSAGES", 500, 1..=1_000_000;
                /// The maximum size of a stored JSON document, with its metadata, in bytes.
                max_document_bytes: Bytes, "BYTES", 4 << 20, 1_024..=MAX_VALUE_BYTES / 2;
                /// The time for which a document that devices sync remembers its removals, in seconds. A device that was
                /// away for longer may have to rebase its unsent edits.
                document_horizon: SECONDS, "SECONDS", 30 * 86_400, 0..=3_650 * 86_400;
                /// The memory for decoded documents, in bytes. The last one used always stays.
                document_cache_bytes: Bytes, "BYTES", 256 << 20, 0..=1 << 40;
                /// The connections that one token subject may have to this node; 0 for 1,000, and at most a quarter of
                /// --maxclients.
                sync_user_connections: Count, "CONNECTIONS", 0, 0..=1_000_000;
                /// The number of stored documents that one token subject may have created.
                sync_user_documents: Count, "DOCUMENTS", 100_000, 1..=1 << 40;
                /// The stored bytes that one token subject may have uploaded; 0 for 1 GiB, and at most a quarter of
                /// --maxmemory or --maxdisk.
                sync_user_bytes: Bytes, "BYTES", 0, 0..=1 << 50;
                /// The memory that one token subject may take on this node for each of: uploads, downloads, and open documents;
                /// 0 for an eighth of --maxmemory-clients. It is at least twice --max-document-bytes.
                sync_user_buffer_bytes: Bytes, "BYTES", 0, 0..=1 << 40;
            }
            $($input)*
        }
    };
}

/// Declares a struct of flags, with one more for each row of the group that it names.
macro_rules! declare_flags {
    (node $node:tt sync $sync:tt with node: $($item:tt)*) => { declare_flags! { $node $($item)* } };
    (node $node:tt sync $sync:tt with sync: $($item:tt)*) => { declare_flags! { $sync $($item)* } };
    (
        { $($(#[$doc:meta])+ $flag:ident $(as $field:ident)?: $unit:expr, $name:literal, $default:expr, $range:expr;)* }
        $(#[$meta:meta])* pub struct $flags:ident { $($others:tt)* }
    ) => {
        $(#[$meta])*
        pub struct $flags {
            $($others)*
            $(
                $(#[$doc])+
                #[arg(long, default_value_t = $default, value_name = $name, value_parser = $unit.within($range))]
                #[arg(allow_hyphen_values = *($range).end() == $crate::base::config::units::NEVER)]
                pub $flag: u64,
            )*
        }
    };
}

pub(crate) use {declare_flags, with_table};
