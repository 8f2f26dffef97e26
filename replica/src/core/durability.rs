//! Holds answers and acknowledgements back until their batch is as durable as promised.
//!
//! The core does no I/O. The changes of a turn form a numbered batch, which the shell stores. Anything that must not be
//! seen before that batch is on disk is [deferred](Core::defer) under its number, and released when the shell
//! [reports the flush](Core::on_flushed). [`Core::awaited_batch`] decides what has to wait.

use crate::core::{Action, Core, Durability, Reservation, TICK_MS, TurnState};
use crate::id::{NodeId, PartitionId};
use crate::message::{Page, Ticket};
use crate::operation::OwnerReport;
use crate::pack::bundle::Reply;
use crate::partition::Partition;
use crate::quorum::AckLevel;
use crate::store::BatchSeq;

/// After this time without a flush, further messages that would wait for one are dropped, so that they do not fill the memory.
const HANGING_DISK_MS: u64 = 30_000;

/// An action or acknowledgement that waits for a batch to be flushed.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "moved once into its queue and once out; a box would cost more")]
pub(super) enum Deferred {
    /// An action, with the memory reservation for its answer.
    Action(Action, #[expect(dead_code, reason = "it reserves memory until dropped")] Option<Reservation>),
    /// This node's own acknowledgement of a write that it has applied, or holds.
    OwnWrite { ticket: Ticket, level: AckLevel, is_applied: bool },
    /// A reply that goes into a bundle.
    Reply { to: NodeId, partition: PartitionId, ticket: Ticket, reply: Reply },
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
    /// Releases everything that has waited for this batch or an earlier one, in the order of the batches.
    pub(super) fn on_flushed(&mut self, turn: &mut TurnState<'_>, seq: BatchSeq) {
        self.flushed_batch = self.flushed_batch.max(seq);
        self.ticks_without_flush = 0;
        let later = self.awaiting_flush.split_off(&BatchSeq(seq.0 + 1));
        let flushed = std::mem::replace(&mut self.awaiting_flush, later);
        for deferred in flushed.into_values().flatten() {
            match deferred {
                Deferred::Action(action, _) => turn.out.push(action),
                Deferred::OwnWrite { ticket, level, is_applied } => self.on_own_write(turn, ticket, level, is_applied),
                Deferred::Reply { to, partition, ticket, reply } => {
                    self.reply_to_node(turn, to, partition, ticket, reply)
                }
                Deferred::OwnReport(ticket, report) => self.on_inspected(turn, self.me.node, ticket, *report),
            }
        }
    }

    /// The last batch that changed the partition.
    pub(super) fn last_batch_of(&self, partition: PartitionId) -> BatchSeq {
        match self.partitions.get(partition) {
            Some(local) => local.last_batch,
            None => BatchSeq::default(),
        }
    }

    /// Emits an action now, or after the flush that it has to wait for.
    pub(super) fn emit_after(&mut self, turn: &mut TurnState<'_>, until: WaitFor, action: Action) {
        match self.awaited_batch(until) {
            Some(seq) => {
                // An answer occupies memory while it waits, so it counts against the read budget.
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

    /// Asks the shell to flush at once, if the partition has changes that are not on disk.
    pub(super) fn request_flush(&mut self, partition: PartitionId) {
        if self.last_batch_of(partition) > self.flushed_batch {
            self.wants_flush = true;
        }
    }

    /// Returns whether, since the last call, a transfer or a term has begun to wait for a flush. A shell that
    /// flushes only from time to time should then flush at once.
    pub fn take_flush_request(&mut self) -> bool {
        std::mem::take(&mut self.wants_flush)
    }

    /// Keeps an item until a batch is flushed.
    pub(super) fn defer(&mut self, until: BatchSeq, deferred: Deferred) {
        assert!(self.flushed_batch < until && until <= self.last_batch, "only a batch in flight is ever flushed");
        let is_message = matches!(deferred, Deferred::Action(Action::Send(..), _) | Deferred::Reply { .. });
        if is_message && self.ticks_without_flush * TICK_MS > self.settings.timeout_ms.max(HANGING_DISK_MS) {
            return;
        }
        // Usually one item waits per batch, and the default capacity of four exceeds the allocator's fast size classes.
        self.awaiting_flush.entry(until).or_insert_with(|| Vec::with_capacity(1)).push(deferred);
    }

    /// The batch that an answer about the partition has to wait for.
    pub(super) fn unflushed_batch_of(&self, partition: PartitionId) -> Option<BatchSeq> {
        self.awaited_batch(WaitFor::Promised(self.last_batch_of(partition)))
    }

    /// Returns the batch whose flush is still needed to meet a condition, or `None` if it is met.
    pub(super) fn awaited_batch(&self, until: WaitFor) -> Option<BatchSeq> {
        let seq = match (until, self.settings.durability) {
            // These settings promise only that a write is applied.
            (WaitFor::Promised(_), Durability::Applied | Durability::Volatile) => return None,
            (WaitFor::Promised(seq), Durability::Flushed) | (WaitFor::OnDisk(seq), _) => seq,
        };
        if seq > self.flushed_batch { Some(seq) } else { None }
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
