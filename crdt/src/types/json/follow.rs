//! The repairs that moves need.
//!
//! An edit that is concurrent with a move arrives at its source, and is copied to its destination. The copy's dots are derived
//! from the edit's and the move's, so it counts once however many replicas make it. If a value was moved twice, the copy
//! of the earlier move follows the later one in the same way.

use std::collections::{BTreeMap, BTreeSet};

use causal::{Actor, CausalContext, Dot, Hlc};

use crate::kernel::renaming::{Derivation, FIRST_DERIVED, Pairs, Renaming, after, from_counter, old_side, push_pair};
use crate::kernel::repair::{Address, Findings, Link, renamed};
use crate::kernel::runs::{collect, run_of};
use crate::types::json::Json;
use crate::types::json::copy::{Copy, Layout};
use crate::types::json::notes::{Kind, Note};
use crate::{Counter, DotStore as _, Edit, Error};

type Dots<A> = CausalContext<A>;

/// One move at one source.
#[derive(Clone)]
struct Move<A> {
    source: Address<A>,
    /// Its first note there.
    note: Note<A>,
    /// The dots that it has taken, and those that have followed it.
    carried: Dots<A>,
    /// Whether the source is an element that it has left for good, so that everything there belongs to it.
    has_vacated: bool,
}

impl<A: Actor> Move<A> {
    /// Returns whether a note at its source is one of this move. The key tells the copies of one value apart.
    fn is(&self, note: &Note<A>) -> bool {
        self.note.id == note.id && self.note.key == note.key
    }

    /// Returns whether a repair has made it, to undo another. Its value has nowhere else to go.
    fn is_way_back(&self) -> bool {
        self.note.id.counter >= FIRST_DERIVED
    }

    fn rank(&self) -> (Hlc, Dot<A>) {
        (self.note.at, self.note.id.clone())
    }
}

/// The moves of a state.
pub(super) struct Moves<'j, A: Actor> {
    state: &'j Json<A>,
    seen: &'j Dots<A>,
    derivation: Derivation<A>,
    /// By ascending source.
    all: Vec<Move<A>>,
    /// The destination of each, and its note.
    arrivals: BTreeMap<Dot<A>, (Address<A>, Note<A>)>,
    /// The copies to which undos have given their former names back, and those names.
    sent_back: Dots<A>,
    returned: Dots<A>,
}

/// A move of a part of an edit.
pub(super) struct Relocation<A> {
    /// The address of that part within the edit.
    pub(super) source: Address<A>,
    pub(super) target: Address<A>,
    pub(super) renaming: Renaming<A>,
    /// Whether the edit has removed the value that has moved.
    pub(super) is_removal: bool,
}

fn overlaps<A: Actor>(one: &Dots<A>, other: &Dots<A>) -> bool {
    !one.intersection(other).is_empty()
}

impl<'j, A: Actor> Moves<'j, A> {
    pub(super) fn of(state: &'j Json<A>, seen: &'j Dots<A>, derivation: Derivation<A>) -> Self {
        let (mut all, mut arrivals) = (Vec::<Move<A>>::new(), BTreeMap::new());
        state.each_open_place(&mut |address, place, is_removed| {
            let (first, mut arrived_at) = (all.len(), None);
            for (_, note) in place.notes(&[Kind::Arrived]) {
                arrived_at = arrived_at.max(Some((note.at, note.id.clone())));
                arrivals.insert(note.id.clone(), (address.to_vec(), note));
            }
            for (_, note) in [Kind::Moved, Kind::Followed].into_iter().flat_map(|kind| place.notes(&[kind])) {
                match all[first..].iter_mut().find(|known| known.is(&note)) {
                    Some(known) => known.carried.union(&note.dots),
                    None if note.kind == Kind::Followed => {}
                    None => all.push(Move {
                        source: address.to_vec(),
                        carried: note.dots.clone(),
                        note,
                        has_vacated: false,
                    }),
                }
            }
            let latest = all[first..].iter_mut().max_by_key(|it| it.rank());
            // A value may be sent back to the place where it is, and then has not left it.
            let is_last =
                |it: &Move<A>| arrived_at.as_ref().is_none_or(|(at, id)| it.note.at >= *at && it.note.id != *id);
            latest.into_iter().for_each(|it| it.has_vacated = is_removed && is_last(it));
        });
        let mut sent_back = Dots::new();
        let mut returned = Dots::new();
        for back in all.iter().filter(|it| !it.note.other.is_empty()) {
            sent_back.union(&back.note.other);
            returned.union(&Renaming::new(&back.note.pairs, None).dots(&back.note.other));
        }
        Self { state, seen, derivation, all, arrivals, sent_back, returned }
    }

    fn renaming(&self, it: &Move<A>) -> Renaming<A> {
        Renaming::new(&it.note.pairs, Some((self.derivation, it.note.key)))
    }

    /// Returns the dots by which a value is recognized after a move, given those before it.
    fn trace(&self, it: &Move<A>, dots: &Dots<A>) -> Dots<A> {
        self.renaming(it).dots(&dots.minus(&it.note.other))
    }

    fn destination(&self, it: &Move<A>) -> Option<&Address<A>> {
        self.arrivals.get(&it.note.id).map(|(address, _)| address)
    }

    fn at(&self, source: &[Link<A>]) -> &[Move<A>] {
        let start = self.all.partition_point(|it| *it.source < *source);
        &self.all[start..start + self.all[start..].partition_point(|it| it.source == source)]
    }

    /// Iterates over the moves from a place and from those around it, the innermost first.
    fn around<'m>(&'m self, address: &'m [Link<A>]) -> impl Iterator<Item = &'m Move<A>> {
        (0..=address.len()).rev().flat_map(|len| self.at(&address[..len]))
    }

    /// Returns the place to which a move has taken one at or inside its source.
    fn image(&self, address: &[Link<A>], by: &Move<A>) -> Option<Address<A>> {
        Some([self.destination(by)?.clone(), renamed(&address[by.source.len()..], &self.renaming(by))].concat())
    }

    /// Makes the next repair, and returns whether there was one.
    pub(super) fn repair(&self, root: &mut Edit<'_, Json<A>>, findings: &mut Findings<A>) -> Result<bool, Error<A>> {
        Ok(self.merge_copies(root, findings)?
            || self.take_edits_along(root, findings)?
            || self.separate(root, findings)?
            || self.remove(root, findings)?)
    }

    /// If two moves have copied one value, moves the loser's copy onto the winner's. A move out of a value wins against the
    /// move of that value.
    fn merge_copies(&self, root: &mut Edit<'_, Json<A>>, findings: &mut Findings<A>) -> Result<bool, Error<A>> {
        let loses = |loser: &Move<A>, winner: &Move<A>| {
            loser.rank() < winner.rank() && overlaps(&loser.note.dots, &winner.note.dots)
        };
        for winner in self.all.iter().filter(|it| !self.at(&it.source).iter().any(|rival| loses(it, rival))) {
            for loser in self.around(&winner.source) {
                let is_rival = loser.source == winner.source;
                let has_lost = if is_rival { loses(loser, winner) } else { overlaps(&loser.carried, &winner.carried) };
                let Some(copy) = self.image(&winner.source, loser).filter(|_| has_lost) else { continue };
                let Some(target) = self.destination(winner) else { continue };
                let is_done =
                    |it: &Move<A>| it.note.id == winner.note.id && it.note.key == winner.note.key ^ loser.note.key;
                if winner.note.key == loser.note.key || self.at(&copy).iter().any(is_done) {
                    continue;
                }
                let redirected = self.redirect(winner, loser, copy);
                let (note, cargo) = self.losing_copy(&redirected, loser, target);
                self.carry(root, (&redirected, note), &cargo, findings)?;
                if redirected.source != *target {
                    hide(root, &redirected.source)?;
                }
                if is_rival && container_of(&redirected.source) != container_of(target) {
                    self.overrule(root, loser, target)?;
                }
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the note of a redirected move, and the dots that it takes from the loser's copy.
    fn losing_copy(&self, redirected: &Move<A>, loser: &Move<A>, target: &Address<A>) -> (Note<A>, Dots<A>) {
        let nothing = Json::default();
        let place = self.state.place_at(&redirected.source).unwrap_or(&nothing);
        let (mut note, cargo) = (Note { len: 0, ..redirected.note.clone() }, place.cargo());
        let (own, atoms) = (cargo.intersection(&self.renaming(loser).dots(&loser.carried)), place.atom_dots());
        let is_member = matches!(redirected.source.last(), Some(Link::Key(_)));
        if target.starts_with(&redirected.source) {
            return (note, own);
        }
        // A member may hold another value too, which stays.
        if is_member && overlaps(&atoms, &own) && !own.covers(&atoms) {
            let arrivals = place.notes(&[Kind::Arrived]).into_iter().map(|(_, arrival)| arrival.id);
            note.other.extend(arrivals.filter(|id| *id != loser.note.id));
            return (note, own);
        }
        // It may also hold another value instead.
        if is_member && !overlaps(&cargo, &redirected.carried) {
            return (note, Dots::new());
        }
        (Note { len: 1, ..note }, cargo)
    }

    /// Returns the winner's move as one from the loser's copy.
    fn redirect(&self, winner: &Move<A>, loser: &Move<A>, source: Address<A>) -> Move<A> {
        let (to_copy, to_target, mut pairs) = (self.renaming(loser), self.renaming(winner), Pairs::new());
        let mut listed = old_side(&winner.note.pairs);
        listed.union(&old_side(&loser.note.pairs));
        for (old, len, copy) in to_copy.pairs(&listed) {
            for (piece, len, new) in to_target.pieces(&old, len) {
                push_pair(&mut pairs, after(&copy, piece.counter - old.counter), len, new);
            }
        }
        let dots = to_copy.dots(&winner.carried.intersection(&loser.carried));
        let (key, other) = (winner.note.key ^ loser.note.key, to_copy.dots(&winner.note.other));
        let note = Note { key, pairs, dots: dots.clone(), other, ..winner.note.clone() };
        Move { source, note, carried: dots, has_vacated: false }
    }

    fn overrule(&self, root: &mut Edit<'_, Json<A>>, lost: &Move<A>, at: &[Link<A>]) -> Result<(), Error<A>> {
        let Some((_, arrival)) = self.arrivals.get(&lost.note.id) else { return Ok(()) };
        root.at_address(at, &mut |place| place.put_note(&Note { kind: Kind::Overruled, ..arrival.clone() }))
    }

    /// Returns the dots at a source that must follow its move.
    fn pending(&self, it: &Move<A>, findings: &Findings<A>) -> Dots<A> {
        let mut unseen = Dots::new();
        // If an element has come back and left again, all replicas take the same way.
        if !it.has_vacated && self.at(&it.source).iter().any(|later| later.has_vacated) {
            return unseen;
        }
        // A value that has made way for another takes along what was there before that one arrived.
        let is_displaced =
            |(id, dots): &&(Dot<A>, Dots<A>)| it.note.other.contains(id) && overlaps(dots, &it.note.dots);
        findings.displaced.iter().filter(is_displaced).for_each(|(_, dots)| unseen.union(dots));
        let is_for_it = |(id, _): &&(Dot<A>, Dots<A>)| *id == it.note.id;
        findings.unseen.iter().filter(is_for_it).for_each(|(_, dots)| unseen.union(dots));
        let Some(place) = self.state.place_at(&it.source) else { return Dots::new() };
        if it.has_vacated {
            return place.cargo();
        }
        unseen.union(&self.in_taken_elements(it, place));
        if unseen.is_empty() { unseen } else { place.cargo().intersection(&unseen) }
    }

    /// Returns the dots at the source of a move that are in the elements which it has taken, and no undo has brought back.
    fn in_taken_elements(&self, it: &Move<A>, source: &Json<A>) -> Dots<A> {
        let mut dots = Dots::new();
        source.each_place(&mut |address, place, is_removed| {
            let Some(Link::Item(id)) = address.last() else { return };
            if is_removed && it.carried.contains(id) {
                let copy = self.renaming(it).dot(id);
                if !self.sent_back.contains(&copy) && !self.returned.contains(id) {
                    dots.union(&place.dots());
                }
            }
        });
        dots
    }

    /// Returns the moves that the value of one has gone through or must still follow, and the place where it is now.
    fn way(&self, first: &Move<A>, findings: &Findings<A>) -> Option<(Vec<&Move<A>>, Address<A>)> {
        let (mut address, mut dots) = (self.destination(first)?.clone(), self.trace(first, &first.note.dots));
        let (mut way, mut now) = (Vec::<&Move<A>>::new(), None);
        while way.iter().rev().skip(1).all(|it| it.note.id != way[way.len() - 1].note.id) {
            let has_taken = |it: &&Move<A>| overlaps(&it.carried, &dots);
            let will_take = |it: &&Move<A>| it.has_vacated || overlaps(&self.pending(it, findings), &dots);
            let mut around = (0..=address.len()).rev().flat_map(|len| self.at(&address[..len]).iter());
            let Some(next) = around.clone().find(has_taken).or_else(|| around.find(will_take)) else { break };
            if !has_taken(&next) {
                now.get_or_insert_with(|| address.clone());
            }
            let Some(image) = self.image(&address, next) else { break };
            (address, dots) = (image, self.trace(next, &dots));
            way.push(next);
        }
        Some((way, now.unwrap_or(address)))
    }

    /// Copies the edits at sources to the destinations of their moves. Those of an inner source go first. One step takes as
    /// many as have nothing to do with each other.
    fn take_edits_along(&self, root: &mut Edit<'_, Json<A>>, findings: &mut Findings<A>) -> Result<bool, Error<A>> {
        let mut changed = BTreeSet::<&[Link<A>]>::new();
        let pending = self.all.iter().map(|it| (it, self.pending(it, findings))).filter(|(_, dots)| !dots.is_empty());
        let order = |it: &Move<A>| (usize::MAX - it.source.len(), it.rank());
        for (it, cargo) in
            crate::btree::collect(pending.enumerate().map(|(at, it)| ((order(it.0), at), it))).into_values()
        {
            let Some((way, _)) = self.way(it, findings) else { continue };
            let Some(target) = self.destination(it) else { continue };
            let resets = self.resets_of_removal(it, &cargo, findings);
            let is_apart = way.is_empty() && !is_nested(&changed, &it.source) && !is_nested(&changed, target);
            if !changed.is_empty() && (!is_apart || resets.is_some()) {
                break;
            }
            if let Some(end) = way.iter().position(|next| next.note.id == it.note.id && next.source == it.source) {
                let is_open = |it: &&&Move<A>| !it.is_way_back() && !self.pending(it, findings).is_empty();
                let Some(latest) = way[..=end].iter().filter(is_open).max_by_key(|it| it.rank()) else { continue };
                let Some((_, now)) = self.way(latest, findings) else { continue };
                let cargo = self.state.place_at(&now).map(Json::cargo).unwrap_or_default();
                return self.send_back(root, latest, (now, &cargo, None), findings).map(|()| true);
            }
            if let Some(resets) = resets {
                return root.erase(&self.state.part(&resets)).map(|()| true);
            }
            if self.has_room(it, way.is_empty()) {
                let note = Note::new(Kind::Followed, it.note.id.clone(), Hlc(0), it.note.key);
                self.carry(root, (it, note), &cargo, findings)?;
                changed.extend([&it.source[..], target]);
                if !way.is_empty() {
                    break;
                }
            }
        }
        Ok(!changed.is_empty())
    }

    /// Returns the resets of counters that the removal of a whole value has left at its source. They do not follow, because
    /// the copy keeps its contents as a conflict.
    fn resets_of_removal(&self, it: &Move<A>, cargo: &Dots<A>, findings: &Findings<A>) -> Option<Dots<A>> {
        let atoms = self.state.place_at(self.destination(it)?)?.atom_dots();
        let (source, removed) = (self.state.place_at(&it.source)?, findings.removed.intersection(&it.carried));
        let mut resets = cargo.minus(&source.edits_among(cargo)).minus(&from_counter(cargo, FIRST_DERIVED));
        source.each_open_place(&mut |_, place, _| {
            resets = resets.minus(&place.note_kinds().map(|it| it.0.clone()).collect())
        });
        let is_whole =
            !atoms.is_empty() && source.fields.atoms.is_empty() && self.renaming(it).dots(&removed).covers(&atoms);
        Some(resets).filter(|resets| is_whole && !resets.is_empty())
    }

    /// Returns whether edits can follow a move. If not, they stay at its source and are a conflict.
    fn has_room(&self, it: &Move<A>, has_stayed: bool) -> bool {
        let (Some(target), Some(source)) = (self.destination(it), self.state.place_at(&it.source)) else {
            return false;
        };
        let (place, copy) = (self.state.place_at(target), self.trace(it, &it.note.dots));
        let is_replaced = |place: &Json<A>| !place.fields.atoms.is_empty() && !overlaps(&place.dots(), &copy);
        let is_taken = has_stayed && matches!(target.last(), Some(Link::Key(_))) && place.is_some_and(is_replaced);
        !is_taken && target.len() + Layout::of(source).depth <= crate::MAX_DEPTH.into()
    }

    /// If two values have moved to one member, sends the earlier one back.
    fn separate(&self, root: &mut Edit<'_, Json<A>>, findings: &mut Findings<A>) -> Result<bool, Error<A>> {
        let mut holders = BTreeMap::<&Address<A>, (&Move<A>, Dots<A>)>::new();
        for it in &self.all {
            let Some((address, arrival)) = self.arrivals.get(&it.note.id).filter(|(_, arrival)| it.is(arrival)) else {
                continue;
            };
            let place = self
                .state
                .place_at(address)
                .filter(|it| it.note_kinds().filter(|it| it.1 == Kind::Arrived).count() > 1);
            let Some(place) = place.filter(|_| matches!(address.last(), Some(Link::Key(_)))) else { continue };
            let mut own = Dots::new();
            self.all
                .iter()
                .filter(|it| it.note.id == arrival.id)
                .for_each(|it| own.union(&self.trace(it, &it.carried)));
            if !overlaps(&own, &place.atom_dots()) {
                continue;
            }
            let Some(rival) = holders.insert(address, (it, own.clone())) else { continue };
            let rank = |it: &Move<A>| (it.is_way_back(), it.rank());
            let (winner, (loser, own)) = if rank(rival.0) < rank(it) { (it, rival) } else { (rival.0, (it, own)) };
            if !loser.is_way_back() {
                let cargo = own.intersection(&place.cargo());
                return self.send_back(root, loser, (address.clone(), &cargo, Some(winner)), findings).map(|()| true);
            }
        }
        Ok(false)
    }

    /// Undoes a move: its value, which is these dots at this place now, goes back to its source. It may make way for another.
    fn send_back(
        &self,
        root: &mut Edit<'_, Json<A>>,
        lost: &Move<A>,
        (now, cargo, winner): (Address<A>, &Dots<A>, Option<&Move<A>>),
        findings: &mut Findings<A>,
    ) -> Result<(), Error<A>> {
        let (key, at) = (lost.note.key.rotate_left(32), Hlc(lost.note.at.0.saturating_add(1)));
        let id = Renaming::new(&[], Some((self.derivation, key))).dot(&lost.note.id);
        let arrival = Note::new(Kind::Arrived, id, at, key);
        let other = winner.map(|winner| winner.note.id.clone()).into_iter().collect();
        let note = Note { kind: Kind::Moved, len: winner.is_none().into(), other, ..arrival.clone() };
        let back = Move { source: now, note: note.clone(), carried: Dots::new(), has_vacated: false };
        findings.unseen.retain(|(id, _)| *id != lost.note.id);
        self.carry_to(root, (&back, note), (cargo, &lost.source), findings)?;
        hide(root, &back.source)?;
        if let [array @ .., Link::Item(id)] = &lost.source[..] {
            root.at_address(array, &mut |array| array.list().restore_item(id))?;
        }
        root.at_address(&lost.source, &mut |place| place.put_note(&arrival))?;
        self.overrule(root, lost, &lost.source)
    }

    /// Takes dots from the source of a move to its destination, from where they may have to follow another.
    fn carry(
        &self,
        root: &mut Edit<'_, Json<A>>,
        (it, note): (&Move<A>, Note<A>),
        cargo: &Dots<A>,
        findings: &mut Findings<A>,
    ) -> Result<(), Error<A>> {
        let Some(target) = self.destination(it) else { return Ok(()) };
        let copies = self.carry_to(root, (it, note), (cargo, target), findings)?;
        let value = self.trace(it, &it.note.dots);
        // A value that was removed stays so wherever it goes.
        for (_, spared) in self.state.place_at(&it.source).into_iter().flat_map(|place| place.notes(&[Kind::Spared])) {
            findings.removed.union(&self.renaming(it).dots(&spared.dots.intersection(&it.carried)));
        }
        for len in 0..=target.len() {
            // The earlier moves from that place have lost, or were undone.
            let next = self.at(&target[..len]).iter().filter(|next| overlaps(&next.carried, &value));
            findings.unseen.extend(next.max_by_key(|it| it.rank()).map(|next| (next.note.id.clone(), copies.clone())));
        }
        Ok(())
    }

    /// Removes dots from the source of a move, notes that there, and adds those that a target lacks. Returns their names.
    fn carry_to(
        &self,
        root: &mut Edit<'_, Json<A>>,
        (it, mut note): (&Move<A>, Note<A>),
        (cargo, target): (&Dots<A>, &[Link<A>]),
        findings: &mut Findings<A>,
    ) -> Result<Dots<A>, Error<A>> {
        let nothing = Json::default();
        let (source, renaming) = (self.state.place_at(&it.source).unwrap_or(&nothing), self.renaming(it));
        let layout = Layout::of(source);
        let mut needed = layout.with_anchors(cargo.clone(), |anchor| self.seen.contains(&renaming.dot(anchor)));
        let staying = source.dots().minus(cargo);
        // The id of an element that stays is the dot of its presence.
        needed.union(&layout.ids.minus(&staying));
        let news = from_counter(&renaming.dots(&needed), FIRST_DERIVED).minus(self.seen);
        // An anchor that belongs to another value is a tombstone in the copy.
        findings.removed.union(&renaming.dots(&needed.intersection(&staying)).intersection(&news));
        let copy = Copy::of(source, &layout, renaming, &news);
        note.dots.union(cargo);
        root.at_address(&it.source, &mut |place| {
            place.erase(&source.part(cargo)).and_then(|()| place.put_note(&note))
        })?;
        if copy.is_sound() {
            root.at_address(target, &mut |place| {
                place.put_copy(&copy);
                Ok(())
            })?;
        }
        Ok(copy.dots)
    }

    /// Returns the copies of edits that have followed a move, while another replica has sent them after a later move of the
    /// value from the same place.
    fn second_copies(&self) -> Dots<A> {
        let mut copies = Dots::new();
        for earlier in &self.all {
            let is_later = |it: &&Move<A>| it.rank() > earlier.rank() && !overlaps(&it.note.dots, &earlier.note.dots);
            for later in self.at(&earlier.source).iter().filter(is_later) {
                let twice = earlier.carried.intersection(&later.carried).minus(&earlier.note.dots);
                copies.union(&self.renaming(earlier).dots(&twice.minus(&later.note.dots)));
            }
        }
        copies
    }

    /// Removes the copies of the dots that were removed while they were copied. A value that was removed whole keeps its
    /// contents, so it is a conflict.
    fn remove(&self, root: &mut Edit<'_, Json<A>>, findings: &Findings<A>) -> Result<bool, Error<A>> {
        let mut removed = self.second_copies();
        removed.union(&findings.removed);
        if removed.is_empty() {
            return Ok(false);
        }
        let (mut kept, mut done) = (Vec::new(), Dots::new());
        self.state.each_open_place(&mut |_, place, _| {
            kept.extend(place.notes(&[Kind::Kept]).into_iter().map(|(_, note)| note));
            place.notes(&[Kind::Spared]).iter().for_each(|(_, note)| done.union(&note.dots));
        });
        let (mut news, mut reached) = (removed.clone(), removed.clone());
        while !news.is_empty() {
            let mut copies = Dots::new();
            for it in self.all.iter().filter(|it| overlaps(&it.carried, &news)) {
                copies.union(&self.renaming(it).dots(&it.carried.intersection(&news)));
            }
            reached.union(&copies);
            let is_void = |note: &Note<A>| overlaps(&note.other, &reached) || overlaps(&note.other, &done);
            for note in kept.iter().filter(|note| overlaps(&note.dots, &news) && !is_void(note)) {
                let pairs = Renaming::new(&note.pairs, None).pairs(&note.dots.intersection(&news));
                let width = note.len.clamp(1, 3) - 1;
                copies.union(&collect(|visit| {
                    pairs.iter().for_each(|(_, len, new)| visit(&new.actor, run_of(new, len + width)))
                }));
            }
            news = copies.minus(&removed).minus(&done);
            removed.union(&news);
        }
        let (mut live, mut whole) = (removed.minus(&done).intersection(&self.state.dots()), Vec::new());
        for (address, arrival) in self.arrivals.values() {
            let Some(place) = self.state.place_at(address) else { continue };
            let mut value = place.atom_dots();
            // A number that was only added to has no atom. Its element would stay, and read as `null`.
            if value.is_empty() && matches!(address.last(), Some(Link::Item(_))) {
                value.extend(place.increments().into_iter().flat_map(Counter::runs).map(|(tally, _)| tally));
            }
            if !value.is_empty() && live.covers(&value) {
                let spared = live.intersection(&place.dots());
                whole.push((address, Note { kind: Kind::Spared, dots: spared.clone(), ..arrival.clone() }));
                live = live.minus(&spared);
                if matches!(address.last(), Some(Link::Key(_))) {
                    live.union(&place.atom_dots());
                }
            }
        }
        if !live.is_empty() {
            root.erase(&self.state.part(&live))?;
        }
        for (address, note) in &whole {
            hide(root, address)?;
            root.at_address(address, &mut |place| place.put_note(note))?;
        }
        Ok(!live.is_empty() || !whole.is_empty())
    }

    /// Returns the innermost move by another actor that has taken along some of what an edit has added at an address, or a
    /// value that it has removed. The edit that has written a value itself does not follow it.
    pub(super) fn next_of(&self, address: &[Link<A>], step: &[Json<A>; 2], own: Option<&A>) -> Option<Relocation<A>> {
        let nothing = Json::default();
        self.all.iter().rev().filter(|it| Some(&it.note.id.actor) != own).find_map(|it| {
            let (source, target) = match it.source.strip_prefix(address) {
                Some(inner) => (inner, self.destination(it)?.clone()),
                None if address.starts_with(&it.source) => (&[][..], self.image(address, it)?),
                None => return None,
            };
            let [added, removed] = step.each_ref().map(|part| part.place_at(source).unwrap_or(&nothing));
            let is_around = address.len() <= it.source.len();
            if is_around && !added.fields.atoms.is_empty() {
                return None;
            }
            let is_removal = is_around && overlaps(&it.carried, &removed.atom_dots());
            let has_followed = !added.is_bottom() && (it.has_vacated || overlaps(&it.carried, &added.dots()));
            let relocation = || Relocation { source: source.to_vec(), target, renaming: self.renaming(it), is_removal };
            (is_removal || has_followed).then(relocation)
        })
    }

    /// Returns where a move has put its value, as the later moves of the places around have changed that: a member, or an array.
    pub(super) fn wanted_by(&self, id: &Dot<A>) -> Option<(Address<A>, bool)> {
        let arrival = &self.arrivals.get(id)?.0;
        let (mut address, is_array) = (container_of(arrival).to_vec(), matches!(arrival.last(), Some(Link::Item(_))));
        for _ in 0..self.all.len() {
            let Some(next) = self.around(&address).find(|it| it.has_vacated) else { break };
            address = self.image(&address, next)?;
        }
        Some((address, is_array))
    }
}

/// Returns whether an address is one of some, or lies inside or around one.
fn is_nested<A: Actor>(others: &BTreeSet<&[Link<A>]>, address: &[Link<A>]) -> bool {
    let is_around = others.range::<&[Link<A>], _>(address..).next().is_some_and(|other| other.starts_with(address));
    is_around || (0..address.len()).any(|len| others.contains(&address[..len]))
}

/// Returns the array of an element. A member is its own container.
pub(super) fn container_of<A>(address: &[Link<A>]) -> &[Link<A>] {
    if let [array @ .., Link::Item(_)] = address { array } else { address }
}

/// Takes an element out of its array, and leaves its value.
fn hide<A: Actor>(root: &mut Edit<'_, Json<A>>, address: &[Link<A>]) -> Result<(), Error<A>> {
    let [array @ .., Link::Item(id)] = address else { return Ok(()) };
    root.at_address(array, &mut |array| array.list().hide_item(id))
}
