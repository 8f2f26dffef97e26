//! Compares a delta with the state that is about to merge it, and notes what the merge itself would hide.
//!
//! After the merge, a dot that was removed looks like one that a move has taken, and a concurrent edit looks like a later one.
//! Before it, a replica that lacks a note knows that all it has is earlier than that note or concurrent with it. The author
//! of an edit is always such a replica. A node may forget what it has observed, so it stores a [basis] with each change.

pub(crate) mod basis;
mod elements;
mod members;

use std::cell::OnceCell;
use std::sync::Arc;

use causal::{Actor, CausalContext, Dot};

use crate::DotStore as _;
use crate::kernel::repair::{Address, Findings, Link, Merge, Version};
use crate::types::json::Json;
use crate::types::json::align::ID_NAMES;
use crate::types::json::atom::Atom;
use crate::types::json::creations::creations;
use crate::types::json::moves::graph::overlaps;
use crate::types::json::moves::notes::Departure;
use crate::types::json::notes::Kind;
use crate::types::json::notes::conflicts::REMOVAL;
use crate::types::json::observe::elements::Element;
use crate::types::json::places::is_member;
use crate::types::json::rewrites::Rewrite;

pub(super) struct Observer<'o, A: Actor> {
    state: Side<'o, A>,
    delta: Side<'o, A>,
    pub(super) merge: &'o Merge<'o, A>,
    pub(super) findings: &'o mut Findings<A>,
    address: Address<A>,
    /// A copy of the context of the state, for the journal.
    own: OnceCell<Arc<CausalContext<A>>>,
    has_moves: bool,
    /// The dots of the state's copies that the delta has as removed, and whether it is a repair that takes edits along.
    gone: CausalContext<A>,
    has_followers: bool,
    /// The dots that one side has removed and the other has copied.
    erased: CausalContext<A>,
    /// The dots that have gone together with whole elements.
    dropped: CausalContext<A>,
}

struct Side<'o, A: Actor> {
    root: &'o Json<A>,
    carried: OnceCell<CausalContext<A>>,
}

impl<'o, A: Actor> Side<'o, A> {
    fn of(root: &'o Json<A>) -> Self {
        Self { root, carried: OnceCell::new() }
    }

    /// Returns its [carried dots](Json::carried_dots). O(n) once.
    fn carried(&self) -> &CausalContext<A> {
        self.carried.get_or_init(|| self.root.carried_dots())
    }
}

impl<A: Actor> Json<A> {
    /// Returns the dots that its moves have taken, and its repairs have replaced. They are gone, but nobody has removed them.
    pub(super) fn carried_dots(&self) -> CausalContext<A> {
        let mut all = CausalContext::new();
        self.each_open_place(&mut |address, place, _| {
            for (_, note) in place.departures() {
                all.union(&note.taken);
                // A move ends the presence of an element, and that is no removal.
                if let Some(Link::Item(id)) = address.last() {
                    all.insert(id.clone());
                }
            }
            for shifted in place.shifted() {
                all.union(&shifted.replaced);
            }
            for note in place.reinsertions() {
                all.union(&note.replaced);
            }
        });
        all
    }
}

/// The flags that a place inherits from those around it.
#[derive(Clone, Copy, Default)]
struct Scope {
    /// It is a removed element, or the delta moves it. Its value is then listed with that element, or at its destination.
    is_away: bool,
    /// The state has a move from it.
    is_source: bool,
    /// The delta's edits of it must follow such a move.
    is_following: bool,
    /// The delta removes it as an element.
    is_being_removed: bool,
    /// The depth of the outermost element whose contents the state has dropped with its removal.
    discarded_at: Option<usize>,
}

impl<'o, A: Actor> Observer<'o, A> {
    pub(super) fn run(state: &'o Json<A>, delta: &'o Json<A>, merge: &'o Merge<'o, A>, findings: &'o mut Findings<A>) {
        if merge.own.is_empty() && !merge.is_own_edit {
            findings.is_due = true;
            return;
        }
        // A patch leaves out the erasures in what this replica has removed, so a replaced word would stay beside the new one.
        if !merge.is_exact {
            findings.journal.records.values_mut().for_each(|record| record.has_missed_edits = true);
        }
        let mut observer = Self {
            state: Side::of(state),
            delta: Side::of(delta),
            merge,
            findings,
            address: Vec::new(),
            own: OnceCell::new(),
            has_moves: false,
            gone: CausalContext::new(),
            has_followers: false,
            erased: CausalContext::new(),
            dropped: CausalContext::new(),
        };
        observer.visit(state, delta, Scope::default());
        if !merge.is_own_edit {
            observer.findings.unshown.union(&merge.theirs.minus(merge.own));
        }
        // Such a repair erases nothing. Its tombstones are the anchors of what follows.
        if !(observer.has_followers && merge.is_named) {
            let gone = std::mem::take(&mut observer.gone);
            observer.note_removed(&gone);
        }
        observer.findings.removed.union(&observer.erased.minus(&observer.dropped));
        let journal = &mut observer.findings.journal;
        journal.dropped.union(&observer.erased.intersection(&observer.dropped));
        if observer.has_moves && (merge.is_own_edit || journal.needed_from.is_some()) {
            let first = journal.next;
            journal.log_moves(state, delta, merge.own);
            if merge.is_own_edit {
                journal.keep_sources(state, first);
            }
        }
    }

    /// Returns the dots that the moves of the state have taken.
    pub(super) fn moved_away(&self) -> &CausalContext<A> {
        self.state.carried()
    }

    fn visit(&mut self, ours: &Json<A>, theirs: &Json<A>, mut scope: Scope) {
        scope.is_source |= ours.has_note(Kind::Moved);
        if self.has_nothing_to_note(ours, theirs) {
            return;
        }
        let is_moved = self.is_moved(theirs);
        self.has_followers |=
            theirs.has_note(Kind::Followed) && theirs.departures().iter().any(|(_, note)| note.is_follower);
        self.has_moves |= is_moved || self.has_followers;
        if self.merge.is_own_edit {
            // Others may have brought back the same, and the journal may have more edits of it.
            let is_revival = is_moved && theirs.has_note_of_removal();
            self.findings.is_due |= is_revival
                || theirs.has_note(Kind::Overruled)
                || (ours.has_atoms() && !theirs.reinsertions().is_empty());
        } else {
            self.findings.is_due |= ours.has_atoms() && ours.meets_reinsertion(theirs);
            if (scope.is_being_removed && ours.has_note(Kind::Moved)) || (scope.discarded_at.is_some() && is_moved) {
                self.note_emptied(ours, scope);
            }
            self.their_moves(ours, theirs, scope);
            scope.is_away |= is_moved && !self.stays_at_member(ours);
            self.their_sets(ours, theirs, scope);
            scope.is_following |= self.edit_of_moved_member(ours, theirs);
            self.our_notes(ours, theirs, scope);
            if !scope.is_away {
                self.replaced_text(ours, theirs);
                self.replaced_result(ours, theirs);
            }
        }
        let nothing = Json::default();
        let mut places: Vec<_> = theirs.places().map(|(link, ..)| link).collect();
        if !self.merge.is_named {
            places.extend(ours.places().map(|(link, ..)| link).filter(|link| theirs.place(link).is_none()));
        }
        for link in places {
            let [own, other] = [ours, theirs].map(|side| side.place(&link).map_or(&nothing, |(inner, _)| inner));
            self.address.push(link.clone());
            let inner_scope = match &link {
                Link::Item(id) => self.element(&Element::of(id, ours, [own, other]), scope),
                Link::Key(_) => {
                    self.member(own, other, scope);
                    scope
                }
            };
            self.visit(own, other, inner_scope);
            self.address.pop();
        }
    }

    /// Returns whether neither side has a note, and the delta removes nothing. Flat values then stay flat.
    fn has_nothing_to_note(&self, ours: &Json<A>, theirs: &Json<A>) -> bool {
        let stays = || ours.fields.flat().is_some_and(|flat| flat.is_outside(self.merge.gone()));
        (theirs.fields.flat().is_some() || theirs.fields.is_blank())
            && (ours.fields.is_blank() || stays())
            && (theirs.fields.is_blank() || !self.has_removed_record())
    }

    fn is_moved(&self, theirs: &Json<A>) -> bool {
        theirs.note_kinds().any(|(dot, kind)| kind == Kind::Moved && !self.merge.own.contains(dot))
    }

    /// Returns whether this is a member whose value no move of the delta takes. Those have taken other values from there.
    fn stays_at_member(&self, ours: &Json<A>) -> bool {
        is_member(&self.address) && ours.has_atoms() && !overlaps(&ours.atom_dots(), self.delta.carried())
    }

    /// Notes the value at the current place as this replica has it.
    pub(super) fn list(&mut self, value: &Json<A>, cause: Option<(&Dot<A>, u64)>, edits: CausalContext<A>) {
        let Some(witness) = edits.dots().next().or_else(|| Some(cause?.0.clone())) else { return };
        let cause = cause.map_or(REMOVAL, |(_, key)| key);
        let value = Some(value.to_listed(&edits));
        self.findings.versions.push(Version { address: self.address.clone(), witness, cause, edits, value });
        self.findings.is_due = true;
    }

    /// Looks at the notes of moves that are new here.
    fn their_moves(&mut self, ours: &Json<A>, theirs: &Json<A>, scope: Scope) {
        let own = self.merge.own;
        if theirs.note_kinds().all(|(dot, _)| own.contains(dot)) {
            return;
        }
        // A move between arrays that has met no other edit needs no repair, and so no look at the whole document.
        let is_plain = self.merge.is_named && !scope.is_away && !scope.is_source && !is_member(&self.address);
        for (_, note) in theirs.departures().iter().filter(|(dot, _)| !own.contains(dot)) {
            let live = ours.cargo();
            let known = note.taken.intersection(own);
            self.findings.is_due |=
                !is_plain || note.is_follower || !live.covers(&known) || !self.merge.gone().covers(&live);
            // A place that never had the value, or has lost it whole, tells nothing about erasures.
            let had_value = note.takes_all || note.is_follower || is_member(&self.address);
            if had_value && (!note.is_of_removed || overlaps(&note.taken, &ours.atom_dots())) {
                self.note_if_erased(known.minus(&live).minus(&ours.hidden_ids()), scope);
            }
            // If this replica has never had the value, what it has there belongs to an earlier one.
            if self.findings.is_due && note.takes_all && !known.is_empty() && !self.holds_other_value(ours, note) {
                let unseen = live.minus(&note.taken).minus(&self.left_by_earlier_values(ours, note));
                self.findings.unseen.push((note.stamp.id.clone(), unseen));
            }
        }
        for (_, arrival) in theirs.arrivals().into_iter().filter(|(dot, _)| !own.contains(dot)) {
            self.findings.is_due |= !is_plain || !ours.is_bottom();
            if ours.shows() {
                self.findings.displaced.push((arrival.stamp.id, ours.cargo()));
            }
        }
        for (_, kind) in theirs.note_kinds().filter(|(dot, _)| !own.contains(dot)) {
            self.findings.is_due |= matches!(kind, Kind::Overruled | Kind::Spared) || !theirs.lost_moves().is_empty();
            if kind == Kind::Spared {
                self.note_removed(&theirs.spared_dots().intersection(self.moved_away()));
            }
        }
    }

    /// Looks at the notes of sets that are new here.
    fn their_sets(&mut self, ours: &Json<A>, theirs: &Json<A>, scope: Scope) {
        let own = self.merge.own;
        let live = OnceCell::new();
        let live = || live.get_or_init(|| ours.cargo());
        let dead = |dots: &CausalContext<A>| dots.intersection(own).minus(live());
        for (_, note) in theirs.notes(&[Kind::Kept]).into_iter().filter(|(dot, _)| !own.contains(dot)) {
            let rewrite = Rewrite::of(note);
            // After a move, this state may never have had those dots under their new names.
            if live().covers(&rewrite.void_without) {
                self.note_if_erased(dead(&rewrite.replaced).minus(&ours.rewritten_dots()), scope);
            }
        }
        if scope.is_away {
            return;
        }
        for (dot, guess) in theirs.guesses().into_iter().filter(|(dot, _)| !own.contains(dot) && ours.shows()) {
            // Of two values that have moved to one member, a repair sends one back.
            let has_other = !ours.atom_dots().minus(&guess.seen).minus(self.merge.gone()).is_empty();
            let is_collision = has_other && ours.has_note(Kind::Arrived) && theirs.has_note(Kind::Arrived);
            let unseen = ours.edits_among(&live().minus(&guess.seen).minus(self.merge.gone()));
            if !is_collision && (!unseen.is_empty() || !self.moved_away().covers(&dead(&guess.seen))) {
                self.list(ours, Some((dot, guess.key)), unseen);
            }
        }
        let mut replacements = theirs.replacements();
        replacements.retain(|(dot, _)| !own.contains(dot));
        self.replaced_words(ours, &replacements);
    }

    /// Returns whether the source of a move holds what was put there later, or another record that was put there concurrently.
    fn holds_other_value(&self, ours: &Json<A>, moved: &Departure<A>) -> bool {
        let stays = |place: &Json<A>| !place.atom_dots().minus(&moved.taken).minus(self.merge.gone()).is_empty();
        let has_other_id = ID_NAMES.iter().filter_map(|name| ours.key(name)).any(stays);
        // A node may load changes before their causes.
        let is_back = ours.arrival_rank() > moved.stamp.rank;
        let is_other = stays(ours) && (has_other_id || ours.arrivals().len() > 1);
        // A record that was removed while it moved here has lost its atom.
        let is_other_remnant = has_other_id && ours.has_note(Kind::Spared);
        is_back || (is_member(&self.address) && (is_other || is_other_remnant))
    }

    /// Returns the dots that were at the source of a move before its value arrived there.
    fn left_by_earlier_values(&self, ours: &Json<A>, moved: &Departure<A>) -> CausalContext<A> {
        let mut earlier = CausalContext::new();
        for (id, dots) in self.findings.displaced.iter().filter(|(_, dots)| !overlaps(dots, &moved.taken)) {
            if ours.arrivals().iter().any(|(_, arrival)| arrival.stamp.id == *id) {
                earlier.union(dots);
            }
        }
        earlier
    }

    /// Notes dots that the state lacks as erased, unless they have moved, or were dropped with a whole element.
    fn note_if_erased(&mut self, dots: CausalContext<A>, scope: Scope) {
        // The journal knows that of a removed element.
        if scope.discarded_at.is_none() && !dots.is_empty() {
            self.note_removed(&dots.minus(self.moved_away()));
            self.dropped.union(&self.findings.journal.dropped_inside(&self.address));
        }
    }

    fn note_removed(&mut self, dots: &CausalContext<A>) {
        self.erased.union(dots);
        self.findings.is_due |= !dots.is_empty();
    }

    /// Looks at the notes that the delta's author may not have seen.
    fn our_notes(&mut self, ours: &Json<A>, theirs: &Json<A>, scope: Scope) {
        self.findings.is_due |= scope.is_away && ours.has_note(Kind::Moved) && !theirs.is_bottom();
        if !self.merge.is_exact || scope.is_being_removed {
            return;
        }
        let merge = self.merge;
        let mut copied = CausalContext::new();
        for (_, note) in ours.departures().iter().filter(|(dot, _)| !merge.theirs.contains(dot)) {
            copied.union(&note.taken);
        }
        if !scope.is_following {
            self.edit_of_replaced_value(ours, theirs);
        }
        let (known, unseen): (Vec<_>, Vec<_>) =
            ours.notes(&[Kind::Kept]).into_iter().partition(|(dot, _)| merge.theirs.contains(dot));
        for (_, note) in unseen {
            // Two replicas may make the same rewrite. The sender then lacks the replaced dots because of its own.
            if known.iter().any(|(_, twin)| twin.dots == note.dots && twin.pairs == note.pairs) {
                continue;
            }
            let rewrite = Rewrite::of(note);
            if overlaps(&rewrite.replaced, merge.theirs) && !overlaps(&rewrite.void_without, merge.gone()) {
                // Those that are live beside the note have followed a move, and a repair erases them for the rewrite.
                copied.union(&rewrite.replaced.minus(&ours.dots()).minus(&theirs.rewritten_dots()));
            }
        }
        if overlaps(&copied, merge.theirs) {
            self.gone.union(&copied.intersection(merge.gone()).minus(self.delta.carried()));
        }
    }

    /// Notes an array or a text whole if it has been edited, and the result of another run of a migration replaces it.
    fn replaced_result(&mut self, ours: &Json<A>, theirs: &Json<A>) {
        let losers = &self.findings.edited_losers;
        if losers.is_empty() || !overlaps(&ours.atom_dots(), losers) {
            return;
        }
        if let Some(winner) =
            ours.fields.atoms.dots().chain(theirs.fields.atoms.dots()).find(|dot| !losers.contains(dot))
        {
            self.list(ours, Some((winner, winner.counter)), CausalContext::new());
        }
    }

    /// Notes a text whole if the delta writes it anew, and has not seen all that was typed. That has lost its place then.
    fn replaced_text(&mut self, ours: &Json<A>, theirs: &Json<A>) {
        let is_removed = |dot| self.merge.theirs.contains(dot) && self.merge.gone().contains(dot);
        let is_text = |(_, atom): &(&Dot<A>, &crate::Stamped<Atom>)| atom.value == Atom::Text;
        let mut atoms = ours.fields.atoms.iter().filter(is_text);
        let Some(text) = ours.text().filter(|_| atoms.any(|(dot, _)| is_removed(dot))) else { return };
        let staying = ours.fields.atoms.part(&ours.atom_dots().minus(self.merge.gone()));
        if theirs.fields.atoms.iter().chain(staying.iter()).any(|atom| is_text(&atom)) {
            let mut typed = text.dots().minus(self.merge.gone());
            creations(&staying, &Atom::Text).iter().for_each(|creation| typed = typed.minus(&creation.dots()));
            if !typed.is_empty() {
                self.list(ours, None, typed);
            }
        }
    }
}
