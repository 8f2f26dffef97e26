//! Lets the reads of a connection in a cluster take the [direct route](crate::pipeline::direct), behind one confirmation.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use replica::PartitionId;
use tokio::time::{Instant, timeout_at};

use crate::pipeline::arguments::Arguments;
use crate::pipeline::connection::Pipeline;
use crate::pipeline::direct::own_copy::{Awaited, OwnCopy};
use crate::pipeline::dispatch;
use crate::pipeline::requests::default_read_quorum;
use crate::pipeline::step::Step;

/// A confirmation of all partitions takes a query to each of two peers from each worker. Fewer keys are cheaper to read one by one.
const MIN_KEYS_PER_WORKER: usize = 2;

/// Once one worker has given its confirmation, the others get as long again, and at least this long.
const MIN_STRAGGLER_TIME: Duration = Duration::from_millis(20);

/// The confirmations that the next command waits for.
pub(super) struct Confirming {
    awaited: Awaited,
    asked_at: Instant,
    /// The end of the wait for a worker that has stalled. The commands may need none of its keys.
    deadline: Option<Instant>,
}

impl Confirming {
    /// Waits for them, and hands them to the connection's reads. It may be cancelled and called again.
    pub(crate) async fn receive(this: &mut Option<Self>, own_copy: &OwnCopy) {
        let Some(confirming) = this else { return std::future::pending().await };
        while !confirming.awaited.is_empty() {
            let deadline = confirming.deadline;
            let next = poll_fn(|context| confirming.poll_next(context, own_copy));
            if let Some(deadline) = deadline {
                if timeout_at(deadline, next).await.is_err() {
                    break;
                }
            } else {
                next.await;
                confirming.deadline = Some(Instant::now() + confirming.asked_at.elapsed().max(MIN_STRAGGLER_TIME));
            }
        }
        own_copy.waited.set(confirming.asked_at.elapsed());
        *this = None;
    }

    /// Takes the result of any one worker.
    fn poll_next(&mut self, context: &mut Context<'_>, own_copy: &OwnCopy) -> Poll<()> {
        for index in 0..self.awaited.len() {
            let Poll::Ready(result) = Pin::new(&mut self.awaited[index].1).poll(context) else { continue };
            let (worker, _) = self.awaited.swap_remove(index);
            // A worker that stops gives none.
            if let Ok(confirmation) = result {
                own_copy.add(worker, confirmation);
            }
            return Poll::Ready(());
        }
        Poll::Pending
    }
}

impl Pipeline {
    /// Returns whether the scanned command of `len` bytes waits for a confirmation. Otherwise decides whether it may read this node's copy.
    #[inline]
    pub(super) fn must_confirm(&mut self, len: usize) -> bool {
        if self.node.is_standalone() {
            return false;
        }
        let arguments = Arguments::new(&self.scanner, &self.input[self.consumed..]);
        // A command that was delayed has waited for writes which a confirmation may not cover.
        if !dispatch::reads_any_copy(&arguments, &self.session) || self.is_delayed.get() || self.node.slots.is_moving()
        {
            return false;
        }

        let own_copy = &self.direct.own_copy;
        let is_idle = self.outbox.in_flight() == 0;
        if own_copy.should_ask(is_idle) {
            own_copy.begin(is_idle);
            self.confirming = self.ask_for_confirmation(&arguments, len);
            return self.confirming.is_some();
        }
        // The cores know nothing of a request that waits for memory.
        let may_overtake = own_copy.has_requests() && self.worker.has_unstarted();
        own_copy.is_allowed.set(own_copy.has_confirmation() && !may_overtake);
        false
    }

    /// Asks for a confirmation for a read of `len` bytes and the commands behind it, if that is possible and pays.
    #[inline(never)]
    fn ask_for_confirmation(&self, arguments: &Arguments<'_>, len: usize) -> Option<Confirming> {
        let keys = dispatch::keys_of(arguments)?;
        if !self.session.needs_no_requests(&keys, &self.node) {
            return None;
        }
        let later_bytes = self.input.len() - self.consumed - len;
        let mut only_partition = self.node.slots.only_partition();
        if only_partition.is_none() && later_bytes == 0 {
            only_partition = self.partition_of_all(&keys);
        }
        // The later commands are taken to be like this one.
        let expected_keys = keys.len() * (1 + later_bytes / len);
        if only_partition.is_none() && !keys.is_empty() && expected_keys < MIN_KEYS_PER_WORKER * self.node.workers() {
            return None;
        }
        self.begin_round(only_partition)
    }

    /// Asks for the confirmation of a batch's partition while no command is in flight. Returns whether one is awaited.
    pub(super) fn confirm_partition(&mut self, partition: PartitionId) -> bool {
        let own_copy = &self.direct.own_copy;
        if !own_copy.should_ask(true) {
            return false;
        }
        own_copy.begin(true);
        self.confirming = self.begin_round(Some(partition));
        self.confirming.is_some()
    }

    fn begin_round(&self, only_partition: Option<PartitionId>) -> Option<Confirming> {
        let asked_at = Instant::now();
        let awaited = self.direct.confirm(only_partition, default_read_quorum(&self.node), asked_at);
        if awaited.is_empty() { None } else { Some(Confirming { awaited, asked_at, deadline: None }) }
    }

    fn partition_of_all(&self, keys: &[&[u8]]) -> Option<PartitionId> {
        let database = self.session.database;
        let first = keys.first()?;
        if !self.node.slots.are_together_in(database, keys.iter().copied()) {
            return None;
        }
        Some(self.node.slots.partition_in(database, first))
    }

    /// Notes the partitions in which a command that starts with this step may see more than this node's copy has.
    #[inline]
    pub(super) fn note_requests(&self, step: &Step) {
        let own_copy = &self.direct.own_copy;
        if step.may_read() {
            self.outbox.has_reads.set(true);
        }
        match step {
            Step::Reply(_) | Step::Elements(_) | Step::Replies(_) => {}
            Step::Short(request, _) => own_copy.note_request(request.partition),
            // Later commands wait for one with further rounds, which `ordering` has decided by now.
            Step::Ask(requests, _) if !requests.is_empty() && !self.outbox.holds_later_commands() => {
                for request in requests {
                    own_copy.note_request(request.partition);
                }
            }
            Step::Ask(..) | Step::Compute(..) | Step::Wait(_) => own_copy.note_any_requests(),
        }
    }
}
