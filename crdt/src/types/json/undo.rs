//! Undo and moves: of an edit that has moved values, and of one whose values others have moved.

use std::collections::BTreeMap;

use causal::{Actor, CausalContext, Dot, Hlc};

use crate::kernel::renaming::{Derivation, Renaming, old_side, push_pair};
use crate::kernel::repair::{Address, Link};
use crate::kernel::twins::held;
use crate::kernel::undo::Renames;
use crate::types::json::Json;
use crate::types::json::copy::Layout;
use crate::types::json::follow::Moves;
use crate::types::json::net_moves::{NetMove, net_moves};
use crate::types::json::notes::{Kind, Note};
use crate::{Counter, DotStore, Edit, Error};

/// The most moves that an undo follows. The notes of a faulty writer may form a cycle.
const MAX_MOVES: usize = 64;

impl<A: Actor> Edit<'_, Json<A>> {
    /// Reverts an edit that has moved values. Each goes back by another move, so that others' edits follow it.
    pub(super) fn revert_moves(
        &mut self,
        [added, removed]: [&Json<A>; 2],
        renames: &mut Renames<A>,
    ) -> Result<(), Error<A>> {
        let (Some(base), Some(derivation)) = (self.base, self.session.derivation) else {
            return Json::revert_place(self, [added, removed], renames);
        };
        let mut moves = net_moves([added, removed], renames, derivation);
        if moves.is_empty() {
            return self.revert_where_moved([added, removed], renames);
        }
        let originals = Originals::of(removed);
        let live = base.dots();
        let mut unrestored = CausalContext::new();
        let mut unreverted = CausalContext::new();
        let mut refilled = Vec::new();
        moves.retain(|net| {
            let is_live = |copy: &Dot<A>| live.contains(&renames.latest(copy));
            let copies = net.copies.iter().filter_map(|(original, copy)| Some((original, copy.as_ref()?)));
            let (counted, plain): (Vec<_>, Vec<_>) = copies.partition(|(it, _)| originals.counted.contains(it));
            // The edit has replaced the value, or that is only a counter. It is restored like any that was removed.
            if plain.is_empty() {
                refilled.push((net.source.clone(), net.at));
                return false;
            }
            // Counters and notes are not written again. They follow the move back, as the edits of others do.
            for (original, copy) in counted {
                unrestored.insert(original.clone());
                unreverted.insert(copy.clone());
            }
            // A value or a part whose copy has been removed since stays removed.
            if !plain.iter().any(|(_, copy)| is_live(copy)) {
                unrestored.extend(net.copies.keys().cloned());
                unrestored.union(&removed.element_dots(&net.source));
                return false;
            }
            unrestored.extend(plain.iter().filter(|(_, copy)| !is_live(copy)).map(|(it, _)| (*it).clone()));
            true
        });
        let mut reverted = held(added).minus(&unreverted);
        reverted.union(&Layout::of(added).ids);
        let restored = removed.dots().minus(&unrestored);
        let keeps_edits = std::mem::replace(&mut renames.is_undo, false);
        Json::revert_place(self, [&added.part(&reverted), &removed.part(&restored)], renames)?;
        renames.is_undo = keeps_edits;
        // Without an arrival, later edits of such a place could still follow the move.
        for (source, left_at) in refilled.iter().filter(|(source, _)| removed.place_at(source).is_some()) {
            let Some(mut arrival) = self.new_note(Kind::Arrived)? else { continue };
            arrival.at = arrival.at.max(Hlc(left_at.0.saturating_add(1)));
            self.at_address(source, &mut |place| place.put_note(&arrival))?;
        }
        let undo = Undone { originals, live, names: renames.with_pending(), derivation };
        moves.iter().try_for_each(|forth| self.note_way_back(forth, &undo, renames))
    }

    /// Writes the notes of the move that reverts another.
    fn note_way_back(
        &mut self,
        forth: &NetMove<A>,
        undo: &Undone<A>,
        renames: &mut Renames<A>,
    ) -> Result<(), Error<A>> {
        let Some(mut back) = self.new_note(Kind::Moved)? else { return Ok(()) };
        back.at = back.at.max(Hlc(forth.at.0.saturating_add(1)));
        back.len = 1;
        let arrival = Note { kind: Kind::Arrived, ..back.clone() };
        let renaming = forth.renaming(undo.derivation);
        let there_and_back = Renaming::new(&[], Some((undo.derivation, forth.key ^ back.key)));
        let mut new_names = BTreeMap::new();
        let mut renamed = CausalContext::new();
        for (original, copy) in &forth.copies {
            let Some(copy) = copy.as_ref().map(|copy| renames.latest(copy)) else { continue };
            if undo.originals.counted.contains(original) {
                renamed.insert(renaming.dot(original));
                if let Some(run) = undo.originals.runs.get(original) {
                    renames.add(run.clone(), 1, there_and_back.dot(run));
                }
            } else if undo.live.contains(&copy) {
                back.dots.insert(copy.clone());
                let is_id = undo.originals.ids.contains(original) && copy == renaming.dot(original);
                if !is_id {
                    renamed.insert(copy.clone());
                    new_names.insert(copy, undo.names.latest(original));
                }
            }
        }
        // A tombstone or the id of an element gets its old name back.
        let inverse = forth.inverse_pairs();
        back.other = old_side(&inverse).minus(&renamed);
        back.pairs = Renaming::new(&inverse, None).pairs(&back.other);
        new_names.into_iter().for_each(|(copy, new)| push_pair(&mut back.pairs, copy, 1, new));
        self.at_address(&forth.target, &mut |place| place.put_note(&back))?;
        self.at_address(&forth.source, &mut |place| place.put_note(&arrival))
    }

    /// Reverts an edit at the places where its values are now.
    fn revert_where_moved(&mut self, step: [&Json<A>; 2], renames: &mut Renames<A>) -> Result<(), Error<A>> {
        let (Some(base), Some(derivation)) = (self.base, self.session.derivation) else {
            return Json::revert_place(self, step, renames);
        };
        let mut has_moved = false;
        for part in step {
            part.each_place(&mut |address, _, _| {
                has_moved |= base.place_at(address).is_some_and(|it| it.note_kinds().any(|it| it.1 == Kind::Moved));
            });
        }
        if !has_moved {
            return Json::revert_place(self, step, renames);
        }
        let (seen, nothing) = (CausalContext::new(), Json::default());
        let moves = Moves::of(base, &seen, derivation);
        let mut waiting = vec![Part { address: Vec::new(), step: step.map(Json::clone), moves: 0, is_removal: false }];
        while let Some(part) = waiting.pop() {
            let own = Some(self.actor()).filter(|_| !renames.is_out_of_order);
            let next = moves.next_of(&part.address, &part.step, own).filter(|_| part.moves < MAX_MOVES);
            let Some(next) = next else {
                self.revert_part(&part, renames)?;
                continue;
            };
            let moved = part.step.each_ref().map(|it| it.place_at(&next.source).unwrap_or(&nothing));
            let mut moved_dots = held(moved[0]);
            moved_dots.union(&held(moved[1]));
            let renaming = next.renaming.with_anchors(moved_dots.clone());
            let step = moved.map(|it| it.renamed(&renaming).unwrap_or_default());
            waiting.push(Part { address: next.target, step, moves: part.moves + 1, is_removal: next.is_removal });
            if next.is_removal {
                moved_dots.union(&part.step[1].element_dots(&next.source));
            }
            let step = part.step.each_ref().map(|it| it.part(&held(it).minus(&moved_dots)));
            waiting.push(Part { step, is_removal: part.is_removal && !next.source.is_empty(), ..part });
        }
        Ok(())
    }

    fn revert_part(&mut self, part: &Part<A>, renames: &mut Renames<A>) -> Result<(), Error<A>> {
        // A value that was removed while it moved has kept its contents, as a conflict.
        let spared = self.base.and_then(|root| root.place_at(&part.address)).filter(|it| part.is_removal && it.shows());
        self.at_address(&part.address, &mut |place| match spared {
            Some(spared) => place.confirm(spared),
            None => Json::revert_place(place, part.step.each_ref(), renames),
        })?;
        let ([array @ .., Link::Item(id)], true) = (&part.address[..], part.is_removal) else { return Ok(()) };
        let element = self.base.and_then(|root| root.place_at(array)?.place(&Link::Item(id.clone())));
        if element.is_some_and(|(_, is_removed)| !is_removed) {
            return Ok(());
        }
        self.at_address(array, &mut |array| array.list().restore_item(id))
    }
}

/// The facts about the values that an edit has moved away.
struct Originals<A> {
    /// The ids of their elements.
    ids: CausalContext<A>,
    /// The dots of their counters and notes.
    counted: CausalContext<A>,
    /// The first dot of the run of each running total.
    runs: BTreeMap<Dot<A>, Dot<A>>,
}

impl<A: Actor> Originals<A> {
    fn of(removed: &Json<A>) -> Self {
        let mut all = Self { ids: Layout::of(removed).ids, counted: CausalContext::new(), runs: BTreeMap::new() };
        removed.each_open_place(&mut |_, place, _| {
            all.counted.union(&place.fields.increments.dots());
            all.runs.extend(place.fields.increments.store().into_iter().flat_map(Counter::runs));
        });
        all
    }
}

/// An undo that has written the moved values at their sources again.
struct Undone<A> {
    originals: Originals<A>,
    /// The dots that were live before it.
    live: CausalContext<A>,
    /// The names that it has given to the originals.
    names: Renames<A>,
    derivation: Derivation<A>,
}

/// A part of an edit, under the names that it has at the place to which it has moved.
struct Part<A: Actor> {
    address: Address<A>,
    /// What the edit has added and removed there.
    step: [Json<A>; 2],
    /// The number of moves that it has gone through.
    moves: usize,
    /// Whether the edit has removed the whole value.
    is_removal: bool,
}

impl<A: Actor> Json<A> {
    /// Returns the dots by which the element at an address is in its array.
    fn element_dots(&self, address: &[Link<A>]) -> CausalContext<A> {
        let [array @ .., Link::Item(id)] = address else { return CausalContext::new() };
        self.place_at(array).map(|array| array.fields.array.or_empty().dots_of_element(id)).unwrap_or_default()
    }
}
