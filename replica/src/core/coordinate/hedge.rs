//! Hedged reads: a read asks only as many nodes as its quorum needs, and the others if those are slow.
//!
//! After the p95 read latency, a read asks all remaining nodes, which costs 5% more and cuts the tail ("The Tail at
//! Scale", Dean and Barroso 2013). At most 5% of reads may hedge, so that a cluster that is slow as a whole gets no
//! extra load. A read that has waited a further [`AT_LAST_MS`] always hedges. A node that delayed a read is asked last
//! until it is heard from again.

use std::collections::{BTreeSet, VecDeque};

use crate::core::coordinate::{Awaited, Task};
use crate::core::{Action, Core, Step};
use crate::id::NodeId;
use crate::message::{Message, Ticket};
use crate::operation::{ByteString, Operation};
use crate::quorum::{AckLevel, Holder, Part, Receipt, Verdict};

/// The shortest delay before a read hedges.
const LEAST_US: u64 = 2_000;
/// The longest delay before a read hedges.
const MOST_US: u64 = 500_000;
/// The extra delay after which a read hedges even if the budget is spent.
const AT_LAST_MS: u64 = 100;
/// One read in this many may hedge.
const ONE_IN: u32 = 20;
/// The most hedges that the budget can accumulate.
const BURST: u32 = 50;

/// Timers for reads that have not asked every candidate.
#[derive(Debug)]
pub(in crate::core) struct Hedges {
    /// The time at which each read hedges if it is still waiting.
    due: VecDeque<(u64, Ticket)>,
    /// Reads whose hedge was postponed because the budget was spent.
    at_last: VecDeque<(u64, Ticket)>,
    /// Nodes that delayed a read and have been silent since.
    late: BTreeSet<NodeId>,
    /// An estimate of the p95 read latency.
    wait_us: u64,
    /// The number of hedges allowed, times [`ONE_IN`].
    budget: u32,
    count: HedgeCount,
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
        let (due, at_last) = (VecDeque::new(), VecDeque::new());
        Self {
            due,
            at_last,
            late: BTreeSet::new(),
            wait_us: 10 * LEAST_US,
            budget: BURST * ONE_IN,
            count: HedgeCount::default(),
        }
    }
}

impl Hedges {
    pub(super) fn start(&mut self, ticket: Ticket, now_ms: u64) {
        self.count.reads += 1;
        self.budget = (self.budget + 1).min(BURST * ONE_IN);
        self.due.push_back((now_ms + self.wait_us.div_ceil(1_000), ticket));
    }

    /// Updates the estimate with a read's latency. One slow read outweighs 19 fast ones, so it converges on the p95.
    pub(super) fn learn(&mut self, took_ms: u64) {
        let step_us = self.wait_us / 512 + 1;
        let was_slow = took_ms * 1_000 > self.wait_us;
        self.wait_us = if was_slow { self.wait_us + 19 * step_us } else { self.wait_us - step_us };
        self.wait_us = self.wait_us.clamp(LEAST_US, MOST_US);
    }

    /// Returns whether the node delayed a read and has been silent since.
    pub(super) fn is_late(&self, node: NodeId) -> bool {
        self.late.contains(&node)
    }

    pub(super) fn note_late(&mut self, node: NodeId) {
        self.late.insert(node);
    }

    pub(in crate::core) fn heard(&mut self, node: NodeId) {
        if !self.late.is_empty() {
            self.late.remove(&node);
        }
    }

    pub(in crate::core) fn take_count(&mut self) -> HedgeCount {
        std::mem::take(&mut self.count)
    }

    /// Returns when the next hedge is due.
    pub(in crate::core) fn next_ms(&self) -> Option<u64> {
        let first = |queue: &VecDeque<(u64, Ticket)>| queue.front().map(|(due_ms, _)| *due_ms);
        first(&self.due).into_iter().chain(first(&self.at_last)).min()
    }

    /// Takes a read that is due to hedge.
    fn take(&mut self, now_ms: u64, is_waiting: impl Fn(Ticket) -> bool) -> Option<Ticket> {
        let next = |queue: &mut VecDeque<(u64, Ticket)>| {
            let is_due = queue.front().is_some_and(|(due_ms, _)| *due_ms <= now_ms);
            if is_due { queue.pop_front().map(|(_, ticket)| ticket) } else { None }
        };
        while let Some(ticket) = next(&mut self.at_last) {
            if is_waiting(ticket) {
                return Some(ticket);
            }
        }
        while let Some(ticket) = next(&mut self.due) {
            match self.budget.checked_sub(ONE_IN) {
                _ if !is_waiting(ticket) => {}
                Some(left) => {
                    self.budget = left;
                    return Some(ticket);
                }
                None => self.at_last.push_back((now_ms + AT_LAST_MS, ticket)),
            }
        }
        None
    }
}

impl Core {
    /// Asks as many owners as the quorum needs, slow ones last, and all stand-ins.
    pub(super) fn ask_enough(&mut self, step: &mut Step<'_>, task: Task, ticket: Ticket) {
        let Some(view) = self.view.clone() else { return };
        let (partition, me) = (task.partition, self.me.node);
        let replicas = view.on(task.route());
        let candidates = self.candidates(task.route());
        let mut asked = Receipt::default();
        let part = self.part_of(me, partition);
        if part == Part::Owner && self.can_be_read(task.route()) {
            asked.note(Holder { node: me, part, medium: AckLevel::Memory });
        }
        let (mut now, mut may_ask_more) = (Vec::new(), false);
        let is_late = |node: &&NodeId| self.hedges.is_late(**node);
        let others = || candidates.iter().filter(|node| **node != me);
        for node in others().filter(|node| !is_late(node)).chain(others().filter(is_late)) {
            let part = self.part_of(*node, partition);
            if part == Part::Owner && replicas.verdict(task.need, &asked, &candidates) == Verdict::Reached {
                may_ask_more = true;
            } else {
                asked.note(Holder { node: *node, part, medium: AckLevel::Memory });
                now.push(*node);
            }
        }
        if may_ask_more {
            self.hedges.start(ticket, step.now.mono_ms);
        }
        self.fetch(step, ticket, &now);
        if let Some(Awaited::Read(reading)) = self.pending.get_mut(&ticket).map(|pending| &mut pending.what) {
            (reading.asked, reading.may_ask_more) = (now, may_ask_more);
        }
    }

    /// Asks every candidate that has not been asked, including new ones.
    pub(super) fn ask_the_rest(&mut self, step: &mut Step<'_>, ticket: Ticket) {
        let Some(pending) = self.pending.get(&ticket) else { return };
        let mut rest = self.candidates(pending.route());
        if let Some(Awaited::Read(reading)) = self.pending.get_mut(&ticket).map(|pending| &mut pending.what) {
            rest.retain(|node| *node != self.me.node && !reading.asked.contains(node));
            reading.asked.extend(&rest);
            reading.may_ask_more = false;
            self.fetch(step, ticket, &rest);
        }
    }

    fn fetch(&self, step: &mut Step<'_>, ticket: Ticket, from: &[NodeId]) {
        let Some(pending) = self.pending.get(&ticket) else { return };
        let Awaited::Read(reading) = &pending.what else { return };
        for node in from {
            let (key, read) = (ByteString(reading.key.clone()), reading.read.of_others());
            let fetch = Message::Fetch(ticket, pending.partition, key, read, reading.own_digest);
            step.out.push(Action::Send(*node, fetch));
        }
    }

    /// Hedges the reads that are due.
    pub(in crate::core) fn hedge(&mut self, step: &mut Step<'_>) {
        let pending = &self.pending;
        let may_ask_more = |ticket: Ticket| match pending.get(&ticket).map(|pending| &pending.what) {
            Some(Awaited::Read(reading)) => reading.may_ask_more,
            Some(Awaited::Forwarded { read: Some(request), .. }) => matches!(request.operation, Operation::Read(_)),
            _ => false,
        };
        let mut due = Vec::new();
        while let Some(ticket) = self.hedges.take(step.now.mono_ms, may_ask_more) {
            due.push(ticket);
        }
        for ticket in due {
            if let Some(pending) = self.pending.get(&ticket)
                && let Awaited::Read(reading) = &pending.what
            {
                let has_answered = |node: &NodeId| pending.receipt.contains(*node) || pending.declined.contains(node);
                self.hedges.count.hedged += 1;
                self.hedges.late.extend(reading.asked.iter().copied().filter(|node| !has_answered(node)));
            }
            self.read_instead(step, ticket);
            self.ask_the_rest(step, ticket);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hedges_beyond_the_budget_are_postponed_but_all_fire_eventually() {
        let mut hedges = Hedges { budget: 0, ..Hedges::default() };
        (0..10_000).for_each(|n| hedges.start(Ticket(n), 0));
        let due_ms = hedges.next_ms().expect("they wait");
        let take_all = |hedges: &mut Hedges, at_ms| std::iter::from_fn(|| hedges.take(at_ms, |_| true)).count();
        assert_eq!(take_all(&mut hedges, due_ms - 1), 0);
        assert_eq!(take_all(&mut hedges, due_ms), BURST as usize);
        (0..10_000).for_each(|n| hedges.start(Ticket(n), due_ms));
        assert_eq!(take_all(&mut hedges, due_ms + AT_LAST_MS - 1), BURST as usize);
        assert_eq!(take_all(&mut hedges, due_ms + 2 * AT_LAST_MS), 20_000 - 2 * BURST as usize, "each does in the end");
    }

    #[test]
    fn hedge_delay_converges_on_p95_read_latency() {
        let mut hedges = Hedges::default();
        for n in 0..20_000_u64 {
            hedges.learn(if n % 40 == 0 { 300 } else { n % 20 });
        }
        assert!((14_000..=24_000).contains(&hedges.wait_us), "{} us", hedges.wait_us);
        (0..20_000).for_each(|_| hedges.learn(0));
        assert_eq!(hedges.wait_us, LEAST_US);
    }
}
