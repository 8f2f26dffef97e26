//! The trait of grow-only types, which merge by their least upper bound.

/// A grow-only state that merges by least upper bound. `join` is commutative, associative and idempotent, and
/// `x.is_within(y)` means that joining `x` into `y` changes nothing.
pub trait Lattice: Clone + Default + PartialEq {
    /// Sets `self` to the least upper bound of both states.
    fn join(&mut self, other: &Self);

    /// Returns whether `other` includes everything in this state.
    #[must_use]
    fn is_within(&self, other: &Self) -> bool;

    /// Splits the state into irreducible parts whose join is this state, none of them redundant. (Enes et al. 2019,
    /// section 3: the irredundant join decomposition.)
    #[must_use]
    fn parts(&self) -> Vec<Self>;

    /// Returns the join of the parts that `known` lacks, which is the smallest delta that brings it up to date. (Enes
    /// et al. 2019, section 4.)
    #[must_use]
    fn diff(&self, known: &Self) -> Self {
        let mut news = Self::default();
        self.parts().iter().filter(|part| !part.is_within(known)).for_each(|part| news.join(part));
        news
    }
}

/// A lattice in which each actor writes its own entries.
pub trait Entries<A>: Lattice {
    /// Returns a measure of `actor`'s writes in this state. It grows with each write of the actor.
    fn written_by(&self, actor: &A) -> u64;
}
