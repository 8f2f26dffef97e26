//! Executes calls on the keys of several slots, on a single node. The worker of the client's connection locks the shards
//! that the call needs, executes it there, and has the disk write all their batches atomically.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::{Arc, MutexGuard};
use std::time::{Duration, Instant};

use replica::{
    Action, Answer, Core, CrossCall, CrossJob, CrossJobResult, Crossed, Event, Failure, Operation, PartitionId,
    Request, RequestId, Store, StoreError, Visit, Write, partition_of_record,
};

use crate::node::mailbox::{ToWorker, worker_of};
use crate::node::publish::{Effect, deferring_effects};
use crate::os::memory::free_in_background;
use crate::request::call::CrossSlot;
use crate::runtime::worker::jobs::{JOB_PERMITS, MIN_PREPARED_EDITS};
use crate::runtime::worker::shards::{Shard, Shards};
use crate::runtime::worker::{AbortOnPanic, Worker, WorkerRef};
use crate::storage::disk::view::{DiskView, Piece, Prepared};

/// The pause before a call whose partitions belong to a job is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(1);

/// A cross-slot call that has not been executed yet.
pub(super) struct PendingCall {
    call: CrossCall,
    /// The request without its call.
    request: Request,
    client: Option<u64>,
    /// The workers whose shards it takes, this one first.
    workers: Vec<usize>,
    may_be_job: bool,
    /// Its job, until that is started.
    job: Option<CrossJob>,
}

/// The result of a job, its prepared edits for each core, and its deferred effects.
type FinishedJob = (CrossJobResult, Vec<Option<Prepared>>, Vec<Effect>);

/// The stores of several partitions as one.
struct RoutedStore<F>(F);

impl<S: Deref<Target: Store>, F: Fn(PartitionId) -> Option<S>> RoutedStore<F> {
    fn of(&self, key: &[u8]) -> Result<S, StoreError> {
        partition_of_record(key).and_then(&self.0).ok_or_else(|| StoreError("a record is out of reach".to_owned()))
    }
}

impl<S: Deref<Target: Store>, F: Fn(PartitionId) -> Option<S>> Store for RoutedStore<F> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.of(key)?.get(key)
    }

    fn read(&self, key: &[u8], read: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), StoreError> {
        self.of(key)?.read(key, read)
    }

    fn scan(&self, prefix: &[u8], from: &[u8], visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.of(prefix)?.scan(prefix, from, visit)
    }

    fn scan_back(&self, prefix: &[u8], before: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        self.of(prefix)?.scan_back(prefix, before, visit)
    }

    fn removes_prefix(&self, prefix: &[u8], records: u64) -> bool {
        self.of(prefix).is_ok_and(|store| store.removes_prefix(prefix, records))
    }
}

/// Locks the shards of these workers, and returns them in the same order.
fn lock<'s>(shards: &'s Shards, workers: &[usize]) -> Vec<MutexGuard<'s, Shard>> {
    let mut locked: BTreeMap<usize, _> =
        BTreeSet::from_iter(workers).into_iter().map(|worker| (*worker, shards.lock(*worker))).collect();
    workers.iter().filter_map(|worker| locked.remove(worker)).collect()
}

impl Worker {
    /// Starts a cross-slot call. If it cannot be executed at once, it is queued.
    pub(super) fn start_cross_slot(&mut self, id: RequestId, mut request: Request, client: Option<u64>) {
        let operation = std::mem::replace(&mut request.operation, Operation::Count);
        let Some(CrossSlot { partitions, call, .. }) = CrossSlot::of(&operation) else {
            return self.actions.push(Action::Answer(id, Answer::Failed(Failure::NotUnderstood)));
        };
        let others = partitions.iter().map(|partition| worker_of(*partition, self.node.workers()));
        let others: BTreeSet<usize> = others.filter(|worker| *worker != self.index).collect();
        let workers = [self.index].into_iter().chain(others).collect();
        let locate = Arc::clone(&self.locate);
        let call = CrossCall { id, call: call[..].into(), partitions, quorum: request.quorum, locate };
        self.attempt(PendingCall { call, request, client, workers, may_be_job: true, job: None }, None);
    }

    /// Executes a call, or commits the result of its job.
    fn attempt(&mut self, mut pending: PendingCall, finished: Option<FinishedJob>) {
        let _abort_on_panic = AbortOnPanic;
        let shards = self.shards.clone();
        let now = self.now_at(Instant::now());
        let all = self.node.workers();
        let mut locked = lock(&shards, &pending.workers);
        locked.iter_mut().for_each(|shard| shard.disk.prefix_removals = self.node.prefix_removals());
        let (mut cores, mut disks): (Vec<&mut Core>, Vec<&mut DiskView>) =
            locked.iter_mut().map(|shard| &mut **shard).map(|Shard { core, disk }| (core, disk)).unzip();
        let store = RoutedStore(|partition| {
            pending.workers.iter().position(|worker| *worker == worker_of(partition, all)).map(|at| &*disks[at])
        });
        let (outcome, mut prepared, effects) = match finished {
            Some((result, prepared, effects)) => {
                (Core::finish_across(&mut cores, now, result, &store), prepared, effects)
            }
            None => {
                let call = || Core::call_across(&mut cores, now, &pending.call, &store, pending.may_be_job);
                let (outcome, effects) = deferring_effects(call);
                (outcome, Vec::new(), effects)
            }
        };
        let id = pending.call.id;
        match outcome {
            Crossed::Done { batches, answer } => {
                let writer = pending.client.filter(|_| self.node.tracking.count() > 0);
                self.node.tracking.note_all(batches.iter().flatten(), writer);
                let has_batch: Vec<bool> = batches.iter().map(Option::is_some).collect();
                for (at, batch) in batches.into_iter().enumerate().filter_map(|(at, batch)| Some((at, batch?))) {
                    self.node.wake(&batch);
                    self.node.memory.note(pending.workers[at], cores[at].usage());
                    match prepared.get_mut(at).and_then(Option::take) {
                        Some(prepared) => {
                            disks[at].stage_prepared(batch.seq, prepared);
                            free_in_background(batch);
                        }
                        None => disks[at].stage(batch),
                    }
                }
                // Batches that the call has only read from may be staged too, and must not be flushed after its own.
                if disks.len() > 1
                    && has_batch.contains(&true)
                    && let Some(piece) = Piece::atomic(disks.into_iter())
                {
                    self.node.peers.after_sending(move || piece.submit());
                }
                drop(locked);
                effects.into_iter().for_each(|effect| effect(&self.node));
                self.actions.extend(answer.map(|answer| Action::Answer(id, answer)));
            }
            Crossed::NeedsAllCores if pending.workers.len() < all => {
                drop(locked);
                pending.workers = [self.index].into_iter().chain((0..all).filter(|it| *it != self.index)).collect();
                self.attempt(pending, None);
            }
            Crossed::Busy => self.cross_slot_calls.push(pending),
            Crossed::Long(job) => self.cross_slot_calls.push(PendingCall { job: Some(job), ..pending }),
            // Another node has just joined.
            _ if pending.call.partitions.len() == 1 => {
                drop(locked);
                let operation = Operation::Write(Write::Call(pending.call.call[..].into()));
                self.route(id, Request { operation, ..pending.request }, pending.client);
            }
            _ => self.actions.push(Action::Answer(id, Answer::Failed(Failure::NotAnOwner))),
        }
    }

    /// Handles the requests that waited for these partitions.
    pub(super) fn release(&mut self, partitions: Vec<PartitionId>) {
        for partition in partitions {
            let shards = self.shards.clone();
            let mut shard = shards.lock(self.index);
            let waiting: Vec<Event> = shard.core.release_partition(self.now_at(Instant::now()), partition);
            self.resume(shard, waiting);
        }
    }
}

impl WorkerRef {
    /// Runs the jobs of the queued calls, and tries the others again soon.
    pub(super) fn resume_cross_slot_calls(&self) {
        for mut pending in std::mem::take(&mut self.0.borrow_mut().cross_slot_calls) {
            let this = self.clone();
            tokio::task::spawn_local(async move {
                match pending.job.take() {
                    Some(job) => this.run(job, PendingCall { may_be_job: false, ..pending }).await,
                    None => {
                        tokio::time::sleep(RETRY_DELAY).await;
                        this.0.borrow_mut().attempt(pending, None);
                    }
                }
                this.0.borrow_mut().perform_actions();
                this.end_turn();
            });
        }
    }

    async fn run(&self, job: CrossJob, pending: PendingCall) {
        let _permit = JOB_PERMITS.acquire().await;
        let shards = self.0.borrow().shards.clone();
        let node = Arc::clone(&self.0.borrow().node);
        let snapshot = |it: PartitionId| (it, shards.lock(worker_of(it, node.workers())).disk.snapshot(it));
        let snapshots: BTreeMap<PartitionId, _> = job.partitions().map(snapshot).collect();
        let mut reserved = vec![Vec::new(); node.workers()];
        job.partitions().for_each(|partition| reserved[worker_of(partition, node.workers())].push(partition));
        let task = tokio::task::spawn_blocking(move || {
            let _abort_on_panic = AbortOnPanic;
            let (result, effects) = deferring_effects(|| job.run(&RoutedStore(|partition| snapshots.get(&partition))));
            let prepare = |edits: &BTreeMap<_, _>| (edits.len() >= MIN_PREPARED_EDITS).then(|| Prepared::of(edits));
            let prepared = result.edits().iter().map(prepare).collect();
            (result, prepared, effects)
        });
        // It fails only when the runtime shuts down.
        let Ok(finished) = task.await else { return };
        self.0.borrow_mut().attempt(pending, Some(finished));
        // Only after the commit: the requests that waited must see the job's edits.
        for (worker, partitions) in reserved.into_iter().enumerate().filter(|(_, partitions)| !partitions.is_empty()) {
            node.send_to_worker(worker, ToWorker::Release(partitions));
        }
    }
}
