//! Runs requests on large keys as [jobs](crate::core::local::jobs).

use std::sync::Arc;

use crate::core::coordinate::read::ReadQuorum;
use crate::core::coordinate::{Caller, Coordinator, Origin, Task};
use crate::core::local::turn_state::TurnState;
use crate::id::Ticket;
use crate::operation::{Exposure, Failure, Operation, Request};
use crate::partition::{WriteEnv, WriteOp};

impl Coordinator<'_> {
    /// Starts a write that has spent its budget again as a job.
    pub(super) fn write_as_job(&mut self, turn: &TurnState<'_>, task: Task, request: Request) {
        let env = WriteEnv { term: self.state.terms.label(task), author: request.author, ..self.local.env(turn.now) };
        let procedures = Arc::clone(&self.local.procedures);
        let started_ms = turn.now.mono_ms;
        let others = self.write_recipients(task).len();
        let has_zones = self.local.view.as_ref().is_some_and(|view| view.has_zones());
        self.local.start_job(
            task.partition,
            request,
            move |request, partition, txn| {
                let Operation::Write(write) = &request.operation else { return Err(Failure::NotUnderstood) };
                let order = WriteOp { write, env, procedures: procedures.as_ref() };
                let (written, mut changes) = match task.exposure {
                    Exposure::Values => partition.write(txn, &request.key, &order)?,
                    Exposure::Events => partition.with_all_observed(|it| it.write(txn, &request.key, &order))?,
                };
                if others == 0 && !has_zones {
                    // No node is sent them, so free them on this thread.
                    changes = changes.into_iter().take(1).collect::<Box<[_]>>().into_vec();
                }
                let copies = (1..others).map(|_| changes.clone()).collect();
                Ok((written, changes, copies))
            },
            move |core, turn, request, outcome| match outcome.map(|it| {
                it.and_then(|(written, changes, copies)| {
                    core.coordinator().replicate(turn, task, written, changes, copies)
                })
            }) {
                Some(Ok(())) => {}
                Some(Err(failure)) => core.coordinator().fail_or_forward(turn, task.origin, request, failure),
                None => core.coordinator().restart_request(turn, task, request, started_ms),
            },
        );
    }

    /// Starts a read that has spent its budget again as a job.
    pub(super) fn read_as_job(
        &mut self,
        turn: &TurnState<'_>,
        task: Task,
        request: Request,
        quorum: Option<ReadQuorum>,
    ) {
        let Operation::Read(read) = &request.operation else { return };
        let procedure = self.prepare_procedure(turn, read);
        let now = turn.now;
        self.local.start_job(
            task.partition,
            request,
            move |request, partition, txn| {
                let Operation::Read(read) = &request.operation else { return Err(Failure::NotUnderstood) };
                procedure.read(partition, txn, &request.key, read, now.wall_ms)
            },
            move |core, turn, request, outcome| match outcome {
                Some(Ok(found)) => core.coordinator().read_or_fail(turn, task, request, quorum, Some(found)),
                Some(Err(failure)) => core.coordinator().fail_or_forward(turn, task.origin, request, failure),
                None => core.coordinator().restart_request(turn, task, request, now.mono_ms),
            },
        );
    }

    /// Routes a request again whose job was discarded. A forwarded one keeps its deadline, because its sender does.
    fn restart_request(&mut self, turn: &mut TurnState<'_>, task: Task, request: Request, started_ms: u64) {
        let from_ms = if matches!(task.origin, Origin::Client(_)) { turn.now.mono_ms } else { started_ms };
        let deadline_ms = from_ms.saturating_add(task.timeout_ms);
        if deadline_ms >= turn.now.mono_ms {
            let request = Request { timeout_ms: u32::try_from(deadline_ms - turn.now.mono_ms).ok(), ..request };
            let again = self.unstarted(turn, Caller::Answer(task.origin), Box::new(request));
            self.requeue(again, Ticket::NOBODY);
            // In this turn it is done in place, so that it is not discarded again.
            self.advance_woken(turn);
        }
    }
}
