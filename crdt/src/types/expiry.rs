//! Values with an expiry time.

use causal::DotFun;

use crate::types::register::Held;
use crate::{DotStore, Edit, Error, StoreBytes, store_bytes};

/// The expiry time of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Deadline {
    /// Expires at this time, in milliseconds since 1970.
    At(u64),
    /// Never expires. Wins over every concurrent expiry time.
    Never,
}

/// A value of any type with an expiry time.
///
/// Among concurrent expiry times the latest wins, and [`Deadline::Never`] wins over all. Setting an expiry time
/// replaces those it has seen, even later ones.
///
/// ```
/// use crdt::data::{Deadline, Expiring};
/// use crdt::prelude::*;
/// let [mut a, mut b] = [(); 2].map(|()| Durable::<Expiring<LwwRegister<u8>>, _>::in_memory());
/// a.edit(|it| {
///     it.value().write(7)?;
///     it.expire(Deadline::At(1_000))
/// })?;
/// sync(&mut a, &mut b)?;
/// a.edit(|it| it.expire(Deadline::At(500)))?;
/// b.edit(|it| it.expire(Deadline::At(2_000)))?;
/// sync(&mut a, &mut b)?;
/// assert!(a.get(1_999).is_some() && a.get(2_000).is_none());
/// a.edit(|it| it.remove_if_expired(2_000))?;
/// assert!(a.get(0).is_none());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// An ordinary edit removes an expired value. A value written concurrently with that removal survives without an expiry
/// time, so set one with each write.
///
/// # Edits
///
/// | Method | Effect |
/// |---|---|
/// | `value()` | descends into the value, and leaves its expiry time unchanged |
/// | `expire(deadline)` | sets the expiry time, which may be earlier or later than the current one |
/// | `remove_if_expired(now_ms)` | removes the value and its expiry time if it has expired |
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiring<S: DotStore> {
    value: S,
    deadlines: DotFun<S::Actor, Held<Deadline>>,
}

impl<S: DotStore> Default for Expiring<S> {
    fn default() -> Self {
        Self { value: S::default(), deadlines: DotFun::default() }
    }
}

impl<S: DotStore> DotStore for Expiring<S> {
    type Actor = S::Actor;

    const HAS_PAYLOADS: bool = true;
    const IS_RECORD: bool = S::IS_RECORD;

    crate::__by_field!(
        { value deadlines }
        agrees join join_delta group visitors shows clear copies renamed repairs removed_by revert
    );
}

store_bytes!(Expiring<S: StoreBytes> by S::Actor, "expiring" {
    value: S, deadlines: DotFun<S::Actor, Held<Deadline>>
});

fn longest(deadlines: impl Iterator<Item = Deadline>) -> Deadline {
    deadlines.max().unwrap_or(Deadline::Never)
}

impl<S: DotStore> Expiring<S> {
    /// Returns the expiry time.
    #[must_use]
    pub fn deadline(&self) -> Deadline {
        longest(self.deadlines.iter().map(|(_, held)| held.0))
    }

    /// Returns the value, unless it is empty or has expired at `now_ms` (milliseconds since 1970).
    #[must_use]
    pub fn get(&self, now_ms: u64) -> Option<&S> {
        Some(&self.value).filter(|value| value.shows() && Deadline::At(now_ms) < self.deadline())
    }
}

impl<S: DotStore> Edit<'_, Expiring<S>> {
    /// Descends into the value. Its expiry time is unchanged.
    pub fn value(&mut self) -> Edit<'_, S> {
        self.field(|it| &it.value, |it| &mut it.value)
    }

    /// Sets the expiry time, which may be earlier or later than the current one.
    ///
    /// # Errors
    /// [`Error::Lease`] or [`Error::Exhausted`] if no dot can be minted.
    pub fn expire(&mut self, deadline: Deadline) -> Result<(), Error<S::Actor>> {
        self.field(|it| &it.deadlines, |it| &mut it.deadlines).replace(Held(deadline)).map(drop)
    }

    /// Removes the value and its expiry time if it has expired at `now_ms`. Concurrent writes survive.
    ///
    /// # Errors
    /// Those of [`Edit::clear`].
    pub fn remove_if_expired(&mut self, now_ms: u64) -> Result<(), Error<S::Actor>> {
        let deadlines = self.field(|it| &it.deadlines, |it| &mut it.deadlines);
        let deadline = longest(deadlines.live().map(|(_, held)| held.0));
        if deadline <= Deadline::At(now_ms) { self.clear() } else { Ok(()) }
    }
}
