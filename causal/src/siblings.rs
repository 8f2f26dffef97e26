//! A DVV set whose context may have gaps, as needed for deltas and partial reads.
//!
//! State `(L, C)`: live dots with payloads, and every dot ever seen here; `L` is within `C`.
//! Order: `(L1,C1) <= (L2,C2)` iff `C1` is within `C2` and `L2 & C1` is within `L1`; comparing contexts alone
//! would miss removals that minted no dot. `join(x, y) = y` iff `x <= y`.

use crate::{
    Actor, CausalContext, Causality, Dot, DotFun, DoubleSpentDot, JoinOutcome, Lease, MintError, Minter, NodeClock,
    Stripped,
};

/// The concurrent values (siblings) of one place, with its causal context.
///
/// ```
/// use causal::{CausalContext, Causality, Minter, Siblings};
/// let mut minter = Minter::once(1u64);
/// let mut cart = Siblings::new();
/// let milk = cart.update(&CausalContext::new(), &mut minter, "milk")?;
/// let mut other = cart.clone();
/// other.discard(&[milk].into_iter().collect());         // a removal that has seen the milk
/// assert_eq!(cart.compare(&other), Causality::Before);  // the contexts alone are equal
/// cart.sync(&other)?;
/// assert!(cart.is_empty());
/// # Ok::<(), Box<dyn core::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Siblings<A, V> {
    live: DotFun<A, V>,
    context: CausalContext<A>,
}

impl<A, V> Default for Siblings<A, V> {
    fn default() -> Self {
        Self { live: DotFun::default(), context: CausalContext::default() }
    }
}

impl<A: Actor, V> Siblings<A, V> {
    /// Creates an empty set.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Builds a state from its parts, adding the live dots to the context.
    #[must_use]
    pub fn from_parts(live: DotFun<A, V>, mut context: CausalContext<A>) -> Self {
        context.extend(live.dots().cloned());
        Self { live, context }
    }

    /// Returns the live dots and their values.
    #[must_use]
    pub fn live(&self) -> &DotFun<A, V> {
        &self.live
    }

    /// Iterates over the values by ascending dot.
    pub fn values(&self) -> impl ExactSizeIterator<Item = &V> + Clone + '_ {
        self.live.iter().map(|(_, value)| value)
    }

    /// Iterates over the live dots in ascending order.
    pub fn dots(&self) -> impl ExactSizeIterator<Item = &Dot<A>> + Clone + '_ {
        self.live.dots()
    }

    /// Returns the number of live values.
    #[must_use]
    pub fn len(&self) -> usize {
        self.live.len()
    }

    /// Returns whether no value is live.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.live.is_empty()
    }

    /// Returns the context that a reader of these values passes to its next write (*join* in the papers).
    #[must_use]
    pub fn context(&self) -> &CausalContext<A> {
        &self.context
    }

    /// Merges another state of the same place. O(runs + values of both).
    ///
    /// # Errors
    /// [`DoubleSpentDot`] if one dot has two values; the set is unchanged.
    pub fn sync(&mut self, other: &Self) -> Result<JoinOutcome<A>, DoubleSpentDot<A>>
    where
        V: Clone + PartialEq,
    {
        let mut outcome = self.live.join(&self.context, &other.live, &other.context)?;
        outcome.learned = !self.context.covers(&other.context);
        self.context.union(&other.context);
        Ok(outcome)
    }

    /// Removes the values whose dots are in `seen`, and adds `seen` to the context. O(runs + values).
    ///
    /// It mints no dot, so comparing contexts alone does not reveal the removal.
    pub fn discard(&mut self, seen: &CausalContext<A>) {
        self.live.discard(seen);
        self.context.union(seen);
    }

    /// Mints a dot for a write whose author has read `seen`.
    ///
    /// # Errors
    /// [`MintError::Amnesia`] if `seen` or this place has a dot of the minter's actor that the minter has not issued;
    /// otherwise the errors of [`Minter::mint`].
    pub fn event<L: Lease<A>>(
        &self,
        seen: &CausalContext<A>,
        minter: &mut Minter<A, L>,
    ) -> Result<Dot<A>, MintError<A, L::Error>> {
        minter.witness(seen)?;
        minter.witness(&self.context)?;
        minter.mint()
    }

    /// Writes `value` for an author that has read `seen` (*event*, then *discard*), and returns the new dot.
    ///
    /// The author's next write should pass [`seen.with(dot)`](CausalContext::with). Use [`Self::context`] only after
    /// reading [`Self::values`].
    ///
    /// ```
    /// use causal::{CausalContext, Minter, Siblings};
    /// let mut minter = Minter::once("r");
    /// let mut place = Siblings::new();
    /// place.update(&CausalContext::new(), &mut minter, "theirs")?;
    /// let mine = place.update(&CausalContext::new(), &mut minter, "mine, draft")?;
    /// place.update(&CausalContext::new().with(mine), &mut minter, "mine")?;
    /// assert_eq!(place.values().copied().collect::<Vec<_>>(), ["theirs", "mine"]);
    /// # Ok::<(), Box<dyn core::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// See [`Self::event`]; the set is unchanged.
    pub fn update<L: Lease<A>>(
        &mut self,
        seen: &CausalContext<A>,
        minter: &mut Minter<A, L>,
        value: V,
    ) -> Result<Dot<A>, MintError<A, L::Error>> {
        let dot = self.event(seen, minter)?;
        self.discard(seen);
        self.context.insert(dot.clone());
        self.live.insert(dot.clone(), value);
        Ok(dot)
    }

    /// Returns the smallest delta that brings a replica with context `known` up to this state.
    ///
    /// The delta holds only the values outside `known`. Its context lists every dot that is new or no longer live, so
    /// it also carries removals that minted no dot.
    ///
    /// ```
    /// use causal::{CausalContext, Minter, Siblings};
    /// let mut minter = Minter::once("a");
    /// let mut here = Siblings::new();
    /// here.update(&CausalContext::new(), &mut minter, "old")?;
    /// let mut there = here.clone();
    /// here.update(&CausalContext::new(), &mut minter, "new")?;
    /// let delta = here.delta_since(there.context());
    /// assert_eq!(delta.values().copied().collect::<Vec<_>>(), ["new"]);
    /// there.sync(&delta)?;
    /// assert_eq!(there, here);
    /// # Ok::<(), Box<dyn core::error::Error>>(())
    /// ```
    #[must_use]
    pub fn delta_since(&self, known: &CausalContext<A>) -> Self
    where
        V: Clone,
    {
        let news = self.live.iter().filter(|(dot, _)| !known.contains(dot));
        let live = news.map(|(dot, value)| (dot.clone(), value.clone())).collect();
        let already_known: CausalContext<A> = self.live.dots().filter(|dot| known.contains(dot)).cloned().collect();
        Self { live, context: self.context.minus(&already_known) }
    }

    /// Returns whether this place has seen every dot of `context`.
    #[must_use]
    pub fn covers(&self, context: &CausalContext<A>) -> bool {
        self.context.covers(context)
    }

    /// Compares in the lattice order. O(runs + values of both).
    #[must_use]
    pub fn compare(&self, other: &Self) -> Causality {
        Causality::from_inclusions(self.within(other), other.within(self))
    }

    fn within(&self, other: &Self) -> bool {
        other.context.covers(&self.context)
            && other.live.dots().all(|dot| !self.context.contains(dot) || self.live.get(dot).is_some())
    }

    /// Removes the dots that the node clock covers from the context. See [`Stripped`].
    #[must_use]
    pub fn strip(self, clock: &NodeClock<A>) -> Stripped<A, V> {
        let residual = self.context.minus(clock.seen());
        Stripped::new(self.live, residual)
    }
}
