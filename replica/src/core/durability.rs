//! Holds answers and acknowledgements back until their batch is as durable as promised.

use crate::core::{Action, Core, Durability, Reservation, TurnState};
use crate::id::{NodeId, PartitionId};
use crate::message::{Page, Ticket};
use crate::operation::OwnerReport;
use crate::pack::bundle::Reply;
use crate::partition::Partition;
use crate::quorum::AckLevel;
use crate::store::BatchSeq;

/// An action or acknowledgement that waits for a batch to be flushed.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "moved once into its queue and once out; a box would cost more")]
pub(super) enum Deferred {
    /// An action, with the memory reservation for its answer.
    Action(Action, #[expect(dead_code, reason = "it reserves memory until dropped")] Option<Reservation>),
    /// This node's own acknowledgement of a write that it has applied, or holds.
    OwnWrite { ticket: Ticket, level: AckLevel, is_applied: bool },
    /// A reply that goes into a bundle.
    Reply(NodeId, (PartitionId, Ticket), Reply),
    /// This node's own report for an explain request.
    OwnReport(Ticket, Box<OwnerReport>),
}

/// The durability that an action waits for.
#[derive(Clone, Copy)]
pub(super) enum WaitFor {
    /// The configured durability, as promised to clients and coordinators.
    Promised(BatchSeq),
    /// A flush, for state that other nodes will rely on permanently.
    OnDisk(BatchSeq),
}

impl Core {
    pub(super) fn on_flushed(&mut self, turn: &mut TurnState<'_>, seq: BatchSeq) {
        self.flushed_batch = self.flushed_batch.max(seq);
        let later = self.awaiting_flush.split_off(&BatchSeq(seq.0 + 1));
        for deferred in std::mem::replace(&mut self.awaiting_flush, later).into_values().flatten() {
            match deferred {
                Deferred::Action(action, _) => turn.out.push(action),
                Deferred::OwnWrite { ticket, level, is_applied } => self.on_own_write(turn, ticket, level, is_applied),
                Deferred::Reply(to, about, reply) => self.reply_to_node(to, about, reply, turn),
                Deferred::OwnReport(ticket, report) => self.on_inspected(turn, self.me.node, ticket, *report),
            }
        }
    }

    /// The last batch that changed the partition.
    pub(super) fn last_batch_of(&self, partition: PartitionId) -> BatchSeq {
        self.partitions.get(partition).map_or(BatchSeq::default(), |p| p.last_batch)
    }

    pub(super) fn emit_after(&mut self, turn: &mut TurnState<'_>, until: WaitFor, action: Action) {
        match self.awaited_batch(until) {
            Some(seq) => {
                let reservation = self.read_budget.reserve_for_action(&action);
                self.defer(seq, Deferred::Action(action, reservation));
            }
            None => turn.out.push(action),
        }
    }

    /// Emits an action once the partition's state is on disk. Other nodes prune their logs and drop their copies on the
    /// strength of a clock, so a power loss must not take back what this node has reported.
    pub(super) fn emit_when_on_disk(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, action: Action) {
        self.emit_after(turn, WaitFor::OnDisk(self.last_batch_of(partition)), action);
    }

    /// Sends a page once the partition's state is on disk. The receiver's writes may wait for it, so the flush is urgent.
    pub(super) fn send_page(&mut self, turn: &mut TurnState<'_>, partition: PartitionId, to: NodeId, page: Page) {
        let needs = self.partitions.get(partition).map(Partition::own_needs).unwrap_or_default();
        self.request_flush(partition);
        self.emit_when_on_disk(turn, partition, Action::Send(to, page.message(partition, needs)));
    }

    pub(super) fn request_flush(&mut self, partition: PartitionId) {
        self.wants_flush |= self.last_batch_of(partition) > self.flushed_batch;
    }

    /// Returns whether, since the last call, a transfer or a term has begun to wait for a flush. A shell that
    /// flushes only from time to time should then flush at once.
    pub fn take_flush_request(&mut self) -> bool {
        std::mem::take(&mut self.wants_flush)
    }

    pub(super) fn defer(&mut self, until: BatchSeq, deferred: Deferred) {
        assert!(self.flushed_batch < until && until <= self.last_batch, "only a batch in flight is ever flushed");
        // Usually one item waits per batch, and the default capacity of four exceeds the allocator's fast size classes.
        self.awaiting_flush.entry(until).or_insert_with(|| Vec::with_capacity(1)).push(deferred);
    }

    /// The batch that an answer about the partition has to wait for.
    pub(super) fn unflushed_batch_of(&self, partition: PartitionId) -> Option<BatchSeq> {
        self.awaited_batch(WaitFor::Promised(self.last_batch_of(partition)))
    }

    pub(super) fn awaited_batch(&self, until: WaitFor) -> Option<BatchSeq> {
        let seq = match (until, self.settings.durability) {
            (WaitFor::Promised(_), Durability::Applied | Durability::Volatile) => return None,
            (WaitFor::Promised(seq), Durability::Flushed) | (WaitFor::OnDisk(seq), _) => seq,
        };
        (seq > self.flushed_batch).then_some(seq)
    }

    /// Returns the level of this node's acknowledgement for the `requested` one.
    pub(super) fn granted_ack_level(&self, requested: AckLevel) -> AckLevel {
        match self.settings.durability {
            Durability::Flushed => AckLevel::Disk,
            Durability::Applied => requested,
            Durability::Volatile => AckLevel::Memory,
        }
    }

    /// Returns the report, or an empty one if it is to describe a disk that this node does not have.
    pub(super) fn report_at_level(&self, report: OwnerReport, ack_level: AckLevel) -> OwnerReport {
        let is_available = ack_level == AckLevel::Memory || self.settings.durability != Durability::Volatile;
        if is_available { report } else { OwnerReport::default() }
    }

    /// Returns the wait condition for an ack at this level.
    pub(super) fn ack_condition(&self, ack_level: AckLevel, seq: BatchSeq) -> WaitFor {
        if ack_level == AckLevel::Disk { WaitFor::OnDisk(seq) } else { WaitFor::Promised(seq) }
    }
}
