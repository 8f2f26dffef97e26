//! Concise causality for many places on one node (Gonçalves, Almeida, Baquero, Fonte 2015).
//!
//! A node that mints all dots from one counter can store the context shared by its places once, in its clock. A place
//! *stripped* of that context is often just its live dots. Stripped and filled states have different types, because
//! merging a stripped state would resurrect removed values.

use crate::{Actor, CausalContext, Dot, DotFun, Siblings};

/// The set of dots whose effects a node has fully applied, across all its places.
///
/// Store the clock and the places in one atomic step. A clock that is newer than the places includes events that never
/// arrived, and a place filled from it deletes those values on other replicas.
///
/// ```
/// use causal::{CausalContext, Minter, NodeClock, Siblings};
/// let mut minter = Minter::once("n");
/// let mut clock = NodeClock::new();
/// let mut place = Siblings::new();
/// let dot = place.update(&CausalContext::new(), &mut minter, "v")?;
/// clock.incorporate(dot);
/// let stored = place.clone().strip(&clock);
/// assert!(stored.residual().is_empty());                 // nothing but the live dot is stored
/// assert_eq!(stored.fill(&clock), place);
/// # Ok::<(), Box<dyn core::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NodeClock<A> {
    seen: CausalContext<A>,
}

impl<A> Default for NodeClock<A> {
    fn default() -> Self {
        Self { seen: CausalContext::default() }
    }
}

impl<A: Actor> NodeClock<A> {
    /// Creates an empty clock.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Records that the event's whole effect is stored on this node, and returns whether the dot was new.
    pub fn incorporate(&mut self, dot: Dot<A>) -> bool {
        self.seen.insert(dot)
    }

    /// Records a complete synchronisation with another node. `synchronised` is that node's clock from when it began.
    pub fn incorporate_all(&mut self, synchronised: &Self) {
        self.seen.union(&synchronised.seen);
    }

    /// Returns the dots in the clock.
    #[must_use]
    pub fn seen(&self) -> &CausalContext<A> {
        &self.seen
    }

    /// Returns the dots that `other` has incorporated and this node has not.
    #[must_use]
    pub fn missing(&self, other: &Self) -> CausalContext<A> {
        self.seen.missing(&other.seen)
    }
}

/// Restores a stored clock.
impl<A> From<CausalContext<A>> for NodeClock<A> {
    fn from(seen: CausalContext<A>) -> Self {
        Self { seen }
    }
}

/// The stored form of a place: its live dots, and the part of its context that the node clock does not cover.
///
/// It must be [filled](Self::fill) before it can be merged, compared or sent:
///
/// ```compile_fail,E0599
/// use causal::{NodeClock, Siblings};
/// let clock = NodeClock::<u8>::new();
/// let mut stripped = Siblings::<u8, u8>::new().strip(&clock);
/// stripped.sync(&Siblings::new());                       // no such method
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Stripped<A, V> {
    live: DotFun<A, V>,
    residual: CausalContext<A>,
}

impl<A: Actor, V> Stripped<A, V> {
    pub(crate) fn new(live: DotFun<A, V>, residual: CausalContext<A>) -> Self {
        Self { live, residual }
    }

    /// Builds a stripped place from its stored parts.
    #[must_use]
    pub fn from_parts(live: DotFun<A, V>, residual: CausalContext<A>) -> Self {
        Self::new(live, residual)
    }

    /// Returns the live dots and their values.
    #[must_use]
    pub fn live(&self) -> &DotFun<A, V> {
        &self.live
    }

    /// Returns the part of the context that was not in the clock when the place was stripped.
    #[must_use]
    pub fn residual(&self) -> &CausalContext<A> {
        &self.residual
    }

    /// Returns whether the place can be deleted from storage: it has no values, and the clock covers their removal.
    #[must_use]
    pub fn is_forgettable(&self) -> bool {
        self.live.is_empty() && self.residual.is_empty()
    }

    /// Restores the full context by adding the node clock to the residual.
    #[must_use]
    pub fn fill(self, clock: &NodeClock<A>) -> Siblings<A, V> {
        let mut context = self.residual;
        context.union(clock.seen());
        Siblings::from_parts(self.live, context)
    }
}
