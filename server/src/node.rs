//! The state that a node's threads share.

pub(crate) mod active_workers;
pub(crate) mod activity;
pub(crate) mod bootstrap;
pub(crate) mod budget;
mod clock;
pub(crate) mod conditions;
pub(crate) mod conflicts;
pub(crate) mod copies;
pub(crate) mod cross_slot;
pub(crate) mod default_slot;
pub mod drain;
pub(crate) mod failover;
pub mod faults;
pub(crate) mod feeds;
pub(crate) mod frozen;
pub(crate) mod holdings;
pub(crate) mod interests;
pub(crate) mod large_writes;
pub(crate) mod losses;
pub mod mailbox;
pub(crate) mod membership;
pub(crate) mod memory;
pub(crate) mod metadata_lock;
pub(crate) mod notify;
pub(crate) mod peer_trust;
pub(crate) mod publish;
pub(crate) mod queries;
pub(crate) mod quotas;
pub(crate) mod ready;
pub(crate) mod redundancy;
pub(crate) mod rooms;
pub(crate) mod settings;
pub(crate) mod shards;
pub(crate) mod slot_moves;
pub(crate) mod snapshots;
pub(crate) mod splits;
pub(crate) mod tasks;
pub(crate) mod threads;
pub(crate) mod used_keys;
pub(crate) mod users;
pub(crate) mod worker_clock;
pub(crate) mod zones;

use std::collections::HashSet;
use std::fs::File;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use replica::{Capabilities, Event, Failure, Keys, MergeReport, NodeId, Procedures, ReadBudget};
use tokio::sync::mpsc::UnboundedSender;

use crate::acl::Acl;
use crate::acl::tokens::Verifier;
use crate::clients::Clients;
use crate::clients::blocked::WaitingClients;
use crate::clients::devices::Devices;
use crate::clients::interests::Interests;
use crate::clients::monitors::Monitors;
use crate::clients::notifications::Notifications;
use crate::clients::pause::Pause;
use crate::clients::pubsub::{PubSub, Topic};
use crate::clients::rooms::Rooms;
use crate::clients::tracking::Tracking;
use crate::clients::watches::AbsentWatches;
use crate::config::{Config, ServeOptions};
use crate::keyspace::buckets::Buckets;
use crate::keyspace::cursors::Cursors;
use crate::keyspace::document::{Documents, OpenDocument};
use crate::keyspace::functions::Functions;
use crate::keyspace::pinned_scripts::PinnedScripts;
use crate::keyspace::scripts::Scripts;
use crate::keyspace::slots::Slots;
use crate::keyspace::stream::LastGiven;
use crate::keyspace::stream::progress::SearchCache;
use crate::keyspace::token::Seals;
use crate::net::tls::Certificates;
use crate::node::cross_slot::CrossSlotUse;
use crate::node::drain::Drain;
use crate::node::mailbox::ToWorker;
use crate::node::membership::Membership;
use crate::node::memory::Memory;
use crate::node::queries::Queries;
use crate::node::splits::Splits;
use crate::peer::clock::Clock;
use crate::peer::{PeerFrame, Peers};
use crate::storage::compaction::LiveBytes;
use crate::storage::disk::Disk;
use crate::storage::losses::Losses;
use crate::storage::node_file::NodeFile;
use crate::storage::scrub::Scrubs;
use crate::storage::uploads::Uploads;
use crate::telemetry::devices::DeviceStats;
use crate::telemetry::latency::Latencies;
use crate::telemetry::slow_log::SlowLog;
use crate::telemetry::stats::Stats;

pub use crate::os::clock::{wall, wall_ms};

/// The state that a node's threads share. The public fields are released API, so only the others form structs.
pub struct Node {
    // The process
    /// Its id.
    #[doc(hidden)]
    pub id: NodeId,
    /// The flags it was started with.
    #[doc(hidden)]
    pub options: ServeOptions,
    /// The settings that can change at run time.
    #[doc(hidden)]
    pub config: Config,
    pub(crate) settings: settings::Settings,
    /// The embedding application's procedures, which run at a key's coordinator.
    #[doc(hidden)]
    pub application: Arc<dyn Procedures>,
    /// The start time.
    #[doc(hidden)]
    pub started: Instant,
    /// Notified to shut the node down.
    pub stop: tokio::sync::Notify,
    /// The progress of the shutdown.
    #[doc(hidden)]
    pub drain: Drain,
    pub(crate) workers: Vec<WorkerHandle>,
    pub(crate) activity: activity::Activity,
    pub(crate) active_workers: active_workers::ActiveWorkers,
    pub(crate) tasks: tasks::Tasks,
    pub(crate) threads: threads::Threads,

    // The cluster
    pub(crate) membership: Membership,
    pub(crate) clock: Arc<Clock>,
    /// The links to other nodes.
    #[doc(hidden)]
    pub peers: Peers,
    /// The TLS certificates for clients and peers.
    #[doc(hidden)]
    pub certificates: Certificates,

    // Stored data
    /// Its disk.
    #[doc(hidden)]
    pub disk: Disk,
    pub(crate) storage: Storage,
    pub(crate) snapshots: tokio::sync::watch::Sender<snapshots::Snapshots>,
    pub(crate) frozen: frozen::FrozenPartitions,
    /// Set until the data of a Redis is loaded.
    pub(crate) is_loading: AtomicBool,
    pub(crate) memory: Memory,
    /// The memory held by reads that wait for other nodes.
    #[doc(hidden)]
    pub read_budget: ReadBudget,
    /// A second handle to `read_budget`, under its released name.
    #[doc(hidden)]
    #[doc(hidden)]
    pub scales: ReadBudget,

    // The keyspace
    /// The mapping of keys to slots.
    #[doc(hidden)]
    pub slots: Slots,
    /// Default request options by key prefix.
    #[doc(hidden)]
    pub buckets: Buckets,
    pub(crate) feeds: feeds::NodeFeeds,
    /// The keys that seal context tokens.
    #[doc(hidden)]
    pub seals: Seals,
    /// Function libraries.
    #[doc(hidden)]
    pub functions: Functions,
    /// The script cache.
    #[doc(hidden)]
    pub scripts: Scripts,
    /// Scan cursors.
    #[doc(hidden)]
    pub cursors: Cursors,
    /// The last stream entry id that it issued.
    #[doc(hidden)]
    pub last_given: LastGiven,
    /// Consumer groups that are known to have no late entries.
    pub(crate) searches: SearchCache,
    pub(crate) cross_slot: CrossSlotUse,
    pub(crate) splits: Splits,
    pub(crate) pinned_scripts: PinnedScripts,
    pub(crate) queries: Queries,
    pub(crate) slot_moves: slot_moves::SlotMoves,
    /// Set when it coordinates a step of a rename between slots, which leaves records to clean up.
    pub(crate) has_renamed: AtomicBool,
    pub(crate) conflicts: conflicts::ConflictCounts,

    // Clients
    /// Users and permissions.
    #[doc(hidden)]
    pub acl: Acl,
    /// Connected clients.
    #[doc(hidden)]
    pub clients: Clients,
    /// The next client id.
    #[doc(hidden)]
    pub next_client: AtomicU64,
    /// The state of `CLIENT PAUSE`.
    #[doc(hidden)]
    pub pause: Pause,
    /// Blocked clients.
    #[doc(hidden)]
    pub waiting_clients: WaitingClients,
    pub(crate) absent_watches: AbsentWatches,
    pub(crate) interests: Interests,
    pub(crate) master_names: failover::MasterNames,
    /// Pub/sub subscriptions.
    #[doc(hidden)]
    pub pubsub: PubSub,
    /// The enabled keyspace notifications.
    #[doc(hidden)]
    pub notifications: Arc<Notifications>,
    /// The table for client-side caching.
    #[doc(hidden)]
    pub tracking: Tracking,
    /// Clients that run `MONITOR`.
    #[doc(hidden)]
    pub monitors: Monitors,
    pub(crate) sync: DeviceSync,
    /// The HTTP address, if any.
    #[doc(hidden)]
    pub http_address: Option<SocketAddr>,
    /// The address for TLS clients, if any.
    #[doc(hidden)]
    pub tls_address: Option<SocketAddr>,
    /// The HTTPS address, if any.
    #[doc(hidden)]
    pub https_address: Option<SocketAddr>,

    // Statistics
    /// The counters of `INFO`.
    #[doc(hidden)]
    pub stats: Stats,
    /// Command latencies.
    #[doc(hidden)]
    pub latencies: Latencies,
    /// The slow log.
    #[doc(hidden)]
    pub slow_log: SlowLog,
    /// The number of merges at this node that changed something.
    #[doc(hidden)]
    pub merges: AtomicU64,
}

/// The means to reach a worker.
pub(crate) struct WorkerHandle {
    pub(crate) inbox: UnboundedSender<ToWorker>,
    /// Whether its disk backlog is over the limit.
    pub(crate) is_busy: AtomicBool,
    pub(crate) large_writes: replica::LargeWrites,
}

/// The data directory's files beside the records, and the upkeep of the records.
pub(crate) struct Storage {
    /// `None` for an in-memory node.
    pub(crate) node_file: Option<NodeFile>,
    pub(crate) losses: Losses,
    pub(crate) scrubs: Scrubs,
    pub(crate) live_bytes: LiveBytes,
    /// The size of fjall's tables at the last measurement, which may wait for the disk.
    pub(crate) table_bytes: AtomicU64,
    /// Notified by each measurement that finds little free space.
    pub(crate) space_is_low: tokio::sync::Notify,
    /// Keeps other processes out of the directory.
    pub(crate) _lock: Option<File>,
}

/// JSON documents, and the devices that sync them.
pub(crate) struct DeviceSync {
    pub(crate) documents: Documents,
    pub(crate) rooms: Rooms,
    pub(crate) tokens: Verifier,
    pub(crate) devices: DeviceStats,
    pub(crate) connections: Devices,
    pub(crate) uploads: Uploads,
    /// The subjects whose documents are to be measured again.
    pub(crate) recounts: Mutex<HashSet<String>>,
    /// The address of `--sync-listen`.
    pub(crate) address: Option<SocketAddr>,
}

/// A started node. It runs until the process exits.
pub struct Running {
    /// The node.
    pub node: Arc<Node>,
    /// The address at which it accepts clients.
    pub client_address: SocketAddr,
}

#[doc(hidden)]
impl Node {
    /// Returns the number of workers.
    #[must_use]
    pub fn workers(&self) -> usize {
        self.workers.len()
    }

    /// Fails unless every node has a capability. `lack` says what a release without it is like.
    pub(crate) fn require(&self, wanted: replica::Capabilities, lack: &str) -> Result<(), crate::resp::Reply> {
        let refused = || format!("ERR a node of this cluster runs an earlier release that {lack}: upgrade it first");
        self.peers.all_have(wanted).then_some(()).ok_or_else(|| crate::resp::Reply::error(refused()))
    }

    /// Returns whether a conditional command may have to read from other nodes first.
    #[must_use]
    pub fn asks_first(&self) -> bool {
        (self.config.conditional_quorum.get() > 0 && !self.peers.all_have(Capabilities::TERMS))
            || self.membership.has_orphan_partitions.load(Ordering::Relaxed)
    }

    /// Returns whether the conditional commands on a key need a majority of its owners.
    #[inline]
    pub(crate) fn has_conditional_quorum(&self, key: &[u8]) -> bool {
        (self.config.conditional_quorum.get() > 0 || self.buckets.is_conditional(key)) && !self.is_standalone()
    }

    /// Returns whether any key may have a conditional quorum.
    #[inline]
    pub(crate) fn uses_conditional_quorum(&self) -> bool {
        self.config.conditional_quorum.get() > 0 || self.buckets.has_conditional.load(Ordering::Relaxed)
    }

    /// Opens the document of a key, which may not exist.
    pub(crate) fn document<'a>(&'a self, key: &'a [u8], keys: &Keys<'_, '_>) -> Result<OpenDocument<'a>, Failure> {
        let has_marks = self.peers.all_have(Capabilities::SLOT_MOVES);
        self.sync.documents.open(key, keys, &self.view(), (&self.config, has_marks))
    }

    /// Forgets what a restart would of documents. It is for a simulator that restarts its own replica cores.
    #[doc(hidden)]
    pub fn forget_documents(&self) {
        self.sync.documents.reset();
    }

    /// Sends a worker a message.
    pub fn send_to_worker(&self, worker: usize, message: ToWorker) {
        if let Some(worker) = self.workers.get(worker) {
            // A worker ends only after the shutdown.
            let _ = worker.inbox.send(message);
        }
    }

    #[doc(hidden)]
    pub fn tell(&self, worker: usize, message: ToWorker) {
        self.send_to_worker(worker, message);
    }

    /// Sends an event to the replica core of every worker.
    pub(crate) fn send_to_workers(&self, event: &Event) {
        (0..self.workers()).for_each(|worker| self.send_to_worker(worker, ToWorker::Event(event.clone())));
    }

    /// Records whether a worker's disk backlog is over the limit.
    pub(crate) fn set_busy(&self, worker: usize, is_busy: bool) {
        if let Some(worker) = self.workers.get(worker) {
            worker.is_busy.store(is_busy, Ordering::Relaxed);
        }
    }

    /// Returns whether any worker's disk backlog is over the limit.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.workers.iter().any(|worker| worker.is_busy.load(Ordering::Relaxed))
    }

    /// Returns whether clients from this address are refused. Without a password or `--unprotected`, only loopback is
    /// allowed.
    #[must_use]
    pub fn is_closed_to(&self, from: IpAddr) -> bool {
        !from.to_canonical().is_loopback() && self.is_local_only()
    }

    /// Returns whether only clients on this machine are served.
    pub(crate) fn is_local_only(&self) -> bool {
        self.acl.is_open() && !self.options.unprotected && self.options.protected_mode != Some(false)
    }

    /// Milliseconds since the start.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Publishes to the subscribers of all nodes. Returns the number of receivers at this node.
    pub(crate) fn publish_everywhere(&self, topic: Topic, channel: &[u8], message: &[u8]) -> usize {
        for other in self.view().alive.iter().filter(|other| **other != self.id) {
            self.peers.send(*other, &PeerFrame::Publish(topic, channel.to_vec(), message.to_vec()));
        }
        self.pubsub.publish(topic, channel, message)
    }

    /// Counts a merge, and sends its keyspace notifications.
    pub(crate) fn note_merge(&self, report: &MergeReport) {
        self.merges.fetch_add(1, Ordering::Relaxed);
        self.notifications.tell_merge(report, self);
    }
}
