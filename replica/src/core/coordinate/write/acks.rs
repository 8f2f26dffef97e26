//! Receives the acknowledgements of a write, decides which of them count, and answers at the quorum.

use crate::core::coordinate::{Awaited, Coordinator, PendingRequest};
use crate::core::local::turn_state::TurnState;
use crate::core::replicate::deltas::Ack;
use crate::id::{NodeId, PartitionId, Ticket};
use crate::layout::View;
use crate::operation::{Answer, Written};
use crate::quorum::AckLevel;

impl Coordinator<'_> {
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
        let Some(pending) = self.state.pending_requests.get_mut(&ticket) else {
            // The write is on the fast path, or has ended.
            if let Some(member) = self.replication.bundles.index_of(by) {
                self.count_queued_ack(turn, member, ticket, ack_level);
            }
            return;
        };
        if !takes_acks(pending) {
            return;
        }
        if let Some(theirs) = placement
            && pending.required_quorum.is_strict
            && theirs != pending.placement_digest
        {
            // It counts if this node comes to the same placement (`rebind_strict_writes`).
            pending.other_layout_acks.push((by, theirs, ack_level));
            return;
        }
        self.count_response(turn, by, ticket, ack_level);
    }

    /// Answers a write that has its quorum.
    #[inline]
    pub(in crate::core::coordinate) fn answer_write(&mut self, turn: &mut TurnState<'_>, pending: PendingRequest) {
        let Awaited::Write(written) = pending.awaited else { return };
        let has_session = written.seen.is_some();
        let answer = Answer::Written(Written { receipt: pending.receipt, ..*written });
        if has_session {
            // State that a session has seen must survive a power loss too.
            self.answer_when_durable(turn, pending.origin, pending.partition, answer);
        } else {
            turn.out.push(pending.origin.answer(answer));
        }
    }

    /// Handles the result of a forwarded write.
    pub(in crate::core) fn on_written(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        ticket: Ticket,
        partition: PartitionId,
        mut written: Box<Written>,
    ) {
        self.promote(turn, ticket);
        let holders = std::mem::take(&mut written.receipt.holders);
        if let Some(pending) = self.state.pending_requests.get_mut(&ticket)
            && pending.awaited.forwarded_write_to() == Some(from)
        {
            // From here on the request waits like a write that this node has coordinated.
            pending.awaited = Awaited::Write(written);
            self.record_executed(partition, ticket);
        }
        // The result carries the coordinator's acknowledgement, unless that had to wait for its disk.
        for holder in holders {
            self.on_write_ack(turn, holder.node, ticket, holder.medium, None);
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
        if let Some(pending) = self.state.pending_requests.get_mut(&ticket)
            && !pending.required_quorum.is_strict
            && takes_acks(pending)
        {
            pending.waiting_acks.push((by, level));
            self.try_finish(turn, ticket);
        }
    }

    /// Returns whether a write can reach its quorum only with nodes that do not show it yet.
    pub(in crate::core::coordinate) fn has_only_waiting_left(&self, pending: &PendingRequest) -> bool {
        let has_answered = |node: &NodeId| {
            let mut acks = pending.waiting_acks.iter().chain(&pending.bootstrap_acks);
            pending.receipt.contains(*node) || pending.declined_by.contains(node) || acks.any(|(by, _)| by == node)
        };
        !pending.waiting_acks.is_empty() && self.candidates(pending.route()).iter().all(has_answered)
    }

    /// Counts the nodes that have stored a write without showing it yet.
    pub(in crate::core::coordinate) fn count_waiting_acks(&mut self, turn: &mut TurnState<'_>, ticket: Ticket) {
        let Some(pending) = self.state.pending_requests.get_mut(&ticket) else { return };
        for (by, level) in std::mem::take(&mut pending.waiting_acks) {
            self.count_response(turn, by, ticket, level);
        }
    }

    /// Moves pending strict writes to the current placement. Only acknowledgements given under it count.
    pub(in crate::core::coordinate) fn rebind_strict_writes(&mut self, turn: &mut TurnState<'_>) {
        let Some(view) = &self.local.view else { return };
        let placement = view.placement;
        let mut acks = Vec::new();
        for (ticket, pending) in &mut self.state.pending_requests {
            let is_strict_write = pending.required_quorum.is_strict && matches!(pending.awaited, Awaited::Write(_));
            if !is_strict_write || pending.placement_digest == placement {
                continue;
            }
            pending.placement_digest = placement;
            pending.receipt.holders.retain(|holder| holder.node == self.local.me.node);
            pending.bootstrap_acks.clear();
            for (by, theirs, ack_level) in std::mem::take(&mut pending.other_layout_acks) {
                if theirs == placement {
                    acks.push((*ticket, by, ack_level));
                } else {
                    pending.other_layout_acks.push((by, theirs, ack_level));
                }
            }
        }
        // Counting can remove a request, so it follows the walk over them.
        for (ticket, by, ack_level) in acks {
            self.count_response(turn, by, ticket, ack_level);
        }
    }

    /// Completes the quorum of the writes whose coordinator has failed after it sent their result, or was paused.
    ///
    /// An owner that has missed the delta gets the write by anti-entropy, which acknowledges nothing. So its clock counts instead.
    pub(in crate::core::coordinate) fn watch_orphaned_writes(&mut self, turn: &mut TurnState<'_>, view: &View) {
        let mut holders = Vec::new();
        let mut stragglers = Vec::new();
        for (&ticket, pending) in &self.state.pending_requests {
            let Awaited::Write(written) = &pending.awaited else { continue };
            let Some(copy) = self.local.partitions.get(pending.partition) else { continue };
            let dots = &written.own.context;
            let is_orphaned = dots.intervals().any(|(author, _)| author != view.me && !view.alive.contains(&author));
            if !is_orphaned && !self.state.is_near_pause(pending.began_ms) {
                continue;
            }
            for &node in &view.replicas(pending.partition).serving {
                if node == view.me || !view.alive.contains(&node) || pending.receipt.contains(node) {
                    continue;
                }
                let report = copy.peers.get(&node).filter(|peer| peer.has_fresh_report && peer.is_serving);
                match report.filter(|peer| peer.clock.has_all_of(dots)) {
                    Some(peer) => holders.push((ticket, node, peer.placement_digest)),
                    None => stragglers.push((pending.partition, node)),
                }
            }
        }
        for (ticket, node, placement) in holders {
            self.on_write_ack(turn, node, ticket, AckLevel::Memory, Some(placement));
        }
        for (partition, node) in stragglers {
            self.start_read_repair(turn, partition, node);
        }
    }

    /// Re-evaluates the pending writes of a partition.
    pub(in crate::core) fn reevaluate_writes(&mut self, turn: &mut TurnState<'_>, partition: PartitionId) {
        let mut tickets = Vec::new();
        for (ticket, pending) in &self.state.pending_requests {
            if pending.partition == partition && matches!(pending.awaited, Awaited::Write(_)) {
                tickets.push(*ticket);
            }
        }
        for ticket in tickets {
            self.try_finish(turn, ticket);
        }
    }

    /// Acknowledges a write that is applied here to the counting node.
    pub(in crate::core) fn acknowledge_write(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, ack: Ack) {
        if let Some(level) = self.replication.acknowledge(self.local, turn, partition, ack, true) {
            self.on_own_write(turn, ack.ticket, level, true);
        }
    }

    /// Reports a write that is held here to the counting node.
    pub(in crate::core) fn report_waiting(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, ack: Ack) {
        if let Some(level) = self.replication.acknowledge(self.local, turn, partition, ack, false) {
            self.on_own_write(turn, ack.ticket, level, false);
        }
    }

    /// Counts this node's own copy of a write, which is durable enough now.
    pub(in crate::core) fn on_own_write(
        &mut self,
        turn: &mut TurnState<'_>,
        ticket: Ticket,
        level: AckLevel,
        is_applied: bool,
    ) {
        if is_applied {
            self.on_write_ack(turn, self.local.me.node, ticket, level, None);
        } else {
            self.on_delta_waiting(turn, self.local.me.node, ticket, level);
        }
    }
}

/// Returns whether a request is a write. A forwarded one takes acknowledgements too, because a replica's may arrive
/// before the coordinator's result.
fn takes_acks(pending: &PendingRequest) -> bool {
    matches!(pending.awaited, Awaited::Write(_)) || pending.awaited.forwarded_write_to().is_some()
}
