//! The trait of grow-only types, which merge by their least upper bound.

/// A state that only grows. `join` is commutative, associative and idempotent, and `x.is_within(y)` says that joining
/// `x` to `y` changes nothing.
pub trait Lattice: Clone + Default + PartialEq {
    /// Becomes the least state that has everything of both.
    fn join(&mut self, other: &Self);

    /// Has `other` everything this state has?
    #[must_use]
    fn is_within(&self, other: &Self) -> bool;

    /// States that together are this one, none of which can be left out or taken apart further. (Enes et al. 2019,
    /// section 3: the irredundant join decomposition.)
    #[must_use]
    fn parts(&self) -> Vec<Self>;

    /// The least state that brings `known` as far as this one: the join of the parts it lacks. (Section 4 there.)
    #[must_use]
    fn diff(&self, known: &Self) -> Self {
        let mut news = Self::default();
        self.parts().iter().filter(|part| !part.is_within(known)).for_each(|part| news.join(part));
        news
    }
}

/// A lattice in which each actor writes entries of its own.
pub trait Entries<A>: Lattice {
    /// How far this state knows `actor` to have come: grows with everything the actor writes.
    fn written_by(&self, actor: &A) -> u64;
}
