//! Lists of replicated values, with a move that does not duplicate.
//!
//! The values are in a map, each under the dot of its insertion. A sequence of *slots* gives their order. A move removes an
//! item's slot and inserts another. After concurrent moves an item has several, and only the latest counts.
//! The others, and those of removed items, are *stale*; the next edit of the list removes them.

mod bytes;

use std::collections::BTreeMap;

use causal::{Actor, CausalContext, Dot, Hlc};

use crate::kernel::store::Removal;
use crate::{AwMap, DotSet, DotStore, Edit, Error, Seq, dot_store};

/// A list whose elements are replicated types, and can be edited in place and moved.
///
/// Insertions are ordered as in a [`Seq`]. Of concurrent moves of one element the latest wins, and concurrent edits follow
/// the element. A removal wins over concurrent moves and edits.
///
/// ```
/// use crdt::prelude::*;
/// let [mut a, mut b] = [(); 2].map(|()| Durable::<List<Text>, _>::in_memory());
/// a.edit(|list| ["x", "y", "z"].into_iter().try_for_each(|name| list.push()?.push(name)))?;
/// sync(&mut a, &mut b)?;
/// a.edit(|list| list.move_to(0, 1))?;
/// b.edit(|list| list.move_to(0, 2))?;
/// a.edit(|list| list.at(1)?.push("!"))?;
/// sync(&mut a, &mut b)?;
/// assert_eq!(a.iter().filter(|text| text.to_string() == "x!").count(), 1);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct List<S: DotStore> {
    slots: Seq<S::Actor, Slot<S::Actor>>,
    items: AwMap<ItemId<S::Actor>, Item<S>>,
    /// In a state: whether visible slots and present items may not match one to one.
    is_untidy: bool,
    /// In a state: the indexes of the stale slots, ascending.
    stale: Vec<usize>,
    /// In an edit's delta: whether the edit has removed them.
    is_cleaned: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ItemId<A>(Dot<A>);

#[derive(Clone, Debug, PartialEq)]
struct Slot<A> {
    item: ItemId<A>,
    at: Hlc,
}

#[derive(Clone, Debug, PartialEq)]
struct Item<S: DotStore> {
    present: DotSet<S::Actor>,
    value: S,
}

impl<S: DotStore> Default for Item<S> {
    fn default() -> Self {
        Self { present: DotSet::default(), value: S::default() }
    }
}

dot_store!(Item<S: DotStore> by S::Actor { present: DotSet<S::Actor>, value: S });

impl<S: DotStore> Default for List<S> {
    fn default() -> Self {
        Self::of(Seq::default(), AwMap::default())
    }
}

impl<S: DotStore> PartialEq for List<S> {
    fn eq(&self, other: &Self) -> bool {
        self.slots == other.slots && self.items == other.items
    }
}

impl<S: DotStore> List<S> {
    fn of(slots: Seq<S::Actor, Slot<S::Actor>>, items: AwMap<ItemId<S::Actor>, Item<S>>) -> Self {
        Self { slots, items, is_untidy: false, stale: Vec::new(), is_cleaned: false }
    }

    /// Returns the number of elements.
    #[must_use]
    pub fn len(&self) -> usize {
        self.slots.len() - self.stale.len()
    }

    /// Returns whether it is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the element at an index. O(log n).
    #[must_use]
    pub fn get(&self, index: usize) -> Option<&S> {
        let slot = self.stale.iter().fold(index, |slot, stale| slot.saturating_add(usize::from(*stale <= slot)));
        self.value(&self.slots.get(slot)?.item)
    }

    /// Returns the elements in order.
    pub fn iter(&self) -> impl Iterator<Item = &S> + '_ {
        let slots = self.slots.iter().enumerate().filter(|(index, _)| self.stale.binary_search(index).is_err());
        slots.filter_map(|(_, slot)| self.value(&slot.item))
    }

    fn value(&self, id: &ItemId<S::Actor>) -> Option<&S> {
        self.items.entries().get(id).filter(|item| !item.present.is_empty()).map(|item| &item.value)
    }

    /// Returns whether a delta's slots [have their anchors](Seq::has_anchors_of), and `holds` is true of each value in it.
    #[cfg(all(feature = "hub", any(unix, windows)))]
    pub(crate) fn has_anchors_of(&self, delta: &Self, holds: impl Fn(&S, &S) -> bool) -> bool {
        self.slots.has_anchors_of(&delta.slots)
            && self.items.all_with(&delta.items, |ours, theirs| holds(&ours.value, &theirs.value))
    }

    /// Finds the stale slots. O(n log n).
    fn index(&mut self) {
        self.stale.clear();
        let mut latest = BTreeMap::new();
        for (index, slot) in self.slots.iter().enumerate() {
            let rank = (slot.at, self.slots.dot_at(index), index);
            let earlier = latest.remove(&slot.item).into_iter().chain([rank]);
            let mut ranks: Vec<_> = earlier.collect();
            ranks.sort();
            latest.extend(ranks.pop_if(|_| self.value(&slot.item).is_some()).map(|winner| (&slot.item, winner)));
            self.stale.extend(ranks.into_iter().map(|(_, _, index)| index));
        }
        self.stale.sort_unstable();
        let present = self.items.entries().keys().filter(|id| self.value(id).is_some()).count();
        self.is_untidy = !self.stale.is_empty() || present != latest.len() || self.slots.has_waiting();
    }
}

impl<A: Actor, S: DotStore<Actor = A>> DotStore for List<S> {
    type Actor = A;

    const HAS_PAYLOADS: bool = true;

    crate::__by_field!({ slots items } agrees group visitors revert);

    fn join(&mut self, own: &CausalContext<A>, other: &Self, theirs: &CausalContext<A>) {
        self.slots.join(own, &other.slots, theirs);
        self.items.join(own, &other.items, theirs);
        self.index();
    }

    fn join_delta(&mut self, own: &CausalContext<A>, delta: &Self, theirs: &CausalContext<A>) {
        if delta.slots.is_bottom() && delta.items.entries().is_empty() {
            return;
        }
        // If every item gains as many slots as it gains presence, a tidy list stays tidy.
        let killed = self
            .slots
            .removed_by(&delta.slots, &Removal { dots: CausalContext::new(), is_named: true, includes_hidden: false });
        let (added, mut balance) = (delta.slots.part(&theirs.minus(own)), BTreeMap::<&ItemId<A>, isize>::new());
        let presence = |list: &Self, sign: isize| {
            let present = delta.items.entries().keys().filter(|id| list.value(id).is_some());
            present.map(|id| (id, sign)).collect::<Vec<_>>()
        };
        let before = presence(self, 1);
        self.slots.join_delta(own, &delta.slots, theirs);
        self.items.join_delta(own, &delta.items, theirs);
        let slots = added.live_values().map(|slot| (&slot.item, 1)).chain(killed.iter().map(|slot| (&slot.item, -1)));
        for (id, change) in slots.chain(before).chain(presence(self, -1)) {
            *balance.entry(id).or_default() += change;
        }
        if self.is_untidy || self.slots.has_waiting() || balance.values().any(|sum| *sum != 0) {
            self.index();
        }
    }

    fn shows(&self) -> bool {
        !self.is_empty()
    }

    fn clear(place: &mut Edit<'_, Self>) -> Result<(), Error<A>> {
        place.delta.is_cleaned = true;
        place.slots().clear()?;
        place.items().clear()
    }

    fn part(&self, dots: &CausalContext<A>) -> Self {
        Self::of(self.slots.part(dots), self.items.part(dots))
    }

    fn renumbered(&self, number: &mut dyn FnMut(u64) -> u64) -> Option<Self> {
        Some(Self::of(self.slots.renumbered(number)?, self.items.renumbered(number)?))
    }

    /// Its `is_cleaned` says that the list had stale slots. They are left out, so that an undo does not restore them.
    fn removed_by(&self, delta: &Self, removal: &Removal<A>) -> Self {
        let mut slots = self.slots.removed_by(&delta.slots, removal);
        if !self.stale.is_empty() && !removal.includes_hidden {
            let stale = self.stale.iter().filter_map(|index| self.slots.dot_at(*index)).collect();
            slots = slots.part(&slots.dots().minus(&stale));
        }
        Self { is_cleaned: !self.stale.is_empty(), ..Self::of(slots, self.items.removed_by(&delta.items, removal)) }
    }
}

impl<'e, A: Actor, S: DotStore<Actor = A>> Edit<'e, List<S>> {
    /// Returns the number of elements, including this edit's changes.
    pub fn len(&mut self) -> usize {
        if self.delta.is_cleaned { self.slots().len() } else { self.base.map_or(0, List::len) }
    }

    /// Returns whether it is empty.
    pub fn is_empty(&mut self) -> bool {
        self.len() == 0
    }

    /// Descends into the element at an index. O(log n).
    ///
    /// # Errors
    /// [`Error::OutOfRange`], or [`Error::Stale`] if the edit uses a token and the object has changed.
    pub fn at(&mut self, index: usize) -> Result<Edit<'_, S>, Error<A>> {
        self.reborrow().into_at(index)
    }

    /// Inserts an empty element before the one at `index`, or at the end, and descends into it. O(log n).
    ///
    /// # Errors
    /// Those of [`Self::at`]; [`Error::Lease`] or [`Error::Exhausted`] if no dot can be minted.
    pub fn insert(&mut self, index: usize) -> Result<Edit<'_, S>, Error<A>> {
        self.clean(index, 1)?;
        let item = self.or_fail_all(|list| {
            let item = ItemId(list.session.mint()?);
            list.items().at(item.clone()).delta.present.insert(item.0.clone(), ());
            list.insert_slot(index, item.clone()).map(|()| item)
        })?;
        Ok(self.reborrow().into_value(item))
    }

    /// Appends an empty element and descends into it.
    ///
    /// # Errors
    /// Those of [`Self::insert`].
    pub fn push(&mut self) -> Result<Edit<'_, S>, Error<A>> {
        let end = self.len();
        self.insert(end)
    }

    /// Removes the element at an index.
    ///
    /// # Errors
    /// Those of [`Self::insert`].
    pub fn remove(&mut self, index: usize) -> Result<(), Error<A>> {
        let item = self.item_at(index)?;
        self.or_fail_all(|list| list.slots().remove(index..index + 1).and_then(|()| list.items().remove(item)))
    }

    /// Moves the element at `from`, so that its index becomes `to`. O(log n).
    ///
    /// # Errors
    /// Those of [`Self::insert`].
    pub fn move_to(&mut self, from: usize, to: usize) -> Result<(), Error<A>> {
        let item = self.clean(to, 0).and_then(|()| self.item_at(from))?;
        if from == to {
            return Ok(());
        }
        self.or_fail_all(|list| list.slots().remove(from..from + 1).and_then(|()| list.insert_slot(to, item)))
    }

    /// Like [`Self::at`], but consumes the handle and keeps its lifetime.
    pub(crate) fn into_at(mut self, index: usize) -> Result<Edit<'e, S>, Error<A>> {
        self.item_at(index).map(|item| self.into_value(item))
    }

    fn into_value(self, item: ItemId<A>) -> Edit<'e, S> {
        let items = self.into_field(|list| &list.items, |list| &mut list.items);
        items.into_at(item).into_field(|item| &item.value, |item| &mut item.value)
    }

    /// Checks an index, which may be `beyond` the last element. Then removes the stale slots, so that an element's index
    /// is that of its slot.
    fn clean(&mut self, index: usize, beyond: usize) -> Result<(), Error<A>> {
        let len = self.len();
        if index >= len + beyond {
            return Err(Error::OutOfRange { index, len });
        }
        self.session.check_indexes()?;
        let stale = self.base.filter(|_| !self.delta.is_cleaned).map(|list| list.stale.as_slice());
        self.delta.is_cleaned = true;
        stale.into_iter().flatten().rev().try_for_each(|slot| self.slots().remove(*slot..slot + 1))
    }

    fn item_at(&mut self, index: usize) -> Result<ItemId<A>, Error<A>> {
        self.clean(index, 0)?;
        let slot = self.slots().values(index..=index).pop();
        slot.map(|slot| slot.item).ok_or(Error::OutOfRange { index, len: index })
    }

    fn insert_slot(&mut self, index: usize, item: ItemId<A>) -> Result<(), Error<A>> {
        let at = self.now();
        self.slots().insert(index, [Slot { item, at }])
    }

    fn slots(&mut self) -> Edit<'_, Seq<A, Slot<A>>> {
        self.field(|list| &list.slots, |list| &mut list.slots)
    }

    fn items(&mut self) -> Edit<'_, AwMap<ItemId<A>, Item<S>>> {
        self.field(|list| &list.items, |list| &mut list.items)
    }
}
