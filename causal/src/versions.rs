//! A DVV set that uses the dense form when possible, and the form with gaps otherwise.

use crate::{
    Actor, CausalContext, Causality, Dot, DoubleSpentDot, DvvSet, Lease, MintError, Minter, Siblings, VersionVector,
};

/// The siblings of one place, in the smaller of two representations.
///
/// It is a dense [`DvvSet`] while no actor's counters have a gap and each actor's live dots are its newest, and
/// [`Siblings`] otherwise. Both behave identically. The state alone determines the representation, so equal states
/// compare equal.
///
/// ```
/// use causal::{CausalContext, Minter, Versions};
/// let mut minter = Minter::once("r");
/// let mut here = Versions::new();
/// let first = here.update(&CausalContext::new(), &mut minter, "v1")?;
/// assert!(here.is_dense());
///
/// let mut there = Versions::new();                       // gets the second write, not the first
/// here.update(&CausalContext::new(), &mut minter, "v2")?;
/// there.sync(&here.delta_since(&[first].into_iter().collect()))?;
/// assert!(!there.is_dense());
/// there.sync(&here)?;                                    // the hole is filled
/// assert!(there.is_dense());
/// # Ok::<(), Box<dyn core::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Versions<A, V> {
    form: Form<A, V>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Form<A, V> {
    Dense(DvvSet<A, V>),
    /// Never a state that has a dense form.
    WithGaps(Siblings<A, V>),
}

impl<A, V> Default for Versions<A, V> {
    fn default() -> Self {
        Self { form: Form::Dense(DvvSet::default()) }
    }
}

impl<A: Actor, V: Clone> From<Siblings<A, V>> for Versions<A, V> {
    fn from(siblings: Siblings<A, V>) -> Self {
        let form = DvvSet::try_from(&siblings).map(Form::Dense);
        Self { form: form.unwrap_or(Form::WithGaps(siblings)) }
    }
}

impl<A: Actor, V> From<DvvSet<A, V>> for Versions<A, V> {
    fn from(set: DvvSet<A, V>) -> Self {
        Self { form: Form::Dense(set) }
    }
}

impl<A: Actor, V: Clone> Versions<A, V> {
    /// Creates an empty set.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns whether the set is in the dense form.
    #[must_use]
    pub fn is_dense(&self) -> bool {
        matches!(self.form, Form::Dense(_))
    }

    /// Converts to the representation that allows gaps.
    #[must_use]
    pub fn to_siblings(&self) -> Siblings<A, V> {
        match &self.form {
            Form::Dense(set) => set.to_siblings(),
            Form::WithGaps(siblings) => siblings.clone(),
        }
    }

    /// Iterates over the values by ascending dot.
    pub fn values(&self) -> impl Iterator<Item = &V> + '_ {
        let (dense, with_gaps) = match &self.form {
            Form::Dense(set) => (Some(set.ascending().map(|(_, value)| value)), None),
            Form::WithGaps(siblings) => (None, Some(siblings.values())),
        };
        dense.into_iter().flatten().chain(with_gaps.into_iter().flatten())
    }

    /// Returns the set of live dots.
    #[must_use]
    pub fn dots(&self) -> CausalContext<A> {
        match &self.form {
            Form::Dense(set) => set.dots().collect(),
            Form::WithGaps(siblings) => siblings.dots().cloned().collect(),
        }
    }

    /// Returns the number of live values.
    #[must_use]
    pub fn len(&self) -> usize {
        match &self.form {
            Form::Dense(set) => set.len(),
            Form::WithGaps(siblings) => siblings.len(),
        }
    }

    /// Returns whether no value is live.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns whether this place has seen every dot of `context`.
    #[must_use]
    pub fn covers(&self, context: &CausalContext<A>) -> bool {
        self.context().covers(context)
    }

    /// Returns the causal context (*join* in the papers).
    #[must_use]
    pub fn context(&self) -> CausalContext<A> {
        match &self.form {
            Form::Dense(set) => (&set.context()).into(),
            Form::WithGaps(siblings) => siblings.context().clone(),
        }
    }

    /// Merges another state of the same place and returns whether this one changed.
    ///
    /// # Errors
    /// [`DoubleSpentDot`] if one dot has two values; the set is unchanged.
    pub fn sync(&mut self, other: &Self) -> Result<bool, DoubleSpentDot<A>>
    where
        V: PartialEq,
    {
        if let (Form::Dense(ours), Form::Dense(theirs)) = (&mut self.form, &other.form) {
            return ours.sync(theirs);
        }
        let mut merged = self.to_siblings();
        let outcome = merged.sync(&other.to_siblings())?;
        *self = merged.into();
        Ok(outcome.changed())
    }

    /// Removes the values whose dots are in `seen`, and adds `seen` to the context.
    pub fn discard(&mut self, seen: &CausalContext<A>) {
        match (&mut self.form, VersionVector::try_from(seen)) {
            (Form::Dense(set), Ok(seen)) => set.discard(&seen),
            _ => {
                let mut siblings = self.to_siblings();
                siblings.discard(seen);
                *self = siblings.into();
            }
        }
    }

    /// Writes `value` for an author that has read `seen`, and returns the new dot. O(actors + values), because the
    /// representation is rebuilt.
    ///
    /// # Errors
    /// See [`Siblings::update`]; the set is unchanged.
    pub fn update<L: Lease<A>>(
        &mut self,
        seen: &CausalContext<A>,
        minter: &mut Minter<A, L>,
        value: V,
    ) -> Result<Dot<A>, MintError<A, L::Error>> {
        let mut siblings = self.to_siblings();
        let dot = siblings.update(seen, minter, value)?;
        *self = siblings.into();
        Ok(dot)
    }

    /// Returns the delta for a replica with context `known`. See [`Siblings::delta_since`].
    #[must_use]
    pub fn delta_since(&self, known: &CausalContext<A>) -> Self {
        self.to_siblings().delta_since(known).into()
    }

    /// Compares in the lattice order.
    #[must_use]
    pub fn compare(&self, other: &Self) -> Causality {
        match (&self.form, &other.form) {
            (Form::Dense(ours), Form::Dense(theirs)) => ours.compare(theirs),
            _ => self.to_siblings().compare(&other.to_siblings()),
        }
    }
}
