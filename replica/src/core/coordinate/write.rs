//! Write coordination: applies a write, sends its delta to all replicas and stand-ins, and waits for a quorum.
//!
//! 1. [`Coordinator::coordinate_write`] applies the write to this node's copy. The changes that it makes are its delta.
//! 2. [`Coordinator::replicate`] sends the delta, without waiting for this node's disk.
//! 3. Each recipient merges the delta and acknowledges it (`core/receive/deltas.rs`). This node acknowledges too.
//!    For a write in a [term](super::terms), they vote instead.
//! 4. [`acks`] receives the acknowledgements, and answers at the quorum. That happens on this node, or on the owner that
//!    forwarded the write ([`Coordinator::forwarder_quorum`]).
//!
//! A write that misses its quorum is not undone.

mod acks;

use std::sync::Arc;

use crate::core::Action;
use crate::core::coordinate::{Awaited, Coordinator, Origin, PendingRequest, Task};
use crate::core::local::durability::WaitFor;
use crate::core::local::turn_state::TurnState;
use crate::core::replicate::deltas::{Ack, estimated_bytes};
use crate::id::{Author, Dot, PartitionId};
use crate::message::{Change, Delivery, IncarnationLimit, Message};
use crate::operation::{Answer, Exposure, Failure, Request, Write, Written};
use crate::partition::{WriteEnv, WriteOp};
use crate::quorum::{AckLevel, Holder, Nodes, Part, QuorumCounts, QuorumKind, Receipt};
use crate::residual::Residual;
use crate::vector_clock::MAX_RUN_EVENTS;

/// From this size on, the coordinator counts a write's acknowledgements itself, since its delta is a large message.
pub(super) const LARGE_DELTA_BYTES: u64 = 32 * 1024;

/// A long call takes time to decode before it touches any record, so its bytes count against the budget of a request.
pub(in crate::core) const CALL_BYTES_PER_RECORD: u64 = 128;

/// A write that is applied to this node's copy, and has yet to be sent.
struct OutgoingWrite {
    /// The result for the client.
    written: Written,
    changes: Vec<Change>,
    /// Clones of `changes` that a [job](crate::core::local::jobs) has made on its own thread.
    copies: Vec<Vec<Change>>,
    /// The events that a recipient must have before it shows the write.
    dependencies: Residual,
    recipients: Nodes,
    /// The level at which the recipients are asked to acknowledge.
    requested: AckLevel,
}

/// This node's own acknowledgement of a write.
#[derive(Clone, Copy)]
struct OwnAck {
    level: AckLevel,
    /// The durability that it waits for.
    until: WaitFor,
}

impl Coordinator<'_> {
    /// Applies a write and starts replicating it.
    ///
    /// # Errors
    /// The reason why the write was refused. Nothing was changed.
    pub(super) fn coordinate_write(
        &mut self,
        turn: &mut TurnState<'_>,
        task: Task,
        key: &[u8],
        write: &Write,
        author: Author,
    ) -> Result<(), Failure> {
        let partition = task.partition;
        self.check_write_allowed(turn, task, write)?;
        // A stand-in keeps writes for absent owners, and has limited room for them.
        let stands_in = !self.local.is_replica(partition);
        let limit_bytes = self.local.settings.stand_in_bytes;
        let free_bytes = if stands_in { self.ownership.free_hint_bytes(self.local) } else { 0 };
        if stands_in && free_bytes == 0 {
            self.ownership.count_refused_hint();
            return Err(Failure::StandInFull { limit_bytes });
        }

        let env = WriteEnv {
            is_blind: !self.local.is_readable_owner(task.partition),
            term: self.state.terms.label(task),
            author,
            ..self.local.env(turn.now)
        };
        let procedures = Arc::clone(&self.local.procedures);
        let op = WriteOp { write, env, procedures: procedures.as_ref() };
        let may_be_job = match write {
            _ if env.is_blind => false,
            Write::Call(call) => procedures.may_become_job(&call.0),
            _ => true,
        };
        // Without a budget, the write runs to its end in this turn.
        let budget = if may_be_job { self.local.record_budget(turn, partition) } else { None };
        let outcome = self.local.transact_within(turn, partition, budget, |copy, txn| {
            if let Write::Call(call) = write {
                txn.check_budget(call.0.len() as u64 / CALL_BYTES_PER_RECORD)?;
            }
            let (written, changes) = match task.exposure {
                Exposure::Values => copy.write(txn, key, &op)?,
                Exposure::Events => copy.with_all_observed(|copy| copy.write(txn, key, &op))?,
            };
            // The size is known only now. An error discards the transaction.
            if stands_in && !changes.is_empty() {
                let bytes = estimated_bytes(&changes);
                if bytes > free_bytes {
                    return Err(Failure::StandInFull { limit_bytes });
                }
                copy.add_hint_bytes(bytes);
            }
            Ok::<_, Failure>((written, changes))
        });
        if matches!(outcome, Err(Failure::StandInFull { .. })) {
            self.ownership.count_refused_hint();
        }
        let (written, changes) = outcome?;
        self.replicate(turn, task, written, changes, Vec::new())
    }

    /// Refuses a write that is unsafe to apply on this node.
    #[inline]
    fn check_write_allowed(&self, turn: &TurnState<'_>, task: Task, write: &Write) -> Result<(), Failure> {
        // This incarnation must not mint another dot.
        if self.local.needs_incarnation {
            return Err(Failure::NotAnOwner);
        }
        let Some(copy) = self.local.partitions.get(task.partition) else { return Ok(()) };
        // Other replicas would reject this write, and every later one to the cell.
        if write.exceeds(&IncarnationLimit::at(turn.now.wall_ms, &copy.cluster.roster)) {
            let why = "BADCONTEXT the context names an incarnation that cannot have started: read the key again";
            return Err(Failure::Application(why.as_bytes().into()));
        }
        // A copy that has only a part of some write can run only calls that are right whatever their keys hold.
        let is_torn =
            !copy.has_all_dependencies() && self.local.role_of(self.local.me.node, task.partition) == Part::Owner;
        if is_torn
            && let Write::Call(call) = write
            && !self.local.procedures.is_blind(&call.0)
        {
            return Err(self.no_quorum(task.partition, task.required_quorum, Vec::new(), false));
        }
        Ok(())
    }

    /// Sends the delta of an applied write to the other replicas, and answers once a quorum has it. A job has made
    /// `copies` of it beforehand.
    pub(super) fn replicate(
        &mut self,
        turn: &mut TurnState<'_>,
        mut task: Task,
        mut written: Written,
        mut changes: Vec<Change>,
        mut copies: Vec<Vec<Change>>,
    ) -> Result<(), Failure> {
        let has_result = !changes.is_empty() || self.local.is_readable_owner(task.partition);
        if self.state.attempts.is_retry(task.origin) && self.state.handovers.is_enabled && has_result {
            let cancellations = self.cancel_abandoned(turn, task.origin, task.partition, &changes);
            for delta in copies.iter_mut().chain([&mut changes]) {
                delta.extend_from_slice(&cancellations);
            }
        }
        if let Some(first) = changes.first()
            && self.has_unrecorded_removal(task.partition, &first.dot)
        {
            task.required_quorum.owners = task.required_quorum.owners.max(self.owners_for_unrecorded_removal(task));
        }
        let Task { origin, partition, required_quorum: need, .. } = task;
        debug_assert!(
            self.are_own_applied_events(partition, &changes),
            "a delta has only this node's own applied events"
        );
        self.check_dot_counter(turn, partition);
        // A node with a partial copy cannot know that there was nothing to change.
        if !has_result {
            return Err(self.no_quorum(partition, need, Vec::new(), false));
        }
        written.seen = self.session_clock(partition, task.has_session);
        if self.shares_outcome(origin) {
            self.share_outcome(turn, task, &written, changes.len() as u64);
        }
        let requested = if need.on_disk > 0 { AckLevel::Disk } else { AckLevel::Memory };
        let level = self.local.granted_ack_level(requested);
        let own_ack = OwnAck { level, until: self.local.ack_condition(level, self.local.last_batch_of(partition)) };

        let recipients = self.write_recipients(task);
        // This delta must not overtake earlier ones that still wait in a bundle.
        self.replication.bundles.send_before(partition, turn.out);
        let mut dependencies = Residual::default();
        if !changes.is_empty() {
            dependencies = self.local.take_delta_dependencies(partition);
            if self.local.view.as_ref().is_some_and(|view| view.has_zones()) {
                self.replication.sample_delta(&changes);
                self.replication.send_to_other_zones(self.local, turn, task.route(), &dependencies, &changes);
            }
            if !recipients.iter().any(|node| self.local.is_alive_in_view(*node)) {
                self.replication.record_sole_write(self.local, partition);
            }
        }

        if task.is_in_term {
            self.send_for_votes(
                turn,
                task,
                OutgoingWrite { written, changes, copies, dependencies, recipients, requested },
            );
            return Ok(());
        }
        // Previous owners that may still be serving get no delta, but a strict write waits for them.
        let is_alone = recipients.is_empty() && (!need.is_strict || self.previous_owners_on(task.route()).is_empty());
        if changes.is_empty() || (need.max_count() == 1 && is_alone) {
            // If nothing changed, the receipt names the node that decided so.
            let part = self.local.role_of(self.local.me.node, partition);
            written.receipt =
                Receipt { holders: vec![Holder { node: self.local.me.node, part, medium: own_ack.level }] };
            if changes.is_empty() && requested == AckLevel::Memory {
                self.answer_when_durable(turn, origin, partition, Answer::Written(written));
            } else {
                self.local.emit_after(turn, own_ack.until, origin.answer(Answer::Written(written)));
            }
            return Ok(());
        }
        // Deltas are sent in parallel with the local flush.
        let write = OutgoingWrite { written, changes, copies, dependencies, recipients, requested };
        match ack_to_forwarder(task, &write) {
            Some(ack) => self.send_for_forwarder_to_count(turn, partition, write, ack, own_ack),
            None => self.send_and_count(turn, task, write),
        }
        Ok(())
    }

    /// Sends a delta whose acknowledgements this node counts.
    #[inline]
    fn send_and_count(&mut self, turn: &mut TurnState<'_>, task: Task, write: OutgoingWrite) {
        let OutgoingWrite { written, changes, copies, dependencies, recipients, requested } = write;
        let ticket = self.local.new_ticket();
        let mut declined_by = Vec::new();
        for (&node, changes) in recipients.iter().zip(one_per_recipient(changes, copies, recipients.len())) {
            let delivery = Delivery::Acknowledge(ticket, requested);
            let delta = Message::OrderedDelta(task.partition, delivery, dependencies.clone(), changes);
            turn.out.push(Action::Send(node, delta));
            // A node that is down misses the delta, so a sloppy quorum must not wait for it if it returns.
            if !task.required_quorum.is_strict && !self.local.is_alive_in_view(node) {
                declined_by.push(node);
            }
        }

        let reservation = self.local.read_budget.reserve_if_large(written.said.0.len());
        let awaited = Awaited::Write(Box::new(written));
        let pending = PendingRequest { reservation, declined_by, ..task.into_pending(turn, awaited) };
        let replaced = self.state.pending_requests.insert(ticket, pending);
        assert!(replaced.is_none(), "a ticket names one request");
        // Last, because this node's own acknowledgement may already complete the pending request.
        self.acknowledge_write(turn, task.partition, Ack { to: self.local.me.node, ticket, level: requested });
    }

    /// Sends a delta whose acknowledgements go to the forwarding node. That node gets the result with its delta, so
    /// no request is left pending here.
    #[inline]
    fn send_for_forwarder_to_count(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        write: OutgoingWrite,
        ack: Ack,
        own_ack: OwnAck,
    ) {
        let OutgoingWrite { mut written, changes, dependencies, recipients, .. } = write;
        for node in recipients {
            if node != ack.to {
                let delivery = Delivery::AcknowledgeTo(ack.to, ack.ticket, ack.level);
                let delta = Message::OrderedDelta(partition, delivery, dependencies.clone(), changes.clone());
                turn.out.push(Action::Send(node, delta));
            }
        }

        // This node's acknowledgement travels in the result, unless it has to wait for the disk.
        let OwnAck { level, until } = own_ack;
        let is_durable = self.local.awaited_batch(until).is_none();
        if is_durable {
            let part = self.local.role_of(self.local.me.node, partition);
            written.receipt.record(Holder { node: self.local.me.node, part, medium: level });
        }
        let delivery = Delivery::Written(ack.ticket, ack.level, Box::new(written));
        turn.out.push(Action::Send(ack.to, Message::OrderedDelta(partition, delivery, dependencies, changes)));
        if !is_durable {
            self.acknowledge_write(turn, partition, ack);
        }
    }

    /// Sends the delta of a write in a term, where votes take the place of acknowledgements.
    fn send_for_votes(&mut self, turn: &mut TurnState<'_>, task: Task, write: OutgoingWrite) {
        let OutgoingWrite { written, changes, copies, dependencies, recipients, .. } = write;
        let last_event = changes.last().map(|change| change.dot);
        if last_event.is_some() {
            for (&node, changes) in recipients.iter().zip(one_per_recipient(changes, copies, recipients.len())) {
                let delta =
                    Message::OrderedDelta(task.partition, Delivery::UNACKNOWLEDGED, dependencies.clone(), changes);
                turn.out.push(Action::Send(node, delta));
            }
        }
        self.collect_votes(turn, task, written, last_event);
    }

    fn are_own_applied_events(&self, partition: PartitionId, changes: &[Change]) -> bool {
        let Some(copy) = self.local.partitions.get(partition) else { return changes.is_empty() };
        changes.iter().all(|change| change.dot.actor == self.local.me && copy.clock().contains(&change.dot))
    }

    /// Asks for a new incarnation, once, well before this one runs out of dots in the partition.
    #[inline]
    pub(super) fn check_dot_counter(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        let Some(copy) = self.local.partitions.get(partition) else { return };
        if copy.minted() > MAX_RUN_EVENTS / 2 && !self.local.needs_incarnation {
            self.local.needs_incarnation = true;
            turn.out.push(Action::Amnesia(None));
        }
    }

    /// Returns whether the write that begins with this event has removed entries without a record of them.
    #[inline]
    pub(super) fn has_unrecorded_removal(&self, partition: PartitionId, first: &Dot) -> bool {
        self.local.partitions.get(partition).is_some_and(|copy| copy.has_unrecorded_removal_from(first))
    }

    /// Returns the owners that must hold such a write. If this node turns out to be cut off, a sloppy quorum would shrink to it
    /// alone, and a slot move by the other nodes would bring the removed entries back.
    fn owners_for_unrecorded_removal(&self, task: Task) -> u8 {
        let Some(view) = &self.local.view else { return 0 };
        let replicas = view.replicas_on(task.route());
        let reachable =
            replicas.serving.iter().filter(|owner| **owner == view.me || view.alive.contains(owner)).count();
        task.required_quorum.nodes.min(replicas.majority()).min(reachable as u8)
    }

    /// Returns the quorum of a forwarded write if this node counts the acknowledgements itself. That saves two
    /// messages, and the client is answered even if the coordinator fails after sending the delta.
    ///
    /// This node must be a readable owner, and two nodes must suffice, because the third may run a release that
    /// acknowledges only to the coordinator. Strict and session writes depend on the coordinator's view or clock, so it
    /// counts those.
    pub(super) fn forwarder_quorum(&self, request: &Request) -> Option<QuorumCounts> {
        let view = self.local.view.as_ref()?;
        if request.quorum.kind != QuorumKind::Sloppy || request.session.is_some() {
            return None;
        }
        if !self.local.is_readable_owner(request.partition) {
            return None;
        }
        let need = request.quorum.need(view.replicas_on(request.route()).majority());
        if need.max_count() <= 2 { Some(need) } else { None }
    }

    /// Returns the recipients of a write: all other replicas on its route, reachable or not, and the stand-ins.
    pub(super) fn write_recipients(&self, task: Task) -> Nodes {
        let Some(view) = &self.local.view else { return Nodes::new() };
        let replicas = view.replicas_on(task.route());
        let stand_ins = view.stand_ins_on(task.route()).into_iter().filter(|node| !replicas.contains(*node));
        replicas.all().chain(stand_ins).filter(|node| *node != self.local.me.node).collect()
    }
}

/// Returns the acknowledgement to send to the forwarding node, if that node is to count them.
#[inline]
fn ack_to_forwarder(task: Task, write: &OutgoingWrite) -> Option<Ack> {
    if !task.forwarder_counts_acks {
        return None;
    }
    let Origin::Node(forwarder, ticket, _) = task.origin else { return None };
    // The result travels with the delta, so only a recipient would get it.
    if !write.recipients.contains(&forwarder) {
        return None;
    }
    // A large value queues behind bulk traffic; a short answer does not.
    if !write.copies.is_empty() || estimated_bytes(&write.changes) >= LARGE_DELTA_BYTES {
        return None;
    }
    Some(Ack { to: forwarder, ticket, level: write.requested })
}

/// Yields the changes at least `count` times with the fewest clones: a job's copies first, and the original last.
fn one_per_recipient(
    changes: Vec<Change>,
    copies: Vec<Vec<Change>>,
    count: usize,
) -> impl Iterator<Item = Vec<Change>> {
    let missing = count.saturating_sub(copies.len());
    copies.into_iter().chain(std::iter::repeat_n(changes, missing))
}
