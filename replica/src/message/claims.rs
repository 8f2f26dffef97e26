//! Detects messages that refer to events which cannot exist.
//!
//! Only a node itself mints its dots. A message that names a dot of the receiver which the receiver has not minted is
//! forged, or comes from a copy or a lost past of that node. It must be rejected, or the receiver's next event would be
//! mistaken for a known one and lost.
//!
//! Claims about a third node cannot be checked locally. That node eventually hears of them and takes a later
//! incarnation. But it could never get past an incarnation years in the future, and all its writes would count as
//! replaced, so such claims are rejected ([`IncarnationLimit`]).

use std::collections::BTreeMap;

use crate::id::{Actor, Dot, Incarnation, NodeId, Seen};
use crate::message::{Change, Compared, KeyState, Message, MissingKeys, Page, StreamedRange};
use crate::operation::{Operation, Write};
use crate::vector_clock::Context;

/// The margin by which an incarnation may be ahead of both the clock and the member list, as a few restarts may not
/// have been gossiped yet.
const MAX_AHEAD_S: u32 = 16 * Incarnation::STRIDE as u32;

/// The last event that a node has minted.
pub(crate) struct LastEvent(pub(crate) Dot);

impl Limit for LastEvent {
    fn is_before(&self, dot: &Dot) -> bool {
        let order = |dot: &Dot| (dot.actor.incarnation, dot.counter);
        dot.actor.node == self.0.actor.node && order(dot) > order(&self.0)
    }
}

/// The latest plausible incarnation of each member. That of a node with a wrong clock is accepted once it is in the
/// member list.
pub(crate) struct IncarnationLimit<'r> {
    /// The latest incarnation that can have started by now.
    wall_clock_limit: Incarnation,
    /// The cluster's members with their incarnations.
    roster: &'r Roster,
}

impl<'r> IncarnationLimit<'r> {
    pub(crate) fn at(wall_ms: u64, roster: &'r Roster) -> Self {
        Self { wall_clock_limit: Incarnation::latest_at(wall_ms), roster }
    }
}

impl Limit for IncarnationLimit<'_> {
    fn is_before(&self, dot: &Dot) -> bool {
        let is_far_after =
            |incarnation: &Incarnation| dot.actor.incarnation.0.saturating_sub(incarnation.0) > MAX_AHEAD_S;
        is_far_after(&self.wall_clock_limit) && self.roster.incarnations.get(&dot.actor.node).is_some_and(is_far_after)
    }
}

/// An upper bound on the events that can exist.
pub(crate) trait Limit {
    /// Returns whether the dot is beyond the limit. All later dots of its node then are too.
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

    fn is_before_missing(&self, missing: &MissingKeys) -> bool {
        self.is_before_context(&missing.clock)
            || self.is_before_context(&missing.residual)
            || missing.keys.iter().any(|key| self.is_before_key(key))
    }

    fn is_before_range(&self, range: &StreamedRange) -> bool {
        self.is_before_context(&range.clock)
            || self.is_before_context(&range.residual)
            || range.noted.iter().any(|(_, noted)| self.is_before_context(noted))
            || range.keys.iter().any(|key| self.is_before_key(key))
    }
}

impl Write {
    /// Returns whether the write replaces events beyond the limit.
    pub(crate) fn exceeds(&self, limit: &impl Limit) -> bool {
        self.observed().is_some_and(|it| limit.is_before_context(&it.context) || limit.is_before_some_of(&it.seen))
    }
}

impl Message {
    /// Returns whether the message refers to events beyond the limit. O(message size).
    pub(crate) fn exceeds(&self, limit: &impl Limit) -> bool {
        match self {
            Message::Forward(_, request)
            | Message::ForwardOnce(_, request, _)
            | Message::ForwardWithClock(_, request, _)
            | Message::ForwardAgain(_, request, _)
            | Message::ForwardWrite(_, request)
            | Message::Detour(_, request) => {
                // The clock of a session or a forwarder needs no check: it is only waited for, and never stored.
                matches!(&request.operation, Operation::Write(write) if write.exceeds(limit))
            }
            Message::Delta(.., changes)
            | Message::DeltaFor(.., changes)
            | Message::DeltaWritten(.., changes)
            | Message::Relay(.., changes) => changes.iter().any(|change| limit.is_before_change(change)),
            Message::FetchedState(_, _, state, clock) => limit.is_before_context(clock) || limit.is_before_key(state),
            Message::FetchedAside(_, _, Some(aside)) => {
                limit.is_before_context(&aside.1) || limit.is_before_key(&aside.0)
            }
            Message::Clock(_, _, clock) | Message::Closed(_, _, clock) | Message::Pull(_, clock) => {
                limit.is_before_context(clock)
            }
            Message::Verify(_, comparison) => {
                let states = match &comparison.what {
                    Compared::States(states) => states.as_slice(),
                    _ => &[],
                };
                limit.is_before_context(&comparison.clock) || states.iter().any(|key| limit.is_before_key(key))
            }
            Message::OrderedDelta(_, _, dependencies, changes) => {
                limit.is_before_context(dependencies) || changes.iter().any(|change| limit.is_before_change(change))
            }
            Message::Surveyed(.., answer) => answer.deltas().iter().any(|(dependencies, changes)| {
                limit.is_before_context(dependencies) || changes.iter().any(|change| limit.is_before_change(change))
            }),
            Message::Missing(_, missing) => limit.is_before_missing(missing),
            Message::Streamed(_, range) => limit.is_before_range(range),
            Message::PageWithNeeds(_, Page::Missing(missing), dependencies) => {
                limit.is_before_context(dependencies) || limit.is_before_missing(missing)
            }
            Message::PageWithNeeds(_, Page::Range(range), dependencies) => {
                limit.is_before_context(dependencies) || limit.is_before_range(range)
            }
            Message::Term(_, message) => message.proposal().is_some_and(|it| {
                limit.is_before_context(&it.dependencies) || it.last_dot().is_some_and(|dot| limit.is_before(&dot))
            }),
            // Its items are checked one by one.
            Message::Bundle(_) => false,
            // These carry no events that the receiver would store.
            Message::Forwarded(..)
            | Message::ForwardedBy(..)
            | Message::Inspected(..)
            | Message::DeltaHeld(..)
            | Message::HeldUnder(..)
            | Message::DeltaRefused(..)
            | Message::DeltaWaiting(..)
            | Message::Fetch(..)
            | Message::FetchedSame(..)
            | Message::FetchedAside(..)
            | Message::FetchedNothing(..)
            | Message::Inspect(..)
            | Message::InspectStored(..)
            | Message::Survey(..)
            | Message::Close(..)
            | Message::MustStream(..)
            | Message::Handover(..)
            | Message::Unreadable(..)
            | Message::WhoMayOwn(..)
            | Message::MayOwn(..)
            | Message::Stream(..) => false,
        }
    }
}

/// The cluster's members as this node knows them.
#[derive(Debug, Default)]
pub(crate) struct Roster {
    /// The current members, including this node, with their incarnations.
    pub(crate) incarnations: BTreeMap<NodeId, Incarnation>,
    /// The nodes that were replaced or removed.
    pub(crate) departed: BTreeMap<NodeId, DepartedNode>,
}

impl Roster {
    /// Returns whether the actor's node has restarted or left. Nothing is then accepted directly from that actor.
    pub(crate) fn has_fenced(&self, actor: &Actor) -> bool {
        self.departed.contains_key(&actor.node)
            || self.incarnations.get(&actor.node).is_some_and(|incarnation| *incarnation > actor.incarnation)
    }
}

/// A node that is no longer a member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DepartedNode {
    /// Its last incarnation in the member list.
    pub(crate) last_incarnation: Incarnation,
    /// Whether another node took over from it, so that it cannot return. A node that was only removed can return, if
    /// its side of a netsplit kept it as an owner.
    pub(crate) is_replaced: bool,
}
