//! Answers that show writes which their coordinator has not flushed yet.
//!
//! The coordinator sends such an answer at once, and the forwarding node holds it until any owner has those writes on disk.
//! So the answer survives a coordinator whose disk hangs, or that fails after it has executed the connection's next write.

use crate::core::TICK_MS;
use crate::core::coordinate::handover::send;
use crate::core::coordinate::write::LARGE_DELTA_BYTES;
use crate::core::coordinate::{Awaited, Coordinator, Origin};
use crate::core::local::durability::WaitFor;
use crate::core::local::turn_state::TurnState;
use crate::id::{NodeId, PartitionId, Ticket};
use crate::layout::View;
use crate::message::handover::Handover;
use crate::operation::Answer;
use crate::store::BatchSeq;
use crate::vector_clock::Context;

#[derive(Debug)]
pub(super) struct UnflushedAnswer {
    answer: Answer,
    /// The events that it may show.
    clock: Context,
    arrived_ms: u64,
    /// A batch with which this node has all of them.
    own_batch: Option<BatchSeq>,
}

impl Coordinator<'_> {
    /// Answers a request once the partition's writes are as durable as this node promises.
    pub(super) fn answer_when_durable(
        &mut self,
        turn: &mut TurnState<'_>,
        origin: Origin,
        partition: PartitionId,
        answer: Answer,
    ) {
        let until = WaitFor::Promised(self.local.last_batch_of(partition));
        let is_unflushed = self.local.awaited_batch(until).is_some();
        let may_answer_early = is_unflushed && self.state.handovers.is_enabled && keeps_its_place(&answer);
        if let Origin::Node(to, ticket, _) = origin
            && may_answer_early
            && let Some(clock) = self.local.clock(partition).cloned()
        {
            let answer = Box::new(answer.into_wire_form());
            turn.out.push(send(to, partition, Handover::Unflushed { ticket, answer, clock }));
            self.local.emit_after(turn, until, send(to, partition, Handover::Durable(ticket)));
        } else {
            self.local.emit_after(turn, until, origin.answer(answer));
        }
    }

    pub(super) fn on_unflushed(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        ticket: Ticket,
        answer: Answer,
        clock: Context,
    ) {
        self.promote(turn, ticket);
        if let Some(pending) = self.state.pending_requests.get_mut(&ticket)
            && let Awaited::Forwarded { to, unflushed, .. } = &mut pending.awaited
            && *to == from
        {
            let arrived_ms = turn.now.mono_ms;
            *unflushed = Some(Box::new(UnflushedAnswer { answer, clock, arrived_ms, own_batch: None }));
        }
    }

    pub(super) fn on_durable(&mut self, turn: &mut TurnState<'_>, ticket: Ticket) {
        if let Some(pending) = self.state.pending_requests.get_mut(&ticket)
            && let Awaited::Forwarded { to, unflushed, .. } = &mut pending.awaited
            && let Some(unflushed) = unflushed.take()
        {
            let by = *to;
            self.on_forwarded(turn, by, ticket, unflushed.answer);
        }
    }

    pub(super) fn on_ask_durable(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        partition: PartitionId,
        ticket: Ticket,
        events: &Context,
    ) {
        if self.local.clock(partition).is_some_and(|clock| clock.has_all_of(events)) {
            let until = WaitFor::Promised(self.local.last_batch_of(partition));
            self.local.emit_after(turn, until, send(from, partition, Handover::Durable(ticket)));
        }
    }

    /// Turns to all owners for the answers whose coordinator is slow to flush.
    pub(super) fn watch_unflushed(&mut self, turn: &mut TurnState<'_>, view: &View) {
        let mut stored_here = Vec::new();
        for (&ticket, pending) in &mut self.state.pending_requests {
            let Awaited::Forwarded { unflushed: Some(unflushed), .. } = &mut pending.awaited else { continue };
            let partition = pending.partition;
            if let Some(copy) = self.local.partitions.get(partition)
                && copy.clock().has_all_of(&unflushed.clock)
            {
                stored_here.push((ticket, *unflushed.own_batch.get_or_insert(copy.last_batch)));
            } else if turn.now.mono_ms >= unflushed.arrived_ms + TICK_MS / 2 {
                for node in view.replicas(partition).serving.iter().filter(|node| **node != view.me) {
                    let clock = unflushed.clock.clone();
                    turn.out.push(send(*node, partition, Handover::AskDurable { ticket, clock }));
                }
            }
        }
        for (ticket, batch) in stored_here {
            if self.local.awaited_batch(WaitFor::Promised(batch)).is_none() {
                self.on_durable(turn, ticket);
            }
        }
    }
}

/// Returns whether an answer is so small that the report of its flush cannot overtake it.
fn keeps_its_place(answer: &Answer) -> bool {
    let bytes = match answer {
        Answer::Found(found) => found.size_bytes(),
        Answer::Written(written) => written.said.0.len(),
        _ => return false,
    };
    (bytes as u64) < LARGE_DELTA_BYTES
}
