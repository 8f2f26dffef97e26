//! A forwarded read whose digest differed from the coordinator's. Its sender usually lacked only the deltas that were on their way.
//!
//! So the coordinator sends its own digest after those deltas, and the sender reads again. The coordinator executes the
//! read only if the digests still differ, or with durability `always`.

use crate::core::coordinate::Awaited;
use crate::core::coordinate::fast::Caller;
use crate::core::coordinate::fast::queue::{Queued, State};
use crate::core::coordinate::route::with_time_left;
use crate::core::{Core, TurnState};
use crate::id::{NodeId, PartitionId};
use crate::message::Ticket;
use crate::operation::{Operation, Request};

impl Core {
    /// Makes this coordinator answer with its digest if that of a forwarded read differs. The digest follows the deltas that the sender
    /// lacked, so the sender reads its own copy again, and no third node is asked.
    ///
    /// Every node needs [`Capabilities::PATCHES`](crate::Capabilities::PATCHES). If the copies still differ, reads are forwarded once more, so a
    /// shell must hold a client's write back until its earlier reads of that key have ended.
    pub fn send_digests(&mut self, sends_digests: bool) {
        self.sends_digests = sends_digests;
    }

    /// Answers a forwarded read from this copy if that now has the coordinator's digest. Otherwise the coordinator executes it.
    pub(in crate::core) fn on_coordinator_digest(
        &mut self,
        turn: &mut TurnState<'_>,
        from: NodeId,
        ticket: Ticket,
        digest: Option<u64>,
    ) {
        let Some((caller, Request { partition, key, operation: Operation::Read(read), quorum, .. })) =
            self.checked_read(ticket)
        else {
            return;
        };
        let mut result = None;
        if self.is_current(partition) && self.unflushed_batch_of(partition).is_none() {
            result = self.read_own_copy(turn, caller, partition, &key, &read);
        }
        // A large result needs the coordinator's limit on memory, because the read was admitted with the size of its first one.
        let Some((result, _)) = result.filter(|(result, own_digest)| Some(*own_digest) == digest && result.1.is_none())
        else {
            return self.forward_reads_again(turn, from, partition, ticket);
        };
        if let Some(queued) = self.queue.take(ticket) {
            self.hedges.record_latency(turn.now.mono_ms.saturating_sub(queued.started_ms));
        }
        self.pending_requests.remove(&ticket);
        let owner_count = if quorum.nodes == Some(1) { 1 } else { 2 };
        self.answer_read(turn, caller, result, &[from, self.me.node][..owner_count]);
    }

    /// Returns a read that waits for the check of its digest, in the queue or after its promotion.
    fn checked_read(&self, ticket: Ticket) -> Option<(Caller, Request)> {
        if let Some(Queued { caller, state: State::Read(read), .. }) = self.queue.get(ticket) {
            return Some((*caller, Request::clone(&read.request)));
        }
        let pending = self.pending_requests.get(&ticket)?;
        let Awaited::Forwarded { read: Some(request), local_result: Some(_), .. } = &pending.awaited else {
            return None;
        };
        Some((Caller::Answer(pending.origin), Request::clone(request)))
    }

    /// Forwards a read again, and the later ones of its partition, which must not show an earlier state. They get new tickets, so the
    /// answers that are on their way are ignored.
    fn forward_reads_again(
        &mut self,
        turn: &mut TurnState<'_>,
        coordinator: NodeId,
        partition: PartitionId,
        first: Ticket,
    ) {
        self.promote_all(turn);
        let reads = self.pending_requests.extract_if(first.., |_, pending| {
            pending.partition == partition
                && matches!(&pending.awaited, Awaited::Forwarded { to, read: Some(request), .. }
                    if *to == coordinator && matches!(request.operation, Operation::Read(_)))
        });
        for (_, pending) in reads.collect::<Vec<_>>() {
            if let Awaited::Forwarded { read: Some(request), .. } = pending.awaited {
                let request = with_time_left(turn, *request, pending.deadline_ms);
                let ticket = self.forward(turn, pending.origin, coordinator, request);
                self.hedges.start(ticket, turn.now.mono_ms);
            }
        }
    }
}
