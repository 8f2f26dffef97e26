//! Hedged reads: a read asks only as many nodes as its quorum needs, and the others if those are slow.
//!
//! After the p95 read latency, a read asks all remaining nodes, which costs 5% more and cuts the tail ("The Tail at
//! Scale", Dean and Barroso 2013). At most 5% of reads may hedge, so that a cluster that is slow as a whole gets no
//! extra load. After a further [`FORCE_AFTER_MS`] a read always hedges. A node that delayed a read is asked last
//! until its next message.
//!
//! A read that waits for a slow coordinator *bypasses* it, unless its connection has a write in flight there. It then shows no
//! less than the coordinator has shown to this node before.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::core::coordinate::pipeline::Unstarted;
use crate::core::coordinate::route::{Hop, NextHop, with_time_left};
use crate::core::coordinate::{Awaited, Caller, Coordinator, Kept, Origin, PendingRequest};
use crate::core::local::turn_state::TurnState;
use crate::id::{Actor, Dot, NodeId, PartitionId, Ticket};
use crate::layout::View;
use crate::operation::{Operation, Request};
use crate::quorum::Route;
use crate::vector_clock::Context;

/// The shortest delay before a read hedges.
const MIN_DELAY_US: u64 = 2_000;
/// The longest delay before a read hedges.
const MAX_DELAY_US: u64 = 500_000;
/// The extra delay after which a read hedges even if the budget is spent.
const FORCE_AFTER_MS: u64 = 100;
/// One read in this many may hedge.
const READS_PER_HEDGE: u32 = 20;
/// The most hedges that the budget can accumulate.
const MAX_BURST: u32 = 50;

#[derive(Clone, Copy, Debug)]
struct TimedRead {
    partition: PartitionId,
    ticket: Ticket,
}

/// Timers for reads that have not asked every candidate.
#[derive(Debug)]
pub(super) struct Hedges {
    /// The time at which each read, by correlation id, asks further nodes if it is still waiting.
    timers: VecDeque<(u64, TimedRead)>,
    /// Timers that fired while `hedge_budget` was spent, with the later time at which they hedge regardless.
    postponed_timers: VecDeque<(u64, TimedRead)>,
    /// Nodes that delayed a read and have been silent since.
    slow_nodes: BTreeSet<NodeId>,
    /// An estimate of the p95 read latency.
    p95_latency_us: u64,
    /// The number of hedges allowed, times [`READS_PER_HEDGE`].
    hedge_budget: u32,
    stats: HedgeCount,
    /// The events that the answers to forwarded reads have shown, unless this node had them.
    shown: BTreeMap<PartitionId, Context>,
}

/// Counts of hedged reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HedgeCount {
    /// Reads that could have been hedged.
    pub reads: u64,
    /// Reads that asked further nodes because the first ones were slow.
    pub hedged: u64,
}

impl Default for Hedges {
    fn default() -> Self {
        let timers = VecDeque::new();
        let postponed = VecDeque::new();
        Self {
            timers,
            postponed_timers: postponed,
            slow_nodes: BTreeSet::new(),
            p95_latency_us: 10 * MIN_DELAY_US,
            hedge_budget: MAX_BURST * READS_PER_HEDGE,
            stats: HedgeCount::default(),
            shown: BTreeMap::new(),
        }
    }
}

impl Hedges {
    pub(super) fn start(&mut self, partition: PartitionId, ticket: Ticket, now_ms: u64) {
        self.stats.reads += 1;
        self.hedge_budget = (self.hedge_budget + 1).min(MAX_BURST * READS_PER_HEDGE);
        self.timers.push_back((now_ms + self.p95_latency_us.div_ceil(1_000), TimedRead { partition, ticket }));
    }

    /// Updates the estimate with a read's latency. One slow read outweighs 19 fast ones, so it converges on the p95.
    pub(super) fn record_latency(&mut self, took_ms: u64) {
        let step_us = self.p95_latency_us / 512 + 1;
        let was_slow = took_ms * 1_000 > self.p95_latency_us;
        self.p95_latency_us = if was_slow { self.p95_latency_us + 19 * step_us } else { self.p95_latency_us - step_us };
        self.p95_latency_us = self.p95_latency_us.clamp(MIN_DELAY_US, MAX_DELAY_US);
    }

    /// Records the latency of a read that has all its answers, and stops its timer if that is the next.
    pub(super) fn finish(&mut self, ticket: Ticket, took_ms: u64) {
        self.timers.pop_front_if(|(_, read)| read.ticket == ticket);
        self.record_latency(took_ms);
    }

    pub(super) fn mark_slow(&mut self, node: NodeId) {
        self.slow_nodes.insert(node);
    }

    /// Returns whether the node delayed a read and has been silent since.
    #[inline]
    pub(super) fn is_slow(&self, node: NodeId) -> bool {
        !self.slow_nodes.is_empty() && self.slow_nodes.contains(&node)
    }

    /// Returns whether a copy with this clock has all that forwarded reads have shown.
    fn has_all_shown(&self, partition: PartitionId, clock: &Context) -> bool {
        self.shown.get(&partition).is_none_or(|shown| clock.has_all_of(shown))
    }

    /// Forgets what the partitions with a new coordinator have shown. Some of it may be lost with the old one.
    pub(super) fn forget_shown(&mut self, before: &View, view: &View) {
        self.shown.retain(|partition, _| before.coordinator(*partition) == view.coordinator(*partition));
    }

    pub(super) fn clear_slow(&mut self, node: NodeId) {
        if !self.slow_nodes.is_empty() {
            self.slow_nodes.remove(&node);
        }
    }

    pub(super) fn take_stats(&mut self) -> HedgeCount {
        std::mem::take(&mut self.stats)
    }

    /// Returns when the next hedge is due.
    pub(super) fn next_ms(&self) -> Option<u64> {
        let first = |queue: &VecDeque<(u64, TimedRead)>| queue.front().map(|(due_ms, _)| *due_ms);
        first(&self.timers).into_iter().chain(first(&self.postponed_timers)).min()
    }

    /// Takes a read that is due to hedge.
    fn take_due(&mut self, now_ms: u64, mut is_waiting: impl FnMut(TimedRead) -> bool) -> Option<TimedRead> {
        let next = |queue: &mut VecDeque<(u64, TimedRead)>| {
            let is_due = queue.front().is_some_and(|(due_ms, _)| *due_ms <= now_ms);
            if is_due { queue.pop_front().map(|(_, read)| read) } else { None }
        };
        while let Some(read) = next(&mut self.postponed_timers) {
            if is_waiting(read) {
                return Some(read);
            }
        }
        while let Some(read) = next(&mut self.timers) {
            match self.hedge_budget.checked_sub(READS_PER_HEDGE) {
                _ if !is_waiting(read) => {}
                Some(left) => {
                    self.hedge_budget = left;
                    return Some(read);
                }
                None => self.postponed_timers.push_back((now_ms + FORCE_AFTER_MS, read)),
            }
        }
        None
    }
}

impl Coordinator<'_> {
    /// Returns whether this node can read in place of a slow coordinator. An owner uses its own copy, unless it is still
    /// catching up after an absence, or a delta waits there, which may be that of its client's last write. Any other
    /// node asks another owner.
    pub(super) fn can_replace(&self, coordinator: NodeId, route: Route) -> bool {
        match self.local.partitions.get(route.partition).filter(|copy| copy.cluster.is_replica) {
            Some(copy) => {
                let is_behind = copy.catch_up.may_be_stale || copy.has_waiting();
                self.local.is_readable_owner(route.partition) && !is_behind && !self.has_stepped_aside()
            }
            None => self.other_owner(coordinator, route).is_some(),
        }
    }

    /// Returns whether reads should avoid a node.
    #[inline]
    pub(super) fn is_slow(&self, node: NodeId) -> bool {
        self.state.hedges.is_slow(node)
            || self.local.view.as_ref().is_some_and(|view| view.is_overdue(node) || view.has_stepped_aside(node))
    }

    /// Returns the first event of another node in a partition that this node knows nothing of.
    pub(super) fn next_event_of(&self, node: NodeId, partition: PartitionId) -> Option<Dot> {
        let actor = Actor { node, incarnation: self.local.view.as_ref()?.members.nodes.get(&node)?.incarnation };
        let clocks = self.local.clock(partition).into_iter().chain(self.state.hedges.shown.get(&partition));
        Some(Dot::new(actor, clocks.map(|clock| clock.max(&actor)).max()? + 1))
    }

    /// Returns the first reachable owner other than the coordinator, slow ones last.
    fn other_owner(&self, coordinator: NodeId, route: Route) -> Option<NodeId> {
        let view = self.local.view.as_ref()?;
        let others = view.replicas_on(route).serving.iter().filter(|it| **it != coordinator && view.alive.contains(it));
        others.min_by_key(|node| self.is_slow(**node)).copied()
    }

    /// Returns the node that executes a client's read in place of a slow coordinator, if any does.
    #[inline]
    pub(super) fn bypass(&self, coordinator: NodeId, read: &mut Unstarted) -> Option<NextHop> {
        let is_slow = read.barrier.is_hedged || self.is_slow(coordinator);
        if !is_slow || !self.may_bypass(coordinator, read.caller.origin(), &read.request) {
            return None;
        }
        // The coordinator's next message clears its mark, but says nothing about this read.
        read.barrier.is_hedged = true;
        if self.local.is_replica(read.request.partition) {
            return Some(NextHop::Here);
        }
        Some(NextHop::Node(self.other_owner(coordinator, read.request.route())?, Hop::Direct))
    }

    fn may_bypass(&self, coordinator: NodeId, origin: Origin, request: &Request) -> bool {
        let partition = request.partition;
        if !matches!(request.operation, Operation::Read(_)) || !self.can_replace(coordinator, request.route()) {
            return false;
        }
        if self.local.is_replica(partition) {
            let has_all_shown =
                self.local.clock(partition).is_some_and(|clock| self.state.hedges.has_all_shown(partition, clock));
            if !has_all_shown || self.lacks_session(request) {
                return false;
            }
        }
        !self.state.has_forwarded_write(origin, partition)
    }

    /// Notes the clock of the answer to a forwarded read. Returns `false` if it has bypassed the coordinator, and shows less than
    /// an earlier one.
    pub(super) fn accept_shown(&mut self, route: Route, by: NodeId, clock: &Context) -> bool {
        let partition = route.partition;
        if !self.local.is_replica(partition)
            && let Some(coordinator) = self.local.view.as_ref().and_then(|view| view.next_hop(route))
            && by != coordinator
            && !self.state.hedges.has_all_shown(partition, clock)
        {
            // The read is sent to the coordinator next.
            self.state.hedges.clear_slow(coordinator);
            return false;
        }
        if self.local.clock(partition).is_none_or(|own| !own.has_all_of(clock)) {
            self.state.hedges.shown.entry(partition).or_default().union(clock);
        }
        true
    }

    /// Hedges the reads that are due.
    pub(in crate::core) fn send_hedges(&mut self, turn: &mut TurnState<'_>) {
        loop {
            let is_waiting = |read: TimedRead| match self.state.pipelines.barrier_mut(read.partition, read.ticket) {
                Some(barrier) => barrier.awaited().next().is_some(),
                None => {
                    self.state.pending_requests.contains_key(&read.ticket)
                        || self.state.confirmations.is_awaited(read.ticket)
                }
            };
            let Some(TimedRead { partition, ticket }) = self.state.hedges.take_due(turn.now.mono_ms, is_waiting) else {
                return;
            };
            self.state.hedges.stats.hedged += 1;
            if let Some(barrier) = self.state.pipelines.barrier_mut(partition, ticket) {
                barrier.is_hedged = true;
                self.state.hedges.slow_nodes.extend(barrier.awaited());
                self.state.pipelines.wake(partition);
            } else if !self.give_up_round(turn.now, ticket) {
                self.take_back_reads(turn, partition, ticket);
                self.query_remaining(turn, ticket);
            }
        }
    }

    /// Returns a slow forwarded read to its pipeline with the others in flight, if they may all bypass the coordinator.
    fn take_back_reads(&mut self, turn: &TurnState<'_>, partition: PartitionId, ticket: Ticket) {
        let Some(PendingRequest { awaited: Awaited::Forwarded { to, .. }, .. }) =
            self.state.pending_requests.get(&ticket)
        else {
            return;
        };
        self.state.hedges.slow_nodes.insert(*to);
        let Some(pipeline) = self.state.pipelines.with_read(partition, ticket) else { return };
        // If a later read has been answered, a second attempt of an earlier one could show more than that.
        let may_bypass = |read: &Ticket| match self.state.pending_requests.get(read) {
            Some(PendingRequest {
                origin, awaited: Awaited::Forwarded { to, kept: Kept::Read(request), .. }, ..
            }) => self.may_bypass(*to, *origin, request),
            _ => false,
        };
        if pipeline.has_later_writes() || !pipeline.reads_in_flight.iter().all(may_bypass) {
            return;
        }
        for read in pipeline.reads_in_flight.clone() {
            self.take_back(turn, read, true);
        }
    }

    /// Returns the reads behind one that starts again to their pipeline, so that they do not pass it.
    pub(super) fn take_back_later_reads(&mut self, turn: &TurnState<'_>, partition: PartitionId, first: Ticket) {
        let Some(pipeline) = self.state.pipelines.with_read(partition, first) else { return };
        if pipeline.has_later_writes() {
            return;
        }
        for read in pipeline.reads_in_flight.clone() {
            if read > first {
                self.take_back(turn, read, false);
            }
        }
    }

    /// Returns a forwarded read to its pipeline. Its answer is then ignored.
    fn take_back(&mut self, turn: &TurnState<'_>, read: Ticket, is_hedged: bool) {
        let Some(pending) = self.state.pending_requests.get(&read) else { return };
        let Awaited::Forwarded { kept: Kept::Read(request), .. } = &pending.awaited else { return };
        let caller = Caller::Answer(pending.origin);
        let first_ticket = pending.retry_of.unwrap_or(read);
        let request = Box::new(with_time_left(turn, Request::clone(request), pending.deadline_ms));
        self.state.pending_requests.remove(&read);
        let mut again = self.unstarted(turn, caller, request);
        again.barrier.is_hedged = is_hedged;
        self.requeue(again, first_ticket);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hedges_beyond_the_budget_are_postponed_but_all_fire_eventually() {
        let mut hedges = Hedges { hedge_budget: 0, ..Hedges::default() };
        (0..10_000).for_each(|n| hedges.start(PartitionId::of_slot(0), Ticket(n), 0));
        let due_ms = hedges.next_ms().expect("they wait");
        let take_all = |hedges: &mut Hedges, at_ms| std::iter::from_fn(|| hedges.take_due(at_ms, |_| true)).count();
        assert_eq!(take_all(&mut hedges, due_ms - 1), 0);
        assert_eq!(take_all(&mut hedges, due_ms), MAX_BURST as usize);
        (0..10_000).for_each(|n| hedges.start(PartitionId::of_slot(0), Ticket(n), due_ms));
        assert_eq!(take_all(&mut hedges, due_ms + FORCE_AFTER_MS - 1), MAX_BURST as usize);
        assert_eq!(
            take_all(&mut hedges, due_ms + 2 * FORCE_AFTER_MS),
            20_000 - 2 * MAX_BURST as usize,
            "each does in the end"
        );
    }

    #[test]
    fn hedge_delay_converges_on_p95_read_latency() {
        let mut hedges = Hedges::default();
        for n in 0..20_000_u64 {
            hedges.record_latency(if n % 40 == 0 { 300 } else { n % 20 });
        }
        assert!((14_000..=24_000).contains(&hedges.p95_latency_us), "{} us", hedges.p95_latency_us);
        (0..20_000).for_each(|_| hedges.record_latency(0));
        assert_eq!(hedges.p95_latency_us, MIN_DELAY_US);
    }
}
