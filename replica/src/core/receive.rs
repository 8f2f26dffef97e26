//! Validates the messages of other replicas and dispatches them.

use crate::context::Context;
use crate::core::coordinate::Caller;
use crate::core::{Action, Core, MergeReport, Origin, TurnState};
use crate::id::NodeId;
use crate::message::{Delivery, IncarnationLimit, Message, Page, SurveyAnswer};
use crate::partition::Merged;
use crate::quorum::{AckLevel, Part};

impl Core {
    /// Handles a message, unless it must wait for a job.
    pub(super) fn on_message(&mut self, turn: &mut TurnState<'_>, from: NodeId, message: Message) {
        if let Some(message) = self.jobs.admit(from, message, turn.now) {
            let partition = message.partition();
            self.on_peer(turn, from, message);
            self.resume_waiters(turn, partition);
        }
    }

    fn on_peer(&mut self, turn: &mut TurnState<'_>, from: NodeId, message: Message) {
        self.hedges.clear_slow(from);
        let partition = message.partition();
        if !message.is_well_formed() {
            let alarm = format!("partition {partition}: ignored invalid events from node {from}");
            return turn.out.push(Action::Alarm(alarm));
        }
        // An acknowledgement names no events.
        let is_ack = matches!(message, Message::DeltaHeld(..) | Message::HeldUnder(..) | Message::FetchedSame(..));
        if let Some(local) = self.partitions.get(partition).filter(|_| !is_ack) {
            // The peer may now learn of any event here.
            local.mark_observed();
            if message.exceeds(&local.last_event()) {
                if !std::mem::replace(&mut self.needs_incarnation, true) {
                    turn.out.push(Action::Amnesia(Some(from)));
                }
                // A request is still answered, though no write is made before this node has a new incarnation.
                if !message.is_request() {
                    return;
                }
            } else if message.exceeds(&IncarnationLimit::at(turn.now.wall_ms, &local.cluster.roster)) {
                turn.out.push(Action::Disbelieved(from));
                if !message.is_request() {
                    return;
                }
            }
        }
        let origin = |ticket| Origin::Node(from, ticket, partition);
        match message {
            Message::Forward(ticket, request) | Message::ForwardRead(ticket, request, _) => {
                self.on_request(turn, Caller::Answer(origin(ticket)), Box::new(request), None);
            }
            Message::ForwardWithClock(ticket, request, clock) => {
                self.on_request(turn, Caller::Answer(origin(ticket)), Box::new(request), Some(clock));
            }
            Message::ForwardWrite(ticket, request) => {
                self.on_request(turn, Caller::CountsAcks(origin(ticket)), Box::new(request), None);
            }
            Message::ForwardAgain(ticket, request, history) => {
                let is_detour = history.is_detour;
                self.note_history(turn.now.mono_ms, origin(ticket), &request, *history);
                if is_detour {
                    self.on_detour(turn, from, ticket, request);
                } else {
                    self.on_request(turn, Caller::Answer(origin(ticket)), Box::new(request), None);
                }
            }
            Message::Handover(_, message) => self.on_handover(turn, from, partition, *message),
            Message::Term(_, message) => self.on_term_message(turn, from, partition, *message),
            Message::Detour(ticket, request) => self.on_detour(turn, from, ticket, request),
            Message::Bundle(bundle) => {
                let mut items = bundle.items();
                while let Some(message) = self.receive_items(turn, from, &mut items, 0, &mut |_, _, _| true) {
                    self.on_message(turn, from, message);
                }
            }
            Message::Forwarded(ticket, _, answer) => self.on_forwarded(turn, from, ticket, answer),
            Message::ForwardedBy(by, ticket, _, answer) => self.on_forwarded(turn, by, ticket, answer),
            Message::OrderedDelta(_, delivery, needs, changes) => {
                self.on_delta(turn, from, partition, delivery, Some(needs), changes);
            }
            Message::Delta(ticket, _, level, changes) => {
                self.on_delta(turn, from, partition, Delivery::Acknowledge(ticket, level), None, changes);
            }
            Message::DeltaFor(to, ticket, _, level, changes) => {
                self.on_delta(turn, from, partition, Delivery::AcknowledgeTo(to, ticket, level), None, changes);
            }
            Message::DeltaWritten(ticket, _, level, written, changes) => {
                self.on_delta(turn, from, partition, Delivery::Written(ticket, level, written), None, changes);
            }
            Message::Relay(_, rest, changes) => {
                self.on_delta(turn, from, partition, Delivery::Relay(rest), None, changes);
            }
            Message::DeltaWaiting(ticket, _, level) => self.on_delta_waiting(turn, from, ticket, level),
            Message::DeltaHeld(ticket, _, ack_level) => self.on_write_ack(turn, from, ticket, ack_level, None),
            Message::HeldUnder(ticket, _, ack_level, placement) => {
                self.on_write_ack(turn, from, ticket, ack_level, Some(placement));
            }
            Message::DeltaRefused(ticket, _) => self.on_declined(turn, from, ticket),
            Message::Fetch(ticket, partition, key, read, digest) => {
                self.on_fetch(turn, from, ticket, partition, &key.0, &read, digest);
            }
            Message::FetchedSame(ticket, _) => self.on_fetched(turn, from, Part::Owner, partition, ticket, None),
            Message::FetchedState(ticket, _, state, clock) => {
                self.on_fetched(turn, from, Part::Owner, partition, ticket, Some((*state, clock)));
            }
            Message::FetchedAside(ticket, _, state) => {
                self.on_fetched(turn, from, Part::StandIn, partition, ticket, state.map(|it| *it));
            }
            Message::FetchedNothing(ticket, _) => self.on_fetched_nothing(turn, from, partition, ticket),
            Message::Inspect(ticket, partition, key) => {
                self.on_inspect(turn, from, ticket, partition, &key.0, AckLevel::Memory);
            }
            Message::InspectStored(ticket, partition, key) => {
                self.on_inspect(turn, from, ticket, partition, &key.0, AckLevel::Disk);
            }
            Message::Inspected(ticket, _, report) if self.pending_requests.contains_key(&ticket) => {
                self.on_inspected(turn, from, ticket, *report);
            }
            // A node of an earlier release gets `Inspect` in place of `Survey`.
            Message::Inspected(ticket, _, report) => {
                self.on_survey_answer(turn, partition, from, ticket, SurveyAnswer::Stored(report.clock));
            }
            Message::Survey(ticket, _, wanted) => self.on_survey(turn, partition, from, ticket, &wanted),
            Message::Surveyed(ticket, _, answer) => self.on_survey_answer(turn, partition, from, ticket, answer),
            Message::Clock(partition, note, clock) => self.on_clock(turn, from, partition, note, clock),
            Message::Verify(partition, comparison) => self.on_verify(turn, from, partition, *comparison),
            Message::Close(partition, actor) => self.on_close(turn, from, partition, actor),
            Message::Closed(partition, actor, dots) => {
                if let Some(local) = self.partitions.get_mut(partition) {
                    local.record_fence_report(from, &actor, dots);
                }
            }
            Message::Pull(partition, clock) => self.on_pull(turn, from, partition, &clock),
            Message::Missing(_, missing) => {
                self.on_page(turn, from, partition, Page::Missing(missing), &Context::new())
            }
            Message::PageWithNeeds(_, page, needs) => self.on_page(turn, from, partition, page, &needs),
            Message::MustStream(partition) => self.on_must_stream(turn, from, partition),
            Message::Stream(partition, after) => self.on_stream(turn, from, partition, after),
            Message::Unreadable(partition) => self.on_unreadable(from, partition),
            Message::WhoMayOwn(partition) => self.on_who_may_own(turn, from, partition),
            Message::MayOwn(partition, placement, nodes) => self.on_may_own(turn, partition, placement, &nodes),
            Message::Streamed(_, range) => self.on_page(turn, from, partition, Page::Range(range), &Context::new()),
        }
    }

    pub(super) fn report_merges(&self, turn: &mut TurnState<'_>, from: NodeId, joined: Merged) {
        let merged = joined.merge_notes.into_iter().map(|note| Action::Merged(MergeReport { from, note }));
        turn.out.extend(merged);
        if let Some(dot) = joined.reused_dot {
            turn.out.push(Action::Alarm(format!(
                "dot {dot} names different writes here and on node {from}: two processes have written as the same actor"
            )));
        }
    }
}
