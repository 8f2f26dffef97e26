//! Takes concurrent edits from the source of a move to its destination.
//!
//! The dots of their copies are derived from their own and from the move's key. So an edit counts once, however many replicas
//! take it along.

use std::cmp::Reverse;

use causal::{Actor, Dot};

use crate::btree::BTreeSet;
use crate::kernel::renaming::{FIRST_DEFAULT, FIRST_DERIVED, Renaming, from_counter};
use crate::kernel::repair::{Address, Findings, Link, Version};
use crate::types::json::Json;
use crate::types::json::copy::{Copy, Layout};
use crate::types::json::moves::graph::{Dots, Move, Moves, overlaps};
use crate::types::json::moves::notes::Departure;
use crate::types::json::notes::Kind;
use crate::types::json::notes::conflicts::SUCCESSOR;
use crate::types::json::places::is_member;
use crate::{DotStore as _, Edit, Error};

/// The edits to copy to the destination of a move.
pub(super) struct Load<'l, A: Actor> {
    /// The contents of the source.
    pub(super) from: Option<&'l Json<A>>,
    pub(super) dots: &'l Dots<A>,
    /// The note to leave at the source, which lacks these dots so far.
    pub(super) note: Departure<A>,
}

impl<'l, A: Actor> Load<'l, A> {
    pub(super) fn following(it: &Move<A>, from: Option<&'l Json<A>>, dots: &'l Dots<A>) -> Self {
        Self { from, dots, note: Departure { is_follower: true, ..Departure::new(it.stamp().clone()) } }
    }
}

/// The later moves of a moved value, and its current place.
pub(super) struct Way<'m, A> {
    /// The later moves that it has gone through, or must still follow.
    moves: Vec<&'m Move<A>>,
    /// The place where it is.
    pub(super) now: Address<A>,
}

impl<A: Actor> Way<'_, A> {
    /// Returns the index at which the way of a move's value leads through that move again.
    pub(super) fn end_of_cycle(&self, first: &Move<A>) -> Option<usize> {
        self.moves.iter().position(|next| next.id() == first.id() && next.source == first.source)
    }
}

impl<A: Actor> Moves<'_, A> {
    /// Copies the edits at sources to the destinations of their moves. Those of an inner source go first. One step takes as
    /// many as have nothing to do with each other.
    pub(super) fn take_edits_along(
        &self,
        root: &mut Edit<'_, Json<A>>,
        findings: &mut Findings<A>,
    ) -> Result<bool, Error<A>> {
        let mut waiting = BTreeSet::new();
        for (index, it) in self.all.iter().enumerate() {
            if !self.pending(it, findings).is_empty() {
                waiting.insert((Reverse(it.source.len()), it.stamp().order(), index));
            }
        }
        let mut changed = BTreeSet::<&[Link<A>]>::new();
        for (.., index) in waiting {
            let it = &self.all[index];
            let (Some(way), Some(target)) = (self.way(it, findings), self.destination(it.id())) else { continue };
            let cargo = self.pending(it, findings);
            let is_apart = way.moves.is_empty() && !is_nested(&changed, &it.source) && !is_nested(&changed, target);
            if !changed.is_empty() && !is_apart {
                break;
            }
            if let Some(end) = way.end_of_cycle(it) {
                if self.break_cycle(root, &way.moves[..=end], findings)? {
                    return Ok(true);
                }
                continue;
            }
            if self.has_room(it, &way) {
                self.carry(root, it, Load::following(it, self.state.place_at(&it.source), &cargo), findings)?;
                self.hide_if_emptied(root, &it.source, &cargo)?;
                changed.extend([&it.source[..], target]);
                if !way.moves.is_empty() {
                    break;
                }
            }
        }
        Ok(!changed.is_empty())
    }

    /// Lists the edits that have followed a value to a member, where another has taken its place meanwhile.
    pub(super) fn list_stray_followers(&self, root: &mut Edit<'_, Json<A>>) -> Result<bool, Error<A>> {
        for it in &self.all {
            let Some(member) = self.destination(it.id()).filter(|address| is_member(address)) else { continue };
            let Some(place) = self.state.place_at(member).filter(|place| place.id().is_some()) else { continue };
            let is_shared = place.arrivals().len() > 1;
            if !is_shared && from_counter(&place.dots(), FIRST_DERIVED).is_empty() {
                continue;
            }
            let brought = self.brought_by(it);
            // A resolution may write the id anew. Unless a move has brought it, any part of the value shows that it is still there.
            let has_moved_id =
                is_shared && self.to(member).any(|any| overlaps(&self.brought_by(any), &place.id_dots()));
            let is_there =
                !has_moved_id && overlaps(&self.trace(it, &it.note.taken), &place.edits_among(&place.cargo()));
            if is_there || overlaps(&brought, &place.atom_dots()) || overlaps(&brought, &place.id_dots()) {
                continue;
            }
            let edits = place.edits_among(&place.cargo().intersection(&brought));
            let Some(witness) = edits.dots().next() else { continue };
            if root.list_version(&Version { address: member.clone(), witness, cause: SUCCESSOR, edits, value: None })? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether the edits at a member have followed another value there than the record that was removed from it.
    pub(crate) fn has_followers_of_other_value(&self, member: &[Link<A>], place: &Json<A>, record: &Json<A>) -> bool {
        let mut edits = place.cargo();
        for note in place.unresolved(Kind::Listed) {
            edits.union(&note.edits);
        }
        self.to(member).any(|it| {
            let brought = self.brought_by(it);
            let is_of_record = overlaps(&brought, &record.id_dots()) || overlaps(&brought, &record.atom_dots());
            overlaps(&brought, &edits) && !is_of_record
        })
    }

    /// Undoes the latest of some moves, each of which has put its value into that of the next.
    fn break_cycle(
        &self,
        root: &mut Edit<'_, Json<A>>,
        cycle: &[&Move<A>],
        findings: &mut Findings<A>,
    ) -> Result<bool, Error<A>> {
        // A second return would give a value names that it has had before, and those count as removed.
        let is_away = |it: &Move<A>| self.way(it, findings).is_some_and(|way| way.now != it.source);
        let open = cycle
            .iter()
            .filter(|it| !it.stamp().is_way_back() && !self.pending(it, findings).is_empty() && is_away(it));
        let Some(latest) = open.max_by_key(|it| it.stamp().order()) else { return Ok(false) };
        let Some(way) = self.way(latest, findings) else { return Ok(false) };
        let cargo = self.state.place_at(&way.now).map(Json::cargo).unwrap_or_default();
        let mut back = self.way_back(latest, way.now);
        // Without this, a value that is back already would be sent back for ever.
        if cargo.is_empty() && self.arrivals.contains_key(back.id()) {
            return Ok(false);
        }
        back.note.takes_all = true;
        self.send_back(root, latest, &back, &cargo, findings)?;
        Ok(true)
    }

    /// Returns the dots at a source that must follow its move.
    fn pending(&self, it: &Move<A>, findings: &Findings<A>) -> Dots<A> {
        let Some(source) = self.state.place_at(&it.source) else { return Dots::new() };
        if it.has_vacated {
            return source.cargo();
        }
        // Of several moves from one element, all replicas follow the same.
        if self.at(&it.source).iter().any(|other| other.has_vacated) {
            return Dots::new();
        }
        // A member may have got another value since, so only what is known to belong to this one follows.
        let mut own = self.in_taken_elements(it, source);
        own.union(&self.late_followers(it, source));
        for (id, dots) in &findings.unseen {
            if id == it.id() {
                own.union(dots);
            }
        }
        // After a cycle, a value that has moved into this one stays, unless it has gone along. A node that loads both moves finds it
        // unseen again.
        if it.has_come_back && !own.is_empty() {
            for address in self.arrivals.values().flat_map(|(address, _)| self.trail(address)) {
                let Some(inside @ [.., last]) = address.strip_prefix(&it.source[..]) else { continue };
                if !matches!(last, Link::Item(id) if it.carried.contains(id)) {
                    own = own.minus(&source.element_dots(inside));
                    own = own.minus(&source.place_at(inside).map(Json::dots).unwrap_or_default());
                }
            }
        }
        // A value that has made way for another takes along what was there before that one arrived.
        for (id, dots) in &findings.displaced {
            if it.note.displaced_by.contains(id) && overlaps(dots, &it.note.taken) {
                own.union(&dots.minus(&self.other_values_at_source(it)));
            }
        }
        if own.is_empty() {
            return own;
        }
        // An element shows only with its slot, which a repair may have replaced since.
        source.each_place_with(&own.clone(), &mut |address, _, _| {
            if matches!(address.last(), Some(Link::Item(id)) if own.contains(id)) {
                own.union(&source.element_dots(address));
            }
        });
        // Whoever has put another record here has meant that one with all later edits.
        let other_id = source.id_dots().minus(&own).minus(&it.carried);
        let mut own = source.cargo().intersection(&own);
        for id in other_id.dots().filter(|id| id.counter < FIRST_DEFAULT) {
            let later: Dots<A> = own.dots().filter(|dot| dot.actor == id.actor && dot.counter > id.counter).collect();
            own = own.minus(&later);
        }
        own
    }

    /// Returns the dots that have followed a move's value to its source, if any are there. Their repair had not seen it move on.
    fn late_followers(&self, it: &Move<A>, source: &Json<A>) -> Dots<A> {
        let mut dots = Dots::new();
        if from_counter(&source.cargo(), FIRST_DERIVED).is_empty() {
            return dots;
        }
        for earlier in self.to(&it.source) {
            if overlaps(&it.note.taken, &self.trace(earlier, &earlier.note.taken)) {
                dots.union(&self.trace(earlier, &earlier.carried));
            }
        }
        dots
    }

    /// Returns the dots at the source of a move that are in the elements which it has taken.
    fn in_taken_elements(&self, it: &Move<A>, source: &Json<A>) -> Dots<A> {
        let mut dots = Dots::new();
        source.each_place(&mut |address, place, is_removed| {
            if let Some(Link::Item(id)) = address.last()
                && is_removed
                && it.carried.contains(id)
                && !self.has_come_back(it, id)
            {
                dots.union(&place.dots());
            }
        });
        dots
    }

    /// Returns whether an undo of 0.4.0 has given an element that a move had taken its former id.
    fn has_come_back(&self, it: &Move<A>, id: &Dot<A>) -> bool {
        let mut undos = self.all.iter().map(|undo| &undo.note).filter(|undo| !undo.renamed_back.is_empty());
        undos.any(|undo| {
            let former_names = Renaming::new(&undo.names, None).dots(&undo.renamed_back);
            former_names.contains(id) || undo.renamed_back.contains(&self.renaming(it).dot(id))
        })
    }

    /// Follows a moved value through its later moves, up to the first that repeats. The value is still at the source of a move
    /// that it has not followed yet. Returns `None` if the note at the first destination is missing.
    pub(super) fn way(&self, first: &Move<A>, findings: &Findings<A>) -> Option<Way<'_, A>> {
        let mut address = self.destination(first.id())?.clone();
        let mut dots = self.trace(first, &first.note.taken);
        let mut moves = Vec::<&Move<A>>::new();
        let mut waits_at = None;
        loop {
            let around = self.around(&address);
            let has_taken = around.iter().find(|it| overlaps(&it.carried, &dots));
            let will_take = || around.iter().find(|it| it.has_vacated || overlaps(&self.pending(it, findings), &dots));
            let Some(next) = has_taken.or_else(will_take) else { break };
            if has_taken.is_none() && waits_at.is_none() {
                waits_at = Some(address.clone());
            }
            let Some(image) = self.image(&address, next) else { break };
            address = image;
            dots = self.trace(next, &dots);
            let repeats = moves.iter().any(|earlier| earlier.id() == next.id());
            moves.push(next);
            if repeats {
                break;
            }
        }
        Some(Way { moves, now: waits_at.unwrap_or(address) })
    }

    /// Returns whether edits can follow a move. If not, they stay at its source and are a conflict.
    pub(super) fn has_room(&self, it: &Move<A>, way: &Way<'_, A>) -> bool {
        let (Some(target), Some(source)) = (self.destination(it.id()), self.state.place_at(&it.source)) else {
            return false;
        };
        // Another value may have replaced the one that has moved to a member.
        if way.moves.is_empty()
            && is_member(target)
            && let Some(place) = self.state.place_at(target)
            && place.has_atoms()
            && !overlaps(&place.dots(), &self.trace(it, &it.note.taken))
        {
            return false;
        }
        target.len() + Layout::of(source).depth <= crate::MAX_DEPTH.into()
    }

    /// Takes dots from the source of a move to its destination, from where they may have to follow another.
    pub(super) fn carry(
        &self,
        root: &mut Edit<'_, Json<A>>,
        it: &Move<A>,
        load: Load<'_, A>,
        findings: &mut Findings<A>,
    ) -> Result<(), Error<A>> {
        let Some(target) = self.destination(it.id()) else { return Ok(()) };
        let mut carried = it.carried.clone();
        carried.union(load.dots);
        let edits = load.from.map(|from| from.edits_among(load.dots)).unwrap_or_default();
        let copies = self.carry_to(root, it, load, target, findings)?;
        // A member that was removed stays so wherever it goes. A move that lacks its atom has seen that, and has kept it.
        for (_, note) in self.state.place_at(&it.source).map(|source| source.notes(&[Kind::Spared])).unwrap_or_default()
        {
            if carried.covers(&note.dots) {
                findings.removed.union(&self.renaming(it).dots(&note.dots.intersection(&it.carried)));
            }
        }
        let value = self.trace(it, &it.note.taken);
        // Edits that have shown here are concurrent with all that has arrived since.
        let mut known = self.brought_by(it);
        if !findings.unshown.covers(&edits) {
            known = known.minus(&self.trace(it, &it.note.taken.intersection(&findings.unshown)));
        }
        let edits = self.renaming(it).dots(&edits).intersection(&copies);
        findings.versions.extend(self.edits_of_guessed_records(it, target, &edits, &known));
        for len in 0..=target.len() {
            // The earlier moves from that place have lost, or were undone.
            let takers = self.at(&target[..len]).iter().filter(|next| overlaps(&next.carried, &value));
            if let Some(next) = takers.max_by_key(|next| next.stamp().order()) {
                findings.unseen.push((next.id().clone(), copies.clone()));
            }
        }
        Ok(())
    }

    /// Returns the versions to list if a set has guessed at a moved value. The edits that follow it may have seen only the `known` dots.
    fn edits_of_guessed_records(
        &self,
        it: &Move<A>,
        target: &[Link<A>],
        edits: &Dots<A>,
        known: &Dots<A>,
    ) -> Vec<Version<A>> {
        let mut versions = Vec::new();
        let (Some(copy), Some(witness)) = (self.state.place_at(target), edits.dots().next()) else { return versions };
        copy.each_open_place(&mut |inside, place, _| {
            for (dot, guess) in place.guesses() {
                if overlaps(&guess.seen, &self.trace(it, &it.note.taken)) && !known.contains(dot) {
                    let (address, witness) = ([target, inside].concat(), witness.clone());
                    versions.push(Version { address, witness, cause: guess.key, edits: edits.clone(), value: None });
                }
            }
        });
        versions
    }

    /// Removes dots from the source of a move, notes that there, and adds those that a target lacks. Returns their names.
    pub(super) fn carry_to(
        &self,
        root: &mut Edit<'_, Json<A>>,
        it: &Move<A>,
        mut load: Load<'_, A>,
        target: &[Link<A>],
        findings: &mut Findings<A>,
    ) -> Result<Dots<A>, Error<A>> {
        let nothing = Json::default();
        let source = load.from.unwrap_or(&nothing);
        let renaming = self.renaming(it);
        let layout = Layout::of(source);
        // The target needs the dots, and the tombstones that they are anchored on.
        let mut needed = layout.with_anchors(load.dots.clone(), |anchor| self.seen.contains(&renaming.dot(anchor)));
        let staying = source.dots().minus(load.dots);
        // A removal leaves the contents alone, so its resets of counters stay behind.
        if source.has_atoms() || !self.is_emptied(it, findings) {
            needed = needed.minus(&source.resets_in_elements());
            // Edits in removed elements need the ids of those. An id that comes without its contents counts as removed there,
            // so the ids of the elements that stay are left out.
            let mut removed_ids = layout.ids.minus(&staying);
            // So are those of the elements which a rival has taken. They will come from that one's copy.
            for rival in self.at(&it.source).iter().filter(|rival| rival.id() != it.id()) {
                removed_ids = removed_ids.minus(&rival.carried);
            }
            needed.union(&removed_ids);
        } else {
            needed = needed.minus(&source.resets());
        }
        let mut hidden_ids = source.hidden_ids();
        // A member may have got another value since, whose removed elements stay.
        if load.note.is_follower && is_member(&it.source) {
            hidden_ids = hidden_ids.intersection(&source.part(load.dots).hidden_ids());
        }
        load.note.taken.union(&hidden_ids);
        let news = from_counter(&renaming.dots(&needed), FIRST_DERIVED).minus(self.seen);
        // An anchor that belongs to another value is a tombstone in the copy.
        findings.removed.union(&renaming.dots(&needed.intersection(&staying)).intersection(&news));
        let copy = Copy::of(source, &layout, renaming, &news);
        load.note.taken.union(load.dots);
        root.at_address(&it.source, &mut |place| {
            place.erase(&place.base.unwrap_or(&nothing).part(load.dots))?;
            place.put_note(&load.note.to_note())
        })?;
        if copy.is_sound() {
            root.at_address(target, &mut |place| place.put_copy(&copy))?;
        }
        Ok(copy.dots)
    }
}

/// Returns whether an address is one of some, or lies inside or around one.
fn is_nested<A: Actor>(others: &BTreeSet<&[Link<A>]>, address: &[Link<A>]) -> bool {
    let is_around = others.range::<&[Link<A>], _>(address..).next().is_some_and(|other| other.starts_with(address));
    is_around || (0..address.len()).any(|len| others.contains(&address[..len]))
}
