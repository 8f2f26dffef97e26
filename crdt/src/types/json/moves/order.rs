//! Keeps concurrent insertions in the order in which they showed before a move.
//!
//! Say that Bob and Cleo both append to a card, and see each other's words, while Ann moves the card. Only their dots order
//! those words, and the copies that follow the move have other dots. So at the end of a repair, a replica compares the copies with
//! the tombstones of what it has shown. If their order differs, it [inserts them again](crate::types::json::reinsertions).

mod plan;

use causal::{Actor, Dot};

use crate::kernel::renaming::{Renaming, old_side};
use crate::kernel::repair::{Address, Findings, Snapshot};
use crate::types::json::Json;
use crate::types::json::moves::graph::{Dots, Move, Moves, overlaps};
use crate::types::json::moves::lineage::Lineage;
use crate::types::json::moves::order::plan::{Chain, merge_chains, shifts_for};
use crate::types::json::reinsertions::{Originals, Shifts};
use crate::{DotStore as _, Edit, Error};

/// Peers may have shown opposite orders, and would restore them in turn for ever. So once a sequence has this many shifts, only
/// a merge that takes elements through a move shifts it again.
const MAX_SHIFTS: usize = 8;
/// A shift takes along what was inserted behind its elements, which may then be out of order in turn.
const MAX_ATTEMPTS: usize = 3;

/// The origins of characters or slots, in an order.
type Order<A> = Vec<Dot<A>>;

/// The orders that this replica has shown before a merge, and those that the sender has.
struct Shown<A> {
    ours: Vec<Order<A>>,
    theirs: Vec<Order<A>>,
    /// The origins of all elements that repairs have shifted.
    shifted: Dots<A>,
    /// Whether a move has taken any of their elements since.
    has_moved: bool,
}

impl<A: Actor> Moves<'_, A> {
    /// Makes the next of the repairs that compare the result with the state before the merge. All others must be done.
    pub(crate) fn review_copies(
        &self,
        root: &mut Edit<'_, Json<A>>,
        findings: &mut Findings<A>,
    ) -> Result<bool, Error<A>> {
        let (Some(before), Some(merged)) = (&findings.before, &findings.merged) else { return Ok(false) };
        if self.all.is_empty() {
            return Ok(false);
        }
        let lineage = Lineage::of(self);
        let new_copies = self.state.dots().minus(&before.seen).intersection(&lineage.copies);
        // What was inserted in a losing copy stays there, if that copy is at the winner's place.
        let mut to_review = new_copies.clone();
        for it in self.merged_in_place().filter(|it| !before.seen.covers(&it.carried)) {
            let dots = self.state.place_at(&it.source).map(Json::dots).unwrap_or_default();
            to_review.union(&dots.minus(&before.seen));
        }
        if to_review.is_empty() {
            return Ok(false);
        }
        let resurrected = self.resurrected(&new_copies, &lineage, before);
        if !resurrected.is_empty() {
            root.erase(&self.state.part(&resurrected))?;
            return Ok(true);
        }

        let mut addresses = Vec::<Address<A>>::new();
        let mut sequences = Vec::new();
        self.state.each_place_with(&to_review, &mut |address, place, _| {
            if place.has_atoms() && place.has_entry_among(&to_review) {
                addresses.push(address.to_vec());
                sequences.push(place);
            }
        });
        let shown = self.shown(&sequences, &lineage, &before.live.minus(&findings.unshown), merged);
        for (address, place) in addresses.into_iter().zip(sequences) {
            let attempts = findings.ordered.iter().filter(|ordered| **ordered == address).count();
            if attempts == MAX_ATTEMPTS || (!shown.has_moved && place.shifts().len() >= MAX_SHIFTS) {
                continue;
            }
            let shifts = shown.shifts_of(place, &lineage, &merged.seen);
            if place.can_shift(&shifts) {
                root.at_address(&address, &mut |sequence| sequence.shift(place, &shifts))?;
                findings.ordered.push(address);
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the moves that have merged the copy of a losing move with the winner's at the same member.
    fn merged_in_place(&self) -> impl Iterator<Item = &Move<A>> {
        self.all.iter().filter(|it| self.destination(it.id()) == Some(&it.source))
    }

    /// Reads the orders from these sequences, and from the tombstones that moves have left. This replica has shown `own`.
    fn shown(&self, sequences: &[&Json<A>], lineage: &Lineage<A>, own: &Dots<A>, merged: &Snapshot<A>) -> Shown<A> {
        let arrived = merged.live.minus(own);
        // The sender still showed what a move of this replica has taken.
        let mut senders = Dots::new();
        for it in &self.all {
            senders.union(&it.carried.intersection(&merged.seen));
        }
        let mut shifted = Dots::new();
        for (_, shift) in &self.shifts {
            shifted.union(&old_side(&shift.copies));
        }
        senders = senders.minus(&shifted);
        senders.union(&merged.live);

        // Rival moves to one member put their copies one behind the other. The sender has shown no order between the two.
        let mut losing_copies = Dots::new();
        for it in self.merged_in_place() {
            losing_copies.union(&it.carried);
        }

        let mut ours = Vec::new();
        let mut theirs = Vec::new();
        let mut add = |place: &Json<A>| {
            if place.has_entry_among(own) {
                ours.push(place.order_of(own, own, lineage));
            }
            if !place.has_entry_among(&arrived) {
                return;
            }
            if losing_copies.is_empty() {
                return theirs.push(place.order_of(&senders, &merged.live, lineage));
            }
            let mut losing = place.anchored_on(&losing_copies);
            losing.union(&losing_copies);
            for dots in [senders.minus(&losing), senders.intersection(&losing)] {
                theirs.push(place.order_of(&dots, &merged.live, lineage));
            }
        };
        for sequence in sequences {
            add(sequence);
        }
        let mut has_moved = false;
        for rivals in self.all.chunk_by(|one, other| one.source == other.source) {
            if rivals.iter().any(|it| overlaps(&it.carried, own) || overlaps(&it.carried, &arrived))
                && let Some(source) = self.state.place_at(&rivals[0].source)
            {
                source.each_stored_place(&mut add);
                has_moved = true;
            }
        }
        Shown { ours, theirs, shifted: lineage.origin_set(&shifted), has_moved }
    }
}

impl<A: Actor> Shown<A> {
    fn shifts_of(&self, sequence: &Json<A>, lineage: &Lineage<A>, shared: &Dots<A>) -> Shifts<A> {
        let visible: Vec<Dot<A>> = sequence.entries().into_iter().filter(|it| it.is_live).map(|it| it.dot).collect();
        let origins = Renaming::new(&lineage.origins(&visible.iter().cloned().collect()), None);
        let indexes = crate::btree::collect(visible.iter().map(|dot| origins.dot(dot)).zip(0_usize..));
        let chain = |order: &Order<A>| -> Chain { order.iter().filter_map(|dot| indexes.get(dot).copied()).collect() };
        let ours: Vec<Chain> = self.ours.iter().map(chain).collect();
        let mut theirs: Vec<Chain> = self.theirs.iter().map(chain).collect();
        // This repair may have put elements behind one that an undo has brought back. The order of the merge is then out of date.
        let originals = Originals::new(&sequence.reinsertions());
        let is_undone = |dot: &Dot<A>| originals.of(dot) != dot && !self.shifted.contains(&origins.dot(dot));
        let has_shifted = sequence.shifts().iter().any(|(dot, _)| !shared.contains(dot));
        // If the undo showed here, the sender may not have had it, and only dots have placed it among the sender's elements.
        let mut is_unreliable = vec![has_shifted; visible.len()];
        for index in ours.iter().flatten() {
            is_unreliable[*index] = true;
        }
        for chain in &mut theirs {
            chain.retain(|index| !(is_unreliable[*index] && is_undone(&visible[*index])));
        }
        shifts_for(&visible, &merge_chains(visible.len(), &ours, &theirs), shared)
    }
}

impl<A: Actor> Json<A> {
    /// Returns the order of these characters or slots. Of several copies of one, it takes the one that shows now, or else one
    /// that was `live`. Any other is the last choice: a value that was sent back has the tombstones of its originals too.
    fn order_of(&self, dots: &Dots<A>, live: &Dots<A>, lineage: &Lineage<A>) -> Order<A> {
        let mut entries = self.entries();
        entries.retain(|entry| dots.contains(&entry.dot));
        let origins = Renaming::new(&lineage.origins(&entries.iter().map(|it| it.dot.clone()).collect()), None);
        let rank = |index: usize| {
            let entry = &entries[index];
            (entry.is_live, live.contains(&entry.dot), lineage.copies.contains(&entry.dot))
        };
        let order: Order<A> = entries.iter().map(|entry| origins.dot(&entry.dot)).collect();
        let mut best = crate::btree::BTreeMap::new();
        for (index, origin) in order.iter().enumerate() {
            if best.get(origin).is_none_or(|other| rank(*other) <= rank(index)) {
                best.insert(origin.clone(), index);
            }
        }
        order
            .into_iter()
            .enumerate()
            .filter(|(index, origin)| best[origin] == *index)
            .map(|(_, origin)| origin)
            .collect()
    }

    /// Visits this place and all inside it, even those that hold only tombstones.
    fn each_stored_place(&self, visit: &mut dyn FnMut(&Self)) {
        visit(self);
        if let Some(list) = self.fields.array.store() {
            list.each_value(|element| element.each_stored_place(visit));
        }
        if let Some(map) = self.fields.object.store() {
            map.each_value(|member| member.each_stored_place(visit));
        }
    }
}
