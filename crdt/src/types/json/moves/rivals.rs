//! Concurrent moves of one value, and moves of two values to one member.
//!
//! Two moves of one value make two copies. The loser's copy then follows the winner as any concurrent edit does. What both
//! have copied gets the name that the winner gave it, so it counts once. If the loser's copy has moved on, the winner is a
//! rival of that move in turn. So the value ends where the move with the highest rank has put it.

use causal::{Actor, Dot};

use crate::btree::{BTreeMap, BTreeSet};
use crate::kernel::journal::Journal;
use crate::kernel::renaming::{Pairs, Renaming, after, old_side, push_pair};
use crate::kernel::repair::{Address, Findings, Link, Version};
use crate::types::json::Json;
use crate::types::json::moves::follow::Load;
use crate::types::json::moves::graph::{Dots, Move, Moves, overlaps};
use crate::types::json::moves::notes::{Arrival, Departure, LostMove, Motive, Stamp};
use crate::types::json::notes::Kind;
use crate::types::json::notes::conflicts::SUCCESSOR;
use crate::types::json::places::{container_of, is_member};
use crate::{DotStore as _, Edit, Error};

pub(super) fn beats<A: Actor>(winner: &Move<A>, loser: &Move<A>) -> bool {
    // Two versions of a removed element may have no dot in common.
    let is_same_element =
        !is_member(&winner.source) && (winner.note.is_of_removed || loser.note.is_of_removed) && !loser.has_come_back;
    winner.stamp().order() > loser.stamp().order()
        && (is_same_element || overlaps(&loser.note.taken, &winner.note.taken))
}

impl<A: Actor> Moves<'_, A> {
    /// If two moves have copied one value, moves the loser's copy onto the winner's. A move out of a value wins against the
    /// move of that value.
    pub(super) fn merge_copies(
        &self,
        root: &mut Edit<'_, Json<A>>,
        findings: &mut Findings<A>,
    ) -> Result<bool, Error<A>> {
        // A move out of a value comes after that of the value, and must meet each copy as its author left it.
        for winner in self.all.iter().rev() {
            let Some(target) = self.destination(winner.id()) else { continue };
            if self.at(&winner.source).iter().any(|rival| beats(rival, winner)) {
                continue;
            }
            for loser in self.around(&winner.source) {
                let Some(copy) = self.unmerged_copy(winner, loser, findings) else { continue };
                let mut redirected = self.redirect(winner, loser, copy.clone(), &findings.journal);
                let cargo = self.losing_cargo(&mut redirected, loser, target);
                redirected.note.erased = self.erased_at(&copy, &redirected.note.taken);
                // A container that has moved without an element has an empty place for it, which nobody has removed.
                if let (Some(Link::Item(id)), false) = (winner.source.last(), loser.source == winner.source) {
                    redirected.note.takes_all &= loser.carried.contains(id);
                }
                self.remember_if_target_is_removed(&redirected, findings);
                let load = Load { from: self.state.place_at(&copy), dots: &cargo, note: redirected.note.clone() };
                self.carry(root, &redirected, load, findings)?;
                if copy != *target {
                    self.list_edits_left_behind(root, &copy, &cargo)?;
                    root.hide(&copy)?;
                }
                // The author of a move whose copy is gone has moved the value on, or has removed it.
                let is_given_up = self.is_removed_by_itself(&copy, &findings.journal)
                    || (self.is_discarded(&copy) && self.is_discarded(target));
                if loser.source == winner.source && !is_given_up {
                    self.note_loss(root, loser, target)?;
                }
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Lists the edits that a copy leaves in a member which it has shared with another record. They may have been meant for either.
    fn list_edits_left_behind(
        &self,
        root: &mut Edit<'_, Json<A>>,
        member: &Address<A>,
        copy: &Dots<A>,
    ) -> Result<(), Error<A>> {
        let is_shared = |place: &&Json<A>| is_member(member) && overlaps(&place.id_dots(), copy);
        let Some(place) = self.state.place_at(member).filter(is_shared) else { return Ok(()) };
        let other_id = place.id_dots().minus(copy);
        if other_id.is_empty() {
            return Ok(());
        }
        let is_by_others = |dot: &Dot<A>| other_id.dots().all(|id| id.actor != dot.actor);
        let edits: Dots<A> = place.edits_among(&place.cargo().minus(copy)).dots().filter(is_by_others).collect();
        let Some(witness) = edits.dots().next() else { return Ok(()) };
        root.list_version(&Version { address: member.clone(), witness, cause: SUCCESSOR, edits, value: None }).map(drop)
    }

    /// Returns the place of the copy that a move has made of the winner's value, unless that has been merged.
    fn unmerged_copy(&self, winner: &Move<A>, loser: &Move<A>, findings: &Findings<A>) -> Option<Address<A>> {
        let is_rival = loser.source == winner.source;
        if winner.stamp().key == loser.stamp().key || (is_rival && !beats(winner, loser)) {
            return None;
        }
        // A container that has moved after the value was sent back into it has the only copy.
        let is_taken_back =
            |back: &Move<A>| back.stamp().is_way_back() && overlaps(&self.brought_by(back), &loser.note.taken);
        if !is_rival && winner.has_come_back && self.to(&winner.source).any(is_taken_back) {
            return None;
        }
        let copy = self.image(&winner.source, loser)?;
        let merged = Stamp { key: winner.stamp().key ^ loser.stamp().key, ..winner.stamp().clone() };
        if self.at(&copy).iter().any(|it| it.stamp().is(&merged)) {
            return None;
        }
        if is_rival || overlaps(&loser.carried, &winner.carried) {
            return Some(copy);
        }
        // An element that was removed before its container moved has no copy, but edits and undos may have come to its place.
        let is_used = |address: &Address<A>| {
            let has_cargo = self.state.place_at(address).is_some_and(|place| !place.cargo().is_empty());
            has_cargo || !self.at(address).is_empty() || findings.journal.removed.contains_key(address)
        };
        (winner.has_vacated && !is_member(&loser.source) && self.trail(&copy).iter().any(is_used)).then_some(copy)
    }

    /// Returns the winner's move as one from the loser's copy.
    fn redirect(&self, winner: &Move<A>, loser: &Move<A>, copy: Address<A>, journal: &Journal<A>) -> Move<A> {
        let to_copy = self.renaming(loser);
        let to_target = self.renaming(winner);
        let mut listed = old_side(&winner.note.names);
        listed.union(&old_side(&loser.note.names));
        let mut names = Pairs::new();
        for (old, len, copied) in to_copy.pairs(&listed) {
            for (piece, len, new) in to_target.pieces(&old, len) {
                push_pair(&mut names, after(&copied, piece.counter - old.counter), len, new);
            }
        }
        // A third move that has lost may have brought some of the winner's dots to the copy.
        let claimed = to_copy.dots(&winner.carried);
        let mut common = to_copy.dots(&winner.carried.intersection(&loser.carried));
        if !common.is_empty() {
            common.union(&claimed.intersection(&self.brought_by(loser)));
        }
        // Derived names combine their keys by XOR. So this key undoes the loser's, and applies the winner's.
        let mut note = Departure::new(Stamp { key: winner.stamp().key ^ loser.stamp().key, ..winner.stamp().clone() });
        note.names = names;
        note.taken = if common.is_empty() { claimed } else { common.clone() };
        let has_moved_on = self.around(&copy).iter().any(|it| it.source == copy || overlaps(&it.carried, &note.taken));
        note.is_of_removed = common.is_empty() || (!has_moved_on && self.is_discarded(&copy));
        // The journal may have an element that the winner has moved without, and must learn what was erased in it.
        if loser.source == winner.source
            && winner.has_vacated
            && self.state.place_at(&copy).is_some_and(Json::has_atoms)
        {
            let mut others = to_copy.dots(&loser.carried);
            // One that has moved out follows its own move.
            for removed in self.inside(&copy).iter().filter_map(|inner| journal.removed.get(&inner.source)) {
                others = others.minus(&removed.contents.dots());
            }
            note.taken = common;
            note.taken.union(&others);
        }
        note.renamed_back = to_copy.dots(&winner.note.renamed_back);
        Move::new(copy, note)
    }

    /// Returns the dots that a redirected move takes from the loser's copy, and completes its note.
    fn losing_cargo(&self, redirected: &mut Move<A>, loser: &Move<A>, target: &Address<A>) -> Dots<A> {
        let nothing = Json::default();
        let place = self.state.place_at(&redirected.source).unwrap_or(&nothing);
        let cargo = place.cargo();
        let copied = cargo.intersection(&self.renaming(loser).dots(&loser.carried));
        if target.starts_with(&redirected.source) {
            return copied;
        }
        if is_member(&redirected.source) {
            // The member may hold another value too, which stays.
            let is_shared = |dots: Dots<A>| overlaps(&dots, &copied) && !copied.covers(&dots);
            // A record that was removed while it moved has lost its atom.
            if is_shared(place.atom_dots()) || (place.has_note(Kind::Spared) && is_shared(place.id_dots())) {
                let arrivals = place.arrivals().into_iter().map(|(_, arrival)| arrival.stamp.id);
                redirected.note.displaced_by.extend(arrivals.filter(|id| id != loser.id()));
                return copied;
            }
            // It may also hold another value instead.
            if !overlaps(&cargo, &redirected.carried) {
                return Dots::new();
            }
        }
        redirected.note.takes_all = true;
        // If the copy has moved on, the edits left here follow later. Their anchors must arrive first, or would become tombstones.
        let has_moved_on = self.around(&redirected.source).iter().any(|it| it.has_vacated);
        if has_moved_on { Dots::new() } else { cargo }
    }

    /// Returns those of some dots of a value that are gone, and have not moved on.
    fn erased_at(&self, address: &[Link<A>], dots: &Dots<A>) -> Dots<A> {
        let live = self.state.place_at(address).map(Json::dots).unwrap_or_default();
        let mut erased = dots.intersection(self.seen).minus(&live);
        for it in self.around(address).into_iter().chain(self.inside(address)) {
            erased = erased.minus(&it.carried);
        }
        erased
    }

    /// Notes with the value at an address that a move of it has lost.
    fn note_loss(&self, root: &mut Edit<'_, Json<A>>, lost: &Move<A>, value: &[Link<A>]) -> Result<(), Error<A>> {
        let Some((wanted, arrival)) = self.arrivals.get(lost.id()) else { return Ok(()) };
        if arrival.motive == Motive::Rescue {
            return Ok(());
        }
        let note = LostMove { stamp: arrival.stamp.clone(), agrees: container_of(wanted) == container_of(value) };
        root.put_note_at(value, &note.to_note())
    }

    /// If two values have moved to one member, sends the earlier one back.
    pub(super) fn separate(&self, root: &mut Edit<'_, Json<A>>, findings: &mut Findings<A>) -> Result<bool, Error<A>> {
        let mut holders = BTreeMap::<&Address<A>, &Move<A>>::new();
        for it in self.all.iter().filter(|it| self.arrival_if_original(it).is_some()) {
            let Some(member) = self.destination(it.id()).filter(|address| is_member(address)) else { continue };
            let Some(place) = self.state.place_at(member).filter(|place| place.arrivals().len() > 1) else { continue };
            if !overlaps(&self.brought_by(it), &place.atom_dots()) {
                continue;
            }
            let Some(rival) = holders.insert(member, it) else { continue };
            let [own, other] = [it, rival].map(|it| (it.stamp().is_way_back(), it.stamp().order()));
            let (winner, loser) = if own > other { (it, rival) } else { (rival, it) };
            if !loser.stamp().is_way_back() {
                let mut back = self.way_back(loser, member.clone());
                back.note.displaced_by.insert(winner.id().clone());
                // Had its author seen the other value, it would have made this repair before any further edit.
                let is_later = |dot: &Dot<A>| dot.actor == loser.id().actor && dot > loser.id();
                let mut value = self.brought_by(loser).intersection(&place.cargo());
                value.extend(place.edits_among(&place.cargo().minus(&self.brought_by(winner))).dots().filter(is_later));
                self.send_back(root, loser, &back, &value, findings)?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the dots of the other values that have moved to the member which a move leaves.
    pub(super) fn other_values_at_source(&self, it: &Move<A>) -> Dots<A> {
        let mut others = Dots::new();
        for other in self.to(&it.source) {
            let brought = self.brought_by(other);
            if !overlaps(&brought, &it.note.taken) {
                others.union(&brought);
            }
        }
        others
    }

    /// Hides the elements that are in their arrays only because a repair has sent them back, and that have left all the same.
    /// Either one was removed, or two replicas have sent it back, and one has moved it on before it saw the other's repair.
    pub(super) fn hide_void_returns(&self, root: &mut Edit<'_, Json<A>>) -> Result<bool, Error<A>> {
        let mut hidden = BTreeSet::new();
        for (address, _) in self.arrivals.values().filter(|(_, arrival)| arrival.stamp.is_way_back()) {
            if self.state.is_void_return(address) && hidden.insert(address) {
                root.hide(address)?;
                // Without a new note of the move, this would read as a removal of the record.
                if let Some(onward) = self.at(address).iter().find(|it| !it.has_come_back) {
                    root.put_note_at(address, &onward.note.to_note())?;
                }
            }
        }
        Ok(!hidden.is_empty())
    }

    /// Returns the dots that a move has brought to its destination, from all its sources.
    pub(super) fn brought_by(&self, it: &Move<A>) -> Dots<A> {
        let mut dots = Dots::new();
        for part in self.all.iter().filter(|part| part.id() == it.id()) {
            dots.union(&self.trace(part, &part.carried));
        }
        dots
    }

    /// Returns the move that undoes another, whose value is at this place now. All replicas derive the same one.
    pub(super) fn way_back(&self, lost: &Move<A>, now: Address<A>) -> Move<A> {
        let key = lost.stamp().key.rotate_left(32);
        let id = Renaming::new(&[], Some((self.derivation, key))).dot(lost.id());
        Move::new(now, Departure::new(Stamp { id, rank: lost.stamp().rank.next(), key }))
    }

    /// Takes the value of a move, which is these dots, back to its source.
    pub(super) fn send_back(
        &self,
        root: &mut Edit<'_, Json<A>>,
        lost: &Move<A>,
        back: &Move<A>,
        dots: &Dots<A>,
        findings: &mut Findings<A>,
    ) -> Result<(), Error<A>> {
        findings.unseen.retain(|(id, _)| id != lost.id());
        let load = Load { from: self.state.place_at(&back.source), dots, note: back.note.clone() };
        self.carry_to(root, back, load, &lost.source, findings)?;
        root.hide(&back.source)?;
        if let [array @ .., Link::Item(id)] = &lost.source[..] {
            root.at_address(array, &mut |array| array.list().restore_item(id))?;
        }
        let arrival = Arrival { stamp: back.stamp().clone(), motive: Motive::Move, settles: Dots::new() };
        root.put_note_at(&lost.source, &arrival.to_note())?;
        self.note_loss(root, lost, &lost.source)
    }
}

impl<A: Actor> Json<A> {
    /// Returns whether an element is one that [`Moves::hide_void_returns`] hides.
    fn is_void_return(&self, address: &[Link<A>]) -> bool {
        let [array @ .., Link::Item(id)] = address else { return false };
        let Some(list) = self.place_at(array).and_then(|it| it.fields.array.store()) else { return false };
        let Some((place, true)) = list.item(id) else { return false };
        let mut returns = place.arrivals();
        returns.retain(|(_, arrival)| arrival.stamp.is_way_back());
        let is_emptied = returns.len() > 1 && (!place.shows() || place.is_remnant());
        // A repair puts the element back before it leaves its note. A restore by the same replica comes after that note.
        let is_by_repair = |dot: &Dot<A>| returns.iter().any(|(note, _)| note.actor == dot.actor && dot < *note);
        (is_emptied || place.has_note(Kind::Spared)) && list.presence_of(id).into_iter().all(is_by_repair)
    }
}
