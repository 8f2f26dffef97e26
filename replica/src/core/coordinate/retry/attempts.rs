//! Keeps the earlier attempts of requests, and cancels those that their senders have given up on.
//! `partition/write/cancellation.rs` explains why a cancelled attempt does no harm.

use std::collections::BTreeMap;

use crate::core::Action;
use crate::core::coordinate::handover::send;
use crate::core::coordinate::{Coordinator, Origin};
use crate::core::local::turn_state::TurnState;
use crate::id::{NodeId, PartitionId, Ticket};
use crate::message::handover::{Attempt, Handover};
use crate::message::{Change, HandoverMessage, History, Message};
use crate::operation::{Answer, Failure, Operation, Request};
use crate::quorum::Route;

/// The time for which a cancelled attempt is remembered. No connection delays a message for longer.
const CANCELLED_MS: u64 = 120_000;
/// The time past a request's timeout for which it may still start.
const HISTORY_SLACK_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(in crate::core::coordinate) struct Attempts {
    /// The history of each unanswered request that has one. That of another node's request ends at the given time.
    histories: BTreeMap<Origin, (History, u64)>,
    /// Each with the time until which it is kept.
    cancelled: BTreeMap<Attempt, u64>,
}

impl Attempts {
    #[inline]
    pub(in crate::core::coordinate) fn is_empty(&self) -> bool {
        self.histories.is_empty()
    }

    #[inline]
    pub(in crate::core::coordinate) fn history(&self, origin: Origin) -> Option<&History> {
        self.histories.get(&origin).map(|(history, _)| history)
    }

    pub(super) fn history_mut(&mut self, origin: Origin) -> &mut History {
        &mut self.histories.entry(origin).or_default().0
    }

    /// Returns whether a request is the retry of a write.
    #[inline]
    pub(in crate::core::coordinate) fn is_retry(&self, origin: Origin) -> bool {
        self.history(origin).is_some_and(|history| !history.abandoned.is_empty())
    }

    /// Forgets the histories of the clients' requests that these actions answer. A retried write that fails may take effect.
    pub(in crate::core::coordinate) fn end(&mut self, actions: &mut [Action]) {
        for action in actions {
            if let Action::Answer(id, answer) = action
                && let Some((history, _)) = self.histories.remove(&Origin::Client(*id))
                && let Answer::Failed(failure) = answer
                && let Some(first) = history.abandoned.first()
            {
                if let Failure::NoQuorum { may_take_effect, .. } = failure {
                    *may_take_effect = true;
                } else if history.must_not_see.is_some() {
                    // After any other failure its caller would repeat the reads, which could then see the first attempt.
                    let silent = vec![first.receiver];
                    *failure = Failure::NoQuorum { needed: 1, answered: Vec::new(), silent, may_take_effect: true };
                }
            }
        }
    }
}

impl Coordinator<'_> {
    /// Keeps the history of another node's request.
    pub(in crate::core) fn note_history(&mut self, now_ms: u64, origin: Origin, request: &Request, history: History) {
        let until_ms = (now_ms + HISTORY_SLACK_MS).saturating_add(self.timeout_ms(request));
        self.state.attempts.histories.insert(origin, (history, until_ms));
    }

    pub(in crate::core::coordinate) fn forget_old_attempts(&mut self, now_ms: u64) {
        self.state.attempts.cancelled.retain(|_, until_ms| *until_ms > now_ms);
        self.state.attempts.histories.retain(|origin, (_, until_ms)| match origin {
            Origin::Client(_) => true,
            Origin::Node(.., partition) => *until_ms > now_ms || self.local.jobs.is_busy(*partition),
        });
    }

    /// Returns the attempt under which the client's node knows another node's request.
    pub(super) fn attempt_of(&self, origin: Origin) -> Option<Attempt> {
        let Origin::Node(sender, ticket, _) = origin else { return None };
        let first_hop = self.state.attempts.history(origin).and_then(|history| history.first_hop);
        first_hop.or(Some(Attempt { sender, ticket, receiver: self.local.me.node }))
    }

    /// Returns the history that a request takes to the next node, if it has one.
    pub(in crate::core::coordinate) fn history_to_send(&self, origin: Origin, request: &Request) -> Option<History> {
        if !self.state.handovers.is_enabled {
            return None;
        }
        let history = self.state.attempts.history(origin).cloned();
        match self.attempt_of(origin) {
            first_hop @ Some(_) if matches!(request.operation, Operation::Write(_)) => {
                Some(History { first_hop, ..history.unwrap_or_default() })
            }
            _ => history,
        }
    }

    /// Records that the attempt of a write is given up for a retry.
    pub(super) fn abandon(
        &mut self,
        turn: &mut TurnState<'_>,
        origin: Origin,
        partition: PartitionId,
        attempt: Attempt,
    ) {
        self.state.attempts.history_mut(origin).abandoned.push(attempt);
        // Its claim may end before it has pulled the cancellation.
        if self.state.handovers.is_enabled
            && self.local.view.as_ref().is_some_and(|view| view.is_silent(attempt.receiver))
        {
            turn.out.push(send(attempt.receiver, partition, Handover::Abandon(attempt.ticket)));
        }
    }

    pub(in crate::core::coordinate) fn on_abandoned(&mut self, now_ms: u64, sender: NodeId, ticket: Ticket) {
        self.state
            .attempts
            .cancelled
            .insert(Attempt { sender, ticket, receiver: self.local.me.node }, now_ms + CANCELLED_MS);
    }

    #[inline]
    pub(in crate::core::coordinate) fn is_cancelled(&self, origin: Origin) -> bool {
        let cancelled = &self.state.attempts.cancelled;
        !cancelled.is_empty() && self.attempt_of(origin).is_some_and(|attempt| cancelled.contains_key(&attempt))
    }

    /// Returns whether the retry of a read, or of a call that reads, could see a later write of its connection in this copy.
    #[inline]
    pub(in crate::core::coordinate) fn could_see_later_write(&self, origin: Origin, partition: PartitionId) -> bool {
        let Some(first) = self.state.attempts.history(origin).and_then(|history| history.must_not_see) else {
            return false;
        };
        // A write that the first node has forwarded here has this node's dots.
        let was_forwarded_here =
            self.state.attempts.histories.keys().any(
                |other| matches!(other, Origin::Node(from, _, of) if *from == first.actor.node && *of == partition),
            );
        was_forwarded_here || self.local.clock(partition).is_none_or(|clock| clock.contains(&first))
    }

    /// Returns the changes that cancel the earlier attempts of a write which has made these.
    pub(in crate::core::coordinate) fn cancel_abandoned(
        &mut self,
        turn: &mut TurnState<'_>,
        origin: Origin,
        partition: PartitionId,
        retried: &[Change],
    ) -> Vec<Change> {
        let abandoned =
            self.state.attempts.history(origin).map(|history| history.abandoned.clone()).unwrap_or_default();
        self.write_cancellations(turn, partition, &abandoned, retried)
    }

    /// Has the next coordinator cancel a write that is not retried.
    pub(super) fn request_cancellation(&mut self, turn: &mut TurnState<'_>, route: Route, attempt: Attempt) {
        match self.local.view.as_ref().and_then(|view| view.first_hop(route)) {
            Some(to) if to != self.local.me.node => turn.out.push(send(to, route.partition, Handover::Cancel(attempt))),
            _ => self.cancel_attempt(turn, route.partition, attempt),
        }
    }

    pub(in crate::core::coordinate) fn cancel_attempt(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        attempt: Attempt,
    ) {
        if self.local.has_reserved_dots(partition) {
            let message = Message::Handover(partition, Box::new(HandoverMessage(Handover::Cancel(attempt))));
            self.state.proposals.defer(self.local.me.node, message);
        } else if self.local.can_write_unasked(partition) {
            let changes = self.write_cancellations(turn, partition, &[attempt], &[]);
            self.replication.send_unacknowledged(self.local, turn, partition, &changes);
        }
    }

    fn write_cancellations(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        attempts: &[Attempt],
        retried: &[Change],
    ) -> Vec<Change> {
        let env = self.local.env(turn.now);
        let written = self.local.transact(turn, partition, |copy, txn| copy.cancel(txn, env, attempts, retried));
        written.unwrap_or_else(|why| {
            turn.out.push(Action::Alarm(format!("partition {partition}: cannot cancel a write: {why:?}")));
            Vec::new()
        })
    }

    /// Applies the partition's cancellations to all that has arrived. It precedes every request.
    #[inline]
    pub(in crate::core) fn apply_cancellations(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        if self.local.partitions.get(partition).is_some_and(|copy| copy.has_due_cancellations()) {
            self.apply_due_cancellations(turn, partition);
        }
    }

    #[cold]
    fn apply_due_cancellations(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        if !self.local.can_write_unasked(partition) {
            return;
        }
        let env = self.local.env(turn.now);
        match self.local.transact(turn, partition, |copy, txn| copy.apply_cancellations(txn, env)) {
            Ok((attempts, changes)) => {
                let until_ms = turn.now.mono_ms + CANCELLED_MS;
                self.state.attempts.cancelled.extend(attempts.into_iter().map(|attempt| (attempt, until_ms)));
                self.replication.send_unacknowledged(self.local, turn, partition, &changes);
            }
            Err(why) => {
                turn.out.push(Action::Alarm(format!("partition {partition}: cannot apply its cancellations: {why:?}")));
            }
        }
    }
}
