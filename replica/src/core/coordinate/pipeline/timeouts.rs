//! The deadlines of the requests that wait in pipelines.

use crate::core::coordinate::busy::BusyTime;
use crate::core::coordinate::pipeline::{Pipeline, Pipelines, Unstarted};
use crate::core::coordinate::{Coordinator, Origin};
use crate::core::local::turn_state::TurnState;
use crate::id::PartitionId;
use crate::layout::View;
use crate::operation::Failure;

/// A request waits for a change of coordinator for at most this many timeouts.
const MAX_TIMEOUTS: u64 = 3;

impl Pipelines {
    pub(in crate::core::coordinate) fn deadlines(&mut self) -> impl Iterator<Item = (Origin, &mut u64)> {
        let all = self.by_partition.iter_mut().flat_map(|pipelines| &mut pipelines.all);
        all.flat_map(|pipeline| &mut pipeline.unstarted).map(|it| (it.caller.origin(), &mut it.deadline_ms))
    }

    /// Moves the deadlines in the partitions that a busy node has delayed.
    pub(in crate::core::coordinate) fn allow_busy_time(
        &mut self,
        busy: &BusyTime<'_>,
        is_delayed: impl Fn(PartitionId) -> bool,
    ) {
        if self.is_empty() {
            return;
        }
        for partition in PartitionId::all() {
            for pipeline in self.of_mut(partition) {
                if pipeline.destination != Some(busy.node) && !is_delayed(partition) {
                    continue;
                }
                for waiting in &mut pipeline.unstarted {
                    busy.extend(waiting.caller.origin(), waiting.arrived_ms, &mut waiting.deadline_ms);
                }
            }
        }
    }
}

impl Coordinator<'_> {
    /// Fails the requests that have timed out, and lets the others try again. Each tick and each new view does this.
    pub(in crate::core) fn begin_pipeline_round(&mut self, turn: &mut TurnState<'_>) {
        self.watch_ballots(turn);
        self.watch_write_backs(turn);
        self.state.pipelines.round += 1;
        let Some(view) = self.local.view.clone() else { return };
        self.watch_handovers(turn, &view);
        self.watch_proposals(turn, &view);
        self.watch_unflushed(turn, &view);
        self.watch_orphaned_writes(turn, &view);
        self.forget_failed_writes();
        self.forget_old_attempts(turn.now.mono_ms);
        self.forget_old_outcomes(turn.now.mono_ms);
        self.watch_members(&view, turn.now.mono_ms);
        if self.state.pipelines.is_empty() {
            return;
        }
        for partition in PartitionId::all() {
            if self.state.pipelines.of(partition).is_empty() {
                continue;
            }
            let mut all = self.state.pipelines.take(partition);
            for pipeline in &mut all {
                self.extend_deadlines(turn, &view, partition, pipeline);
                pipeline.unstarted.retain(|waiting| {
                    let is_in_time = waiting.deadline_ms > turn.now.mono_ms;
                    if !is_in_time {
                        turn.out.push(waiting.caller.origin().fail(self.failure_of_timeout(&view, waiting)));
                    }
                    is_in_time
                });
                pipeline.released = pipeline.released.min(pipeline.unstarted.len());
            }
            self.state.pipelines.put_back(partition, all);
            self.state.pipelines.wake(partition);
        }
    }

    /// Gives the requests of local clients more time where they need it. A node that has forwarded a request keeps its own deadline.
    fn extend_deadlines(&self, turn: &TurnState<'_>, view: &View, partition: PartitionId, pipeline: &mut Pipeline) {
        // An atomic apply and a job end by themselves, so their time does not count.
        let is_paused = self.local.is_applying_atomically(partition) || self.local.jobs.is_busy(partition);
        let has_lost_coordinator = pipeline.destination.take_if(|node| !view.alive.contains(node)).is_some();
        let has_overdue_owner = view.replicas(partition).serving.iter().any(|node| view.is_overdue(*node));
        for waiting in &mut pipeline.unstarted {
            let origin = waiting.caller.origin();
            if !matches!(origin, Origin::Client(_)) {
                continue;
            }
            let timeout_ms = self.timeout_ms(&waiting.request);
            if is_paused {
                waiting.deadline_ms = turn.now.mono_ms.saturating_add(timeout_ms.max(1));
                continue;
            }
            if !self.may_wait_longer(origin, &waiting.request) {
                continue;
            }
            if has_lost_coordinator || has_overdue_owner || self.awaits_route(view, origin, &waiting.request) {
                let wanted_ms = turn.now.mono_ms.saturating_add(self.retry_timeout_ms());
                let limit_ms = waiting.arrived_ms.saturating_add(timeout_ms.saturating_mul(MAX_TIMEOUTS));
                waiting.deadline_ms = waiting.deadline_ms.max(wanted_ms.min(limit_ms));
            }
        }
    }

    /// Returns the failure that names what a request has waited for.
    fn failure_of_timeout(&self, view: &View, waiting: &Unstarted) -> Failure {
        let request = &waiting.request;
        let task = self.task_for(view, waiting);
        let has_waited_here = waiting.asked_in_round.is_some();
        if has_waited_here
            && self.lacks_session(request)
            && let (Some(session), Some(clock)) = (&request.session, self.local.clock(request.partition))
        {
            Failure::Behind { missing: clock.lacking(session).events() }
        } else if task.is_in_term {
            self.failure_without_term(task)
        } else if waiting.barrier.asked_count() > 0 {
            self.failure_of_barrier(task, &waiting.barrier)
        } else {
            self.no_quorum(request.partition, task.required_quorum, Vec::new(), false)
        }
    }
}
