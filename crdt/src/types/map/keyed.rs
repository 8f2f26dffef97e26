//! [`Map`], whose keys stay until they are removed.
//!
//! A removal takes the dots that have created a key, and all that it has seen of the value. So a value without a creation holds
//! only edits that a removal had not seen. If it is a record, it does not show, and is a conflict. That is a rule for reading
//! alone: releases up to 0.6.0, which show such a value, store and merge the same.

use std::borrow::Borrow;
use std::fmt::{self, Debug};

use crate::bytes::change::{ChangeKind, Changes};
use crate::bytes::defaults::Defaults;
use crate::bytes::units::Units;
use crate::kernel::undo::Renames;
use crate::types::list::conflicts::has_edit;
use crate::types::tolerant::Tolerant;
use crate::{AwMap, DotSet, DotStore, Edit, Error, KeyBytes, StoreBytes, dot_store};

/// A map whose values are replicated types. A key exists from its first use until it is removed, even if its value is
/// empty.
///
/// Removing a key resets what the removal has seen. What becomes of a concurrent edit depends on the type of the values:
///
/// - A *record* is a [derived](crate::Crdt) struct, also in a `Boxed` or an `Expiring`. It stays removed, and the edit is a
///   [conflict](Self::conflicts).
/// - In any other type, an edit that adds anything survives with only its own effect, and keeps the key.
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
/// | `restore(key)` | brings back a removed record that is a conflict, with the edits that it holds |
/// | `dismiss(key)` | drops the edits of such a record |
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

impl<K: KeyBytes, S: StoreBytes> StoreBytes for Map<K, S> {
    crate::__bytes_by_field!(plain "map" members: Members<K, S>);
    crate::__bytes_by_field!(tagged members);
    crate::__bytes_by_field!(defaults members);

    fn each_change(&self, effect: [&Self; 2], to: &mut Changes) {
        // A conflict alone can make the map appear in its container.
        if S::IS_RECORD && !effect[0].is_bottom() && self.is_empty() && self.shows() {
            return to.push(ChangeKind::Value);
        }
        self.members.each_change(effect.map(|it| &it.members), to);
    }
}

impl<S: DotStore> Member<S> {
    /// Returns whether it is a record that was removed, or whose creation has not arrived yet.
    fn is_hidden(&self) -> bool {
        S::IS_RECORD && self.creations.is_empty()
    }

    fn is_conflict(&self) -> bool {
        self.is_hidden() && has_edit(&self.value)
    }
}

impl<S: DotStore> DotStore for Member<S> {
    type Actor = S::Actor;

    const HAS_PAYLOADS: bool = S::HAS_PAYLOADS;

    // A hidden record counts for `shows`, so that the container of the map keeps the place under which it can be read.
    crate::__by_field!(
        { creations value }
        agrees join join_delta group visitors shows clear copies renamed repairs removed_by
    );

    /// A created record stays whole if others have written in it.
    fn revert(
        place: &mut Edit<'_, Self>,
        step: [&Self; 2],
        renames: &mut Renames<S::Actor>,
    ) -> Result<(), Error<S::Actor>> {
        let undoes_creation = S::IS_RECORD && renames.is_undo && !step[0].creations.is_empty();
        if undoes_creation && place.value().has_edits_of_others(&step[0].value) {
            return Ok(());
        }
        DotStore::revert(&mut place.creations(), step.map(|it| &it.creations), renames)?;
        S::revert(&mut place.value(), step.map(|it| &it.value), renames)
    }
}

impl<S: DotStore> Edit<'_, Member<S>> {
    fn creations(&mut self) -> Edit<'_, DotSet<S::Actor>> {
        self.field(|it| &it.creations, |it| &mut it.creations)
    }

    fn value(&mut self) -> Edit<'_, S> {
        self.field(|it| &it.value, |it| &mut it.value)
    }

    fn is_created(&mut self) -> bool {
        self.creations().live().next().is_some()
    }

    fn create(&mut self) -> Result<(), Error<S::Actor>> {
        // What defaults and migrations have written to a removed record is no conflict, and no part of a new one.
        if S::IS_RECORD && self.base.is_some_and(|it| it.is_hidden() && it.value.shows() && !it.is_conflict()) {
            self.value().clear()?;
        }
        self.creations().mint(|_| ()).map(drop)
    }
}

impl<S: StoreBytes> StoreBytes for Member<S> {
    crate::__bytes_by_field!(plain "member" creations: DotSet<S::Actor>, value: S);
    crate::__bytes_by_field!(tagged creations value);

    fn each_default(&self, stored: [Option<&Self>; 2], walk: &mut Defaults<'_, S::Actor>) {
        walk.field("creations", &self.creations, stored.map(|it| it.map(|it| &it.creations)));
        walk.field("value", &self.value, stored.map(|it| it.map(|it| &it.value)));
    }

    fn each_unit(&self, walk: &mut Units<S::Actor>) {
        // A migration does not read a conflict.
        if walk.lists_input() && self.is_conflict() {
            return walk.hidden(&self.value.dots());
        }
        walk.inside(b"creations", &self.creations);
        walk.inside(b"value", &self.value);
    }

    fn each_change(&self, effect @ [added, removed]: [&Self; 2], to: &mut Changes) {
        if self.is_hidden() {
            if !removed.creations.is_empty() {
                to.push(ChangeKind::Removed);
            }
        } else if added.creations.is_empty() {
            self.value.each_change(effect.map(|it| &it.value), to);
        } else {
            to.push(ChangeKind::Value);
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
        self.members.get(key).filter(|member| !member.is_hidden()).map(|member| &member.value)
    }

    /// Returns the keys, ascending, with their values.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &S)> + '_ {
        self.members.iter().filter(|(_, member)| !member.is_hidden()).map(|(key, member)| (key, &member.value))
    }

    /// Iterates over the keys of the records that were removed while they were edited, ascending, each with the edits that the
    /// removal had not seen. They stay until they are [restored or dismissed](#edits). O(n).
    ///
    /// ```
    /// use crdt::prelude::*;
    /// #[derive(Clone, Debug, Default, PartialEq, Crdt)]
    /// struct Task {
    ///     title: MvRegister<String>,
    ///     done: EwFlag,
    ///     unknown: Unknown,
    /// }
    /// let [mut a, mut b] = [(); 2].map(|()| Durable::<Map<String, Task>, _>::in_memory());
    /// a.edit(|tasks| tasks.at("shop").title().set("buy milk"))?;
    /// sync(&mut a, &mut b)?;
    /// a.edit(|tasks| tasks.remove("shop"))?;
    /// b.edit(|tasks| tasks.at("shop").done().enable())?;
    /// sync(&mut a, &mut b)?;
    /// let (key, edits) = a.conflicts().next().expect("one");
    /// assert!(a.is_empty() && key == "shop" && edits.done.is_enabled());
    ///
    /// a.undo()?; // an undo of the removal brings back the rest
    /// assert!(a.get("shop").is_some_and(|task| task.done.is_enabled() && task.title.values().count() == 1));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn conflicts(&self) -> impl Iterator<Item = (&K, &S)> + '_ {
        self.members.iter().filter(|(_, member)| member.is_conflict()).map(|(key, member)| (key, &member.value))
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

    /// Returns whether a key would exist without the contents of its value.
    #[cfg(feature = "laws")]
    pub(crate) fn is_created(&self, key: &K) -> bool {
        self.members.get(key).is_some_and(|member| !member.creations.is_empty())
    }
}

impl<K: Ord + Clone, S: DotStore> Edit<'_, Map<K, S>> {
    /// Descends into the value under a key, and creates the key with an empty value if it is missing. If no dot can be
    /// minted for that, the whole edit fails.
    ///
    /// If the key is a [conflict](Map::conflicts), the new record has those edits. [Dismiss](Self::dismiss) them first for an
    /// empty one.
    pub fn at(&mut self, key: impl Into<K>) -> Edit<'_, S> {
        let mut member = self.members().into_at(key.into());
        if !member.is_created() {
            let _ = member.or_fail_all(|member| member.create());
        }
        member.into_field(|it| &it.value, |it| &mut it.value)
    }

    /// Removes a key, with everything seen under it. A [conflict](Map::conflicts) stays. O(log n + what is removed).
    ///
    /// # Errors
    /// Those of [`AwMap`]'s `remove`.
    pub fn remove(&mut self, key: impl Into<K>) -> Result<(), Error<S::Actor>> {
        let mut member = self.members().into_at(key.into());
        if S::IS_RECORD && !member.is_created() { Ok(()) } else { member.clear() }
    }

    /// Brings back a record that is a [conflict](Map::conflicts), with the edits that it holds. Returns whether it still was one.
    ///
    /// # Errors
    /// [`Error::Lease`] or [`Error::Exhausted`] if no dot can be minted.
    pub fn restore(&mut self, key: impl Into<K>) -> Result<bool, Error<S::Actor>> {
        let mut member = self.members().into_at(key.into());
        if !member.current().is_conflict() {
            return Ok(false);
        }
        member.create().map(|()| true)
    }

    /// Drops the edits of a record that is a [conflict](Map::conflicts). Returns whether it still was one.
    ///
    /// # Errors
    /// Those of [`Self::remove`].
    pub fn dismiss(&mut self, key: impl Into<K>) -> Result<bool, Error<S::Actor>> {
        let mut member = self.members().into_at(key.into());
        if !member.current().is_conflict() {
            return Ok(false);
        }
        member.clear().map(|()| true)
    }

    /// Returns whether a key exists, including this edit's changes. It does not create the key.
    pub fn contains(&mut self, key: impl Into<K>) -> bool {
        let mut member = self.members().into_at(key.into());
        member.is_created() || (!S::IS_RECORD && member.current().shows())
    }

    /// Returns a copy of the value under a key, including this edit's changes. O(log n + its size).
    pub fn get(&mut self, key: impl Into<K>) -> Option<S> {
        self.members().get(key).filter(|member| !member.is_hidden()).map(|member| member.value)
    }

    fn members(&mut self) -> Edit<'_, AwMap<K, Member<S>>> {
        self.field(|map| &map.members.known, |map| &mut map.members.known)
    }
}
