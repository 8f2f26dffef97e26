//! A node's state while keys change slots: the commands in flight, and the keys that are known to have arrived.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use replica::{ByteString, Context, Decisions, PartitionId, View};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout_at};

use crate::base::cold;
use crate::base::resp::Reply;
use crate::cluster::ClusterState;
use crate::cluster::mailbox::ToWorker;
use crate::cluster::slots::arrivals::Arrivals;
use crate::cluster::slots::protocol::{self, Ballot, Progress, Roster};
use crate::cluster::slots::{Footprint, legacy};
use crate::storage::disk;
use crate::storage::engine::EngineError;

/// The hidden key in which a partition records the keys that it receives.
pub(crate) const HIDDEN_KEY: &[u8] = b"\xff\0moves";

/// How often a drain checks for the commands that it waits for.
pub(crate) const DRAIN_POLL_TIME: Duration = Duration::from_millis(1);

/// The stored names of watched keys, with their digests.
pub(crate) type Digests = Vec<(ByteString, u64)>;

#[derive(Debug, Default)]
pub(crate) struct Transit {
    /// Signals a change of the metadata or the view.
    pub(crate) changes: watch::Sender<()>,
    /// One pass for each drain that has begun. New passes are clones of the last.
    passes: Mutex<Vec<Pass>>,
    pub(crate) arrivals: Arrivals,
    /// Whether a second node waits for this one to gather its keys.
    pub(super) has_joiner: AtomicBool,
    /// This node's work under the rules with this ballot.
    progress: Mutex<(Option<Ballot>, Progress)>,
}

impl Transit {
    fn passes(&self) -> MutexGuard<'_, Vec<Pass>> {
        self.passes.lock()
    }

    fn new_pass(&self) -> Pass {
        let mut passes = self.passes();
        if passes.is_empty() {
            passes.push(Pass::default());
        }
        passes[passes.len() - 1].clone()
    }

    fn have_earlier_passes_ended(&self) -> bool {
        let mut passes = self.passes();
        let earlier = passes.len().saturating_sub(1);
        passes.extract_if(..earlier, |pass| Arc::strong_count(&pass.0) == 1).count() == earlier
    }

    /// Updates this node's progress under the rules with this ballot, and returns it.
    pub(crate) fn progress(&self, rules: Option<Ballot>, update: impl FnOnce(&mut Progress)) -> Progress {
        let (ballot, progress) = &mut *self.progress.lock();
        if std::mem::replace(ballot, rules) != rules {
            *progress = Progress::default();
        }
        update(progress);
        *progress
    }
}

/// The keys that it was given for keep their slots while it exists. A connection's commands need none, because its
/// worker counts them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pass(Arc<()>);

pub(crate) fn roster(view: &View) -> Roster {
    let members: BTreeSet<_> = cold::collect(view.members.current().map(|(id, _)| *id));
    let alive = members.iter().copied().filter(|id| *id == view.me || view.alive.contains(id)).collect();
    Roster { me: view.me, members, alive }
}

impl ClusterState {
    /// Applies the slot rules and moves of the cluster metadata, and keeps the rules in the data directory.
    pub(crate) fn apply_slots(&self, decisions: &Decisions) {
        let ballot = self.slots.known().state.ballot();
        let proposed = self.slots.known().state.open_proposal().map(|proposal| proposal.ballot);
        let was_in_transit = self.slots.is_in_transit();
        let roster = roster(&self.view());
        self.slots.apply(decisions, &roster);
        let state = self.slots.known().state.clone();
        if was_in_transit && !self.slots.is_in_transit() {
            let Progress { keys, bytes, .. } = state.progress();
            tracing::info!(keys, bytes, "keys have moved between slots: {}", state.history.description);
        }
        self.transit.arrivals.renew(state.period(), &roster);
        let committed = state.committed.filter(|it| Some(it.ballot) != ballot).map(|it| (it, state.history));
        if let Some(node_file) = self.storage.node_file.as_ref().filter(|_| !self.is_yet_to_join()) {
            let kept = match &committed {
                Some(committed) => node_file.keep_slot_rules(&protocol::encode(committed)),
                None if legacy::has_one_slot(decisions) && !node_file.has_one_slot() => node_file.keep_one_slot(),
                None => Ok(()),
            };
            kept.unwrap_or_else(|why| disk::exit_on_failure(&EngineError::from(why)));
        }
        if let Some((rules, history)) = &committed {
            if self.slots.is_in_transit() {
                tracing::info!("keys are moving between slots: {}", history.description);
            }
            self.handle().on_slot_rules(proposed != Some(rules.ballot));
        }
        self.transit.changes.send_replace(());
    }

    /// Applies what depends on the time since a commit or a search.
    pub(crate) fn refresh_slots(&self) {
        self.cluster(|cluster| self.apply_slots(cluster.decisions()));
    }

    /// Returns whether a command needs a [`Pass`] before it starts.
    pub(crate) fn must_wait_for_move(&self, footprint: &Footprint) -> bool {
        let is_held = self.slots.known().holds(footprint);
        is_held || footprint.names().iter().any(|name| self.may_be_in_transit(name))
    }

    /// Returns whether the key with this stored name may be outside its partition.
    pub(crate) fn may_be_in_transit(&self, name: &[u8]) -> bool {
        let known = self.slots.known();
        !known.former_homes(name).is_empty() && !self.transit.arrivals.has(known.state.period(), name)
    }

    /// Waits until no move holds these keys.
    ///
    /// # Errors
    /// The client's own timeout has passed, or the move has waited for an unreachable node for `timeout-ms`.
    pub(crate) async fn wait_while_held(&self, footprint: &Footprint, timeout_ms: Option<u32>) -> Result<Pass, Reply> {
        let mut changes = self.transit.changes.subscribe();
        let own_deadline = timeout_ms.map(|ms| Instant::now() + Duration::from_millis(ms.into()));
        let mut stalled_deadline = None;
        loop {
            // The pass comes first: a drain that begins after the check must wait for it.
            let pass = self.transit.new_pass();
            if !self.slots.is_moving() || !self.slots.known().holds(footprint) {
                return Ok(pass);
            }
            drop(pass);
            let awaited = self.slots.known().awaited;
            let limit = Duration::from_millis(self.config.timeout_ms.get());
            stalled_deadline = awaited.map(|_| stalled_deadline.unwrap_or_else(|| Instant::now() + limit));
            let Some(deadline) = own_deadline.or(stalled_deadline) else {
                // The sender lives as long as the node.
                let _ = changes.changed().await;
                continue;
            };
            if timeout_at(deadline, changes.changed()).await.is_err() {
                let name = awaited.map(|node| format!(", which waits for {}", self.view().name(node)));
                return Err(Reply::error(format!(
                    "TRYAGAIN keys are moving to another slot{} (DOT.SLOTS STATUS); nothing was changed",
                    name.unwrap_or_default()
                )));
            }
        }
    }

    /// Waits until the commands in flight have ended, and the writes so far are queued for the disk. Returns the clocks of
    /// the partitions that this node holds writes of, although it does not serve them.
    pub(crate) async fn drain_commands(&self) -> Vec<(PartitionId, Context)> {
        self.transit.passes().push(Pass::default());
        while !self.transit.have_earlier_passes_ended() {
            sleep(DRAIN_POLL_TIME).await;
        }
        let mut clocks = Vec::new();
        for worker in 0..self.workers() {
            let (done, drained) = oneshot::channel();
            self.send_to_worker(worker, ToWorker::Drain(done));
            // A worker exits only with the process.
            clocks.extend(drained.await.unwrap_or_default());
        }
        clocks
    }
}
