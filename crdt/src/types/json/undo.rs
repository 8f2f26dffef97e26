//! Undo and moves: of an edit that has moved values, and of one whose values others have moved.

use std::collections::BTreeMap;

use causal::{Actor, CausalContext, Hlc};

use crate::kernel::renaming::{Renaming, old_side, push_pair};
use crate::kernel::repair::{Address, Link};
use crate::kernel::twins::held;
use crate::kernel::undo::Renames;
use crate::types::json::Json;
use crate::types::json::copy::Layout;
use crate::types::json::follow::Moves;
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
        let (mut moves, mut arrivals) = (Vec::new(), BTreeMap::new());
        added.each_open_place(&mut |address, place, _| {
            moves.extend(place.notes(&[Kind::Moved]).into_iter().map(|(_, note)| (address.to_vec(), note)));
            arrivals.extend(place.notes(&[Kind::Arrived]).into_iter().map(|(_, note)| (note.id, address.to_vec())));
        });
        let (Some(base), Some(derivation), false) = (self.base, self.session.derivation, moves.is_empty()) else {
            return self.revert_where_moved([added, removed], renames);
        };
        // A part whose copy has been removed since stays removed.
        let (live, mut restored, mut ways_back) = (base.dots(), removed.dots(), Vec::new());
        // Counters and notes are not written again. They follow the move back, as the edits of others do.
        let (mut following, mut runs, mut reverted) = (CausalContext::new(), Vec::new(), held(added));
        removed.each_open_place(&mut |_, place, _| {
            following.union(&place.fields.increments.dots());
            runs.extend(place.fields.increments.store().into_iter().flat_map(Counter::runs));
        });
        for (source, note) in moves {
            let (renaming, mut pairs) = (Renaming::new(&note.pairs, Some((derivation, note.key))), Vec::new());
            let counted = note.dots.intersection(&following);
            (restored, reverted) = (restored.minus(&counted), reverted.minus(&renaming.dots(&counted)));
            // What the edit itself wrote before the move has no way back.
            for dot in note.dots.minus(&counted).intersection(&removed.dots()).dots() {
                match Some(renames.latest(&renaming.dot(&dot))).filter(|copy| live.contains(copy)) {
                    Some(copy) => pairs.push((copy, dot)),
                    None => restored = restored.minus(&[dot].into_iter().collect()),
                }
            }
            match arrivals.get(&note.id).filter(|_| !pairs.is_empty()) {
                Some(target) => ways_back.push((source, target, note, pairs)),
                None => restored = restored.minus(&removed.element_dots(&source)),
            }
        }
        let keeps_edits = std::mem::replace(&mut renames.is_undo, false);
        reverted.union(&Layout::of(added).ids);
        Json::revert_place(self, [&added.part(&reverted), &removed.part(&restored)], renames)?;
        renames.is_undo = keeps_edits;
        let names = renames.with_pending();
        for (source, target, forth, copies) in ways_back {
            let Some(mut back) = self.new_note(Kind::Moved)? else { continue };
            (back.at, back.len) = (back.at.max(Hlc(forth.at.0.saturating_add(1))), 1);
            let arrival = Note { kind: Kind::Arrived, ..back.clone() };
            back.dots.extend(copies.iter().map(|(copy, _)| copy.clone()));
            // A tombstone or the id of an element gets its old name back.
            let renaming = Renaming::new(&forth.pairs, Some((derivation, forth.key)));
            let listed = renaming.pairs(&old_side(&forth.pairs).minus(&following));
            let inverse: Vec<_> = listed.into_iter().map(|(old, len, new)| (new, len, old)).collect();
            let ids = Layout::of(removed).ids;
            let there_and_back = Renaming::new(&[], Some((derivation, forth.key ^ back.key)));
            for (tally, run) in runs.iter().filter(|(tally, _)| forth.dots.contains(tally)) {
                debug_assert!(renaming.listed(tally).is_none(), "a tally has a derived name");
                renames.add(run.clone(), 1, there_and_back.dot(run));
            }
            let copies = copies.into_iter().filter(|(_, old)| !ids.contains(old));
            let copies = crate::btree::collect(copies.map(|(copy, old)| (copy, names.latest(&old))));
            let rest = old_side(&inverse).minus(&copies.keys().cloned().collect());
            back.other = rest.intersection(&renaming.dots(&forth.dots));
            back.pairs = Renaming::new(&inverse, None).pairs(&rest);
            copies.into_iter().for_each(|(copy, new)| push_pair(&mut back.pairs, copy, 1, new));
            self.at_address(target, &mut |place| place.put_note(&back))?;
            self.at_address(&source, &mut |place| place.put_note(&arrival))?;
        }
        Ok(())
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
