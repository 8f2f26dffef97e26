//! Throttles outgoing partition streams, so that they do not delay client requests (Dynamo, 2007, section 6.5).
//!
//! Ranges are sent one at a time. Streams in progress go before new ones, so that they finish even at a low rate.

use std::collections::VecDeque;

use crate::core::durability::Until;
use crate::core::in_flight::Asked;
use crate::core::{Action, Core, Step};
use crate::id::{NodeId, PartitionId};
use crate::message::{Cursor, Message};

/// The longest delay charged for one range. This gives every receiver a turn before it times out, and keeps a low rate
/// from having an effect long after it was raised.
const RANGE_US: u64 = 500_000;

/// A node's request for the next range of a partition.
#[derive(Debug)]
struct Waiting {
    to: NodeId,
    partition: PartitionId,
    after: Option<Cursor>,
}

/// Ranges that were asked for.
#[derive(Debug, Default)]
pub(super) struct Streams {
    /// At most one request per node and partition.
    waiting: VecDeque<Waiting>,
    /// The earliest time for the next range, in microseconds.
    free_at_us: u64,
    /// Whether a range was sent since the flag was last taken.
    has_sent: bool,
}

impl Streams {
    fn ask(&mut self, asked: Waiting) {
        // A repeated request keeps its place in the queue.
        let same = |it: &Waiting| (it.to, it.partition) == (asked.to, asked.partition);
        match self.waiting.iter_mut().find(|it| same(it)) {
            Some(before) => *before = asked,
            None => self.waiting.push_back(asked),
        }
    }

    fn next(&mut self) -> Option<Waiting> {
        let begun = self.waiting.iter().position(|asked| asked.after.is_some());
        self.waiting.remove(begun.unwrap_or(0))
    }

    /// Returns when the next range may be sent, if one is waiting.
    pub(super) fn next_ms(&self) -> Option<u64> {
        (!self.waiting.is_empty()).then(|| self.free_at_us.div_ceil(1_000))
    }
}

impl Core {
    /// Returns whether any range was streamed to another node since the last call.
    pub fn take_streamed(&mut self) -> bool {
        std::mem::take(&mut self.streams.has_sent)
    }

    pub(super) fn on_stream(&mut self, step: &mut Step<'_>, to: NodeId, partition: PartitionId, after: Option<Cursor>) {
        if self.in_flight.has(to, partition, &Asked::Range(after.clone()), step.now.mono_ms) {
            return;
        }
        self.streams.ask(Waiting { to, partition, after });
        self.send_streams(step);
    }

    /// Sends the ranges that the rate limit allows.
    pub(super) fn send_streams(&mut self, step: &mut Step<'_>) {
        let now_us = step.now.mono_ms * 1_000;
        while self.streams.free_at_us <= now_us
            && let Some(Waiting { to, partition, after }) = self.streams.next()
        {
            let streamed = self.quietly(step, partition, |p, txn| p.stream_range(txn, after));
            let Some((range, bytes)) = streamed else {
                // The scrub finds the damage and starts its repair.
                self.scrub_now();
                step.out.push(Action::Send(to, Message::Unreadable(partition)));
                continue;
            };
            let asked = Asked::Range(range.after.clone());
            self.in_flight.note(to, partition, asked, step.now.mono_ms);
            self.streams.has_sent = true;
            let took_us = (bytes as u64).saturating_mul(1_000_000) / self.settings.stream_bytes_per_s.max(1);
            let took_us = took_us.min(RANGE_US);
            self.streams.free_at_us = self.streams.free_at_us.max(now_us.saturating_sub(1_000)) + took_us;
            let until = Until::OnDisk(self.batch_of(partition));
            self.release(step, until, Action::Send(to, Message::Streamed(partition, Box::new(range))));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Streams, Waiting};
    use crate::id::{NodeId, PartitionId};
    use crate::message::Cursor;

    fn waiting(node: u128, partition: u16, key: Option<&[u8]>) -> Waiting {
        let after = key.map(|key| Cursor { key: key.into(), cell: None });
        Waiting { to: NodeId(uuid::Uuid::from_u128(node)), partition: PartitionId::new(partition).unwrap(), after }
    }

    #[test]
    fn started_streams_are_served_first_and_duplicate_range_requests_are_queued_once() {
        let mut streams = Streams::default();
        for (node, partition, key) in [(1, 1, None), (1, 2, None), (2, 1, Some(b"k")), (1, 1, None), (2, 1, Some(b"l"))]
        {
            streams.ask(waiting(node, partition, key.map(|key: &[u8; 1]| &key[..])));
        }
        let order: Vec<_> = std::iter::from_fn(|| streams.next()).map(|it| (it.partition.number(), it.after)).collect();
        let last = Cursor { key: b"l".as_slice().into(), cell: None };
        assert_eq!(order, [(1, Some(last)), (1, None), (2, None)]);
    }
}
