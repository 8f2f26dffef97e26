//! Causal stability: tracks the dots that every member of a group has, whose history can be discarded.

use alloc::collections::BTreeMap;

use crate::{Actor, CausalContext, NodeClock};

/// The dots that each member of a fixed group is known to have stored durably.
///
/// ```
/// use causal::{Dot, NodeClock, Watermarks};
/// let clock = |dots: &[u64]| {
///     let mut clock = NodeClock::new();
///     dots.iter().for_each(|n| { clock.incorporate(Dot::new("a", *n)); });
///     clock
/// };
/// let mut known = Watermarks::new(["phone", "laptop"]);
/// known.advance(&"phone", &clock(&[1, 2, 3]));
/// assert!(known.stable_cut().seen().is_empty());         // nothing heard from the laptop yet
/// known.advance(&"laptop", &clock(&[1, 3]));
/// assert!(known.stable_cut().contains(&Dot::new("a", 3)));
/// assert!(!known.stable_cut().contains(&Dot::new("a", 2)));
/// ```
#[derive(Clone, Debug)]
pub struct Watermarks<M, A> {
    known: BTreeMap<M, CausalContext<A>>,
}

impl<M: Ord, A: Actor> Watermarks<M, A> {
    /// Creates watermarks with an empty clock for each member.
    #[must_use]
    pub fn new(members: impl IntoIterator<Item = M>) -> Self {
        Self { known: members.into_iter().map(|member| (member, CausalContext::new())).collect() }
    }

    /// Records a member's clock, and returns `false` if `member` is not in the group. Clocks are merged, so a stale
    /// report is harmless.
    pub fn advance(&mut self, member: &M, clock: &NodeClock<A>) -> bool {
        let known = self.known.get_mut(member);
        known.map(|known| known.union(clock.seen())).is_some()
    }

    /// Returns the dots that every member has. The cut of a group without members is empty. O(members x runs).
    #[must_use]
    pub fn stable_cut(&self) -> StableCut<A> {
        let all = self.known.values().cloned().reduce(|cut, known| cut.intersection(&known));
        StableCut { seen: all.unwrap_or_default() }
    }
}

/// The dots that every member of a group has incorporated. Only [`Watermarks::stable_cut`] creates one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StableCut<A> {
    seen: CausalContext<A>,
}

impl<A: Actor> StableCut<A> {
    /// Returns whether every member has `dot`.
    #[must_use]
    pub fn contains(&self, dot: &crate::Dot<A>) -> bool {
        self.seen.contains(dot)
    }

    /// Returns the dots in the cut.
    #[must_use]
    pub fn seen(&self) -> &CausalContext<A> {
        &self.seen
    }
}
