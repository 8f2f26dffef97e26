//! [`Map`], whose keys stay until they are removed.

use std::borrow::Borrow;
use std::fmt::{self, Debug};

use crate::bytes::change::{ChangeKind, Changes};
use crate::types::tolerant::Tolerant;
use crate::{AwMap, DotSet, DotStore, Edit, Error, KeyBytes, StoreBytes, dot_store, store_bytes};

/// A map whose values are replicated types. A key exists from its first use until it is removed, even if its value is
/// empty.
///
/// Removing a key resets what the removal has seen. A concurrent edit that adds anything survives with only its own
/// effect, and keeps the key.
///
/// ```
/// use crdt::prelude::*;
/// let [mut a, mut b] = [(); 2].map(|()| Durable::<Map<String, Text>, _>::in_memory());
/// a.edit(|notes| notes.at("shopping").push("milk"))?;
/// sync(&mut a, &mut b)?;
/// b.edit(|notes| notes.remove("shopping"))?;
/// a.edit(|notes| notes.at("shopping").push("eggs"))?; // the removal has not seen this
/// sync(&mut a, &mut b)?;
/// assert_eq!(b.get("shopping").map(Text::to_string).as_deref(), Some("eggs"));
///
/// b.edit(|notes| notes.at("shopping").remove(0..4))?;
/// assert!(b.get("shopping").is_some_and(Text::is_empty)); // the key stays
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Edits
///
/// | Method | Effect |
/// |---|---|
/// | `at(key)` | descends into the value, and creates the key with an empty value if it is missing |
/// | `remove(key)` | removes a key, with everything seen under it; O(log n + what is removed) |
/// | `contains(key)` | returns whether the key exists, including this edit's changes |
/// | `get(key)` | returns a copy of that one value, or `None` |
#[derive(Clone, PartialEq)]
pub struct Map<K, S: DotStore> {
    members: Members<K, S>,
}

type Members<K, S> = Tolerant<AwMap<K, Member<S>>, Member<S>>;

#[derive(Clone, PartialEq)]
struct Member<S: DotStore> {
    /// The dots of the edits that found the key missing.
    creations: DotSet<S::Actor>,
    value: S,
}

impl<K, S: DotStore> Default for Map<K, S> {
    fn default() -> Self {
        Self { members: Members::default() }
    }
}

impl<K: Ord + Clone + Debug, S: DotStore + Debug> Debug for Map<K, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<S: DotStore> Default for Member<S> {
    fn default() -> Self {
        Self { creations: DotSet::default(), value: S::default() }
    }
}

dot_store!(Map<K, S: DotStore> by S::Actor, where [K: Ord + Clone] { members: Members<K, S> });
store_bytes!(Map<K: KeyBytes, S: StoreBytes> by S::Actor, "map" { members: Members<K, S> });
dot_store!(Member<S: DotStore> by S::Actor { creations: DotSet<S::Actor>, value: S });

impl<S: StoreBytes> StoreBytes for Member<S> {
    crate::__bytes_by_field!(plain "member" creations: DotSet<S::Actor>, value: S);
    crate::__bytes_by_field!(tagged creations value);
    crate::__bytes_by_field!(defaults creations value);

    fn each_change(&self, effect: [&Self; 2], to: &mut Changes) {
        match effect[0].creations.is_empty() {
            true => self.value.each_change(effect.map(|it| &it.value), to),
            false => to.push(ChangeKind::Value),
        }
    }

    fn carry(&self, to: &mut Changes) {
        self.value.carry(to);
    }
}

impl<K: Ord + Clone, S: DotStore> Map<K, S> {
    /// Returns the value under a key. O(log n).
    #[must_use]
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&S>
    where
        K: Borrow<Q>,
    {
        self.members.get(key).map(|member| &member.value)
    }

    /// Returns the keys, ascending, with their values.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &S)> + '_ {
        self.members.iter().map(|(key, member)| (key, &member.value))
    }

    /// Returns the number of keys. O(n).
    #[must_use]
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Returns whether it is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Returns whether a key would exist without the contents of its value.
    #[cfg(feature = "laws")]
    pub(crate) fn is_created(&self, key: &K) -> bool {
        self.members.get(key).is_some_and(|member| !member.creations.is_empty())
    }
}

impl<K: Ord + Clone, S: DotStore> Edit<'_, Map<K, S>> {
    /// Descends into the value under a key, and creates the key with an empty value if it is missing. If no dot can be
    /// minted for that, the whole edit fails.
    pub fn at(&mut self, key: impl Into<K>) -> Edit<'_, S> {
        let mut member = self.members().into_at(key.into());
        let mut creations = member.field(|it| &it.creations, |it| &mut it.creations);
        if creations.live().next().is_none() {
            let _ = creations.or_fail_all(|it| it.mint(|_| ()));
        }
        member.into_field(|it| &it.value, |it| &mut it.value)
    }

    /// Removes a key, with everything seen under it. O(log n + what is removed).
    ///
    /// # Errors
    /// Those of [`AwMap`]'s `remove`.
    pub fn remove(&mut self, key: impl Into<K>) -> Result<(), Error<S::Actor>> {
        self.members().remove(key)
    }

    /// Returns whether a key exists, including this edit's changes. It does not create the key.
    pub fn contains(&mut self, key: impl Into<K>) -> bool {
        let mut member = self.members().into_at(key.into());
        let is_created = member.field(|it| &it.creations, |it| &mut it.creations).live().next().is_some();
        is_created || member.current().shows()
    }

    /// Returns a copy of the value under a key, including this edit's changes. O(log n + its size).
    pub fn get(&mut self, key: impl Into<K>) -> Option<S> {
        self.members().get(key).map(|member| member.value)
    }

    fn members(&mut self) -> Edit<'_, AwMap<K, Member<S>>> {
        self.field(|map| &map.members.known, |map| &mut map.members.known)
    }
}
