//! Writes moves and removed elements to the [`Journal`].

use std::sync::Arc;

use causal::Actor;

use crate::btree::BTreeMap;
use crate::kernel::journal::{Journal, Journaled, LoggedMove, Removed};
use crate::kernel::repair::{Address, Link};
use crate::types::json::Json;
use crate::types::json::moves::graph::Dots;
use crate::types::json::moves::notes::Departure;

impl<A: Actor> Journaled for A {
    type Contents = Box<Json<A>>;
}

impl<A: Actor> Journal<A> {
    /// Keeps an element as a state has it, whose context is `seen`.
    pub(crate) fn remember(&mut self, address: &[Link<A>], element: &Json<A>, seen: Arc<Dots<A>>) -> &mut Removed<A> {
        let number = self.new_number();
        let known = self.removed.entry(address.to_vec()).and_modify(|known| known.absorb(element));
        let removed = known.or_insert_with(|| {
            let mut removed = Removed::of(element.clone());
            if removed.is_whole {
                removed.seen = seen;
            }
            removed
        });
        removed.number = number;
        removed
    }

    /// Adds a removed element that has followed a move.
    pub(crate) fn merge(&mut self, address: &Address<A>, mut moved: Removed<A>) {
        let Some(known) = self.removed.get_mut(address) else {
            self.removed.insert(address.clone(), moved);
            return;
        };
        // What is left at the source of a move has tombstones for the characters that have moved, so the whole version leads.
        if moved.is_whole && !known.is_whole {
            std::mem::swap(known, &mut moved);
        }
        known.absorb(&moved.contents);
        known.omitted.union(&moved.omitted);
        known.dropped.union(&moved.dropped);
        known.number = known.number.max(moved.number);
        let erased = moved.erased_among(&known.contents.cargo());
        self.note_erased(address, &erased);
    }

    /// Returns the dots that have gone with the removed elements inside a place.
    pub(crate) fn dropped_inside(&self, outer: &Address<A>) -> Dots<A> {
        let mut dots = Dots::new();
        let inside = self.removed.range(outer.clone()..).take_while(|(address, _)| address.starts_with(outer));
        for (_, removed) in inside.filter(|(address, _)| *address != outer) {
            dots.union(&removed.dropped);
        }
        dots
    }

    /// Notes dots that were erased in the removed element at an address, or removed with an element inside it.
    pub(crate) fn note_erased(&mut self, address: &Address<A>, dots: &Dots<A>) {
        let dropped = self.dropped_inside(address);
        self.erased.union(&dots.minus(&dropped));
        self.dropped.union(&dots.intersection(&dropped));
    }

    /// Returns the index of the last of some places at which it has a whole element.
    pub(crate) fn last_whole(&self, places: &[Address<A>]) -> Option<usize> {
        places.iter().rposition(|address| self.removed.get(address).is_some_and(|it| it.is_whole))
    }

    /// Keeps the values that an edit of this replica is about to move, by the moves from this number on.
    pub(crate) fn keep_sources(&mut self, state: &Json<A>, first: u64) {
        for it in self.moves.iter_mut().rev().take_while(|it| it.number >= first) {
            it.before = state.place_at(&it.source).cloned().map(Box::new);
        }
    }

    /// Logs the moves of a delta whose notes are not `seen`. Those of one edit keep their order.
    pub(crate) fn log_moves(&mut self, state: &Json<A>, delta: &Json<A>, seen: &Dots<A>) {
        let mut departures = BTreeMap::new();
        delta.each_open_place(&mut |address, place, _| {
            for (dot, note) in place.departures().into_iter().filter(|(dot, _)| !seen.contains(dot)) {
                if !note.is_follower {
                    departures.insert(dot, (address.to_vec(), note));
                    continue;
                }
                // For what follows, the move happens now.
                let mut earlier = state.place_at(address).into_iter().flat_map(Json::departures);
                if let Some((_, first)) = earlier.find(|(_, it)| !it.is_follower && it.stamp.is(&note.stamp)) {
                    departures.insert(dot, (address.to_vec(), Departure { taken: note.taken, ..first }));
                }
            }
        });
        let mut targets = BTreeMap::new();
        for side in [delta, state] {
            // A move that has won against another has arrived earlier.
            if departures.values().all(|(_, note)| targets.contains_key(&note.stamp.id)) {
                break;
            }
            side.each_open_place(&mut |address, place, _| {
                targets.extend(
                    place.arrivals().into_iter().map(|(dot, arrival)| (arrival.stamp.id, (dot, address.to_vec()))),
                );
            });
        }
        let order: Vec<_> = departures.keys().copied().collect();
        for (index, (source, note)) in departures.into_values().enumerate() {
            let Some((arrival, target)) = targets.get(&note.stamp.id).cloned() else { continue };
            let number = self.new_number();
            let between = order[index + 1..].partition_point(|dot| dot.actor == arrival.actor && *dot < arrival);
            self.moves.push_back(LoggedMove {
                number,
                arrives_after: number + between as u64,
                root: state.atom_dots().dots().next(),
                source,
                target,
                taken: note.taken,
                names: note.names,
                key: note.stamp.key,
                is_of_removed: note.is_of_removed,
                before: None,
            });
        }
    }
}
