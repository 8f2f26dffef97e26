//! Records in an object that were removed while they were edited.
//!
//! An element that is removed hides the edits that come to its place. A member has nothing to hide them, so they would show as a
//! *fragment*, such as `{"paid": true}`. A repair therefore lists the record with those edits, and erases them.
//!
//! A replica that has merged the removal earlier may know only the fragment, and lists that. The author of the edits has the whole
//! record. Its note includes the first, which then no longer counts.

use causal::Actor;

use crate::kernel::journal::{Journal, Removed};
use crate::kernel::repair::{Address, Link};
use crate::types::json::Json;
use crate::types::json::align::ID_NAMES;
use crate::types::json::atom::Atom;
use crate::types::json::moves::graph::{Dots, Moves, overlaps};
use crate::types::json::notes::conflicts::{ConflictNote, REMOVAL};
use crate::types::json::notes::{Kind, Note};
use crate::types::json::places::is_member;
use crate::types::json::store::Fields;
use crate::{Counter, DotStore as _, Edit, Error};

impl<A: Actor> Json<A> {
    /// Returns the key of a record in [`Journal::records`]. It begins with a dot of this root, since an object may hold several
    /// JSON values with the same members.
    pub(super) fn journal_key(&self, address: &[Link<A>]) -> Option<Address<A>> {
        let root = self.fields.atoms.dots().next()?;
        Some([&[Link::Item(root.clone())], address].concat())
    }

    /// Returns whether a place is inside a record that the journal has as removed.
    pub(super) fn is_in_removed_record(&self, address: &[Link<A>], journal: &Journal<A>) -> bool {
        let Some(key) = self.journal_key(address) else { return false };
        (1..key.len()).any(|len| journal.records.contains_key(&key[..len]))
    }

    /// Returns the place at an address, unless it has an object again or lies in a removed element.
    fn place_of_removed_record(&self, address: &[Link<A>]) -> Option<&Self> {
        self.place_at(address).filter(|place| place.object_atoms().is_empty() && !self.is_discarded_within(address))
    }

    /// Returns the dots of a record's id.
    pub(super) fn id_dots(&self) -> Dots<A> {
        ID_NAMES.iter().find_map(|name| self.key(name)).map(Self::dots).unwrap_or_default()
    }

    /// Returns the dots that have created an object at this place.
    pub(super) fn object_atoms(&self) -> Dots<A> {
        self.fields.atoms.iter().filter(|(_, atom)| atom.value == Atom::Object).map(|(dot, _)| dot.clone()).collect()
    }

    /// Returns the members without the rest, such as a `null` that has replaced their record.
    pub(super) fn only_members(&self) -> Self {
        Self::of(Fields { object: self.fields.object.clone(), ..Fields::default() })
    }

    /// Returns the dots that the value does not show if the preferred ones win against their siblings.
    fn unshown_dots(&self, preferred: &Dots<A>) -> Dots<A> {
        let mut unshown = Dots::new();
        self.each_waiting(&mut |dot| _ = unshown.insert(dot.clone()));
        self.each_place(&mut |_, place, is_removed| {
            for (_, element) in place.elements_without_slots() {
                unshown.union(&element.dots());
            }
            if is_removed {
                unshown.union(&place.dots());
            } else if place.has_rivals() {
                let kind = place.kind_with(preferred).or(place.kind());
                let shown = kind.map(|kind| place.dots_of_kind(kind)).unwrap_or_default();
                unshown.union(&place.dots().minus(&shown));
                let mut siblings = place.dots_of_siblings();
                siblings.retain(|sibling| overlaps(sibling, &shown));
                let winner = siblings.iter().find(|sibling| overlaps(sibling, preferred)).or(siblings.first());
                for loser in siblings.iter().filter(|sibling| Some(*sibling) != winner) {
                    unshown.union(loser);
                }
            }
        });
        unshown
    }

    /// Returns whether a note at this place already has these edits of a removed record, in a value that is at least as long.
    fn lists_record(&self, edits: &Dots<A>, value: &[u8]) -> bool {
        let has_edits = |note: &ConflictNote<A>| note.is_erased && note.edits.covers(edits);
        self.conflict_notes(Kind::Resolved).iter().any(|(_, note)| has_edits(note))
            || self.conflict_notes(Kind::Listed).iter().any(|(_, note)| {
                has_edits(note) && note.value.len() >= value.len() && !note.may_lack_edits_of(edits, value)
            })
    }
}

impl<A: Actor> Moves<'_, A> {
    /// Lists each removed record to which edits have come, and erases those. Returns whether there was one.
    pub(crate) fn list_removed_records(
        &self,
        root: &mut Edit<'_, Json<A>>,
        journal: &Journal<A>,
    ) -> Result<bool, Error<A>> {
        let unknown = Removed::of(Json::default());
        let mut last_listed: Option<&[Link<A>]> = None;
        for (key, removed) in &journal.records {
            let [Link::Item(root_dot), address @ ..] = &key[..] else { continue };
            // A record comes before those inside it, and takes their edits along.
            let is_inside_listed = last_listed.is_some_and(|outer| address.starts_with(outer));
            if self.state.fields.atoms.get(root_dot).is_some()
                && !is_inside_listed
                && let Some(place) = self.state.place_of_removed_record(address)
                && let is_other = self.has_followers_of_other_value(address, place, &removed.contents)
                && root.list_removed_record(address, place, if is_other { &unknown } else { removed })?
            {
                last_listed = Some(address);
            }
        }
        if last_listed.is_some() {
            return Ok(true);
        }
        // No replica may have seen a record that was moved to a member and removed there.
        for (address, _) in self.arrivals.values().filter(|(address, _)| is_member(address)) {
            if let Some(place) = self.state.place_of_removed_record(address)
                && place.is_object()
                && place.id().is_none()
                && place.spared_dots().intersection(&place.dots()).is_empty()
                && root.list_removed_record(address, place, &unknown)?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl<A: Actor> Edit<'_, Json<A>> {
    /// Removes the value, for another to take its place. The conflicts in a place that does not show stay, as the writer has not
    /// seen them.
    pub(super) fn clear_value(&mut self) -> Result<(), Error<A>> {
        let has_conflicts = self.base.is_some_and(|place| !place.shows() && !place.find_conflicts(true).is_empty());
        if has_conflicts && !self.current().shows() { Ok(()) } else { self.clear() }
    }

    /// Erases edits, and resets the increments among them. A later increment of their author carries its running total, and would
    /// add them to the restored record again.
    fn erase_listed(&mut self, edits: &Json<A>) -> Result<(), Error<A>> {
        self.erase(edits)?;
        let mut resets = Vec::new();
        edits.each_open_place(&mut |address, place, _| {
            resets.extend(place.fields.increments.store().and_then(Counter::to_reset).map(|it| (address.to_vec(), it)));
        });
        for (address, reset) in resets {
            self.at_address(&address, &mut |number| number.counter().put(reset.clone()))?;
        }
        Ok(())
    }

    fn list_removed_record(
        &mut self,
        address: &[Link<A>],
        place: &Json<A>,
        removed: &Removed<A>,
    ) -> Result<bool, Error<A>> {
        let fragment = place.only_members();
        let is_edited = fragment.shows() || fragment.has_edits();
        let live = if is_edited { fragment.edits_among(&fragment.cargo()) } else { Dots::new() };
        let has_edits = live.is_empty() || overlaps(&live, &removed.contents.dots().minus(&removed.omitted));
        let is_whole = removed.is_whole && has_edits;
        // The erasure of a listed edit can come apart from its note, and then looks like a user's.
        let mut removed = removed.clone();
        for note in place.unresolved(Kind::Listed).iter().filter(|note| note.is_erased) {
            removed.omitted = removed.omitted.minus(&note.edits);
        }
        let record = if is_whole { self.contents_of(&removed, None)? } else { fragment };
        let unshown = record.unshown_dots(&live);

        // An edit that does not fit into this value stays for the next step.
        let to_erase = live.intersection(&record.dots()).minus(&unshown);
        let mut known = record.dots();
        if is_whole {
            known.union(&removed.seen);
            known.union(&removed.omitted);
        }
        let mut edits = to_erase.clone();
        for note in place.unresolved(Kind::Listed).iter().filter(|note| note.is_erased) {
            edits.union(&note.edits.intersection(&known).minus(&unshown));
        }

        if edits.is_empty() {
            return Ok(false);
        }
        let value = record.to_listed(&edits);
        // The writes of a migration alone are no question.
        let is_question = edits != to_erase || record.part(&to_erase).has_edits();
        // Others tell this erasure from a user's by its note.
        let needs_note = is_question && !(to_erase.is_empty() && place.lists_record(&edits, &value));
        if !to_erase.is_empty() {
            self.at_address(address, &mut |member| member.erase_listed(&place.part(&to_erase)))?;
        }
        if needs_note && let Some(Note { id, at, .. }) = self.new_note(Kind::Listed)? {
            let note = ConflictNote { id, at, cause: REMOVAL, edits, is_erased: true, value, agrees: false };
            self.put_note_at(address, &note.into_note(Kind::Listed))?;
        }
        Ok(needs_note || !to_erase.is_empty())
    }
}
