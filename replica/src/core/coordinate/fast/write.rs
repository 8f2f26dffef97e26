//! Writes on the fast path.

use std::sync::Arc;

use crate::core::bundles::{MAX_ITEM_BYTES, MemberIndex, Owners};
use crate::core::coordinate::fast::queue::{Queued, State};
use crate::core::coordinate::fast::{Brief, Caller, Plan};
use crate::core::coordinate::route::slack_ms;
use crate::core::coordinate::{Awaited, CALL_BYTES_PER_RECORD, PendingRequest};
use crate::core::durability::Deferred;
use crate::core::{Core, Origin, TurnState};
use crate::id::{Dot, PartitionId};
use crate::message::Ticket;
use crate::operation::{Answer, Operation, Request, Write};
use crate::pack::bundle::{Outcome, Recipient, Reply};
use crate::partition::{Applied, PendingWrite};
use crate::quorum::{AckLevel, Receipt};

/// Returns whether a write is small, and has no context that needs checking or no siblings to report.
#[inline]
pub(super) fn is_eligible(key: &[u8], write: &Write) -> bool {
    write.observed().is_none() && !write.clears() && key.len() + write.size_bytes() <= MAX_ITEM_BYTES
}

impl Core {
    /// Executes a write, and packs its delta for the other owners.
    #[expect(clippy::boxed_local, reason = "the request arrives boxed, and unboxing would copy it")]
    pub(super) fn write_fast(&mut self, turn: &mut TurnState<'_>, caller: Caller, plan: Plan, request: Box<Request>) {
        let Operation::Write(write) = &request.operation else { return };
        let partition = request.partition;
        let procedures = Arc::clone(&self.procedures);
        let call = if let Write::Call(call) = write { Some(&call.0) } else { None };
        let budget =
            self.record_budget(turn, partition).filter(|_| call.is_none_or(|it| procedures.may_become_job(it)));
        let mut pending = PendingWrite::with_notes(self.env(turn.now), procedures.is_watched());
        let mut delta = self.bundles.delta.take().unwrap_or_default();
        delta.takes_patches = self.sends_patches;
        pending.set_delta(delta);
        let executed = self.transact_within(turn, partition, budget, |p, txn| {
            txn.check_budget(call.map_or(0, |call| call.len() as u64 / CALL_BYTES_PER_RECORD))?;
            p.write_into(txn, (&request.key, write), &*procedures, &mut pending)
        });
        let delta = pending.delta.take().expect("a write keeps its packer");
        // Its quorum must not shrink, which only the ordinary path can express.
        let is_unrecorded = delta.dots.is_some_and(|(first, _)| self.has_unrecorded_removal(partition, &first));
        let delta = self.bundles.delta.insert(delta);
        let outcome = Outcome {
            changed: pending.outcome.changed,
            number: pending.outcome.number,
            said: std::mem::take(&mut pending.outcome.said.0),
            counter_runs: std::mem::take(&mut delta.counter_runs),
        };
        let timeout_ms = request.timeout_ms.map_or(self.settings.timeout_ms, u64::from);
        let failure = match (executed, delta.dots) {
            (Ok(()), Some(dots)) if !is_unrecorded && delta.changes.len() + outcome.said.len() <= MAX_ITEM_BYTES => {
                return self.replicate_fast(turn, (caller, plan), (partition, timeout_ms), outcome, dots);
            }
            (Ok(()), dots) => {
                let changes = delta.to_changes();
                delta.clear();
                let task = self.task_of(caller, (partition, plan.needed), timeout_ms);
                let written = outcome.into_written(dots, Receipt::default());
                let Err(failure) = self.replicate(turn, task, written, changes, Vec::new()) else { return };
                failure
            }
            (Err(_), _) if turn.is_over_budget => {
                return self.write_as_job(turn, self.task_of(caller, (partition, plan.needed), timeout_ms), *request);
            }
            (Err(failure), _) => failure,
        };
        self.fail_or_forward(turn, caller.origin(), *request, failure);
    }

    /// Sends the delta that has just been packed.
    #[inline]
    fn replicate_fast(
        &mut self,
        turn: &mut TurnState<'_>,
        (caller, Plan { owners, needed }): (Caller, Plan),
        (partition, timeout_ms): (PartitionId, u64),
        outcome: Outcome,
        dots: (Dot, u64),
    ) {
        let needs = self.take_delta_needs(partition);
        if self.view.as_ref().is_some_and(|view| view.has_zones()) {
            let bytes = self.bundles.delta.as_ref().map_or(0, |delta| delta.changes.len());
            self.zone_lag_samples.record_packed(dots.1 + 1 - dots.0.counter, bytes);
        }
        let level = self.granted_ack_level(AckLevel::Memory);
        if let Caller::CountsAcks(Origin::Node(node, ticket, _)) = caller
            && let Some(forwarder) = self.bundles.index_of(node)
            && owners.position(forwarder).is_some_and(|position| owners.alive & 1 << position != 0)
        {
            let is_durable = self.unflushed_batch_of(partition).is_none();
            for member in owners.others().map(|position| owners.member(position)) {
                let recipient = match member == forwarder {
                    true => Recipient::Forwarder(&outcome, is_durable.then_some(level)),
                    false => Recipient::AcksTo(node),
                };
                self.bundles.add((member, partition), |bundle, delta| {
                    bundle.add_delta((partition, ticket), recipient, (delta, &needs));
                });
            }
            if !is_durable {
                self.reply_when_durable(forwarder, (partition, ticket), Reply::Held(level), turn);
            }
            return self.bundles.send_if_full(turn.out);
        }
        let ticket = self.new_ticket();
        for member in owners.others().map(|position| owners.member(position)) {
            self.bundles.add((member, partition), |bundle, delta| {
                bundle.add_delta((partition, ticket), Recipient::AcksToSender, (delta, &needs));
            });
        }
        self.bundles.send_if_full(turn.out);
        let started_ms = turn.now.mono_ms;
        let deadline_ms = started_ms.saturating_add(timeout_ms);
        let reservation = self.read_budget.reserve_if_large(outcome.said.len());
        let state = State::Written(outcome, dots, reservation);
        self.queue
            .push(ticket, Queued { caller, partition, started_ms, deadline_ms, needed, owners: 0, on_disk: 0, state });
        self.count_own_ack(turn, &owners, partition, ticket);
    }

    /// Forwards a write to its coordinator. This node counts the acknowledgements.
    #[inline]
    pub(super) fn forward_fast(
        &mut self,
        turn: &mut TurnState<'_>,
        caller: Caller,
        plan: Plan,
        mut request: Box<Request>,
    ) {
        let partition = request.partition;
        let ticket = self.new_ticket();
        let deadline_ms = self.set_forwarded_timeout(turn, &mut request);
        self.last_write_forwarded[usize::from(partition.number())] = ticket;
        self.bundles.add((plan.owners.member(plan.owners.coordinator()), partition), |bundle, delta| {
            bundle.add_request(ticket, &request, None, &mut delta.actors);
        });
        self.bundles.send_if_full(turn.out);
        let (started_ms, needed, state) = (turn.now.mono_ms, plan.needed, State::Forwarded(request));
        self.queue
            .push(ticket, Queued { caller, partition, started_ms, deadline_ms, needed, owners: 0, on_disk: 0, state });
    }

    /// Gives a request its timeout for the coordinator. Returns the deadline on this node, which is a little later.
    #[inline]
    pub(super) fn set_forwarded_timeout(&self, turn: &TurnState<'_>, request: &mut Request) -> u64 {
        let timeout_ms = self.timeout_ms(request);
        request.timeout_ms = u32::try_from(timeout_ms).ok();
        turn.now.mono_ms.saturating_add(timeout_ms).saturating_add(slack_ms(timeout_ms))
    }

    /// Returns whether this is a queued write that waits for its outcome from this member.
    #[inline]
    pub(in crate::core) fn is_forwarded_to(&self, member: MemberIndex, partition: PartitionId, ticket: Ticket) -> bool {
        self.queue.get(ticket).is_some_and(|it| it.partition == partition && matches!(it.state, State::Forwarded(_)))
            && self.bundles.owners(partition).is_some_and(|owners| owners.member(owners.coordinator()) == member)
    }

    /// Takes the outcome of a forwarded write, whose delta has just been applied here.
    #[inline]
    pub(in crate::core) fn on_forwarded_outcome(
        &mut self,
        turn: &mut TurnState<'_>,
        (coordinator, level): (MemberIndex, Option<AckLevel>),
        ticket: Ticket,
        (outcome, dots): (Outcome, (Dot, u64)),
    ) {
        let Some(queued) = self.queue.get_mut(ticket) else { return };
        let partition = queued.partition;
        let Some(owners) = self.bundles.owners(partition) else { return };
        let reservation = self.read_budget.reserve_if_large(outcome.said.len());
        queued.state = State::Written(outcome, dots, reservation);
        if let Some((position, level)) = owners.position(coordinator).zip(level) {
            queued.add_holder(position, level);
        }
        self.record_executed(partition, ticket);
        self.count_own_ack(turn, &owners, partition, ticket);
    }

    /// Counts this node as a holder of a queued write, once its batch is durable enough.
    #[inline]
    fn count_own_ack(&mut self, turn: &mut TurnState<'_>, owners: &Owners, partition: PartitionId, ticket: Ticket) {
        let level = self.granted_ack_level(AckLevel::Memory);
        let unflushed = self.unflushed_batch_of(partition);
        if let Some(seq) = unflushed {
            self.defer(seq, Deferred::OwnWrite { ticket, level, is_applied: true });
        }
        self.count_holder(turn, owners, ticket, unflushed.is_none().then_some((owners.own, level)));
    }

    /// Counts a member's acknowledgement of a queued write.
    #[inline]
    pub(in crate::core) fn count_queued_ack(
        &mut self,
        turn: &mut TurnState<'_>,
        by: MemberIndex,
        ticket: Ticket,
        level: AckLevel,
    ) {
        let Some(owners) = self.queue.get(ticket).and_then(|queued| self.bundles.owners(queued.partition)) else {
            return;
        };
        self.count_holder(turn, &owners, ticket, owners.position(by).map(|position| (position, level)));
    }

    /// Adds a holder to a queued write, and answers it if it has its quorum.
    #[inline]
    fn count_holder(
        &mut self,
        turn: &mut TurnState<'_>,
        owners: &Owners,
        ticket: Ticket,
        holder: Option<(u8, AckLevel)>,
    ) {
        let Some(queued) = self.queue.get_mut(ticket).filter(|it| !matches!(it.state, State::Read(_))) else { return };
        holder.into_iter().for_each(|(position, level)| queued.add_holder(position, level));
        if queued.owners.count_ones() < queued.needed.into() || !matches!(queued.state, State::Written(..)) {
            return;
        }
        let Some(Queued { caller, owners: held, on_disk, state: State::Written(outcome, dots, reservation), .. }) =
            self.queue.take(ticket)
        else {
            return;
        };
        if let Caller::Brief(id) = caller {
            let applied = Applied { changed: outcome.changed, number: outcome.number };
            let last_event = Some(Dot { counter: dots.1, ..dots.0 });
            return self
                .briefs
                .push((id, Brief { kind: None, bytes: Some(outcome.said), applied, last_event, reservation }));
        }
        let written = outcome.into_written(Some(dots), self.receipt_of(owners, (held, on_disk)));
        turn.out.push(caller.origin().answer(Answer::Written(written)));
    }

    pub(super) fn promote_write(&mut self, turn: &TurnState<'_>, ticket: Ticket, owners: Owners, queued: Queued) {
        let Queued { caller, partition, deadline_ms, needed, owners: held, on_disk, state, .. } = queued;
        let receipt = self.receipt_of(&owners, (held, on_disk));
        let node = |position| self.bundles.node(owners.member(position));
        let (awaited, reservation, declined_by) = match state {
            State::Forwarded(request) => {
                (self.await_forwarded(caller.origin(), node(owners.coordinator()), &request), None, Vec::new())
            }
            State::Written(outcome, dots, reservation) => {
                // A node that was down has missed the delta.
                let down = owners.others().filter(|position| owners.alive & 1 << position == 0).map(node).collect();
                (Awaited::Write(Box::new(outcome.into_written(Some(dots), Receipt::default()))), reservation, down)
            }
            State::Read(_) => return,
        };
        let pending = self.task_of(caller, (partition, needed), 0).into_pending(turn, awaited);
        self.pending_requests
            .insert(ticket, PendingRequest { deadline_ms, receipt, reservation, declined_by, ..pending });
    }
}

impl Queued {
    #[inline]
    fn add_holder(&mut self, position: u8, level: AckLevel) {
        self.owners |= 1 << position;
        self.on_disk |= u16::from(level == AckLevel::Disk) << position;
    }
}
