//! Holds answers and acknowledgements back until their batch is as durable as promised.
//!
//! The core does no I/O. The changes of a turn form a numbered batch, which the shell stores. Anything that must not be
//! seen before that batch is on disk is [deferred](Local::defer) under its number, and released when the shell
//! [reports the flush](Local::take_flushed). [`Local::awaited_batch`] decides what has to wait.

use crate::core::local::Local;
use crate::core::local::turn_state::TurnState;
use crate::core::{Action, Durability, Reservation, TICK_MS};
use crate::id::{NodeId, PartitionId, Ticket};
use crate::message::term::Vote;
use crate::operation::OwnerReport;
use crate::partition::Partition;
use crate::quorum::{AckLevel, Route};
use crate::store::BatchSeq;

/// After this time without a flush, further messages that would wait for one are dropped, so that they do not fill the memory.
const HANGING_DISK_MS: u64 = 30_000;

/// An action or acknowledgement that waits for a batch to be flushed.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "moved once into its queue and once out; a box would cost more")]
pub(in crate::core) enum Deferred {
    /// An action, with the memory reservation for its answer.
    Action(Action, #[expect(dead_code, reason = "it reserves memory until dropped")] Option<Reservation>),
    /// This node's own acknowledgement of a write that it has applied, or holds.
    OwnWrite { ticket: Ticket, level: AckLevel, is_applied: bool },
    /// This node's vote for its own proposal.
    OwnVote(Route, Vote),
    /// A reply that goes into a bundle.
    Reply { to: NodeId, partition: PartitionId, ticket: Ticket, level: AckLevel },
    /// This node's own report for an explain request.
    OwnReport(Ticket, Box<OwnerReport>),
}

/// The durability that an action waits for.
#[derive(Clone, Copy)]
pub(in crate::core) enum WaitFor {
    /// The configured durability, as promised to clients and coordinators.
    Promised(BatchSeq),
    /// A flush, for state that other nodes will rely on permanently.
    OnDisk(BatchSeq),
}

impl Local {
    /// Records the flush of this batch and all earlier ones. Returns what has waited for them, in the order of the batches.
    pub(in crate::core) fn take_flushed(&mut self, seq: BatchSeq) -> impl Iterator<Item = Deferred> + use<> {
        self.flushed_batch = self.flushed_batch.max(seq);
        self.ticks_without_flush = 0;
        let later = self.awaiting_flush.split_off(&BatchSeq(seq.0 + 1));
        std::mem::replace(&mut self.awaiting_flush, later).into_values().flatten()
    }

    pub(in crate::core) fn count_tick(&mut self) {
        self.tick_count += 1;
        self.delayable = None;
        self.ticks_without_flush += u64::from(!self.awaiting_flush.is_empty());
    }

    #[inline]
    pub(in crate::core) fn last_batch(&self) -> BatchSeq {
        self.last_batch
    }

    #[inline]
    pub(in crate::core) fn flushed_batch(&self) -> BatchSeq {
        self.flushed_batch
    }

    /// See [`Core::last_urgent_batch`](crate::Core::last_urgent_batch).
    #[inline]
    pub(in crate::core) fn last_urgent_batch(&self) -> BatchSeq {
        match self.delayable {
            Some((last, urgent)) if last == self.last_batch => {
                urgent.max(self.awaiting_flush.last_key_value().map_or(urgent, |(awaited, _)| *awaited))
            }
            _ => self.last_batch,
        }
    }

    /// As [`Local::last_batch_of`], with the committed proposals.
    pub(in crate::core) fn last_change_of(&self, partition: PartitionId) -> BatchSeq {
        let last_of = |copy: &Partition| copy.last_batch.max(copy.proposed.commit_batch);
        self.partitions.get(partition).map(last_of).unwrap_or_default()
    }

    /// Numbers a batch without changes, whose flush stands for those of other cores.
    pub(in crate::core) fn add_empty_batch(&mut self) -> BatchSeq {
        self.last_batch.0 += 1;
        self.last_batch
    }

    /// Asks the shell to flush at once. Returns the last batch.
    pub(in crate::core) fn request_flush_of_all(&mut self) -> BatchSeq {
        self.wants_flush = true;
        self.last_batch
    }

    /// The last batch that changed the partition, other than by a committed proposal.
    pub(in crate::core) fn last_batch_of(&self, partition: PartitionId) -> BatchSeq {
        match self.partitions.get(partition) {
            Some(copy) => copy.last_batch,
            None => BatchSeq::default(),
        }
    }

    /// Emits an action now, or after the flush that it has to wait for.
    pub(in crate::core) fn emit_after(&mut self, turn: &mut TurnState<'_>, until: WaitFor, action: Action) {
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
    pub(in crate::core) fn emit_when_on_disk(
        &mut self,
        turn: &mut TurnState<'_>,
        partition: PartitionId,
        action: Action,
    ) {
        self.emit_after(turn, WaitFor::OnDisk(self.last_change_of(partition)), action);
    }

    /// Asks the shell to flush at once, if the partition has changes that are not on disk.
    pub(in crate::core) fn request_flush(&mut self, partition: PartitionId) {
        if self.last_change_of(partition) > self.flushed_batch {
            self.wants_flush = true;
        }
    }

    /// See [`Core::take_flush_request`](crate::Core::take_flush_request).
    pub(in crate::core) fn take_flush_request(&mut self) -> bool {
        std::mem::take(&mut self.wants_flush)
    }

    /// Keeps an item until a batch is flushed.
    pub(in crate::core) fn defer(&mut self, until: BatchSeq, deferred: Deferred) {
        assert!(self.flushed_batch < until && until <= self.last_batch, "only a batch in flight is ever flushed");
        let is_message = matches!(deferred, Deferred::Action(Action::Send(..), _) | Deferred::Reply { .. });
        if is_message && self.ticks_without_flush * TICK_MS > self.settings.timeout_ms.max(HANGING_DISK_MS) {
            return;
        }
        // Usually one item waits per batch, and the default capacity of four exceeds the allocator's fast size classes.
        self.awaiting_flush.entry(until).or_insert_with(|| Vec::with_capacity(1)).push(deferred);
    }

    /// The batch that an answer about the partition has to wait for.
    pub(in crate::core) fn unflushed_batch_of(&self, partition: PartitionId) -> Option<BatchSeq> {
        self.awaited_batch(WaitFor::Promised(self.last_batch_of(partition)))
    }

    /// Returns the batch whose flush is still needed to meet a condition, or `None` if it is met.
    pub(in crate::core) fn awaited_batch(&self, until: WaitFor) -> Option<BatchSeq> {
        let seq = match (until, self.settings.durability) {
            // These settings promise only that a write is applied.
            (WaitFor::Promised(_), Durability::Applied | Durability::Volatile) => return None,
            (WaitFor::Promised(seq), Durability::Flushed) | (WaitFor::OnDisk(seq), _) => seq,
        };
        if seq > self.flushed_batch { Some(seq) } else { None }
    }

    /// Returns the level of this node's acknowledgement for the `requested` one.
    pub(in crate::core) fn granted_ack_level(&self, requested: AckLevel) -> AckLevel {
        match self.settings.durability {
            Durability::Flushed => AckLevel::Disk,
            Durability::Applied => requested,
            Durability::Volatile => AckLevel::Memory,
        }
    }

    /// Returns the report, or an empty one if it is to describe a disk that this node does not have.
    pub(in crate::core) fn report_at_level(&self, report: OwnerReport, ack_level: AckLevel) -> OwnerReport {
        let is_available = ack_level == AckLevel::Memory || self.settings.durability != Durability::Volatile;
        if is_available { report } else { OwnerReport::default() }
    }

    /// Returns the wait condition for an ack at this level.
    pub(in crate::core) fn ack_condition(&self, ack_level: AckLevel, seq: BatchSeq) -> WaitFor {
        if ack_level == AckLevel::Disk { WaitFor::OnDisk(seq) } else { WaitFor::Promised(seq) }
    }
}
