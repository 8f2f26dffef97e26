//! [`Lineage`], which tells the write that a copy stands for.
//!
//! An [erasure](super::erasures) follows the moves that have carried its dot. With three devices there may be none: Ann erases a
//! word in her copy of a card, her move loses against Bob's, which never had the word, and then Cleo's move wins with it. A
//! replica recognizes such a word by its origin: it knew the word before the merge, and had no live copy of it.

use causal::Actor;

use crate::DotStore as _;
use crate::kernel::renaming::{Pairs, Renaming, after, new_side, old_side};
use crate::kernel::repair::Snapshot;
use crate::types::json::Json;
use crate::types::json::moves::graph::{Dots, Moves, overlaps};
use crate::types::json::moves::notes::Motive;
use crate::types::json::notes::Kind;
use crate::types::json::places::is_member;

pub(super) struct Lineage<A> {
    /// All dots that moves and shifts have made.
    pub(super) copies: Dots<A>,
    /// Maps each of them to one dot that it was made from.
    parents: Renaming<A>,
    /// No copy has more ancestors, unless the notes of a faulty writer form a cycle.
    max_depth: usize,
}

impl<A: Actor> Lineage<A> {
    pub(super) fn of(moves: &Moves<'_, A>) -> Self {
        let mut direct = Vec::new();
        let mut redirected = Vec::new();
        // An undo of 0.4.0 uses names twice.
        for it in moves.all.iter().filter(|it| it.note.renamed_back.is_empty()) {
            let pairs = moves.renaming(it).pairs(&it.carried.intersection(moves.seen));
            if moves.arrival_if_original(it).is_some() { direct.push(pairs) } else { redirected.push(pairs) }
        }
        let mut copies = Dots::new();
        let mut parents = Pairs::new();
        let shifted = moves.shifts.iter().map(|(_, shift)| &shift.copies);
        // The first parent counts. A redirected move or a shift may only have merged two copies that existed already.
        for pairs in direct.iter().chain(&redirected).chain(shifted) {
            let inverse: Pairs<A> = pairs.iter().map(|(old, len, new)| (new.clone(), *len, old.clone())).collect();
            let orphans = new_side(pairs).minus(&copies);
            parents.extend(Renaming::new(&inverse, None).pairs(&orphans));
            copies.union(&orphans);
        }
        Self { copies, parents: Renaming::new(&parents, None), max_depth: moves.all.len() + moves.shifts.len() }
    }

    /// Pairs dots with the dots under which edits have first written them.
    pub(super) fn origins(&self, dots: &Dots<A>) -> Pairs<A> {
        let mut origins = Pairs::new();
        let mut ancestors = self.parents.pairs(dots);
        for _ in 0..=self.max_depth {
            for (first, len, ancestor) in std::mem::take(&mut ancestors) {
                for (piece, len, parent) in self.parents.pieces(&ancestor, len) {
                    let pairs = if parent == piece { &mut origins } else { &mut ancestors };
                    pairs.push((after(&first, piece.counter - ancestor.counter), len, parent));
                }
            }
        }
        origins
    }

    pub(super) fn origin_set(&self, dots: &Dots<A>) -> Dots<A> {
        new_side(&self.origins(dots))
    }
}

impl<A: Actor> Moves<'_, A> {
    /// Returns those of some new copies that stand for characters or members which were erased before the merge.
    pub(super) fn resurrected(&self, copies: &Dots<A>, lineage: &Lineage<A>, before: &Snapshot<A>) -> Dots<A> {
        let mut kept = self.awaited(before);
        kept.union(&before.live);
        let kept = lineage.origin_set(&kept);
        let mut returned = Dots::new();
        for (copy, len, origin) in lineage.origins(copies) {
            let pair = [(origin, len, copy)];
            let gone = old_side(&pair).intersection(&before.seen).minus(&kept);
            returned.union(&Renaming::new(&pair, None).dots(&gone));
        }
        if returned.is_empty() {
            return returned;
        }

        // The removal of a record drops its contents without erasing them, so those may come back.
        let once_removed = lineage.origin_set(&self.once_removed());
        let mut contents = Dots::new();
        // For each depth down to the current place: whether the innermost record has existed throughout.
        let mut has_stayed = Vec::new();
        self.state.each_place_with(&returned, &mut |address, place, _| {
            has_stayed.truncate(address.len());
            let mut is_kept = has_stayed.last() == Some(&true);
            if !is_member(address) || place.has_note(Kind::Arrived) {
                let atoms = lineage.origin_set(&place.atom_dots());
                is_kept = overlaps(&atoms, &kept) && !overlaps(&atoms, &once_removed);
            }
            has_stayed.push(is_kept);
            if is_kept {
                contents.union(&place.atom_dots());
                contents.union(&place.fields.text.dots());
            }
        });
        returned.intersection(&contents)
    }

    /// Returns the copies that notes had announced, and that had not arrived. A node may load changes before their causes.
    fn awaited(&self, before: &Snapshot<A>) -> Dots<A> {
        let mut announced = Dots::new();
        for it in &self.all {
            for (dot, note) in self.state.place_at(&it.source).map(Json::departures).unwrap_or_default() {
                if before.seen.contains(dot) && note.stamp.is(it.stamp()) {
                    announced.union(&self.renaming(it).dots(&note.taken.minus(&note.erased)));
                }
            }
        }
        for (_, shift) in self.shifts.iter().filter(|(dot, _)| before.seen.contains(dot)) {
            announced.union(&new_side(&shift.copies));
        }
        announced.minus(&before.seen)
    }

    /// Returns the dots of the records that were removed at some time.
    fn once_removed(&self) -> Dots<A> {
        let mut dots = Dots::new();
        for it in &self.all {
            let Some((target, arrival)) = self.arrivals.get(it.id()) else { continue };
            let mut ends = [&it.source, target].into_iter().filter_map(|address| self.state.place_at(address));
            if arrival.motive != Motive::Move || ends.any(Json::has_note_of_removal) {
                dots.union(&it.carried);
            }
        }
        dots
    }
}
