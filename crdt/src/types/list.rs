//! Lists of replicated values, with a move that does not duplicate.
//!
//! The values are in a map, each under the dot of its insertion. A sequence of *slots* gives their order. A move removes an
//! item's slot and inserts another. After concurrent moves an item has several, and only the latest counts.
//! The others, and those of removed items, are *stale*; the next edit of the list removes them.

mod bytes;
pub(crate) mod conflicts;
mod defaults;
#[cfg(feature = "json")]
pub(crate) mod documents;
mod index;
#[cfg(feature = "hub")]
mod replay;
#[cfg(feature = "json")]
mod search;

use causal::{Actor, CausalContext, Dot, Hlc};

use crate::btree::BTreeSet;
use crate::kernel::renaming::Renaming;
use crate::kernel::runs::VisitRun;
use crate::kernel::stable::{Cut, Keep};
use crate::kernel::store::{Purpose, Removal};
use crate::kernel::undo::Renames;
use crate::types::list::index::Index;
use crate::{AwMap, DotSet, DotStore, Edit, Error, Seq, dot_store};

/// A list whose elements are replicated types, and can be edited in place and moved.
///
/// Insertions are ordered as in a [`Seq`]. Of concurrent moves of one element the latest wins, and concurrent edits
/// follow the element. A removal wins over concurrent moves and edits, and those edits are
/// [conflicts](Self::conflicts).
///
/// ```
/// use crdt::prelude::*;
/// let [mut a, mut b] = [(); 2].map(|()| Durable::<List<Text>, _>::in_memory());
/// a.edit(|list| list.push()?.push("milk"))?;
/// a.edit(|list| list.push()?.push("eggs"))?;
/// sync(&mut a, &mut b)?;
/// a.edit(|list| list.move_to(0, 1))?;
/// b.edit(|list| list.at(0)?.insert(0, "oat "))?; // follows the element
/// sync(&mut a, &mut b)?;
/// let items: Vec<String> = a.iter().map(Text::to_string).collect();
/// assert_eq!(items, ["eggs", "oat milk"]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// For plain values that are never edited or moved, a [`Seq`] is smaller.
///
/// # Edits
///
/// | Method | Effect |
/// |---|---|
/// | `push()` | appends an empty element and descends into it |
/// | `insert(index)` | inserts an empty element and descends into it; O(log n) |
/// | `at(index)` | descends into an element; O(log n) |
/// | `move_to(from, to)` | moves an element, so that its index becomes `to`; O(log n) |
/// | `remove(index)` | removes an element |
/// | `restore(element)` | brings back a removed element that is a conflict, with the edits that it holds |
/// | `dismiss(element)` | drops the edits of such an element |
/// | `len()`, `is_empty()` | count the elements, including this edit's changes |
#[derive(Clone, Debug)]
pub struct List<S: DotStore> {
    slots: Seq<S::Actor, Slot<S::Actor>>,
    items: AwMap<ItemId<S::Actor>, Item<S>>,
    /// In a state: what the slots and items imply.
    index: Option<Box<Index<S::Actor>>>,
    /// In an edit's delta: whether the edit has removed the stale slots.
    is_cleaned: bool,
    /// In the removals for events: whether the list had elements. The removal of a concurrently moved one removes no slot.
    had_elements: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ItemId<A>(pub(super) Dot<A>);

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Slot<A> {
    pub(super) item: ItemId<A>,
    pub(super) at: Hlc,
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
        Self { slots, items, index: None, is_cleaned: false, had_elements: false }
    }

    /// Returns the number of elements.
    #[must_use]
    pub fn len(&self) -> usize {
        self.view().len()
    }

    /// Returns whether it is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the element at an index. O(log n).
    #[must_use]
    pub fn get(&self, index: usize) -> Option<&S> {
        self.value(&self.view().get(index)?.item)
    }

    /// Returns the elements in order.
    pub fn iter(&self) -> impl Iterator<Item = &S> + '_ {
        self.view().iter().filter_map(|slot| self.value(&slot.item))
    }

    fn value(&self, id: &ItemId<S::Actor>) -> Option<&S> {
        self.items.entries().get(id).filter(|item| !item.present.is_empty()).map(|item| &item.value)
    }
}

impl<A: Actor, S: DotStore<Actor = A>> DotStore for List<S> {
    type Actor = A;

    const HAS_PAYLOADS: bool = true;

    crate::__by_field!({ slots items } agrees group walks);
    crate::__by_field!({ items } repairs);

    fn join(&mut self, own: &CausalContext<A>, other: &Self, theirs: &CausalContext<A>) {
        self.slots.join(own, &other.slots, theirs);
        self.items.join(own, &other.items, theirs);
        self.build_index();
    }

    fn join_delta(&mut self, own: &CausalContext<A>, delta: &Self, theirs: &CausalContext<A>) {
        self.join_and_index(own, delta, theirs);
    }

    /// The concurrent edits of a removed item are garbage too, unless conflicts are kept.
    fn each_garbage(&self, cut: &Cut<A>, visit: &mut VisitRun<'_, A>) {
        self.slots.each_garbage(cut, visit);
        self.items.each_garbage(cut, visit);
        for (id, item) in self.items.entries().iter().filter(|(_, item)| item.present.is_empty()) {
            if cut.keep == Keep::Nothing
                && cut.removed.contains(&id.0)
                && cut.seen.covers(&crate::kernel::twins::held(item))
            {
                item.each_stray(&Item::default(), visit);
            }
        }
    }

    /// Conflicts count, so that its container keeps the place under which they can be read.
    fn shows(&self) -> bool {
        !self.is_empty() || self.had_elements || (!S::FINDS_HIDDEN_CONFLICTS && self.conflicts().next().is_some())
    }

    fn clear(place: &mut Edit<'_, Self>) -> Result<(), Error<A>> {
        place.clear_except(&|_| false)
    }

    fn part(&self, dots: &CausalContext<A>) -> Self {
        Self::of(self.slots.part(dots), self.items.part(dots))
    }

    fn renumbered(&self, number: &mut dyn FnMut(u64) -> u64) -> Option<Self> {
        Some(Self::of(self.slots.renumbered(number)?, self.items.renumbered(number)?))
    }

    fn renamed(&self, renaming: &Renaming<A>) -> Option<Self> {
        let name = |id: &ItemId<A>| ItemId(renaming.dot(&id.0));
        let slots = self.slots.renamed_with(renaming, |slot| Slot { item: name(&slot.item), at: slot.at });
        Some(Self::of(slots, self.items.copied(|id, item| Some((name(id), item.renamed(renaming)?)))?))
    }

    /// Events and undo leave out what does not show.
    fn removed_by(&self, delta: &Self, removal: &Removal<A>) -> Self {
        let slots = if removal.includes_hidden() { &self.slots } else { self.view() };
        let mut items = self.items.removed_by(&delta.items, removal);
        items.retain(|id| removal.includes_hidden() || !self.is_hidden(id));
        let had_elements = removal.purpose == Purpose::Events && self.shows();
        Self { had_elements, ..Self::of(slots.removed_by(&delta.slots, removal), items) }
    }

    /// An inserted element stays whole if others have written in it.
    fn revert(place: &mut Edit<'_, Self>, step: [&Self; 2], renames: &mut Renames<A>) -> Result<(), Error<A>> {
        let ([added, removed], nothing, mut kept) = (step, Item::default(), BTreeSet::new());
        for id in added.items.entries().keys_with(removed.items.entries()) {
            let step = step.map(|it| it.items.entries().get(id).unwrap_or(&nothing));
            let mut item = place.reborrow().into_field(|list| &list.items, |list| &mut list.items).into_at(id.clone());
            let mut value = item.field(|it| &it.value, |it| &mut it.value);
            if renames.is_undo && !step[0].present.is_empty() && value.has_edits_of_others(&step[0].value) {
                kept.insert(id);
            } else {
                S::revert(&mut value, step.map(|it| &it.value), renames)?;
                let mut present = item.field(|it| &it.present, |it| &mut it.present);
                DotStore::revert(&mut present, step.map(|it| &it.present), renames)?;
            }
        }
        let slots = added.slots.dotted().filter(|(_, slot)| !kept.contains(&slot.item));
        let slots = added.slots.part(&slots.map(|(dot, _)| dot).collect());
        place.field(|list| &list.slots, |list| &mut list.slots).revert([&slots, &removed.slots], renames, false)
    }
}

impl<'e, A: Actor, S: DotStore<Actor = A>> Edit<'e, List<S>> {
    /// Returns the number of elements, including this edit's changes.
    pub fn len(&mut self) -> usize {
        self.slots().len()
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
        #[cfg(feature = "json")]
        if let Some(searches) = self.base.and_then(|base| self.session.searches.get_mut(&base.address())) {
            searches.touched.push(item.0.clone());
        }
        let items = self.into_field(|list| &list.items, |list| &mut list.items);
        items.into_at(item).into_field(|item| &item.value, |item| &mut item.value)
    }

    /// Checks an index, which may be `beyond` the last element. Then removes the stale slots, so that none
    /// outranks a later move.
    fn clean(&mut self, index: usize, beyond: usize) -> Result<(), Error<A>> {
        let len = self.len();
        if index >= len + beyond {
            return Err(Error::OutOfRange { index, len });
        }
        self.session.check_indexes()?;
        let is_cleaned = std::mem::replace(&mut self.delta.is_cleaned, true);
        if let Some((base, index)) = self.base.filter(|_| !is_cleaned).and_then(|it| Some((it, it.index.as_ref()?))) {
            self.slots().remove_hidden(&base.slots, &index.stale.iter().cloned().collect());
        }
        Ok(())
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
        self.field(|list| list.view(), |list| &mut list.slots)
    }

    /// Removes all elements, and the contents of the removed ones that are not kept.
    pub(crate) fn clear_except(&mut self, is_kept: &dyn Fn(&Dot<A>) -> bool) -> Result<(), Error<A>> {
        self.delta.is_cleaned = true;
        if let Some(base) = self.base.filter(|base| base.index.is_some()) {
            self.slots().remove_hidden(&base.slots, &base.slots.dots().minus(&base.view().dots()));
        }
        self.slots().clear()?;
        self.items().clear_except(&|id| is_kept(&id.0))
    }

    fn items(&mut self) -> Edit<'_, AwMap<ItemId<A>, Item<S>>> {
        self.field(|list| &list.items, |list| &mut list.items)
    }
}
