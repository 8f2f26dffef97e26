//! Vector clocks: a [`Context`] is the set of events that a replica or a client has seen, with one row for each node.
//!
//! Dynamo stores a vector clock with every version of every object, and truncates long ones. Here a partition has one clock, and a
//! value has only the *dot* of the write that made it. A write replaces the values whose dots it has seen. The others stay as
//! siblings, which a read returns or reconciles (`crdt::rules`). A row may have gaps, as deltas can arrive out of order, and it is
//! never truncated.
//!
//! Each start of a node is a new incarnation, so that no dot ever names two writes. A context with a row per
//! incarnation would grow with every restart. Here the events of all incarnations of a node share one row, in
//! incarnation order:
//!
//! ```text
//! index of a dot           =  incarnation << 30 | counter     counters start at 1
//! seal of an incarnation   =  incarnation << 30               "all events of earlier incarnations are here"
//!
//!   incarnation 7    incarnation 9            after 7 is retired and the gap is filled
//! ..|1 2 3 4 |. . . .|S 1 2 3 ..      ->    ..|1 2 3 4 . . . S 1 2 3 ..     one interval
//! ```
//! An incarnation that has ended has a last event. Once every replica has all of its events, the unused indexes after
//! that event count as seen, and the intervals of all incarnations join into one. Replicas do not fill this gap at the
//! same moment. Each *seals* first, which records in its clock that it has all earlier events. A comparison of clocks
//! treats the seal as covering those events ([`Context::lacking`]).

use std::fmt;

use causal::{CausalContext, EventSet, MAX_COUNTER, Run};
use serde::{Deserialize, Serialize};

use crate::id::{Actor, Dot, Incarnation, NodeId};

/// The shift of the incarnation above the counter.
const COUNTER_BITS: u32 = 30;

/// The maximum number of events of one incarnation in one partition. A node starts a new incarnation before it gets
/// there.
pub const MAX_RUN_EVENTS: u64 = (1 << COUNTER_BITS) - 1;

/// A causal context: the set of events that have been seen.
///
/// It wraps [`causal::CausalContext`] and keeps all incarnations of a node in one row of intervals, so that restarts do
/// not make it grow. A *seal* in a row (counter 0) says that all events of earlier incarnations are present. Once all
/// replicas have those events, the gaps between incarnations are *filled* and count as seen.
///
/// ```
/// use replica::{Actor, Context, Dot, Incarnation, NodeId};
///
/// let run = |n| Actor { node: NodeId(uuid::Uuid::from_u128(1)), incarnation: Incarnation(n) };
/// let seen: Context = [Dot::new(run(7), 1), Dot::new(run(7), 2), Dot::new(run(9), 1)].into_iter().collect();
/// assert!(seen.contains(&Dot::new(run(7), 2)) && !seen.contains(&Dot::new(run(9), 2)));
/// assert_eq!((seen.len(), seen.max(&run(7)), seen.stretches().count()), (3, 2, 2));
/// ```
#[derive(Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
#[doc(alias = "VectorClock", alias = "VersionVector")]
pub struct Context(CausalContext<NodeId>);

/// Formats each interval as `actor:first-last`, or as `dot..dot` if it spans incarnations.
impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let interval = |(first, last): (Dot, Dot)| match first.actor == last.actor {
            true => format!("{}:{}-{}", first.actor, first.counter, last.counter),
            false => format!("{}..{}", first, last),
        };
        f.debug_set().entries(self.stretches().map(interval)).finish()
    }
}

fn index_of(actor: &Actor, counter: u64) -> u64 {
    u64::from(actor.incarnation.0) << COUNTER_BITS | counter
}

/// The index of an incarnation's seal in its node's row. Its events follow.
pub(crate) fn seal_index(actor: &Actor) -> u64 {
    index_of(actor, 0)
}

/// The dot at an index of a node's row. A seal has the counter 0.
pub(crate) fn dot_at(node: NodeId, index: u64) -> Dot {
    let incarnation = Incarnation((index >> COUNTER_BITS) as u32);
    Dot { actor: Actor { node, incarnation }, counter: index & MAX_RUN_EVENTS }
}

impl Context {
    /// Creates an empty context.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns whether the context is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the number of indexes covered. Filled gaps count, so this can far exceed the number of events.
    /// O(intervals).
    #[must_use]
    pub fn len(&self) -> u64 {
        self.0.len()
    }

    /// Returns a lower bound on the number of events. An interval that spans incarnations counts only those of the
    /// last. O(intervals).
    #[must_use]
    pub fn events(&self) -> u64 {
        let of_interval = |(first, last): (Dot, Dot)| match first.actor == last.actor {
            true => (last.counter + 1).saturating_sub(first.counter.max(1)),
            false => last.counter.max(1),
        };
        self.stretches().map(of_interval).sum()
    }

    /// Returns whether the context contains this event. O(log nodes + log intervals).
    #[must_use]
    pub fn contains(&self, dot: &Dot) -> bool {
        self.0.contains(&causal::Dot { actor: dot.actor.node, counter: index_of(&dot.actor, dot.counter) })
    }

    /// Adds an event, and returns whether it was new.
    ///
    /// # Panics
    /// If the counter is 0 or greater than [`MAX_RUN_EVENTS`].
    pub fn insert(&mut self, dot: Dot) -> bool {
        assert!((1..=MAX_RUN_EVENTS).contains(&dot.counter), "a dot's counter must be from 1 to 2^30 - 1");
        self.0.insert(causal::Dot { actor: dot.actor.node, counter: index_of(&dot.actor, dot.counter) })
    }

    /// Returns the greatest counter seen of an actor, or 0 if there is none.
    #[must_use]
    pub fn max(&self, actor: &Actor) -> u64 {
        let (first, last) = (index_of(actor, 1), index_of(actor, MAX_RUN_EVENTS));
        let intervals = self.0.of(&actor.node).map_or(&[][..], |row| row.runs());
        let greatest = intervals.iter().rev().find(|run| run.first <= last).map_or(0, |run| run.last.min(last));
        if greatest < first { 0 } else { greatest & MAX_RUN_EVENTS }
    }

    /// The last event of each node.
    pub(crate) fn last_dots(&self) -> impl Iterator<Item = Dot> + '_ {
        self.0.iter().filter_map(|(node, row)| Some(dot_at(*node, row.runs().last()?.last)))
    }

    /// Adds all events of `other`.
    pub fn union(&mut self, other: &Self) {
        self.0.union(&other.0);
    }

    /// Returns the events that are in this context and not in `other`.
    #[must_use]
    pub fn minus(&self, other: &Self) -> Self {
        Self(self.0.minus(&other.0))
    }

    /// Returns the events that are in both contexts.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        Self(self.0.intersection(&other.0))
    }

    /// Returns whether this context contains all of `other`.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        self.0.covers(&other.0)
    }

    /// Iterates over all events in ascending order. O(events), so use it only on small contexts without filled gaps.
    pub fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        self.0.dots().map(|at| dot_at(at.actor, at.counter)).filter(|dot| dot.counter > 0)
    }

    /// Iterates over each node's intervals as their first and last dots. A seal appears as a dot with the counter 0.
    pub fn stretches(&self) -> impl Iterator<Item = (Dot, Dot)> + '_ {
        self.0.runs().map(|(node, run)| (dot_at(*node, run.first), dot_at(*node, run.last)))
    }

    /// Adds the inclusive interval between two dots of one node, and returns whether that interval is valid.
    pub fn insert_stretch(&mut self, first: &Dot, last: &Dot) -> bool {
        let run = Run { first: index_of(&first.actor, first.counter), last: index_of(&last.actor, last.counter) };
        let are_counters = first.counter.max(last.counter) <= MAX_RUN_EVENTS;
        let is_valid = are_counters && first.actor.node == last.actor.node && (1..=run.last).contains(&run.first);
        if is_valid {
            self.0.insert_run(first.actor.node, run);
        }
        is_valid
    }

    /// Adds an interval after all others.
    pub(crate) fn push(&mut self, node: NodeId, interval: Run) {
        debug_assert!(self.0.of(&node).is_none_or(|row| row.max() < interval.first), "intervals are pushed in order");
        self.0.insert_run(node, interval);
    }

    /// The intervals as row indexes, ascending.
    pub(crate) fn intervals(&self) -> impl Iterator<Item = (NodeId, Run)> + '_ {
        self.0.runs().map(|(node, run)| (*node, run))
    }

    /// Returns the part of this context that belongs to `actor` or to earlier incarnations of its node.
    #[must_use]
    pub fn until(&self, actor: &Actor) -> Self {
        self.intersection(&Self::everything_until(actor))
    }

    /// Returns every dot that `actor` or an earlier incarnation of its node could have minted.
    #[must_use]
    pub fn everything_until(actor: &Actor) -> Self {
        let mut all = Self::new();
        all.0.insert_run(actor.node, Run { first: 1, last: index_of(actor, MAX_RUN_EVENTS).min(MAX_COUNTER) });
        all
    }

    /// Returns every dot that `actor` could have minted.
    #[must_use]
    pub fn everything_of(actor: &Actor) -> Self {
        let mut all = Self::new();
        let first = index_of(actor, 1);
        all.0.insert_run(actor.node, Run { first, last: index_of(actor, MAX_RUN_EVENTS) });
        all
    }

    /// Records that all events of this node's earlier incarnations are present.
    pub(crate) fn seal(&mut self, actor: &Actor) {
        if actor.incarnation.0 > 0 {
            self.0.insert(causal::Dot { actor: actor.node, counter: index_of(actor, 0) });
        }
    }

    /// Returns whether the context has this incarnation's seal.
    pub(crate) fn is_sealed(&self, actor: &Actor) -> bool {
        self.0.contains(&causal::Dot { actor: actor.node, counter: index_of(actor, 0) })
    }

    /// Returns whether everything before this incarnation counts as seen.
    pub(crate) fn is_filled_up_to(&self, actor: &Actor) -> bool {
        let row = self.0.of(&actor.node).map_or(&[][..], |row| row.runs());
        row.first().is_some_and(|run| run.first == 1 && run.last >= index_of(actor, 0))
    }

    /// Returns whether the context has anything of this or a later incarnation of the node.
    pub(crate) fn reaches(&self, actor: &Actor) -> bool {
        self.0.of(&actor.node).is_some_and(|row| row.runs().last().is_some_and(|run| run.last >= index_of(actor, 0)))
    }

    /// Counts everything before this incarnation as seen.
    pub(crate) fn fill(&mut self, actor: &Actor) {
        self.0.insert_run(actor.node, Run { first: 1, last: index_of(actor, 0) });
    }

    /// Returns the possible events that `other` has and this context lacks. Everything before a seal counts as present.
    #[must_use]
    pub fn lacking(&self, other: &Self) -> Self {
        let mut missing = other.0.minus(&self.0);
        if missing.is_empty() {
            return Self::new();
        }
        let sealed = |row: &causal::IntervalSet| row.runs().iter().rev().find_map(seal_in).unwrap_or(0);
        for (node, row) in self.0.iter() {
            let last = sealed(row);
            if last > 0 && missing.of(node).is_some() {
                let mut before = CausalContext::new();
                before.insert_run(*node, Run { first: 1, last });
                missing = missing.minus(&before);
            }
        }
        // A seal by itself is no event.
        let seals = missing.runs().filter(|(_, run)| run.first & MAX_RUN_EVENTS == 0);
        let seals: CausalContext<NodeId> =
            seals.map(|(node, run)| causal::Dot { actor: *node, counter: run.first }).collect();
        Self(if seals.is_empty() { missing } else { missing.minus(&seals) })
    }

    /// Returns whether [`Self::lacking`] is empty: unlike [`Self::covers`], this takes seals into account.
    #[must_use]
    pub fn has_all_of(&self, other: &Self) -> bool {
        self.covers(other) || self.lacking(other).is_empty()
    }
}

/// The indexes from `first` to `more` events later, if they are in range. The interval may begin with a seal.
pub(crate) fn interval_from(first: &Dot, more: u64) -> Option<Run> {
    let first =
        (first.counter <= MAX_RUN_EVENTS).then(|| index_of(&first.actor, first.counter)).filter(|at| *at > 0)?;
    let last = first.checked_add(more).filter(|last| *last <= MAX_COUNTER)?;
    Some(Run { first, last })
}

/// The last seal in an interval.
fn seal_in(interval: &Run) -> Option<u64> {
    let last = interval.last >> COUNTER_BITS << COUNTER_BITS;
    (last >= interval.first && last > 0).then_some(last)
}

/// Converts a context that has one row per incarnation.
///
/// # Errors
/// The actor, if one of its counters exceeds [`MAX_RUN_EVENTS`].
impl TryFrom<&CausalContext<Actor>> for Context {
    type Error = Actor;

    fn try_from(by_actor: &CausalContext<Actor>) -> Result<Self, Actor> {
        let mut context = Self::new();
        for (actor, interval) in by_actor.runs() {
            let [first, last] = [interval.first, interval.last].map(|counter| Dot { actor: *actor, counter });
            if !context.insert_stretch(&first, &last) {
                return Err(*actor);
            }
        }
        Ok(context)
    }
}

/// Converts to a context that has one row per incarnation.
///
/// # Errors
/// The last actor of an interval that spans incarnations or begins with a seal, as that is not a set of single events.
impl TryFrom<&Context> for CausalContext<Actor> {
    type Error = Actor;

    fn try_from(context: &Context) -> Result<Self, Actor> {
        let mut by_actor = Self::new();
        for (first, last) in context.stretches() {
            if first.actor != last.actor || first.counter == 0 {
                return Err(last.actor);
            }
            by_actor.insert_run(first.actor, Run { first: first.counter, last: last.counter });
        }
        Ok(by_actor)
    }
}

impl FromIterator<Dot> for Context {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        let mut context = Self::new();
        context.extend(dots);
        context
    }
}

impl Extend<Dot> for Context {
    fn extend<I: IntoIterator<Item = Dot>>(&mut self, dots: I) {
        for dot in dots {
            self.insert(dot);
        }
    }
}

impl EventSet<Actor> for Context {
    fn contains(&self, dot: &Dot) -> bool {
        Context::contains(self, dot)
    }

    fn max(&self, actor: &Actor) -> u64 {
        Context::max(self, actor)
    }
}

#[cfg(test)]
mod tests {
    use super::{Context, MAX_RUN_EVENTS};
    use crate::id::{Actor, Dot, Incarnation, NodeId};

    fn incarnation(n: u32) -> Actor {
        Actor { node: NodeId(uuid::Uuid::from_u128(5)), incarnation: Incarnation(n) }
    }

    fn context(dots: &[(u32, u64)]) -> Context {
        dots.iter().map(|(of, counter)| Dot::new(incarnation(*of), *counter)).collect()
    }

    #[test]
    fn version_vector_compacts_a_hundred_finished_incarnations_of_a_node_into_one_interval() {
        let mut clock = Context::new();
        for n in 1..=100 {
            clock.seal(&incarnation(n));
            clock.fill(&incarnation(n));
            clock.extend([Dot::new(incarnation(n), 1), Dot::new(incarnation(n), 2)]);
        }
        assert_eq!(clock.stretches().count(), 1);
        assert!(clock.contains(&Dot::new(incarnation(7), 77)), "nobody will ever mint it");
        assert_eq!((clock.max(&incarnation(100)), clock.max(&incarnation(101))), (2, 0));
        assert_eq!((clock.events(), context(&[(3, 1), (3, 2), (5, 7)]).events()), (2, 3));
    }

    /// Three replicas have the same events. One has filled the gaps, one has only sealed, and one has done neither, so
    /// it may be missing events.
    #[test]
    fn version_vector_covers_a_compacted_one_only_if_it_marks_the_old_incarnations_as_complete() {
        let events = context(&[(3, 1), (3, 2), (7, 1)]);
        let mut sealed = events.clone();
        sealed.seal(&incarnation(7));
        let mut filled = sealed.clone();
        filled.fill(&incarnation(7));
        assert!(sealed.has_all_of(&filled) && filled.has_all_of(&sealed) && events.has_all_of(&sealed));
        assert!(!events.has_all_of(&filled), "it may have lost something since it was asked");
        assert!(!Context::new().has_all_of(&sealed));
        filled.extend([Dot::new(incarnation(7), 2)]);
        assert_eq!(sealed.lacking(&filled), context(&[(7, 2)]));
        assert_eq!(filled.lacking(&sealed), Context::new());
        let mut newer = context(&[(7, 1), (7, 2)]);
        newer.seal(&incarnation(7));
        assert_eq!(Context::new().lacking(&newer), context(&[(7, 1), (7, 2)]), "a seal by itself is no event");
    }

    #[test]
    fn dot_with_the_maximum_counter_stays_distinct_from_the_dots_of_the_nodes_next_incarnation() {
        let all = context(&[(3, 1), (3, MAX_RUN_EVENTS), (4, 1), (5, 9)]);
        assert_eq!(all.until(&incarnation(4)), context(&[(3, 1), (3, MAX_RUN_EVENTS), (4, 1)]));
        assert_eq!(all.intersection(&Context::everything_of(&incarnation(3))), context(&[(3, 1), (3, MAX_RUN_EVENTS)]));
        assert_eq!(all.max(&incarnation(3)), MAX_RUN_EVENTS);
        assert!(all.dots().eq([(3, 1), (3, MAX_RUN_EVENTS), (4, 1), (5, 9)].map(|(n, c)| Dot::new(incarnation(n), c))));
    }
}
