//! Counts the memory of values held by pending requests. A value's size is unknown until it is read, and a thousand
//! large reads can start at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::core::Action;
use crate::message::Message;
use crate::operation::Answer;

/// Smaller answers are not counted while they wait: the number of requests in flight bounds them.
const MIN_RESERVED_BYTES: usize = 4 * 1024;

/// A counter of the memory held by pending reads. Clones share it, so it can cover several cores.
#[derive(Clone, Debug, Default)]
pub struct ReadBudget(Arc<AtomicUsize>);

impl ReadBudget {
    /// Returns the approximate bytes of values held. A read that is answered at once holds none. A caller with many
    /// reads to start should check this between them.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Counts the values of an answer until the reservation is dropped.
    #[must_use]
    pub fn weigh_answer(&self, answer: &Answer) -> Reservation {
        self.reserve(answer.size_bytes())
    }

    /// Counts the answer that an action carries, while the action waits for a flush.
    pub(super) fn reserve_for_action(&self, action: &Action) -> Option<Reservation> {
        match action {
            Action::Answer(_, answer) | Action::Send(_, Message::Forwarded(_, _, answer)) => {
                self.reserve_if_large(answer.size_bytes())
            }
            _ => None,
        }
    }

    pub(crate) fn reserve_if_large(&self, bytes: usize) -> Option<Reservation> {
        (bytes >= MIN_RESERVED_BYTES).then(|| self.reserve(bytes))
    }

    pub(crate) fn reserve(&self, bytes: usize) -> Reservation {
        self.0.fetch_add(bytes, Ordering::Relaxed);
        Reservation { read_budget: self.clone(), bytes }
    }
}

/// Bytes counted in a [`ReadBudget`] until this is dropped.
#[derive(Debug)]
pub struct Reservation {
    read_budget: ReadBudget,
    bytes: usize,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.read_budget.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
