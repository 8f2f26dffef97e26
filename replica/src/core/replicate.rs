//! The replica's side of a write: applies a delta in causal order, and acknowledges it once it is durable enough.
//!
//! A delta in a bundle comes here only if it is unusual; `bundles/receive.rs` applies the others. The replica's side of
//! a read is in `replicate/fetch.rs`.

mod fetch;

use crate::core::durability::Deferred;
use crate::core::patches::DeferredPatch;
use crate::core::{Action, Core, TurnState};
use crate::id::{NodeId, PartitionId};
use crate::message::{Change, Delivery, Message, Ticket};
use crate::operation::Failure;
use crate::partition::{Merged, Partition};
use crate::quorum::AckLevel;
use crate::residual::Residual;

/// The estimated size of a stored change, without its names, value and context.
pub(super) const CHANGE_BYTES: usize = 64;

/// The acknowledgement that a delta asks for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ack {
    /// The node that counts the quorum, possibly this one.
    pub(super) to: NodeId,
    pub(super) ticket: Ticket,
    pub(super) level: AckLevel,
}

impl Core {
    /// Handles a delta. One from an earlier release has no `needs`.
    pub(super) fn on_delta(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        partition: PartitionId,
        delivery: Delivery,
        needs: Option<Residual>,
        changes: Vec<Change>,
    ) {
        let ack = match delivery {
            Delivery::Acknowledge(ticket, level) => Ack { to: from, ticket, level },
            Delivery::AcknowledgeTo(to, ticket, level) => Ack { to, ticket, level },
            // This node has forwarded the write, so it counts the acknowledgements, including its own.
            Delivery::Written(ticket, level, written) => {
                self.on_written(turn, from, ticket, partition, written);
                Ack { to: self.me.node, ticket, level }
            }
            Delivery::Relay(rest) => {
                self.send_to_replicas(turn, partition, needs.as_ref(), &changes, |node| rest.contains(node));
                Ack { to: from, ticket: Ticket::NOBODY, level: AckLevel::Memory }
            }
        };
        self.accept_delta(turn, partition, from, ack, needs, changes);
    }

    /// Applies or holds a delta, and acknowledges it once it is applied.
    pub(super) fn accept_delta(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        from: NodeId,
        ack: Ack,
        needs: Option<Residual>,
        changes: Vec<Change>,
    ) {
        // A patch has only the changed bytes, so it waits for the value that they change.
        if changes.iter().any(Change::is_patch) && !self.can_patch(turn, partition, needs.as_ref(), &changes) {
            let patch = DeferredPatch { from, ack, needs, changes, arrived_ms: turn.now.mono_ms };
            return self.defer_patch(turn, partition, patch);
        }
        // Reject deltas of a fenced incarnation, so that it can be closed. Anti-entropy brings its last writes.
        let local = self.partitions.get(partition);
        if let Some(local) = local
            && changes.iter().any(|change| local.cluster.roster.has_fenced(&change.dot.actor))
        {
            return;
        }
        let unmet_needs = match (local, needs.as_deref(), changes.first()) {
            (Some(local), Some(needs), Some(first)) if local.must_hold(needs, &first.dot) => Some(needs),
            _ => None,
        };

        if !self.has_room_for_delta(&changes, unmet_needs.is_some()) {
            return self.refuse_delta(turn, partition, ack);
        }
        // A stand-in keeps writes for absent owners only up to a limit.
        let hint_bytes = if self.is_replica(partition) { 0 } else { estimated_bytes(&changes) };
        if hint_bytes > 0 && hint_bytes > self.free_hint_bytes() {
            self.refused_hint_count += 1;
            return self.refuse_delta(turn, partition, ack);
        }
        for change in &changes {
            if let Some(entry) = &change.entry {
                self.observe_writer_hlc(turn, from, entry.at);
            }
        }
        if self.view.as_ref().is_some_and(|view| view.has_zones()) {
            self.zone_lag_samples.record_delta(&changes);
        }

        // A write must not show before the events that its author had seen.
        if let Some(needs) = unmet_needs
            && self.hold_delta(turn, partition, from, ack, needs, &changes)
        {
            return;
        }

        // A hint gets no budget, and so never becomes a job: only this transaction counts its bytes.
        let budget = if hint_bytes == 0 { self.record_budget(turn, partition) } else { None };
        let applied = self.transact_within(turn, partition, budget, |local, txn| {
            // A duplicate takes no further room.
            if hint_bytes > 0 && changes.iter().any(|change| !local.clock().contains(&change.dot)) {
                local.add_hint_bytes(hint_bytes);
            }
            txn.check_budget(changes.len() as u64)?;
            Ok(local.apply_ordered(txn, needs.as_deref(), &changes)?)
        });
        if applied.is_err() && turn.is_over_budget {
            return self.apply_delta_as_job(partition, from, ack, needs, changes);
        }
        self.finish_delta(turn, partition, from, ack, applied);
        // Held deltas may have needed this one.
        self.apply_waiting(turn, partition);
    }

    /// Applies a large delta as a job, so that the core can serve its other partitions meanwhile.
    fn apply_delta_as_job(
        &mut self,
        partition: PartitionId,
        from: NodeId,
        ack: Ack,
        needs: Option<Residual>,
        changes: Vec<Change>,
    ) {
        self.start_job(
            partition,
            (),
            move |(), local, txn| Ok(local.apply_ordered(txn, needs.as_deref(), &changes)?),
            move |core, turn, (), applied| {
                // A discarded delta is lost like any message: anti-entropy brings its events.
                if let Some(applied) = applied {
                    core.finish_delta(turn, partition, from, ack, applied);
                }
                core.waiting.mark_ready(partition);
            },
        );
    }

    /// Acknowledges a delta if it was applied. One that has failed gets no reply.
    fn finish_delta(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        from: NodeId,
        ack: Ack,
        applied: Result<Merged, Failure>,
    ) {
        match applied {
            Ok(merged) => {
                self.report_merges(turn, from, merged);
                self.acknowledge_write(turn, partition, ack);
            }
            Err(Failure::Store(error)) => turn.out.push(Action::Alarm(format!("partition {partition}: {error}"))),
            Err(_) => {}
        }
    }

    /// Tells the counting node, if there is one, that this node will not hold a write.
    pub(super) fn refuse_delta(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, ack: Ack) {
        let Ack { to, ticket, .. } = ack;
        if ticket == Ticket::NOBODY {
            return;
        }
        if to == self.me.node {
            self.on_declined(turn, to, ticket);
        } else {
            turn.out.push(Action::Send(to, Message::DeltaRefused(ticket, partition)));
        }
    }

    /// Returns the needs of the delta that this node has just made.
    pub(super) fn take_delta_needs(&mut self, partition: PartitionId) -> Residual {
        self.partitions.get_mut(partition).map(Partition::take_delta_needs).unwrap_or_default()
    }

    /// Sends new events that no client waits for to the other replicas. Anti-entropy replaces a delta that is lost.
    pub(super) fn send_unacknowledged(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, changes: &[Change]) {
        if !changes.is_empty() {
            // This delta must not overtake earlier ones that are still in a bundle.
            self.bundles.send_before(partition, turn.out);
            let needs = self.take_delta_needs(partition);
            self.send_to_replicas(turn, partition, Some(&needs), changes, |_| true);
        }
    }

    fn send_to_replicas(
        &self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        needs: Option<&Residual>,
        changes: &[Change],
        is_recipient: impl Fn(&NodeId) -> bool,
    ) {
        let Some(view) = &self.view else { return };
        for node in view.replicas(partition).all() {
            if node == self.me.node || !is_recipient(&node) {
                continue;
            }
            let delta = Delivery::UNACKNOWLEDGED.message(partition, needs.cloned(), changes.to_vec());
            turn.out.push(Action::Send(node, delta));
        }
    }

    /// Acknowledges a write that is applied here to the counting node.
    pub(super) fn acknowledge_write(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, ack: Ack) {
        self.acknowledge(turn, partition, ack, true);
    }

    /// Reports a write that is held here to the counting node.
    pub(super) fn report_waiting(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, ack: Ack) {
        self.acknowledge(turn, partition, ack, false);
    }

    /// Tells the counting node of a write, once the partition's last batch is durable enough.
    fn acknowledge(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, ack: Ack, is_applied: bool) {
        let Ack { to, ticket, level } = ack;
        if ticket == Ticket::NOBODY {
            return;
        }
        let level = self.granted_ack_level(level);
        let until = self.ack_condition(level, self.last_batch_of(partition));
        if to != self.me.node {
            let ack = if is_applied {
                let placement = match &self.view {
                    Some(view) => view.placement,
                    None => 0,
                };
                Message::HeldUnder(ticket, partition, level, placement)
            } else {
                Message::DeltaWaiting(ticket, partition, level)
            };
            self.emit_after(turn, until, Action::Send(to, ack));
        } else if let Some(seq) = self.awaited_batch(until) {
            // The counting node's own copy waits for its flush like any other.
            self.defer(seq, Deferred::OwnWrite { ticket, level, is_applied });
        } else {
            self.on_own_write(turn, ticket, level, is_applied);
        }
    }

    /// Counts this node's own copy of a write, which is durable enough now.
    pub(super) fn on_own_write(&mut self, turn: &mut TurnState<'_>, ticket: Ticket, level: AckLevel, is_applied: bool) {
        if is_applied {
            self.on_write_ack(turn, self.me.node, ticket, level, None);
        } else {
            self.on_delta_waiting(turn, self.me.node, ticket, level);
        }
    }
}

/// Estimates the stored size of changes.
pub(super) fn estimated_bytes(changes: &[Change]) -> u64 {
    let mut total = 0;
    for change in changes {
        let place = change.place.name_bytes();
        let payload = match change.entry.as_ref().map(|entry| &entry.content) {
            Some(crdt::Content::Value { bytes, .. }) => bytes.len(),
            _ => 0,
        };
        let mut seen = change.seen.intervals().count();
        if let Some(entry) = &change.entry {
            seen += entry.content.seen().len();
        }
        total += (CHANGE_BYTES + 2 * place + payload + 32 * seen) as u64;
    }
    total
}
