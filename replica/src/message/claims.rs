//! What a message says to have happened, held against the one who would have to know: the receiver. Nobody else makes
//! events under its name, so whoever speaks of one that it has not made has met a copy of it, or its past, or lies.
//! Whatever that message brings must not be taken: the next event would be taken for an old one, and be lost.
//!
//! What a third node has made only that one knows. If too much is claimed of it, it hears of that, and goes on as a later
//! run. But it could never get past a run of years to come, and all that it writes would count as replaced: so those are
//! not believed ([`Horizon`]).

use std::collections::BTreeMap;

use crate::context::Context;
use crate::id::{Actor, Dot, Incarnation, NodeId, Seen};
use crate::message::{Change, Compared, KeyState, Message};
use crate::operation::{Operation, Write};

/// By how much a run may be ahead of the time, and of the member list: news of a few starts may be on their way.
const AHEAD_S: u32 = 16 * Incarnation::STRIDE as u32;

/// The last event that a node has made.
pub(crate) struct LastEvent(pub(crate) Dot);

impl Limit for LastEvent {
    fn is_before(&self, dot: &Dot) -> bool {
        let order = |dot: &Dot| (dot.actor.incarnation, dot.counter);
        dot.actor.node == self.0.actor.node && order(dot) > order(&self.0)
    }
}

/// The last runs that members can have come to. One whose clock is wrong is believed once the member list has its run.
pub(crate) struct Horizon<'r> {
    by_time: Incarnation,
    roster: &'r Roster,
}

impl<'r> Horizon<'r> {
    pub(crate) fn at(wall_ms: u64, roster: &'r Roster) -> Self {
        Self { by_time: Incarnation::by(wall_ms), roster }
    }
}

impl Limit for Horizon<'_> {
    fn is_before(&self, dot: &Dot) -> bool {
        let is_far_after = |run: &Incarnation| dot.actor.incarnation.0.saturating_sub(run.0) > AHEAD_S;
        is_far_after(&self.by_time) && self.roster.runs.get(&dot.actor.node).is_some_and(is_far_after)
    }
}

/// Where events end.
pub(crate) trait Limit {
    /// Can there be no such event? Then there is no later one of its node either.
    fn is_before(&self, dot: &Dot) -> bool;

    fn is_before_context(&self, context: &Context) -> bool {
        context.last_dots().any(|dot| self.is_before(&dot))
    }

    fn is_before_some_of(&self, seen: &[Seen]) -> bool {
        seen.iter().any(|seen| self.is_before(&Dot { counter: seen.run.counter.max(seen.mark.upto), ..seen.run }))
    }

    fn is_before_change(&self, change: &Change) -> bool {
        let of_counters = change.entry.as_ref().map_or(&[][..], |entry| entry.content.seen());
        self.is_before(&change.dot) || self.is_before_context(&change.seen) || self.is_before_some_of(of_counters)
    }

    fn is_before_key(&self, key: &KeyState) -> bool {
        self.is_before_context(&key.residual)
            || key.events.iter().any(|(dot, _)| self.is_before(dot))
            || key.cells.iter().any(|(_, cell)| {
                let mut live = cell.live.iter();
                self.is_before_context(&cell.residual)
                    || live.any(|(dot, entry)| self.is_before(dot) || self.is_before_some_of(entry.content.seen()))
            })
    }
}

impl Write {
    /// Does it replace events beyond the limit?
    pub(crate) fn goes_beyond(&self, last: &impl Limit) -> bool {
        match self {
            Write::PutObserved(_, _, observed)
            | Write::PutIfCurrent(_, _, observed)
            | Write::RemoveObserved(_, observed) => {
                last.is_before_context(&observed.context) || last.is_before_some_of(&observed.seen)
            }
            _ => false,
        }
    }
}

impl Message {
    /// Does it speak of events beyond the limit? O(what it says).
    pub(crate) fn goes_beyond(&self, last: &impl Limit) -> bool {
        match self {
            Message::Forward(_, request) | Message::ForwardRead(_, request, _) | Message::ForwardWrite(_, request) => {
                // Of a session anybody may make up what it has seen. It is waited for, and written nowhere.
                matches!(&request.operation, Operation::Write(write) if write.goes_beyond(last))
            }
            Message::Delta(.., changes) | Message::DeltaFor(.., changes) | Message::DeltaWritten(.., changes) => {
                changes.iter().any(|change| last.is_before_change(change))
            }
            Message::FetchedState(_, _, state, clock) => last.is_before_context(clock) || last.is_before_key(state),
            Message::FetchedAside(_, _, Some(aside)) => {
                last.is_before_context(&aside.1) || last.is_before_key(&aside.0)
            }
            Message::Clock(_, _, clock) | Message::Closed(_, _, clock) | Message::Pull(_, clock) => {
                last.is_before_context(clock)
            }
            Message::Verify(_, comparison) => {
                let states = match &comparison.what {
                    Compared::States(states) => states.as_slice(),
                    _ => &[],
                };
                last.is_before_context(&comparison.clock) || states.iter().any(|key| last.is_before_key(key))
            }
            Message::Missing(_, missing) => {
                last.is_before_context(&missing.clock)
                    || last.is_before_context(&missing.residual)
                    || missing.keys.iter().any(|key| last.is_before_key(key))
            }
            Message::Streamed(_, range) => {
                last.is_before_context(&range.clock)
                    || last.is_before_context(&range.residual)
                    || range.noted.iter().any(|(_, noted)| last.is_before_context(noted))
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
            | Message::WhoMayOwn(..)
            | Message::MayOwn(..)
            | Message::Stream(..) => false,
        }
    }
}

/// Who there is in the cluster, as far as is known here.
#[derive(Debug, Default)]
pub(crate) struct Roster {
    /// Every node that counts, this one among them, with its run.
    pub(crate) runs: BTreeMap<NodeId, Incarnation>,
    /// Those that were replaced or removed.
    pub(crate) gone: BTreeMap<NodeId, Gone>,
}

impl Roster {
    /// Has the actor started again, or gone for good? Then nothing is taken from it directly any more.
    pub(crate) fn has_fenced(&self, actor: &Actor) -> bool {
        self.gone.contains_key(&actor.node) || self.runs.get(&actor.node).is_some_and(|run| *run > actor.incarnation)
    }
}

/// A node that does not count any more.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Gone {
    /// Its last run, as far as its last word in the member list says.
    pub(crate) run: Incarnation,
    /// Has another taken its place? Then it does not come back. One that was removed may, by a layout of its own side.
    pub(crate) is_replaced: bool,
}
