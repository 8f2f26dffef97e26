//! The time for which a node is busy, with a long command or a job, does not count against the requests that wait for it.
//!
//! A timeout is there to end the wait for a failed node. A busy node has not failed, and says so from a thread that executes
//! nothing. Every node that hears this moves its deadlines by the same time, so a forwarded request still times out at its
//! coordinator before it does at its sender.

use crate::core::RequestId;
use crate::core::coordinate::{Awaited, Coordinator, CoordinatorState, Origin};
use crate::core::local::turn_state::TurnState;
use crate::id::{NodeId, PartitionId};

/// An older request gets no more time. It may have been lost, and a node that is always busy would keep it waiting for ever.
pub(super) const MAX_BUSY_WAIT_MS: u64 = 120_000;

/// The time after a pause in which a node finds its peers again.
const RECONNECT_MS: u64 = 700;

/// A time for which a node was busy.
pub(super) struct BusyTime<'a> {
    pub(super) node: NodeId,
    pub(super) ms: u64,
    now_ms: u64,
    has_own_timeout: &'a dyn Fn(RequestId) -> bool,
}

impl BusyTime<'_> {
    /// Moves the deadline of a request that began at `began_ms`.
    pub(super) fn extend(&self, origin: Origin, began_ms: u64, deadline_ms: &mut u64) {
        // A client that has set a timeout wants its reply by then, whatever the reason for the delay.
        let is_fixed = matches!(origin, Origin::Client(id) if (self.has_own_timeout)(id));
        let age_ms = self.now_ms.saturating_sub(began_ms);
        if !is_fixed && age_ms < MAX_BUSY_WAIT_MS {
            *deadline_ms = deadline_ms.saturating_add(self.ms.min(age_ms));
        }
    }
}

impl CoordinatorState {
    /// Takes a pause of this process out of its own clients' timeouts. No other node has a deadline for those.
    pub(super) fn allow_pause(&mut self, pause_ms: u64, now_ms: u64) {
        self.resumed_at_ms = Some(now_ms);
        let pending = self.pending_requests.values_mut().map(|it| (it.origin, &mut it.deadline_ms));
        for (origin, deadline_ms) in pending.chain(self.queue.deadlines()).chain(self.pipelines.deadlines()) {
            if matches!(origin, Origin::Client(_)) {
                *deadline_ms = deadline_ms.saturating_add(pause_ms);
            }
        }
    }

    /// Returns whether this time is before or just after the last pause. What this node then knew of its peers, or sent them, may be void.
    #[inline]
    pub(super) fn is_near_pause(&self, at_ms: u64) -> bool {
        self.resumed_at_ms.is_some_and(|resumed_ms| at_ms < resumed_ms + RECONNECT_MS)
    }
}

impl Coordinator<'_> {
    /// See [`Turn::allow_busy_time`](crate::Turn::allow_busy_time).
    pub(in crate::core) fn extend_for_busy_node(
        &mut self,
        turn: &mut TurnState<'_>,
        node: NodeId,
        ms: u64,
        has_own_timeout: &dyn Fn(RequestId) -> bool,
    ) {
        let busy = &BusyTime { node, ms, now_ms: turn.now.mono_ms, has_own_timeout };
        let Some(view) = self.local.view.clone() else { return };
        // Requests go past an impaired node, and those that cannot must fail.
        if view.is_impaired(busy.node) {
            return;
        }
        let is_own = busy.node == self.local.me.node;
        let is_delayed = |partition: PartitionId| is_own || view.replicas(partition).contains(busy.node);

        self.promote_all(turn);
        for pending in self.state.pending_requests.values_mut() {
            // A detour or a stand-in is no replica.
            let is_sent_there = matches!(pending.awaited, Awaited::Forwarded { to, .. } if to == busy.node);
            if is_sent_there || is_delayed(pending.partition) {
                busy.extend(pending.origin, pending.began_ms, &mut pending.deadline_ms);
            }
        }
        for (partition, write_backs) in &mut self.state.pending_write_backs {
            if is_delayed(*partition) {
                for write_back in write_backs {
                    busy.extend(write_back.origin, write_back.began_ms, &mut write_back.deadline_ms);
                }
            }
        }
        self.state.pipelines.allow_busy_time(busy, is_delayed);
        self.state.handovers.allow_busy_time(busy.ms, turn.now.mono_ms, is_delayed);
        if is_own {
            self.local.jobs.allow_busy_time(busy.ms, turn.now.mono_ms);
        }
    }
}
