//! Moves a value to another array or object.
//!
//! A move copies the value under new dots and removes the original, so a release that knows no moves shows the right result.
//! It leaves a [note](notes) at each end. The one at the source names the copy of each dot.
//!
//! Say that Ann moves a card from `todo` to `done`, while Bob gives it another title:
//!
//! 1. Bob's edit names the card's old place. After the merge his title is there, in an element that does not show, and the
//!    copy in `done` still has the old title.
//! 2. Just before that merge, the replica has [observed](super::observe) that Bob has erased a dot which Ann has copied.
//! 3. Before it shows the result, it makes a [repair](graph::Moves::repair): an edit of its own that [takes the new title
//!    along](follow), and [erases the copy](erasures) of the old one. Other replicas may make the same, which counts once.
//!
//! Observing and repairing also merge [concurrent moves](rivals) of one card. A [removal](removals) hides the card at its destination too.
//! `tests/all/records/specification.rs` says what the result must be.

mod erasures;
mod follow;
pub(super) mod graph;
mod journal;
mod lineage;
pub(super) mod lost;
pub(super) mod notes;
mod order;
mod removals;
mod rivals;
pub(super) mod sets;

use causal::{Actor, CausalContext};

use crate::kernel::journal::Removed;
use crate::kernel::repair::Link;
use crate::types::json::Json;
use crate::types::json::atom::Atom;
use crate::types::json::copy::Copy;
use crate::types::json::moves::notes::{Arrival, Departure, Motive, Rank, Stamp};
use crate::types::json::notes::Kind;
use crate::types::json::places::is_member;
use crate::{DotStore, Edit, Error, PathSegment};

/// Why a value leaves its place, and whether that is empty afterwards.
struct Reason {
    motive: Motive,
    rank: Rank,
    takes_all: bool,
}

/// A value that has left its place.
pub(crate) enum Parcel<A: Actor> {
    Copy(Box<Copy<A>>, Box<Arrival<A>>),
    /// The value is written anew, because the edit is a migration or its type of actor allows no repairs.
    Plain(Box<Json<A>>),
}

impl<A: Actor> Edit<'_, Json<A>> {
    /// Moves the value at one path to another, with its texts and counters. Concurrent edits of it follow.
    ///
    /// `to` ends in a key, whose value is replaced, or in the element before which it goes. An index one past the last
    /// appends. Both paths name places as they are before the move. Of concurrent moves of one value the latest wins, and one
    /// that would close a cycle is undone. Those that lose are [conflicts](Json::all_conflicts). O(size of the value).
    ///
    /// In a [migration](crate::Durable::migrate) that holds for an array, object or text that moves from one member to another,
    /// outside any array, if the migration leaves the old name empty. Any other move is a removal and a set there.
    ///
    /// ```
    /// use crdt::prelude::*;
    /// use serde_json::json;
    /// let [mut a, mut b] = [(); 2].map(|()| Durable::<Json, _>::in_memory());
    /// a.edit(|board| board.set(json!({"todo": [{"id": 7}], "done": []})))?;
    /// sync(&mut a, &mut b)?;
    /// let card = [PathSegment::Name("todo".into()), PathSegment::id(7)];
    /// a.edit(|board| board.move_value(&card, &[PathSegment::Name("done".into()), PathSegment::Index(0)]))?;
    /// b.edit(|board| board.at(&card, |card| card.key("owner").set("Ann")))?;
    /// sync(&mut a, &mut b)?;
    /// assert_eq!(b.to_value(), json!({"todo": [], "done": [{"id": 7, "owner": "Ann"}]}));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Error::OutOfRange`] if there is no value at `from`, or no such index. [`Error::TooDeep`] if `to` is inside the value, or
    /// either path is empty. Those of [`Self::set`]. Any of them fails the whole edit.
    pub fn move_value(&mut self, from: &[PathSegment], to: &[PathSegment]) -> Result<(), Error<A>> {
        self.or_fail_all(|root| {
            let (Some((last, parent)), false) = (to.split_last(), from.is_empty()) else { return Err(Error::TooDeep) };
            let (source, mut target) = (root.address_of(from)?, root.address_of(parent)?);
            let index = match last {
                PathSegment::Index(_) | PathSegment::Id(_) => Some(root.at(parent, |array| array.index_of(last))?),
                name => {
                    target.push(Link::Key(name.to_string().as_str().into()));
                    None
                }
            };
            root.move_between(&source, &target, index)
        })
    }

    /// Moves a value to a member, or into an array before an index.
    pub(super) fn move_between(
        &mut self,
        source: &[Link<A>],
        target: &[Link<A>],
        index: Option<usize>,
    ) -> Result<(), Error<A>> {
        match (source.split_last(), index) {
            (Some((Link::Item(id), array)), Some(index)) if array == target => {
                return self.at_address(array, &mut |array| {
                    let from = array.list().index_of_item(id)?;
                    array.list().move_to(from, index - usize::from(index > from))
                });
            }
            (_, None) if source == target => return Ok(()),
            _ if target.starts_with(source) => return Err(Error::TooDeep),
            _ => {}
        }
        if let Some((link, container)) = source.split_last() {
            self.at_address(container, &mut |container| {
                container.keep_remnant(if matches!(link, Link::Item(_)) { Atom::Array } else { Atom::Object });
                Ok(())
            })?;
        }
        self.note_rename(source, target);
        let parcel = self.depart(source)?;
        match (target, index) {
            ([object @ .., Link::Key(key)], None) => {
                self.at_address(object, &mut |object| object.key(&**key).arrive_at_member(&parcel).map(drop))
            }
            _ => self.insert_parcel(target, index.unwrap_or(0), &parcel),
        }
    }

    /// Moves an element that is kept as a conflict back into its array.
    pub(super) fn revive(&mut self, address: &[Link<A>]) -> Result<(), Error<A>> {
        let [array @ .., Link::Item(id)] = address else { return Ok(()) };
        let parcel = self.take_hidden(address)?;
        self.at_address(array, &mut |array| {
            let mut list = array.list();
            let index = list.base.map_or(0, |list| list.former_index(id)).min(list.len());
            list.insert(index)?.unpack(&parcel).map(drop)
        })
    }

    fn insert_parcel(&mut self, array: &[Link<A>], index: usize, parcel: &Parcel<A>) -> Result<(), Error<A>> {
        self.at_address(array, &mut |array| array.array().insert(index)?.unpack(parcel).map(drop))
    }

    /// Removes the member or element at an address, to put it elsewhere.
    fn depart(&mut self, address: &[Link<A>]) -> Result<Parcel<A>, Error<A>> {
        let parcel = self.take_value(address)?;
        if let [array @ .., Link::Item(id)] = address {
            self.at_address(array, &mut |array| array.list().remove_but_keep_value(id))?;
        }
        Ok(parcel)
    }

    /// Like [`Self::depart`], but leaves an element in its array, empty.
    pub(super) fn take_value(&mut self, address: &[Link<A>]) -> Result<Parcel<A>, Error<A>> {
        self.pack_at(address, &mut |place| {
            let mut value = place.current();
            if !value.shows() {
                if is_member(address) {
                    return Err(Error::OutOfRange { index: 0, len: 0 });
                }
                // An empty element reads as `null`, but an empty member would be none.
                place.put(Atom::Null)?;
                value = place.current();
            }
            place.pack(
                &value,
                Reason { motive: Motive::Move, rank: value.last_rank().of_later_move(place.now()), takes_all: true },
            )
        })
    }

    /// Takes an element that is kept as a conflict.
    pub(super) fn take_hidden(&mut self, address: &[Link<A>]) -> Result<Parcel<A>, Error<A>> {
        self.pack_at(address, &mut |place| {
            // One that had moved to a member has lost its atom there.
            let remnant = place.current();
            if remnant.is_remnant() {
                place.confirm(&remnant)?;
            }
            let value = place.current();
            place.pack(
                &value,
                Reason { motive: Motive::Revival, rank: value.last_rank().of_revival(place.now()), takes_all: true },
            )
        })
    }

    /// Removes an element, and keeps it as a conflict.
    pub(super) fn make_conflict(&mut self, address: &[Link<A>]) -> Result<(), Error<A>> {
        let parcel = self.pack_at(address, &mut |place| {
            let value = place.current();
            place.pack(&value, Reason { motive: Motive::Rescue, rank: value.last_rank().next(), takes_all: true })
        })?;
        self.hide(address)?;
        self.arrive_hidden(address, parcel)
    }

    /// Takes a value that the state has dropped, with the edits that have come to its place.
    pub(super) fn take_dropped(
        &mut self,
        address: &[Link<A>],
        removed: &Removed<A>,
        motive: Motive,
    ) -> Result<Parcel<A>, Error<A>> {
        self.pack_at(address, &mut |place| {
            let before = place.base.map(Json::last_rank).unwrap_or_default().max(Rank(removed.rank));
            let rank = if motive == Motive::Revival { before.of_revival(place.now()) } else { before.next() };
            // The place may hold another value by now, which stays.
            let is_other = if is_member(address) { !place.current().is_remnant() } else { place.current().has_atoms() };
            let mut removed = removed.clone();
            if is_other {
                // Some notes outlive a removal, and now go with that value.
                removed.contents.each_open_place(&mut |_, inner, _| {
                    removed.omitted.extend(inner.note_kinds().map(|(dot, _)| dot.clone()))
                });
            }
            removed.omitted.union(&place.base.map(Json::followers_elsewhere).unwrap_or_default());
            let later_edits = if is_other { None } else { place.base };
            let contents = place.contents_of(&removed, later_edits)?;
            place.pack(&contents, Reason { motive, rank, takes_all: !is_other })
        })
    }

    fn pack_at(&mut self, address: &[Link<A>], pack: &mut Pack<'_, A>) -> Result<Parcel<A>, Error<A>> {
        let mut parcel = None;
        self.at_address(address, &mut |place| pack(place).map(|packed| parcel = Some(packed)))?;
        Ok(parcel.expect("the change has run"))
    }

    /// Copies the value of this place, empties the place, and leaves the note for concurrent edits.
    fn pack(&mut self, value: &Json<A>, Reason { motive, rank, takes_all }: Reason) -> Result<Parcel<A>, Error<A>> {
        let Some(note) = self.new_note(Kind::Moved)? else {
            self.clear()?;
            return Ok(Parcel::Plain(Box::new(value.clone())));
        };
        let stamp = Stamp { rank, ..Stamp::of(&note) };
        let mut arrival = Arrival { stamp: stamp.clone(), motive, settles: CausalContext::new() };
        // A move settles the conflicts of moves that its author has seen.
        let mut omitted = value.resets_in_elements();
        if motive != Motive::Rescue {
            for (dot, lost) in value.lost_moves() {
                arrival.settles.insert(lost.stamp.id);
                omitted.insert(dot.clone());
            }
            // The undo of a dismissal must not open the conflict again.
            arrival.settles.extend(value.notes(&[Kind::Resolved]).into_iter().map(|(_, dismissal)| dismissal.id));
        }
        let (names, copy) = self.copy_of(value, &omitted, stamp.key)?;
        let mut departure = Departure { taken: value.cargo(), names, takes_all, ..Departure::new(stamp) };
        departure.is_of_removed = motive != Motive::Move && !self.current().dots().covers(&departure.taken);
        departure.taken.union(&value.hidden_ids());
        if takes_all {
            self.take_out()?;
        }
        self.put_note(&departure.to_note())?;
        Ok(Parcel::Copy(Box::new(copy), Box::new(arrival)))
    }

    /// Adds a value that has left another place to this empty one, and returns that value.
    pub(super) fn unpack(&mut self, parcel: &Parcel<A>) -> Result<Json<A>, Error<A>> {
        match parcel {
            Parcel::Plain(value) => self.fill(&value.to_value(), Some(value)).map(|()| self.current()),
            Parcel::Copy(copy, arrival) => {
                let value = self.put_whole_copy(copy)?;
                self.put_note(&arrival.to_note())?;
                Ok(value)
            }
        }
    }

    pub(super) fn arrive_at_member(&mut self, parcel: &Parcel<A>) -> Result<Json<A>, Error<A>> {
        let old = self.current();
        self.clear_value()?;
        let value = self.unpack(parcel)?;
        // A concurrent write to this member was not meant for this value.
        self.note_guess(&old)?;
        Ok(value)
    }

    /// Puts a value into an element that does not show, beside a removed one.
    pub(super) fn arrive_hidden(&mut self, beside: &[Link<A>], mut parcel: Parcel<A>) -> Result<(), Error<A>> {
        let [array @ .., Link::Item(removed)] = beside else { unreachable!("only an element is rescued") };
        // The id of its conflict must not depend on who has rescued it.
        if let Parcel::Copy(_, arrival) = &mut parcel {
            arrival.settles.insert(removed.clone());
        }
        self.at_address(array, &mut |array| {
            let id = array.list().insert_hidden(removed)?;
            array.list().into_item(id).unpack(&parcel).map(drop)
        })
    }
}

impl<A: Actor> Json<A> {
    /// Returns the edits that have followed a move out of this element, or one that has come back to it. A copy would count twice.
    fn followers_elsewhere(&self) -> CausalContext<A> {
        let has_come_back = self.arrivals().iter().any(|(_, arrival)| arrival.stamp.is_way_back());
        let mut dots = CausalContext::new();
        self.each_open_place(&mut |inside, source, _| {
            for (_, note) in source.departures() {
                if note.is_follower && (has_come_back || !inside.is_empty()) {
                    dots.union(&note.taken);
                }
            }
        });
        dots
    }
}

type Pack<'p, A> = dyn FnMut(&mut Edit<'_, Json<A>>) -> Result<Parcel<A>, Error<A>> + 'p;
