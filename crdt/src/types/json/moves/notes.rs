//! The notes that moves leave, and how each is stored as a [`Note`].

use causal::{Actor, CausalContext, Dot, Hlc};

use crate::kernel::renaming::{Derivation, FIRST_DERIVED, Pairs, Renaming, old_side};
use crate::types::json::Json;
use crate::types::json::notes::{Kind, Note};
use crate::{Edit, Error};

/// The key of a note that stays at its place, and belongs to no move. It has an [inherited rank](Edit::inherit_rank), or
/// a [`Shift`].
const NO_MOVE: u64 = 0;

/// Orders the moves of one value: by the number of times that it had come back from a removal, and then by time.
///
/// That number is in the top bits of a timestamp, which no clock reaches. So 0.4.0, which compares times, picks the same winner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank(pub(crate) u64);

impl Rank {
    const TIME_BITS: u32 = 58;
    const MAX_REVIVALS: u64 = u64::MAX >> Self::TIME_BITS;

    pub(crate) fn revivals(self) -> u64 {
        self.0 >> Self::TIME_BITS
    }

    /// Returns the least rank above this one.
    pub(crate) fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Returns the rank of a move that follows this one. It is higher, whatever the clocks say.
    pub(crate) fn of_later_move(self, now: Hlc) -> Self {
        self.with(self.revivals(), now)
    }

    pub(crate) fn of_revival(self, now: Hlc) -> Self {
        self.with(Self::MAX_REVIVALS.min(self.revivals() + 1), now)
    }

    fn with(self, revivals: u64, now: Hlc) -> Self {
        Self(revivals << Self::TIME_BITS | (now.0 % (1 << Self::TIME_BITS))).max(self.next())
    }
}

/// The fields that all notes of a move share.
#[derive(Clone, Debug)]
pub(crate) struct Stamp<A> {
    pub(crate) id: Dot<A>,
    pub(crate) rank: Rank,
    /// Derives the names of the edits that follow. A move that has won against another has a second key at that one's copy.
    pub(crate) key: u64,
}

impl<A: Actor> Stamp<A> {
    pub(crate) fn of(note: &Note<A>) -> Self {
        Self { id: note.id.clone(), rank: Rank(note.at.0), key: note.key }
    }

    pub(crate) fn to_note(&self, kind: Kind) -> Note<A> {
        Note::new(kind, self.id.clone(), Hlc(self.rank.0), self.key)
    }

    pub(crate) fn is(&self, other: &Self) -> bool {
        self.id == other.id && self.key == other.key
    }

    pub(crate) fn order(&self) -> (Rank, &Dot<A>) {
        (self.rank, &self.id)
    }

    /// Returns whether a repair has made the move, to undo another. Its value has nowhere else to go.
    pub(crate) fn is_way_back(&self) -> bool {
        self.id.counter >= FIRST_DERIVED
    }
}

/// At the source of a move: dots have gone to its destination.
#[derive(Clone, Debug)]
pub(crate) struct Departure<A> {
    pub(crate) stamp: Stamp<A>,
    /// Whether these are edits that have followed the move, and not what it took itself.
    pub(crate) is_follower: bool,
    pub(crate) taken: CausalContext<A>,
    /// Those of `taken` that were erased in the copy of a losing move, and so have got no copy.
    pub(crate) erased: CausalContext<A>,
    /// The names of the copies. Any other dot gets a derived name.
    pub(crate) names: Pairs<A>,
    /// Whether all concurrent edits at the source follow. They do not if a member holds another value too.
    pub(crate) takes_all: bool,
    /// Whether the source had been removed or never had the dots, so that only a [journal](crate::kernel::journal) can have them.
    pub(crate) is_of_removed: bool,
    /// The ids of the moves for which the value has made way at a member.
    pub(crate) displaced_by: CausalContext<A>,
    /// The dots to which an undo of 0.4.0 has given their former names.
    pub(crate) renamed_back: CausalContext<A>,
}

impl<A: Actor> Departure<A> {
    pub(crate) fn new(stamp: Stamp<A>) -> Self {
        Self::of(stamp.to_note(Kind::Moved))
    }

    fn of(note: Note<A>) -> Self {
        let is_of_removed = note.dots.is_empty() && !note.hidden_dots.is_empty();
        // One set holds both. The id of a move is no dot of a value, and so has no other name.
        let renamed_back = note.other.intersection(&old_side(&note.pairs));
        Self {
            stamp: Stamp::of(&note),
            is_follower: note.kind == Kind::Followed,
            erased: note.hidden_dots.intersection(&note.dots),
            taken: if is_of_removed { note.hidden_dots } else { note.dots },
            names: note.pairs,
            takes_all: note.len > 0,
            is_of_removed,
            displaced_by: note.other.minus(&renamed_back),
            renamed_back,
        }
    }

    pub(crate) fn to_note(&self) -> Note<A> {
        let mut note = self.stamp.to_note(if self.is_follower { Kind::Followed } else { Kind::Moved });
        // 0.4.0 would see that these dots were removed, and remove their copies too.
        if self.is_of_removed {
            note.hidden_dots = self.taken.clone();
        } else {
            note.dots = self.taken.clone();
            note.hidden_dots = self.erased.clone();
        }
        note.pairs = self.names.clone();
        note.len = self.takes_all.into();
        note.other = self.displaced_by.clone();
        note.other.union(&self.renamed_back);
        note
    }

    pub(crate) fn renaming(&self, derivation: Derivation<A>) -> Renaming<A> {
        Renaming::new(&self.names, Some((derivation, self.stamp.key)))
    }
}

/// The reason for a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Motive {
    Move,
    /// A removed element is kept as a conflict. Nobody has chosen its destination, which does not show.
    Rescue,
    /// An undo or a restore has brought a removed element back.
    Revival,
}

/// At the destination of a move.
#[derive(Clone, Debug)]
pub(crate) struct Arrival<A> {
    pub(crate) stamp: Stamp<A>,
    pub(crate) motive: Motive,
    /// The ids of the lost moves that its author had seen. A rescue settles none, and has the id of the removed element here.
    pub(crate) settles: CausalContext<A>,
}

impl<A: Actor> Arrival<A> {
    pub(crate) fn to_note(&self) -> Note<A> {
        Note { len: self.motive as u64, other: self.settles.clone(), ..self.stamp.to_note(Kind::Arrived) }
    }
}

/// With a value: a move of it has lost.
#[derive(Clone, Debug)]
pub(crate) struct LostMove<A> {
    pub(crate) stamp: Stamp<A>,
    /// Whether it is no conflict, because the value is where the move has put it. A concurrent move may still change that.
    pub(crate) agrees: bool,
}

impl<A: Actor> LostMove<A> {
    pub(crate) fn to_note(&self) -> Note<A> {
        // A note that lists no value means nothing to 0.4.0.
        let kind = if self.agrees { Kind::Listed } else { Kind::Overruled };
        Note { len: self.agrees.into(), ..self.stamp.to_note(kind) }
    }
}

/// At a text or an array: a repair has replaced characters or slots by copies.
#[derive(Clone, Debug)]
pub(crate) struct Shift<A> {
    pub(crate) copies: Pairs<A>,
    pub(crate) is_of_slots: bool,
}

/// Each function returns the notes at this place, with their own dots.
impl<A: Actor> Json<A> {
    pub(crate) fn departures(&self) -> Vec<(&Dot<A>, Departure<A>)> {
        self.notes(&[Kind::Moved, Kind::Followed])
            .into_iter()
            .filter(|(_, note)| note.key != NO_MOVE)
            .map(|(dot, note)| (dot, Departure::of(note)))
            .collect()
    }

    pub(crate) fn arrivals(&self) -> Vec<(&Dot<A>, Arrival<A>)> {
        let mut arrivals = Vec::new();
        for (dot, note) in self.notes(&[Kind::Arrived]) {
            let motive = [Motive::Rescue, Motive::Revival].into_iter().find(|motive| *motive as u64 == note.len);
            let motive = motive.unwrap_or(Motive::Move);
            arrivals.push((dot, Arrival { stamp: Stamp::of(&note), motive, settles: note.other }));
        }
        arrivals
    }

    /// Returns the ids of the rescue that has made this element, and of the removed element that it stands for.
    pub(crate) fn rescue(&self) -> Option<(Dot<A>, Dot<A>)> {
        for (_, arrival) in self.arrivals() {
            if arrival.motive == Motive::Rescue
                && let Some(removed) = arrival.settles.dots().next()
            {
                return Some((arrival.stamp.id, removed));
            }
        }
        None
    }

    pub(crate) fn lost_moves(&self) -> Vec<(&Dot<A>, LostMove<A>)> {
        let mut lost = Vec::new();
        for (dot, note) in self.notes(&[Kind::Overruled, Kind::Listed]) {
            let agrees = note.kind == Kind::Listed && note.len > 0;
            if agrees || note.kind == Kind::Overruled {
                lost.push((dot, LostMove { stamp: Stamp::of(&note), agrees }));
            }
        }
        lost
    }

    /// Returns the characters or slots that repairs have replaced by copies here. The text may have moved on since.
    pub(crate) fn shifts(&self) -> Vec<(&Dot<A>, Shift<A>)> {
        let mut all = Vec::new();
        for (dot, note) in self.notes(&[Kind::Followed]) {
            if note.key == NO_MOVE && !note.pairs.is_empty() {
                all.push((dot, Shift { copies: note.pairs, is_of_slots: note.len > 0 }));
            }
        }
        all
    }

    /// Returns whether an edit has dismissed a lost move of this value.
    pub(crate) fn has_dismissed(&self, lost: &Stamp<A>) -> bool {
        self.conflict_notes(Kind::Resolved).iter().any(|(_, note)| note.cause == lost.key && !note.agrees)
    }

    /// Returns the rank of the move that has brought the value here.
    pub(crate) fn arrival_rank(&self) -> Rank {
        let mut notes = self.notes(&[Kind::Arrived, Kind::Followed]);
        notes.retain(|(_, note)| note.kind == Kind::Arrived || note.key == NO_MOVE);
        notes.iter().map(|(_, note)| Rank(note.at.0)).max().unwrap_or_default()
    }

    /// Returns the rank that the next move from this place must exceed.
    pub(crate) fn last_rank(&self) -> Rank {
        self.notes(&[Kind::Moved]).iter().map(|(_, note)| Rank(note.at.0)).fold(self.arrival_rank(), Rank::max)
    }
}

impl<A: Actor> Edit<'_, Json<A>> {
    /// Notes a [`Shift`]. A concurrent erasure of the characters passes this place on its way to their copies.
    pub(crate) fn note_shifted(&mut self, copies: Pairs<A>) -> Result<(), Error<A>> {
        if copies.is_empty() {
            return Ok(());
        }
        let Some(note) = self.new_note(Kind::Followed)? else { return Ok(()) };
        let len = u64::from(!self.base.is_some_and(Json::is_text));
        self.put_note(&Note { at: Hlc(0), key: NO_MOVE, len, pairs: copies, ..note })
    }

    /// Notes the rank that this element had before it came here with its container.
    pub(crate) fn inherit_rank(&mut self, rank: Rank) -> Result<(), Error<A>> {
        let Some(note) = self.new_note(Kind::Followed)? else { return Ok(()) };
        self.put_note(&Note { at: Hlc(rank.0), key: NO_MOVE, ..note })
    }
}

#[cfg(all(feature = "hub", any(unix, windows)))]
impl<A: Actor> Json<A> {
    /// Returns the dots that a delta removes only to write them elsewhere, if it is a move or a repair of one. O(n).
    pub(crate) fn moved_dots(&self) -> Option<CausalContext<A>> {
        let mut moved: Option<CausalContext<A>> = None;
        self.each_open_place(&mut |address, place, _| {
            for (_, note) in place.departures() {
                let moved = moved.get_or_insert_default();
                moved.union(&note.taken.minus(&note.erased));
                if let Some(crate::kernel::repair::Link::Item(id)) = address.last() {
                    moved.insert(id.clone());
                }
            }
            place.shifted().iter().for_each(|note| moved.get_or_insert_default().union(&note.replaced));
            place.reinsertions().iter().for_each(|note| moved.get_or_insert_default().union(&note.replaced));
        });
        moved
    }
}
