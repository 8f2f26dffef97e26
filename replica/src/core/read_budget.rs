//! How much the values weigh that wait for other nodes: nobody knows how large one is before it was looked at, and a
//! thousand reads of large ones are begun in a moment.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::core::Action;
use crate::message::Message;
use crate::operation::Answer;

/// Smaller answers are not weighed while they wait: the number of requests in flight bounds them.
const WEIGHED_FROM_BYTES: usize = 4 * 1024;

/// What the reads hold together that wait for other nodes: those of one core, or of all that share these scales.
#[derive(Clone, Debug, Default)]
pub struct ReadBudget(Arc<AtomicUsize>);

impl ReadBudget {
    /// About how many bytes of values that is. A read that is answered at once holds none: whoever has many to begin
    /// looks at this in between.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Counts the values of an answer, as long as it is on its way to whoever has asked.
    #[must_use]
    pub fn weigh_answer(&self, answer: &Answer) -> Reservation {
        self.weigh(answer.size_bytes())
    }

    /// Counts the answer that an action carries, while the action waits for a flush.
    pub(in crate::core) fn weigh_action(&self, action: &Action) -> Option<Reservation> {
        match action {
            Action::Answer(_, answer) | Action::Send(_, Message::Forwarded(_, _, answer)) => {
                self.weigh_if_large(answer.size_bytes())
            }
            _ => None,
        }
    }

    pub(crate) fn weigh_if_large(&self, bytes: usize) -> Option<Reservation> {
        (bytes >= WEIGHED_FROM_BYTES).then(|| self.weigh(bytes))
    }

    pub(crate) fn weigh(&self, bytes: usize) -> Reservation {
        self.0.fetch_add(bytes, Ordering::Relaxed);
        Reservation { scales: self.clone(), bytes }
    }
}

/// What a read holds on the [`ReadBudget`], until this is dropped.
#[derive(Debug)]
pub struct Reservation {
    scales: ReadBudget,
    bytes: usize,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.scales.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
