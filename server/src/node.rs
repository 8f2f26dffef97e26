//! A node: what its threads share.

pub(crate) mod budget;
pub mod drain;
pub mod faults;
pub(crate) mod holdings;
pub mod mailbox;
mod notify;
pub(crate) mod publish;
pub(crate) mod ready;
pub(crate) mod tasks;

use std::fs::File;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Instant;

use replica::{
    Cluster, ClusterAction, Decisions, Event, Gossip, Incarnation, MergeReport, NodeId, PartitionId, Procedures,
    ReadBudget, View,
};
use tokio::sync::mpsc::UnboundedSender;

use crate::acl::Acl;
use crate::clients::Clients;
use crate::clients::blocked::WaitingClients;
use crate::clients::monitors::Monitors;
use crate::clients::notifications::Notifications;
use crate::clients::pause::Pause;
use crate::clients::pubsub::{PubSub, Topic};
use crate::clients::tracking::Tracking;
use crate::config::{Config, ServeOptions};
use crate::keyspace::buckets::Buckets;
use crate::keyspace::cursors::Cursors;
use crate::keyspace::functions::Functions;
use crate::keyspace::merge_report;
use crate::keyspace::scripts::Scripts;
use crate::keyspace::slots::Slots;
use crate::keyspace::stream::LastGiven;
use crate::keyspace::stream::progress::Searches;
use crate::keyspace::token::Seals;
use crate::net::tls::Certificates;
use crate::node::drain::Drain;
use crate::node::holdings::Holdings;
use crate::node::mailbox::ToWorker;
use crate::peer::{PeerFrame, Peers};
use crate::storage::disk::{self, Disk};
use crate::storage::engine::EngineError;
use crate::storage::identity::{self, DECISIONS, IDENTITY, Identity, MEMBERS};
use crate::storage::node_file::{NodeFile, NodeMetadata};
use crate::storage::scrub::Scrubs;
use crate::telemetry::latency::Latencies;
use crate::telemetry::slow_log::SlowLog;
use crate::telemetry::stats::Stats;

pub use crate::os::clock::{wall, wall_ms};

/// What the threads of a node share.
pub struct Node {
    /// Its id.
    pub id: NodeId,
    /// The flags it was started with.
    pub options: ServeOptions,
    /// What can be changed while it runs.
    pub config: Config,
    /// Who may do what.
    pub acl: Acl,
    /// Its disk.
    pub disk: Disk,
    /// What it shows clients and other nodes where TLS is spoken.
    pub certificates: Certificates,
    /// The links to other nodes.
    pub peers: Peers,
    /// What runs at the keys beside the server's own commands.
    pub application: Arc<dyn Procedures>,
    /// Who follows which channel.
    pub pubsub: PubSub,
    /// What is told of keys to whoever follows them.
    pub notifications: Arc<Notifications>,
    /// Who sees every command.
    pub monitors: Monitors,
    /// What keys with a common prefix ask for.
    pub buckets: Buckets,
    /// What clients call by name.
    pub functions: Functions,
    /// What the contexts are sealed with that clients carry.
    pub seals: Seals,
    /// In which slots keys are.
    pub slots: Slots,
    /// Does it join a cluster that it has never been a member of?
    pub(crate) joins_afresh: bool,
    /// Where the keys are that it brings there, if it brings some: all in one slot?
    pub(crate) brings_in_one_slot: Option<bool>,
    /// What it holds of late.
    pub(crate) holdings: Holdings,
    /// Who is connected.
    pub clients: Clients,
    /// Whether they wait.
    pub pause: Pause,
    /// Commands that took long.
    pub slow_log: SlowLog,
    /// Scripts clients have sent.
    pub scripts: Scripts,
    /// Told when the process is to end.
    pub stop: tokio::sync::Notify,
    /// How far that has come.
    pub drain: Drain,
    /// How long commands took.
    pub latencies: Latencies,
    /// What reads hold that wait for other nodes.
    pub scales: ReadBudget,
    /// The last id it has given to an entry of a stream.
    pub last_given: LastGiven,
    /// Where consumer groups have no late entries.
    pub(crate) searches: Searches,
    /// Where the pages of scans ended.
    pub cursors: Cursors,
    /// Who waits for which keys.
    pub waiting_clients: WaitingClients,
    /// Who is told which of the keys read are void.
    pub tracking: Tracking,
    /// When it started.
    pub started: Instant,
    /// Where HTTP is spoken, if it is.
    pub http_address: Option<SocketAddr>,
    /// Where clients come by TLS, if they can.
    pub tls_address: Option<SocketAddr>,
    /// Where HTTP is spoken by TLS, if it is.
    pub https_address: Option<SocketAddr>,
    /// The number of the next connection.
    pub next_client: AtomicU64,
    /// What it has done so far.
    pub stats: Stats,
    /// Merges here that changed something.
    pub merges: AtomicU64,
    pub(crate) incarnation: AtomicU32,
    pub(crate) cluster: Mutex<Cluster>,
    pub(crate) view: RwLock<Arc<View>>,
    /// Are there partitions of which no owner answers?
    pub(crate) has_orphans: AtomicBool,
    pub(crate) inboxes: Vec<UnboundedSender<ToWorker>>,
    /// Per worker, whether too much waits for its disk.
    pub(crate) busy: Vec<AtomicBool>,
    pub(crate) scrubs: Scrubs,
    pub(crate) tasks: tasks::Tasks,
    pub(crate) node_file: Option<NodeFile>,
    pub(crate) _lock: Option<File>,
}

/// A started node: it runs until the process ends.
pub struct Running {
    /// The node.
    pub node: Arc<Node>,
    /// Where clients reach it.
    pub client_address: SocketAddr,
}

impl Node {
    /// How many workers it has.
    #[must_use]
    pub fn workers(&self) -> usize {
        self.inboxes.len()
    }

    /// The incarnation it mints under.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        Incarnation(self.incarnation.load(Ordering::SeqCst))
    }

    /// The current picture of the cluster.
    #[must_use]
    pub fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Does an owner of the partition answer?
    #[must_use]
    pub fn sees_owner(&self, partition: PartitionId) -> bool {
        !self.has_orphans.load(Ordering::Relaxed) || self.view().coordinator(partition).is_some()
    }

    /// May something have to be asked before a command that decides by what is there?
    #[must_use]
    pub fn asks_first(&self) -> bool {
        self.config.conditional_quorum.get() > 0 || self.has_orphans.load(Ordering::Relaxed)
    }

    /// Sends a worker a message.
    pub fn tell(&self, worker: usize, message: ToWorker) {
        if let Some(inbox) = self.inboxes.get(worker) {
            // A worker ends only with the process.
            let _ = inbox.send(message);
        }
    }

    /// Tells the replica cores of all workers.
    pub(crate) fn tell_all(&self, event: &Event) {
        (0..self.workers()).for_each(|worker| self.tell(worker, ToWorker::Event(event.clone())));
    }

    /// Too much waits for a worker's disk, or does not any more.
    pub(crate) fn set_busy(&self, worker: usize, is_busy: bool) {
        if let Some(busy) = self.busy.get(worker) {
            busy.store(is_busy, Ordering::Relaxed);
        }
    }

    /// Does too much wait for some worker's disk?
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.busy.iter().any(|busy| busy.load(Ordering::Relaxed))
    }

    /// May nobody from there ask? Without a password only this machine may, unless the operator has said otherwise.
    #[must_use]
    pub fn is_closed_to(&self, from: IpAddr) -> bool {
        self.acl.is_open() && !self.options.unprotected && !from.to_canonical().is_loopback()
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
        // Carried out under the lock, so that pictures reach every worker in one order.
        for action in actions {
            match action {
                // What it has told them stays true.
                ClusterAction::Send(_, Gossip::Beat { hears_you: true, .. }) if self.drain.is_leaving() => {}
                ClusterAction::Send(to, gossip) => self.peers.send(to, &PeerFrame::Gossip(gossip)),
                ClusterAction::Connect(node, address) => self.peers.connect(node, address, self.now_ms()),
                ClusterAction::View(view) => self.publish_view(view, cluster.decisions()),
                ClusterAction::Reincarnate(incarnation) => self.reincarnate(Some(incarnation)),
                ClusterAction::SharedOut(plan) => tracing::info!(
                    "placement is automatic: a layout is committed in which each of {} members owns up to {} partitions",
                    plan.load.len(),
                    plan.load.values().map(|(_, owned)| *owned).max().unwrap_or(0),
                ),
                ClusterAction::Doubted { by, replaced } => {
                    let view = cluster.view();
                    self.peers.note_usurper(&view.name(by), &view.name(replaced));
                }
                ClusterAction::Decided(decisions) => {
                    if !self.is_yet_to_join() {
                        self.disk.put(DECISIONS, identity::encode(decisions.as_ref()));
                    }
                    self.buckets.live_by(&decisions);
                    self.functions.live_by(&decisions);
                    self.seals.live_by(&decisions);
                    if self.slots.live_by(&decisions)
                        && let Some(Err(why)) = self.node_file.as_ref().map(NodeFile::keep_one_slot)
                    {
                        disk::stop(&EngineError::from(why));
                    }
                }
            }
        }
    }

    /// Looks at the membership machine.
    pub(crate) fn cluster<T>(&self, look: impl FnOnce(&Cluster) -> T) -> T {
        look(&self.cluster.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Has it yet to find the cluster that it is to join? Until then it stays on disk what it was: whoever gives the place
    /// of nobody starts it as before.
    pub(crate) fn is_yet_to_join(&self) -> bool {
        self.view().members.are_yet_to_join()
    }

    /// Returns when the member list, with the layouts in it, is on disk.
    pub(crate) fn keep_members(&self) {
        if self.is_yet_to_join() {
            return;
        }
        // Under the lock: an older list must not come after a newer one.
        self.cluster(|cluster| self.disk.put_and_wait(MEMBERS, identity::encode(&cluster.view().members)));
        let members = self.view().members.clone();
        self.save_metadata(|plate| plate.members = Some(members));
    }

    /// Returns when what the cluster has decided is on disk.
    pub(crate) fn keep_decisions(&self) {
        if self.is_yet_to_join() {
            return;
        }
        // Under the lock: an older one must not come after a newer one.
        self.cluster(|cluster| self.disk.put_and_wait(DECISIONS, identity::encode(cluster.decisions())));
    }

    /// Changes what stands about the node outside its records; it is on disk when this returns.
    pub(crate) fn save_metadata(&self, how: impl FnOnce(&mut NodeMetadata)) {
        let kept = self.node_file.as_ref().map_or(Ok(()), |node_file| node_file.change(how));
        if let Err(why) = kept {
            disk::stop(&EngineError::from(why));
        }
    }

    /// Makes command handlers see this view of the cluster, and gives the previous one. Workers are not told, so only a
    /// simulator that runs its own replica cores has a use for it.
    #[doc(hidden)]
    pub fn assume_view(&self, view: Arc<View>) -> Arc<View> {
        let has_orphans = PartitionId::all().any(|partition| view.coordinator(partition).is_none());
        self.has_orphans.store(has_orphans, Ordering::Relaxed);
        std::mem::replace(&mut *self.view.write().unwrap_or_else(PoisonError::into_inner), view)
    }

    fn publish_view(&self, view: Arc<View>, decisions: &Decisions) {
        let before = self.assume_view(Arc::clone(&view));
        if before.members != view.members && !self.is_yet_to_join() {
            if before.members.are_yet_to_join() {
                // What the node decided while it was alone must not come to the others with its next start.
                self.disk.put(DECISIONS, identity::encode(decisions));
            }
            self.disk.put(MEMBERS, identity::encode(&view.members));
        }
        self.tell_who_answers(&before, &view);
        self.tracking.own_others(self.id, &before, &view);
        self.tell_all(&Event::View(view));
    }

    fn tell_who_answers(&self, before: &View, now: &View) {
        for (other, _) in now.members.current().filter(|(other, _)| **other != self.id) {
            match (before.alive.contains(other), now.alive.contains(other)) {
                (true, false) => tracing::warn!("{} does not answer any more", now.name(*other)),
                (false, true) => tracing::info!("{} answers", now.name(*other)),
                _ => {}
            }
        }
    }

    /// Takes a later incarnation, puts it on disk, and has every worker mint under it: the one that the member list
    /// says, if it says one.
    pub(crate) fn reincarnate(&self, listed: Option<Incarnation>) {
        let next = Identity { node: self.id, incarnation: self.incarnation() }.next();
        let incarnation = listed.filter(|listed| *listed > self.incarnation()).unwrap_or(next.incarnation);
        tracing::warn!(
            "this run of the node ends, as others know more of it than its own disk, or it has written so much: it goes on as incarnation {}",
            incarnation.0
        );
        let next = Identity { incarnation, ..next };
        self.save_metadata(|plate| plate.identity = next);
        self.disk.put_and_wait(IDENTITY, identity::encode(&next));
        self.incarnation.store(incarnation.0, Ordering::SeqCst);
        for worker in 0..self.workers() {
            self.tell(worker, ToWorker::Reincarnate(incarnation));
        }
    }

    /// Tells subscribers on all nodes; says how many this one has.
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
            let channel = [merge_report::CHANNEL, b":", &report.note.key].concat();
            self.pubsub.publish(Topic::Channel, &channel, payload.as_bytes());
        }
    }
}
