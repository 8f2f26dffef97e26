//! Holds answers and acknowledgements back until their batch is as durable as promised.

use crate::core::{Action, Core, Durability, Reservation, Step};
use crate::id::PartitionId;
use crate::message::Ticket;
use crate::operation::OwnerReport;
use crate::quorum::AckLevel;
use crate::store::BatchSeq;

/// An action or acknowledgement that waits for a batch to be flushed.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "moved once into its queue and once out; a box would cost more")]
pub(super) enum Held {
    /// An action, with the memory reservation for its answer.
    Action(Action, #[expect(dead_code, reason = "it reserves memory until dropped")] Option<Reservation>),
    /// This node's own acknowledgement of a write.
    OwnWrite(Ticket, AckLevel),
    /// This node's own report for an explain request.
    OwnReport(Ticket, Box<OwnerReport>),
}

/// The durability that an action waits for.
#[derive(Clone, Copy)]
pub(super) enum Until {
    /// The configured durability, as promised to clients and coordinators.
    Promised(BatchSeq),
    /// A flush, for state that other nodes will rely on permanently.
    OnDisk(BatchSeq),
}

impl Core {
    pub(super) fn on_flushed(&mut self, step: &mut Step<'_>, seq: BatchSeq) {
        self.flushed = self.flushed.max(seq);
        let later = self.held.split_off(&BatchSeq(seq.0 + 1));
        for held in std::mem::replace(&mut self.held, later).into_values().flatten() {
            match held {
                Held::Action(action, _) => step.out.push(action),
                Held::OwnWrite(ticket, medium) => self.on_held(step, self.me.node, ticket, medium, None),
                Held::OwnReport(ticket, report) => self.on_inspected(step, self.me.node, ticket, *report),
            }
        }
    }

    /// The last batch that changed the partition.
    pub(super) fn batch_of(&self, partition: PartitionId) -> BatchSeq {
        self.partitions[usize::from(partition.number())].as_ref().map_or(BatchSeq::default(), |p| p.last_batch)
    }

    pub(super) fn release(&mut self, step: &mut Step<'_>, until: Until, action: Action) {
        match self.waits_for(until) {
            Some(seq) => {
                let weight = self.scales.reserve_for_action(&action);
                self.hold(seq, Held::Action(action, weight));
            }
            None => step.out.push(action),
        }
    }

    pub(super) fn hold(&mut self, until: BatchSeq, held: Held) {
        // Usually one item waits per batch, and the default capacity of four exceeds the allocator's fast size classes.
        self.held.entry(until).or_insert_with(|| Vec::with_capacity(1)).push(held);
    }

    /// The batch that an answer about the partition has to wait for.
    pub(super) fn waits_for_promise(&self, partition: PartitionId) -> Option<BatchSeq> {
        self.waits_for(Until::Promised(self.batch_of(partition)))
    }

    pub(super) fn waits_for(&self, until: Until) -> Option<BatchSeq> {
        let seq = match (until, self.settings.durability) {
            (Until::Promised(_), Durability::Applied | Durability::Volatile) => return None,
            (Until::Promised(seq), Durability::Flushed) | (Until::OnDisk(seq), _) => seq,
        };
        (seq > self.flushed).then_some(seq)
    }

    /// Returns the level of this node's acknowledgement when `asked` is requested.
    pub(super) fn promised(&self, asked: AckLevel) -> AckLevel {
        match self.settings.durability {
            Durability::Flushed => AckLevel::Disk,
            Durability::Applied => asked,
            Durability::Volatile => AckLevel::Memory,
        }
    }

    /// Returns the report, or an empty one if it is to describe a disk that this node does not have.
    pub(super) fn told_of(&self, report: OwnerReport, medium: AckLevel) -> OwnerReport {
        let is_there = medium == AckLevel::Memory || self.settings.durability != Durability::Volatile;
        if is_there { report } else { OwnerReport::default() }
    }

    /// Returns what an acknowledgement at this level must wait for.
    pub(super) fn held_until(&self, medium: AckLevel, seq: BatchSeq) -> Until {
        if medium == AckLevel::Disk { Until::OnDisk(seq) } else { Until::Promised(seq) }
    }
}
