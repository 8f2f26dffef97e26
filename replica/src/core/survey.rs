//! Sends and answers the messages of a search for lost events (`partition/release.rs`).

use crate::context::Context;
use crate::core::in_flight::RepairRequest;
use crate::core::{Action, Core, TurnState};
use crate::id::{NodeId, PartitionId};
use crate::layout::View;
use crate::message::{Change, Message, SurveyAnswer, Ticket};
use crate::partition::Partition;

impl Core {
    /// Asks all members for the events that this replica needs and no peer has reported.
    pub(super) fn survey_members(&mut self, turn: &mut TurnState<'_>, view: &View, partition: PartitionId) {
        let is_blocked =
            |local: &Partition| local.cluster.is_replica && (local.has_waiting() || !local.needs_nothing());
        if !self.partitions.get(partition).is_some_and(is_blocked)
            || !view.members.current().all(|(node, _)| view.alive.contains(node))
        {
            return;
        }
        let new_ticket = self.new_ticket();
        let Some(local) = self.partitions.get_mut(partition) else { return };
        let Some((ticket, members)) = local.survey_members(new_ticket, turn.now.mono_ms) else { return };
        for node in members {
            self.survey_member(turn, partition, node, ticket);
        }
    }

    fn survey_member(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, node: NodeId, ticket: Ticket) {
        let Some(local) = self.partitions.get(partition) else { return };
        if node == self.me.node {
            let answer = SurveyAnswer::Stored(local.kept_dots());
            self.on_survey_answer(turn, partition, node, ticket, answer);
        } else {
            turn.out.push(Action::Send(node, Message::Survey(ticket, partition, local.wanted_dots())));
        }
    }

    pub(super) fn on_survey(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        from: NodeId,
        ticket: Ticket,
        wanted: &Context,
    ) {
        let max_bytes = self.settings.answer_bytes;
        let answer = self.transact_or_warn(turn, partition, |local, txn| local.answer_survey(txn, wanted, max_bytes));
        let Some(answer) = answer else { return };
        let has_deltas = matches!(answer, SurveyAnswer::Deltas(_));
        let reply = Action::Send(from, Message::Surveyed(ticket, partition, answer));
        if !has_deltas {
            return turn.out.push(reply);
        }
        let request = RepairRequest::HeldDeltas(wanted.clone());
        if self.repairs_in_flight.is_in_flight(from, partition, &request, turn.now.mono_ms) {
            return;
        }
        self.repairs_in_flight.record(from, partition, request, turn.now.mono_ms);
        // The asker accepts the deltas even if their author is fenced. Flush first, so that a crash cannot remove them
        // from this node's fence report.
        self.request_flush(partition);
        self.emit_when_on_disk(turn, partition, reply);
    }

    pub(super) fn on_survey_answer(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        from: NodeId,
        ticket: Ticket,
        answer: SurveyAnswer,
    ) {
        let stored = match answer {
            SurveyAnswer::Stored(stored) => stored,
            SurveyAnswer::Deltas(deltas) => return self.on_wanted_deltas(turn, partition, from, ticket, &deltas),
        };
        let new_ticket = self.new_ticket();
        let now_ms = turn.now.mono_ms;
        let has_released = self.transact_or_warn(turn, partition, |local, _| {
            Ok(local.record_survey_answer(from, ticket, &stored, new_ticket, now_ms))
        });
        if has_released == Some(true) {
            self.waiting.mark_ready(partition);
        }
    }

    /// Holds a member's deltas, and asks it for the rest. The limit on held deltas does not apply, because the deltas
    /// that are held already may need the new ones.
    fn on_wanted_deltas(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        from: NodeId,
        ticket: Ticket,
        deltas: &[(Context, Vec<Change>)],
    ) {
        // Without room, the answer is dropped. The member is asked again, and no event is released meanwhile.
        if !self.has_room() {
            return;
        }
        let has_news = self.transact_or_warn(turn, partition, |local, txn| Ok(local.hold_wanted(txn, ticket, deltas)));
        if has_news != Some(true) {
            return;
        }
        for change in deltas.iter().flat_map(|(_, changes)| changes) {
            if let Some(entry) = &change.entry {
                self.observe_writer_hlc(turn, change.dot.actor.node, entry.at);
            }
        }
        self.waiting.mark_ready(partition);
        self.survey_member(turn, partition, from, ticket);
    }
}
