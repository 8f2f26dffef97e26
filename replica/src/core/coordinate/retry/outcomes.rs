//! Keeps the retry of an idempotent write from running again if its first attempt has arrived.
//!
//! Other clients may have seen that attempt, and a second run would undo what they have written since. So the coordinator sends each
//! recipient of the delta the *outcome* too. They keep the latest outcomes in memory, and pass them on to a node that pulls those events.
//!
//! The long reply of a [named](super::names) write is kept in the same way, which spares it the disks.

use std::collections::VecDeque;

use crate::core::RetryPolicy;
use crate::core::coordinate::handover::send;
use crate::core::coordinate::{Coordinator, CoordinatorState, Origin, Task};
use crate::core::local::turn_state::TurnState;
use crate::id::{Dot, NodeId, PartitionId, RequestName};
use crate::message::handover::{Executed, Handover};
use crate::operation::{Outcome, Written};
use crate::partition::SHARED_REPLY_BYTES;
use crate::quorum::{Locality, Receipt};
use crate::vector_clock::Context;

/// The most that a core keeps. A sender stops forwarding soon after its answers have stopped, so its last outcomes are among the latest.
const MAX_BYTES: usize = 1024 * 1024;
/// An outcome with a longer reply is not shared.
const MAX_REPLY_BYTES: usize = *SHARED_REPLY_BYTES.end();
/// They are dropped when none has been added for this many timeouts.
const KEPT_TIMEOUTS: u64 = 5;

#[derive(Debug, Default)]
pub(in crate::core::coordinate) struct Outcomes {
    /// The oldest is first.
    all: VecDeque<(PartitionId, Executed)>,
    bytes: usize,
    last_added_ms: u64,
}

impl Outcomes {
    fn select(&self, partition: PartitionId, is_wanted: impl Fn(&Executed) -> bool) -> Vec<Executed> {
        let wanted = self.all.iter().filter(|(of, executed)| *of == partition && is_wanted(executed));
        wanted.map(|(_, executed)| executed.clone()).collect()
    }
}

fn bytes_of(executed: &Executed) -> usize {
    size_of::<(PartitionId, Executed)>() + executed.outcome.said.len()
}

impl CoordinatorState {
    #[inline]
    pub(in crate::core) fn keep_outcome(&mut self, now_ms: u64, partition: PartitionId, executed: Executed) {
        let outcomes = &mut self.outcomes;
        outcomes.last_added_ms = now_ms;
        outcomes.bytes += bytes_of(&executed);
        outcomes.all.push_back((partition, executed));
        while outcomes.bytes > MAX_BYTES
            && let Some((_, oldest)) = outcomes.all.pop_front()
        {
            outcomes.bytes -= bytes_of(&oldest);
        }
    }

    /// Sends the outcomes of the writes that a clock lacks. `form` must take the same lane as the message that they are to precede.
    pub(in crate::core) fn send_outcomes(
        &self,
        turn: &mut TurnState<'_>,
        to: NodeId,
        partition: PartitionId,
        clock: &Context,
        form: fn(Vec<Executed>) -> Handover,
    ) {
        // A write without events follows the last one that the clock has.
        let lacking = self.outcomes.select(partition, |executed| !clock.contains(&executed.next_dot));
        if !lacking.is_empty() {
            turn.out.push(send(to, partition, form(lacking)));
        }
    }

    /// Sends a node that surveys for these events the outcomes of their writes.
    pub(in crate::core) fn send_outcomes_of(
        &self,
        turn: &mut TurnState<'_>,
        to: NodeId,
        partition: PartitionId,
        events: &Context,
    ) {
        let is_wanted = |executed: &Executed| executed.dots().is_some_and(|(first, _)| events.contains(&first));
        let wanted = self.outcomes.select(partition, is_wanted);
        if !wanted.is_empty() {
            turn.out.push(send(to, partition, Handover::Pulled(wanted)));
        }
    }
}

impl Coordinator<'_> {
    /// Returns whether the outcome of this sender's write is to be shared.
    #[inline]
    pub(in crate::core::coordinate) fn shares_outcome(&self, origin: Origin) -> bool {
        matches!(origin, Origin::Node(..)) && self.local.settings.repeats_writes == RetryPolicy::Once
    }

    /// Shares the outcome of a forwarded write that has just made this many events.
    pub(in crate::core::coordinate) fn share_outcome(
        &mut self,
        turn: &mut TurnState<'_>,
        task: Task,
        written: &Written,
        events: u64,
    ) {
        let (Some(attempt), Some(copy)) = (self.attempt_of(task.origin), self.local.partitions.get(task.partition))
        else {
            return;
        };
        if written.said.0.len() <= MAX_REPLY_BYTES {
            let next_dot = Dot::new(self.local.me, copy.minted() + 1);
            let outcome = Outcome::of(written);
            self.share(
                turn,
                task,
                Executed { sender: attempt.sender, ticket: attempt.ticket, next_dot, events, outcome },
            );
        }
    }

    /// Keeps an outcome, and sends it to the recipients of its write, in all zones.
    pub(in crate::core::coordinate) fn share(&mut self, turn: &mut TurnState<'_>, task: Task, executed: Executed) {
        let mut recipients = self.write_recipients(task);
        if task.required_quorum.locality == Locality::Zone
            && let Some(view) = &self.local.view
        {
            let owners = view.replicas(task.partition).serving.iter().copied();
            recipients.extend(owners.filter(|node| view.is_remote(*node) && view.alive.contains(node)));
        }
        for node in recipients.into_iter().filter(|node| *node != executed.sender) {
            turn.out.push(send(node, task.partition, Handover::Executed(vec![executed.clone()])));
        }
        self.state.keep_outcome(turn.now.mono_ms, task.partition, executed);
    }

    /// Returns the reply of the attempt of a named write that has these events.
    pub(in crate::core::coordinate) fn shared_reply(&self, name: &RequestName, events: &Context) -> Option<Vec<u8>> {
        let is_it = |it: &&Executed| {
            (it.sender, it.ticket) == (name.sender, name.ticket)
                && it.dots().is_some_and(|(first, _)| events.contains(&first))
        };
        let executed = self.state.outcomes.all.iter().rev().map(|(_, executed)| executed).find(is_it)?;
        Some(executed.outcome.said.clone())
    }

    /// Returns the result of a retry's latest attempt that this copy shows.
    pub(in crate::core::coordinate) fn earlier_result(&mut self, task: Task) -> Option<Written> {
        let attempts = &self.state.attempts.history(task.origin)?.abandoned;
        let clock = self.local.clock(task.partition)?;
        let outcomes = &mut self.state.outcomes;
        for attempt in attempts.iter().rev() {
            let mut kept = outcomes.all.iter().rev().map(|(_, executed)| executed);
            let Some(executed) = kept.find(|it| (it.sender, it.ticket) == (attempt.sender, attempt.ticket)) else {
                continue;
            };
            if clock.max(&executed.next_dot.actor) + 1 >= executed.next_dot.counter {
                return Some(executed.outcome.clone().into_written(executed.dots(), Receipt::default()));
            }
        }

        // It runs again, so the later writes of its sender must too, or it would take effect after them.
        let first = attempts.first()?;
        outcomes.all.retain(|(of, it)| (*of, it.sender) != (task.partition, first.sender) || it.ticket < first.ticket);
        outcomes.bytes = outcomes.all.iter().map(|(_, executed)| bytes_of(executed)).sum();
        None
    }

    pub(in crate::core::coordinate) fn forget_old_outcomes(&mut self, now_ms: u64) {
        let kept_ms = self.local.settings.timeout_ms.saturating_mul(KEPT_TIMEOUTS);
        if now_ms.saturating_sub(self.state.outcomes.last_added_ms) > kept_ms {
            self.state.outcomes = Outcomes::default();
        }
    }
}
