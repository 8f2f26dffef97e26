//! Runs the core's jobs on other threads, and commits their results.

use replica::JobResult;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::pipeline::group::effects::{Effect, deferring_effects};
use crate::pipeline::worker::shards::{AbortOnPanic, Shard};
use crate::pipeline::worker::{Worker, WorkerRef};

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
                let store = this.with_shard(|shard| shard.disk.store.clone());
                let task = tokio::task::spawn_blocking(move || {
                    let _abort_on_panic = AbortOnPanic;
                    deferring_effects(|| job.run(&store))
                });
                // It fails only when the runtime shuts down.
                if let Ok((result, effects)) = task.await {
                    this.0.borrow_mut().finish_job(result, effects, writer);
                    this.end_turn();
                }
            });
        }
    }
}

impl Worker {
    fn finish_job(&mut self, result: JobResult, effects: Vec<Effect>, writer: Option<u64>) {
        let _abort_on_panic = AbortOnPanic;
        let shards = self.shards.clone();
        let mut shard = shards.lock(self.index);
        self.report_busy_time_to(&mut shard);
        let Shard { core, disk, .. } = &mut *shard;
        // The job's log may be long, and is then not copied.
        disk.end_frame(core);
        let outcome = core.finish_job(self.now_at(Instant::now()), result, &disk.store, &mut self.actions);
        if outcome.is_committed {
            effects.into_iter().for_each(|effect| effect(&self.node));
        }
        self.node.memory.note(self.index, core.usage());
        self.backlog_bytes = shard.commit(self.index, &self.node, &mut self.jobs, writer);
        self.resume(shard, outcome.waiting);
    }
}
