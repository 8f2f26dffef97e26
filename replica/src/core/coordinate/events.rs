//! The coordinator's part in the events of a core, and in the work of the parts above it.

use crate::core::coordinate::{Coordinator, CoordinatorState, Origin};
use crate::core::local::turn_state::TurnState;
use crate::core::{Action, HedgeCount, RetryPolicy};
use crate::id::{NodeId, PartitionId};
use crate::layout::View;
use crate::quorum::Route;

impl CoordinatorState {
    pub(in crate::core) fn set_handovers(&mut self, is_enabled: bool) {
        self.handovers.is_enabled = is_enabled;
    }

    pub(in crate::core) fn confirm_reads(&mut self) {
        self.confirmations.is_enabled = true;
    }

    /// Returns whether a request waits in a queue that later work would overtake.
    #[inline]
    pub(in crate::core) fn has_queued_requests(&self) -> bool {
        !self.old_routes.is_empty() || !self.pipelines.is_empty() || self.has_proposals()
    }

    #[inline]
    pub(in crate::core) fn has_proposals(&self) -> bool {
        !self.proposals.is_idle()
    }

    /// Returns whether a new request of this sender would have to queue behind an earlier one.
    #[inline]
    pub(in crate::core) fn has_earlier_request(&self, origin: Origin, partition: PartitionId) -> bool {
        self.pipelines.has_earlier(origin, partition)
    }

    /// Returns whether a request that waits may be able to start now.
    #[inline]
    pub(in crate::core) fn has_woken_requests(&self) -> bool {
        self.pipelines.has_woken() || self.localities.has_ended_runs()
    }

    /// Has the partition's first requests tried again at the end of the event.
    pub(in crate::core) fn wake_requests(&mut self, partition: PartitionId) {
        self.pipelines.wake(partition);
    }

    #[inline]
    pub(in crate::core) fn next_hedge_ms(&self) -> Option<u64> {
        self.hedges.next_ms()
    }

    /// Reads stop avoiding a slow node once it has sent anything.
    #[inline]
    pub(in crate::core) fn note_message_from(&mut self, node: NodeId) {
        self.hedges.clear_slow(node);
    }

    /// Has this node claim a partition again before its next write.
    pub(in crate::core) fn lapse_grants_in(&mut self, partition: PartitionId) {
        self.handovers.lapse_in(partition);
    }

    /// Ends this node's terms of a partition. The next call begins another.
    pub(in crate::core) fn end_terms(&mut self, partition: PartitionId) {
        self.terms.end(partition);
    }

    /// Forgets the earlier attempts of the requests that these actions of a turn answer.
    #[inline]
    pub(in crate::core) fn end_attempts(&mut self, actions: &mut [Action], now_ms: u64) {
        if !self.attempts.is_empty() {
            self.attempts.end(actions);
        }
        if !self.names.is_empty() {
            self.names.end(actions);
        }
        if !self.localities.is_idle() {
            self.localities.end(actions, now_ms);
        }
    }

    /// See [`Core::stop_coordinating`](crate::Core::stop_coordinating).
    pub(in crate::core) fn stop_coordinating(&mut self) {
        self.is_leaving = true;
    }

    /// See [`Core::has_requests_in_flight`](crate::Core::has_requests_in_flight).
    pub(in crate::core) fn has_requests_in_flight(&self) -> bool {
        let has_unstarted = !self.pipelines.is_empty() || self.localities.has_ended_runs();
        !self.pending_requests.is_empty() || !self.queue.is_empty() || has_unstarted
    }

    /// See [`Core::take_hedges`](crate::Core::take_hedges).
    pub(in crate::core) fn take_hedges(&mut self) -> HedgeCount {
        self.hedges.take_stats()
    }
}

impl Coordinator<'_> {
    /// Another owner may have executed during a pause of this process, so this node claims its partitions again.
    #[cold]
    pub(in crate::core) fn note_pause(&mut self, pause_ms: u64, now_ms: u64) {
        self.state.handovers.lapse_after_pause(pause_ms);
        self.state.names.note_pause();
        if self.local.settings.repeats_writes == RetryPolicy::Once && !self.local.is_only_node {
            self.state.allow_pause(pause_ms, now_ms);
        }
    }

    /// Moves the requests in flight to a new view.
    pub(in crate::core) fn follow_view(&mut self, turn: &mut TurnState<'_>, before: Option<&View>, view: &View) {
        if let Some(before) = before {
            if view.conditions.absences != before.conditions.absences {
                self.state.handovers.lapse();
                self.state.handovers.bypassed_at_ms = Some(turn.now.mono_ms);
            }
            // It may have refused deltas.
            if before.is_impaired(view.me) && !view.is_impaired(view.me) {
                self.mark_stale(turn.now.mono_ms);
            }
            self.await_old_routes(turn, before, view);
            self.state.hedges.forget_shown(before, view);
        }
        self.reevaluate_pending(turn);
        self.begin_pipeline_round(turn);
    }

    /// Resumes the requests that wait for a change of the partition's copy, or for a peer's message about it.
    #[inline]
    pub(in crate::core) fn resume_requests(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        self.apply_cancellations(turn, partition);
        if !self.state.terms.is_idle() {
            self.resume_votes(turn, partition);
        }
        if self.state.has_proposals() {
            Route::both(partition).into_iter().for_each(|route| self.resume_proposals(turn, route));
        }
        if !self.state.pending_write_backs.is_empty() {
            self.try_finish_write_backs(turn, partition);
        }
        self.state.pipelines.wake(partition);
    }

    /// Starts the requests that an event has let through.
    #[inline]
    pub(in crate::core) fn end_event(&mut self, turn: &mut TurnState<'_>, only_partition: Option<PartitionId>) {
        if !self.state.old_routes.is_empty() {
            self.end_old_routes(turn.now.mono_ms, only_partition);
        }
        if self.state.localities.has_ended_runs() {
            self.start_next_runs(turn);
        }
        if self.state.pipelines.has_woken() {
            self.advance_woken(turn);
        }
        if self.state.proposals.has_due() {
            self.propose_due(turn);
        }
        if self.state.handovers.has_due_grants() {
            self.send_due_grants(turn);
        }
    }
}
