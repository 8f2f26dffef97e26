//! Throttles outgoing partition streams, so that they do not delay client requests (Dynamo, 2007, section 6.5).
//!
//! Ranges are sent one at a time. Streams in progress go before new ones, so that they finish even at a low rate.

use std::collections::VecDeque;

use crate::core::Action;
use crate::core::anti_entropy::in_flight::RepairRequest;
use crate::core::anti_entropy::{AntiEntropy, AntiEntropyState};
use crate::core::local::turn_state::TurnState;
use crate::id::{NodeId, PartitionId};
use crate::message::{Cursor, Message, Page};

/// The longest delay charged for one range. This gives every receiver a turn before it times out, and keeps a low rate
/// from having an effect long after it was raised.
const MAX_RANGE_DELAY_US: u64 = 500_000;

/// A node's request for the next range of a partition.
#[derive(Debug)]
struct RangeRequest {
    requester: NodeId,
    partition: PartitionId,
    /// The last key and element that the requester has received. `None` for the first range.
    after: Option<Cursor>,
}

/// Queued range requests.
#[derive(Debug, Default)]
pub(super) struct OutboundStreams {
    /// At most one request per node and partition.
    queue: VecDeque<RangeRequest>,
    /// The earliest time for the next range, in microseconds.
    next_send_us: u64,
    /// Whether a range was sent since the last [`Core::take_streamed`](crate::Core::take_streamed).
    has_sent_range: bool,
}

impl OutboundStreams {
    fn enqueue(&mut self, request: RangeRequest) {
        // A repeated request keeps its place in the queue.
        let same = |it: &RangeRequest| (it.requester, it.partition) == (request.requester, request.partition);
        match self.queue.iter_mut().find(|it| same(it)) {
            Some(queued) => *queued = request,
            None => self.queue.push_back(request),
        }
    }

    fn next(&mut self) -> Option<RangeRequest> {
        let in_progress = self.queue.iter().position(|request| request.after.is_some());
        self.queue.remove(in_progress.unwrap_or(0))
    }

    /// Returns when the next range may be sent, if one is waiting.
    pub(super) fn next_ms(&self) -> Option<u64> {
        (!self.queue.is_empty()).then(|| self.next_send_us.div_ceil(1_000))
    }
}

impl AntiEntropyState {
    /// See [`Core::take_streamed`](crate::Core::take_streamed).
    pub(in crate::core) fn take_streamed(&mut self) -> bool {
        std::mem::take(&mut self.outbound_streams.has_sent_range)
    }

    /// Returns when the next range may be sent, if one is waiting.
    #[inline]
    pub(in crate::core) fn next_range_ms(&self) -> Option<u64> {
        self.outbound_streams.next_ms()
    }
}

impl AntiEntropy<'_> {
    pub(in crate::core) fn on_stream(
        &mut self,
        turn: &mut TurnState<'_>,
        to: NodeId,
        partition: PartitionId,
        after: Option<Cursor>,
    ) {
        if self.state.repairs_in_flight.is_in_flight(
            to,
            partition,
            &RepairRequest::Range(after.clone()),
            turn.now.mono_ms,
        ) {
            return;
        }
        self.state.outbound_streams.enqueue(RangeRequest { requester: to, partition, after });
        self.send_streams(turn);
    }

    /// Sends the ranges that the rate limit allows.
    pub(in crate::core) fn send_streams(&mut self, turn: &mut TurnState<'_>) {
        let now_us = turn.now.mono_ms * 1_000;
        while self.state.outbound_streams.next_send_us <= now_us
            && let Some(RangeRequest { requester: to, partition, after }) = self.state.outbound_streams.next()
        {
            let max_bytes = (self.local.settings.stream_bytes_per_s / (1_000_000 / MAX_RANGE_DELAY_US))
                .try_into()
                .unwrap_or(usize::MAX);
            let receiver = self.page_receiver(turn, to);
            let streamed =
                self.local.transact_or_warn(turn, partition, |p, txn| p.stream_range(txn, receiver, max_bytes, after));
            let Some((range, bytes)) = streamed else {
                // The scrub finds the damage and starts its repair.
                self.state.start_scrub();
                turn.out.push(Action::Send(to, Message::Unreadable(partition)));
                continue;
            };
            let request = RepairRequest::Range(range.after.clone());
            self.state.repairs_in_flight.record(to, partition, request, turn.now.mono_ms);
            self.state.outbound_streams.has_sent_range = true;
            let took_us = (bytes as u64).saturating_mul(1_000_000) / self.local.settings.stream_bytes_per_s.max(1);
            let took_us = took_us.min(MAX_RANGE_DELAY_US);
            self.state.outbound_streams.next_send_us =
                self.state.outbound_streams.next_send_us.max(now_us.saturating_sub(1_000)) + took_us;
            self.send_page(turn, partition, to, Page::Range(Box::new(range)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{OutboundStreams, RangeRequest};
    use crate::id::{NodeId, PartitionId};
    use crate::message::Cursor;

    fn request(node: u128, partition: u16, key: Option<&[u8]>) -> RangeRequest {
        let after = key.map(|key| Cursor { key: key.into(), cell: None });
        RangeRequest {
            requester: NodeId(uuid::Uuid::from_u128(node)),
            partition: PartitionId::new(partition).unwrap(),
            after,
        }
    }

    #[test]
    fn full_sync_queue_serves_started_syncs_first_and_keeps_one_request_per_peer_and_partition() {
        let mut streams = OutboundStreams::default();
        for (node, partition, key) in [(1, 1, None), (1, 2, None), (2, 1, Some(b"k")), (1, 1, None), (2, 1, Some(b"l"))]
        {
            streams.enqueue(request(node, partition, key.map(|key: &[u8; 1]| &key[..])));
        }
        let order: Vec<_> = std::iter::from_fn(|| streams.next()).map(|it| (it.partition.number(), it.after)).collect();
        let last = Cursor { key: b"l".as_slice().into(), cell: None };
        assert_eq!(order, [(1, Some(last)), (1, None), (2, None)]);
    }
}
