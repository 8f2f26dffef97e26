//! Maps whose values are replicated types, nested to any depth.
//!
//! A hash of the server has one cell for each field, whose concurrent values are its [siblings](crate::reading::siblings). The writes are in
//! `replica/src/partition/write/execute.rs`. Nested values are stored as a document.

pub(crate) mod keyed;
mod packed;
mod store;

use std::borrow::Borrow;
use std::ops::Deref;

#[cfg(feature = "hub")]
use crate::kernel::replay::{Dependent, Sides};
use crate::types::map::packed::Packed;
use crate::{DotMap, DotStore, Edit, Error};

/// An add-wins map in which a key exists only while its value has contents: an emptied text or a disabled flag is gone.
///
/// Most apps want [`Map`](crate::Map), which keeps a key until it is removed. Use `AwMap` where an empty value means
/// the same as a missing key, since it saves a dot per key, and for data that is already stored as one.
///
/// Removing a key resets what the removal has seen. Concurrent updates survive, with only their own effect.
///
/// ```
/// use crdt::prelude::*;
/// let [mut a, mut b] = [(); 2].map(|()| Durable::<AwMap<String, Counter>, _>::in_memory());
/// a.edit(|cart| cart.at("milk").add(2))?;
/// sync(&mut a, &mut b)?;
/// b.edit(|cart| cart.remove("milk"))?;
/// a.edit(|cart| cart.at("milk").add(1))?; // the removal has not seen this
/// sync(&mut a, &mut b)?;
/// assert_eq!(b.get("milk").map(Counter::value), Some(1));
///
/// b.edit(|cart| cart.at("milk").clear())?;
/// assert!(b.is_empty()); // the key goes with its contents
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// A removed counter, sequence or text leaves its key and a few bytes, which concurrent updates need, until it is
/// [compacted](crate::Replica::compact).
///
/// # Edits
///
/// | Method | Effect |
/// |---|---|
/// | `at(key)` | descends into the value; the key exists once the value has contents |
/// | `remove(key)` | removes a key, with everything seen under it; O(log n + what is removed) |
/// | `contains(key)` | returns whether the key exists, including this edit's changes |
/// | `get(key)` | returns a copy of that one value, or `None` |
#[derive(Clone, Debug)]
pub struct AwMap<K, S> {
    entries: DotMap<K, S>,
    /// In a state: the entries that hold only bookkeeping.
    packed: Option<Box<Packed<K, S>>>,
    /// In an edit's delta: the packed entry that the edit is in.
    unpacked: Option<Box<S>>,
}

impl<K, S> Default for AwMap<K, S> {
    fn default() -> Self {
        Self::of(DotMap::default())
    }
}

impl<K: PartialEq, S: PartialEq> PartialEq for AwMap<K, S> {
    fn eq(&self, other: &Self) -> bool {
        self.all().eq(other.all())
    }
}

impl<K: Eq, S: Eq> Eq for AwMap<K, S> {}

impl<K, S> AwMap<K, S> {
    fn of(entries: DotMap<K, S>) -> Self {
        Self { entries, packed: None, unpacked: None }
    }

    fn packed(&self) -> Option<&Packed<K, S>> {
        if packed::IS_ENABLED { self.packed.as_deref() } else { None }
    }

    /// Returns the entries that are not packed: in a delta, all that it touches.
    pub(crate) fn entries(&self) -> &DotMap<K, S> {
        &self.entries
    }

    /// Returns the dots of the packed entries.
    #[cfg(feature = "json")]
    pub(crate) fn packed_dots(&self) -> causal::CausalContext<S::Actor>
    where
        S: DotStore,
    {
        let mut dots = causal::CausalContext::new();
        self.packed().into_iter().flat_map(|it| it.iter()).for_each(|(_, store)| dots.union(&store.dots()));
        dots
    }

    /// In a delta: keeps only the entries with these keys.
    pub(crate) fn retain(&mut self, keep: impl Fn(&K) -> bool)
    where
        K: Ord + Clone,
        S: DotStore,
    {
        self.entries.retain(|key, _| keep(key));
    }

    /// Returns all entries, packed or not, by ascending key.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&K, Held<'_, S>)> {
        let mut plain = self.entries.pairs().map(|(key, store)| (key, Held::Plain(store))).peekable();
        let mut packed =
            self.packed().into_iter().flat_map(|it| it.iter()).map(|(key, it)| (key, Held::Unpacked(it))).peekable();
        std::iter::from_fn(move || match (plain.peek(), packed.peek(), self.packed()) {
            (Some((one, _)), Some((other, _)), Some(all)) if (all.order)(one, other).is_lt() => plain.next(),
            _ => packed.next().or_else(|| plain.next()),
        })
    }
}

/// The store of an entry.
pub(crate) enum Held<'m, S> {
    Plain(&'m S),
    Unpacked(S),
}

impl<S> Deref for Held<'_, S> {
    type Target = S;

    fn deref(&self) -> &S {
        match self {
            Held::Plain(store) => store,
            Held::Unpacked(store) => store,
        }
    }
}

impl<S: PartialEq> PartialEq for Held<'_, S> {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

#[cfg(feature = "hub")]
impl<K: Ord + Clone, S: DotStore> AwMap<K, S> {
    /// Estimates the bytes that its entries take on the heap, without what their keys and values take there.
    #[cfg(any(unix, windows))]
    pub(crate) fn heap_bytes(&self) -> usize {
        /// The record of a packed entry, and its share of the templates.
        const PACKED_BYTES: usize = 32;
        let packed = self.packed().map_or(0, |packed| packed.keys().count());
        self.entries.len() * size_of::<(K, S)>() * 5 / 4 + packed * (size_of::<K>() + PACKED_BYTES)
    }

    /// Returns whether `holds` is true of each entry of a delta and this map's entry under its key.
    pub(crate) fn all_with(&self, delta: &Self, holds: impl Fn(&S, &S) -> bool) -> bool {
        let nothing = S::default();
        delta.all().all(|(key, theirs)| holds(self.find(key).as_deref().unwrap_or(&nothing), &theirs))
    }

    /// Returns the edit with what `replayed` makes of each entry that the withdrawn edits have touched too.
    pub(crate) fn replayed(
        [edit, withdrawn, now]: Sides<'_, Self>,
        mut replayed: impl FnMut(Sides<'_, S>) -> Result<S, Dependent>,
    ) -> Result<Self, Dependent> {
        let nothing = S::default();
        let mut result = edit.clone();
        for (key, entry) in edit.entries.iter() {
            if let Some(withdrawn) = withdrawn.find(key) {
                let now = now.find(key);
                let entry = replayed([entry, &withdrawn, now.as_deref().unwrap_or(&nothing)])?;
                // The key of a removal that has nothing left to remove is itself a part of a withdrawn edit.
                if now.is_none() && entry.is_bottom() {
                    result.entries.update(key, |_| false);
                } else {
                    *result.entries.touch(key.clone()) = entry;
                }
            }
        }
        Ok(result)
    }

    /// Returns the entries of a delta.
    pub(crate) fn touched_mut(&mut self) -> &mut DotMap<K, S> {
        &mut self.entries
    }

    /// Returns the delta that has, under the new name of each key, what `rebased` makes of its entries here and in `theirs`.
    pub(crate) fn rebased(&self, theirs: &Self, name: impl Fn(&K) -> K, rebased: impl Fn(&S, &S) -> S) -> Self {
        let nothing = S::default();
        let entries = self.all().map(|(key, ours)| {
            let key = name(key);
            let store = rebased(&ours, theirs.find(&key).as_deref().unwrap_or(&nothing));
            (key, store)
        });
        Self::of(entries.filter(|(_, store)| !store.is_bottom()).collect())
    }
}

impl<K: Ord + Clone, S: DotStore> AwMap<K, S> {
    /// Builds a map from entries with ascending keys.
    #[cfg(feature = "json")]
    pub(crate) fn ascending(entries: impl Iterator<Item = (K, S)>) -> Self {
        Self::of(entries.collect())
    }

    /// Returns the value under a key, if it has visible contents. O(log n).
    #[must_use]
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&S>
    where
        K: Borrow<Q>,
    {
        self.entries.get(key).filter(|store| store.shows())
    }

    /// Returns the keys that have visible contents, ascending, with their values.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &S)> + '_ {
        self.entries.iter().filter(|(_, store)| store.shows())
    }

    /// Visits the store of every entry, with visible contents or not.
    #[cfg(feature = "json")]
    pub(crate) fn each_value(&self, mut visit: impl FnMut(&S)) {
        self.all().for_each(|(_, store)| visit(&store));
    }

    /// Returns the number of keys. O(n).
    #[must_use]
    pub fn len(&self) -> usize {
        self.iter().count()
    }

    /// Returns whether it is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }
}

impl<'e, K: Ord + Clone, S: DotStore> Edit<'e, AwMap<K, S>> {
    /// Descends into the value under a key. The key exists once its value has visible contents.
    pub fn at(&mut self, key: impl Into<K>) -> Edit<'_, S> {
        self.reborrow().into_at(key.into())
    }

    /// Like [`Self::at`], but consumes the handle and keeps its lifetime.
    pub(crate) fn into_at(self, key: K) -> Edit<'e, S> {
        let AwMap { entries, unpacked, .. } = self.delta;
        let plain = self.base.and_then(|map| map.entries.get(&key));
        *unpacked = match plain {
            Some(_) => None,
            None => self.base.and_then(|map| map.packed()?.get(&key)).map(Box::new),
        };
        Edit {
            base: plain.or(unpacked.as_deref()),
            delta: entries.touch(key),
            session: self.session,
            depth: self.depth,
        }
    }

    /// Removes a key, with everything seen under it. O(log n + what is removed).
    ///
    /// # Errors
    /// [`Error::Lease`] or [`Error::Exhausted`] if a dot is needed (a counter records its reset) and none can be
    /// minted.
    pub fn remove(&mut self, key: impl Into<K>) -> Result<(), Error<S::Actor>> {
        self.at(key).clear()
    }

    /// Returns whether a key has visible contents, including this edit's changes. O(log n + their size).
    pub fn contains(&mut self, key: impl Into<K>) -> bool {
        self.get(key).is_some()
    }

    /// Returns a copy of the value under a key, including this edit's changes. O(log n + its size).
    pub fn get(&mut self, key: impl Into<K>) -> Option<S> {
        Some(self.at(key).current()).filter(S::shows)
    }
}
