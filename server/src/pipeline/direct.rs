//! The direct route: on a single node, a command runs on its keys at once, without a request or an answer. Its connection's
//! worker locks the shard of the keys, whichever worker owns that. In a cluster, reads do so [behind a confirmation](own_copy).
//!
//! Each command takes the lock anew. Holding it across a pipeline would save about 1%, and keep other workers waiting.

pub(crate) mod own_copy;
mod prefetch;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use replica::{
    BatchSeq, Core, Declined, Exposure, Failure, KeyCount, Keys, Locate, Namespace, Now, PartitionId, RequestId,
};
use smallvec::SmallVec;
use tokio::time::Instant;

use crate::cluster::mailbox::worker_of;
use crate::cluster::quorums::Quorums;
use crate::pipeline::Host;
use crate::pipeline::direct::own_copy::OwnCopy;
use crate::pipeline::group::effects::deferring_effects;
use crate::pipeline::session::{LastEvent, Mode, Session};
use crate::pipeline::worker::clock::WorkerClock;
use crate::pipeline::worker::shards::{AbortOnPanic, Shard, ShardGuard, Shards};
use crate::pipeline::worker::used_keys::UsedKeys;

pub(crate) use prefetch::NextKeys;

/// The keys that some work needs.
#[derive(Clone, Copy)]
pub(crate) enum Reach<'k> {
    /// Those of one partition, with what the reply exposes of them.
    Partition(PartitionId, Exposure),
    /// These keys of a database, and perhaps any others.
    Across(Namespace, &'k [&'k [u8]]),
}

/// Work on keys. It may run more than once, and only the last run counts.
pub(crate) type Work<'w> = dyn FnMut(&mut Keys<'_, '_>) -> Result<(), Failure> + 'w;

impl Session {
    /// Returns the direct route, if a command on these keys needs nothing that only requests provide.
    #[inline]
    pub(crate) fn direct_for(&self, keys: &[&[u8]], node: &Host) -> Option<&Direct> {
        let direct = self.direct.as_deref()?;
        if !direct.own_copy.is_allowed.get() {
            // Without a confirmation, the direct route counts no quorum.
            let config = &node.config;
            if !node.is_standalone() || config.read_quorum.get().max(config.write_quorum.get()) > 1 {
                return None;
            }
        }
        if self.needs_no_requests(keys, node) { Some(direct) } else { None }
    }

    /// Returns whether no option of the session, and none of these keys, needs requests.
    #[inline]
    pub(crate) fn needs_no_requests(&self, keys: &[&[u8]], node: &Host) -> bool {
        // These options of a session work on requests and their answers.
        if self.coverage.is_some() || self.seen.is_some() || self.tracking.is_some() || self.mode != Mode::Off {
            return false;
        }
        if !self.has_connection() || node.asks_first() {
            return false;
        }
        // A command without keys is treated as one on the empty key.
        if keys.is_empty() && self.needs_request(b"", node) {
            return false;
        }
        for key in keys {
            if self.needs_request(key, node) {
                return false;
            }
        }
        true
    }

    /// Returns the direct route, if the current command may read this node's copy in a cluster.
    #[inline]
    pub(crate) fn own_copy_reader(&self) -> Option<&Direct> {
        self.direct.as_deref().filter(|direct| direct.own_copy.is_allowed.get())
    }

    /// Returns whether the session or the key's bucket has chosen quorums.
    #[inline]
    fn needs_request(&self, key: &[u8], node: &Host) -> bool {
        node.buckets.fill_in(self.quorums, key) != Quorums::default()
    }
}

/// The state that a worker shares with the direct routes of its connections.
pub(crate) struct WorkerContext {
    index: usize,
    node: Arc<Host>,
    shards: Shards,
    pub(crate) locate: Arc<Locate>,
    pub(crate) clock: WorkerClock,
    /// For each worker, whether this turn has changed its shard directly.
    pub(crate) has_pending_wal: Box<[Cell<bool>]>,
    pub(crate) used_keys: RefCell<UsedKeys>,
    /// For each worker, whether the last read has waited for its lock in vain.
    is_busy: Box<[Cell<bool>]>,
}

impl WorkerContext {
    pub(crate) fn new(index: usize, node: &Arc<Host>, shards: Shards) -> Self {
        let shared = Arc::clone(node);
        Self {
            index,
            node: Arc::clone(node),
            shards,
            locate: Arc::new(move |name| shared.slots.partition_of_stored(name)),
            clock: WorkerClock::new(Arc::clone(&node.clock)),
            has_pending_wal: vec![Cell::new(false); node.workers()].into(),
            used_keys: RefCell::default(),
            is_busy: vec![Cell::new(false); node.workers()].into(),
        }
    }

    /// Returns whether a shard takes direct work. A request gets the error if its disk is behind.
    #[inline]
    fn admits(&self, shard: &Shard, may_write: bool) -> bool {
        if shard.is_stopped {
            return false;
        }
        if !may_write {
            return true;
        }
        // Each worker has an equal share of the limit.
        let backlog_bytes = (shard.disk.backlog_bytes(&shard.core) * self.node.workers()) as u64;
        let has_large_writes = self.node.workers.iter().any(|worker| worker.large_writes.are_too_many());
        backlog_bytes <= self.node.config.backlog_bytes.get() && !has_large_writes
    }
}

/// The direct route of one connection.
pub(crate) struct Direct {
    worker: Rc<WorkerContext>,
    /// The id by which the cores know the connection's requests.
    connection: RequestId,
    pub(crate) own_copy: OwnCopy,
    /// Whether the connection has no command in flight, which the current one would overtake.
    pub(crate) is_first: Cell<bool>,
    /// The effect of the current command.
    effect: Cell<Effect>,
    /// For each worker, the batch that must be flushed before the replies so far may be sent.
    awaited_batches: RefCell<SmallVec<[(usize, BatchSeq); 2]>>,
}

/// The effect of a command that was executed directly.
#[derive(Clone, Copy, Default)]
pub(crate) struct Effect {
    pub(crate) has_written: bool,
    /// Whether it has read behind a confirmation.
    pub(crate) has_read_own_copy: bool,
    /// Whether its reply must wait for [`Direct::flushed`].
    pub(crate) awaits_flush: bool,
}

impl Direct {
    pub(crate) fn new(worker: Rc<WorkerContext>, connection: RequestId) -> Self {
        Self {
            worker,
            connection,
            own_copy: OwnCopy::default(),
            is_first: Cell::new(false),
            effect: Cell::default(),
            awaited_batches: RefCell::default(),
        }
    }

    /// Queues a report of these keys' use for their coordinators.
    pub(crate) fn report_use(&self, database: Namespace, keys: &[&[u8]]) {
        self.worker.used_keys.borrow_mut().add(database, keys, &self.worker.node);
    }

    /// Returns the counts of keys that this node has in memory, and the partitions that they leave out.
    pub(crate) fn known_census(&self) -> ([KeyCount; Namespace::COUNT], Vec<PartitionId>) {
        let WorkerContext { node, shards, .. } = &*self.worker;
        let mut sum = [KeyCount::default(); Namespace::COUNT];
        let mut others = Vec::new();
        for worker in 0..node.workers() {
            others.extend(shards.lock_for_command(worker).core.add_known_census(&mut sum, node.clock.now_ms()));
        }
        (sum, others)
    }

    /// Returns the effect of the last command, and forgets it.
    #[inline]
    pub(crate) fn take_effect(&self) -> Effect {
        self.effect.take()
    }

    pub(crate) fn awaits_flush(&self) -> bool {
        !self.awaited_batches.borrow().is_empty()
    }

    /// Waits until all that the commands so far have read or written is as durable as promised.
    pub(crate) fn flushed(&self) -> impl Future<Output = ()> + use<> {
        let awaited = self.awaited_batches.take();
        let shards = self.worker.shards.clone();
        async move {
            for (worker, batch) in awaited {
                shards.flushed(worker, batch).await;
            }
        }
    }

    /// Makes the current command's reply wait until a worker has flushed this batch.
    #[inline]
    fn await_batch(&self, worker: usize, batch: Option<BatchSeq>) {
        let Some(batch) = batch else { return };
        let awaited = &mut *self.awaited_batches.borrow_mut();
        match awaited.iter_mut().find(|(known, _)| *known == worker) {
            Some((_, last)) => *last = batch.max(*last),
            None => awaited.push((worker, batch)),
        }
        self.effect.set(Effect { awaits_flush: true, ..self.effect.get() });
    }

    /// Executes work atomically, and returns the last event of its writes. With `None` nothing was changed, and the command
    /// must send requests: the work is long, or would overtake another command.
    pub(crate) fn execute(
        &self,
        reach: Reach<'_>,
        may_write: bool,
        at: Instant,
        work: &mut Work<'_>,
    ) -> Option<Result<Option<LastEvent>, Failure>> {
        let reads_own_copy = self.own_copy.is_allowed.get();
        assert!(!(reads_own_copy && may_write), "a direct write would not be replicated");
        if !reads_own_copy && !self.is_first.get() {
            return None;
        }
        let _abort_on_panic = AbortOnPanic;
        let now = self.worker.clock.now_at(at);
        let outcome = match reach {
            _ if reads_own_copy => self.read_own_copy(reach, now, work).map(|()| None),
            Reach::Partition(partition, exposure) => self.execute_in(partition, exposure, may_write, now, work),
            Reach::Across(database, keys) => self.execute_across(database, keys, may_write, now, work),
        };
        match outcome {
            Ok(last_event) => {
                let has_written = last_event.is_some();
                self.effect.set(Effect { has_written, has_read_own_copy: reads_own_copy, ..self.effect.get() });
                Some(Ok(last_event))
            }
            // A single write has no such limit as a request.
            Err(Declined::Failed(Failure::TooMuch { .. })) => None,
            Err(Declined::Failed(failure)) => Some(Err(failure)),
            Err(_) => None,
        }
    }

    /// Executes work on one partition, in one turn of its core and under the lock of its shard.
    #[inline]
    fn execute_in(
        &self,
        partition: PartitionId,
        exposure: Exposure,
        may_write: bool,
        now: Now,
        work: &mut Work<'_>,
    ) -> Result<Option<LastEvent>, Declined> {
        let worker = &*self.worker;
        let node = &worker.node;
        let owner = worker_of(partition, node.workers());
        let shard = &mut *worker.shards.lock_for_command(owner);
        if !worker.admits(shard, may_write) {
            return Err(Declined::NeedsRequest);
        }

        let Shard { core, disk, .. } = shard;
        disk.store.prefix_removals = node.prefix_removals();
        let mut actions = Vec::new();
        let (executed, effects) =
            deferring_effects(|| core.turn(now, &disk.store, &mut actions).execute(partition, exposure, work));
        debug_assert!(actions.is_empty(), "a single node has nothing to send");

        if shard.tell_changes(owner, node, None) {
            // The shard may be another worker's, so the end of this worker's turn must see to its log.
            worker.has_pending_wal[owner].set(true);
        }
        // Work that was rolled back publishes nothing.
        if !effects.is_empty() && executed.is_ok() {
            for effect in effects {
                effect(node);
            }
        }
        // A read waits too, because it may have seen a write that is not flushed yet.
        self.await_batch(owner, shard.core.awaited_flush(Some(partition)));
        Ok(executed?.last_event)
    }

    /// Executes work on the shards of these keys, or on all shards if it needs more.
    #[inline(never)]
    fn execute_across(
        &self,
        database: Namespace,
        keys: &[&[u8]],
        may_write: bool,
        now: Now,
        work: &mut Work<'_>,
    ) -> Result<Option<LastEvent>, Declined> {
        let node = &self.worker.node;
        let home = node.slots.partition_in(database, keys.first().copied().unwrap_or_default());
        let mut owners = SmallVec::<[usize; 16]>::from_slice(&[worker_of(home, node.workers())]);
        if node.workers() > 1 {
            for key in keys.iter().skip(1) {
                owners.push(worker_of(node.slots.partition_in(database, key), node.workers()));
            }
            // Locks are taken in ascending order, so that two calls cannot deadlock.
            owners.sort_unstable();
            owners.dedup();
        }
        match self.execute_on_shards(&owners, home, may_write, now, work) {
            // The work has used a key that it did not declare.
            Err(Declined::NeedsAllCores) => {
                let all = Vec::from_iter(0..node.workers());
                self.execute_on_shards(&all, home, may_write, now, work)
            }
            outcome => outcome,
        }
    }

    /// Executes work under the locks of these workers' shards, which are given in ascending order.
    fn execute_on_shards(
        &self,
        owners: &[usize],
        home: PartitionId,
        may_write: bool,
        now: Now,
        work: &mut Work<'_>,
    ) -> Result<Option<LastEvent>, Declined> {
        let worker = &*self.worker;
        let mut locked: SmallVec<[ShardGuard<'_>; 2]> =
            owners.iter().map(|it| worker.shards.lock_for_command(*it)).collect();
        if !locked.iter().all(|shard| worker.admits(shard, may_write)) {
            return Err(Declined::NeedsRequest);
        }

        let (first, others) = locked.split_first_mut().expect("a call has a home");
        let Shard { core, disk, .. } = &mut **first;
        disk.store.prefix_removals = worker.node.prefix_removals();
        let mut cores: SmallVec<[&mut Core; 2]> =
            [core].into_iter().chain(others.iter_mut().map(|it| &mut it.core)).collect();
        let (executed, effects) =
            deferring_effects(|| Core::execute_across(&mut cores, now, (home, &*worker.locate), &disk.store, work));
        drop(cores);

        // Work that was rolled back publishes nothing.
        let last_event = executed?.last_event;
        if may_write {
            // The batches of all shards enter the log together, so that a crash keeps all or none.
            worker.node.commit_across(owners, &mut locked, None);
        }
        for effect in effects {
            effect(&worker.node);
        }
        for (owner, shard) in owners.iter().zip(&locked) {
            worker.has_pending_wal[*owner].set(true);
            self.await_batch(*owner, shard.core.awaited_flush(None));
        }
        Ok(last_event)
    }
}
