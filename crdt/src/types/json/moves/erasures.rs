//! Removes the copies of what was removed inside a value while the value moved.

use causal::{Actor, Dot};

use crate::kernel::repair::{Address, Findings, Link, Version};
use crate::types::json::Json;
use crate::types::json::moves::graph::{Dots, Move, Moves, overlaps};
use crate::types::json::moves::rivals::beats;
use crate::types::json::notes::conflicts::SUCCESSOR;
use crate::types::json::notes::{Kind, Note};
use crate::types::json::places::is_member;
use crate::types::json::rewrites::Rewrite;
use crate::{Counter, DotStore as _, Edit, Error};

/// Dots that have gone through a move.
pub(super) struct Passage<'m, A> {
    pub(super) through: &'m Move<A>,
    pub(super) dots: Dots<A>,
}

impl<A: Actor> Json<A> {
    /// Returns the dots of a member that was removed while it moved here. They stay, as a conflict.
    pub(crate) fn spared_dots(&self) -> Dots<A> {
        let mut dots = Dots::new();
        for (_, note) in self.notes(&[Kind::Spared]) {
            dots.union(&note.dots);
        }
        dots
    }

    /// Returns the elements that neither show nor are removed, with their ids.
    pub(crate) fn elements_without_slots(&self) -> Vec<(&Dot<A>, &Self)> {
        let Some(list) = self.fields.array.store() else { return Vec::new() };
        let mut elements = Vec::new();
        for (id, value, is_present) in list.stored_items() {
            if is_present && value.shows() && list.slot_of_item(id).or_else(|| list.written_slot(id)).is_none() {
                elements.push((id, value));
            }
        }
        elements
    }
}

impl<A: Actor> Moves<'_, A> {
    pub(super) fn take_erasures_along<'m>(
        &'m self,
        root: &mut Edit<'_, Json<A>>,
        mut passages: Vec<Passage<'m, A>>,
        findings: &mut Findings<A>,
    ) -> Result<bool, Error<A>> {
        let mut erased = self.second_copies();
        erased.union(&findings.removed);
        erased.union(&findings.journal.erased);
        if erased.is_empty() && findings.journal.dropped.is_empty() {
            return Ok(false);
        }
        passages.extend(self.all.iter().map(|it| Passage { through: it, dots: it.carried.clone() }));
        // Edits inside an element go before its removal, so that a conflict of its copy has them.
        let all = self.state.dots();
        let erased = self.with_all_copies(erased, &Dots::new(), &passages, &mut findings.removed_elements);
        let mut live = self.without_needed_slots(erased.intersection(&all));
        let dropped = findings.journal.dropped.clone();
        let mut removed_elements = findings.removed_elements.clone();
        let dropped = self.with_all_copies(dropped, &erased, &passages, &mut removed_elements).intersection(&all);
        if live.is_empty() {
            live = dropped.clone();
            findings.removed_elements = removed_elements;
        }
        if live.is_empty() {
            return Ok(false);
        }
        // The slots of those elements have gone with them.
        let mut with_elements = erased.intersection(&all).minus(&live);
        with_elements.union(&dropped);
        let spared = self.spare_whole_values(&mut live, &with_elements);
        findings.versions.extend(self.edits_of_records_that_share_a_member(&live));
        self.erase(root, &live, &spared)?;
        Ok(true)
    }

    /// Returns the versions to list if a moved record is erased while another has its member too. Its other edits then show in that one.
    fn edits_of_records_that_share_a_member(&self, erased: &Dots<A>) -> Vec<Version<A>> {
        let mut versions = Vec::new();
        for it in &self.all {
            let Some(member) = self.destination(it.id()).filter(|address| is_member(address)) else { continue };
            let is_shared = |place: &&Json<A>| overlaps(&place.id_dots(), erased) && !erased.covers(&place.id_dots());
            let Some(place) = self.state.place_at(member).filter(is_shared) else { continue };
            let record = place.restricted_to(&self.brought_by(it).intersection(&place.cargo()));
            let edits = record.edits_among(&record.cargo().minus(erased));
            let Some(witness) = edits.dots().next() else { continue };
            if overlaps(&record.id_dots(), erased) {
                let value = Some(record.to_listed(&edits));
                versions.push(Version { address: member.clone(), witness, cause: SUCCESSOR, edits, value });
            }
        }
        versions
    }

    /// Leaves out of the removed records in the journal what was erased in them before they moved to their places.
    pub(super) fn erase_in_removed_records(&self, findings: &mut Findings<A>) {
        let mut erased = findings.removed.clone();
        erased.union(&findings.journal.erased);
        if erased.is_empty() || findings.journal.records.is_empty() {
            return;
        }
        let passages: Vec<_> = self.all.iter().map(|it| Passage { through: it, dots: it.carried.clone() }).collect();
        let erased = self.with_all_copies(erased, &Dots::new(), &passages, &mut Vec::new());
        for record in findings.journal.records.values_mut() {
            // A removal of the whole record erases nothing.
            if !overlaps(&erased, &record.contents.id_dots()) {
                record.omitted.union(&erased.intersection(&record.contents.dots()));
            }
        }
    }

    /// Spares the slots at which elements show, unless those are erased too. Dots decide between two slots of one time, so
    /// the slot that was stale in one copy of an array may be the only one left in another.
    fn without_needed_slots(&self, erased: Dots<A>) -> Dots<A> {
        let mut needed = Dots::new();
        if !erased.is_empty() {
            self.state.each_place_with(&erased, &mut |_, place, _| {
                let Some(list) = place.fields.array.store() else { return };
                if !place.has_entry_among(&erased) {
                    return;
                }
                for (id, _, is_present) in list.stored_items() {
                    if is_present && !erased.contains(id) {
                        needed.extend(list.slot_of_item(id));
                    }
                }
            });
        }
        erased.minus(&needed)
    }

    /// Gives a slot to each element whose own has become a tombstone on the way. It would neither show nor be a conflict.
    pub(super) fn restore_slots(&self, root: &mut Edit<'_, Json<A>>) -> Result<bool, Error<A>> {
        let mut unplaced = Vec::new();
        if !self.all.is_empty() {
            self.state.each_open_place(&mut |address, place, _| {
                unplaced.extend(place.elements_without_slots().into_iter().map(|(id, _)| (address.to_vec(), id)));
            });
        }
        let Some((array, id)) = unplaced.pop() else { return Ok(false) };
        root.at_address(&array, &mut |array| array.list().restore_slot(id)).map(|()| true)
    }

    /// Makes conflicts of removed elements that have moved to members, where they had these dots.
    pub(super) fn remove_members(&self, root: &mut Edit<'_, Json<A>>, dots: Dots<A>) -> Result<bool, Error<A>> {
        if dots.is_empty() {
            return Ok(false);
        }
        let onward = self.all.iter().filter(|it| !self.outlives_removal(it));
        let passages: Vec<_> = onward.map(|it| Passage { through: it, dots: it.carried.clone() }).collect();
        let copies = self.with_all_copies(dots, &Dots::new(), &passages, &mut Vec::new());
        let mut atoms = Dots::new();
        for place in self.arrivals.values().filter_map(|(address, _)| self.state.place_at(address)) {
            if copies.covers(&place.atom_dots()) {
                atoms.union(&place.atom_dots());
            }
        }
        let spared = self.spare_whole_values(&mut atoms, &Dots::new());
        self.erase(root, &atoms, &spared)?;
        Ok(!spared.is_empty())
    }

    fn erase(
        &self,
        root: &mut Edit<'_, Json<A>>,
        dots: &Dots<A>,
        spared: &[(Address<A>, Note<A>)],
    ) -> Result<(), Error<A>> {
        root.erase(&self.state.part(dots))?;
        let mut touched = Vec::new();
        self.state.each_place_with(dots, &mut |address, place, _| {
            if dots.covers(&place.atom_dots()) {
                touched.push(address.to_vec());
            }
        });
        for address in touched {
            self.hide_if_emptied(root, &address, dots)?;
        }
        for (address, note) in spared {
            root.hide(address)?;
            root.put_note_at(address, note)?;
        }
        Ok(())
    }

    /// Hides an element that loses all its dots. Otherwise it would stay in its array as `null`.
    pub(super) fn hide_if_emptied(
        &self,
        root: &mut Edit<'_, Json<A>>,
        address: &[Link<A>],
        leaving: &Dots<A>,
    ) -> Result<(), Error<A>> {
        let is_emptied = |place: &Json<A>| place.shows() && !place.restricted_to(&place.cargo().minus(leaving)).shows();
        if !is_member(address) && self.state.is_present(address) && self.state.place_at(address).is_some_and(is_emptied)
        {
            root.hide(address)?;
        }
        Ok(())
    }

    /// Adds to erased dots their copies, and the copies of those. Where that reaches an element that has moved, it is the
    /// element's removal instead.
    fn with_all_copies(
        &self,
        mut erased: Dots<A>,
        also_gone: &Dots<A>,
        passages: &[Passage<'_, A>],
        removed_elements: &mut Vec<Address<A>>,
    ) -> Dots<A> {
        let mut rewrites = Vec::new();
        let mut spared = Dots::new();
        self.state.each_open_place(&mut |_, place, _| {
            rewrites.extend(place.notes(&[Kind::Kept]).into_iter().map(|(dot, note)| (Some(dot), Rewrite::of(note))));
            rewrites.extend(place.shifted().into_iter().map(|shift| (None, shift)));
            spared.union(&place.spared_dots());
        });
        rewrites.retain(|(_, rewrite)| !overlaps(&rewrite.void_without, also_gone));
        let mut news = erased.clone();
        while !news.is_empty() {
            let mut copies = Dots::new();
            for Passage { through: it, dots } in passages {
                let is_erased = |link: &Link<A>| matches!(link, Link::Item(id) if erased.contains(id));
                if it.source.last().is_some_and(is_erased) && !removed_elements.contains(&it.source) {
                    removed_elements.push(it.source.clone());
                }
                if overlaps(dots, &news) && !it.source.iter().any(is_erased) {
                    copies.union(&self.renaming(it).dots(&dots.intersection(&news)));
                }
            }
            news = copies.minus(&erased).minus(&spared);
            // Whether a rewrite is void is known only once all moves have been followed.
            if news.is_empty() {
                for (note, rewrite) in rewrites.iter().filter(|(_, rewrite)| overlaps(&rewrite.replaced, &erased)) {
                    if !overlaps(&rewrite.void_without, &erased) && !overlaps(&rewrite.void_without, &spared) {
                        let by_others = note.and_then(|note| self.moved_with_old_atoms(note, rewrite));
                        let by_others = erased.intersection(by_others.as_ref().unwrap_or(&rewrite.replaced));
                        news.union(&rewrite.copies_of(&by_others).minus(&erased).minus(&spared));
                    }
                }
            }
            erased.union(&news);
        }
        erased.minus(&spared)
    }

    /// If a rewrite's note has moved, returns the dots that have moved together with the atoms which it has replaced. The rewrite
    /// erases any others in a repair of their own, which looks like a user's removal.
    fn moved_with_old_atoms(&self, note: &Dot<A>, rewrite: &Rewrite<A>) -> Option<Dots<A>> {
        let has_moved = || self.all.iter().any(|it| self.renaming(it).dots(&it.carried).contains(note));
        if rewrite.void_without.is_empty() || !has_moved() {
            return None;
        }
        let mut values = self.all.iter().map(|it| self.renaming(it).dots(&it.note.taken));
        Some(values.find(|value| overlaps(value, &rewrite.void_without)).unwrap_or_default())
    }

    /// Takes the values that were removed whole as members out of the erased dots, so that they become conflicts. Returns their
    /// places, and the notes for those. The notes also spare the `dropped` elements inside, which have gone with their values.
    fn spare_whole_values(&self, erased: &mut Dots<A>, dropped: &Dots<A>) -> Vec<(Address<A>, Note<A>)> {
        let mut notes = Vec::new();
        for (destination, arrival) in self.arrivals.values() {
            let address = self.place_after_moves_of_containers(destination);
            let Some(place) = self.state.place_at(&address) else { continue };
            let mut value = place.atom_dots();
            // A remnant has no atom, nor has a number that was only added to. Its element would stay, and read as `null`.
            if value.is_empty() && !is_member(&address) {
                value = place.id_dots();
                value.extend(place.increments().into_iter().flat_map(Counter::runs).map(|(tally, _)| tally));
            }
            // The removal of an element leaves its contents in the journal.
            let is_in_element = address.iter().any(|link| matches!(link, Link::Item(id) if erased.contains(id)));
            if value.is_empty() || !erased.covers(&value) || is_in_element {
                continue;
            }
            let mut dots = erased.intersection(&place.dots());
            dots.union(&dropped.intersection(&place.dots()));
            *erased = erased.minus(&dots);
            // A member without atoms is a remnant.
            if is_member(&address) {
                erased.union(&value);
            }
            notes.push((address, Note { dots, ..arrival.stamp.to_note(Kind::Spared) }));
        }
        notes
    }

    /// Returns the place of a value that has arrived at a destination. The note of its arrival does not move with a container.
    fn place_after_moves_of_containers(&self, destination: &Address<A>) -> Address<A> {
        let is_last = |address: &Address<A>| {
            let is_there = self.state.is_present(address) && self.state.place_at(address).is_some_and(Json::has_atoms);
            is_there || !self.at(address).is_empty()
        };
        // Most arrivals end here, which saves a walk through all later moves of the value.
        if is_last(destination) {
            return destination.clone();
        }
        self.trail(destination).into_iter().find(is_last).unwrap_or_else(|| destination.clone())
    }

    /// Returns the copies of edits that have followed a move, while another replica has sent them after a later move of the
    /// value from the same place.
    fn second_copies(&self) -> Dots<A> {
        let mut copies = Dots::new();
        for earlier in &self.all {
            for later in self.at(&earlier.source) {
                if later.stamp().order() > earlier.stamp().order() && !beats(later, earlier) {
                    let twice = earlier.carried.intersection(&later.carried);
                    copies.union(
                        &self.renaming(earlier).dots(&twice.minus(&earlier.note.taken).minus(&later.note.taken)),
                    );
                }
            }
        }
        copies
    }
}
