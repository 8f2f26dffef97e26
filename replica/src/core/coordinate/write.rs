//! Write coordination: applies a write, sends its delta to all replicas and stand-ins, and waits for a quorum.

use std::sync::Arc;

use crate::context::MAX_RUN_EVENTS;
use crate::core::coordinate::{Awaited, ForwarderRole, PendingRequest, Task};
use crate::core::replicate::{Ack, estimated_bytes};
use crate::core::{Action, Core, Origin, TurnState};
use crate::id::{Dot, NodeId, PartitionId};
use crate::message::{Change, Delivery, IncarnationLimit, Message, Ticket};
use crate::operation::{Answer, Exposure, Failure, Request, Write, Written};
use crate::partition::{WriteEnv, WriteOp};
use crate::quorum::{AckLevel, Holder, Nodes, Part, QuorumCounts, QuorumKind, Receipt};
use crate::residual::Residual;

/// From this size on, the coordinator counts a write's acknowledgements itself, since its delta is a large message.
pub(super) const LARGE_DELTA_BYTES: u64 = 32 * 1024;

/// A long call takes time to decode before it touches any record, so its bytes count against the budget of a request.
pub(in crate::core) const CALL_BYTES_PER_RECORD: u64 = 128;

impl Core {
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
    ) -> Result<(), Failure> {
        let partition = task.partition;
        if self.needs_incarnation {
            return Err(Failure::NotAnOwner);
        }
        // Other replicas would reject this write, and every later one to the cell.
        let local = self.partitions.get(partition);
        if local.is_some_and(|local| write.exceeds(&IncarnationLimit::at(turn.now.wall_ms, &local.cluster.roster))) {
            let why = "BADCONTEXT the context names an incarnation that cannot have started: read the key again";
            return Err(Failure::Application(why.as_bytes().into()));
        }
        let is_torn =
            local.is_some_and(|it| !it.needs_nothing()) && self.role_of(self.me.node, partition) == Part::Owner;
        if is_torn && matches!(write, Write::Call(call) if !self.procedures.is_blind(&call.0)) {
            return Err(self.no_quorum(partition, task.required_quorum, Vec::new(), false));
        }
        let stands_in = !self.is_replica(partition);
        let limit_bytes = self.settings.stand_in_bytes;
        let free_bytes = if stands_in { self.free_hint_bytes() } else { 0 };
        if stands_in && free_bytes == 0 {
            self.refused_hint_count += 1;
            return Err(Failure::StandInFull { limit_bytes });
        }
        let env = WriteEnv {
            is_blind: !self.is_readable_owner(task.partition),
            term: self.terms.label(task),
            ..self.env(turn.now)
        };
        let procedures = Arc::clone(&self.procedures);
        let op = WriteOp { write, env, procedures: procedures.as_ref() };
        let may_be_job = !env.is_blind && !matches!(write, Write::Call(call) if !procedures.may_become_job(&call.0));
        let budget = self.record_budget(turn, partition).filter(|_| may_be_job);
        let outcome = self.transact_within(turn, partition, budget, |p, txn| {
            if let Write::Call(call) = write {
                txn.check_budget(call.0.len() as u64 / CALL_BYTES_PER_RECORD)?;
            }
            let (written, changes) = match task.exposure {
                Exposure::Values => p.write(txn, key, &op)?,
                Exposure::Events => p.with_all_observed(|p| p.write(txn, key, &op))?,
            };
            if stands_in && !changes.is_empty() {
                let bytes = estimated_bytes(&changes);
                if bytes > free_bytes {
                    return Err(Failure::StandInFull { limit_bytes });
                }
                p.add_hint_bytes(bytes);
            }
            Ok::<_, Failure>((written, changes))
        });
        self.refused_hint_count += u64::from(matches!(outcome, Err(Failure::StandInFull { .. })));
        let (written, changes) = outcome?;
        self.replicate(turn, task, written, changes, Vec::new())
    }

    /// Sends the delta of an applied write to the other replicas, and answers once a quorum has it. A job has made
    /// `copies` of it beforehand.
    pub(super) fn replicate(
        &mut self,
        turn: &mut TurnState<'_>,
        mut task: Task,
        mut written: Written,
        changes: Vec<Change>,
        copies: Vec<Vec<Change>>,
    ) -> Result<(), Failure> {
        if changes.first().is_some_and(|first| self.has_unrecorded_removal(task.partition, &first.dot)) {
            task.required_quorum.owners = task.required_quorum.owners.max(self.owners_for_unrecorded_removal(task));
        }
        let Task { origin, partition, required_quorum: need, .. } = task;
        let local = self.partitions.get(partition);
        let is_applied = |it: &Change| it.dot.actor == self.me && local.is_some_and(|p| p.clock().contains(&it.dot));
        debug_assert!(changes.iter().all(is_applied), "a delta has only this node's own applied events");
        let minted = local.map_or(0, |local| local.minted());
        if minted > MAX_RUN_EVENTS / 2 && !std::mem::replace(&mut self.needs_incarnation, true) {
            turn.out.push(Action::Amnesia(None));
        }
        // A node with a partial copy cannot know that there was nothing to change.
        if changes.is_empty() && !self.is_readable_owner(task.partition) {
            return Err(self.no_quorum(partition, need, Vec::new(), false));
        }
        written.seen = self.session_clock(partition, task.has_session);
        let seq = self.last_batch_of(partition);
        let requested = if need.on_disk > 0 { AckLevel::Disk } else { AckLevel::Memory };
        let ack_level = self.granted_ack_level(requested);
        let until = self.ack_condition(ack_level, seq);
        let others = self.write_recipients(task);
        self.bundles.send_before(partition, turn.out);
        let needs = if changes.is_empty() { Residual::default() } else { self.take_delta_needs(partition) };
        let delta = |delivery, changes| Message::OrderedDelta(partition, delivery, needs.clone(), changes);
        if !changes.is_empty() && self.view.as_ref().is_some_and(|view| view.has_zones()) {
            self.zone_lag_samples.record_delta(&changes);
            self.send_to_other_zones(turn, task.route(), &needs, &changes);
        }
        let is_reachable = |node: &NodeId| self.view.as_ref().is_some_and(|view| view.alive.contains(node));
        // A node that is down misses the delta, so a sloppy quorum must not wait for it if it returns.
        let declined_by = others.iter().copied().filter(|node| !need.is_strict && !is_reachable(node)).collect();
        if !changes.is_empty() && !others.iter().any(is_reachable) {
            self.record_sole_write(partition);
        }
        if task.is_in_term {
            let last_event = changes.last().map(|change| change.dot);
            let all = copies.into_iter().chain(std::iter::repeat_n(changes, others.len()));
            for (node, changes) in others.into_iter().zip(all).filter(|_| last_event.is_some()) {
                turn.out.push(Action::Send(node, delta(Delivery::UNACKNOWLEDGED, changes)));
            }
            self.collect_votes(turn, task, written, last_event);
            return Ok(());
        }
        // Previous owners that may still be serving get no delta, but a strict write waits for them.
        let is_alone = others.is_empty() && (!need.is_strict || self.previous_owners_on(task.route()).is_empty());
        if changes.is_empty() || (need.max_count() == 1 && is_alone) {
            // If nothing changed, the receipt names the node that decided so.
            let part = self.role_of(self.me.node, partition);
            written.receipt = Receipt { holders: vec![Holder { node: self.me.node, part, medium: ack_level }] };
            self.emit_after(turn, until, origin.answer(Answer::Written(written)));
            return Ok(());
        }
        // Deltas are sent in parallel with the local flush.
        if let (Some((ack_to, ForwarderRole::CountsAcks)), Origin::Node(_, ticket, _)) = (task.forwarder, origin)
            && others.contains(&ack_to)
            // A large value queues behind bulk traffic; a short answer does not.
            && copies.is_empty()
            && estimated_bytes(&changes) < LARGE_DELTA_BYTES
        {
            for node in others.into_iter().filter(|node| *node != ack_to) {
                turn.out.push(Action::Send(
                    node,
                    delta(Delivery::AcknowledgeTo(ack_to, ticket, requested), changes.clone()),
                ));
            }
            let is_durable = self.awaited_batch(until).is_none();
            if is_durable {
                let part = self.role_of(self.me.node, partition);
                written.receipt.record(Holder { node: self.me.node, part, medium: ack_level });
            }
            turn.out
                .push(Action::Send(ack_to, delta(Delivery::Written(ticket, requested, Box::new(written)), changes)));
            if !is_durable {
                self.acknowledge_write(turn, partition, Ack { to: ack_to, ticket, level: requested });
            }
            return Ok(());
        }
        let ticket = self.new_ticket();
        let rest = std::iter::repeat_n(changes, others.len().saturating_sub(copies.len()));
        let deltas =
            copies.into_iter().chain(rest).map(|changes| delta(Delivery::Acknowledge(ticket, requested), changes));
        turn.out.extend(others.into_iter().zip(deltas).map(|(node, delta)| Action::Send(node, delta)));
        let reservation = self.read_budget.reserve_if_large(written.said.0.len());
        let awaited = Awaited::Write(Box::new(written));
        let pending = PendingRequest { reservation, declined_by, ..task.into_pending(turn, awaited) };
        assert!(self.pending_requests.insert(ticket, pending).is_none(), "a ticket names one request");
        // Last, because this node's own acknowledgement may already complete the pending request.
        self.acknowledge_write(turn, partition, Ack { to: self.me.node, ticket, level: requested });
        Ok(())
    }

    /// Returns whether the write that begins with this event has removed entries without a record of them.
    #[inline]
    pub(super) fn has_unrecorded_removal(&self, partition: PartitionId, first: &Dot) -> bool {
        self.partitions.get(partition).is_some_and(|local| local.has_unrecorded_removal_from(first))
    }

    /// Returns the owners that must hold such a write. If this node turns out to be cut off, a sloppy quorum would shrink to it
    /// alone, and a slot move by the other nodes would bring the removed entries back.
    fn owners_for_unrecorded_removal(&self, task: Task) -> u8 {
        let Some(view) = &self.view else { return 0 };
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
        let is_plain = request.quorum.kind == QuorumKind::Sloppy && request.session.is_none();
        let view = self.view.as_ref().filter(|_| is_plain && self.is_readable_owner(request.partition))?;
        let need = request.quorum.need(view.replicas_on(request.route()).majority());
        (need.max_count() <= 2).then_some(need)
    }

    /// Handles the result of a forwarded write.
    pub(in crate::core) fn on_written(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        (ticket, partition): (Ticket, PartitionId),
        mut written: Box<Written>,
    ) {
        self.promote(turn, ticket);
        let holders = std::mem::take(&mut written.receipt.holders);
        if let Some(pending) = self.pending_requests.get_mut(&ticket)
            && matches!(pending.awaited, Awaited::Forwarded { to, read: None, .. } if to == from)
        {
            pending.awaited = Awaited::Write(written);
            self.record_executed(partition, ticket);
        }
        for holder in holders {
            self.on_write_ack(turn, holder.node, ticket, holder.medium, None);
        }
    }

    /// Returns the recipients of a write: all other replicas on its route, reachable or not, and the stand-ins.
    pub(super) fn write_recipients(&self, task: Task) -> Nodes {
        let Some(view) = &self.view else { return Nodes::new() };
        let replicas = view.replicas_on(task.route());
        let stand_ins = view.stand_ins_on(task.route()).into_iter().filter(|node| !replicas.contains(*node));
        replicas.all().chain(stand_ins).filter(|node| *node != self.me.node).collect()
    }

    /// Records that a node, possibly this one, holds a write under the given placement. For a strict write that must be
    /// this node's placement, because new owners may have bootstrapped from that node's earlier state.
    pub(in crate::core) fn on_write_ack(
        &mut self,
        turn: &mut TurnState<'_>,
        by: NodeId,
        ticket: Ticket,
        ack_level: AckLevel,
        placement: Option<u64>,
    ) {
        let Some(pending) = self.pending_requests.get_mut(&ticket) else {
            return self
                .bundles
                .index_of(by)
                .into_iter()
                .for_each(|by| self.count_queued_ack(turn, by, ticket, ack_level));
        };
        match placement.filter(|theirs| pending.required_quorum.is_strict && *theirs != pending.placement_digest) {
            // A replica's acknowledgement of a forwarded write may arrive before the coordinator's result.
            _ if !matches!(pending.awaited, Awaited::Write(_) | Awaited::Forwarded { read: None, .. }) => {}
            Some(theirs) => pending.other_layout_acks.push((by, theirs, ack_level)),
            None => self.count_response(turn, by, ticket, ack_level),
        }
    }

    /// Records that a node has stored a write that it does not show yet. A strict quorum cannot use that, because a read
    /// from that node would miss the write.
    pub(in crate::core) fn on_delta_waiting(
        &mut self,
        turn: &mut TurnState<'_>,
        by: NodeId,
        ticket: Ticket,
        level: AckLevel,
    ) {
        self.promote(turn, ticket);
        let is_sloppy_write = |pending: &&mut PendingRequest| {
            !pending.required_quorum.is_strict
                && matches!(pending.awaited, Awaited::Write(_) | Awaited::Forwarded { read: None, .. })
        };
        if let Some(pending) = self.pending_requests.get_mut(&ticket).filter(is_sloppy_write) {
            pending.waiting_acks.push((by, level));
            self.try_finish(turn, ticket);
        }
    }

    /// Returns whether a write can reach its quorum only with nodes that do not show it yet.
    pub(super) fn has_only_waiting_left(&self, pending: &PendingRequest) -> bool {
        let has_answered = |node: &NodeId| {
            let mut acks = pending.waiting_acks.iter().chain(&pending.bootstrap_acks);
            pending.receipt.contains(*node) || pending.declined_by.contains(node) || acks.any(|(by, _)| by == node)
        };
        !pending.waiting_acks.is_empty() && self.candidates(pending.route()).iter().all(has_answered)
    }

    pub(super) fn count_waiting_acks(&mut self, turn: &mut TurnState<'_>, ticket: Ticket) {
        let acks = self.pending_requests.get_mut(&ticket).map(|pending| std::mem::take(&mut pending.waiting_acks));
        acks.into_iter().flatten().for_each(|(by, level)| self.count_response(turn, by, ticket, level));
    }

    /// Moves pending strict writes to the current placement. Only acknowledgements given under it count.
    pub(in crate::core) fn rebind_strict_writes(&mut self, turn: &mut TurnState<'_>) {
        let Some(placement) = self.view.as_ref().map(|view| view.placement) else { return };
        let me = self.me.node;
        let is_bound = |pending: &PendingRequest| {
            pending.required_quorum.is_strict && matches!(pending.awaited, Awaited::Write(_))
        };
        let mut acks = Vec::new();
        for (ticket, pending) in &mut self.pending_requests {
            if is_bound(pending) && pending.placement_digest != placement {
                pending.placement_digest = placement;
                pending.receipt.holders.retain(|holder| holder.node == me);
                pending.bootstrap_acks.clear();
                let (now, later): (Vec<_>, Vec<_>) =
                    pending.other_layout_acks.drain(..).partition(|(_, theirs, _)| *theirs == placement);
                pending.other_layout_acks = later;
                acks.extend(now.into_iter().map(|(by, _, ack_level)| (*ticket, by, ack_level)));
            }
        }
        for (ticket, by, ack_level) in acks {
            self.count_response(turn, by, ticket, ack_level);
        }
    }

    /// Re-evaluates the pending writes of a partition.
    pub(in crate::core) fn reevaluate_writes(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        let is_affected =
            |pending: &PendingRequest| pending.partition == partition && matches!(pending.awaited, Awaited::Write(_));
        let tickets: Vec<Ticket> = self
            .pending_requests
            .iter()
            .filter(|(_, pending)| is_affected(pending))
            .map(|(ticket, _)| *ticket)
            .collect();
        for ticket in tickets {
            self.try_finish(turn, ticket);
        }
    }
}
