//! A connection's reply queue. Replies leave in command order, whatever order they complete in.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::ops::Range;
use std::rc::Rc;
use std::task::{Poll, Waker};

use replica::{PARTITIONS, PartitionId};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::base::resp::{Protocol, Reply};

/// The limit on a connection's commands in flight. Above it, reading stops.
const MAX_PIPELINE: usize = 1_024;

/// The limit on reply bytes that wait for the client. Above it, execution stops.
const MAX_UNSENT_BYTES: usize = 8 * 1024 * 1024;

/// The largest buffer that a connection keeps between writes.
const MAX_KEPT_BYTES: usize = 2 * 1024;

/// The initial estimate of a reply's size.
const INITIAL_REPLY_BYTES: usize = MAX_UNSENT_BYTES / 64;
/// The most that is reserved for a reply that is ready before earlier ones.
const MAX_RESERVED_BYTES: usize = 256;

/// The position of a reply in its connection's order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SlotId(u64);

/// The rest of a command, which waits for the replies before its own.
struct Deferred {
    slot: SlotId,
    rest: Box<dyn FnOnce()>,
}

/// The pending replies of one connection.
#[derive(Default)]
pub(crate) struct Outbox {
    pub(super) ready_replies: RefCell<Vec<u8>>,
    /// The bytes of replies that wait for an earlier one.
    pub(super) out_of_order_bytes: Cell<usize>,
    /// The recent reply size, used as the estimate for commands in flight. `None` before the first reply.
    recent_reply_bytes: Cell<Option<usize>>,
    slots: RefCell<VecDeque<Option<Vec<u8>>>>,
    first_slot: Cell<u64>,
    /// Whether anything has happened since the last `take`, and the task that waits for it.
    pub(super) has_event: Cell<bool>,
    pub(crate) waker: Cell<Option<Waker>>,
    /// The blocked command, which holds up the rest of the connection.
    pub(super) blocked_task: RefCell<Option<AbortHandle>>,
    /// The next or latest command must run alone.
    pub(crate) runs_alone: Cell<bool>,
    /// A request in flight may not have reached its partition yet, so a cross-slot call could overtake it.
    pub(crate) has_unrouted: Cell<bool>,
    /// One bit for each partition in which a command in flight may take another round. Empty if there is none.
    claimed_partitions: RefCell<Vec<u64>>,
    deferred: RefCell<VecDeque<Deferred>>,
    is_running_deferred: Cell<bool>,
    /// A command in flight may have a message left to publish.
    pub(super) has_publication: Cell<bool>,
    /// A command in flight may have sent a read.
    pub(crate) has_reads: Cell<bool>,
    /// When the last command ended. The next of a pipeline starts then, which saves a reading of the clock.
    pub(super) ended_at: Cell<Option<Instant>>,
    pub(super) closes_on_no_quorum: Cell<bool>,
    /// The first slot whose reply is withheld, because the connection closes there.
    cut_slot: Cell<Option<u64>>,
}

impl Outbox {
    /// Makes later commands on a partition wait until nothing is in flight.
    pub(crate) fn claim(&self, partition: PartitionId) {
        let mut words = self.claimed_partitions.borrow_mut();
        words.resize(usize::from(PARTITIONS).div_ceil(64), 0);
        words[usize::from(partition.number() / 64)] |= 1 << (partition.number() % 64);
    }

    #[inline]
    pub(crate) fn has_claims(&self) -> bool {
        !self.claimed_partitions.borrow().is_empty()
    }

    /// Returns whether some or all later commands wait for those in flight.
    #[inline]
    pub(super) fn holds_later_commands(&self) -> bool {
        self.runs_alone.get() || self.has_claims()
    }

    pub(super) fn is_claimed(&self, partition: PartitionId) -> bool {
        let words = self.claimed_partitions.borrow();
        words.get(usize::from(partition.number() / 64)).is_some_and(|word| word & 1 << (partition.number() % 64) != 0)
    }

    /// Runs `rest` once all slots before this one are filled.
    pub(super) fn defer(&self, slot: SlotId, rest: Box<dyn FnOnce()>) {
        if self.cut_slot.get().is_some_and(|cut| cut < slot.0) {
            return;
        }
        let place = self.deferred.borrow().partition_point(|earlier| earlier.slot.0 < slot.0);
        self.deferred.borrow_mut().insert(place, Deferred { slot, rest });
        self.run_deferred();
    }

    /// Waits until all slots before this one are filled. The requests of a task name no connection, so the core would let them pass.
    pub(super) async fn earlier_replies(&self, slot: SlotId) {
        let (done, turn) = tokio::sync::oneshot::channel();
        self.defer(slot, Box::new(move || _ = done.send(())));
        // It fails if the connection closes at an earlier reply.
        let _ = turn.await;
    }

    fn run_deferred(&self) {
        // One may fill its slot, which leads here again.
        if self.is_running_deferred.replace(true) {
            return;
        }
        loop {
            let due = self.deferred.borrow_mut().pop_front_if(|next| next.slot.0 == self.first_slot.get());
            let Some(due) = due else { break };
            (due.rest)();
        }
        self.is_running_deferred.set(false);
    }

    pub(super) fn open_slot(&self) -> SlotId {
        let mut slots = self.slots.borrow_mut();
        debug_assert!(slots.len() < MAX_PIPELINE, "a command starts only if there is room");
        slots.push_back(None);
        SlotId(self.first_slot.get() + slots.len() as u64 - 1)
    }

    /// Stores a command's replies. Those at the head of the queue become ready to write.
    pub(crate) fn fill(&self, slot: SlotId, protocol: Protocol, replies: &[Reply]) {
        if !self.cuts_at(slot, replies) {
            self.fill_with(slot, |out| replies.iter().for_each(|reply| reply.encode(protocol, out)));
        }
    }

    /// Closes the connection at a slot if `close-on-noquorum` applies to its replies. Returns whether it did.
    #[inline]
    pub(super) fn cuts_at(&self, slot: SlotId, replies: &[Reply]) -> bool {
        if !self.closes_on_no_quorum.get() || !replies.iter().any(lacks_quorum) {
            return false;
        }
        self.cut_slot.set(Some(self.cut_slot.get().map_or(slot.0, |cut| cut.min(slot.0))));
        // Their turn will never come.
        self.deferred.borrow_mut().retain(|earlier| earlier.slot.0 < slot.0);
        self.wake();
        true
    }

    /// As [`Outbox::fill`], with a function that appends the encoded replies.
    pub(super) fn fill_with(&self, slot: SlotId, append: impl FnOnce(&mut Vec<u8>)) {
        let mut slots = self.slots.borrow_mut();
        let index = (slot.0 - self.first_slot.get()) as usize;
        debug_assert!(matches!(slots.get(index), Some(None)), "each open slot is filled once");
        let mut ready = self.ready_replies.borrow_mut();
        if index > 0 {
            let mut bytes = Vec::with_capacity(self.reply_size_estimate().min(MAX_RESERVED_BYTES));
            append(&mut bytes);
            self.update_estimate(bytes.len());
            self.out_of_order_bytes.set(self.out_of_order_bytes.get() + bytes.len());
            slots[index] = Some(bytes);
            return;
        }
        let before = ready.len();
        append(&mut ready);
        self.update_estimate(ready.len() - before);
        slots.pop_front();
        self.first_slot.set(self.first_slot.get() + 1);
        while let Some(Some(bytes)) = slots.pop_front_if(|slot| slot.is_some()) {
            self.out_of_order_bytes.set(self.out_of_order_bytes.get() - bytes.len());
            ready.extend_from_slice(&bytes);
            self.first_slot.set(self.first_slot.get() + 1);
        }
        if slots.is_empty() {
            self.claimed_partitions.borrow_mut().clear();
            self.has_publication.set(false);
            self.has_reads.set(false);
        }
        drop((slots, ready));
        self.wake();
        if !self.deferred.borrow().is_empty() {
            self.run_deferred();
        }
    }

    fn reply_size_estimate(&self) -> usize {
        self.recent_reply_bytes.get().unwrap_or(INITIAL_REPLY_BYTES)
    }

    /// Updates the size estimate: it rises at once and decays gradually.
    fn update_estimate(&self, bytes: usize) {
        self.recent_reply_bytes.set(Some(bytes.max(self.reply_size_estimate() / 2)));
    }

    /// Runs a blocking command, which holds up the following ones. It may produce no reply.
    pub(crate) fn wait(
        self: &Rc<Self>,
        slot: SlotId,
        protocol: Protocol,
        future: impl Future<Output = Option<Reply>> + 'static,
    ) {
        let outbox = Rc::clone(self);
        let task = tokio::task::spawn_local(async move {
            let reply = future.await;
            outbox.blocked_task.take();
            outbox.fill(slot, protocol, reply.as_slice());
        });
        *self.blocked_task.borrow_mut() = Some(task.abort_handle());
        // From now on the connection watches for a disconnect.
        self.wake();
    }

    /// Returns whether all replies before a withheld one are ready.
    pub(super) fn is_cut_off(&self) -> bool {
        self.cut_slot.get() == Some(self.first_slot.get())
    }

    pub(crate) fn is_blocked(&self) -> bool {
        self.blocked_task.borrow().is_some()
    }

    /// Appends a push message, which may come between any two replies.
    pub(crate) fn push(&self, protocol: Protocol, message: &Reply) {
        message.encode(protocol, &mut self.ready_replies.borrow_mut());
    }

    /// Appends the reply of a command that has ended while no other was in flight. Returns its place among the ready bytes.
    #[inline]
    pub(crate) fn append(&self, encode: impl FnOnce(&mut Vec<u8>)) -> Range<usize> {
        debug_assert_eq!(self.in_flight(), 0, "replies stay in order");
        let ready = &mut *self.ready_replies.borrow_mut();
        let start = ready.len();
        encode(ready);
        self.update_estimate(ready.len() - start);
        start..ready.len()
    }

    /// Replaces ready replies, given in order.
    pub(crate) fn replace(&self, replies: impl Iterator<Item = (Range<usize>, Protocol, Reply)>) {
        let ready = &mut *self.ready_replies.borrow_mut();
        let old = std::mem::take(ready);
        let mut copied = 0;
        for (place, protocol, reply) in replies {
            ready.extend_from_slice(&old[std::mem::replace(&mut copied, place.end)..place.start]);
            reply.encode(protocol, ready);
        }
        ready.extend_from_slice(&old[copied..]);
    }

    /// Takes a written buffer back for the next replies, unless it is large.
    pub(super) fn reuse(&self, mut buffer: Vec<u8>) {
        let ready = &mut *self.ready_replies.borrow_mut();
        if ready.capacity() == 0 && buffer.capacity() <= MAX_KEPT_BYTES {
            buffer.clear();
            *ready = buffer;
        }
    }

    /// Returns whether another command may start.
    #[inline]
    pub(crate) fn has_room(&self) -> bool {
        let in_flight = self.in_flight();
        let expected_bytes = in_flight * self.reply_size_estimate();
        !self.is_blocked()
            && self.cut_slot.get().is_none()
            && (in_flight == 0 || (!self.runs_alone.get() && expected_bytes < MAX_UNSENT_BYTES))
            && in_flight < MAX_PIPELINE
            && self.ready_bytes() + self.out_of_order_bytes.get() < MAX_UNSENT_BYTES
    }

    /// Returns the bytes that are ready to write.
    pub(super) fn ready_bytes(&self) -> usize {
        self.ready_replies.borrow().len()
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.slots.borrow().len()
    }

    pub(crate) fn take(&self) -> Vec<u8> {
        self.has_event.set(false);
        self.ready_replies.take()
    }

    pub(crate) fn wake(&self) {
        self.has_event.set(true);
        self.waker.take().into_iter().for_each(Waker::wake);
    }

    /// Waits for an event after the last [`Outbox::take`]. A reply that was already taken does not count.
    pub(crate) fn next_event(&self) -> impl Future<Output = ()> {
        poll_fn(|cx| {
            if self.has_event.get() {
                return Poll::Ready(());
            }
            self.waker.set(Some(cx.waker().clone()));
            Poll::Pending
        })
    }
}

/// Returns whether a reply, or a part of a transaction's, is `NOQUORUM`.
fn lacks_quorum(reply: &Reply) -> bool {
    let is_refusal = |reply: &Reply| matches!(reply, Reply::Error(why) if why.starts_with("NOQUORUM"));
    is_refusal(reply) || matches!(reply, Reply::Array(all) if all.iter().any(is_refusal))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Begins as many commands as there is room for.
    fn open_all_slots(outbox: &Outbox) -> Vec<SlotId> {
        std::iter::from_fn(|| outbox.has_room().then(|| outbox.open_slot())).collect()
    }

    fn fill(outbox: &Outbox, slot: SlotId, bytes: usize) {
        outbox.fill(slot, Protocol::Resp2, &[Reply::bulk("x".repeat(bytes))]);
    }

    #[test]
    fn in_flight_limit_adapts_to_the_size_of_recent_replies() {
        let outbox = Outbox::default();
        let first = open_all_slots(&outbox);
        assert_eq!(first.len(), MAX_UNSENT_BYTES / INITIAL_REPLY_BYTES);
        first.into_iter().for_each(|slot| fill(&outbox, slot, 1));
        let many = open_all_slots(&outbox);
        assert_eq!(many.len(), MAX_PIPELINE, "short replies are expected");
        many.into_iter().for_each(|slot| fill(&outbox, slot, MAX_UNSENT_BYTES / 2_000));
        outbox.take();
        let slot = outbox.open_slot();
        fill(&outbox, slot, MAX_UNSENT_BYTES / 2);
        outbox.take();
        assert_eq!(open_all_slots(&outbox).len(), 2, "long ones are");
    }

    /// Replies that are queued behind an unfinished one count against the limit too.
    #[test]
    fn no_command_starts_while_replies_behind_an_unfinished_one_exceed_the_limit() {
        let outbox = Outbox::default();
        let slots: Vec<_> = (0..10).map(|_| outbox.open_slot()).collect();
        slots[1..].iter().for_each(|slot| fill(&outbox, *slot, MAX_UNSENT_BYTES / 8));
        (0..20).for_each(|_| outbox.update_estimate(0));
        assert!(!outbox.has_room());
        fill(&outbox, slots[0], 1);
        outbox.take();
        assert!(outbox.has_room());
    }
}
