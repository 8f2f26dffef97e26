//! Observes the removals of [records in an object](crate::types::json::keyed_records), and the edits that come after them.

use causal::Actor;

use crate::DotStore as _;
use crate::kernel::journal::Removed;
use crate::kernel::renaming::{FIRST_DERIVED, from_counter};
use crate::types::json::Json;
use crate::types::json::moves::graph::{Dots, overlaps};
use crate::types::json::notes::Kind;
use crate::types::json::observe::{Observer, Scope};

impl<A: Actor> Observer<'_, A> {
    pub(super) fn member(&mut self, ours: &Json<A>, theirs: &Json<A>, scope: Scope) {
        if scope.is_away || scope.is_being_removed || self.has_nothing_to_note(ours, theirs) {
            return;
        }
        if self.removes_record(ours) {
            self.remember_record(ours, theirs);
        } else if ours.object_atoms().is_empty() {
            self.findings.is_due |= !ours.has_atoms() && ours.has_note(Kind::Arrived) && theirs.shows();
            self.edit_removed_record(theirs);
        } else {
            self.remove_displaced_record(ours);
        }
    }

    /// Lists a record that is removed before a repair could separate it from one that has moved to its place. Its edits then
    /// show in that one.
    fn remove_displaced_record(&mut self, ours: &Json<A>) {
        if self.findings.displaced.is_empty() {
            return;
        }
        for (dot, guess) in ours.guesses() {
            let is_here = |(_, dots): &&(_, Dots<A>)| overlaps(dots, &ours.atom_dots());
            let Some((_, displaced)) = self.findings.displaced.iter().find(is_here) else { return };
            let record = ours.restricted_to(displaced);
            let unseen = record.edits_among(&record.cargo().minus(self.merge.gone()));
            if self.merge.gone().covers(&record.atom_dots())
                && !overlaps(&guess.seen, &record.atom_dots())
                && !unseen.is_empty()
            {
                self.list(&record, Some((dot, guess.key)), unseen);
            }
        }
    }

    /// Returns whether the journal has a record at the current place or inside it.
    pub(super) fn has_removed_record(&self) -> bool {
        let records = &self.findings.journal.records;
        if records.is_empty() {
            return false;
        }
        let Some(key) = self.state.root.journal_key(&self.address) else { return false };
        records.range(key.clone()..).next().is_some_and(|(record, _)| record.starts_with(&key))
    }

    /// Returns whether the delta removes a record with its id, and does not only move it.
    fn removes_record(&self, ours: &Json<A>) -> bool {
        if self.merge.gone().is_empty() {
            return false;
        }
        let mut identity = ours.id_dots();
        if identity.is_empty() {
            return false;
        }
        identity.union(&ours.object_atoms());
        self.merge.gone().covers(&identity) && !overlaps(&identity, self.delta.carried())
    }

    fn remember_record(&mut self, ours: &Json<A>, theirs: &Json<A>) {
        let Some(key) = self.state.root.journal_key(&self.address) else { return };
        let mut removed = Removed::of(ours.clone());
        removed.is_whole = true;
        removed.seen = self.context_of(ours);
        // A node may load a repair before the removal that has caused it. No user has replaced the edits that it has erased.
        for (_, note) in ours.conflict_notes(Kind::Listed) {
            removed.seen = removed.seen.minus(&note.edits).into();
        }
        removed.is_own = self.merge.is_own_edit;
        if !self.merge.is_own_edit {
            removed.has_missed_edits = theirs.shows() || theirs.has_edits();
            let is_edited = !self.merge.gone().covers(&ours.cargo()) || removed.has_missed_edits;
            self.findings.is_due |= is_edited || theirs.has_note(Kind::Listed);
        }
        let journal = &mut self.findings.journal;
        removed.number = journal.new_number();
        journal.records.insert(key, removed);
    }

    fn edit_removed_record(&mut self, theirs: &Json<A>) {
        let is_edited = self.merge.is_named || !theirs.is_bottom();
        if !is_edited || self.findings.journal.records.is_empty() {
            return;
        }
        let Some(key) = self.state.root.journal_key(&self.address) else { return };
        let records = &mut self.findings.journal.records;
        let Some(removed) = records.get_mut(&key) else { return };
        if !self.merge.own.covers(&theirs.object_atoms()) {
            records.remove(&key);
            return;
        }
        self.findings.is_due = true;
        if !removed.is_whole || removed.has_missed_edits {
            return;
        }
        // A second removal, and the repair that lists the record, erase more than a user has erased in it.
        let erases_more = overlaps(&removed.contents.id_dots(), self.merge.gone()) || theirs.has_note(Kind::Listed);
        // The edits that another replica has taken along a move come without their erasures.
        let news = theirs.fields.object.dots().minus(self.merge.own);
        let erases_less = self.findings.merged.is_none() && !from_counter(&news, FIRST_DERIVED).is_empty();
        if erases_more || erases_less {
            // A repair's resets are no edits.
            removed.has_missed_edits = !theirs.resets().covers(&news);
            return;
        }
        removed.absorb(&theirs.only_members());
        removed.omitted.union(&removed.contents.dots().intersection(self.merge.gone()));
    }
}
