//! Runs the core's jobs on other threads, and commits their results.

use std::time::Instant;

use replica::{Action, Event, JobResult};
use tokio::sync::Semaphore;

use crate::node::publish::{Effect, deferring_effects};
use crate::os::memory::free_in_background;
use crate::runtime::worker::{AbortOnPanic, Worker, WorkerRef};
use crate::storage::disk::view::Prepared;

/// A job with more edits also encodes and hashes them, which would take the worker over 10 ms.
const PREPARED_FROM_EDITS: usize = 32_768;

/// Limits the jobs of all workers that run at once: each may use the memory of a whole command.
static RUNNING: Semaphore = Semaphore::const_new(2);

impl WorkerRef {
    /// Starts the jobs of this turn.
    pub(super) fn start_jobs(&self) {
        while let Some((job, writer)) = self.0.borrow_mut().jobs.pop() {
            let this = self.clone();
            tokio::task::spawn_local(async move {
                let _running = RUNNING.acquire().await;
                let store = this.0.borrow().disk.snapshot(job.partition());
                let ran = tokio::task::spawn_blocking(move || {
                    let _abort_on_panic = AbortOnPanic;
                    let (result, effects) = deferring_effects(|| job.run(&store));
                    let prepared = (result.edits().len() >= PREPARED_FROM_EDITS).then(|| Prepared::of(result.edits()));
                    (result, prepared, effects)
                });
                // It fails only when the runtime shuts down.
                if let Ok((result, prepared, effects)) = ran.await {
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
        let outcome = self.core.finish_job(self.now_at(Instant::now()), result, &self.disk, &mut self.actions);
        if outcome.is_committed {
            if let Some(prepared) = prepared
                && let Action::Write(batch) = self.actions.remove(0)
            {
                self.announce(&batch, writer);
                self.disk.stage_prepared(batch.seq, prepared);
                free_in_background(batch);
            }
            effects.into_iter().for_each(|effect| effect(&self.node));
        }
        self.act(writer);
        for event in outcome.waiting {
            let writer = if let Event::Client(id, _) = &event { self.writers.get(id).copied() } else { None };
            if writer.is_some() {
                self.handle(Event::Due);
            }
            self.handle_at(self.now_at(Instant::now()), event, writer);
        }
    }
}
