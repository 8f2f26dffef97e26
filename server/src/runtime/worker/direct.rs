//! Executes a connection's commands directly: its worker locks the shard of their keys, whichever worker owns that.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::MutexGuard;
use std::time::Instant;

use replica::{BatchSeq, Core, Declined, Failure, Now, PartitionId};
use smallvec::SmallVec;

use crate::node::mailbox::worker_of;
use crate::node::publish::deferring_effects;
use crate::request::direct::{Executor, Reach, Work};
use crate::request::session::LastEvent;
use crate::runtime::outbox::Outbox;
use crate::runtime::worker::shards::Shard;
use crate::runtime::worker::{AbortOnPanic, Worker, WorkerRef};

/// The executor of one connection.
pub(crate) struct Direct {
    worker: WorkerRef,
    outbox: Rc<Outbox>,
    /// What the current command has done.
    effect: Cell<Effect>,
    /// For each worker, the batch that must be flushed before the replies so far may be sent.
    awaited_batches: RefCell<SmallVec<[(usize, BatchSeq); 2]>>,
}

/// What a command has done by direct execution.
#[derive(Clone, Copy, Default)]
pub(crate) struct Effect {
    pub(crate) has_written: bool,
    /// Whether its reply must wait for [`Direct::flushed`].
    pub(crate) awaits_flush: bool,
}

impl Direct {
    pub(crate) fn new(worker: WorkerRef, outbox: Rc<Outbox>) -> Self {
        Self { worker, outbox, effect: Cell::default(), awaited_batches: RefCell::default() }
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
        let shards = self.worker.0.borrow().shards.clone();
        async move {
            for (worker, batch) in awaited {
                shards.flushed(worker, batch).await;
            }
        }
    }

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

    fn execute_across(
        &self,
        worker: &Worker,
        (home, owners): (PartitionId, &[usize]),
        (may_write, now): (bool, Now),
        work: &mut Work<'_>,
    ) -> Result<Option<LastEvent>, Declined> {
        let mut locked: SmallVec<[MutexGuard<'_, Shard>; 2]> =
            owners.iter().map(|it| worker.shards.lock(*it)).collect();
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
        let last_event = executed?.last_event;
        if may_write {
            worker.node.commit_across(owners, &mut locked, None);
        }
        effects.into_iter().for_each(|effect| effect(&worker.node));
        for (owner, shard) in owners.iter().zip(&locked) {
            worker.has_pending_wal[*owner].set(true);
            self.await_batch(*owner, shard.core.awaited_flush(None));
        }
        Ok(last_event)
    }
}

impl Worker {
    /// Returns whether a shard takes direct work. A request gets the error if its disk is behind.
    #[inline]
    fn admits(&self, shard: &Shard, may_write: bool) -> bool {
        let backlog_bytes = || (shard.disk.backlog_bytes(&shard.core) * self.node.workers()) as u64;
        !(shard.is_stopped || may_write && backlog_bytes() > self.node.config.backlog_bytes.get())
    }
}

impl Executor for Direct {
    fn execute(
        &self,
        reach: Reach<'_>,
        may_write: bool,
        at: Instant,
        work: &mut Work<'_>,
    ) -> Option<Result<Option<LastEvent>, Failure>> {
        if self.outbox.in_flight() > 0 {
            return None;
        }
        let _abort_on_panic = AbortOnPanic;
        let worker = &*self.worker.0.borrow();
        let (node, now) = (&worker.node, worker.now_at(at));
        let outcome = match reach {
            Reach::Partition(partition, exposure) => {
                let owner = worker_of(partition, node.workers());
                let shard = &mut *worker.shards.lock(owner);
                if !worker.admits(shard, may_write) {
                    return None;
                }
                let Shard { core, disk, .. } = shard;
                disk.store.prefix_removals = node.prefix_removals();
                let mut actions = Vec::new();
                let (executed, effects) =
                    deferring_effects(|| core.turn(now, &disk.store, &mut actions).execute(partition, exposure, work));
                debug_assert!(actions.is_empty(), "a single node has nothing to send");
                if shard.tell_changes((owner, node), None) {
                    worker.has_pending_wal[owner].set(true);
                }
                if !effects.is_empty() && executed.is_ok() {
                    effects.into_iter().for_each(|effect| effect(node));
                }
                self.await_batch(owner, shard.core.awaited_flush(Some(partition)));
                executed.map(|executed| executed.last_event)
            }
            Reach::Across(database, keys) => {
                let partition_of = |key| node.slots.partition_in(database, key);
                let home = partition_of(keys.first().copied().unwrap_or_default());
                let mut owners = SmallVec::<[usize; 16]>::from_slice(&[worker_of(home, node.workers())]);
                if node.workers() > 1 {
                    owners.extend(keys.iter().skip(1).map(|key| worker_of(partition_of(key), node.workers())));
                    owners.sort_unstable();
                    owners.dedup();
                }
                match self.execute_across(worker, (home, &owners), (may_write, now), work) {
                    Err(Declined::NeedsAllCores) => {
                        let all = Vec::from_iter(0..node.workers());
                        self.execute_across(worker, (home, &all), (may_write, now), work)
                    }
                    outcome => outcome,
                }
            }
        };
        match outcome {
            Ok(last_event) => {
                self.effect.set(Effect { has_written: last_event.is_some(), ..self.effect.get() });
                Some(Ok(last_event))
            }
            // A single write has no such limit as a request.
            Err(Declined::Failed(failure)) if !matches!(failure, Failure::TooMuch { .. }) => Some(Err(failure)),
            Err(_) => None,
        }
    }
}
