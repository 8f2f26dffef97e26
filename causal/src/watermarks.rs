//! Causal stability: tracks the dots that every member of a group has, whose history can be discarded.

use alloc::collections::BTreeMap;

use crate::{Actor, CausalContext, NodeClock};

/// The dots that each member of a group is known to have stored durably.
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
/// known.remove_member(&"laptop");
/// assert!(known.stable_cut().contains(&Dot::new("a", 2)));
/// known.add_member("tablet");
/// assert!(known.stable_cut().seen().is_empty());         // until the tablet reports its clock
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize), serde(transparent))]
#[cfg_attr(feature = "serde", serde(bound(serialize = "M: serde::Serialize, A: crate::ActorBytes")))]
#[cfg_attr(feature = "serde", serde(bound(deserialize = "M: Ord + serde::Deserialize<'de>, A: crate::ActorBytes")))]
pub struct Watermarks<M, A> {
    #[cfg_attr(feature = "serde", serde(with = "crate::serde_form::pairs"))]
    known: BTreeMap<M, CausalContext<A>>,
}

impl<M: Ord, A: Actor> Watermarks<M, A> {
    /// Creates watermarks with an empty clock for each member.
    #[must_use]
    pub fn new(members: impl IntoIterator<Item = M>) -> Self {
        Self { known: members.into_iter().map(|member| (member, CausalContext::new())).collect() }
    }

    /// Adds a member with an empty clock, and returns whether it is new.
    ///
    /// An earlier cut has dots that the member lacks. If their history is discarded, it must first get a whole state.
    pub fn add_member(&mut self, member: M) -> bool {
        let count = self.known.len();
        self.known.entry(member).or_default();
        self.known.len() > count
    }

    /// Removes a member, so that the cut no longer waits for it. Returns whether it was one.
    pub fn remove_member(&mut self, member: &M) -> bool {
        self.known.remove(member).is_some()
    }

    /// Iterates over the members in ascending order.
    pub fn members(&self) -> impl ExactSizeIterator<Item = &M> {
        self.known.keys()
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
