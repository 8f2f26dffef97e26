//! The node's place in its cluster: executes the actions of the membership state machine, and publishes its views.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use replica::{Actor, Cluster, ClusterAction, Decisions, Event, Gossip, Incarnation, PartitionId, Undecided, View};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::cluster::bootstrap::Bootstrap;
use crate::cluster::holdings::PartitionChanges;
use crate::cluster::losses::Contacts;
use crate::cluster::mailbox::ToWorker;
use crate::cluster::metadata_lock::MetadataLock;
use crate::cluster::peer::PeerFrame;
use crate::cluster::zones::ZoneLags;
use crate::cluster::{ClusterState, conditions};
use crate::storage::disk;
use crate::storage::engine::EngineError;
use crate::storage::identity::{self, DECISIONS, IDENTITY, Identity, MEMBERS};
use crate::storage::node_file::NodeMetadata;

/// The name in the cluster metadata of a cluster whose HyperLogLogs have had Redis' hash function from its start.
pub(crate) const REDIS_SKETCHES: &[u8] = b"redis-sketches";

/// A name in the cluster metadata, with its new value or `None` to delete it.
pub(crate) type MetadataEntry = (Vec<u8>, Option<Vec<u8>>);

/// The membership state machine, and copies of its state that commands read without its lock.
pub(crate) struct Membership {
    cluster: Mutex<Cluster>,
    view: RwLock<Arc<View>>,
    /// Signals each new view.
    pub(crate) views: watch::Sender<()>,
    incarnation: AtomicU32,
    /// Whether some partition has no reachable owner.
    pub(crate) has_orphan_partitions: AtomicBool,
    /// See [`ClusterState::can_propose`].
    pub(super) can_propose: AtomicBool,
    /// Whether it is the only member of its cluster.
    is_standalone: AtomicBool,
    /// Whether another member has been reachable since the start.
    pub(crate) has_met_member: AtomicBool,
    has_only_redis_sketches: AtomicBool,
    /// The revision of the cluster's users that are in force.
    pub(crate) users_revision: AtomicU64,
    /// Changes to its partitions that are not yet announced.
    pub(crate) partition_changes: PartitionChanges,
    pub(crate) zone_lags: ZoneLags,
    pub(crate) join: Join,
    /// When it last told a node with a better claim to found the cluster that it has none.
    pub(crate) deferred_at: Mutex<Option<Instant>>,
    pub(crate) bootstrap: Bootstrap,
    pub(super) metadata_lock: MetadataLock,
    pub(crate) contacts: Contacts,
    /// Set once the node has the cluster's users and settings, and accepts clients.
    pub(crate) has_started: watch::Sender<bool>,
}

/// The state with which a node comes to a cluster.
pub(crate) struct Join {
    /// Whether it is joining a cluster for the first time.
    pub(crate) is_first: bool,
    /// If it brings keys into that cluster, whether they are in one slot.
    pub(crate) brought_keys_in_one_slot: Option<bool>,
    /// Whether it had one-slot buckets, or had moved keys, before it joined.
    pub(crate) had_slot_rules: bool,
}

impl Membership {
    pub(crate) fn new(cluster: Cluster, incarnation: Incarnation, join: Join) -> Self {
        Self {
            view: RwLock::new(Arc::clone(cluster.view())),
            views: watch::Sender::default(),
            cluster: Mutex::new(cluster),
            incarnation: AtomicU32::new(incarnation.0),
            has_orphan_partitions: AtomicBool::new(false),
            can_propose: AtomicBool::new(false),
            is_standalone: AtomicBool::new(false),
            has_met_member: AtomicBool::new(false),
            has_only_redis_sketches: AtomicBool::new(false),
            users_revision: AtomicU64::new(0),
            partition_changes: PartitionChanges::default(),
            zone_lags: ZoneLags::default(),
            join,
            deferred_at: Mutex::new(None),
            bootstrap: Bootstrap::default(),
            metadata_lock: MetadataLock::default(),
            contacts: Contacts::default(),
            has_started: watch::Sender::new(false),
        }
    }
}

impl ClusterState {
    /// The incarnation it mints under.
    #[must_use]
    pub(crate) fn incarnation(&self) -> Incarnation {
        Incarnation(self.membership.incarnation.load(Ordering::SeqCst))
    }

    /// Returns the current view of the cluster.
    #[must_use]
    pub(crate) fn view(&self) -> Arc<View> {
        Arc::clone(&self.membership.view.read())
    }

    /// Returns the address that this node advertises to its peers.
    pub(crate) fn peer_address(&self) -> SocketAddr {
        self.view().members.nodes.get(&self.id).map_or(self.options.listen, |own| own.peer_address)
    }

    /// Returns whether the node accepts clients.
    pub(crate) fn has_started(&self) -> bool {
        *self.membership.has_started.borrow()
    }

    /// Returns whether an owner of the partition is reachable.
    #[must_use]
    pub(crate) fn sees_owner(&self, partition: PartitionId) -> bool {
        !self.membership.has_orphan_partitions.load(Ordering::Relaxed) || self.view().coordinator(partition).is_some()
    }

    /// Returns whether this is the only node, on which a command, script or transaction can use keys of any slots.
    #[must_use]
    pub(crate) fn is_standalone(&self) -> bool {
        self.membership.is_standalone.load(Ordering::Relaxed)
    }

    pub(crate) fn with_cluster(&self, work: impl FnOnce(&mut Cluster, u64, &mut Vec<ClusterAction>)) {
        let mut cluster = self.membership.cluster.lock();
        let mut actions = Vec::new();
        work(&mut cluster, self.now_ms(), &mut actions);
        // Executed under the lock, so that every worker receives views in the same order.
        while !actions.is_empty() {
            let has_new_metadata = actions.iter().any(|action| matches!(action, ClusterAction::Decided(_)));
            self.execute_cluster_actions(std::mem::take(&mut actions), &cluster);
            if has_new_metadata {
                self.handle().after_decisions(&mut cluster, &mut actions);
            }
        }
        self.activity.schedule_changed.notify_one();
    }

    fn execute_cluster_actions(&self, actions: Vec<ClusterAction>, cluster: &Cluster) {
        for action in actions {
            match action {
                // Do not undo the notice that this node is leaving.
                ClusterAction::Send(
                    _,
                    Gossip::Beat { hears_you: true, .. } | Gossip::Echo { .. } | Gossip::Probe(_),
                ) if self.drain.is_leaving() => {}
                ClusterAction::Send(to, gossip) => self.peers.send(to, &PeerFrame::Gossip(gossip)),
                ClusterAction::Connect(node, address) => self.peers.connect(node, address, self.now_ms()),
                ClusterAction::View(view) => {
                    self.peers.classify(cluster);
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
                ClusterAction::Decided(decisions) => self.apply_decisions(&decisions),
            }
        }
    }

    /// Sets or deletes the entries of the cluster metadata that `edit` returns: all of them, or none. On return they are on this
    /// node's disk, and on their way to every reachable node.
    pub(crate) fn decide_all<E: From<Undecided>>(
        &self,
        edit: impl FnOnce(&Decisions) -> Result<Vec<MetadataEntry>, E>,
    ) -> Result<(), E> {
        let decide = |cluster: &mut Cluster, out: &mut Vec<ClusterAction>| {
            let entries = edit(cluster.decisions())?;
            let mut trial = cluster.decisions().clone();
            for (name, value) in &entries {
                trial.decide(self.actor(), name, value.as_deref())?;
            }
            for (name, value) in &entries {
                // Each write emits the whole metadata, so only the last is needed.
                out.clear();
                cluster.decide(name, value.as_deref(), out)?;
            }
            Ok(())
        };
        let mut outcome: Result<(), E> = Ok(());
        self.with_cluster(|cluster, _, out| outcome = decide(cluster, out));
        outcome?;
        self.save_decisions();
        Ok(())
    }

    pub(crate) fn actor(&self) -> Actor {
        Actor { node: self.id, incarnation: self.incarnation() }
    }

    /// Stores new cluster metadata, and applies it to everything that it configures.
    fn apply_decisions(&self, decisions: &Decisions) {
        if !self.is_yet_to_join() {
            self.disk.put(DECISIONS, identity::encode(decisions));
        }
        self.handle().on_decisions(decisions);
        let has_mark = decisions.of(REDIS_SKETCHES).next().is_some();
        self.membership.has_only_redis_sketches.store(has_mark, Ordering::Relaxed);
    }

    /// Returns whether a release whose HyperLogLogs have another hash function has created the cluster.
    pub(crate) fn predates_redis_sketches(&self) -> bool {
        !self.membership.has_only_redis_sketches.load(Ordering::Relaxed)
    }

    /// Reads the membership state machine.
    pub(crate) fn cluster<T>(&self, read: impl FnOnce(&Cluster) -> T) -> T {
        read(&self.membership.cluster.lock())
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
        let saved = self.storage.node_file.as_ref().map_or(Ok(()), |node_file| node_file.change(change));
        if let Err(why) = saved {
            disk::exit_on_failure(&EngineError::from(why));
        }
    }

    /// Makes command handlers see this view of the cluster, and gives the previous one. Workers are not told, so only a
    /// simulator that runs its own replica cores has a use for it.
    #[doc(hidden)]
    pub fn assume_view(&self, view: Arc<View>) -> Arc<View> {
        let has_orphans = PartitionId::all().any(|partition| view.coordinator(partition).is_none());
        self.membership.has_orphan_partitions.store(has_orphans, Ordering::Relaxed);
        self.membership.is_standalone.store(view.is_alone(), Ordering::Relaxed);
        std::mem::replace(&mut *self.membership.view.write(), view)
    }

    fn publish_view(&self, view: Arc<View>, decisions: &Decisions) {
        let before = self.assume_view(Arc::clone(&view));
        self.note_whether_all_propose(&view, decisions);
        self.membership.views.send_replace(());
        conditions::log_changes(&before, &view);
        if view.differs_only_in_conditions(&before) {
            if PartitionId::all().any(|partition| view.coordinator(partition) != before.coordinator(partition)) {
                self.handle().on_new_coordinators();
            }
            return self.send_to_workers(&Event::View(view));
        }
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
        self.membership.has_met_member.fetch_or(view.alive.len() > 1, Ordering::Relaxed);
        self.report_reachability(&before, &view);
        self.membership.bootstrap.note_view(&view);
        self.apply_slots(decisions);
        self.handle().on_view(&before, &view, decisions);
        self.send_to_workers(&Event::View(view));
        self.handle().on_new_coordinators();
    }

    fn report_reachability(&self, before: &View, now: &View) {
        for (other, _) in now.members.current().filter(|(other, _)| **other != self.id) {
            match (before.alive.contains(other), now.alive.contains(other)) {
                (true, false) => tracing::warn!("{} is unreachable", now.name(*other)),
                (false, true) => tracing::info!("{} is reachable", now.name(*other)),
                _ => {}
            }
        }
    }

    /// Starts a later incarnation for a core that cannot go on with this one, and tells the other members.
    pub(crate) fn start_next_incarnation(&self) {
        // Under the lock, because several workers may ask at once.
        self.with_cluster(|cluster, now, out| {
            self.reincarnate(None);
            cluster.set_incarnation(self.incarnation(), now, out);
        });
    }

    /// Starts a later incarnation, saves it, and has every worker mint under it. Uses the member list's incarnation if
    /// that is later.
    fn reincarnate(&self, listed: Option<Incarnation>) {
        let next = Identity { node: self.id, incarnation: self.incarnation() }.next();
        let incarnation = listed.filter(|listed| *listed > self.incarnation()).unwrap_or(next.incarnation);
        tracing::warn!(
            "starting incarnation {}: this node has given up a decision without a majority, peers hold writes that its disk lacks, or its dot counter has reached the rollover limit",
            incarnation.0
        );
        let next = Identity { incarnation, ..next };
        // Both copies are on disk before any worker mints, so that no restart can take this incarnation again.
        self.save_metadata(|metadata| metadata.identity = next);
        self.disk.put_and_wait(IDENTITY, identity::encode(&next));
        self.membership.incarnation.store(incarnation.0, Ordering::SeqCst);
        for worker in 0..self.workers() {
            self.send_to_worker(worker, ToWorker::Reincarnate(incarnation));
        }
    }
}
