//! Observes an edit that is merged after a move or a set that it has not seen.
//!
//! A delta does not say what its author had seen, so such an edit looks like a later one. A device merges its own edit first, and
//! stores the repair. A node loads its parts in any order, and so stores a *basis* with each change: the dots that identify the values
//! inside which it edits. Those are their atoms, their ids and their guesses.

use causal::{Actor, Hlc};

use crate::DotStore as _;
use crate::kernel::repair::Version;
use crate::types::json::Json;
use crate::types::json::moves::graph::{Dots, overlaps};
use crate::types::json::notes::conflicts::SUCCESSOR;
use crate::types::json::notes::sets::Guess;
use crate::types::json::observe::Observer;
use crate::types::json::places::is_member;

impl<A: Actor> Json<A> {
    /// Returns the basis of a delta that this state has merged. O(the places that the delta names).
    pub(crate) fn basis_of(&self, delta: &Self) -> Dots<A> {
        let mut basis = Dots::new();
        // A flat value is new as a whole.
        if delta.fields.flat().is_some() {
            return basis;
        }
        for (link, edited, _) in delta.places() {
            let Some((place, _)) = self.place(&link) else { continue };
            if edited.is_edit_inside() {
                basis.union(&place.atom_dots());
                basis.union(&place.id_dots());
                basis.extend(place.guesses().into_iter().map(|(dot, _)| dot.clone()));
            }
            basis.union(&place.basis_of(edited));
        }
        basis
    }

    /// Returns whether this state has each value inside which a delta edits.
    #[cfg(all(feature = "hub", any(unix, windows)))]
    pub(crate) fn has_values_edited_by(&self, delta: &Self) -> bool {
        // An increment needs no value to add to.
        let needs_value = |edited: &Self| edited.is_edit_inside() && edited.increments().is_none_or(|it| !it.shows());
        delta.fields.flat().is_some()
            || delta.places().filter(|(_, edited, _)| needs_value(edited)).all(|(link, edited, _)| {
                self.place(&link).is_some_and(|(place, _)| place.has_atoms() && place.has_values_edited_by(edited))
            })
    }

    /// Returns whether this place of a delta writes inside a value that was there before.
    fn is_edit_inside(&self) -> bool {
        !self.has_atoms() && !self.is_bottom()
    }
}

impl<A: Actor> Observer<'_, A> {
    /// Has the edits inside a member follow the moves that have taken their value away. Returns whether there is one. An element
    /// needs none of this, since no other value takes its place.
    pub(super) fn edit_of_moved_member(&mut self, ours: &Json<A>, theirs: &Json<A>) -> bool {
        let Some(basis) = &self.merge.basis else { return false };
        if !is_member(&self.address) || !theirs.is_edit_inside() {
            return false;
        }
        let mut moves = ours.departures();
        moves.retain(|(_, note)| note.takes_all && overlaps(&note.taken, basis));
        // A set may have made it another record before the move.
        if moves.is_empty() || self.has_lost_any(basis, &moves[0].1.taken) {
            return false;
        }
        let edits = theirs.cargo().minus(self.merge.own);
        for (_, note) in moves {
            self.findings.unseen.push((note.stamp.id, edits.clone()));
        }
        self.findings.is_due = true;
        true
    }

    /// Returns whether the state has removed a dot of a basis, and has not only moved it. It is known to have moved `taken`.
    fn has_lost_any(&self, basis: &Dots<A>, taken: &Dots<A>) -> bool {
        let gone = basis.intersection(self.merge.own).minus(&self.state.root.basis_of(self.delta.root)).minus(taken);
        !gone.is_empty() && !self.moved_away().covers(&gone)
    }

    /// Lists the edits inside a value whose place has got another record. Releases without repairs need that too.
    pub(super) fn edit_of_replaced_value(&mut self, ours: &Json<A>, theirs: &Json<A>) {
        let basis = self.merge.basis.as_ref().filter(|_| !self.address.is_empty() && theirs.is_edit_inside());
        let mut causes = Vec::new();
        for (dot, guess) in ours.guesses().into_iter().filter(|(dot, _)| !self.merge.theirs.contains(dot)) {
            // The basis of a device's edit is what its node had, and that may be more than the device had.
            if basis.is_some_and(|basis| !basis.contains(dot)) || self.is_earlier(theirs, &guess) {
                causes.push(guess.key);
            }
        }
        let is_unknown = |basis| !overlaps(&ours.atom_dots(), basis) && !overlaps(&ours.id_dots(), basis);
        if causes.is_empty() && ours.id().is_some() && basis.is_some_and(is_unknown) {
            causes.push(SUCCESSOR);
        }
        if causes.is_empty() || theirs.note_kinds().next().is_some() {
            return;
        }
        let edits = theirs.edits_among(&theirs.dots().minus(self.merge.own));
        let Some(witness) = edits.dots().next() else { return };
        for cause in causes {
            // The edits of a whole netsplit are one conflict.
            let is_same = |it: &&mut Version<A>| it.value.is_none() && it.cause == cause && it.address == self.address;
            if let Some(version) = self.findings.versions.iter_mut().find(is_same) {
                version.edits.union(&edits);
                continue;
            }
            let address = self.address.clone();
            let version = Version { address, witness: witness.clone(), cause, edits: edits.clone(), value: None };
            self.findings.versions.push(version);
        }
        self.findings.is_due = true;
    }

    /// Returns whether the times show that an edit has not seen a guess. One that has seen it is later.
    fn is_earlier(&self, theirs: &Json<A>, guess: &Guess<A>) -> bool {
        // An undo restores old timestamps, so the time of its change counts too.
        self.merge.change_ms.is_some_and(|change_ms| change_ms <= guess.at.millis())
            && (Hlc(1)..guess.at).contains(&theirs.latest())
    }
}
