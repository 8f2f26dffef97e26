//! Compares a delta with the state that is about to merge it, and notes what the merge itself would hide.
//!
//! After the merge, a dot that was removed looks like one that a move has taken, and a concurrent edit looks like a later one.
//! Before it, a replica that lacks a note knows that all it has is earlier than that note or concurrent with it. The author
//! of an edit is always such a replica.

use std::cell::OnceCell;

use causal::{Actor, CausalContext, Dot, Hlc};

use crate::DotStore as _;
use crate::kernel::repair::{Address, Findings, Link, Merge, Version};
use crate::types::json::Json;
use crate::types::json::align::ID_NAMES;
use crate::types::json::atom::Atom;
use crate::types::json::creations::creations;
use crate::types::json::notes::{Kind, Note};

pub(super) struct Observer<'o, A: Actor> {
    /// The state and the delta, and the dots that the moves of each have taken.
    roots: [(&'o Json<A>, OnceCell<CausalContext<A>>); 2],
    pub(super) merge: &'o Merge<'o, A>,
    pub(super) findings: &'o mut Findings<A>,
    address: Address<A>,
}

const MOVES: [Kind; 2] = [Kind::Moved, Kind::Followed];
const OBSERVED: [Kind; 7] =
    [Kind::Moved, Kind::Followed, Kind::Arrived, Kind::Kept, Kind::Guessed, Kind::Replaced, Kind::Spared];

impl<'o, A: Actor> Observer<'o, A> {
    pub(super) fn run(state: &'o Json<A>, delta: &'o Json<A>, merge: &'o Merge<'o, A>, findings: &'o mut Findings<A>) {
        if merge.own.is_empty() {
            findings.is_due = true;
        } else {
            let roots = [state, delta].map(|root| (root, OnceCell::new()));
            Self { roots, merge, findings, address: Vec::new() }.visit((state, false), delta, false);
        }
    }

    /// Returns the dots that the moves of the state (0) or of the delta (1) have taken. O(n) once.
    pub(super) fn carried(&self, side: usize) -> &CausalContext<A> {
        let (root, carried) = &self.roots[side];
        carried.get_or_init(|| {
            let mut all = CausalContext::new();
            root.each_open_place(&mut |_, place, _| {
                place.notes(&MOVES).iter().for_each(|(_, note)| all.union(&note.dots))
            });
            all
        })
    }

    /// `is_away` says whether this place or one around it is a removed element, or is moved by the delta. Its value is then
    /// listed with that element, or at its destination.
    fn visit(&mut self, (ours, is_removed): (&Json<A>, bool), theirs: &Json<A>, mut is_away: bool) {
        if self.has_nothing_to_note(ours, theirs) {
            return;
        }
        is_away |= is_removed || self.is_moved(theirs);
        self.their_notes(ours, theirs, is_away);
        self.our_notes((ours, is_removed), theirs);
        if !is_away {
            self.replaced_text(ours, theirs);
        }
        let nothing = Json::default();
        let only_ours =
            ours.places().take_while(|_| !self.merge.is_named).filter(|(link, ..)| theirs.place(link).is_none());
        let only_ours: Vec<_> = only_ours.map(|(link, ..)| (link, &nothing, true)).collect();
        for (link, inner, _) in theirs.places().chain(only_ours) {
            let own = ours.place(&link).unwrap_or((&nothing, false));
            self.address.push(link);
            if !is_away && !own.1 && !self.is_moved(inner) {
                self.removed_element(ours, own.0);
            }
            self.visit(own, inner, is_away);
            self.address.pop();
        }
    }

    /// Returns whether neither side has a note, and the delta removes nothing. Flat values then stay flat.
    fn has_nothing_to_note(&self, ours: &Json<A>, theirs: &Json<A>) -> bool {
        let stays = || ours.fields.flat().is_some_and(|flat| flat.is_outside(self.merge.gone()));
        (theirs.fields.flat().is_some() || theirs.fields.is_blank()) && (ours.fields.is_blank() || stays())
    }

    fn is_moved(&self, theirs: &Json<A>) -> bool {
        theirs.note_kinds().any(|(dot, kind)| kind == Kind::Moved && !self.merge.own.contains(dot))
    }

    /// Notes the value at the current place as this replica has it.
    pub(super) fn list(&mut self, value: &Json<A>, cause: Option<(&Dot<A>, u64)>, edits: CausalContext<A>) {
        let Some(witness) = edits.dots().next().or_else(|| Some(cause?.0.clone())) else { return };
        let cause = cause.map_or(0, |(_, key)| key);
        let value = value.to_listed(&edits);
        self.findings.versions.push(Version { address: self.address.clone(), witness, cause, edits, value });
        self.findings.is_due = true;
    }

    /// Looks at the notes that are new here.
    fn their_notes(&mut self, ours: &Json<A>, theirs: &Json<A>, is_away: bool) {
        let own = self.merge.own;
        let notes = theirs.notes(&OBSERVED);
        let news = Vec::from_iter(notes.into_iter().filter(|(dot, _)| !own.contains(dot)));
        let live = OnceCell::new();
        let live = || live.get_or_init(|| ours.cargo());
        let dead = |dots: &CausalContext<A>| dots.intersection(own).minus(live());
        // Of two values that have moved to one member, a repair sends one back.
        let has_arrival = |place: &Json<A>| place.note_kinds().any(|(_, kind)| kind == Kind::Arrived);
        let is_collision = |guess: &Note<A>| {
            has_arrival(ours)
                && has_arrival(theirs)
                && !ours.atom_dots().minus(&guess.dots).minus(self.merge.gone()).is_empty()
        };
        let is_listed: Vec<bool> =
            news.iter().map(|(_, note)| note.kind == Kind::Guessed && !is_collision(note)).collect();
        for ((dot, note), is_listed) in news.iter().zip(is_listed) {
            self.findings.is_due |= note.kind.stays();
            match note.kind {
                Kind::Moved | Kind::Followed => {
                    self.note_unless_moved(dead(&note.dots));
                    // If this replica has never had the value, what it has there belongs to an earlier one.
                    if note.len > 0 && !note.dots.intersection(own).is_empty() && !self.holds_other_value(ours, note) {
                        self.findings.unseen.push((note.id.clone(), live().minus(&note.dots)));
                    }
                }
                Kind::Kept if dead(&note.other).is_empty() => self.note_unless_moved(dead(&note.dots)),
                Kind::Spared => self.note_removed(&note.dots.intersection(self.carried(0))),
                Kind::Arrived if ours.shows() => self.findings.displaced.push((note.id.clone(), live().clone())),
                Kind::Guessed if ours.shows() && !is_away && is_listed => {
                    let unseen = ours.edits_among(&live().minus(&note.dots).minus(self.merge.gone()));
                    if !unseen.is_empty() || !self.carried(0).covers(&dead(&note.dots)) {
                        self.list(ours, Some((dot, note.key)), unseen);
                    }
                }
                _ => {}
            }
        }
        self.replaced_words(ours, news.iter().filter(|(_, note)| note.kind == Kind::Replaced && !is_away).collect());
    }

    /// Returns whether the source of a move holds what was put there later, or another record that was put there concurrently.
    fn holds_other_value(&self, ours: &Json<A>, moved: &Note<A>) -> bool {
        let stays = |place: &Json<A>| !place.atom_dots().minus(&moved.dots).minus(self.merge.gone()).is_empty();
        let has_other_id = ID_NAMES.iter().filter_map(|name| ours.key(name)).any(stays);
        let arrivals = ours.note_kinds().filter(|(_, kind)| *kind == Kind::Arrived).count();
        // A node may load changes before their causes.
        let is_back = ours.notes(&[Kind::Arrived]).iter().any(|(_, arrival)| arrival.at > moved.at);
        is_back || (matches!(self.address.last(), Some(Link::Key(_))) && stays(ours) && (has_other_id || arrivals > 1))
    }

    /// Notes dots that the state lacks as removed, except those that its own moves have taken.
    fn note_unless_moved(&mut self, dots: CausalContext<A>) {
        if !dots.is_empty() {
            self.note_removed(&dots.minus(self.carried(0)));
        }
    }

    fn note_removed(&mut self, dots: &CausalContext<A>) {
        self.findings.removed.union(dots);
        self.findings.is_due |= !dots.is_empty();
    }

    /// Looks at the notes that the delta's author may not have seen. Releases without repairs need that.
    fn our_notes(&mut self, (ours, is_removed): (&Json<A>, bool), theirs: &Json<A>) {
        for (dot, note) in ours.notes(&[Kind::Moved, Kind::Followed, Kind::Kept, Kind::Guessed]) {
            self.findings.is_due |= is_removed && note.kind == Kind::Moved && !theirs.is_bottom();
            if !self.merge.is_exact || self.merge.theirs.contains(dot) {
                continue;
            }
            if note.kind == Kind::Guessed {
                // An edit that has seen the guess has a later time. An undo restores old timestamps, so its change's counts too.
                let is_earlier = self.merge.change_ms.is_some_and(|change_ms| change_ms <= note.at.millis())
                    && (Hlc(1)..note.at).contains(&theirs.latest());
                if is_earlier && theirs.note_kinds().next().is_none() {
                    let edits = theirs.edits_among(&theirs.dots().minus(self.merge.own));
                    if !edits.is_empty() {
                        self.list(theirs, Some((dot, note.key)), edits);
                    }
                }
            } else if !note.dots.intersection(self.merge.theirs).is_empty()
                && (note.kind != Kind::Kept || note.other.intersection(self.merge.gone()).is_empty())
            {
                self.note_removed(&note.dots.intersection(self.merge.gone()).minus(self.carried(1)));
            }
        }
    }

    /// Notes an element whole if the delta removes it, and has not seen all its edits.
    fn removed_element(&mut self, array: &Json<A>, element: &Json<A>) {
        let (Some(Link::Item(id)), Some(list)) = (self.address.last(), array.fields.array.store()) else { return };
        let is_removed = |dot| self.merge.theirs.contains(dot) && self.merge.gone().contains(dot);
        if element.shows() && list.presence_of(id).all(is_removed) {
            let mut edits = element.edits_among(&element.dots().minus(self.merge.gone()));
            // The edits in an element that was removed before are no part of the value.
            element.each_place(&mut |_, place, is_removed| {
                if is_removed {
                    edits = edits.minus(&place.dots());
                }
            });
            if !edits.is_empty() && !element.dots().intersection(self.merge.gone()).is_empty() {
                self.list(element, None, edits);
            }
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
