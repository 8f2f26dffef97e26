//! Sends the deltas that no client waits for, and the acknowledgements of all.

use crate::core::Action;
use crate::core::local::Local;
use crate::core::local::durability::Deferred;
use crate::core::local::turn_state::TurnState;
use crate::core::replicate::Replication;
use crate::id::{NodeId, PartitionId, Ticket};
use crate::message::{Change, Delivery, Message};
use crate::quorum::AckLevel;
use crate::residual::Residual;

/// The estimated size of a stored change, without its names, value and context.
pub(super) const CHANGE_BYTES: usize = 64;

/// The acknowledgement that a delta asks for.
#[derive(Clone, Copy, Debug)]
pub(in crate::core) struct Ack {
    /// The node that counts the quorum, possibly this one.
    pub(in crate::core) to: NodeId,
    pub(in crate::core) ticket: Ticket,
    pub(in crate::core) level: AckLevel,
}

/// Estimates the stored size of changes.
pub(in crate::core) fn estimated_bytes(changes: &[Change]) -> u64 {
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

impl Replication {
    /// Sends new events that no client waits for to the other replicas. Anti-entropy replaces a delta that is lost.
    pub(in crate::core) fn send_unacknowledged(
        &mut self,
        local: &mut Local,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        changes: &[Change],
    ) {
        if !changes.is_empty() {
            // This delta must not overtake earlier ones that are still in a bundle.
            self.bundles.send_before(partition, turn.out);
            let dependencies = local.take_delta_dependencies(partition);
            self.send_to_replicas(local, turn, partition, Some(&dependencies), changes, |_| true);
        }
    }

    pub(in crate::core) fn send_to_replicas(
        &self,
        local: &Local,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        dependencies: Option<&Residual>,
        changes: &[Change],
        is_recipient: impl Fn(&NodeId) -> bool,
    ) {
        let Some(view) = &local.view else { return };
        for node in view.replicas(partition).all() {
            if node == local.me.node || !is_recipient(&node) {
                continue;
            }
            let delta = Delivery::UNACKNOWLEDGED.message(partition, dependencies.cloned(), changes.to_vec());
            turn.out.push(Action::Send(node, delta));
        }
    }

    /// Tells the counting node of a write, once the partition's last batch is durable enough. Returns the level if this node
    /// is the counting one, and may count its own copy now.
    #[must_use]
    pub(in crate::core) fn acknowledge(
        &self,
        local: &mut Local,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        ack: Ack,
        is_applied: bool,
    ) -> Option<AckLevel> {
        let Ack { to, ticket, level } = ack;
        if ticket == Ticket::NOBODY {
            return None;
        }
        let level = local.granted_ack_level(level);
        let until = local.ack_condition(level, local.last_batch_of(partition));
        if to != local.me.node {
            let ack = if is_applied {
                let placement = match &local.view {
                    Some(view) => view.placement,
                    None => 0,
                };
                Message::HeldUnder(ticket, partition, level, placement)
            } else {
                Message::DeltaWaiting(ticket, partition, level)
            };
            local.emit_after(turn, until, Action::Send(to, ack));
        } else if let Some(seq) = local.awaited_batch(until) {
            // The counting node's own copy waits for its flush like any other.
            local.defer(seq, Deferred::OwnWrite { ticket, level, is_applied });
        } else {
            return Some(level);
        }
        None
    }
}
