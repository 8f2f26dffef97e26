//! Sends and answers the messages of a search for lost events (`partition/causal_order/lost_events.rs`).

use crate::core::Action;
use crate::core::local::turn_state::TurnState;
use crate::core::receive::Receiver;
use crate::id::{NodeId, PartitionId, Ticket};
use crate::layout::View;
use crate::message::{Change, Message, SurveyAnswer};
use crate::partition::Partition;
use crate::vector_clock::Context;

impl Receiver<'_> {
    /// Asks all members for the events that this replica needs and no peer has reported.
    pub(in crate::core) fn survey_members(&mut self, turn: &mut TurnState<'_>, view: &View, partition: PartitionId) {
        let is_blocked =
            |copy: &Partition| copy.cluster.is_replica && (copy.has_waiting() || !copy.has_all_dependencies());
        if !self.local.partitions.get(partition).is_some_and(is_blocked)
            || !view.members.current().all(|(node, _)| view.alive.contains(node))
        {
            return;
        }
        let new_ticket = self.local.new_ticket();
        let Some(copy) = self.local.partitions.get_mut(partition) else { return };
        let Some((ticket, members)) = copy.survey_members(new_ticket, turn.now.mono_ms) else { return };
        for node in members {
            self.survey_member(turn, partition, node, ticket);
        }
    }

    fn survey_member(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, node: NodeId, ticket: Ticket) {
        let Some(copy) = self.local.partitions.get(partition) else { return };
        if node == self.local.me.node {
            let answer = SurveyAnswer::Stored(copy.kept_dots());
            self.on_survey_answer(turn, partition, node, ticket, answer);
        } else {
            turn.out.push(Action::Send(node, Message::Survey(ticket, partition, copy.wanted_dots())));
        }
    }

    pub(in crate::core) fn on_survey_answer(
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
        let new_ticket = self.local.new_ticket();
        let now_ms = turn.now.mono_ms;
        let has_released = self.local.transact_or_warn(turn, partition, |copy, _| {
            Ok(copy.record_survey_answer(from, ticket, &stored, new_ticket, now_ms))
        });
        if has_released == Some(true) {
            self.state.waiting.mark_ready(partition);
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
        if !self.local.has_room() {
            return;
        }
        let has_news =
            self.local.transact_or_warn(turn, partition, |copy, txn| Ok(copy.hold_wanted(txn, ticket, deltas)));
        if has_news != Some(true) {
            return;
        }
        for change in deltas.iter().flat_map(|(_, changes)| changes) {
            if let Some(entry) = &change.entry {
                self.local.observe_writer_hlc(turn, change.dot.actor.node, entry.at);
            }
        }
        self.state.waiting.mark_ready(partition);
        self.survey_member(turn, partition, from, ticket);
    }
}
