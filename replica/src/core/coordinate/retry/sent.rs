//! The order of the forwarded writes that have no result yet.

use std::collections::VecDeque;

use crate::core::coordinate::pipeline::{Source, only_key_of};
use crate::core::coordinate::{Awaited, Coordinator, CoordinatorState, Origin};
use crate::digest::hash_of;
use crate::id::{Dot, NodeId, PARTITIONS, PartitionId, Ticket};
use crate::operation::{Operation, Request, Write};

#[derive(Debug)]
struct SentWrite {
    ticket: Ticket,
    source: Source,
    /// `None` if it may change any key.
    key_hash: Option<u64>,
    /// Whether a later request of its connection on the same key has a result. A retry would take effect after that one.
    is_overtaken: bool,
    /// For a call that also reads: the first event that it can be.
    first_event: Option<Dot>,
}

/// A write that has failed stays until the next tick.
#[derive(Debug)]
pub(in crate::core::coordinate) struct SentWrites {
    /// By partition number, in the order of their tickets.
    by_partition: Box<[VecDeque<SentWrite>]>,
    may_have_any: bool,
}

impl Default for SentWrites {
    fn default() -> Self {
        Self { by_partition: (0..PARTITIONS).map(|_| VecDeque::new()).collect(), may_have_any: false }
    }
}

impl CoordinatorState {
    fn sent_writes(&self, partition: PartitionId) -> &VecDeque<SentWrite> {
        &self.sent_writes.by_partition[usize::from(partition.number())]
    }

    /// Returns whether a forwarded write of this sender's connection has produced neither an answer nor a delta yet.
    pub(in crate::core) fn has_forwarded_write(&self, origin: Origin, partition: PartitionId) -> bool {
        let source = self.pipelines.source_of(origin);
        self.sent_writes(partition).iter().any(|write| write.source == source && self.awaits_result(write.ticket))
    }

    /// Returns whether a later write of this sender's connection has been neither executed nor refused.
    pub(super) fn awaits_later_write(&self, origin: Origin, partition: PartitionId, ticket: Ticket) -> bool {
        let source = self.pipelines.source_of(origin);
        let later = self.sent_writes(partition).iter().filter(|write| write.ticket > ticket && write.source == source);
        later.filter_map(|write| self.pending_requests.get(&write.ticket)).any(|pending| pending.refusal.is_none())
    }

    pub(super) fn awaits_result(&self, ticket: Ticket) -> bool {
        let pending = self.pending_requests.get(&ticket);
        self.queue.is_forwarded(ticket) || pending.is_some_and(|it| matches!(it.awaited, Awaited::Forwarded { .. }))
    }
}

impl Coordinator<'_> {
    #[inline]
    pub(in crate::core::coordinate) fn record_sent(
        &mut self,
        origin: Origin,
        ticket: Ticket,
        to: NodeId,
        write: &Request,
    ) {
        let source = self.state.pipelines.source_of(origin);
        let key_hash = only_key_of(write, self.local.procedures.as_ref());
        let first_event = if self.has_reads(write) { self.next_event_of(to, write.partition) } else { None };
        let sent = SentWrite { ticket, source, key_hash, is_overtaken: false, first_event };
        self.state.sent_writes.by_partition[usize::from(write.partition.number())].push_back(sent);
        self.state.sent_writes.may_have_any = true;
    }

    /// Records that a forwarded write was executed.
    #[inline]
    pub(in crate::core::coordinate) fn record_executed(&mut self, partition: PartitionId, ticket: Ticket) {
        let sent = &mut self.state.sent_writes.by_partition[usize::from(partition.number())];
        if sent.pop_front_if(|first| first.ticket == ticket).is_some() {
            return;
        }
        let Ok(index) = sent.binary_search_by_key(&ticket, |write| write.ticket) else { return };
        let Some(executed) = sent.remove(index) else { return };
        for earlier in sent.range_mut(..index).filter(|earlier| earlier.source == executed.source) {
            earlier.is_overtaken |= earlier.key_hash.zip(executed.key_hash).is_none_or(|(one, other)| one == other);
        }
    }

    /// Records that a read has a result. The writes that were sent up to `ticket` and have none may have been lost on their way.
    #[inline]
    pub(in crate::core::coordinate) fn record_read(&mut self, origin: Origin, ticket: Ticket, read: &Request) {
        let sent = &mut self.state.sent_writes.by_partition[usize::from(read.partition.number())];
        for earlier in sent.iter_mut().take_while(|write| write.ticket <= ticket) {
            let may_change_key = read.key.is_empty() || earlier.key_hash.is_none_or(|it| it == hash_of(&read.key));
            earlier.is_overtaken |= may_change_key && earlier.source == self.state.pipelines.source_of(origin);
        }
    }

    /// Returns whether a write is a call that [also reads](crate::Procedures::has_reads).
    #[inline]
    pub(super) fn has_reads(&self, write: &Request) -> bool {
        matches!(&write.operation, Operation::Write(Write::Call(call)) if self.local.procedures.has_reads(&call.0))
    }

    /// Returns the first event that such a call can have made.
    pub(super) fn first_event_of(&self, partition: PartitionId, ticket: Ticket) -> Option<Dot> {
        let sent = self.state.sent_writes(partition);
        sent[sent.binary_search_by_key(&ticket, |write| write.ticket).ok()?].first_event
    }

    pub(super) fn is_write_overtaken(&self, partition: PartitionId, ticket: Ticket) -> bool {
        let sent = self.state.sent_writes(partition);
        sent.binary_search_by_key(&ticket, |write| write.ticket).is_ok_and(|index| sent[index].is_overtaken)
    }

    pub(in crate::core::coordinate) fn forget_failed_writes(&mut self) {
        if !std::mem::take(&mut self.state.sent_writes.may_have_any) {
            return;
        }
        let mut all = std::mem::take(&mut self.state.sent_writes.by_partition);
        for sent in all.iter_mut().filter(|sent| !sent.is_empty()) {
            sent.retain(|write| self.state.awaits_result(write.ticket));
            self.state.sent_writes.may_have_any |= !sent.is_empty();
        }
        self.state.sent_writes.by_partition = all;
    }
}
