//! What has been seen, by nodes and not by their runs.
//!
//! Each start of a node is a run with a name of its own, so that no dot ever names two writes. A set that kept each run
//! apart would grow with every restart, for ever. So the events of all runs of a node stand in one row here, in the
//! order of the runs:
//!
//! ```text
//! place of a dot   =  incarnation << 30 | counter          counters begin with 1
//! seal of a run    =  incarnation << 30                    "of all runs before this one everything is here"
//!
//!      run 7            run 9                  run 7 and before are over: the place between is filled
//! ..|1 2 3 4 |. . . .|S 1 2 3 ..    ->    ..|1 2 3 4 . . . S 1 2 3 ..     one stretch, however many runs there were
//! ```
//! A run that is over ends somewhere. Once every replica has all there is of it, the places behind its end, which
//! nobody will ever take, count as seen; the stretches of all runs then are one. (Design, 2.3: "node x: everything
//! below incarnation i".) Replicas do not fill at the same moment. Each *seals* first, which says in its clock that it
//! has everything before; whoever compares clocks takes the seal for all of that ([`Context::lacking`]).

use std::fmt;

use causal::{CausalContext, EventSet, MAX_COUNTER, Run};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::id::{Actor, Dot, Incarnation, NodeId};

/// By how many bits the run stands above the counter.
const RUN_BITS: u32 = 30;

/// The most events of one run of a node in one partition: before that a node begins another.
pub const MAX_RUN_EVENTS: u64 = (1 << RUN_BITS) - 1;

/// A causal context of this cluster: which events have been seen. (In front of [`causal::CausalContext`]: see the
/// module's head.)
///
/// ```
/// use replica::{Actor, Context, Dot, Incarnation, NodeId};
///
/// let run = |n| Actor { node: NodeId(uuid::Uuid::from_u128(1)), incarnation: Incarnation(n) };
/// let seen: Context = [Dot::new(run(7), 1), Dot::new(run(7), 2), Dot::new(run(9), 1)].into_iter().collect();
/// assert!(seen.contains(&Dot::new(run(7), 2)) && !seen.contains(&Dot::new(run(9), 2)));
/// assert_eq!((seen.len(), seen.max(&run(7)), seen.stretches().count()), (3, 2, 2));
/// ```
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Context(CausalContext<NodeId>);

/// `{1f..7:3, 1f.9:1-4}`: all of a node up to an event, and events of one run of it.
impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stretch = |(first, last): (Dot, Dot)| match first.actor == last.actor {
            true => format!("{}:{}-{}", first.actor, first.counter, last.counter),
            false => format!("{}..{}", first, last),
        };
        f.debug_set().entries(self.stretches().map(stretch)).finish()
    }
}

fn place(actor: &Actor, counter: u64) -> u64 {
    u64::from(actor.incarnation.0) << RUN_BITS | counter
}

/// The dot at a place; a seal has the counter 0.
fn dot_at(node: NodeId, place: u64) -> Dot {
    let incarnation = Incarnation((place >> RUN_BITS) as u32);
    Dot { actor: Actor { node, incarnation }, counter: place & MAX_RUN_EVENTS }
}

impl Context {
    /// Nothing seen.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Has nothing been seen?
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// How many places; of what was filled, far more than there were events. O(stretches).
    #[must_use]
    pub fn len(&self) -> u64 {
        self.0.len()
    }

    /// How many events, at least: of a stretch over several runs only those of the last are counted. O(stretches).
    #[must_use]
    pub fn events(&self) -> u64 {
        let of_stretch = |(first, last): (Dot, Dot)| match first.actor == last.actor {
            true => (last.counter + 1).saturating_sub(first.counter.max(1)),
            false => last.counter.max(1),
        };
        self.stretches().map(of_stretch).sum()
    }

    /// Has this event been seen? O(log nodes + log stretches).
    #[must_use]
    pub fn contains(&self, dot: &Dot) -> bool {
        self.0.contains(&causal::Dot { actor: dot.actor.node, counter: place(&dot.actor, dot.counter) })
    }

    /// Sees one event; says whether it was new.
    ///
    /// # Panics
    /// If its counter is 0 or beyond [`MAX_RUN_EVENTS`]: it names no event.
    pub fn insert(&mut self, dot: Dot) -> bool {
        assert!((1..=MAX_RUN_EVENTS).contains(&dot.counter), "a counter is from 1 to 2^30 - 1");
        self.0.insert(causal::Dot { actor: dot.actor.node, counter: place(&dot.actor, dot.counter) })
    }

    /// The greatest counter seen of a run, 0 if none.
    #[must_use]
    pub fn max(&self, actor: &Actor) -> u64 {
        let (first, last) = (place(actor, 1), place(actor, MAX_RUN_EVENTS));
        let runs = self.0.of(&actor.node).map_or(&[][..], |row| row.runs());
        let greatest = runs.iter().rev().find(|run| run.first <= last).map_or(0, |run| run.last.min(last));
        if greatest < first { 0 } else { greatest & MAX_RUN_EVENTS }
    }

    /// The last event of each node.
    pub(crate) fn last_dots(&self) -> impl Iterator<Item = Dot> + '_ {
        self.0.iter().filter_map(|(node, row)| Some(dot_at(*node, row.runs().last()?.last)))
    }

    /// Sees everything `other` has seen.
    pub fn union(&mut self, other: &Self) {
        self.0.union(&other.0);
    }

    /// What this context has seen and `other` has not.
    #[must_use]
    pub fn minus(&self, other: &Self) -> Self {
        Self(self.0.minus(&other.0))
    }

    /// What both have seen.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        Self(self.0.intersection(&other.0))
    }

    /// Has this context seen everything `other` has?
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        self.0.covers(&other.0)
    }

    /// Every event, ascending. O(events): for small contexts, of which nothing was filled.
    pub fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        self.0.dots().map(|at| dot_at(at.actor, at.counter)).filter(|dot| dot.counter > 0)
    }

    /// The stretches of each node without a gap: its first event and its last (which has the counter 0 where it ends in
    /// a seal).
    pub fn stretches(&self) -> impl Iterator<Item = (Dot, Dot)> + '_ {
        self.0.runs().map(|(node, run)| (dot_at(*node, run.first), dot_at(*node, run.last)))
    }

    /// Sees all from one dot to another of the same node, both included; says whether there can be such a stretch.
    pub fn insert_stretch(&mut self, first: &Dot, last: &Dot) -> bool {
        let run = Run { first: place(&first.actor, first.counter), last: place(&last.actor, last.counter) };
        let are_counters = first.counter.max(last.counter) <= MAX_RUN_EVENTS;
        let is_one = are_counters && first.actor.node == last.actor.node && (1..=run.last).contains(&run.first);
        if is_one {
            self.0.insert_run(first.actor.node, run);
        }
        is_one
    }

    /// Adds a stretch behind all others.
    pub(crate) fn push(&mut self, node: NodeId, run: Run) {
        self.0.insert_run(node, run);
    }

    /// The same stretches as they stand in their rows, ascending.
    pub(crate) fn runs(&self) -> impl Iterator<Item = (NodeId, Run)> + '_ {
        self.0.runs().map(|(node, run)| (*node, run))
    }

    /// Everything that a run, or one of the same node before it, could have minted, as far as it is in here.
    #[must_use]
    pub fn until(&self, actor: &Actor) -> Self {
        self.intersection(&Self::everything_until(actor))
    }

    /// Everything that a run, or one of the same node before it, could have minted.
    #[must_use]
    pub fn everything_until(actor: &Actor) -> Self {
        let mut all = Self::new();
        all.0.insert_run(actor.node, Run { first: 1, last: place(actor, MAX_RUN_EVENTS).min(MAX_COUNTER) });
        all
    }

    /// Everything that a run could have minted.
    #[must_use]
    pub fn everything_of(actor: &Actor) -> Self {
        let mut all = Self::new();
        let first = place(actor, 1);
        all.0.insert_run(actor.node, Run { first, last: place(actor, MAX_RUN_EVENTS) });
        all
    }

    /// Says that everything of the runs of this node before this one is here: all that there is of them.
    pub(crate) fn seal(&mut self, actor: &Actor) {
        if actor.incarnation.0 > 0 {
            self.0.insert(causal::Dot { actor: actor.node, counter: place(actor, 0) });
        }
    }

    /// Does it say so?
    pub(crate) fn is_sealed(&self, actor: &Actor) -> bool {
        self.0.contains(&causal::Dot { actor: actor.node, counter: place(actor, 0) })
    }

    /// Is everything before this run counted as seen?
    pub(crate) fn is_filled_up_to(&self, actor: &Actor) -> bool {
        let row = self.0.of(&actor.node).map_or(&[][..], |row| row.runs());
        row.first().is_some_and(|run| run.first == 1 && run.last >= place(actor, 0))
    }

    /// Has it seen something of this run, or of a later one of the same node?
    pub(crate) fn reaches(&self, actor: &Actor) -> bool {
        self.0.of(&actor.node).is_some_and(|row| row.runs().last().is_some_and(|run| run.last >= place(actor, 0)))
    }

    /// Counts everything before this run as seen.
    pub(crate) fn fill(&mut self, actor: &Actor) {
        self.0.insert_run(actor.node, Run { first: 1, last: place(actor, 0) });
    }

    /// What `other` has seen and is not here: events that there may be. What stands before a seal is here.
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

    /// Is everything here that `other` has seen, as far as there are events of it?
    #[must_use]
    pub fn has_all_of(&self, other: &Self) -> bool {
        self.covers(other) || self.lacking(other).is_empty()
    }
}

/// The places of so many events more from this one on, if there are so many; a stretch may begin with a seal.
pub(crate) fn stretch_from(first: &Dot, more: u64) -> Option<Run> {
    let first = (first.counter <= MAX_RUN_EVENTS).then(|| place(&first.actor, first.counter)).filter(|at| *at > 0)?;
    let last = first.checked_add(more).filter(|last| *last <= MAX_COUNTER)?;
    Some(Run { first, last })
}

/// The last seal in a stretch.
fn seal_in(run: &Run) -> Option<u64> {
    let last = run.last >> RUN_BITS << RUN_BITS;
    (last >= run.first && last > 0).then_some(last)
}

/// For what speaks of single events, run by run.
///
/// # Errors
/// Its actor, if there is a counter that no run comes to.
impl TryFrom<&CausalContext<Actor>> for Context {
    type Error = Actor;

    fn try_from(by_run: &CausalContext<Actor>) -> Result<Self, Actor> {
        let mut context = Self::new();
        for (actor, run) in by_run.runs() {
            let [first, last] = [run.first, run.last].map(|counter| Dot { actor: *actor, counter });
            if !context.insert_stretch(&first, &last) {
                return Err(*actor);
            }
        }
        Ok(context)
    }
}

/// The same back.
///
/// # Errors
/// Its last run, if there is a stretch over several: such a context does not speak of single events.
impl TryFrom<&Context> for CausalContext<Actor> {
    type Error = Actor;

    fn try_from(context: &Context) -> Result<Self, Actor> {
        let mut by_run = Self::new();
        for (first, last) in context.stretches() {
            if first.actor != last.actor || first.counter == 0 {
                return Err(last.actor);
            }
            by_run.insert_run(first.actor, Run { first: first.counter, last: last.counter });
        }
        Ok(by_run)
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

impl Serialize for Context {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Context {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        CausalContext::deserialize(deserializer).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::{Context, MAX_RUN_EVENTS};
    use crate::id::{Actor, Dot, Incarnation, NodeId};

    fn run(n: u32) -> Actor {
        Actor { node: NodeId(uuid::Uuid::from_u128(5)), incarnation: Incarnation(n) }
    }

    fn seen(dots: &[(u32, u64)]) -> Context {
        dots.iter().map(|(of, counter)| Dot::new(run(*of), *counter)).collect()
    }

    #[test]
    fn a_hundred_runs_that_are_over_are_one_stretch() {
        let mut clock = Context::new();
        for n in 1..=100 {
            clock.seal(&run(n));
            clock.fill(&run(n));
            clock.extend([Dot::new(run(n), 1), Dot::new(run(n), 2)]);
        }
        assert_eq!(clock.stretches().count(), 1);
        assert!(clock.contains(&Dot::new(run(7), 77)), "nobody will ever mint it");
        assert_eq!((clock.max(&run(100)), clock.max(&run(101))), (2, 0));
        assert_eq!((clock.events(), seen(&[(3, 1), (3, 2), (5, 7)]).events()), (2, 3));
    }

    /// Of two replicas with the same events, one has filled what the other has only sealed; a third has neither, and
    /// may lack some.
    #[test]
    fn whoever_has_sealed_lacks_nothing_of_what_is_filled_and_others_do() {
        let events = seen(&[(3, 1), (3, 2), (7, 1)]);
        let mut sealed = events.clone();
        sealed.seal(&run(7));
        let mut filled = sealed.clone();
        filled.fill(&run(7));
        assert!(sealed.has_all_of(&filled) && filled.has_all_of(&sealed) && events.has_all_of(&sealed));
        assert!(!events.has_all_of(&filled), "it may have lost something since it was asked");
        assert!(!Context::new().has_all_of(&sealed));
        filled.extend([Dot::new(run(7), 2)]);
        assert_eq!(sealed.lacking(&filled), seen(&[(7, 2)]));
        assert_eq!(filled.lacking(&sealed), Context::new());
        let mut news = seen(&[(7, 1), (7, 2)]);
        news.seal(&run(7));
        assert_eq!(Context::new().lacking(&news), seen(&[(7, 1), (7, 2)]), "a seal by itself is no event");
    }

    #[test]
    fn what_runs_could_have_minted_is_told_apart() {
        let all = seen(&[(3, 1), (3, MAX_RUN_EVENTS), (4, 1), (5, 9)]);
        assert_eq!(all.until(&run(4)), seen(&[(3, 1), (3, MAX_RUN_EVENTS), (4, 1)]));
        assert_eq!(all.intersection(&Context::everything_of(&run(3))), seen(&[(3, 1), (3, MAX_RUN_EVENTS)]));
        assert_eq!(all.max(&run(3)), MAX_RUN_EVENTS);
        assert!(all.dots().eq([(3, 1), (3, MAX_RUN_EVENTS), (4, 1), (5, 9)].map(|(n, c)| Dot::new(run(n), c))));
    }
}
