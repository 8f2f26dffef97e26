//! The replica's side of a request: applies deltas and returns the state of keys.

use crate::core::durability::{Deferred, WaitFor};
use crate::core::patches::DeferredPatch;
use crate::core::{Action, Core, TurnState};
use crate::id::{NodeId, PartitionId};
use crate::message::{Change, Delivery, Message, Ticket};
use crate::operation::{Failure, Read};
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
        (from, partition): (NodeId, PartitionId),
        delivery: Delivery,
        needs: Option<Residual>,
        changes: Vec<Change>,
    ) {
        let ack = match delivery {
            Delivery::Acknowledge(ticket, level) => Ack { to: from, ticket, level },
            Delivery::AcknowledgeTo(to, ticket, level) => Ack { to, ticket, level },
            Delivery::Written(ticket, level, written) => {
                self.on_written(turn, from, (ticket, partition), written);
                Ack { to: self.me.node, ticket, level }
            }
            Delivery::Relay(rest) => {
                self.send_to_replicas(turn, partition, (needs.as_ref(), &changes), |node| rest.contains(node));
                Ack { to: from, ticket: Ticket::NOBODY, level: AckLevel::Memory }
            }
        };
        self.accept_delta(turn, partition, (from, ack), needs, changes);
    }

    /// Applies or holds a delta, and acknowledges it once it is applied.
    pub(super) fn accept_delta(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        (from, ack): (NodeId, Ack),
        needs: Option<Residual>,
        changes: Vec<Change>,
    ) {
        if changes.iter().any(Change::is_patch) && !self.can_patch(turn, partition, needs.as_ref(), &changes) {
            return self.defer_patch(
                turn,
                partition,
                DeferredPatch { from, ack, needs, changes, arrived_ms: turn.now.mono_ms },
            );
        }
        // Reject deltas of a fenced incarnation, so that it can be closed. Anti-entropy brings its last writes.
        let local = self.partitions.get(partition);
        if local.is_some_and(|local| changes.iter().any(|change| local.cluster.roster.has_fenced(&change.dot.actor))) {
            return;
        }
        let unmet_needs = match (local, needs.as_deref(), changes.first()) {
            (Some(local), Some(needs), Some(first)) if local.must_hold(needs, &first.dot) => Some(needs),
            _ => None,
        };
        let hint_bytes = if self.is_replica(partition) { 0 } else { estimated_bytes(&changes) };
        if hint_bytes > 0 && hint_bytes > self.free_hint_bytes() {
            self.refused_hint_count += 1;
            return self.refuse_delta(turn, partition, ack);
        }
        for entry in changes.iter().filter_map(|change| change.entry.as_ref()) {
            self.observe_writer_hlc(turn, from, entry.at);
        }
        if self.view.as_ref().is_some_and(|view| view.has_zones()) {
            self.zone_lag_samples.record_delta(&changes);
        }
        if unmet_needs.is_some_and(|needs| self.hold_delta(turn, partition, (from, ack), (needs, &changes))) {
            return;
        }
        let budget = self.record_budget(turn, partition).filter(|_| hint_bytes == 0);
        let applied = self.transact_within(turn, partition, budget, |p, txn| {
            if hint_bytes > 0 && changes.iter().any(|change| !p.clock().contains(&change.dot)) {
                p.add_hint_bytes(hint_bytes);
            }
            txn.check_budget(changes.len() as u64)?;
            Ok(p.apply_ordered(txn, needs.as_deref(), &changes)?)
        });
        let acknowledge =
            move |core: &mut Core, turn: &mut TurnState<'_>, applied: Result<Merged, Failure>| match applied {
                Ok(joined) => {
                    core.report_merges(turn, from, joined);
                    core.acknowledge_write(turn, partition, ack);
                }
                Err(Failure::Store(error)) => turn.out.push(Action::Alarm(format!("partition {partition}: {error}"))),
                Err(_) => {}
            };
        if applied.is_ok() || !turn.is_over_budget {
            acknowledge(self, turn, applied);
            return self.apply_waiting(turn, partition);
        }
        // A discarded delta is lost like any message: anti-entropy brings its events.
        self.start_job(
            partition,
            (),
            move |(), p, txn| Ok(p.apply_ordered(txn, needs.as_deref(), &changes)?),
            move |core, turn, (), taken| {
                taken.into_iter().for_each(|taken| acknowledge(core, turn, taken));
                core.waiting.mark_ready(partition);
            },
        );
    }

    pub(super) fn refuse_delta(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        Ack { to, ticket, .. }: Ack,
    ) {
        match to {
            _ if ticket == Ticket::NOBODY => {}
            to if to == self.me.node => self.on_declined(turn, to, ticket),
            to => turn.out.push(Action::Send(to, Message::DeltaRefused(ticket, partition))),
        }
    }

    /// Returns the needs of the delta that this node has just made.
    pub(super) fn take_delta_needs(&mut self, partition: PartitionId) -> Residual {
        self.partitions.get_mut(partition).map(Partition::take_delta_needs).unwrap_or_default()
    }

    /// Sends new events that no client waits for to the other replicas. Anti-entropy replaces a delta that is lost.
    pub(super) fn send_unacknowledged(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, changes: &[Change]) {
        if !changes.is_empty() {
            self.bundles.send_before(partition, turn.out);
            let needs = self.take_delta_needs(partition);
            self.send_to_replicas(turn, partition, (Some(&needs), changes), |_| true);
        }
    }

    fn send_to_replicas(
        &self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        (needs, changes): (Option<&Residual>, &[Change]),
        is_recipient: impl Fn(&NodeId) -> bool,
    ) {
        let replicas = self.view.iter().flat_map(|view| view.replicas(partition).all());
        for node in replicas.filter(|node| *node != self.me.node && is_recipient(node)) {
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
            let ack = match is_applied {
                true => Message::HeldUnder(ticket, partition, level, self.view.as_ref().map_or(0, |it| it.placement)),
                false => Message::DeltaWaiting(ticket, partition, level),
            };
            self.emit_after(turn, until, Action::Send(to, ack));
        } else if let Some(seq) = self.awaited_batch(until) {
            self.defer(seq, Deferred::OwnWrite { ticket, level, is_applied });
        } else {
            self.on_own_write(turn, ticket, level, is_applied);
        }
    }

    pub(super) fn on_own_write(&mut self, turn: &mut TurnState<'_>, ticket: Ticket, level: AckLevel, is_applied: bool) {
        match is_applied {
            true => self.on_write_ack(turn, self.me.node, ticket, level, None),
            false => self.on_delta_waiting(turn, self.me.node, ticket, level),
        }
    }

    #[expect(clippy::too_many_arguments, reason = "the fields of the message")]
    pub(super) fn on_fetch(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        ticket: Ticket,
        partition: PartitionId,
        key: &[u8],
        read: &Read,
        digest: u64,
    ) {
        let me = self.me.node;
        let serves = self.view.as_ref().is_some_and(|view| view.replicas(partition).serving.contains(&me));
        let counts = serves && self.can_be_read_now(partition);
        // A stand-in or bootstrapping node reports what it has, but never that a key is absent.
        let can_reply = counts || !serves;
        let fetched = self.transact_or_warn(turn, partition, |p, txn| {
            if !can_reply {
                return Ok(None);
            }
            let own_digest = p.read_digest(txn, key, read)?;
            match own_digest == digest {
                true if own_digest == 0 && !counts => Ok(None),
                true => Ok(Some(None)),
                // Removals are still reported, though they do not count as an answer.
                false if own_digest == 0 && !counts && !p.holds_anything() => Ok(None),
                false => Ok(p.view(txn, key, read)?.map(Some)),
            }
        });
        let reply = match fetched.flatten() {
            None => Message::FetchedNothing(ticket, partition),
            // A node with another view may take this one for an owner.
            Some(state) if !serves => {
                let state = state.map(|view| Box::new((view.state, view.clock)));
                Message::FetchedAside(ticket, partition, state)
            }
            Some(None) => Message::FetchedSame(ticket, partition),
            Some(Some(view)) => Message::FetchedState(ticket, partition, Box::new(view.state), view.clock),
        };
        self.emit_after(turn, WaitFor::Promised(self.last_batch_of(partition)), Action::Send(from, reply));
    }

    pub(super) fn on_inspect(
        &mut self,
        turn: &mut TurnState<'_>,
        (from, ticket): (NodeId, Ticket),
        partition: PartitionId,
        key: &[u8],
        ack_level: AckLevel,
    ) {
        if let Some(report) = self.transact_or_warn(turn, partition, |p, txn| p.explain(txn, key)) {
            let report = Box::new(self.report_at_level(report, ack_level));
            let reply = Action::Send(from, Message::Inspected(ticket, partition, report));
            match ack_level {
                AckLevel::Memory => turn.out.push(reply),
                AckLevel::Disk => self.emit_when_on_disk(turn, partition, reply),
            }
        }
    }
}

/// Estimates the stored size of changes.
pub(super) fn estimated_bytes(changes: &[Change]) -> u64 {
    let size = |change: &Change| {
        let place = change.place.name_bytes();
        let payload = match change.entry.as_ref().map(|entry| &entry.content) {
            Some(crdt::Content::Value { bytes, .. }) => bytes.len(),
            _ => 0,
        };
        let seen =
            change.seen.intervals().count() + change.entry.as_ref().map_or(0, |entry| entry.content.seen().len());
        (CHANGE_BYTES + 2 * place + payload + 32 * seen) as u64
    };
    changes.iter().map(size).sum()
}
