//! Validates the messages of other replicas and dispatches them to the parts. So are the results of a flush.

use crate::core::coordinate::{Caller, Origin};
use crate::core::local::durability::Deferred;
use crate::core::local::turn_state::TurnState;
use crate::core::{Action, Core};
use crate::id::NodeId;
use crate::message::handover::Handover;
use crate::message::{Delivery, IncarnationLimit, Message, Page};
use crate::quorum::{AckLevel, Part};
use crate::store::BatchSeq;
use crate::vector_clock::Context;

impl Core {
    /// Handles a message, unless it must wait for a job or a proposal.
    pub(super) fn on_message(&mut self, turn: &mut TurnState<'_>, from: NodeId, message: Message) {
        if let Some(message) = self.local.jobs.admit(from, message, turn.now)
            && let Some(message) = self.coordinator.admit(from, message)
        {
            let partition = message.partition();
            self.on_peer(turn, from, message);
            self.receiver().resume_waiters(turn, partition);
        }
    }

    /// Resumes the messages and the upkeep that have waited for proposals which have ended.
    #[inline]
    pub(super) fn resume_after_proposals(&mut self, turn: &mut TurnState<'_>) {
        while let Some((partition, messages)) = self.coordinator.take_ended_proposal() {
            for (from, message) in messages {
                self.on_message(turn, from, message);
            }
            self.upkeep().resume_postponed(turn, partition);
        }
    }

    fn on_peer(&mut self, turn: &mut TurnState<'_>, from: NodeId, message: Message) {
        self.coordinator.note_message_from(from);
        let partition = message.partition();
        if !message.is_well_formed() {
            let alarm = format!("partition {partition}: ignored invalid events from node {from}");
            return turn.out.push(Action::Alarm(alarm));
        }
        // An acknowledgement names no events.
        let is_ack = matches!(message, Message::DeltaHeld(..) | Message::HeldUnder(..) | Message::FetchedSame(..));
        if !is_ack && let Some(copy) = self.local.partitions.get(partition) {
            // The peer may now learn of any event here.
            copy.mark_observed();
            if message.exceeds(&copy.last_event()) {
                if !std::mem::replace(&mut self.local.needs_incarnation, true) {
                    turn.out.push(Action::Amnesia(Some(from)));
                }
                // A request is still answered, though no write is made before this node has a new incarnation.
                if !message.is_request() {
                    return;
                }
            } else if message.exceeds(&IncarnationLimit::at(turn.now.wall_ms, &copy.cluster.roster)) {
                turn.out.push(Action::Disbelieved(from));
                if !message.is_request() {
                    return;
                }
            }
        }
        let origin = |ticket| Origin::Node(from, ticket, partition);
        match message {
            Message::ForwardOnce(ticket, mut request, mut name) => {
                let is_detour = std::mem::take(&mut name.is_detour);
                request.name = Some(name);
                if is_detour {
                    self.coordinator().on_detour(turn, from, ticket, request);
                } else {
                    self.coordinator().on_request(turn, Caller::Answer(origin(ticket)), Box::new(request), None);
                }
            }
            Message::Forward(ticket, request) => {
                self.coordinator().on_request(turn, Caller::Answer(origin(ticket)), Box::new(request), None);
            }
            Message::ForwardWithClock(ticket, request, clock) => {
                self.coordinator().on_request(turn, Caller::Answer(origin(ticket)), Box::new(request), Some(clock));
            }
            Message::ForwardWrite(ticket, request) => {
                self.coordinator().on_request(turn, Caller::CountsAcks(origin(ticket)), Box::new(request), None);
            }
            Message::ForwardAgain(ticket, request, history) => {
                let is_detour = history.is_detour;
                self.coordinator().note_history(turn.now.mono_ms, origin(ticket), &request, *history);
                if is_detour {
                    self.coordinator().on_detour(turn, from, ticket, request);
                } else {
                    self.coordinator().on_request(turn, Caller::Answer(origin(ticket)), Box::new(request), None);
                }
            }
            Message::Handover(_, message) => self.coordinator().on_handover(turn, from, partition, *message),
            Message::Term(_, message) => self.coordinator().on_term_message(turn, from, partition, *message),
            Message::Detour(ticket, request) => self.coordinator().on_detour(turn, from, ticket, request),
            Message::Bundle(bundle) => {
                let mut items = bundle.items();
                while let Some(message) = self.receiver().receive_items(turn, from, &mut items, 0, &mut |_, _, _| true)
                {
                    self.on_message(turn, from, message);
                }
            }
            Message::Forwarded(ticket, _, answer) => self.coordinator().on_forwarded(turn, from, ticket, answer),
            Message::ForwardedBy(by, ticket, _, answer) => self.coordinator().on_forwarded(turn, by, ticket, answer),
            Message::OrderedDelta(_, delivery, dependencies, changes) => {
                self.receiver().on_delta(turn, from, partition, delivery, Some(dependencies), changes);
            }
            Message::Delta(ticket, _, level, changes) => {
                self.receiver().on_delta(turn, from, partition, Delivery::Acknowledge(ticket, level), None, changes);
            }
            Message::DeltaFor(to, ticket, _, level, changes) => {
                self.receiver().on_delta(
                    turn,
                    from,
                    partition,
                    Delivery::AcknowledgeTo(to, ticket, level),
                    None,
                    changes,
                );
            }
            Message::DeltaWritten(ticket, _, level, written, changes) => {
                self.receiver().on_delta(
                    turn,
                    from,
                    partition,
                    Delivery::Written(ticket, level, written),
                    None,
                    changes,
                );
            }
            Message::Relay(_, rest, changes) => {
                self.receiver().on_delta(turn, from, partition, Delivery::Relay(rest), None, changes);
            }
            Message::DeltaWaiting(ticket, _, level) => self.coordinator().on_delta_waiting(turn, from, ticket, level),
            Message::DeltaHeld(ticket, _, ack_level) => {
                self.coordinator().on_write_ack(turn, from, ticket, ack_level, None)
            }
            Message::HeldUnder(ticket, _, ack_level, placement) => {
                self.coordinator().on_write_ack(turn, from, ticket, ack_level, Some(placement));
            }
            Message::DeltaRefused(ticket, _) => self.coordinator().on_declined(turn, from, ticket),
            Message::Fetch(ticket, partition, key, read, digest) => {
                self.receiver().on_fetch(turn, from, ticket, partition, &key.0, &read, digest);
            }
            Message::FetchedSame(ticket, _) => {
                self.coordinator().on_fetched(turn, from, Part::Owner, partition, ticket, None)
            }
            Message::FetchedState(ticket, _, state, clock) => {
                self.coordinator().on_fetched(turn, from, Part::Owner, partition, ticket, Some((*state, clock)));
            }
            Message::FetchedAside(ticket, _, state) => {
                self.coordinator().on_fetched(turn, from, Part::StandIn, partition, ticket, state.map(|it| *it));
            }
            Message::FetchedNothing(ticket, _) => self.coordinator().on_fetched_nothing(turn, from, partition, ticket),
            Message::Inspect(ticket, partition, key) => {
                self.receiver().on_inspect(turn, from, ticket, partition, &key.0, AckLevel::Memory);
            }
            Message::InspectStored(ticket, partition, key) => {
                self.receiver().on_inspect(turn, from, ticket, partition, &key.0, AckLevel::Disk);
            }
            Message::Inspected(ticket, _, report) => {
                self.coordinator().on_inspected(turn, from, ticket, *report);
            }
            Message::Survey(ticket, _, wanted) => {
                self.coordinator.send_outcomes_of(turn, from, partition, &wanted);
                self.anti_entropy().on_survey(turn, partition, from, ticket, &wanted);
            }
            Message::Surveyed(ticket, _, answer) => {
                self.receiver().on_survey_answer(turn, partition, from, ticket, answer)
            }
            Message::Clock(partition, note, clock) => self.on_clock(turn, from, partition, note, clock),
            Message::Verify(partition, comparison) => self.anti_entropy().on_verify(turn, from, partition, *comparison),
            Message::Close(partition, actor) => self.anti_entropy().on_close(turn, from, partition, actor),
            Message::Closed(partition, actor, dots) => {
                if let Some(copy) = self.local.partitions.get_mut(partition) {
                    copy.record_fence_report(from, &actor, dots);
                }
            }
            Message::Pull(partition, clock) => {
                self.coordinator.send_outcomes(turn, from, partition, &clock, Handover::Pulled);
                self.anti_entropy().on_pull(turn, from, partition, &clock);
            }
            Message::Missing(_, missing) => {
                self.receiver().on_page(turn, from, partition, Page::Missing(missing), &Context::new())
            }
            Message::PageWithNeeds(_, page, dependencies) => {
                self.receiver().on_page(turn, from, partition, page, &dependencies)
            }
            Message::MustStream(partition) => self.anti_entropy().on_must_stream(turn, from, partition),
            Message::Stream(partition, after) => self.anti_entropy().on_stream(turn, from, partition, after),
            Message::Unreadable(partition) => self.anti_entropy().on_unreadable(from, partition),
            Message::WhoMayOwn(partition) => self.ownership.on_who_may_own(&self.local, turn, from, partition),
            Message::MayOwn(partition, placement, nodes) => self.on_may_own(turn, partition, placement, &nodes),
            Message::Streamed(_, range) => {
                self.receiver().on_page(turn, from, partition, Page::Range(range), &Context::new())
            }
        }
    }

    /// Releases everything that has waited for this batch or an earlier one, in the order of the batches.
    pub(super) fn on_flushed(&mut self, turn: &mut TurnState<'_>, seq: BatchSeq) {
        for deferred in self.local.take_flushed(seq) {
            match deferred {
                Deferred::Action(action, _) => turn.out.push(action),
                Deferred::OwnWrite { ticket, level, is_applied } => {
                    self.coordinator().on_own_write(turn, ticket, level, is_applied)
                }
                Deferred::OwnVote(route, vote) => {
                    let me = self.local.me.node;
                    self.coordinator().on_vote(turn, me, route, vote);
                }
                Deferred::Reply { to, partition, ticket, level } => {
                    self.replication.reply_to_node(turn, to, partition, ticket, level)
                }
                Deferred::OwnReport(ticket, report) => {
                    let me = self.local.me.node;
                    self.coordinator().on_inspected(turn, me, ticket, *report);
                }
            }
        }
    }
}
