//! The requests on the fast path that wait for other nodes. A ticket is a position in their queue.

use std::collections::VecDeque;

use crate::core::Reservation;
use crate::core::coordinate::Origin;
use crate::core::coordinate::fast::Caller;
use crate::id::{Dot, PartitionId, Ticket};
use crate::operation::{Outcome, Request};

/// The most tickets from the oldest queued request to the newest.
const MAX_SPAN: u64 = 65_536;
/// An empty queue keeps room for this many requests.
const KEPT_SLOTS: usize = 2_048;

#[derive(Debug)]
pub(super) struct Queued {
    pub(super) caller: Caller,
    pub(super) partition: PartitionId,
    pub(super) started_ms: u64,
    pub(super) deadline_ms: u64,
    /// The number of owners that its quorum needs.
    pub(super) needed: u8,
    /// One bit for each owner that holds a write.
    pub(super) owners: u16,
    /// One bit for each owner that has a write on disk.
    pub(super) on_disk: u16,
    pub(super) state: State,
}

#[derive(Debug)]
pub(super) enum State {
    /// A write whose coordinator has not sent its outcome yet.
    Forwarded(Box<Request>),
    /// A write with its first dot and last counter.
    Written(Outcome, (Dot, u64), Option<Reservation>),
}

#[derive(Debug, Default)]
pub(in crate::core::coordinate) struct Queue {
    /// The ticket of the first slot.
    first: u64,
    /// `None` for a request that has ended or is an ordinary one. The first slot is never.
    slots: VecDeque<Option<Queued>>,
}

impl Queue {
    pub(in crate::core::coordinate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Returns whether the oldest request is too far before this ticket.
    #[inline]
    pub(super) fn is_too_long(&self, ticket: Ticket) -> bool {
        !self.slots.is_empty() && ticket.0 - self.first > MAX_SPAN
    }

    /// Adds the request with the newest ticket.
    #[inline(always)]
    pub(super) fn push(&mut self, ticket: Ticket, queued: Queued) {
        if self.slots.is_empty() {
            self.first = ticket.0;
        }
        let index = (ticket.0 - self.first) as usize;
        assert!(index >= self.slots.len(), "a ticket names one request");
        if index > self.slots.len() {
            self.slots.resize_with(index, || None);
        }
        self.slots.push_back(Some(queued));
    }

    #[inline]
    fn index(&self, ticket: Ticket) -> usize {
        usize::try_from(ticket.0.wrapping_sub(self.first)).unwrap_or(usize::MAX)
    }

    #[inline]
    pub(super) fn get(&self, ticket: Ticket) -> Option<&Queued> {
        self.slots.get(self.index(ticket))?.as_ref()
    }

    #[inline]
    pub(super) fn get_mut(&mut self, ticket: Ticket) -> Option<&mut Queued> {
        let index = self.index(ticket);
        self.slots.get_mut(index)?.as_mut()
    }

    #[inline(always)]
    pub(super) fn take(&mut self, ticket: Ticket) -> Option<Queued> {
        let index = self.index(ticket);
        if index > 0 {
            return self.slots.get_mut(index)?.take();
        }
        let queued = self.slots.pop_front()?;
        self.step_past_ended();
        queued
    }

    /// Makes the oldest queued request the first, after the one before it was removed.
    fn step_past_ended(&mut self) {
        self.first += 1;
        while self.slots.front().is_some_and(Option::is_none) {
            self.slots.pop_front();
            self.first += 1;
        }
        if self.slots.is_empty() {
            self.slots.shrink_to(KEPT_SLOTS);
        }
    }

    pub(super) fn take_first(&mut self) -> Option<(Ticket, Queued)> {
        let ticket = Ticket(self.first);
        Some((ticket, self.take(ticket)?))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Queued> {
        self.slots.iter().flatten()
    }

    pub(in crate::core::coordinate) fn deadlines(&mut self) -> impl Iterator<Item = (Origin, &mut u64)> {
        self.slots.iter_mut().flatten().map(|queued| (queued.caller.origin(), &mut queued.deadline_ms))
    }

    /// Returns whether this is a write that waits for its coordinator's outcome.
    pub(in crate::core::coordinate) fn is_forwarded(&self, ticket: Ticket) -> bool {
        self.get(ticket).is_some_and(|queued| matches!(queued.state, State::Forwarded(_)))
    }
}
