//! Boolean flags: enable-wins and disable-wins.

use causal::{Actor, ActorBytes, ActorId, DotFun};

use crate::{DotSet, Edit, Error};
use crate::{dot_store, store_bytes};

/// An enable-wins flag. It is on while there is an enable that no visible disable has seen.
///
/// ```
/// use crdt::prelude::*;
/// let [mut a, mut b] = [(); 2].map(|()| Durable::<EwFlag, _>::in_memory());
/// a.edit(|flag| flag.enable())?;
/// sync(&mut a, &mut b)?;
/// b.edit(|flag| flag.disable())?;
/// a.edit(|flag| flag.enable())?; // the disable has not seen this
/// sync(&mut a, &mut b)?;
/// assert!(a.is_enabled() && b.is_enabled());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Edits
///
/// | Method | Effect |
/// |---|---|
/// | `enable()` | turns the flag on |
/// | `disable()` | turns the flag off |
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EwFlag<A = ActorId> {
    live: DotSet<A>,
}

impl<A> Default for EwFlag<A> {
    fn default() -> Self {
        Self { live: DotSet::default() }
    }
}

dot_store!(EwFlag<A: Actor> by A { live: DotSet<A> });
store_bytes!(EwFlag<A: ActorBytes> by A, "ew-flag" { live: DotSet<A> });

impl<A: Actor> EwFlag<A> {
    /// Returns whether the flag is on.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        !self.live.is_empty()
    }
}

impl<A: Actor> Edit<'_, EwFlag<A>> {
    /// Turns the flag on.
    ///
    /// # Errors
    /// [`Error::Lease`] or [`Error::Exhausted`] if no dot can be minted.
    pub fn enable(&mut self) -> Result<(), Error<A>> {
        self.field(|flag| &flag.live, |flag| &mut flag.live).replace(()).map(drop)
    }

    /// Turns the flag off.
    ///
    /// # Errors
    /// None at present: the operation needs no dot.
    pub fn disable(&mut self) -> Result<(), Error<A>> {
        self.clear()
    }
}

/// A disable-wins flag, initially off. It is on if it was enabled and every disable has been seen by a visible enable.
///
/// ```
/// use crdt::prelude::*;
/// let [mut a, mut b] = [(); 2].map(|()| Durable::<DwFlag, _>::in_memory());
/// b.edit(|flag| flag.disable())?;
/// a.edit(|flag| flag.enable())?; // has not seen the disable
/// sync(&mut a, &mut b)?;
/// assert!(!a.is_enabled() && !b.is_enabled());
/// a.edit(|flag| flag.enable())?; // has seen it
/// sync(&mut a, &mut b)?;
/// assert!(a.is_enabled() && b.is_enabled());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Edits
///
/// | Method | Effect |
/// |---|---|
/// | `enable()` | turns the flag on |
/// | `disable()` | turns the flag off |
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DwFlag<A = ActorId> {
    live: DotFun<A, bool>,
}

impl<A> Default for DwFlag<A> {
    fn default() -> Self {
        Self { live: DotFun::default() }
    }
}

dot_store!(DwFlag<A: Actor> by A { live: DotFun<A, bool> });
store_bytes!(DwFlag<A: ActorBytes> by A, "dw-flag" { live: DotFun<A, bool> });

impl<A: Actor> DwFlag<A> {
    /// Returns whether the flag is on.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        !self.live.is_empty() && self.live.iter().all(|(_, enabled)| *enabled)
    }
}

impl<A: Actor> Edit<'_, DwFlag<A>> {
    /// Turns the flag on.
    ///
    /// # Errors
    /// [`Error::Lease`] or [`Error::Exhausted`] if no dot can be minted.
    pub fn enable(&mut self) -> Result<(), Error<A>> {
        self.field(|flag| &flag.live, |flag| &mut flag.live).replace(true).map(drop)
    }

    /// Turns the flag off.
    ///
    /// # Errors
    /// As [`Self::enable`].
    pub fn disable(&mut self) -> Result<(), Error<A>> {
        self.field(|flag| &flag.live, |flag| &mut flag.live).replace(false).map(drop)
    }
}
