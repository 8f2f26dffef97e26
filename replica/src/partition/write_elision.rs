//! Events that nobody has heard of: writing what is there already need not be another.
//!
//! A second add of a member is an event of its own for one reason: a removal by somebody who has seen only the first
//! must leave the member there. While this node is alone, whoever could have seen the first was answered by it. If
//! nobody was shown any event since the first was minted, no removal can tell the two apart, and the first stands for
//! both. (Redis writes nothing either.)
//!
//! Of events of earlier runs nobody knows who has seen them, and what was minted while others were there they have.

use std::cell::Cell;

use crdt::Content;

use crate::id::Dot;
use crate::partition::{OpenCell, Partition};

/// Up to which event of this run somebody may have been shown some.
#[derive(Debug, Default)]
pub(super) struct Shown(Cell<u64>);

impl Shown {
    fn covers(&self, dot: &Dot) -> bool {
        dot.counter <= self.0.get()
    }
}

impl Partition {
    /// Somebody is shown events: all there are, for what is known here.
    pub(crate) fn show(&self) {
        self.shown.0.set(self.minted());
    }

    /// While this runs every event may be seen as soon as it is minted.
    pub(crate) fn show_all_within<R>(&mut self, work: impl FnOnce(&mut Self) -> R) -> R {
        self.shown.0.set(u64::MAX);
        let done = work(self);
        self.show();
        done
    }

    /// The one event by which the cell says just this, if nobody has heard of it.
    pub(super) fn unshown(&self, cell: &OpenCell, says: &Content<crate::id::Actor>) -> Option<Dot> {
        let mut live = cell.state.live.iter();
        let (dot, entry) = live.next().filter(|_| self.is_alone())?;
        let is_own = dot.actor == self.me && !self.shown.covers(dot);
        (is_own && live.next().is_none() && entry.content == *says).then_some(*dot)
    }
}
