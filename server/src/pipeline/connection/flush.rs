//! Holds the replies of directly executed commands until all that they have read or written is as durable as promised.

use std::ops::Range;
use std::pin::pin;
use std::time::Duration;

use replica::Failure;
use tokio::time::timeout;

use crate::base::budget::Budget;
use crate::base::resp::{Protocol, Reply};
use crate::pipeline::connection::Pipeline;
use crate::pipeline::connection::in_flight::InFlight;
use crate::pipeline::error::refusal_of;
use crate::pipeline::step::Step;

/// The number of held replies for which a connection keeps room.
const KEPT_REPLIES: usize = 64;

/// A reply that is among the ready bytes of the outbox.
pub(super) struct ReadyReply {
    pub(crate) place: Range<usize>,
    pub(crate) protocol: Protocol,
    pub(crate) has_written: bool,
}

/// The replies that may be sent only after a flush.
#[derive(Default)]
pub(super) struct HeldReplies {
    pub(crate) ready: Vec<ReadyReply>,
    /// Those of reads behind commands in flight. Their slots are still open.
    queued: Vec<(InFlight, Reply)>,
    queued_bytes: usize,
}

impl Pipeline {
    /// Holds the reply of a read that is behind commands in flight.
    pub(crate) fn hold(&mut self, in_flight: InFlight, reply: Reply) {
        let bytes = reply.size_bytes();
        self.outbox.out_of_order_bytes.set(self.outbox.out_of_order_bytes.get() + bytes);
        self.held_replies.queued_bytes += bytes;
        self.held_replies.queued.push((in_flight, reply));
    }

    /// Waits until the held replies may be sent. After the timeout they become errors.
    pub(super) async fn wait_for_flush(&mut self) {
        let limit = Duration::from_millis(self.node.config.timeout_ms.get());
        let mut flushed = pin!(self.direct.flushed());
        let is_flushed = loop {
            let busy_ms = self.node.activity.busy_ms();
            let is_flushed = timeout(limit, &mut flushed).await.is_ok();
            // A busy worker hears of the flush late, which is no fault of the disk.
            let was_busy = self.node.activity.busy_ms() > busy_ms && self.node.disk.current_wait() < limit;
            if is_flushed || !was_busy {
                break is_flushed;
            }
        };

        let node = &self.node;
        let held = &mut self.held_replies;
        // A write is applied already, and may still reach the disk.
        let refusal = |may_take_effect| {
            let silent = vec![node.id];
            refusal_of(&Failure::NoQuorum { needed: 1, answered: Vec::new(), silent, may_take_effect }, node)
        };
        if !is_flushed {
            self.outbox.replace(held.ready.drain(..).map(|it| (it.place, it.protocol, refusal(it.has_written))));
        }
        held.ready.clear();
        held.ready.shrink_to(KEPT_REPLIES);

        let queued_bytes = std::mem::take(&mut held.queued_bytes);
        self.outbox.out_of_order_bytes.set(self.outbox.out_of_order_bytes.get() - queued_bytes);
        for (in_flight, reply) in std::mem::take(&mut held.queued) {
            let reply = if is_flushed { reply } else { refusal(false) };
            in_flight.run(Step::Reply(reply), Budget::of(node), node, &self.worker);
        }
    }
}
