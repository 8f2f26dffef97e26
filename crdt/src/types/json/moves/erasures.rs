//! Removes the copies of what was removed inside a value while the value moved.

use causal::Actor;

use crate::kernel::repair::{Address, Findings, Link};
use crate::types::json::Json;
use crate::types::json::moves::graph::{Dots, Move, Moves, overlaps};
use crate::types::json::moves::rivals::beats;
use crate::types::json::notes::{Kind, Note};
use crate::types::json::places::is_member;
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
        self.erase(root, &live, &spared)?;
        Ok(true)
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
        let is_emptied = |place: &Json<A>| place.shows() && leaving.covers(&place.cargo());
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
            rewrites.extend(place.rewrites());
            spared.union(&place.spared_dots());
        });
        rewrites.retain(|rewrite| !overlaps(&rewrite.void_without, also_gone));
        // A rewrite that has moved names atoms which were gone by then. Those are in no journal, so the journal's dots cannot
        // tell whether it is void.
        let mut only_journaled = Dots::new();
        let mut news = erased.clone();
        while !news.is_empty() {
            let mut copies = Dots::new();
            for Passage { through: it, dots } in passages {
                let is_erased = |link: &Link<A>| matches!(link, Link::Item(id) if erased.contains(id));
                if it.source.last().is_some_and(is_erased) && !removed_elements.contains(&it.source) {
                    removed_elements.push(it.source.clone());
                }
                if overlaps(dots, &news) && !it.source.iter().any(is_erased) {
                    let passing = dots.intersection(&news);
                    copies.union(&self.renaming(it).dots(&passing));
                    only_journaled.union(&self.renaming(it).dots(&passing.minus(&it.carried)));
                }
            }
            news = copies.minus(&erased).minus(&spared);
            // Whether a rewrite is void is known only once all moves have been followed.
            if news.is_empty() {
                let known = erased.minus(&only_journaled);
                for rewrite in &rewrites {
                    if !overlaps(&rewrite.void_without, &erased) && !overlaps(&rewrite.void_without, &spared) {
                        news.union(&rewrite.copies_of(&known).minus(&erased).minus(&spared));
                    }
                }
            }
            erased.union(&news);
        }
        erased.minus(&spared)
    }

    /// Takes the values that were removed whole as members out of the erased dots, so that they become conflicts. Returns their
    /// places, and the notes for those. The notes also spare the `dropped` elements inside, which have gone with their values.
    fn spare_whole_values(&self, erased: &mut Dots<A>, dropped: &Dots<A>) -> Vec<(Address<A>, Note<A>)> {
        let mut notes = Vec::new();
        for (destination, arrival) in self.arrivals.values() {
            let address = self.place_after_moves_of_containers(destination);
            let Some(place) = self.state.place_at(&address) else { continue };
            let mut value = place.atom_dots();
            // A number that was only added to has no atom. Its element would stay, and read as `null`.
            if value.is_empty() && !is_member(&address) {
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
