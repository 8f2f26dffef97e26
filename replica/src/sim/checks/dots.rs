//! Dots are unique: none names two writes, and none is told to a client that did not write it.

use crate::sim::Oracle;
use crate::{Change, Context, Dot, Place};

impl Oracle {
    /// An event was minted.
    pub fn minted(&mut self, change: &Change) {
        match self.events.insert(change.dot, change.clone()) {
            Some(before) if before != *change => {
                self.complain(format!("dot {} names two writes: {before:?} and {change:?}", change.dot));
            }
            _ => {}
        }
    }

    /// An event that removes everything was minted by a node that these events had reached: it may say to have seen no
    /// others, but for what it has minted itself before, and for those that another one of its kind had seen.
    pub fn cleared(&mut self, change: &Change, known: &Context) {
        let mut may_be_seen = known.clone();
        may_be_seen.extend((1..change.dot.counter).map(|counter| Dot { counter, ..change.dot }));
        let others = self.events.values().filter(|event| event.place == Place::Partition && event.dot != change.dot);
        others.for_each(|event| may_be_seen.union(&event.seen));
        if !may_be_seen.covers(&change.seen) {
            let more = change.seen.minus(&may_be_seen);
            self.complain(format!(
                "{} removes everything, and says to have seen {more:?}, which never reached its author",
                change.dot
            ));
        }
    }

    /// A client was told that its write holds, and that these are the dots of it: of no other write, or it could remove
    /// with them what it has never read.
    pub fn acknowledged(&mut self, dots: &Context) {
        for dot in dots.dots() {
            if !self.acknowledged.insert(dot) {
                self.complain(format!("{dot} is told to belong to two writes: {:?}", self.events.get(&dot)));
            }
        }
    }
}
