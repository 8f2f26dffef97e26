//! Skips a write that repeats an event whose dot no client has observed.
//!
//! Adding a member again needs a new event for one reason: a removal that has seen only the first add must leave the
//! member. On a lone node, only its own clients can have seen the first. If none was shown any event since it was
//! minted, no removal can tell the two adds apart, and the first stands for both. Redis writes nothing either.
//!
//! Events of earlier incarnations, and those minted while there were other nodes, count as observed.

use std::cell::Cell;

use crdt::Content;

use crate::id::Dot;
use crate::partition::Partition;
use crate::partition::records::open::OpenCell;

/// The highest counter of this incarnation that a client or peer may have observed.
#[derive(Clone, Debug, Default)]
pub(in crate::partition) struct ObservedCounter(Cell<u64>);

impl ObservedCounter {
    fn covers(&self, dot: &Dot) -> bool {
        dot.counter <= self.0.get()
    }
}

impl Partition {
    /// Marks all events minted so far as observed.
    pub(crate) fn mark_observed(&self) {
        self.max_observed_counter.0.set(self.minted());
    }

    /// Treats every event as observed as soon as it is minted, until [`Partition::mark_observed`]. Returns whether
    /// that was the case already.
    pub(crate) fn observe_all(&self) -> bool {
        self.max_observed_counter.0.replace(u64::MAX) == u64::MAX
    }

    /// Runs `work` with every event treated as observed as soon as it is minted.
    pub(crate) fn with_all_observed<R>(&mut self, work: impl FnOnce(&mut Self) -> R) -> R {
        self.observe_all();
        let done = work(self);
        self.mark_observed();
        done
    }

    /// Returns the cell's only dot, if it has exactly this content and is unobserved.
    pub(super) fn unobserved_dot(&self, cell: &OpenCell, content: &Content<crate::id::Actor>) -> Option<Dot> {
        let mut live = cell.state.live.iter();
        let (dot, entry) = live.next()?;
        (self.is_unobserved(dot) && live.next().is_none() && entry.content == *content).then_some(*dot)
    }

    pub(in crate::partition) fn is_unobserved(&self, dot: &Dot) -> bool {
        self.is_alone() && dot.actor == self.me && !self.max_observed_counter.covers(dot)
    }
}
