//! Sets: add-wins, remove-wins and last-writer-wins.
//!
//! A set of the server has one cell for each member, which exists while it [has a live entry](crate::reading::is_present). Adds win there
//! too. The writes are in `replica/src/partition/write/execute.rs`.

use std::borrow::Borrow;

use causal::{Actor, ActorBytes, DotFun};

use crate::types::register::{Stamped, last};
use crate::types::tolerant::Tolerant;
use crate::{DotMap, DotSet, Edit, Error, KeyBytes, dot_store, store_bytes};

type Elements<T, S> = Tolerant<DotMap<T, S>, S>;

/// An add-wins set. It contains an element while there is an add of it that no visible removal has seen.
///
/// ```
/// use crdt::prelude::*;
/// let [mut a, mut b] = [(); 2].map(|()| Durable::<AwSet<String>, _>::in_memory());
/// a.edit(|set| set.add("x"))?;
/// sync(&mut a, &mut b)?;
/// b.edit(|set| set.remove("x"))?;
/// a.edit(|set| set.add("x"))?; // the removal has not seen this
/// sync(&mut a, &mut b)?;
/// assert!(a.contains("x") && b.contains("x"));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Edits
///
/// | Method | Effect |
/// |---|---|
/// | `add(element)` | adds an element; O(log n) |
/// | `remove(element)` | removes an element, unless it is added concurrently; O(log n) |
/// | `contains(element)` | returns whether the set has the element, including this edit's changes |
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AwSet<A, T> {
    adds: Elements<T, DotSet<A>>,
}

impl<A, T> Default for AwSet<A, T> {
    fn default() -> Self {
        Self { adds: Elements::default() }
    }
}

dot_store!(AwSet<A: Actor, T> by A, where [T: Ord + Clone] { adds: Elements<T, DotSet<A>> });
store_bytes!(AwSet<A: ActorBytes, T> by A, "aw-set", where [T: KeyBytes] { adds: Elements<T, DotSet<A>> });

impl<A: Actor, T: Ord + Clone> AwSet<A, T> {
    /// Returns the elements, ascending.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &T> + DoubleEndedIterator + '_ {
        self.adds.iter().map(|(element, _)| element)
    }

    /// Returns whether the set contains the element. O(log n).
    #[must_use]
    pub fn contains<Q: Ord + ?Sized>(&self, element: &Q) -> bool
    where
        T: Borrow<Q>,
    {
        self.adds.get(element).is_some()
    }

    /// Returns the number of elements.
    #[must_use]
    pub fn len(&self) -> usize {
        self.adds.len()
    }

    /// Returns whether it is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.adds.is_empty()
    }
}

impl<A: Actor, T: Ord + Clone> Edit<'_, AwSet<A, T>> {
    /// Adds an element. O(log n), and the delta is O(1).
    ///
    /// # Errors
    /// [`Error::Lease`] or [`Error::Exhausted`] if no dot can be minted.
    pub fn add(&mut self, element: impl Into<T>) -> Result<(), Error<A>> {
        self.field(|set| &set.adds.known, |set| &mut set.adds.known).at(element.into()).replace(()).map(drop)
    }

    /// Removes an element. O(log n).
    ///
    /// # Errors
    /// None at present: the operation needs no dot.
    pub fn remove(&mut self, element: impl Into<T>) -> Result<(), Error<A>> {
        self.field(|set| &set.adds.known, |set| &mut set.adds.known).at(element.into()).clear()
    }

    /// Returns whether the set contains an element, including this edit's changes. O(log n).
    pub fn contains(&mut self, element: impl Into<T>) -> bool {
        self.field(|set| &set.adds.known, |set| &mut set.adds.known).at(element.into()).live().next().is_some()
    }
}

/// A remove-wins set. It contains an element if it was added and every removal of it has been seen by a visible add. A
/// removal leaves a dot behind until an add has seen it.
///
/// ```
/// use crdt::prelude::*;
/// let [mut a, mut b] = [(); 2].map(|()| Durable::<RwSet<String>, _>::in_memory());
/// b.edit(|set| set.remove("x"))?;
/// a.edit(|set| set.add("x"))?; // has not seen the removal
/// sync(&mut a, &mut b)?;
/// assert!(!a.contains("x") && !b.contains("x"));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Edits
///
/// | Method | Effect |
/// |---|---|
/// | `add(element)` | adds an element; O(log n) |
/// | `remove(element)` | removes an element, and wins over concurrent adds; O(log n) |
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RwSet<A, T> {
    /// Adds (true) and removals (false) that no later operation has seen.
    said: Elements<T, DotFun<A, bool>>,
}

impl<A, T> Default for RwSet<A, T> {
    fn default() -> Self {
        Self { said: Elements::default() }
    }
}

dot_store!(RwSet<A: Actor, T> by A, where [T: Ord + Clone] { said: Elements<T, DotFun<A, bool>> });
store_bytes!(RwSet<A: ActorBytes, T> by A, "rw-set", where [T: KeyBytes] {
    said: Elements<T, DotFun<A, bool>>
});

fn stays<A: Actor>(said: &DotFun<A, bool>) -> bool {
    said.iter().all(|(_, added)| *added)
}

impl<A: Actor, T: Ord + Clone> RwSet<A, T> {
    /// Returns the elements, ascending.
    pub fn iter(&self) -> impl Iterator<Item = &T> + '_ {
        self.said.iter().filter(|(_, said)| stays(said)).map(|(element, _)| element)
    }

    /// Returns whether the set contains the element. O(log n).
    #[must_use]
    pub fn contains<Q: Ord + ?Sized>(&self, element: &Q) -> bool
    where
        T: Borrow<Q>,
    {
        self.said.get(element).is_some_and(stays)
    }
}

impl<A: Actor, T: Ord + Clone> Edit<'_, RwSet<A, T>> {
    /// Adds an element. O(log n), and the delta is O(1).
    ///
    /// # Errors
    /// [`Error::Lease`] or [`Error::Exhausted`] if no dot can be minted.
    pub fn add(&mut self, element: impl Into<T>) -> Result<(), Error<A>> {
        self.field(|set| &set.said.known, |set| &mut set.said.known).at(element.into()).replace(true).map(drop)
    }

    /// Removes an element. This also wins over a concurrent add that this replica has not received. O(log n).
    ///
    /// # Errors
    /// As [`Self::add`].
    pub fn remove(&mut self, element: impl Into<T>) -> Result<(), Error<A>> {
        self.field(|set| &set.said.known, |set| &mut set.said.known).at(element.into()).replace(false).map(drop)
    }
}

/// A last-writer-wins set. The last add or removal of an element decides: by causality, then hybrid clock, then actor.
/// A removal leaves a dot behind.
///
/// ```
/// use crdt::prelude::*;
/// let [mut a, mut b] = [(); 2].map(|()| Durable::<LwwSet<String>, _>::in_memory());
/// a.edit(|set| set.add("x"))?;
/// b.edit(|set| set.remove("x"))?;
/// sync(&mut a, &mut b)?;
/// assert_eq!(a.contains("x"), b.contains("x")); // the later of the two decides
/// a.edit(|set| set.add("x"))?; // has seen both
/// sync(&mut a, &mut b)?;
/// assert!(b.contains("x"));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Edits
///
/// | Method | Effect |
/// |---|---|
/// | `add(element)` | adds an element; O(log n) |
/// | `remove(element)` | removes an element; O(log n) |
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LwwSet<A, T> {
    said: Elements<T, DotFun<A, Stamped<bool>>>,
}

impl<A, T> Default for LwwSet<A, T> {
    fn default() -> Self {
        Self { said: Elements::default() }
    }
}

dot_store!(LwwSet<A: Actor, T> by A, where [T: Ord + Clone] { said: Elements<T, DotFun<A, Stamped<bool>>> });
store_bytes!(LwwSet<A: ActorBytes, T> by A, "lww-set", where [T: KeyBytes] {
    said: Elements<T, DotFun<A, Stamped<bool>>>
});

impl<A: Actor, T: Ord + Clone> LwwSet<A, T> {
    /// Returns the elements, ascending.
    pub fn iter(&self) -> impl Iterator<Item = &T> + '_ {
        let added = |said: &DotFun<A, Stamped<bool>>| last(said).is_some_and(|stamped| stamped.value);
        self.said.iter().filter(move |(_, said)| added(said)).map(|(element, _)| element)
    }

    /// Returns whether the set contains the element. O(log n).
    #[must_use]
    pub fn contains<Q: Ord + ?Sized>(&self, element: &Q) -> bool
    where
        T: Borrow<Q>,
    {
        self.said.get(element).and_then(last).is_some_and(|stamped| stamped.value)
    }
}

impl<A: Actor, T: Ord + Clone> Edit<'_, LwwSet<A, T>> {
    /// Adds an element. O(log n), and the delta is O(1).
    ///
    /// # Errors
    /// [`Error::Lease`] or [`Error::Exhausted`] if no dot can be minted.
    pub fn add(&mut self, element: impl Into<T>) -> Result<(), Error<A>> {
        self.say(element.into(), true)
    }

    /// Removes an element. O(log n), and the delta is O(1).
    ///
    /// # Errors
    /// As [`Self::add`].
    pub fn remove(&mut self, element: impl Into<T>) -> Result<(), Error<A>> {
        self.say(element.into(), false)
    }

    fn say(&mut self, element: T, value: bool) -> Result<(), Error<A>> {
        let stamped = Stamped { at: self.now(), value };
        self.field(|set| &set.said.known, |set| &mut set.said.known).at(element).replace(stamped).map(drop)
    }
}
