//! [`Moves`], the moves of a state as a graph of places.

use causal::{Actor, CausalContext, Dot};

use crate::btree::BTreeMap;
use crate::kernel::renaming::{Derivation, Renaming};
use crate::kernel::repair::{Address, Findings, Link, renamed};
use crate::types::json::Json;
use crate::types::json::moves::notes::{Arrival, Departure, Shift, Stamp};
use crate::types::json::notes::Kind;
use crate::types::json::places::is_member;
use crate::{Edit, Error};

pub(crate) type Dots<A> = CausalContext<A>;

pub(crate) fn overlaps<A: Actor>(one: &Dots<A>, other: &Dots<A>) -> bool {
    !one.intersection(other).is_empty()
}

/// One move at one source.
#[derive(Clone)]
pub(super) struct Move<A> {
    pub(super) source: Address<A>,
    /// Its first note there.
    pub(super) note: Departure<A>,
    /// The dots that it has taken, and those that have followed it.
    pub(super) carried: Dots<A>,
    /// Whether the source is an element that it has left for good, so that everything there belongs to it.
    pub(super) has_vacated: bool,
    /// Whether its value has been sent back to the source since, which may be where it still was.
    pub(super) has_come_back: bool,
}

impl<A: Actor> Move<A> {
    pub(super) fn new(source: Address<A>, note: Departure<A>) -> Self {
        Self { source, carried: note.taken.clone(), note, has_vacated: false, has_come_back: false }
    }

    pub(super) fn stamp(&self) -> &Stamp<A> {
        &self.note.stamp
    }

    pub(super) fn id(&self) -> &Dot<A> {
        &self.note.stamp.id
    }
}

pub(crate) struct Moves<'j, A: Actor> {
    pub(crate) state: &'j Json<A>,
    /// The context of the state.
    pub(super) seen: &'j Dots<A>,
    pub(super) derivation: Derivation<A>,
    /// By ascending source.
    pub(super) all: Vec<Move<A>>,
    /// The destination of each move, and its note there.
    pub(crate) arrivals: BTreeMap<Dot<A>, (Address<A>, Arrival<A>)>,
    /// The places that may have notes of lost moves.
    pub(super) contested: Vec<(Address<A>, &'j Json<A>)>,
    /// All shifts, with the dots of their notes.
    pub(super) shifts: Vec<(&'j Dot<A>, Shift<A>)>,
}

impl<'j, A: Actor> Moves<'j, A> {
    /// O(places that have been edited).
    pub(crate) fn of(state: &'j Json<A>, seen: &'j Dots<A>, derivation: Derivation<A>) -> Self {
        let mut moves = Self {
            state,
            seen,
            derivation,
            all: Vec::new(),
            arrivals: BTreeMap::new(),
            contested: Vec::new(),
            shifts: Vec::new(),
        };
        state.each_open_place(&mut |address, place, is_removed| moves.add_place(address, place, is_removed));
        moves
    }

    fn add_place(&mut self, address: &[Link<A>], place: &'j Json<A>, is_removed: bool) {
        if place.has_note(Kind::Overruled) || place.has_note(Kind::Listed) {
            self.contested.push((address.to_vec(), place));
        }
        self.shifts.extend(place.shifts());
        let departures = place.departures();
        let mut moves = Vec::<Move<A>>::new();
        for (_, note) in departures.iter().filter(|(_, note)| !note.is_follower) {
            if !moves.iter().any(|known| known.stamp().is(&note.stamp)) {
                moves.push(Move::new(address.to_vec(), note.clone()));
            }
        }
        for (_, note) in &departures {
            if let Some(known) = moves.iter_mut().find(|known| known.stamp().is(&note.stamp)) {
                known.carried.union(&note.taken);
            }
        }
        let arrivals = place.arrivals();
        for it in &mut moves {
            it.has_come_back =
                arrivals.iter().any(|(_, back)| back.stamp.rank > it.stamp().rank || back.stamp.id == *it.id());
        }
        if let Some(latest) = moves.iter_mut().max_by_key(|it| (it.stamp().rank, it.id().clone())) {
            latest.has_vacated = is_removed && !latest.has_come_back;
        }
        self.all.append(&mut moves);
        for (_, arrival) in arrivals {
            self.arrivals.insert(arrival.stamp.id.clone(), (address.to_vec(), arrival));
        }
    }

    /// Makes the next repair, and returns whether there was one. Each kind relies on those before it being done.
    pub(crate) fn repair(&self, root: &mut Edit<'_, Json<A>>, findings: &mut Findings<A>) -> Result<bool, Error<A>> {
        if self.hide_void_returns(root)? || self.merge_copies(root, findings)? {
            return Ok(true);
        }
        let passages = self.update_journal(&mut findings.journal);
        self.erase_in_removed_records(findings);
        Ok(self.take_removed_edits_along(root, findings)?
            || self.take_edits_along(root, findings)?
            || self.separate(root, findings)?
            || self.take_erasures_along(root, passages, findings)?
            || self.take_removals_along(root, findings)?
            || self.review_lost_moves(root)?
            || self.dismiss_migrated(root, &findings.migrated)?
            || self.list_removed_records(root, &findings.journal)?
            || self.rescue(root, &findings.journal)?
            || self.list_stray_followers(root)?
            || self.restore_slots(root)?)
    }

    pub(super) fn renaming(&self, it: &Move<A>) -> Renaming<A> {
        it.note.renaming(self.derivation)
    }

    /// Returns the dots by which a value is recognized after a move, given those before it.
    pub(super) fn trace(&self, it: &Move<A>, dots: &Dots<A>) -> Dots<A> {
        self.renaming(it).dots(&dots.minus(&it.note.renamed_back))
    }

    pub(crate) fn destination(&self, id: &Dot<A>) -> Option<&Address<A>> {
        self.arrivals.get(id).map(|(address, _)| address)
    }

    /// Returns the note at the destination, if the move was made at this source and has not just won against one to it.
    pub(super) fn arrival_if_original(&self, it: &Move<A>) -> Option<&Arrival<A>> {
        self.arrivals.get(it.id()).map(|(_, arrival)| arrival).filter(|arrival| arrival.stamp.is(it.stamp()))
    }

    pub(super) fn at(&self, source: &[Link<A>]) -> &[Move<A>] {
        let start = self.all.partition_point(|it| *it.source < *source);
        &self.all[start..start + self.all[start..].partition_point(|it| it.source == source)]
    }

    /// Returns the moves to a place. O(n).
    pub(super) fn to(&self, target: &[Link<A>]) -> impl Iterator<Item = &Move<A>> {
        self.all.iter().filter(move |it| self.destination(it.id()).is_some_and(|address| address == target))
    }

    /// Returns the moves from the places inside another.
    pub(super) fn inside(&self, outer: &[Link<A>]) -> &[Move<A>] {
        let start = self.all.partition_point(|it| *it.source <= *outer);
        &self.all[start..start + self.all[start..].partition_point(|it| it.source.starts_with(outer))]
    }

    /// Returns the moves from a place and from those around it, the innermost first.
    pub(super) fn around(&self, address: &[Link<A>]) -> Vec<&Move<A>> {
        (0..=address.len()).rev().flat_map(|len| self.at(&address[..len])).collect()
    }

    /// Returns the place to which a move has taken one at or inside its source.
    pub(super) fn image(&self, address: &[Link<A>], by: &Move<A>) -> Option<Address<A>> {
        Some([self.destination(by.id())?.clone(), renamed(&address[by.source.len()..], &self.renaming(by))].concat())
    }

    /// Returns the move that has taken a place away, by itself or with a container.
    pub(super) fn next_move(&self, address: &[Link<A>]) -> Option<&Move<A>> {
        // A member may get another value, so only the ids of its elements tell that a place has left with it.
        let has_left_member = |it: &Move<A>| {
            let is_carried = |link: &Link<A>| matches!(link, Link::Item(id) if it.carried.contains(id));
            is_member(&it.source) && !it.has_come_back && address[it.source.len()..].iter().any(is_carried)
        };
        let latest = self.around(address).into_iter().find(|it| it.has_vacated || has_left_member(it))?;
        let Some(Link::Item(id)) = address[latest.source.len()..].last() else { return Some(latest) };
        // An element that only a losing move of its container has seen goes by way of that move's copy.
        let mut moves = [latest].into_iter().chain(self.at(&latest.source));
        Some(moves.find(|it| it.carried.contains(id) && !it.has_come_back).unwrap_or(latest))
    }

    /// Returns a place, and all that it has become since. The last is where it is now.
    pub(super) fn trail(&self, start: &[Link<A>]) -> Vec<Address<A>> {
        let mut trail = vec![start.to_vec()];
        loop {
            let address = &trail[trail.len() - 1];
            let Some(image) = self.next_move(address).and_then(|next| self.image(address, next)) else { break };
            // Concurrent moves may have put two values into each other, and the notes of a faulty writer may form any cycle.
            if image.len() > crate::MAX_DEPTH.into() || trail.len() > 4 * self.all.len() {
                break;
            }
            trail.push(image);
        }
        trail
    }
}
