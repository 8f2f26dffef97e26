//! The state that a node's threads share.

pub(crate) mod budget;
pub(crate) mod cross_slot;
pub mod drain;
pub mod faults;
pub(crate) mod holdings;
pub mod mailbox;
pub(crate) mod memory;
mod notify;
pub(crate) mod publish;
pub(crate) mod ready;
pub(crate) mod rooms;
pub(crate) mod tasks;
pub(crate) mod zones;

use std::fs::File;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Instant;

use replica::{
    Cluster, ClusterAction, Decisions, Event, Failure, Gossip, Incarnation, Keys, MergeReport, Namespace, NodeId,
    PartitionId, Procedures, ReadBudget, View,
};
use tokio::sync::mpsc::UnboundedSender;

use crate::acl::Acl;
use crate::acl::tokens::Verifier;
use crate::clients::Clients;
use crate::clients::blocked::WaitingClients;
use crate::clients::monitors::Monitors;
use crate::clients::notifications::Notifications;
use crate::clients::pause::Pause;
use crate::clients::pubsub::{PubSub, Topic};
use crate::clients::rooms::Rooms;
use crate::clients::tracking::Tracking;
use crate::config::{Config, ServeOptions};
use crate::keyspace::buckets::Buckets;
use crate::keyspace::cursors::Cursors;
use crate::keyspace::document::{Documents, OpenDocument};
use crate::keyspace::functions::Functions;
use crate::keyspace::merge_report;
use crate::keyspace::scripts::Scripts;
use crate::keyspace::slots::Slots;
use crate::keyspace::stream::LastGiven;
use crate::keyspace::stream::progress::SearchCache;
use crate::keyspace::token::Seals;
use crate::net::tls::Certificates;
use crate::node::cross_slot::CrossSlotUse;
use crate::node::drain::Drain;
use crate::node::holdings::PartitionChanges;
use crate::node::mailbox::ToWorker;
use crate::node::memory::Memory;
use crate::peer::{PeerFrame, Peers};
use crate::storage::compaction::LiveBytes;
use crate::storage::disk::{self, Disk};
use crate::storage::engine::EngineError;
use crate::storage::identity::{self, DECISIONS, IDENTITY, Identity, MEMBERS};
use crate::storage::losses::Losses;
use crate::storage::node_file::{NodeFile, NodeMetadata};
use crate::storage::scrub::Scrubs;
use crate::telemetry::devices::DeviceStats;
use crate::telemetry::latency::Latencies;
use crate::telemetry::slow_log::SlowLog;
use crate::telemetry::stats::Stats;

pub use crate::os::clock::{wall, wall_ms};

/// The state that a node's threads share.
pub struct Node {
    /// Its id.
    pub id: NodeId,
    /// The flags it was started with.
    pub options: ServeOptions,
    /// The settings that can change at run time.
    pub config: Config,
    /// Users and permissions.
    pub acl: Acl,
    /// Its disk.
    pub disk: Disk,
    /// The TLS certificates for clients and peers.
    pub certificates: Certificates,
    /// The links to other nodes.
    pub peers: Peers,
    /// The embedding application's procedures, which run at a key's coordinator.
    pub application: Arc<dyn Procedures>,
    /// Pub/sub subscriptions.
    pub pubsub: PubSub,
    /// The enabled keyspace notifications.
    pub notifications: Arc<Notifications>,
    /// Clients that run `MONITOR`.
    pub monitors: Monitors,
    /// Default request options by key prefix.
    pub buckets: Buckets,
    /// Function libraries.
    pub functions: Functions,
    /// The keys that seal context tokens.
    pub seals: Seals,
    /// The mapping of keys to slots.
    pub slots: Slots,
    /// Whether it is joining a cluster for the first time.
    pub(crate) is_first_join: bool,
    /// If it brings keys into that cluster, whether they are in one slot.
    pub(crate) brought_keys_in_one_slot: Option<bool>,
    /// Whether it had one-slot buckets before it joined.
    pub(crate) had_slot_buckets: bool,
    /// Changes to its partitions that are not yet announced.
    pub(crate) partition_changes: PartitionChanges,
    /// Connected clients.
    pub clients: Clients,
    /// The state of `CLIENT PAUSE`.
    pub pause: Pause,
    /// The slow log.
    pub slow_log: SlowLog,
    /// The script cache.
    pub scripts: Scripts,
    /// Notified to shut the node down.
    pub stop: tokio::sync::Notify,
    /// The progress of the shutdown.
    pub drain: Drain,
    /// Command latencies.
    pub latencies: Latencies,
    /// The memory held by reads that wait for other nodes.
    pub read_budget: ReadBudget,
    /// A second handle to `read_budget`, under its released name.
    #[doc(hidden)]
    pub scales: ReadBudget,
    /// The last stream entry id that it issued.
    pub last_given: LastGiven,
    /// Consumer groups that are known to have no late entries.
    pub(crate) searches: SearchCache,
    /// Scan cursors.
    pub cursors: Cursors,
    /// Blocked clients.
    pub waiting_clients: WaitingClients,
    /// The table for client-side caching.
    pub tracking: Tracking,
    /// The start time.
    pub started: Instant,
    /// The HTTP address, if any.
    pub http_address: Option<SocketAddr>,
    /// The address for TLS clients, if any.
    pub tls_address: Option<SocketAddr>,
    /// The HTTPS address, if any.
    pub https_address: Option<SocketAddr>,
    /// The next client id.
    pub next_client: AtomicU64,
    /// The counters of `INFO`.
    pub stats: Stats,
    /// The number of merges at this node that changed something.
    pub merges: AtomicU64,
    pub(crate) incarnation: AtomicU32,
    pub(crate) cluster: Mutex<Cluster>,
    pub(crate) view: RwLock<Arc<View>>,
    /// Whether some partition has no reachable owner.
    pub(crate) has_orphan_partitions: AtomicBool,
    /// Whether it is the only member of its cluster.
    pub(crate) is_standalone: AtomicBool,
    /// Whether another member has been reachable since the start.
    pub(crate) has_met_member: AtomicBool,
    pub(crate) documents: Documents,
    pub(crate) rooms: Rooms,
    pub(crate) tokens: Verifier,
    pub(crate) devices: DeviceStats,
    pub(crate) zone_lags: zones::ZoneLags,
    pub(crate) cross_slot: CrossSlotUse,
    pub(crate) memory: Memory,
    pub(crate) inboxes: Vec<UnboundedSender<ToWorker>>,
    /// Per worker, whether its disk backlog is over the limit.
    pub(crate) is_worker_busy: Vec<AtomicBool>,
    pub(crate) scrubs: Scrubs,
    pub(crate) live_bytes: LiveBytes,
    pub(crate) tasks: tasks::Tasks,
    pub(crate) node_file: Option<NodeFile>,
    pub(crate) losses: Losses,
    pub(crate) _lock: Option<File>,
}

/// A started node. It runs until the process exits.
pub struct Running {
    /// The node.
    pub node: Arc<Node>,
    /// The address at which it accepts clients.
    pub client_address: SocketAddr,
}

impl Node {
    /// Returns the number of workers.
    #[must_use]
    pub fn workers(&self) -> usize {
        self.inboxes.len()
    }

    /// The incarnation it mints under.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        Incarnation(self.incarnation.load(Ordering::SeqCst))
    }

    /// Returns the current view of the cluster.
    #[must_use]
    pub fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the address that this node advertises to its peers.
    pub(crate) fn peer_address(&self) -> SocketAddr {
        self.view().members.nodes.get(&self.id).map_or(self.options.listen, |own| own.peer_address)
    }

    /// Returns whether an owner of the partition is reachable.
    #[must_use]
    pub fn sees_owner(&self, partition: PartitionId) -> bool {
        !self.has_orphan_partitions.load(Ordering::Relaxed) || self.view().coordinator(partition).is_some()
    }

    /// Returns whether this is the only node, on which a command, script or transaction can use keys of any slots.
    #[must_use]
    pub fn is_standalone(&self) -> bool {
        self.is_standalone.load(Ordering::Relaxed)
    }

    /// Fails unless every node has a capability. `lack` says what a release without it is like.
    pub(crate) fn require(&self, wanted: replica::Capabilities, lack: &str) -> Result<(), crate::resp::Reply> {
        let refused = || format!("ERR a node of this cluster runs an earlier release that {lack}: upgrade it first");
        self.peers.all_have(wanted).then_some(()).ok_or_else(|| crate::resp::Reply::error(refused()))
    }

    /// Returns whether a conditional command may have to read from other nodes first.
    #[must_use]
    pub fn asks_first(&self) -> bool {
        self.config.conditional_quorum.get() > 0 || self.has_orphan_partitions.load(Ordering::Relaxed)
    }

    /// Opens the document of a key, which may not exist.
    pub(crate) fn document<'a>(&'a self, key: &'a [u8], keys: &Keys<'_, '_>) -> Result<OpenDocument<'a>, Failure> {
        self.documents.open(key, keys, &self.view(), &self.config)
    }

    /// Sends a worker a message.
    pub fn send_to_worker(&self, worker: usize, message: ToWorker) {
        if let Some(inbox) = self.inboxes.get(worker) {
            // A worker exits only with the process.
            let _ = inbox.send(message);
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
        if let Some(busy) = self.is_worker_busy.get(worker) {
            busy.store(is_busy, Ordering::Relaxed);
        }
    }

    /// Returns whether any worker's disk backlog is over the limit.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.is_worker_busy.iter().any(|busy| busy.load(Ordering::Relaxed))
    }

    /// Returns whether clients from this address are refused. Without a password or `--unprotected`, only loopback is
    /// allowed.
    #[must_use]
    pub fn is_closed_to(&self, from: IpAddr) -> bool {
        let is_protected = !self.options.unprotected && self.options.protected_mode != Some(false);
        self.acl.is_open() && is_protected && !from.to_canonical().is_loopback()
    }

    /// Milliseconds since the start.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    pub(crate) fn with_cluster(self: &Arc<Self>, work: impl FnOnce(&mut Cluster, u64, &mut Vec<ClusterAction>)) {
        let mut cluster = self.cluster.lock().unwrap_or_else(PoisonError::into_inner);
        let mut actions = Vec::new();
        work(&mut cluster, self.now_ms(), &mut actions);
        // Executed under the lock, so that every worker receives views in the same order.
        for action in actions {
            match action {
                // Do not undo the notice that this node is leaving.
                ClusterAction::Send(_, Gossip::Beat { hears_you: true, .. } | Gossip::Echo { .. })
                    if self.drain.is_leaving() => {}
                ClusterAction::Send(to, gossip) => self.peers.send(to, &PeerFrame::Gossip(gossip)),
                ClusterAction::Connect(node, address) => self.peers.connect(node, address, self.now_ms()),
                ClusterAction::View(view) => {
                    self.peers.classify(&cluster);
                    self.publish_view(view, cluster.decisions());
                }
                ClusterAction::Reincarnate(incarnation) => self.reincarnate(Some(incarnation)),
                ClusterAction::SharedOut(plan) => tracing::info!(
                    "placement is automatic: committed a layout in which each of {} members owns up to {} partitions",
                    plan.load.len(),
                    plan.load.values().map(|(_, owned)| *owned).max().unwrap_or(0),
                ),
                ClusterAction::Doubted { by, replaced } => {
                    let view = cluster.view();
                    self.peers.warn_of_false_replacement(&view.name(by), &view.name(replaced));
                }
                ClusterAction::Decided(decisions) => {
                    if !self.is_yet_to_join() {
                        self.disk.put(DECISIONS, identity::encode(decisions.as_ref()));
                    }
                    self.buckets.apply(&decisions);
                    self.functions.apply(&decisions);
                    self.seals.apply(&decisions);
                    self.cross_slot.apply(&decisions);
                    if self.slots.apply(&decisions)
                        && let Some(Err(why)) = self.node_file.as_ref().map(NodeFile::keep_one_slot)
                    {
                        disk::exit_on_failure(&EngineError::from(why));
                    }
                }
            }
        }
    }

    /// Reads the membership state machine.
    pub(crate) fn cluster<T>(&self, read: impl FnOnce(&Cluster) -> T) -> T {
        read(&self.cluster.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns whether the node has yet to find the cluster that it is joining. Until then its state on disk is
    /// unchanged, so that a wrong `--join` address does no harm.
    pub(crate) fn is_yet_to_join(&self) -> bool {
        self.view().members.are_yet_to_join()
    }

    /// Writes the member list, with its layouts, and waits until it is on disk.
    pub(crate) fn save_members(&self) {
        if self.is_yet_to_join() {
            return;
        }
        // Under the lock: an older list must not come after a newer one.
        self.cluster(|cluster| self.disk.put_and_wait(MEMBERS, identity::encode(&cluster.view().members)));
        let members = self.view().members.clone();
        self.save_metadata(|metadata| metadata.members = Some(members));
    }

    /// Writes the cluster metadata and waits until it is on disk.
    pub(crate) fn save_decisions(&self) {
        if self.is_yet_to_join() {
            return;
        }
        // Under the lock: an older one must not come after a newer one.
        self.cluster(|cluster| self.disk.put_and_wait(DECISIONS, identity::encode(cluster.decisions())));
    }

    /// Changes the node file and waits until it is on disk.
    pub(crate) fn save_metadata(&self, change: impl FnOnce(&mut NodeMetadata)) {
        let saved = self.node_file.as_ref().map_or(Ok(()), |node_file| node_file.change(change));
        if let Err(why) = saved {
            disk::exit_on_failure(&EngineError::from(why));
        }
    }

    /// Makes command handlers see this view of the cluster, and gives the previous one. Workers are not told, so only a
    /// simulator that runs its own replica cores has a use for it.
    #[doc(hidden)]
    pub fn assume_view(&self, view: Arc<View>) -> Arc<View> {
        let has_orphans = PartitionId::all().any(|partition| view.coordinator(partition).is_none());
        self.has_orphan_partitions.store(has_orphans, Ordering::Relaxed);
        self.is_standalone.store(view.is_alone(), Ordering::Relaxed);
        std::mem::replace(&mut *self.view.write().unwrap_or_else(PoisonError::into_inner), view)
    }

    fn publish_view(&self, view: Arc<View>, decisions: &Decisions) {
        let before = self.assume_view(Arc::clone(&view));
        if before.members != view.members && !self.is_yet_to_join() {
            if before.members.are_yet_to_join() {
                // Metadata from when the node was alone must not reach the others at its next start.
                self.disk.put(DECISIONS, identity::encode(decisions));
            }
            self.disk.put(MEMBERS, identity::encode(&view.members));
        }
        if before.is_alone() && !view.is_alone() {
            self.warn_of_cross_slot_use();
        }
        self.has_met_member.fetch_or(view.alive.len() > 1, Ordering::Relaxed);
        self.log_reachability(&before, &view);
        self.rooms.note_new_view();
        self.tracking.handle_view_change(self.id, &before, &view);
        self.send_to_workers(&Event::View(view));
    }

    fn log_reachability(&self, before: &View, now: &View) {
        for (other, _) in now.members.current().filter(|(other, _)| **other != self.id) {
            match (before.alive.contains(other), now.alive.contains(other)) {
                (true, false) => tracing::warn!("{} is unreachable", now.name(*other)),
                (false, true) => tracing::info!("{} is reachable", now.name(*other)),
                _ => {}
            }
        }
    }

    /// Starts a later incarnation, saves it, and has every worker mint under it. Uses the member list's incarnation if
    /// that is later.
    pub(crate) fn reincarnate(&self, listed: Option<Incarnation>) {
        let next = Identity { node: self.id, incarnation: self.incarnation() }.next();
        let incarnation = listed.filter(|listed| *listed > self.incarnation()).unwrap_or(next.incarnation);
        tracing::warn!(
            "starting incarnation {}: peers hold writes from this node that its disk lacks, or its dot counter reached the rollover limit",
            incarnation.0
        );
        let next = Identity { incarnation, ..next };
        self.save_metadata(|metadata| metadata.identity = next);
        self.disk.put_and_wait(IDENTITY, identity::encode(&next));
        self.incarnation.store(incarnation.0, Ordering::SeqCst);
        for worker in 0..self.workers() {
            self.send_to_worker(worker, ToWorker::Reincarnate(incarnation));
        }
    }

    /// Publishes to the subscribers of all nodes. Returns the number of receivers at this node.
    pub(crate) fn publish_everywhere(&self, topic: Topic, channel: &[u8], message: &[u8]) -> usize {
        for other in self.view().alive.iter().filter(|other| **other != self.id) {
            self.peers.send(*other, &PeerFrame::Publish(topic, channel.to_vec(), message.to_vec()));
        }
        self.pubsub.publish(topic, channel, message)
    }

    pub(crate) fn publish_merge(&self, report: &MergeReport) {
        self.merges.fetch_add(1, Ordering::Relaxed);
        self.notifications.tell_merge(report, self);
        if !self.pubsub.is_idle() {
            let payload = merge_report::describe(report, &self.view());
            self.pubsub.publish(Topic::Channel, merge_report::CHANNEL, payload.as_bytes());
            let channel = [merge_report::CHANNEL, b":", Namespace::split(&report.note.key).1].concat();
            self.pubsub.publish(Topic::Channel, &channel, payload.as_bytes());
        }
    }
}
