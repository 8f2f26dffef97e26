//! The edits inside elements of a [`List`] that were removed concurrently.

use causal::{Actor, Dot};

use crate::kernel::renaming::{FIRST_MIGRATED, from_counter};
use crate::types::list::{ItemId, List};
use crate::{DotSet, DotStore, Edit, Error};

/// An element of a [`List`] that was removed while another replica edited it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemovedElement<A>(Dot<A>);

/// Returns whether a value shows more than defaults and the results of migrations.
pub(crate) fn has_edit<S: DotStore>(value: &S) -> bool {
    value.shows() && !from_counter(&value.dots(), FIRST_MIGRATED).covers(&value.dots())
}

impl<A: Actor, S: DotStore<Actor = A>> List<S> {
    /// Iterates over the elements that were removed while they were edited, each with the edits that the removal had not seen.
    /// They stay until they are [restored](Edit::restore) or [dismissed](Edit::dismiss). O(n).
    ///
    /// ```
    /// use crdt::prelude::*;
    /// let [mut a, mut b] = [(); 2].map(|()| Durable::<List<Text>, _>::in_memory());
    /// a.edit(|list| list.push()?.push("milk"))?;
    /// sync(&mut a, &mut b)?;
    /// a.edit(|list| list.remove(0))?;
    /// b.edit(|list| list.at(0)?.push(" and eggs"))?;
    /// sync(&mut a, &mut b)?;
    /// let (element, typed) = a.conflicts().map(|(element, text)| (element, text.to_string())).next().expect("one");
    /// assert_eq!((a.len(), typed.as_str()), (0, " and eggs"));
    /// a.edit(|list| list.restore(&element))?;
    /// assert_eq!(a.len(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn conflicts<'l>(&'l self) -> impl Iterator<Item = (RemovedElement<A>, &'l S)>
    where
        A: 'l,
    {
        let removed =
            self.items.entries().iter().filter(move |(_, item)| item.present.is_empty() && has_edit(&item.value));
        removed.map(|(id, item)| (RemovedElement(id.0.clone()), &item.value))
    }

    /// Returns the index at which a removed item was inserted, or else the end.
    pub(crate) fn former_index(&self, id: &Dot<A>) -> usize {
        self.view().position_of(&ItemId(id.clone()).first_slot()).map_or(self.len(), |(index, _)| index)
    }
}

impl<A: Actor, S: DotStore<Actor = A>> Edit<'_, List<S>> {
    /// Brings back an element that is a [conflict](List::conflicts), with the edits that it holds. Returns whether it still
    /// was one.
    ///
    /// # Errors
    /// Those of [`Self::insert`].
    pub fn restore(&mut self, element: &RemovedElement<A>) -> Result<bool, Error<A>> {
        if !self.is_conflict(element) {
            return Ok(false);
        }
        self.or_fail_all(|list| list.restore_item(&element.0)).map(|()| true)
    }

    /// Drops the edits of an element that is a [conflict](List::conflicts). Returns whether it still was one.
    ///
    /// # Errors
    /// Those of [`Self::insert`].
    pub fn dismiss(&mut self, element: &RemovedElement<A>) -> Result<bool, Error<A>> {
        if !self.is_conflict(element) {
            return Ok(false);
        }
        self.items().remove(ItemId(element.0.clone())).map(|()| true)
    }

    fn is_conflict(&mut self, element: &RemovedElement<A>) -> bool {
        let item = self.items().at(ItemId(element.0.clone())).current();
        item.present.is_empty() && item.value.shows()
    }

    /// Makes a removed item an element again. Replicas that each do so make one element.
    pub(crate) fn restore_item(&mut self, id: &Dot<A>) -> Result<(), Error<A>> {
        self.presence(ItemId(id.clone())).mint(|_| ())?;
        self.restore_slot(id)
    }

    /// Gives an element that has no slot one at its former index.
    pub(crate) fn restore_slot(&mut self, id: &Dot<A>) -> Result<(), Error<A>> {
        let index = self.base.map_or(0, |list| list.former_index(id)).min(self.len());
        self.clean(index, 1)?;
        self.insert_slot(index, ItemId(id.clone()))
    }

    pub(super) fn presence(&mut self, id: ItemId<A>) -> Edit<'_, DotSet<A>> {
        self.items().into_at(id).into_field(|item| &item.present, |item| &mut item.present)
    }
}
