//! Sends a connection's consecutive commands as a [batch](crate::pipeline::group::batch), and goes on with what that leaves.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use tokio::time::Instant;

use crate::base::resp::Reply;
use crate::pipeline::arguments::Arguments;
use crate::pipeline::connection::Pipeline;
use crate::pipeline::connection::sent_batch::{Batches, Rest, SentBatch};
use crate::pipeline::group::batch::{self, Batch};

const MIN_CONFIRMED_OPERATIONS: usize = 8;

/// A connection's state of batching.
#[derive(Default)]
pub(super) struct Batching {
    pub(crate) in_flight: Rc<Batches>,
    /// The commands before this position execute one by one.
    first_position: u64,
    /// The replies of commands that have failed in a batch, by position.
    refusals: VecDeque<(u64, Reply)>,
    /// The next batch, while it waits for a confirmation.
    unconfirmed: Option<(u64, Batch)>,
    /// Whether the last read has filled the buffer, so that more input is likely to wait in the socket.
    pub(super) has_more_input: bool,
}

/// The result of an attempt to batch.
#[derive(PartialEq, Eq)]
pub(super) enum Batched {
    /// The batch was sent, or waits for a confirmation.
    Yes,
    /// The next command executes by itself.
    No,
}

impl Pipeline {
    /// Drops the commands that a batch which ran alone has answered, and takes its failures.
    #[inline]
    pub(super) fn take_rest_of_batch(&mut self) {
        let Some(Rest { answered_bytes, failed_bytes, refusals }) = self.batching.in_flight.rest.take() else { return };
        self.consumed += answered_bytes;
        let position = self.position();
        self.batching.first_position = position + failed_bytes as u64;
        self.batching.refusals.extend(refusals.into_iter().map(|(offset, reply)| (position + offset as u64, reply)));
    }

    /// Replies to the scanned command of `len` bytes if it has failed in a batch. Returns whether it did.
    #[inline]
    pub(super) fn refuse_failed(&mut self, len: usize) -> bool {
        let position = self.position();
        let Some((_, reply)) = self.batching.refusals.pop_front_if(|(at, _)| *at == position) else { return false };
        self.outbox.fill(self.outbox.open_slot(), self.session.protocol, &[reply]);
        self.consumed += len;
        true
    }

    /// Sends the scanned command of `len` bytes in a batch with those behind it, if that is possible.
    #[inline]
    pub(super) fn try_batch(&mut self, len: usize) -> Batched {
        let is_last = self.consumed + len == self.input.len();
        if self.node.is_standalone() || is_last || self.position() < self.batching.first_position {
            return Batched::No;
        }
        let arguments = Arguments::new(&self.scanner, &self.input[self.consumed..]);
        if self.session.transaction.is_some() || !batch::may_begin(&arguments) {
            return Batched::No;
        }
        let batched = self.batch_from_here();
        // The commands behind it would mostly fail in the same way, each after a scan of the next.
        if batched == Batched::No {
            self.batching.first_position = self.buffer_position + self.input.len() as u64;
        }
        batched
    }

    #[inline(never)]
    fn batch_from_here(&mut self) -> Batched {
        let position = self.position();
        // The slot rules may have changed during a delay.
        let unconfirmed = self.batching.unconfirmed.take().filter(|(at, _)| *at == position && !self.is_delayed.get());
        // A read in flight could not be retried behind a batch, whose keys the core does not know.
        let must_follow = self.outbox.has_reads.get() || self.outbox.holds_later_commands();
        let is_idle = self.outbox.in_flight() == 0;
        if (must_follow && !is_idle) || !Batch::is_allowed(&self.session, &self.node) {
            return Batched::No;
        }
        let may_run_alone = is_idle && !self.batching.has_more_input;
        let collect = || Batch::collect(&self.input[self.consumed..], may_run_alone, &self.session, &self.node);
        let Some(batch) = unconfirmed.map(|(_, batch)| batch).or_else(collect) else { return Batched::No };
        if batch.operations() < 2 {
            return Batched::No;
        }

        if batch.header.has_reads && !self.direct.is_confirmed(batch.partition) {
            // The confirmation adds a round trip, which only a longer batch on a short link makes up for.
            let pays = batch.operations() >= MIN_CONFIRMED_OPERATIONS && !self.node.view().has_zones();
            if !pays || !self.confirm_partition(batch.partition) {
                return Batched::No;
            }
            self.batching.unconfirmed = Some((position, batch));
            return Batched::Yes;
        }
        self.send(batch);
        Batched::Yes
    }

    fn send(&mut self, batch: Batch) {
        let commands = batch.parts.len();
        // The commands of a batch that runs alone stay in the input until it has ended.
        if !batch.header.runs_alone {
            self.consumed += batch.input_bytes(commands);
        }
        self.outbox.runs_alone.set(batch.header.runs_alone);
        self.outbox.ended_at.take();
        self.is_delayed.set(false);
        self.has_prefetched = false;
        self.direct.own_copy.note_request(batch.partition);
        let shared = Rc::clone(&self.batching.in_flight);
        shared.commands.set(shared.commands.get() + commands);

        self.node.stats.count_batched_commands(commands);

        let request = batch.to_request(&self.session, &self.node);
        let at = Instant::now();
        self.session.now = at;
        let sent = SentBatch {
            batch,
            outbox: Rc::clone(&self.outbox),
            slot: self.outbox.open_slot(),
            shared,
            client: Arc::clone(&self.session.client),
            last_write: self.session.last_write.clone(),
            turn: self.worker.crowd().enter_many(commands),
            at,
        };
        self.worker.submit_batch(request, Box::new(sent));
        self.worker.settle();
    }
}
