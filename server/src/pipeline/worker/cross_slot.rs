//! Executes calls on the keys of several slots, on a single node. The worker of the client's connection locks the shards
//! that the call needs, executes it there, and has the disk write all their batches atomically.
//!
//! A script that touches a key of another shard is rolled back, and runs again with all shards locked.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use replica::{
    Action, Answer, Core, CrossCall, CrossJob, CrossJobResult, Crossed, Event, Failure, Operation, PartitionId,
    Request, RequestId, Write,
};
use tokio::time::Instant;

use crate::cluster::mailbox::{ToWorker, worker_of};
use crate::pipeline::group::call::CrossSlot;
use crate::pipeline::group::effects::{Effect, deferring_effects};
use crate::pipeline::worker::jobs::JOB_PERMITS;
use crate::pipeline::worker::shards::{AbortOnPanic, ShardGuard, Shards};
use crate::pipeline::worker::{Worker, WorkerRef};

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

/// The result of a job, and its deferred effects.
type FinishedJob = (CrossJobResult, Vec<Effect>);

/// Locks the shards of these workers, and returns them in the same order.
fn lock<'s>(shards: &'s Shards, workers: &[usize]) -> Vec<ShardGuard<'s>> {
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
        let locate = Arc::clone(&self.shared.locate);
        let call =
            CrossCall { id, call: call[..].into(), partitions, quorum: request.quorum, locate, author: request.author };
        self.attempt(PendingCall { call, request, client, workers, may_be_job: true, job: None }, None);
    }

    /// Executes a call, or commits the result of its job.
    fn attempt(&mut self, mut pending: PendingCall, finished: Option<FinishedJob>) {
        let _abort_on_panic = AbortOnPanic;
        let shards = self.shards.clone();
        let now = self.now_at(Instant::now());
        let all = self.node.workers();
        let mut locked = lock(&shards, &pending.workers);
        let mut store = locked[0].disk.store.clone();
        store.prefix_removals = self.node.prefix_removals();
        let mut cores: Vec<&mut Core> = locked.iter_mut().map(|shard| &mut shard.core).collect();
        let (outcome, effects) = match finished {
            Some((result, effects)) => (Core::finish_across(&mut cores, now, result, &store), effects),
            None => deferring_effects(|| Core::call_across(&mut cores, now, &pending.call, &store, pending.may_be_job)),
        };
        let id = pending.call.id;
        match outcome {
            Crossed::Done { batches, answer } => {
                let writer = pending.client.filter(|_| self.node.rooms.has_tracking());
                if batches.iter().any(Option::is_some) {
                    self.node.commit_across(&pending.workers, &mut locked, writer);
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
    pub(crate) fn release(&mut self, partitions: Vec<PartitionId>) {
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
        let node = Arc::clone(&self.0.borrow().node);
        let mut store = self.with_shard(|shard| shard.disk.store.clone());
        store.prefix_removals = node.prefix_removals();
        let mut reserved = vec![Vec::new(); node.workers()];
        job.partitions().for_each(|partition| reserved[worker_of(partition, node.workers())].push(partition));
        let task = tokio::task::spawn_blocking(move || {
            let _abort_on_panic = AbortOnPanic;
            deferring_effects(|| job.run(&store))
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
