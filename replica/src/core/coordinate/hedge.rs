//! Hedged reads: a read asks only as many nodes as its quorum needs, and the others if those are slow.
//!
//! After the p95 read latency, a read asks all remaining nodes, which costs 5% more and cuts the tail ("The Tail at
//! Scale", Dean and Barroso 2013). At most 5% of reads may hedge, so that a cluster that is slow as a whole gets no
//! extra load. After a further [`FORCE_AFTER_MS`] a read always hedges. A node that delayed a read is asked last
//! until its next message.

use std::collections::{BTreeSet, VecDeque};

use crate::core::coordinate::{Awaited, Task};
use crate::core::{Action, Core, TurnState};
use crate::id::NodeId;
use crate::message::{Message, Ticket};
use crate::operation::{ByteString, Operation, Read};
use crate::quorum::{AckLevel, Holder, Part, QuorumState, Receipt};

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

/// Timers for reads that have not asked every candidate.
#[derive(Debug)]
pub(in crate::core) struct Hedges {
    /// The time at which each read, by correlation id, asks further nodes if it is still waiting.
    timers: VecDeque<(u64, Ticket)>,
    /// Timers that fired while `hedge_budget` was spent, with the later time at which they hedge regardless.
    postponed_timers: VecDeque<(u64, Ticket)>,
    /// Nodes that delayed a read and have been silent since.
    slow_nodes: BTreeSet<NodeId>,
    /// An estimate of the p95 read latency.
    p95_latency_us: u64,
    /// The number of hedges allowed, times [`READS_PER_HEDGE`].
    hedge_budget: u32,
    stats: HedgeCount,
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
        }
    }
}

impl Hedges {
    pub(super) fn start(&mut self, ticket: Ticket, now_ms: u64) {
        self.stats.reads += 1;
        self.hedge_budget = (self.hedge_budget + 1).min(MAX_BURST * READS_PER_HEDGE);
        self.timers.push_back((now_ms + self.p95_latency_us.div_ceil(1_000), ticket));
    }

    /// Updates the estimate with a read's latency. One slow read outweighs 19 fast ones, so it converges on the p95.
    pub(super) fn record_latency(&mut self, took_ms: u64) {
        let step_us = self.p95_latency_us / 512 + 1;
        let was_slow = took_ms * 1_000 > self.p95_latency_us;
        self.p95_latency_us = if was_slow { self.p95_latency_us + 19 * step_us } else { self.p95_latency_us - step_us };
        self.p95_latency_us = self.p95_latency_us.clamp(MIN_DELAY_US, MAX_DELAY_US);
    }

    /// Returns whether the node delayed a read and has been silent since.
    #[inline]
    pub(super) fn is_slow(&self, node: NodeId) -> bool {
        !self.slow_nodes.is_empty() && self.slow_nodes.contains(&node)
    }

    pub(super) fn mark_slow(&mut self, node: NodeId) {
        self.slow_nodes.insert(node);
    }

    pub(in crate::core) fn clear_slow(&mut self, node: NodeId) {
        if !self.slow_nodes.is_empty() {
            self.slow_nodes.remove(&node);
        }
    }

    pub(in crate::core) fn take_stats(&mut self) -> HedgeCount {
        std::mem::take(&mut self.stats)
    }

    /// Returns when the next hedge is due.
    pub(in crate::core) fn next_ms(&self) -> Option<u64> {
        let first = |queue: &VecDeque<(u64, Ticket)>| queue.front().map(|(due_ms, _)| *due_ms);
        first(&self.timers).into_iter().chain(first(&self.postponed_timers)).min()
    }

    /// Takes a read that is due to hedge.
    fn take_due(&mut self, now_ms: u64, is_waiting: impl Fn(Ticket) -> bool) -> Option<Ticket> {
        let next = |queue: &mut VecDeque<(u64, Ticket)>| {
            let is_due = queue.front().is_some_and(|(due_ms, _)| *due_ms <= now_ms);
            if is_due { queue.pop_front().map(|(_, ticket)| ticket) } else { None }
        };
        while let Some(ticket) = next(&mut self.postponed_timers) {
            if is_waiting(ticket) {
                return Some(ticket);
            }
        }
        while let Some(ticket) = next(&mut self.timers) {
            match self.hedge_budget.checked_sub(READS_PER_HEDGE) {
                _ if !is_waiting(ticket) => {}
                Some(left) => {
                    self.hedge_budget = left;
                    return Some(ticket);
                }
                None => self.postponed_timers.push_back((now_ms + FORCE_AFTER_MS, ticket)),
            }
        }
        None
    }
}

impl Core {
    /// Asks as many owners as the quorum needs, slow ones last, and all stand-ins.
    pub(super) fn query_quorum(&mut self, turn: &mut TurnState<'_>, task: Task, ticket: Ticket) {
        let Some(view) = self.view.clone() else { return };
        let partition = task.partition;
        let me = self.me.node;
        let replicas = view.replicas_on(task.route());
        let candidates = self.candidates(task.route());
        let mut queried = Receipt::default();
        let part = self.role_of(me, partition);
        if part == Part::Owner && self.can_be_read(task.partition) {
            queried.record(Holder { node: me, part, medium: AckLevel::Memory });
        }
        let mut targets = Vec::new();
        let mut can_hedge = false;
        let is_slow = |node: &&NodeId| self.hedges.is_slow(**node);
        let others = || candidates.iter().filter(|node| **node != me);
        for node in others().filter(|node| !is_slow(node)).chain(others().filter(is_slow)) {
            let part = self.role_of(*node, partition);
            if part == Part::Owner
                && replicas.verdict(task.required_quorum, &queried, &candidates) == QuorumState::Reached
            {
                can_hedge = true;
            } else {
                queried.record(Holder { node: *node, part, medium: AckLevel::Memory });
                targets.push(*node);
            }
        }
        if can_hedge {
            self.hedges.start(ticket, turn.now.mono_ms);
        }
        self.fetch(turn, ticket, &targets);
        if let Some(Awaited::Read(reading)) = self.pending_requests.get_mut(&ticket).map(|pending| &mut pending.awaited)
        {
            reading.queried_nodes = targets;
            reading.can_hedge = can_hedge;
        }
    }

    /// Asks every candidate that has not been asked, including new ones.
    pub(super) fn query_remaining(&mut self, turn: &mut TurnState<'_>, ticket: Ticket) {
        let Some(pending) = self.pending_requests.get(&ticket) else { return };
        let mut rest = self.candidates(pending.route());
        if let Some(Awaited::Read(reading)) = self.pending_requests.get_mut(&ticket).map(|pending| &mut pending.awaited)
        {
            rest.retain(|node| *node != self.me.node && !reading.queried_nodes.contains(node));
            reading.queried_nodes.extend(&rest);
            reading.can_hedge = false;
            self.fetch(turn, ticket, &rest);
        }
    }

    fn fetch(&mut self, turn: &mut TurnState<'_>, ticket: Ticket, from: &[NodeId]) {
        let Some(pending) = self.pending_requests.get(&ticket) else { return };
        let Awaited::Read(reading) = &pending.awaited else { return };
        self.bundles.send_before(pending.partition, turn.out);
        for node in from {
            let key = ByteString(reading.key.clone());
            // A state without cells still has its clock.
            let read = if reading.compares_clocks { Read::Cells(Vec::new()) } else { reading.read.for_peers() };
            let fetch = Message::Fetch(ticket, pending.partition, key, read, reading.own_digest);
            turn.out.push(Action::Send(*node, fetch));
        }
    }

    /// Hedges the reads that are due.
    pub(in crate::core) fn send_hedges(&mut self, turn: &mut TurnState<'_>) {
        let (pending, queue) = (&self.pending_requests, &self.queue);
        let can_hedge = |ticket: Ticket| match pending.get(&ticket).map(|pending| &pending.awaited) {
            Some(Awaited::Read(reading)) => reading.can_hedge,
            Some(Awaited::Forwarded { read: Some(request), .. }) => matches!(request.operation, Operation::Read(_)),
            _ => queue.can_hedge(ticket),
        };
        let mut due = Vec::new();
        while let Some(ticket) = self.hedges.take_due(turn.now.mono_ms, can_hedge) {
            due.push(ticket);
        }
        for ticket in due {
            self.hedges.stats.hedged += u64::from(self.hedge_queued(turn, ticket));
            if let Some(pending) = self.pending_requests.get(&ticket)
                && let Awaited::Read(reading) = &pending.awaited
            {
                let has_answered =
                    |node: &NodeId| pending.receipt.contains(*node) || pending.declined_by.contains(node);
                self.hedges.stats.hedged += 1;
                self.hedges.slow_nodes.extend(reading.queried_nodes.iter().copied().filter(|node| !has_answered(node)));
            }
            self.take_over_read(turn, ticket);
            self.query_remaining(turn, ticket);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hedges_beyond_the_budget_are_postponed_but_all_fire_eventually() {
        let mut hedges = Hedges { hedge_budget: 0, ..Hedges::default() };
        (0..10_000).for_each(|n| hedges.start(Ticket(n), 0));
        let due_ms = hedges.next_ms().expect("they wait");
        let take_all = |hedges: &mut Hedges, at_ms| std::iter::from_fn(|| hedges.take_due(at_ms, |_| true)).count();
        assert_eq!(take_all(&mut hedges, due_ms - 1), 0);
        assert_eq!(take_all(&mut hedges, due_ms), MAX_BURST as usize);
        (0..10_000).for_each(|n| hedges.start(Ticket(n), due_ms));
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
