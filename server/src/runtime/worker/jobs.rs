//! Runs the core's jobs on other threads, and commits their results.

use std::time::Instant;

use replica::{Action, JobResult};
use tokio::sync::Semaphore;

use crate::node::publish::{Effect, deferring_effects};
use crate::os::memory::free_in_background;
use crate::runtime::worker::shards::Shard;
use crate::runtime::worker::{AbortOnPanic, Worker, WorkerRef};
use crate::storage::disk::view::Prepared;

/// A job with more edits also encodes and hashes them, which would take the worker over 10 ms.
pub(super) const MIN_PREPARED_EDITS: usize = 32_768;

/// Limits the jobs of all workers that run at once: each may use the memory of a whole command.
pub(super) static JOB_PERMITS: Semaphore = Semaphore::const_new(2);

impl WorkerRef {
    pub(super) fn with_shard<T>(&self, work: impl FnOnce(&mut Shard) -> T) -> T {
        let worker = self.0.borrow();
        work(&mut worker.shards.lock(worker.index))
    }

    /// Starts the jobs of this turn.
    pub(super) fn start_jobs(&self) {
        while let Some((job, writer)) = self.0.borrow_mut().jobs.pop() {
            let this = self.clone();
            tokio::task::spawn_local(async move {
                let _permit = JOB_PERMITS.acquire().await;
                let store = this.with_shard(|shard| shard.disk.snapshot(job.partition()));
                let task = tokio::task::spawn_blocking(move || {
                    let _abort_on_panic = AbortOnPanic;
                    let (result, effects) = deferring_effects(|| job.run(&store));
                    let prepared = (result.edits().len() >= MIN_PREPARED_EDITS).then(|| Prepared::of(result.edits()));
                    (result, prepared, effects)
                });
                // It fails only when the runtime shuts down.
                if let Ok((result, prepared, effects)) = task.await {
                    this.0.borrow_mut().finish_job(result, prepared, effects, writer);
                    this.end_turn();
                }
            });
        }
    }
}

impl Worker {
    fn finish_job(&mut self, result: JobResult, prepared: Option<Prepared>, effects: Vec<Effect>, writer: Option<u64>) {
        let _abort_on_panic = AbortOnPanic;
        debug_assert!(self.actions.is_empty(), "no action is left from an earlier event, so the batch comes first");
        let shards = self.shards.clone();
        let mut shard = shards.lock(self.index);
        let Shard { core, disk } = &mut *shard;
        let outcome = core.finish_job(self.now_at(Instant::now()), result, disk, &mut self.actions);
        if outcome.is_committed {
            if let Some(prepared) = prepared
                && let Action::Write(batch) = self.actions.remove(0)
            {
                self.node.wake(&batch);
                self.node.tracking.note(&batch, writer);
                disk.stage_prepared(batch.seq, prepared);
                free_in_background(batch);
            }
            effects.into_iter().for_each(|effect| effect(&self.node));
        }
        self.node.memory.note(self.index, core.usage());
        self.backlog_bytes = shard.commit((self.index, &self.node), &mut self.actions, &mut self.jobs, writer);
        self.resume(shard, outcome.waiting);
    }
}
