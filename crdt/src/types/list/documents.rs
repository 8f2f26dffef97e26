//! The operations on a [`List`] that only a JSON value needs.

use causal::{Actor, CausalContext, Dot, Hlc};
use smallvec::SmallVec;

use crate::btree::BTreeMap;
#[cfg(feature = "hub")]
use crate::kernel::rebase::Rebase;
use crate::kernel::renaming::Pairs;
use crate::sequence::seq::appended::Role;
use crate::types::list::{Item, ItemId, List, Slot};
use crate::{AwMap, DotSet, DotStore, Edit, Error, Seq};

impl<A: Actor, S: DotStore<Actor = A>> List<S> {
    /// Builds a list that was only appended to, from the dots and times of its slots. Without `next_value` they are tombstones.
    pub(crate) fn appended(
        slots: impl Iterator<Item = (Dot<A>, Hlc)> + Clone,
        next_value: Option<impl FnMut() -> S>,
        role: Role,
    ) -> Self {
        let id_before = |slot: &Dot<A>| ItemId(Dot { actor: slot.actor.clone(), counter: slot.counter - 1 });
        let is_live = next_value.is_some();
        let mut runs = slots.clone().map(|(dot, at)| {
            let values =
                if is_live { SmallVec::from_buf([Slot { item: id_before(&dot), at }]) } else { SmallVec::new() };
            (dot, 1, values)
        });
        let sequence = Seq::appended(&mut || runs.next(), role);
        let Some(mut next_value) = next_value else { return Self::of(sequence, AwMap::default()) };
        let items = slots.map(|(slot, _)| {
            let (id, mut present) = (id_before(&slot), DotSet::new());
            present.insert(id.0.clone(), ());
            (id, Item { present, value: next_value() })
        });
        Self::of(sequence, AwMap::ascending(items))
    }

    /// Estimates the bytes that its slots and items take on the heap, without what the values take there.
    #[cfg(all(feature = "hub", any(unix, windows)))]
    pub(crate) fn heap_bytes(&self) -> usize {
        let view = self.index.as_ref().and_then(|index| index.view.as_ref());
        self.slots.heap_bytes() + view.map_or(0, Seq::heap_bytes) + self.items.heap_bytes()
    }

    /// Iterates over the elements, hidden or not, each with the dots by which it is present.
    pub(crate) fn all_elements<'l>(&'l self) -> impl Iterator<Item = (&'l DotSet<A>, &'l S)>
    where
        A: 'l,
    {
        let placed = self.slots.dotted().take(self.slots.len());
        placed.filter(|(dot, _)| !self.is_stale(dot)).filter_map(|(_, slot)| self.element(&slot.item))
    }

    /// Returns whether some elements wait for their anchors.
    pub(crate) fn has_waiting(&self) -> bool {
        self.slots.has_waiting()
    }

    fn is_stale(&self, slot: &Dot<A>) -> bool {
        self.index.as_ref().is_some_and(|index| index.stale.contains(slot))
    }

    fn element(&self, id: &ItemId<A>) -> Option<(&DotSet<A>, &S)> {
        let item = self.items.entries().get(id)?;
        (!item.present.is_empty()).then_some((&item.present, &item.value))
    }

    /// Iterates over the items that hold more than tombstones and resets: their ids and values, and whether they are present.
    pub(crate) fn stored_items<'l>(&'l self) -> impl Iterator<Item = (&'l Dot<A>, &'l S, bool)>
    where
        A: 'l,
    {
        self.items.entries().iter().map(|(id, item)| (&id.0, &item.value, !item.present.is_empty()))
    }

    /// Returns the value of an item, and whether it is present.
    pub(crate) fn item<'l>(&'l self, id: &Dot<A>) -> Option<(&'l S, bool)>
    where
        A: 'l,
    {
        self.items.entries().get(&ItemId(id.clone())).map(|item| (&item.value, !item.present.is_empty()))
    }

    /// Reads the value of an item, also if that holds only tombstones and resets.
    pub(crate) fn read_stored<R>(&self, id: &Dot<A>, read: &dyn Fn(&S) -> R) -> Option<R> {
        self.items.find(&ItemId(id.clone())).map(|item| read(&item.value))
    }

    /// Visits the value of every item, present or not.
    pub(crate) fn each_value(&self, mut visit: impl FnMut(&S)) {
        self.items.each_value(|item| visit(&item.value));
    }

    pub(crate) fn each_span(&self, visit: impl FnMut(Dot<A>, u64, [Option<Dot<A>>; 2])) {
        self.slots.each_span(visit);
    }

    pub(crate) fn slots_anchored_on(&self, dots: &CausalContext<A>) -> CausalContext<A> {
        self.slots.anchored_on(dots)
    }

    pub(crate) fn id_at(&self, index: usize) -> Option<&Dot<A>> {
        self.view().get(index).map(|slot| &slot.item.0)
    }

    pub(crate) fn index_of_item(&self, id: &Dot<A>) -> Option<usize> {
        self.index_of(&ItemId(id.clone()))
    }

    /// Iterates over the dots by which an item is present.
    pub(crate) fn presence_of<'l>(&'l self, id: &Dot<A>) -> impl Iterator<Item = &'l Dot<A>> + use<'l, A, S>
    where
        A: 'l,
    {
        self.items
            .entries()
            .get(&ItemId(id.clone()))
            .into_iter()
            .flat_map(|item| item.present.iter().map(|(dot, _)| dot))
    }

    pub(crate) fn position_of_slot(&self, slot: &Dot<A>) -> Option<(usize, bool)> {
        self.view().position_of(slot)
    }

    pub(crate) fn slot_of_item(&self, id: &Dot<A>) -> Option<Dot<A>> {
        self.slot_of(&ItemId(id.clone()))
    }

    /// In a delta: returns the slot of each item that has one.
    pub(crate) fn written_slots(&self) -> BTreeMap<Dot<A>, Dot<A>> {
        crate::btree::collect(self.slots.dotted().map(|(dot, slot)| (slot.item.0.clone(), dot)))
    }

    /// In a delta: returns the slot of an item. O(n) if the item had moved within the list.
    pub(crate) fn written_slot(&self, id: &Dot<A>) -> Option<Dot<A>> {
        let first = ItemId(id.clone()).first_slot();
        if self.slots.value_of(&first).is_some_and(|slot| slot.item.0 == *id) {
            return Some(first);
        }
        self.slots.dotted().find(|(_, slot)| slot.item.0 == *id).map(|(dot, _)| dot)
    }

    /// Iterates over the elements that a delta moves, or whose values it touches.
    pub(crate) fn elements_in<'l>(&'l self, delta: &'l Self) -> impl Iterator<Item = (&'l DotSet<A>, &'l S)>
    where
        A: 'l,
    {
        let placed = delta.slots.dotted().map(|(_, slot)| &slot.item);
        delta.items.entries().keys().chain(placed).filter_map(|id| self.element(id))
    }

    /// Returns whether the elements that are present by these dots hold all of them and no others, and have not moved. O(n).
    pub(crate) fn is_intact(&self, dots: &CausalContext<A>) -> bool {
        let (mut inside, mut has_others) = (0, false);
        for (present, value) in self.all_elements() {
            let owned = present.iter().filter(|(dot, _)| dots.contains(dot)).count();
            if owned > 0 {
                inside += owned as u64;
                value.each_dot(&mut |dot| if dots.contains(dot) { inside += 1 } else { has_others = true });
            }
        }
        self.slots.each_dot(&mut |dot| inside += u64::from(dots.contains(dot) && !self.is_stale(dot)));
        inside == dots.len() && !has_others
    }
}

#[cfg(feature = "hub")]
impl<A: Actor, S: DotStore<Actor = A>> List<S> {
    /// Returns whether a delta's slots [have their anchors](crate::Seq::has_anchors_of), and `holds` is true of each value
    /// in it.
    pub(crate) fn has_anchors_of(&self, delta: &Self, seen: &CausalContext<A>, holds: impl Fn(&S, &S) -> bool) -> bool {
        self.slots.has_anchors_of(&delta.slots, seen)
            && self.items.all_with(&delta.items, |ours, theirs| holds(&ours.value, &theirs.value))
    }

    /// Returns a delta for `theirs` with all that gets a new name.
    pub(crate) fn rebased(&self, theirs: &Self, rebase: &Rebase<A>, value: impl Fn(&S, &S) -> S) -> Self {
        let name = |id: &ItemId<A>| rebase.new_name(&id.0).map_or_else(|| id.clone(), ItemId);
        let moved_to = |slot: &Slot<A>| theirs.slot_of(&name(&slot.item));
        let slots = self.slots.rebased(&theirs.slots, rebase, moved_to, |it| Slot { item: name(&it.item), at: it.at });
        let items = self.items.rebased(&theirs.items, name, |ours, theirs| Item {
            present: rebase.place(&ours.present),
            value: value(&ours.value, &theirs.value),
        });
        Self::of(slots, items)
    }

    #[cfg(any(unix, windows))]
    pub(crate) fn removed_spans(&self) -> usize {
        self.slots.removed_spans()
    }
}

/// The origin of an element of a rearranged list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    New,
    /// The element at this index. Those that stay have ascending indexes.
    Stays(usize),
    Moves(usize),
}

impl Origin {
    pub(crate) fn index(self) -> Option<usize> {
        if let Self::Stays(index) | Self::Moves(index) = self { Some(index) } else { None }
    }
}

impl<A: Actor, S: DotStore<Actor = A>> Edit<'_, List<S>> {
    pub(crate) fn id_at(&mut self, index: usize) -> Result<Dot<A>, Error<A>> {
        self.item_at(index).map(|id| id.0)
    }

    /// Removes an element, and leaves what its item holds.
    pub(crate) fn remove_but_keep_value(&mut self, id: &Dot<A>) -> Result<(), Error<A>> {
        let index = self.index_of_item(id)?;
        self.clean(index, 0)?;
        self.slots().remove(index..index + 1)?;
        self.presence(ItemId(id.clone())).clear()
    }

    /// Like [`Self::remove_but_keep_value`], for an item that need not show. No later step of the edit may use an index.
    pub(crate) fn hide_item(&mut self, id: &Dot<A>) -> Result<(), Error<A>> {
        let (Some(base), id) = (self.base, ItemId(id.clone())) else { return Ok(()) };
        self.slots().remove_hidden(&base.slots, &base.slots_of(&id).into_iter().collect());
        self.presence(id).clear()
    }

    /// Inserts an element directly behind a slot, live or not, and returns its id and its slot. No later step of the edit may
    /// use an index.
    pub(crate) fn insert_behind(&mut self, slot: &Dot<A>) -> Result<(Dot<A>, Dot<A>), Error<A>> {
        let id = self.session.mint()?;
        self.items().at(ItemId(id.clone())).delta.present.insert(id.clone(), ());
        self.move_behind(&id, slot).map(|new_slot| (id, new_slot))
    }

    /// Like [`Self::insert_behind`], for an element of the list.
    pub(crate) fn move_behind(&mut self, id: &Dot<A>, slot: &Dot<A>) -> Result<Dot<A>, Error<A>> {
        let new = Slot { item: ItemId(id.clone()), at: self.now() };
        if let Some(base) = self.base {
            self.slots().remove_hidden(&base.slots, &base.slots_of(&new.item).into_iter().collect());
        }
        self.slots().insert_behind(slot, Some(new))
    }

    /// Moves live slots directly behind another. Each is one tick later than its original, so it wins against other copies of
    /// that, and loses against a concurrent move.
    pub(crate) fn shift_slots(&mut self, left: &Dot<A>, slots: &[Dot<A>]) -> Result<Pairs<A>, Error<A>> {
        let Some(base) = self.base else { return Ok(Pairs::new()) };
        for slot in slots.iter().filter_map(|dot| base.slots.value_of(dot)) {
            self.slots().remove_hidden(&base.slots, &base.slots_of(&slot.item).into_iter().collect());
        }
        self.slots().copy_behind(left, slots, |slot| super::Slot { item: slot.item.clone(), at: slot.at.next(0) })
    }

    /// Returns the id of a new item that is not present, and that has the former index of another.
    pub(crate) fn insert_hidden(&mut self, beside: &Dot<A>) -> Result<Dot<A>, Error<A>> {
        let id = self.session.mint()?;
        self.slots().insert_behind(&ItemId(beside.clone()).first_slot(), None)?;
        Ok(id)
    }

    /// Lets the later steps of this edit see a copy that is in its delta already.
    pub(crate) fn show_copy(&mut self, copy: &List<S>) {
        self.slots().show_copy(copy.view());
    }

    /// Removes, moves and inserts elements, so that each has the given origin. `visit` then gets each with its index, unless
    /// it is an old one that `is_done`.
    pub(crate) fn rearrange(
        &mut self,
        origins: &[Origin],
        is_done: impl Fn(usize) -> bool,
        mut visit: impl FnMut(usize, &mut Edit<'_, S>) -> Result<(), Error<A>>,
    ) -> Result<(), Error<A>> {
        let mut fates = vec![Origin::New; self.len()];
        origins.iter().for_each(|origin| origin.index().into_iter().for_each(|index| fates[index] = *origin));
        let mut lifted = Vec::new();
        for (index, fate) in fates.into_iter().enumerate().rev() {
            if fate == Origin::New {
                self.remove(index)?;
            } else if fate == Origin::Moves(index) {
                lifted.push((index, self.item_at(index)?));
                self.slots().remove(index..index + 1)?;
            }
        }
        for (index, origin) in origins.iter().enumerate() {
            if let Origin::Moves(from) = origin {
                let item = lifted[lifted.partition_point(|(other, _)| other > from)].1.clone();
                self.insert_slot(index, item)?;
            }
            if *origin == Origin::New {
                visit(index, &mut self.insert(index)?)?;
            } else if !is_done(index) {
                visit(index, &mut self.at(index)?)?;
            }
        }
        Ok(())
    }
}

impl<'e, A: Actor, S: DotStore<Actor = A>> Edit<'e, List<S>> {
    /// Descends into an item, present or not.
    pub(crate) fn into_item(self, id: Dot<A>) -> Edit<'e, S> {
        self.into_value(ItemId(id))
    }
}
