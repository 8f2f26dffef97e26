//! Starts the first requests of a pipeline. [`Reason`] lists why one may have to wait.

use crate::core::TICK_MS;
use crate::core::coordinate::pipeline::{LaterWrite, Pipeline, RESULT_BYTES_PER_EVENT, Source, Unstarted, only_key_of};
use crate::core::coordinate::read::{CoordinatorClock, Passage};
use crate::core::coordinate::route::{Hop, NextHop, slack_ms};
use crate::core::coordinate::{Awaited, Coordinator, Origin, Task};
use crate::core::local::turn_state::TurnState;
use crate::id::{NodeId, Ticket};
use crate::layout::View;
use crate::operation::{Failure, Operation, Request, Write};

/// The next step of a request.
enum Step {
    Wait(Reason),
    Execute(Task),
    /// It is a decision or has a name, and joins the next proposal.
    Propose(Task),
    /// It reads this node's copy, which has all that the coordinator had at this wall-clock time.
    ReadCopy(Task, u64),
    /// It merges the states of its key, because this node's copy lacks writes.
    Merge(Task),
    Forward(NodeId, Hop),
    Fail(Failure),
    /// Its sender will retry it at another node.
    Drop,
    /// This node cannot execute it, but another owner may.
    FailOrForward(Failure),
}

/// The reason why a request waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    /// A job has its partition.
    Job,
    /// Its coordinator is changing, and earlier requests are still on the way to the previous one.
    RouteChange,
    /// The node to which it would be relayed has missed a ping.
    OverdueCoordinator,
    /// Earlier reads of its pipeline have no answer yet.
    ReadsInFlight,
    /// The coordinator's clock, behind which it can read this node's copy, has not arrived.
    CoordinatorClock,
    /// This copy is applying a transfer, and must not be seen halfway.
    Transfer,
    /// This node has just returned, and has met no other owner yet.
    NoOwnerMet,
    /// This copy lacks events that its session has seen.
    Session,
    /// This copy does not cover the clocks of a read quorum yet.
    ReadBarrier,
    /// Earlier large writes are still on their way to the disk and the peers.
    LargeWrites,
    /// This node may have been bypassed, which the answer to a ping will tell.
    Ping,
    /// The other owners have not handed the partition over yet.
    Handover,
    /// An earlier write of its connection has no outcome yet, and only one of the two is proposed.
    EarlierWrite,
    /// A proposal has no outcome yet, and has this node's next dots or may have been acknowledged.
    Proposal,
    /// Too few owners have promised this node's term.
    Term,
}

/// Returns whether a request is answered even during an atomic apply. An atomic apply can take long, and operators must see the node meanwhile.
fn is_monitoring(request: &Request) -> bool {
    matches!(
        request.operation,
        Operation::Weigh | Operation::Explain | Operation::ExplainStored | Operation::Census { with_ttls: true }
    ) && !request.is_listing()
}

impl Coordinator<'_> {
    /// Starts requests from the front of a pipeline, up to the first that has to wait.
    pub(super) fn advance(&mut self, turn: &mut TurnState<'_>, pipeline: &mut Pipeline) {
        while pipeline.reads_in_flight.pop_front_if(|read| !self.state.pending_requests.contains_key(read)).is_some() {}
        if pipeline.reads_in_flight.is_empty() {
            pipeline.later_writes.clear();
        }
        let has_ended = |(ticket, _): &mut (Ticket, NodeId)| !self.state.pending_requests.contains_key(ticket);
        while pipeline.proposed_in_flight.pop_front_if(has_ended).is_some() {}
        let Some(view) = self.local.view.clone() else { return };
        let mut index = 0;
        while index < pipeline.unstarted.len() && self.state.pipelines.result_bytes <= RESULT_BYTES_PER_EVENT {
            let asked_before = pipeline.unstarted[index].barrier.asked_count();
            match self.decide_next(turn, &view, pipeline, index) {
                // A session's clock only grows, so its later requests wait too. Those of other sessions pass.
                Step::Wait(Reason::Session) => index += 1,
                Step::Wait(_) if pipeline.source == Source::Reports => index += 1,
                Step::Wait(_) => {
                    // If this read could not ask for clocks on arrival, neither could those behind it.
                    if pipeline.unstarted[index].barrier.asked_count() != asked_before {
                        for later in index + 1..pipeline.unstarted.len() {
                            self.prepare_read(turn, pipeline, later);
                        }
                    }
                    return;
                }
                step => {
                    let next = pipeline.unstarted.remove(index).expect("the index is in range");
                    self.start(turn, pipeline, next, step);
                }
            }
        }
    }

    /// Decides what the request at this index does now, and asks other nodes for what it has to wait for.
    #[inline]
    fn decide_next(&mut self, turn: &mut TurnState<'_>, view: &View, pipeline: &mut Pipeline, index: usize) -> Step {
        let next = &mut pipeline.unstarted[index];
        if self.local.jobs.is_busy(next.request.partition) {
            return Step::Wait(Reason::Job);
        }
        let origin = next.caller.origin();
        let partition = next.request.partition;
        if self.is_proposed(&next.request)
            && self.cannot_propose(view, &next.request, turn.now.mono_ms)
            && !self.run_without_majority(origin, &mut next.request)
        {
            return Step::Fail(self.failure_without_majority(view, next.request.route(), turn.now.mono_ms));
        }
        if self.awaits_route(view, origin, &next.request) {
            return Step::Wait(Reason::RouteChange);
        }
        self.apply_cancellations(turn, partition);
        if self.is_cancelled(origin) {
            return Step::Fail(self.failure_without_effect(view, next));
        }
        let hop = self.next_hop(view, next);
        let gets_name =
            matches!(hop, NextHop::Node(..)) && self.gets_name(turn, next, !pipeline.proposed_in_flight.is_empty());
        if let Some((earlier, earlier_node)) = pipeline.proposed_in_flight.back() {
            // Proposed writes keep their order in one node's queue, which other requests would pass. A forwarding node holds those back itself.
            let node = if let NextHop::Node(to, _) = hop { to } else { view.me };
            let is_proposed = gets_name || self.is_proposed(&next.request);
            let must_wait =
                if is_proposed { node != *earlier_node } else { matches!(pipeline.source, Source::Connection(_)) };
            if must_wait || self.holds_later_requests(*earlier) {
                return Step::Wait(Reason::EarlierWrite);
            }
        } else if gets_name && self.state.has_forwarded_write(origin, partition) {
            // A retry may run that write again, which must not follow this one.
            return Step::Wait(Reason::EarlierWrite);
        }
        match hop {
            NextHop::Here => self.decide_here(turn, view, pipeline, index),
            NextHop::Node(to, hop) => {
                let step = self.decide_elsewhere(turn, view, pipeline, index, (to, hop));
                if gets_name && matches!(step, Step::Forward(..)) {
                    let is_only = pipeline.unstarted.len() == 1 && pipeline.proposed_in_flight.is_empty();
                    self.give_name(origin, &mut pipeline.unstarted[index].request, is_only);
                }
                step
            }
            NextHop::None(failure) => Step::Fail(failure),
        }
    }

    /// As [`Coordinator::decide_next`], for a request that another node coordinates.
    #[inline]
    fn decide_elsewhere(
        &mut self,
        turn: &mut TurnState<'_>,
        view: &View,
        pipeline: &mut Pipeline,
        index: usize,
        (to, hop): (NodeId, Hop),
    ) -> Step {
        let next = &pipeline.unstarted[index];
        let is_write = matches!(next.request.operation, Operation::Write(_));
        // Another node's write that this one forwards cannot be retried, so it needs a link that is known to work.
        let is_relayed_write = is_write && matches!(next.caller.origin(), Origin::Node(..));
        if is_relayed_write && view.is_overdue(to) {
            return Step::Wait(Reason::OverdueCoordinator);
        }
        if !pipeline.reads_in_flight.is_empty() {
            // The route changes only when nothing is in flight on it.
            let is_new_route = pipeline.destination != Some(to);
            let is_held = is_write && pipeline.released == 0;
            return if is_new_route || is_held { Step::Wait(Reason::ReadsInFlight) } else { Step::Forward(to, hop) };
        }
        if !self.may_read_copy(to, next) || self.state.attempts.history(next.caller.origin()).is_some() {
            return Step::Forward(to, hop);
        }
        match next.barrier.coordinator_clock(to, pipeline.last_forwarded) {
            CoordinatorClock::Awaited => Step::Wait(Reason::CoordinatorClock),
            CoordinatorClock::Covered { wall_ms } => Step::ReadCopy(self.task_for(view, next), wall_ms),
            // With requests behind it, waiting for a clock would add a round trip for each.
            CoordinatorClock::Unasked if pipeline.unstarted.len() == 1 => {
                self.await_coordinator(turn, pipeline, index, to);
                Step::Wait(Reason::CoordinatorClock)
            }
            CoordinatorClock::Unasked | CoordinatorClock::Unusable => Step::Forward(to, hop),
        }
    }

    /// As [`Coordinator::decide_next`], for a request that this node coordinates.
    #[inline]
    fn decide_here(&mut self, turn: &mut TurnState<'_>, view: &View, pipeline: &mut Pipeline, index: usize) -> Step {
        let next = &mut pipeline.unstarted[index];
        let partition = next.request.partition;
        let task = self.task_for(view, next);
        if let Some(failure) = self.refusal(view, task) {
            return Step::Fail(failure);
        }
        if self.local.is_applying_atomically(partition) && !is_monitoring(&next.request) {
            return Step::Wait(Reason::Transfer);
        }
        if self.state.hides_decision_from(view.me, task.route()) && !is_monitoring(&next.request) {
            return Step::Wait(Reason::Proposal);
        }
        if next.request.is_keyed() && self.awaits_owners(view, next, turn.now.mono_ms) {
            return Step::Wait(Reason::NoOwnerMet);
        }
        if self.lacks_session(&next.request) {
            let may_ask = next.take_turn_to_ask(self.state.pipelines.round);
            if may_ask && index == 0 {
                self.request_peer_clocks(turn, partition);
            }
            return Step::Wait(Reason::Session);
        }
        // A proposed write has its majority in reach, and waits for new owners that have yet to connect.
        let needs_only_majority = task.is_in_term
            && task.required_quorum.max_count() <= view.replicas_on(task.route()).majority_with_lost()
            && self.is_proposed(&next.request);
        // Check before executing, so that a write which cannot reach its quorum has no effect.
        if !next.barrier.has_reports()
            && !needs_only_majority
            && let Some(failure) = self.unreachable_quorum(view, task, &next.request)
        {
            return Step::Fail(failure);
        }

        if next.request.is_quorum_read() {
            return self.decide_read(turn, view, task, pipeline, index);
        }
        if !pipeline.reads_in_flight.is_empty() {
            return Step::Wait(Reason::ReadsInFlight);
        }
        if matches!(next.request.operation, Operation::Write(_)) {
            return self.decide_write(turn, view, task, next);
        }
        Step::Execute(task)
    }

    #[inline]
    fn decide_read(
        &mut self,
        turn: &mut TurnState<'_>,
        view: &View,
        task: Task,
        pipeline: &mut Pipeline,
        index: usize,
    ) -> Step {
        let next = &mut pipeline.unstarted[index];
        let has_reads_in_flight = !pipeline.reads_in_flight.is_empty();
        match self.try_pass_barrier(turn, view, task, next) {
            Passage::Passed if self.could_see_later_write(task.origin, task.partition) => {
                Step::Fail(self.failure_without_effect(view, next))
            }
            // The states of other nodes could have that write too.
            Passage::Merge if self.state.attempts.history(task.origin).is_some() => {
                Step::Fail(self.failure_without_effect(view, next))
            }
            Passage::Passed if !has_reads_in_flight => Step::Execute(task),
            Passage::Merge if !has_reads_in_flight || pipeline.destination == Some(self.local.me.node) => {
                Step::Merge(task)
            }
            Passage::Passed | Passage::Merge => Step::Wait(Reason::ReadsInFlight),
            Passage::Waiting => Step::Wait(Reason::ReadBarrier),
            Passage::Impossible => Step::Fail(self.failure_of_barrier(task, &next.barrier)),
            Passage::NeedsWholeCopy => Step::FailOrForward(Failure::NotAnOwner),
        }
    }

    #[inline]
    fn decide_write(&mut self, turn: &mut TurnState<'_>, view: &View, task: Task, next: &mut Unstarted) -> Step {
        if self.local.large_writes.are_too_many() {
            return Step::Wait(Reason::LargeWrites);
        }
        if self.awaits_ping(view, task.origin, &next.request) {
            return Step::Wait(Reason::Ping);
        }
        // A term would wait for this node's disk. A node that only leaves executes the write, since its sender waits for it.
        let is_replaced = || view.is_impaired(view.me) && view.first_hop(task.route()) != Some(view.me);
        if next.request.name.is_some() && matches!(task.origin, Origin::Node(..)) && is_replaced() {
            return Step::Drop;
        }
        if !self.claim(turn, view, task) {
            return Step::Wait(Reason::Handover);
        }
        let is_proposed = task.is_in_term && self.is_proposed(&next.request);
        if !is_proposed && self.local.has_reserved_dots(task.partition) {
            return Step::Wait(Reason::Proposal);
        }
        if !task.is_in_term {
            return Step::Execute(task);
        }
        if !self.local.is_readable_owner(task.partition) {
            return Step::FailOrForward(self.no_quorum(task.partition, task.required_quorum, Vec::new(), false));
        }
        if is_proposed {
            return Step::Propose(task);
        }
        if next.take_turn_to_ask(self.state.pipelines.round) {
            self.prepare_term(turn, task.route(), false);
        }
        if !self.has_promises(task.route(), task.required_quorum) {
            return Step::Wait(Reason::Term);
        }
        Step::Execute(task)
    }

    fn failure_without_effect(&self, view: &View, next: &Unstarted) -> Failure {
        self.no_quorum(next.request.partition, self.task_for(view, next).required_quorum, Vec::new(), false)
    }

    /// Returns whether a request's session has seen events that are missing here. Waiting for them gives all four guarantees of
    /// "Session Guarantees for Weakly Consistent Replicated Data" (Terry et al. 1994).
    #[inline]
    pub(in crate::core::coordinate) fn lacks_session(&self, request: &Request) -> bool {
        let (Some(session), Some(copy)) = (&request.session, self.local.partitions.get(request.partition)) else {
            return false;
        };
        // The clock that a session gets must cover all that it is shown, so the copy must be whole too.
        request.is_keyed() && (!copy.clock().has_all_of(session) || !self.local.can_be_read(request.partition))
    }

    /// Asks for the clocks that a read behind other requests will need, so that they all share one round trip.
    pub(super) fn prepare_read(&mut self, turn: &mut TurnState<'_>, pipeline: &mut Pipeline, index: usize) {
        if !pipeline.unstarted[index].request.is_quorum_read() {
            return;
        }
        let Some(view) = self.local.view.clone() else { return };
        match self.next_hop(&view, &mut pipeline.unstarted[index]) {
            NextHop::Here => {
                let read = &mut pipeline.unstarted[index];
                if self.local.is_readable_owner(read.request.partition) {
                    self.ask_quorum(turn, &view, self.task_for(&view, read), &mut read.barrier);
                }
            }
            NextHop::Node(to, _) => {
                let clock_of =
                    |index: usize| pipeline.unstarted[index].barrier.coordinator_clock(to, pipeline.last_forwarded);
                // The coordinator's clock must follow every earlier request, so none of those may have to be forwarded.
                let follows_copy_read =
                    matches!(clock_of(index - 1), CoordinatorClock::Awaited | CoordinatorClock::Covered { .. });
                if follows_copy_read
                    && clock_of(index) == CoordinatorClock::Unasked
                    && self.may_read_copy(to, &pipeline.unstarted[index])
                {
                    self.await_coordinator(turn, pipeline, index, to);
                }
            }
            NextHop::None(_) => {}
        }
    }

    #[inline]
    fn await_coordinator(&mut self, turn: &mut TurnState<'_>, pipeline: &mut Pipeline, index: usize, to: NodeId) {
        let read = &mut pipeline.unstarted[index];
        // It gets as much time as a read that is forwarded.
        read.deadline_ms = read.deadline_ms.saturating_add(slack_ms(self.timeout_ms(&read.request)));
        self.ask_coordinator(turn, to, read, pipeline.last_forwarded);
        pipeline.destination = Some(to);
    }

    /// Executes, forwards or fails a request, as decided.
    #[inline]
    fn start(&mut self, turn: &mut TurnState<'_>, pipeline: &mut Pipeline, next: Unstarted, step: Step) {
        let Unstarted { caller, mut request, arrived_ms, deadline_ms, barrier, retry_of, .. } = next;
        // A shorter wait is within the slack that a sender allows.
        if turn.now.mono_ms > arrived_ms + TICK_MS {
            let left_ms = deadline_ms.saturating_sub(turn.now.mono_ms).min(self.timeout_ms(&request));
            request.timeout_ms = u32::try_from(left_ms).ok();
        }
        let timeout_ms = self.timeout_ms(&request);
        let origin = caller.origin();
        let is_read = matches!(request.operation, Operation::Read(_));
        let is_proposed = self.is_proposed(&request);
        let last_ticket = self.local.last_ticket();
        pipeline.released = pipeline.released.saturating_sub(1);
        if matches!(request.operation, Operation::Write(_)) && pipeline.reads_in_flight.is_empty() {
            pipeline.released = pipeline.unstarted.len();
        } else if matches!(request.operation, Operation::Write(_)) {
            let first_event = pipeline.destination.and_then(|to| self.next_event_of(to, request.partition));
            let ticket = Ticket(last_ticket.0 + 1);
            let key_hash = only_key_of(&request, self.local.procedures.as_ref());
            pipeline.later_writes.push(LaterWrite { ticket, first_event, key_hash });
        }

        match step {
            Step::Execute(task) if is_read => {
                self.execute_read(turn, Task { timeout_ms, ..task }, caller, request, &barrier)
            }
            Step::Execute(task) => {
                if let Operation::Write(Write::Call(call)) = &mut request.operation
                    && let Some(history) = self.state.attempts.history(origin).filter(|it| !it.abandoned.is_empty())
                {
                    // A history has the first event of only one attempt.
                    let is_first_retry = history.abandoned.len() == 1;
                    self.local
                        .procedures
                        .mark_retry(call, !is_first_retry || self.could_see_later_write(origin, task.partition));
                }
                if let Some(request) = self.try_fast(turn, caller, request) {
                    self.execute(turn, Task { timeout_ms, ..task }, *request);
                }
            }
            Step::Propose(task) => self.queue_decision(turn, Task { timeout_ms, ..task }, request),
            Step::ReadCopy(task, wall_ms) => {
                self.record_read(origin, barrier.ticket.max(pipeline.last_forwarded), &request);
                // The coordinator's time decides what has expired.
                let own_wall_ms = std::mem::replace(&mut turn.now.wall_ms, wall_ms);
                self.execute_read(turn, task, caller, request, &barrier);
                turn.now.wall_ms = own_wall_ms;
            }
            Step::Merge(task) => self.read_or_fail(turn, Task { timeout_ms, ..task }, *request, None, None),
            Step::Forward(to, hop) => {
                if matches!(origin, Origin::Node(..)) {
                    // The shrinking timeout ends a loop between two nodes that rank the owners differently.
                    request.timeout_ms = u32::try_from(timeout_ms * 3 / 4).ok();
                    self.forward(turn, origin, to, *request);
                } else if let Some(request) = self.try_fast(turn, caller, request) {
                    self.forward_for_client(turn, origin, to, *request, hop);
                }
                pipeline.last_forwarded = self.local.last_ticket();
            }
            Step::Fail(failure) => turn.out.push(origin.fail(failure)),
            Step::Drop => {}
            Step::FailOrForward(failure) => self.fail_or_forward(turn, origin, *request, failure),
            Step::Wait(reason) => unreachable!("a request that waits for {reason:?} stays in its pipeline"),
        }

        if retry_of.is_some() {
            self.state
                .pending_requests
                .range_mut(Ticket(last_ticket.0 + 1)..)
                .for_each(|(_, it)| it.retry_of = retry_of);
        }
        if is_read || is_proposed {
            self.note_in_flight(pipeline, last_ticket);
        }
    }

    /// Adds the read or the proposed write that has just started to those in flight, if it now waits for other nodes.
    ///
    /// Any way of starting a read can end so, as a damaged record leaves it to another owner. It is then the newest pending request,
    /// with a ticket after `ticket_before`.
    #[inline]
    fn note_in_flight(&self, pipeline: &mut Pipeline, ticket_before: Ticket) {
        let Some((&ticket, pending)) = self.state.pending_requests.last_key_value() else { return };
        if ticket <= ticket_before {
            return;
        }
        let node = if let Awaited::Forwarded { to, .. } = pending.awaited { to } else { self.local.me.node };
        if pending.is_proposed {
            pipeline.proposed_in_flight.push_back((ticket, node));
        } else {
            pipeline.reads_in_flight.push_back(ticket);
            pipeline.destination = Some(node);
        }
    }
}
