//! Writes on the fast path. This is how a `SET` reaches the disks of three owners, and is answered when two hold it:
//!
//! 1. The client's node sends the write to the coordinator, unless it is the coordinator ([`Coordinator::forward_fast`]).
//! 2. The coordinator executes it, which adds the changes to its batch and packs a delta ([`Coordinator::write_fast`]).
//! 3. The delta joins the bundles for both other owners, whatever the quorum ([`Coordinator::replicate_fast`]). The shell
//!    sends the bundles, and then stores the batch.
//! 4. Each of those owners applies the delta in a batch of its own (`take_delta` in `core/receive/bundles.rs`).
//! 5. All three acknowledge to the client's node. If so configured, each first waits until its shell has flushed the
//!    batch (`core/local/durability.rs`).
//! 6. The client's node answers at the second acknowledgement (`fast/acks.rs`).
//!
//! The client's node is one of the owners here. Any other node forwards the write by `coordinate/route.rs`.
//! The server's `runtime/connection.rs` has the steps from the socket to here, and from a batch to the disk.
//! An owner that misses the delta gets the write by [anti-entropy](crate::core::anti_entropy).

use std::sync::Arc;

use crate::core::coordinate::fast::queue::{Queued, State};
use crate::core::coordinate::fast::{Caller, Plan};
use crate::core::coordinate::route::slack_ms;
use crate::core::coordinate::{CALL_BYTES_PER_RECORD, Coordinator, Origin};
use crate::core::local::turn_state::TurnState;
use crate::core::replicate::bundles::MAX_ITEM_BYTES;
use crate::id::{Dot, PartitionId};
use crate::message::handover::Executed;
use crate::operation::{Operation, Outcome, Request, Write};
use crate::pack::bundle::Recipient;
use crate::partition::{PendingWrite, WriteEnv};
use crate::quorum::{AckLevel, Receipt};

/// Returns whether a write is small, has no context that needs checking, and has no siblings to report.
#[inline]
pub(super) fn is_eligible(key: &[u8], write: &Write) -> bool {
    write.observed().is_none() && !write.clears() && key.len() + write.size_bytes() <= MAX_ITEM_BYTES
}

/// A write that the coordinator has executed, and whose delta is in the packer of the bundles.
struct PackedWrite {
    partition: PartitionId,
    timeout_ms: u64,
    outcome: Outcome,
    /// Its first dot and last counter.
    dots: (Dot, u64),
}

impl Coordinator<'_> {
    /// Executes a write, and packs its delta for the other owners.
    #[expect(clippy::boxed_local, reason = "the request arrives boxed, and unboxing would copy it")]
    pub(super) fn write_fast(&mut self, turn: &mut TurnState<'_>, caller: Caller, plan: Plan, request: Box<Request>) {
        let Operation::Write(write) = &request.operation else { return };
        let partition = request.partition;
        let procedures = Arc::clone(&self.local.procedures);
        let call = if let Write::Call(call) = write { Some(&call.0) } else { None };

        // A write over its budget is rolled back and runs again as a job, which not every call allows.
        let mut budget = self.local.record_budget(turn, partition);
        if budget.is_some()
            && let Some(call) = call
            && !procedures.may_become_job(call)
        {
            budget = None;
        }

        // The write borrows the packer of the bundles, so that its delta is packed once for all owners.
        let env = WriteEnv { author: request.author, ..self.local.env(turn.now) };
        let mut pending = PendingWrite::with_notes(env, procedures.is_watched());
        let mut delta = self.replication.bundles.delta.take().unwrap_or_default();
        delta.takes_patches = true;
        delta.takes_next_cells = self.local.settings.shortens_deltas;
        pending.set_delta(delta);
        let executed = self.local.transact_within(turn, partition, budget, |copy, txn| {
            let call_records = match call {
                Some(call) => call.len() as u64 / CALL_BYTES_PER_RECORD,
                None => 0,
            };
            txn.check_budget(call_records)?;
            copy.write_into(txn, &request.key, write, &*procedures, &mut pending)
        });
        let delta = pending.delta.take().expect("a write keeps its packer");

        // The quorum of a removal that leaves no record must not shrink, which only the ordinary path can express.
        let is_unrecorded = delta.dots.is_some_and(|(first, _)| self.has_unrecorded_removal(partition, &first));
        let delta = self.replication.bundles.delta.insert(delta);
        let outcome = Outcome {
            changed: pending.outcome.changed,
            number: pending.outcome.number,
            said: std::mem::take(&mut pending.outcome.said.0),
            counter_runs: std::mem::take(&mut delta.counter_runs),
        };
        let timeout_ms = match request.timeout_ms {
            Some(timeout_ms) => u64::from(timeout_ms),
            None => self.local.settings.timeout_ms,
        };

        let dots = delta.dots;
        // The reply to a forwarded write travels with the delta.
        let reply_bytes = if matches!(caller.origin(), Origin::Node(..)) { outcome.said.len() } else { 0 };
        let item_bytes = delta.changes.len() + reply_bytes;

        let failure = match (executed, dots) {
            (Ok(()), Some(dots)) if !is_unrecorded && self.replication.bundles.can_take(item_bytes) => {
                return self.replicate_fast(turn, caller, plan, PackedWrite { partition, timeout_ms, outcome, dots });
            }
            // Such a removal, a write without events and one too large for a bundle go on as ordinary requests.
            (Ok(()), dots) => {
                let delta = self.replication.bundles.delta.get_or_insert_default();
                let changes = delta.to_changes();
                delta.clear();
                let task = self.task_of(caller, partition, plan.needed, timeout_ms);
                let written = outcome.into_written(dots, Receipt::default());
                let Err(failure) = self.replicate(turn, task, written, changes, Vec::new()) else { return };
                failure
            }
            (Err(_), _) if turn.is_over_budget => {
                let task = self.task_of(caller, partition, plan.needed, timeout_ms);
                return self.write_as_job(turn, task, *request);
            }
            (Err(failure), _) => failure,
        };
        self.fail_or_forward(turn, caller.origin(), *request, failure);
    }

    /// Sends a delta to the other owners. Queues the write for their acknowledgements, unless its forwarder counts them.
    #[inline]
    fn replicate_fast(&mut self, turn: &mut TurnState<'_>, caller: Caller, plan: Plan, write: PackedWrite) {
        let Plan { owners, needed } = plan;
        let PackedWrite { partition, timeout_ms, outcome, dots } = write;
        let dependencies = self.local.take_delta_dependencies(partition);
        if self.local.view.as_ref().is_some_and(|view| view.has_zones()) {
            self.sample_packed_delta(dots.1 + 1 - dots.0.counter);
        }
        let level = self.local.granted_ack_level(AckLevel::Memory);
        if let Origin::Node(sender, ticket, _) = caller.origin()
            && self.shares_outcome(caller.origin())
        {
            let next_dot = Dot { counter: dots.1 + 1, ..dots.0 };
            let events = dots.1 + 1 - dots.0.counter;
            let executed = Executed { sender, ticket, next_dot, events, outcome: outcome.clone() };
            for member in owners.others().map(|position| owners.member(position)) {
                if self.replication.bundles.node(member) != sender {
                    self.replication.bundles.add(member, partition, |bundle, delta| {
                        bundle.add_executed(partition, &executed, &mut delta.actors);
                    });
                }
            }
            self.state.keep_outcome(turn.now.mono_ms, partition, executed);
        }

        // The owners acknowledge a forwarded write straight to its forwarder, which saves the hop back through this node.
        if let Caller::CountsAcks(Origin::Node(node, ticket, _)) = caller
            && let Some(forwarder) = self.replication.bundles.index_of(node)
            && owners.position(forwarder).is_some_and(|position| owners.is_alive(position))
        {
            // This node's acknowledgement travels with the delta, unless it must wait for a flush.
            let is_durable = self.local.unflushed_batch_of(partition).is_none();
            for position in owners.others() {
                let member = owners.member(position);
                let recipient = if member != forwarder {
                    Recipient::AcksTo(node)
                } else if is_durable {
                    Recipient::Forwarder(&outcome, Some(level))
                } else {
                    Recipient::Forwarder(&outcome, None)
                };
                self.replication.bundles.add(member, partition, |bundle, delta| {
                    bundle.add_delta(partition, ticket, recipient, delta, &dependencies);
                });
            }
            if !is_durable {
                self.replication.reply_when_durable(self.local, turn, forwarder, partition, ticket, level);
            }
            return self.replication.bundles.send_if_full(turn.out);
        }

        // Otherwise this node counts the acknowledgements.
        let ticket = self.local.new_ticket();
        for position in owners.others() {
            let member = owners.member(position);
            self.replication.bundles.add(member, partition, |bundle, delta| {
                bundle.add_delta(partition, ticket, Recipient::AcksToSender, delta, &dependencies);
            });
        }
        self.replication.bundles.send_if_full(turn.out);

        // The write starts without holders: even this node's copy counts only once it is durable enough.
        let started_ms = turn.now.mono_ms;
        let deadline_ms = started_ms.saturating_add(timeout_ms);
        let reservation = self.local.read_budget.reserve_if_large(outcome.said.len());
        let state = State::Written(outcome, dots, reservation);
        self.state
            .queue
            .push(ticket, Queued { caller, partition, started_ms, deadline_ms, needed, owners: 0, on_disk: 0, state });
        self.count_own_ack(turn, &owners, partition, ticket);
    }

    /// Records the size of the delta in the packer, for the estimate of other zones' lag.
    #[inline]
    fn sample_packed_delta(&mut self, events: u64) {
        let bytes = match &self.replication.bundles.delta {
            Some(delta) => delta.changes.len(),
            None => 0,
        };
        self.replication.sample_packed(events, bytes);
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
        let ticket = self.local.new_ticket();
        let deadline_ms = self.set_forwarded_timeout(turn, &mut request);
        let coordinator = plan.owners.member(plan.owners.coordinator());
        self.record_sent(caller.origin(), ticket, self.replication.bundles.node(coordinator), &request);
        self.replication.bundles.add(coordinator, partition, |bundle, delta| {
            bundle.add_write(ticket, &request, &mut delta.actors);
        });
        self.replication.bundles.send_if_full(turn.out);

        let started_ms = turn.now.mono_ms;
        let needed = plan.needed;
        // The request is kept, because a promotion needs it.
        let state = State::Forwarded(request);
        self.state
            .queue
            .push(ticket, Queued { caller, partition, started_ms, deadline_ms, needed, owners: 0, on_disk: 0, state });
    }

    /// Gives a request its timeout for the coordinator. Returns the deadline on this node, which is a little later.
    #[inline]
    fn set_forwarded_timeout(&self, turn: &TurnState<'_>, request: &mut Request) -> u64 {
        let timeout_ms = self.timeout_ms(request);
        request.timeout_ms = u32::try_from(timeout_ms).ok();
        turn.now.mono_ms.saturating_add(timeout_ms).saturating_add(slack_ms(timeout_ms))
    }
}
