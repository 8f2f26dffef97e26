//! What a message says to have happened, held against the one who would have to know: the receiver. Nobody else makes
//! events under its name, so whoever speaks of one that it has not made has met a copy of it, or its past, or lies.
//! Whatever that message brings must not be taken: the next event would be taken for an old one, and be lost.

use crate::id::{Dot, Seen};
use crate::message::{Change, Compared, KeyState, Message};
use crate::operation::{Observed, Operation, Request, Write};

/// The last event that a node has made.
pub(crate) struct LastEvent(pub(crate) Dot);

impl LastEvent {
    fn is_before(&self, dot: &Dot) -> bool {
        let order = |dot: &Dot| (dot.actor.incarnation, dot.counter);
        dot.actor.node == self.0.actor.node && order(dot) > order(&self.0)
    }

    fn is_before_some_of(&self, seen: &[Seen]) -> bool {
        seen.iter().any(|seen| self.is_before(&Dot { counter: seen.run.counter.max(seen.mark.upto), ..seen.run }))
    }

    fn is_before_change(&self, change: &Change) -> bool {
        let of_counters = change.entry.as_ref().map_or(&[][..], |entry| entry.content.seen());
        self.is_before(&change.dot) || change.seen.goes_beyond(&self.0) || self.is_before_some_of(of_counters)
    }

    fn is_before_key(&self, key: &KeyState) -> bool {
        key.residual.goes_beyond(&self.0)
            || key.events.iter().any(|(dot, _)| self.is_before(dot))
            || key.cells.iter().any(|(_, cell)| {
                let mut live = cell.live.iter();
                cell.residual.goes_beyond(&self.0)
                    || live.any(|(dot, entry)| self.is_before(dot) || self.is_before_some_of(entry.content.seen()))
            })
    }

    fn is_before_request(&self, request: &Request) -> bool {
        let is_before =
            |observed: &Observed| observed.context.goes_beyond(&self.0) || self.is_before_some_of(&observed.seen);
        // Of a session anybody may make up what it has seen. It is waited for, and written nowhere.
        match &request.operation {
            Operation::Write(
                Write::PutObserved(_, _, observed)
                | Write::PutIfCurrent(_, _, observed)
                | Write::RemoveObserved(_, observed),
            ) => is_before(observed),
            _ => false,
        }
    }
}

impl Message {
    /// Does it speak of events that come after the last one of this node? O(what it says).
    pub(crate) fn goes_beyond(&self, last: &LastEvent) -> bool {
        match self {
            Message::Forward(_, request) | Message::ForwardRead(_, request, _) | Message::ForwardWrite(_, request) => {
                last.is_before_request(request)
            }
            Message::Delta(.., changes) | Message::DeltaFor(.., changes) | Message::DeltaWritten(.., changes) => {
                changes.iter().any(|change| last.is_before_change(change))
            }
            Message::FetchedState(_, _, state, clock) => clock.goes_beyond(&last.0) || last.is_before_key(state),
            Message::FetchedAside(_, _, Some(aside)) => aside.1.goes_beyond(&last.0) || last.is_before_key(&aside.0),
            Message::Clock(_, _, clock) | Message::Closed(_, _, clock) | Message::Pull(_, clock) => {
                clock.goes_beyond(&last.0)
            }
            Message::Verify(_, comparison) => {
                let states = match &comparison.what {
                    Compared::States(states) => states.as_slice(),
                    _ => &[],
                };
                comparison.clock.goes_beyond(&last.0) || states.iter().any(|key| last.is_before_key(key))
            }
            Message::Missing(_, missing) => {
                missing.clock.goes_beyond(&last.0)
                    || missing.residual.goes_beyond(&last.0)
                    || missing.keys.iter().any(|key| last.is_before_key(key))
            }
            Message::Streamed(_, range) => {
                range.clock.goes_beyond(&last.0)
                    || range.residual.goes_beyond(&last.0)
                    || range.noted.iter().any(|(_, noted)| noted.goes_beyond(&last.0))
                    || range.keys.iter().any(|key| last.is_before_key(key))
            }
            // What only a client is told changes nothing here.
            Message::Forwarded(..)
            | Message::ForwardedBy(..)
            | Message::Inspected(..)
            | Message::DeltaHeld(..)
            | Message::HeldUnder(..)
            | Message::DeltaRefused(..)
            | Message::Fetch(..)
            | Message::FetchedSame(..)
            | Message::FetchedAside(..)
            | Message::FetchedNothing(..)
            | Message::Inspect(..)
            | Message::InspectStored(..)
            | Message::Close(..)
            | Message::MustStream(..)
            | Message::Unreadable(..)
            | Message::Stream(..) => false,
        }
    }
}
