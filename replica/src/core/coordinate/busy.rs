//! The time for which a node is busy, with a long command or a job, does not count against the requests that wait for it.
//!
//! A timeout is there to end the wait for a failed node. A busy node has not failed, and says so from a thread that executes
//! nothing. Every node that hears this moves its deadlines by the same time, so a forwarded request still times out at its
//! coordinator before it does at its sender.

use crate::core::coordinate::Awaited;
use crate::core::{Core, Origin, RequestId, Turn, TurnState};
use crate::id::{NodeId, PartitionId};

/// An older request gets no more time. It may have been lost, and a node that is always busy would keep it waiting for ever.
pub(super) const MAX_BUSY_WAIT_MS: u64 = 120_000;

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

impl Turn<'_> {
    /// Gives the requests that may wait for `node` more time, because it was busy for `busy_ms`. It may be this node.
    ///
    /// Requests for which `has_own_timeout` returns `true` keep their deadlines. So do all, unless every node has
    /// [`Capabilities::BUSY_NOTICES`](crate::Capabilities::BUSY_NOTICES).
    pub fn allow_busy_time(&mut self, node: NodeId, busy_ms: u64, has_own_timeout: &dyn Fn(RequestId) -> bool) {
        let (core, turn) = self.parts();
        let busy = BusyTime { node, ms: busy_ms, now_ms: turn.now.mono_ms, has_own_timeout };
        core.allow_busy_time(turn, &busy);
    }
}

impl Core {
    /// Returns whether a partition's requests wait for work that ends by itself: a job, or the slices of a step.
    #[must_use]
    pub fn has_long_work(&self) -> bool {
        !self.jobs.is_idle() || self.waiting.ready_partitions().any(|partition| self.is_in_step(partition))
    }

    fn allow_busy_time(&mut self, turn: &mut TurnState<'_>, busy: &BusyTime<'_>) {
        let Some(view) = self.view.clone() else { return };
        // Requests go past an impaired node, and those that cannot must fail.
        if !self.waits_for_busy_nodes || view.is_impaired(busy.node) {
            return;
        }
        let is_own = busy.node == self.me.node;
        let is_delayed = |partition: PartitionId| is_own || view.replicas(partition).contains(busy.node);

        self.promote_all(turn);
        for pending in self.pending_requests.values_mut() {
            // A detour or a stand-in is no replica.
            let is_sent_there = matches!(pending.awaited, Awaited::Forwarded { to, .. } if to == busy.node);
            if is_sent_there || is_delayed(pending.partition) {
                busy.extend(pending.origin, pending.began_ms, &mut pending.deadline_ms);
            }
        }
        for (partition, write_backs) in &mut self.pending_write_backs {
            if is_delayed(*partition) {
                for write_back in write_backs {
                    busy.extend(write_back.origin, write_back.began_ms, &mut write_back.deadline_ms);
                }
            }
        }
        self.pipelines.allow_busy_time(busy, is_delayed);
        self.handovers.allow_busy_time(busy.ms, turn.now.mono_ms, is_delayed);
        if is_own {
            self.jobs.allow_busy_time(busy.ms, turn.now.mono_ms);
        }
    }
}
