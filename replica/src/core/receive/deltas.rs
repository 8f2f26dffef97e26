//! The replica's side of a write: applies a delta in causal order, and acknowledges it once it is durable enough.
//!
//! A delta in a bundle comes here only if it is unusual; `receive/bundles.rs` applies the others. The replica's side of
//! a read is in `receive/fetch.rs`.

use crate::core::Action;
use crate::core::local::turn_state::TurnState;
use crate::core::receive::Receiver;
use crate::core::receive::patches::DeferredPatch;
use crate::core::replicate::deltas::{Ack, estimated_bytes};
use crate::id::{NodeId, PartitionId, Ticket};
use crate::message::{Change, Delivery, Message};
use crate::operation::Failure;
use crate::partition::Merged;
use crate::quorum::AckLevel;
use crate::residual::Residual;

impl Receiver<'_> {
    /// Handles a delta. A node of 0.6.0 sends one without `dependencies` while only its bulk lane is up.
    pub(in crate::core) fn on_delta(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        partition: PartitionId,
        delivery: Delivery,
        dependencies: Option<Residual>,
        changes: Vec<Change>,
    ) {
        let ack = match delivery {
            Delivery::Acknowledge(ticket, level) => Ack { to: from, ticket, level },
            Delivery::AcknowledgeTo(to, ticket, level) => Ack { to, ticket, level },
            // This node has forwarded the write, so it counts the acknowledgements, including its own.
            Delivery::Written(ticket, level, written) => {
                self.coordinator().on_written(turn, from, ticket, partition, written);
                Ack { to: self.local.me.node, ticket, level }
            }
            Delivery::Relay(rest) => {
                self.replication.send_to_replicas(
                    self.local,
                    turn,
                    partition,
                    dependencies.as_ref(),
                    &changes,
                    |node| rest.contains(node),
                );
                Ack { to: from, ticket: Ticket::NOBODY, level: AckLevel::Memory }
            }
        };
        self.accept_delta(turn, partition, from, ack, dependencies, changes);
    }

    /// Applies or holds a delta, and acknowledges it once it is applied.
    pub(super) fn accept_delta(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        from: NodeId,
        ack: Ack,
        dependencies: Option<Residual>,
        changes: Vec<Change>,
    ) {
        // A patch has only the changed bytes, so it waits for the value that they change.
        if changes.iter().any(Change::is_patch) && !self.can_patch(turn, partition, dependencies.as_ref(), &changes) {
            let patch = DeferredPatch { from, ack, dependencies, changes, arrived_ms: turn.now.mono_ms };
            return self.defer_patch(turn, partition, patch);
        }
        // Reject deltas of a fenced incarnation, so that it can be closed. Anti-entropy brings its last writes.
        let copy = self.local.partitions.get(partition);
        if let Some(copy) = copy
            && changes.iter().any(|change| copy.cluster.roster.has_fenced(&change.dot.actor))
        {
            return;
        }
        let unmet_dependencies = match (copy, dependencies.as_deref(), changes.first()) {
            (Some(copy), Some(dependencies), Some(first)) if copy.must_hold(dependencies, &first.dot) => {
                Some(dependencies)
            }
            _ => None,
        };

        if !self.local.has_room_for_delta(&changes, unmet_dependencies.is_some()) {
            return self.refuse_delta(turn, partition, ack);
        }
        // A stand-in keeps writes for absent owners only up to a limit.
        let hint_bytes = if self.local.is_replica(partition) { 0 } else { estimated_bytes(&changes) };
        if hint_bytes > 0 && hint_bytes > self.ownership.free_hint_bytes(self.local) {
            self.ownership.count_refused_hint();
            return self.refuse_delta(turn, partition, ack);
        }
        for change in &changes {
            if let Some(entry) = &change.entry {
                self.local.observe_writer_hlc(turn, from, entry.at);
            }
        }
        if self.local.view.as_ref().is_some_and(|view| view.has_zones()) {
            self.replication.sample_delta(&changes);
        }

        // A write must not show before the events that its author had seen.
        if let Some(dependencies) = unmet_dependencies
            && self.hold_delta(turn, partition, from, ack, dependencies, &changes)
        {
            return;
        }

        // A hint gets no budget, and so never becomes a job: only this transaction counts its bytes.
        let budget = if hint_bytes == 0 { self.local.record_budget(turn, partition) } else { None };
        let applied = self.local.transact_within(turn, partition, budget, |copy, txn| {
            // A duplicate takes no further room.
            if hint_bytes > 0 && changes.iter().any(|change| !copy.clock().contains(&change.dot)) {
                copy.add_hint_bytes(hint_bytes);
            }
            txn.check_budget(changes.len() as u64)?;
            Ok(copy.apply_ordered(txn, dependencies.as_deref(), &changes)?)
        });
        if applied.is_err() && turn.is_over_budget {
            return self.apply_delta_as_job(partition, from, ack, dependencies, changes);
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
        dependencies: Option<Residual>,
        changes: Vec<Change>,
    ) {
        self.local.start_job(
            partition,
            (),
            move |(), copy, txn| Ok(copy.apply_ordered(txn, dependencies.as_deref(), &changes)?),
            move |core, turn, (), applied| {
                // A discarded delta is lost like any message: anti-entropy brings its events.
                if let Some(applied) = applied {
                    core.receiver().finish_delta(turn, partition, from, ack, applied);
                }
                core.receiver.waiting.mark_ready(partition);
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
                turn.report_merges(from, merged);
                self.coordinator().acknowledge_write(turn, partition, ack);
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
        if to == self.local.me.node {
            self.coordinator().on_declined(turn, to, ticket);
        } else {
            turn.out.push(Action::Send(to, Message::DeltaRefused(ticket, partition)));
        }
    }
}
